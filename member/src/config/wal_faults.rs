//! The settings that make a WAL disk slow or hung, for tests.

use std::path::PathBuf;
use std::time::Duration;

/// The disk faults to simulate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WalFaults {
    /// The extra latency of each write.
    pub sync_delay: Duration,
    /// No write completes while this file exists.
    pub hang_file: Option<PathBuf>,
}
