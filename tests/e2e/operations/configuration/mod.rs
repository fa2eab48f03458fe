//! Tests that a member reads flags, environment variables and files as etcd does.
