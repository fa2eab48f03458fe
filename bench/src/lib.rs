//! Shared code of the benchmark programs: starting cluster members pinned to CPUs, generating load
//! over gRPC or corestone's own binary protocol, and measuring latency, CPU time and memory.
//!
//! Invariants:
//! - The member under test and the load generator run on different CPUs, unless the member was
//!   given all of them.
//! - A request is counted only if its response arrives within the measured window.
//! - Latency is measured from the time a request was scheduled, not from the time it was sent,
//!   which avoids coordinated omission.

pub use cluster::{member, metrics};
pub mod affinity;
pub mod client;
pub mod cluster;
pub mod compare;
pub mod error;
pub mod floor;
pub mod host;
pub mod interrupt;
pub mod load;
pub mod programs;
pub mod report;
pub mod results;

/// The tonic client types that `build.rs` generates from `net/proto`.
#[allow(missing_docs, clippy::all, rust_2018_idioms)]
pub mod proto {
    pub mod authpb {
        tonic::include_proto!("authpb");
    }
    pub mod mvccpb {
        tonic::include_proto!("mvccpb");
    }
    pub mod etcdserverpb {
        tonic::include_proto!("etcdserverpb");
    }
}
