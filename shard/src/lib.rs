//! One core's whole program, pure: `Shard::step(now, inputs, &mut effects)`.
//!
//! The contract of a step: the driver drains everything that happened into `inputs`, steps once,
//! and submits all effects in order. Effects carry no conditions: what must wait for durability is
//! emitted when the input that says so arrives.
//! Invariants of absence: no clock, thread, async, OS call or unseeded randomness in here.
#![forbid(unsafe_code)]

pub mod bootstrap;
pub mod call;
pub mod config;
pub mod effect;
pub mod input;
pub mod io_policy;
pub mod keyspace;
pub mod limits;
pub mod log_limiter;
pub mod metrics;
mod peers;
pub mod placement;
mod replica;
mod session;
mod shard;
mod wal;

pub use replica::{DEFAULT_GROUP, StartError};
pub use shard::{Shard, method_labels, pending_install};
