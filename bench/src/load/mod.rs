//! The load generator. A [`Plan`] describes the calls and their pacing. The generator runs on its
//! own threads until it is stopped or has made all calls. Meanwhile, the caller takes a [`Tally`]
//! for each time window of its choice from the [`Running`] load.
//!
//! Invariants:
//! - A plan writes only under its data set's prefix, and revokes its leases when it ends.
//! - In an open loop, latency counts from the time a call was due, whether or not it could be sent
//!   then. A stalled server therefore cannot look fast (coordinated omission).
//! - Stopping takes a bounded time, whatever the server does.

mod control;
mod data;
mod generator;
mod leases;
mod link;
mod pacing;
mod plan;
mod recorder;
mod running;
mod tally;
mod thread_time;
mod workloads;

pub use data::{DataSet, Distribution};
pub use pacing::Pacing;
pub use plan::{Operation, Plan};
pub use running::{Outcome, Running};
pub use tally::Tally;
pub use workloads::kubernetes::KUBERNETES_OBJECT_SIZES_BYTES;

pub use crate::client::Protocol;
