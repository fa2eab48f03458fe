//! Tests the addresses that a member listens on and dials.
