//! Measures servers whose store is larger than their memory limit. [`memory`] compares corestone
//! with etcd, and [`large`] takes one large corestone store through its operations.
//!
//! A run is a series of *phases*. `phases.rs` has those that both commands share, `meter.rs`
//! measures one, and `run.rs` prints and saves it.
//!
//! Invariants:
//! - A server starts under its limit with none of its files in the page cache, so every page that
//!   it has in memory is charged to its cgroup.
//! - A phase is printed and saved when it ends, so a later failure loses nothing.
//! - No two loads of a run choose the same sequence of random keys.
//!
//! Source: docs/reference/bench.md.

mod catch_up;
pub mod large;
pub mod memory;
mod meter;
mod options;
mod phases;
pub mod results;
mod run;
mod server;
mod text;
