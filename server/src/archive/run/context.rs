//! What the tasks of `corestone backup run` share: the archive, the cluster, the settings and the
//! outputs for metrics and log lines.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::sync::Semaphore;

use super::cluster::Cluster;
use super::metrics::Metrics;
use crate::archive::store::{Scratch, Store};
use crate::log::{LogLevel, Logger};

/// The memory for the open segments of all groups together. As much again is for changes that wait.
const BUFFERS_SIZE_BYTES: usize = 128 << 20;
const BUFFER_SIZE_BYTES_MIN: usize = 64 << 10;
const BUFFER_SIZE_BYTES_MAX: usize = 8 << 20;
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// How often a warning is repeated while its cause lasts.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Context {
    pub store: Store,
    pub scratch: Scratch,
    pub cluster: Cluster,
    pub retention: Duration,
    pub base_interval: Duration,
    pub flush_interval: Duration,
    /// Limits the bases that are being saved.
    pub base_slots: Semaphore,
    /// The number of groups that are followed.
    pub groups: AtomicUsize,
    pub metrics: Metrics,
    pub logger: Logger,
}

impl Context {
    /// A group's share of the memory. A segment is written when it reaches this size.
    pub(super) fn buffer_size_bytes(&self) -> usize {
        let share = BUFFERS_SIZE_BYTES / self.groups.load(Ordering::Relaxed).max(1);
        share.clamp(BUFFER_SIZE_BYTES_MIN, BUFFER_SIZE_BYTES_MAX)
    }

    /// How often the cluster is asked for what a watch does not report.
    pub(super) fn poll_interval(&self) -> Duration {
        self.flush_interval.min(POLL_INTERVAL_MAX)
    }

    /// How often a group without changes gets a segment, which shows that it had none.
    pub(super) fn idle_interval(&self) -> Duration {
        self.flush_interval * 15
    }
}

/// Logs a failure that may repeat quickly, at a limited rate.
#[derive(Debug, Default)]
pub(super) struct Warning(Option<Instant>);

impl Warning {
    #[track_caller]
    pub(super) fn log(&mut self, logger: &Logger, message: &str, error: impl ToString) {
        if self.0.is_none_or(|logged_at| WARNING_INTERVAL <= logged_at.elapsed()) {
            self.0 = Some(Instant::now());
            logger.log(LogLevel::Warn, message, &[("error", json!(error.to_string()))]);
        }
    }
}
