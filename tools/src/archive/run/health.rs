//! Rechecks that a series' files still exist, and sets the metrics that say what can be restored.
//!
//! Invariants:
//! - While a file is lost that the newest moment needs, no metric reports progress.
//! - A check costs two requests, and on average a listing of [`LISTED_PER_CHECK`] names.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use member::base::log::LogLevel;
use serde_json::json;
use tokio::time::sleep;

use super::clock::{host_offset_us, uptime_us};
use super::context::{Job, Warning};
use crate::archive::error::{ArchiveError, Defect};
use crate::archive::group::sequence_in;
use crate::archive::segment::{Base, Header};
use crate::archive::series::Series;

/// A series with more files is listed at fewer of the checks.
const LISTED_PER_CHECK: usize = 10_000;

pub(super) struct Health {
    job: Job,
    state: Mutex<State>,
}

#[derive(Clone, Debug)]
struct State {
    /// The last durable segment.
    tail: Header,
    retained_from: u64,
    /// Those that have not expired.
    bases: Vec<Base>,
    /// The highest number of a lost segment, or of a segment that added a lost base.
    lost: u64,
}

impl State {
    fn is_restorable(&self) -> bool {
        self.tail.base.as_ref().is_some_and(|base| self.lost < base.replay_from)
    }
}

impl Health {
    /// `defects` are those of the series, and of its newest base.
    pub(super) fn new(job: &Job, series: &Series, defects: &[Defect]) -> Health {
        // A run of missing segments is reported by its first.
        let end_of = |defect: &Defect| match series.sequences.binary_search(&defect.sequence) {
            Ok(_) => defect.sequence,
            Err(next) => series.sequences.get(next).map_or(0, |next| next - 1),
        };
        let state = State {
            tail: series.tail.clone().unwrap_or_default(),
            retained_from: series.retained_from(),
            bases: series.spans.iter().map(|span| span.base.clone()).collect(),
            lost: defects.iter().map(end_of).max().unwrap_or(0),
        };
        let marked_at_us =
            Some(state.tail.mark_us).filter(|it| 0 < *it).map(|it| it - host_offset_us());
        let health = Health { job: job.clone(), state: Mutex::new(state) };
        health.publish(marked_at_us.filter(|it| *it <= uptime_us()));
        health
    }

    /// Whether the files of the newest moment are there.
    pub(super) fn is_restorable(&self) -> bool {
        self.state().is_restorable()
    }

    /// Notes a durable segment.
    pub(super) fn note_written(&self, header: &Header) {
        let mut state = self.state();
        state.bases.extend(header.base.clone().filter(|base| base.sequence == header.sequence));
        state.tail = header.clone();
    }

    /// Notes that the files before a segment are about to be removed.
    pub(super) fn note_expired(&self, retained_from: u64) {
        let mut state = self.state();
        state.retained_from = retained_from;
        state.bases.retain(|base| retained_from <= base.replay_from);
    }

    /// Sets the metrics. The durable segments have every write before the uptime `marked_at_us`.
    pub(super) fn publish(&self, marked_at_us: Option<i64>) {
        let (state, metrics) = (self.state(), &self.job.metrics);
        let base = state.tail.base.as_ref().filter(|_| state.is_restorable());
        metrics.timeline.set(state.tail.timeline().cast_signed());
        metrics.is_restorable.set(base.is_some().into());
        metrics.archived_revision.set(base.map_or(0, |_| state.tail.last_revision));
        if let Some(base) = base {
            metrics.base_time_us.set(base.time_us);
            metrics.safe_until_us.set(marked_at_us.unwrap_or(metrics.safe_until_us.get()));
        }
    }

    /// Checks the files until it is dropped.
    pub(super) async fn watch(self: Arc<Health>) {
        let (mut warning, mut until_listing) = (Warning::default(), 0);
        loop {
            sleep(self.job.context.check_interval()).await;
            let checked = if 0 < until_listing && self.has_newest_files().await {
                Ok(until_listing - 1)
            } else {
                self.list().await.map(|count| count / LISTED_PER_CHECK)
            };
            match checked {
                Ok(checks) => until_listing = checks,
                Err(error) => {
                    self.job.metrics.errors.add(1);
                    warning.log(&self.job.logger, "cannot check the archive's files", error);
                }
            }
        }
    }

    /// False if the newest base or segment has newly gone.
    async fn has_newest_files(&self) -> bool {
        let (store, group, tail) =
            (&self.job.context.store, &self.job.route.group, self.state().tail.clone());
        let Some(base) = tail.base.filter(|_| self.is_restorable()) else { return true };
        let segment = store.size_of(&group.segment_path(tail.sequence)).await;
        let file = store.size_of(&group.base_path(base.replay_from, base.nonce)).await;
        matches!((segment, file), (Ok(Some(1..)), Ok(Some(size))) if size == base.size_bytes)
    }

    /// Looks for every retained file. Returns the number of names that it has read.
    async fn list(&self) -> Result<usize, ArchiveError> {
        let (store, group, before) =
            (&self.job.context.store, &self.job.route.group, self.state().clone());
        let (mut segments, mut sizes, directory) =
            (Vec::new(), HashMap::new(), group.bases_directory());
        let note = |name: &str, size| segments.extend(sequence_in(name).filter(|_| 0 < size));
        store.list(&group.segments_directory(), note).await?;
        store
            .list(&directory, |name, size| sizes.extend([(format!("{directory}/{name}"), size)]))
            .await?;
        let listed = segments.len() + sizes.len();

        // Files that were written or have expired during the listing may be absent from it.
        let retained = self.state().retained_from..before.tail.sequence + 1;
        segments.retain(|sequence| retained.contains(sequence));
        segments.sort_unstable();
        let bases = before.bases.iter().filter(|base| retained.contains(&base.replay_from));
        let mut lost: Vec<_> = bases
            .map(|base| (base, group.base_path(base.replay_from, base.nonce)))
            .filter(|(base, path)| sizes.get(path) != Some(&base.size_bytes))
            .map(|(base, path)| (base.sequence, path))
            .collect();
        let present = retained.start + segments.len() as u64;
        let count = (retained.end.saturating_sub(present) + lost.len() as u64).cast_signed();
        let segment = retained.rev().find(|sequence| segments.binary_search(sequence).is_err());
        lost.extend(segment.map(|sequence| (sequence, group.segment_path(sequence))));
        if let Some((sequence, path)) = lost.into_iter().max() {
            if before.lost < sequence || self.job.metrics.missing_files.get() < count {
                report(&self.job, &format!("{path} is lost; files lost in all: {count}"));
            }
            self.state().lost = before.lost.max(sequence);
            self.publish(None);
        }
        self.job.metrics.missing_files.set(count);
        Ok(listed)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Logs a defect of the archive.
pub(super) fn report(job: &Job, defect: &str) {
    let message = "a file of the archive is missing or corrupt; run `corestone backup verify`";
    job.logger.log(LogLevel::Error, message, &[("error", json!(defect))]);
}
