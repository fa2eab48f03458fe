//! Converts etcd's data directory.
