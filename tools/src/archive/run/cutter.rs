//! Takes the *cuts* of a sharded keyspace, which are its shards' revisions at one moment, and offers
//! them to shard 0's session.
//!
//! Invariants:
//! - A cut is offered once the other shards have written its revisions, and have had a later response
//!   over their proved connections. Shard 0's session checks the same for itself.
//! - A cut holds the keyspace's writes briefly, so none is taken while nothing changes, nor while a
//!   shard is not followed or lacks a base.
//! - A stop takes a last cut, and ends shard 0 after the others, so that the cut is recorded.

use std::collections::VecDeque;
use std::time::Duration;

use member::remote::source::Source;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::clock::uptime_us;
use super::context::{Job, Warning};
use super::siblings::TakenCut;
use crate::archive::error::{ArchiveError, failed};
use crate::archive::time::microseconds;

/// The cuts that may wait for the shards. No further one is taken meanwhile.
const PENDING_MAX: usize = 64;
/// So many cuts fail in a row before that is logged. An election may fail one.
const FAILURES_MAX: u32 = 3;
/// How long a stop waits for the last cut, and then for the shards to write it.
const LAST_CUT_TIMEOUT: Duration = Duration::from_secs(2);
const LAST_WRITE_TIMEOUT: Duration = Duration::from_secs(3);
const LAST_WRITE_PAUSE: Duration = Duration::from_millis(10);

pub(super) struct Cutter {
    /// In the order of the shards.
    jobs: Vec<Job>,
    source: Option<Source>,
    /// Oldest first.
    pending: VecDeque<TakenCut>,
    last: Option<TakenCut>,
}

impl Cutter {
    pub(super) fn new(jobs: Vec<Job>) -> Cutter {
        Cutter { jobs, source: None, pending: VecDeque::new(), last: None }
    }

    /// Runs until the sender of `stop` is dropped. `shards` then stop the jobs.
    pub(super) async fn run(
        mut self,
        mut stop: watch::Receiver<()>,
        mut shards: Vec<watch::Sender<()>>,
    ) {
        tokio::select! {
            () = self.keep_cutting() => {}
            _ = stop.changed() => {}
        }
        if self.jobs[0].siblings.silent_since(0).next().is_none() {
            // Without it, a restore uses the cut before, or says that there is none.
            let _ = timeout(LAST_CUT_TIMEOUT, self.take()).await;
        }
        shards.truncate(1);
        let written = async {
            while self.offer() {
                sleep(LAST_WRITE_PAUSE).await;
            }
        };
        let _ = timeout(LAST_WRITE_TIMEOUT, written).await;
    }

    async fn keep_cutting(&mut self) {
        let job = self.jobs[0].clone();
        let (mut tried_at_us, mut failures, mut warning) = (0, 0, Warning::default());
        loop {
            sleep(job.context.poll_interval() / 4).await;
            self.offer();
            if uptime_us() < tried_at_us + microseconds(job.context.cut_interval())
                || job.siblings.silent_since(tried_at_us).next().is_some()
                || self.jobs.iter().any(|job| job.metrics.is_restorable.get() == 0)
                || PENDING_MAX <= self.pending.len()
                || !self.has_changed()
            {
                continue;
            }
            tried_at_us = uptime_us();
            let Err(error) = self.take().await else {
                failures = 0;
                continue;
            };
            job.metrics.errors.add(1);
            failures = FAILURES_MAX.min(failures + 1);
            if failures == FAILURES_MAX {
                let message =
                    "cannot cut the keyspace, so its shards are archived at separate moments";
                warning.log(&job.logger, message, error);
            }
        }
    }

    fn has_changed(&self) -> bool {
        let last = self.last.as_ref().filter(|cut| self.jobs[0].siblings.is_current(cut));
        last.is_none_or(|cut| {
            let mut shards = self.jobs.iter().zip(&cut.revisions);
            shards.any(|(job, revision)| *revision < job.metrics.source_revision.get())
        })
    }

    async fn take(&mut self) -> Result<(), ArchiveError> {
        let (Job { context, route, siblings, .. }, asked_at_us) = (&self.jobs[0], uptime_us());
        // A member that has restarted has ended this connection too.
        let is_fresh = self.last.as_ref().is_some_and(|cut| siblings.is_current(cut));
        let source = match self.source.take().filter(|_| is_fresh) {
            Some(source) => source,
            None => context.cluster.connect(route).await?.0,
        };
        let revisions = source.cut().await?.revisions;
        let cut = TakenCut { revisions, asked_at_us, received_at_us: uptime_us() };
        context.cluster.confirm(route).await?;
        if cut.revisions.len() != self.jobs.len() {
            return Err(failed(source.endpoint(), "its keyspace has another number of shards"));
        }
        self.source = Some(source);
        let is_same =
            |last: &TakenCut| siblings.is_current(last) && last.revisions == cut.revisions;
        if !self.last.as_ref().is_some_and(is_same) {
            self.pending.push_back(self.last.insert(cut).clone());
        }
        Ok(())
    }

    /// Offers the cuts that are ready. Returns whether any still waits.
    fn offer(&mut self) -> bool {
        let siblings = &self.jobs[0].siblings;
        self.pending.retain(|cut| siblings.is_current(cut));
        let is_ready = |cut: &TakenCut| {
            let mut others = self.jobs.iter().zip(&cut.revisions).skip(1);
            siblings.silent_since(cut.received_at_us).all(|shard| shard == 0)
                && others.all(|(job, revision)| *revision <= job.metrics.archived_revision.get())
        };
        while self.pending.front().is_some_and(is_ready) {
            siblings.cut.send_replace(self.pending.pop_front());
        }
        !self.pending.is_empty()
    }
}
