//! What the tasks of `corestone backup run` share: the archive, the cluster, the settings and the
//! outputs for metrics and log lines.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use member::base::log::{LogLevel, Logger};
use serde_json::json;
use tokio::sync::{Semaphore, watch};

use super::clock::{Clock, Setting, host_offset_us, uptime_us};
use super::cluster::{Cluster, Route};
use super::marker::Marker;
use super::metrics::{GroupMetrics, Metrics};
use super::siblings::Siblings;
use crate::archive::error::{ArchiveError, failed};
use crate::archive::store::{Scratch, Store};

/// The memory for the open segments of all groups together. As much again is for changes that wait.
const BUFFERS_SIZE_BYTES: usize = 128 << 20;
const BUFFER_SIZE_BYTES_MIN: usize = 64 << 10;
const BUFFER_SIZE_BYTES_MAX: usize = 8 << 20;
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// How often a warning is repeated while its cause lasts.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Context {
    pub store: Store,
    pub marker: Marker,
    pub clock: Mutex<Clock>,
    pub clock_warning: Mutex<Warning>,
    /// A random number for this process.
    pub run: u64,
    pub scratch: Scratch,
    pub cluster: Cluster,
    pub retention: Duration,
    pub base_interval: Duration,
    pub flush_interval: Duration,
    /// Limits the bases that are being saved.
    pub base_slots: Semaphore,
    /// Limits the groups whose keys are being compared with the source's.
    pub comparison_slots: Semaphore,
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

    /// How often a sharded keyspace that changes is cut.
    pub(super) fn cut_interval(&self) -> Duration {
        (self.poll_interval() * 5 / 2).max(self.flush_interval)
    }

    /// The time within which a write is in a recorded cut. That takes a cut, a poll, and a write of
    /// the write's shard and of shard 0. The rest is for a busy cluster or storage.
    pub(super) fn cut_delay_max(&self) -> Duration {
        self.flush_interval * 3 + Duration::from_secs(9)
    }

    /// How often a group without changes gets a segment, which shows that it had none.
    pub(super) fn idle_interval(&self) -> Duration {
        self.flush_interval * 15
    }

    /// How often the archive's files are looked for, and clocks that disagree are compared.
    pub(super) fn check_interval(&self) -> Duration {
        self.idle_interval().min(CHECK_INTERVAL_MAX)
    }

    pub(super) fn clock(&self) -> MutexGuard<'_, Clock> {
        self.clock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Chooses the clock's setting, given the bounds of the storage's clock minus the uptime.
    pub(super) fn compare_clocks(&self, storage_us: RangeInclusive<i64>) -> Setting {
        let host_us = host_offset_us();
        let setting = self.clock().compare(host_us, storage_us, uptime_us());
        if setting.offset_us != host_us {
            let message = "the host's clock has jumped and the storage's has not, so the jump is \
                           ignored; correct the clock before the backup restarts";
            let error = format!("it is off by {:+} s", (host_us - setting.offset_us) / 1_000_000);
            let mut warning = self.clock_warning.lock().unwrap_or_else(PoisonError::into_inner);
            warning.log(&self.logger, message, error);
        }
        setting
    }

    /// Returns whether the path now has this segment. An earlier attempt may have failed only seemingly.
    pub(super) async fn create_segment(
        &self,
        path: &str,
        segment: &Bytes,
    ) -> Result<bool, ArchiveError> {
        self.marker.prepare(&self.store).await?;
        if self.store.create(path, segment.clone()).await? {
            return Ok(true);
        }
        let found = self.store.read_start(path, segment.len() as u64).await?;
        // S3 also refuses a write while another to the same name is in progress, which may yet fail.
        found.map(|found| found == segment).ok_or_else(|| failed(path, "the name is in use"))
    }
}

/// What stays the same for a group from one session to the next.
#[derive(Clone)]
pub(super) struct Job {
    pub context: Arc<Context>,
    pub route: Route,
    pub siblings: Arc<Siblings>,
    /// The uptime before which the keyspace did not exist, as far as this process can say.
    pub absent_at_us: i64,
    pub metrics: Arc<GroupMetrics>,
    pub logger: Logger,
    /// Its sender is dropped to stop the job.
    pub stop: watch::Receiver<()>,
}

impl Job {
    /// Waits until the job is to stop.
    pub(super) async fn stopped(&self) {
        while self.stop.clone().changed().await.is_ok() {}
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
