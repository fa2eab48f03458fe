//! The server's logic as a deterministic state machine without I/O. Each event-loop thread of a
//! member runs one instance, called a *shard*. (A *keyspace's* shard is something else: one of its
//! Raft groups, which holds a part of its keys.)
//!
//! A *driver* runs the shard in a loop. It collects all completed I/O in `inputs` and calls
//! `Shard::step(now, inputs, &mut effects)` once. It then performs the *effects*, which are the
//! shard's I/O requests, in order. The server and the simulator each provide a driver.
//!
//! Invariants:
//! - This crate uses no clock, thread, async, OS call or unseeded randomness.
//! - The driver may perform every effect immediately. If an effect must wait for a disk sync, the
//!   shard emits it only after an input has reported that sync as complete.
#![forbid(unsafe_code)]

mod audit_line;
pub mod bootstrap;
pub mod call;
pub mod catalog;
pub mod checkup;
pub mod config;
mod core_memory;
pub mod cross_core;
pub mod effect;
pub mod epoch;
pub mod fill_level;
mod hosted;
mod ids;
pub mod input;
pub mod io_policy;
pub mod keyspace;
pub mod limits;
mod log_fields;
pub mod log_limiter;
pub mod lone_member;
mod memory;
pub mod metrics;
pub mod observer;
mod peers;
pub mod placement;
mod publisher;
pub mod relocation;
mod replica;
pub mod resource_plan;
mod session;
pub mod settle;
mod shard;
pub mod start_wait;
pub mod summary;
pub mod turns;
mod wal;

pub use effect::MovedSession;
pub use hosted::{HostOptions, HostedReplica};
pub use keyspace::DEFAULT_GROUP;
pub use replica::{RecoveredWal, StartError};
pub use shard::{Shard, method_labels, pending_install};
