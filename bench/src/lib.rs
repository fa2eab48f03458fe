//! The library behind `corestone-bench`. It starts corestone and etcd or connects to running clusters,
//! generates load over gRPC or corestone's binary protocol, and reports latency, CPU time and memory.
//!
//! Invariants:
//! - The members under test and the load generator run on different CPUs, unless the members were
//!   given all of them.
//! - At a fixed rate, latency counts from the time a call was due, not from the time it was sent,
//!   which avoids coordinated omission.

pub mod affinity;
pub mod arguments;
pub mod client;
pub mod cluster;
pub mod compare;
pub mod error;
pub mod floor;
pub mod host;
pub mod interrupt;
pub mod kubernetes;
pub mod limited;
pub mod load;
pub mod programs;
pub mod report;
pub mod results;
pub mod statistics;
