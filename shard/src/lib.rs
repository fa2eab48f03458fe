//! The state machine that runs on each core: `Shard::step(now, inputs, &mut effects)`.
//!
//! The driver collects all completed I/O in `inputs`, calls `step` once, and performs the resulting
//! effects in order. The server and the simulator are the two drivers.
//!
//! Invariants:
//! - This crate uses no clock, thread, async, OS call or unseeded randomness.
//! - Effects are unconditional. An effect that depends on durability is emitted only after the
//!   input that reports the sync.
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

pub use keyspace::DEFAULT_GROUP;
pub use replica::StartError;
pub use shard::{Shard, method_labels, pending_install};
