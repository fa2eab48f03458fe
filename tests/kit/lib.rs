//! What the suites with real processes share. `tests/process` starts the members, and this library
//! calls them, waits for them and disturbs their links.
//!
//! A helper belongs here once a second suite needs it. Unless a function returns an error, it fails the
//! test by panicking.
//!
//! `older_client.rs` includes `ca`, `relay`, `runtime`, `tool` and `wait` by their paths, so these may use
//! only each other and the packages that `older-client.sh` lists.
#![allow(clippy::unwrap_used, missing_docs, reason = "this is test code")]

pub mod archive;
pub mod blocking;
pub mod ca;
pub mod fields;
pub mod grpc;
pub mod http;
pub mod namespace;
pub mod random;
pub mod relay;
pub mod runtime;
pub mod scrape;
pub mod tool;
pub mod wait;
