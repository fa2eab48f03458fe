//! What the suites with real processes share. `tests/process` starts the members, and this library
//! calls them, waits for them and disturbs their links.
//!
//! A helper belongs here once a second suite needs it. Unless a function returns an error, it fails the
//! test by panicking.
#![allow(clippy::unwrap_used, missing_docs, reason = "this is test code")]

pub mod ca;
pub mod fields;
pub mod grpc;
pub mod namespace;
pub mod random;
