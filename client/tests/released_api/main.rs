//! A program that uses the whole API of every release in tests/releases.txt. It passes by compiling:
//! an error here means that a change would break a user's program.
//!
//! It also covers the types of `api` that the client re-exports, or exposes in a field or signature.
//! The rest of `api`, and every item that is hidden from the documentation, is internal.
//!
//! Add the new items at each release. Never change or remove a declaration.
#![allow(dead_code, reason = "the checks are compiled but never called")]
#![allow(clippy::extra_unused_lifetimes, reason = "the macros declare them for every item")]

mod functions;
mod traits;
mod types;
