//! Copies one group's revisions to its series over one connection, and places the marks and the bases
//! between them.
//!
//! Invariants:
//! - A mark follows the revision that its observation found, and precedes all that came later, unless
//!   those had arrived before it.
//! - Whatever has arrived is written before the session ends, unless another process has overtaken it.

use std::collections::VecDeque;
use std::time::Duration;

use member::base::log::LogLevel;
use member::remote::source::{self, ChangesError, Source};
use serde_json::json;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use tonic::Status;

use super::appender::{Appender, Overtaken};
use super::bases::Bases;
use super::clock::uptime_us;
use super::context::{Job, Warning};
use super::leases::Leases;
use super::observer::{Observation, Observer};
use crate::archive::error::ArchiveError;
use crate::archive::segment::{Cut, Mark, Revision};
use crate::archive::time::microseconds;

/// The observations that may wait for their revisions. Later ones are dropped.
const PENDING_MAX: usize = 64;
/// How long a stop waits for the revisions that were written before it.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a session has ended.
#[derive(Debug)]
pub(super) enum End {
    Stopped,
    Overtaken,
    /// Another shard of the keyspace has begun a timeline.
    Superseded,
    /// The series cannot be continued, for this reason.
    Gap(String),
    Error(ArchiveError),
}

impl From<Overtaken> for End {
    fn from(_: Overtaken) -> End {
        End::Overtaken
    }
}

impl From<ArchiveError> for End {
    fn from(error: ArchiveError) -> End {
        End::Error(error)
    }
}

impl From<Status> for End {
    fn from(status: Status) -> End {
        End::Error(status.into())
    }
}

impl From<ChangesError> for End {
    fn from(error: ChangesError) -> End {
        match error {
            ChangesError::Unavailable(_) => End::Gap(error.to_string()),
            ChangesError::Interrupted(status) => status.into(),
        }
    }
}

pub(super) struct Session<'a> {
    job: &'a Job,
    series: &'a mut Appender,
    bases: &'a mut Bases,
    source: Source,
    leases: Leases,
    observer: Observer,
    /// Observations of revisions that have not arrived, oldest first.
    pending: VecDeque<Observation>,
    /// The highest revision that has been observed.
    head: i64,
    base_warning: Warning,
    /// The settings, and the uptime of the cut, that were recorded since the last base began.
    recorded: (Option<String>, Option<i64>),
}

impl<'a> Session<'a> {
    pub(super) fn new(
        job: &'a Job,
        series: &'a mut Appender,
        bases: &'a mut Bases,
        source: Source,
    ) -> Session<'a> {
        Session {
            head: series.header().last_revision,
            job,
            series,
            bases,
            leases: Leases::new(source.clone()),
            observer: Observer::start(source.clone(), job.context.poll_interval()),
            source,
            pending: VecDeque::new(),
            base_warning: Warning::default(),
            recorded: (None, None),
        }
    }

    /// Copies the revisions after the series' last.
    pub(super) async fn run(mut self) -> End {
        let end = self.copy().await.err().unwrap_or(End::Stopped);
        self.bases.note_disconnection(self.series.header().last_revision);
        match end {
            End::Overtaken => end,
            end => self.flush().await.map_or(End::Overtaken, |()| end),
        }
    }

    async fn copy(&mut self) -> Result<(), End> {
        let (job, first) = (self.job, self.series.header().last_revision + 1);
        let mut changes = self.source.changes_within(first, job.context.buffer_size_bytes());
        let mut ticks = interval(job.context.flush_interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // When the stop was asked for, and until when it waits.
        let mut stop: Option<(i64, Instant)> = None;
        let (mut cuts, is_first) = (job.siblings.cut.subscribe(), job.route.group.shard == 0);
        self.series.check_clock().await?;
        while stop.is_none_or(|(time_us, _)| self.series.marked_at_us() < Some(time_us)) {
            if self.series.header().timeline < job.siblings.timeline() {
                return Err(End::Superseded);
            }
            if self.bases.start_if_due(job, &self.source, self.series) {
                // The earlier segments will expire before this base.
                self.recorded = (None, None);
                self.observer.hurry();
            }
            tokio::select! {
                biased;
                () = job.stopped(), if stop.is_none() => {
                    stop = Some((uptime_us(), Instant::now() + DRAIN_TIMEOUT));
                    self.observer.hurry();
                }
                () = wait_until(stop.map(|(_, deadline)| deadline)) => break,
                observation = self.observer.next() => self.observe(observation?)?,
                _ = cuts.changed(), if is_first => self.observer.hurry(),
                saved = self.bases.progress() => self.note_base(saved),
                _ = ticks.tick() => {
                    self.settle_leases().await;
                    self.series.flush_if_due().await?;
                    // Even if the write took longer than the interval, revisions get their turn.
                    ticks.reset();
                }
                revisions = changes.next() => self.add_revisions(revisions?).await?,
            }
            self.series.check_clock().await?;
            self.add_marks();
            self.add_base().await?;
        }
        Ok(())
    }

    fn observe(&mut self, observation: Observation) -> Result<(), Status> {
        if observation.revision < self.head {
            // The next session finds out why.
            return Err(Status::aborted("the revision has gone back"));
        }
        self.head = observation.revision;
        self.job.siblings.confirm(self.job.route.group.shard, observation.asked_at_us);
        self.job.metrics.source_revision.set(self.head);
        if self.pending.len() < PENDING_MAX {
            self.pending.push_back(observation);
        }
        Ok(())
    }

    async fn add_revisions(&mut self, revisions: Vec<source::Revision>) -> Result<(), End> {
        let received_at_us = uptime_us();
        self.series.check_clock().await?;
        for revision in revisions {
            self.add_marks();
            // An observation that waits for this revision may have known of it earlier.
            let observed_at_us = self.pending.front().map_or(i64::MAX, |it| it.received_at_us);
            let (history_id, revision) = (revision.history_id, Revision::from(revision));
            self.leases.note(&revision, received_at_us);
            self.series.add_revision(revision, history_id, received_at_us.min(observed_at_us));
            if self.series.is_full() {
                self.flush().await?;
            }
        }
        self.leases.request();
        Ok(())
    }

    /// Turns the observations whose revisions have arrived into marks.
    fn add_marks(&mut self) {
        let revision = self.series.header().last_revision;
        while let Some(observation) = self.pending.pop_front() {
            if revision < observation.revision {
                return self.pending.push_front(observation);
            }
            let mut mark = Mark::default();
            if let Some((table, asked_at_us)) = observation.leases {
                self.leases.record(table, asked_at_us, &mut mark);
            }
            if let Some((base, (auth, time_us))) =
                self.series.header().base.as_ref().zip(observation.auth)
            {
                mark.has_newer_users = self.bases.note_users(base, auth, time_us);
            }
            if self.job.route.group.shard == 0 {
                self.describe_keyspace(&mut mark, observation.asked_at_us);
            }
            self.series.add_mark(mark, observation.asked_at_us);
        }
    }

    /// Adds the settings and the cut to a mark, if they are new. The mark's poll must be later than
    /// the cut, which proves that the cut has this connection's history.
    fn describe_keyspace(&mut self, mark: &mut Mark, asked_at_us: i64) {
        let Job { siblings, context, .. } = self.job;
        let settings = siblings.settings.borrow();
        if *settings != self.recorded.0 {
            (mark.settings, self.recorded.0) = (settings.clone(), settings.clone());
        }
        if let Some(cut) = &*siblings.cut.borrow()
            && siblings.is_current(cut)
            && siblings.timeline() == self.series.header().timeline
            && cut.received_at_us < asked_at_us
            && self.recorded.1.replace(cut.received_at_us) != Some(cut.received_at_us)
        {
            mark.cut = Some(Cut {
                revisions: cut.revisions.clone(),
                time_us: self.series.time_at(cut.received_at_us),
                delay_us_max: microseconds(context.cut_delay_max()),
            });
        }
    }

    fn note_base(&mut self, saved: Result<(), ArchiveError>) {
        if let Err(error) = saved {
            self.job.metrics.errors.add(1);
            self.base_warning.log(&self.job.logger, "cannot save a base; trying again", error);
        }
    }

    async fn add_base(&mut self) -> Result<(), Overtaken> {
        let Some(base) = self.bases.take_ready(self.series.header().last_revision) else {
            return Ok(());
        };
        let fields = [("revision", json!(base.revision)), ("size-bytes", json!(base.size_bytes))];
        self.job.metrics.written_bytes.add(base.size_bytes.cast_signed());
        self.settle_leases().await;
        self.series.add_base(base).await?;
        self.leases.forget();
        self.job.logger.log(LogLevel::Info, "added a base to the archive", &fields);
        Ok(())
    }

    async fn settle_leases(&mut self) {
        for lease in self.leases.settle().await {
            self.series.add_lease_ttl(lease);
        }
    }

    async fn flush(&mut self) -> Result<(), Overtaken> {
        self.settle_leases().await;
        self.series.flush().await
    }
}

async fn wait_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
