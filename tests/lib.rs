//! Shared test code: a reference model of etcd, checkers for recorded histories, the deterministic
//! simulator, and helpers that run real server processes.
//!
//! README.md in this directory says which harness finds which kind of bug.

pub mod check;
pub mod model;
pub mod ports;
pub mod process;
pub mod sim;
mod skip;

pub use skip::skip;
