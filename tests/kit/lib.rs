//! What the suites with real processes share. [`process`] starts the members, and the other modules
//! call them, wait for them and disturb their links.
//!
//! A helper belongs here once a second suite needs it. Unless a function returns an error, it fails the
//! test by panicking.
#![allow(clippy::unwrap_used, missing_docs, reason = "this is test code")]

pub mod archive;
pub mod blocking;
pub mod ca;
pub mod fields;
pub mod grpc;
pub mod http;
pub mod namespace;
pub mod ports;
pub mod process;
pub mod random;
pub mod relay;
pub mod runtime;
pub mod scrape;
mod skip;
pub mod tool;
pub mod wait;

pub use basics::{backup_file, choices, fitting};
pub use skip::skip;
