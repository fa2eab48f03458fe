//! Decides which files of a series have expired, and removes them.
//!
//! Invariants:
//! - Ages count only the time for which a backup has run, so no setting of a clock removes a file.
//! - The newest base that is older than the retention and exists stays, with all that follows it.
//! - Nothing here writes, so it works on a full disk. A refused removal delays nothing else.

use std::collections::VecDeque;
use std::time::Duration;

use member::base::log::LogLevel;
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::clock::uptime_us;
use super::context::Job;
use crate::archive::error::ArchiveError;
use crate::archive::group::Group;
use crate::archive::segment::{Base, Header};
use crate::archive::series::Series;
use crate::archive::store::Store;
use crate::archive::time::microseconds;

/// A bucket with Object Lock may refuse a removal for weeks.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(3600);

pub(super) struct Retention {
    job: Job,
    /// The series' age minus the uptime.
    age_offset_us: i64,
    /// The bases that have not been found older than the retention, oldest first.
    bases: VecDeque<Base>,
    retained_from: u64,
    /// The segment before which the task removes all files.
    removal: watch::Sender<u64>,
    _task: JoinSet<()>,
}

impl Retention {
    pub(super) fn new(job: &Job, series: &Series) -> Retention {
        let ((removal, wanted), mut task) = (watch::channel(1), JoinSet::new());
        task.spawn(keep_removing(job.clone(), wanted));
        Retention {
            job: job.clone(),
            age_offset_us: series.tail.as_ref().map_or(0, Header::series_age_us) - uptime_us(),
            bases: series.spans.iter().map(|span| span.base.clone()).collect(),
            retained_from: series.retained_from(),
            removal,
            _task: task,
        }
    }

    /// For how long backups have run on the series.
    pub(super) fn age_us(&self) -> i64 {
        self.age_offset_us + uptime_us()
    }

    /// Notes a base that a durable segment names.
    pub(super) fn add(&mut self, base: Base) {
        self.bases.push_back(base);
    }

    /// Returns the first segment that has not expired.
    pub(super) async fn advance(&mut self) -> u64 {
        let (context, group) = (&self.job.context, &self.job.route.group);
        let limit_us = self.age_us().saturating_sub(microseconds(context.retention));
        while let Some(base) = self.bases.front().filter(|it| it.series_age_us() <= limit_us) {
            let path = group.base_path(base.replay_from, base.nonce);
            // The next call asks again.
            let Ok(size_bytes) = context.store.size_of(&path).await else { break };
            // An earlier base stands in for a lost one.
            if size_bytes == Some(base.size_bytes) {
                self.retained_from = self.retained_from.max(base.replay_from);
            }
            self.bases.pop_front();
        }
        self.retained_from
    }

    /// Starts to remove what [`Retention::advance`] has found expired.
    pub(super) fn remove_expired(&self) {
        if *self.removal.borrow() < self.retained_from {
            self.removal.send_replace(self.retained_from);
        }
    }
}

async fn keep_removing(job: Job, mut wanted: watch::Receiver<u64>) {
    while wanted.changed().await.is_ok() {
        let mut delay = job.context.idle_interval();
        loop {
            let sequence = *wanted.borrow_and_update();
            let removed = remove_before(&job.context.store, &job.route.group, sequence).await;
            let Err(error) = removed else { break };
            job.metrics.errors.add(1);
            let fields = [("error", json!(error.to_string()))];
            job.logger.log(LogLevel::Warn, "cannot remove expired files from the archive", &fields);
            sleep(delay).await;
            delay = RETRY_DELAY_MAX.min(delay * 2);
        }
    }
}

/// Removes the segments before `sequence`, and the bases that need them.
pub(super) async fn remove_before(
    store: &Store,
    group: &Group,
    sequence: u64,
) -> Result<(), ArchiveError> {
    let bases = store.remove_before(&group.bases_directory(), sequence).await;
    bases.and(store.remove_before(&group.segments_directory(), sequence).await)
}
