//! A harness that runs corestone or etcd as child processes. Each member gets free loopback ports
//! and a temporary data directory, and a test can stop, pause, kill and restart it.
//!
//! Invariants:
//! - Every wait has a timeout.
//! - A member counts as ready when it logs that it is, never after a fixed delay.
//! - A process never outlives the [`Member`] that started it.

mod binary;
mod cluster;
mod log_capture;
mod member;
mod mount;
mod optional;
mod release;
pub mod wal_frames;

pub use binary::corestone_binary;
pub use cluster::Cluster;
pub use log_capture::LogCapture;
pub use member::{CommandHook, IoDriver, Member, Program, StartError};
pub use mount::Mount;
pub use optional::{
    configured_or_installed, etcd, etcd_3_4_binary, etcd_binary, etcdctl_binary, etcdutl_binary,
    faketime_library, installed, older_etcd_binaries, uring,
};
pub use release::Release;
