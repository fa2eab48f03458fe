//! Drives the compaction of key history on the leader. The leader proposes automatic compactions.
//! After any compaction, it also proposes the log entries that remove the compacted versions from
//! the store. Every member logs and times its compactions.
//!
//! Invariants:
//! - Versions are removed only through the log, because removing them changes replicated state.
//! - Each such entry removes one batch of versions. They are spread out while clients write (`pace.rs`), and
//!   proposed one at a time, unless the writes would outpace them (`pipeline.rs`).
//! - No step is proposed that could remove a revision which an export has pinned (`pins.rs`).
//! - A compaction request with etcd's `physical` flag gets its response when the removal is
//!   complete or has to wait for an export, or an error if the removal stalls. In a store over its quota, the
//!   removal includes any events that are dropped (`kept_events.rs`).

pub(super) mod early;
mod kept_events;
mod pace;
pub(super) mod pins;
mod pipeline;
pub(super) mod planner;
mod requests;

use std::collections::VecDeque;

use api::Response;
use early::EarlyCompaction;
use engine::command::{self, Operation};
use engine::engine::{CompactMark, Engine};
use engine::page::map::PageError;
use kept_events::KeptEvents;
use pace::{Pace, Pressure};
use pins::Pins;
use pipeline::Pipeline;
use planner::Planner;
use requests::Requests;
use serde_json::json;

use super::checkpoint::Checkpoints;
use super::disk::due::Wish;
use super::disk::ladder::has_any_alarm;
use super::state::context::{Context, Stage};
use super::state::page_waits::Need;
use super::write::propose::Proposals;
use crate::call::{Origin, Outcome, Unavailable};
use crate::config::{AutoCompaction, Config};
use crate::effect::Effects;
use crate::log_fields::duration;
use crate::log_limiter::LogLimiter;
use crate::metrics::{Histogram, Metrics, Scalar};

/// The interval of compaction by revision: five minutes, as in etcd.
const REVISION_COMPACTION_US: u64 = 300_000_000;
/// Periodic compaction samples the revision ten times per retention period, and at least this often.
const SAMPLE_INTERVAL_US_MAX: u64 = 360_000_000;
/// Periodic compaction runs at least this often.
const PERIODIC_COMPACTION_US_MAX: u64 = 3_600_000_000;
/// The most physical compactions that may wait for their responses.
const HELD_COMPACTIONS_MAX: usize = 1_024;
/// The interval between removal steps that need a WAL sync of their own. Thousands of extra syncs
/// per second would stall the disk for all writers.
const REMOVAL_INTERVAL_US: u64 = 2_000;
const PAUSED: &str = "compaction is paused by a corrupt page; see docs/corruption.md";
/// While NOSPACE is raised, a sweep waits for a checkpoint after this many modified pages (2 MiB). It
/// then reuses the pages that it frees, and takes little of a full disk's reserve.
const FULL_SWEEP_PAGES_MAX: u64 = 512;

#[derive(Debug, Default)]
pub(super) struct Compaction {
    pub kept_events: KeptEvents,
    early: EarlyCompaction,
    planner: Planner,
    pace: Pace,
    pipeline: Pipeline,
    requests: Requests,
    /// The last mark and pinned revision for which the next step might have reached the pin. This saves
    /// reading the same pages again while the removal waits.
    too_far: Option<(CompactMark, i64)>,
    /// Until this time, a removal step waits for a client's write whose WAL sync it can share.
    lone_removal_us: u64,
    next_auto_us: u64,
    next_sample_us: u64,
    /// The store's revision at past times, oldest first. Periodic compaction goes to the first sample once
    /// that is as old as the retention. For example, a retention of an hour has a sample every 6 minutes, so
    /// a compaction at 12:00 goes to a revision that was sampled between 10:54 and 11:00.
    samples: VecDeque<(u64, i64)>,
    /// The responses of physical compactions, which wait for the removal.
    held: Vec<(Origin, Response)>,
    /// The compaction mark when the held responses were last checked.
    held_mark: Option<CompactMark>,
    /// The held responses fail unless that mark advances before this time.
    held_deadline_us: u64,
    /// The revision of the last automatic compaction that this member proposed, and when it did.
    proposed: Option<(i64, u64)>,
    removal: Option<Removal>,
    /// Limits the log lines about compactions, because a client may compact at every revision.
    log_limiter: LogLimiter,
}

/// The removal of the versions before one compact revision, as far as this process has seen it.
#[derive(Clone, Copy, Debug)]
struct Removal {
    revision: i64,
    started_us: u64,
    removed_events: u64,
}

impl Compaction {
    /// Lets the next step look at this member's space again. Call it several times per second.
    pub fn review_soon(&mut self) {
        self.requests.review_soon();
    }

    /// Proposes what this member needs, whether or not it leads.
    #[inline]
    pub fn run_requests(&mut self, cx: &mut Context, proposals: &mut Proposals, fx: &mut Effects) {
        if self.requests.is_review_due() {
            self.requests.review(cx, proposals, self.is_awaited(cx), fx);
        }
    }

    /// Whether this member needs the compaction to run at full speed: a physical compaction waits for its
    /// response here, the capacity is short, or NOSPACE is raised.
    fn is_awaited(&self, cx: &Context) -> bool {
        !self.held.is_empty() || cx.capacity.is_short(&cx.engine) || has_any_alarm(&cx.engine)
    }

    /// Frees space in a store whose capacity is short: first garbage, and then history. Returns whether more will be
    /// freed. Followers call this too, to learn whether their writes should wait.
    pub fn free(
        &mut self,
        cx: &mut Context,
        proposals: &mut Proposals,
        pins: &Pins,
        fx: &mut Effects,
    ) -> bool {
        if requests::sweep(cx).is_some() {
            self.requests.review(cx, proposals, true, fx);
            return true;
        }
        unfinished(&cx.engine).is_some()
            || self.early.run(cx, proposals, pins.needed(), fx)
            || cx.engine.compact_pending().is_some()
    }

    /// Proposes what is due. Only the settled leader calls this.
    pub fn run(
        &mut self,
        cx: &mut Context,
        proposals: &mut Proposals,
        pins: &Pins,
        checkpoints: &Checkpoints,
        fx: &mut Effects,
    ) {
        let mark = cx.engine.compact_pending();
        self.pace.observe(cx, mark);
        if let Some(mark) = mark {
            let is_interval_short = checkpoints.is_interval_short();
            let pressure = Pressure { is_awaited: self.is_awaited(cx), is_interval_short };
            let awaits_pages = cx.capacity.is_freeing()
                && cx.capacity.awaits_pages(&cx.engine)
                && !has_any_alarm(&cx.engine);
            if !awaits_pages && self.pace.allows_step(cx, pressure, fx) {
                self.remove_compacted(cx, proposals, mark, pins.oldest(), fx);
            }
        }
        if let Some(revision) = self.automatic_revision(&cx.config, &cx.engine, cx.step.now_us())
            && 0 < revision
            && !cx.engine.is_standby()
            && cx.engine.compact_revision() < revision
        {
            self.proposed = Some((revision, cx.step.now_us()));
            log_automatic(&cx.config, revision, None, fx);
            proposals.propose_compaction(cx, revision);
        }
    }

    /// A compaction was applied. The removal of its versions begins in the next step.
    #[cold]
    #[inline(never)]
    pub fn on_compacted(&mut self, cx: &mut Context, metrics: &mut Metrics, fx: &mut Effects) {
        cx.step.run_again();
        let revision = cx.engine.compact_revision();
        let mut fields = vec![
            ("compact-revision", json!(revision)),
            ("current-revision", json!(cx.engine.revision())),
        ];
        if cx.stage() != Stage::Starting && self.log_limiter.admit(cx.step.now_us(), &mut fields) {
            fx.info("compacted the history; old versions are removed in the background", fields);
        }
        if let Some((_, proposed_us)) = self.proposed.take_if(|(own, _)| *own == revision) {
            log_automatic(&cx.config, revision, Some(cx.step.now_us() - proposed_us), fx);
        }
        self.track_removal(cx.stage(), &mut cx.engine, cx.step.now_us(), metrics, fx);
    }

    /// A removal step was applied. A step that was proposed twice changes nothing the second time.
    #[inline(never)]
    pub fn on_step_applied(
        &mut self,
        stage: Stage,
        engine: &mut Engine,
        now_us: u64,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) {
        metrics.observe_work(Histogram::CompactionPause.into(), 0);
        if self.removal.is_some() || unfinished(engine).is_some() {
            self.track_removal(stage, engine, now_us, metrics, fx);
        }
    }

    /// Counts what was removed, and reports the end of the removal. A newer compaction takes over
    /// the work of an unfinished one.
    fn track_removal(
        &mut self,
        stage: Stage,
        engine: &mut Engine,
        now_us: u64,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) {
        let (revision, removed) = (engine.compact_revision(), engine.take_removed_events());
        // A starting member replays compactions from before its restart, so it neither counts nor logs them.
        if stage == Stage::Starting {
            return;
        }
        metrics.add(Scalar::CompactedEvents, removed);
        let begun = Removal { revision, started_us: now_us, removed_events: 0 };
        let mut removal = self.removal.take().filter(|it| it.revision == revision).unwrap_or(begun);
        removal.removed_events += removed;
        if unfinished(engine).is_some() {
            self.removal = Some(removal);
            return;
        }
        let took_us = now_us - removal.started_us;
        metrics.observe_work(Histogram::Compaction.into(), took_us);
        metrics.set(Scalar::LastCompaction, now_us);
        let mut fields = vec![
            ("compact-revision", json!(revision)),
            ("took", duration(took_us)),
            ("number-of-keys-compacted", json!(removal.removed_events)),
            ("current-db-size-in-use-bytes", json!(engine.in_use_size_bytes())),
        ];
        if self.log_limiter.admit(now_us, &mut fields) {
            fx.info("finished scheduled compaction", fields);
        }
    }

    /// Proposes the next removal step.
    #[inline(never)]
    fn remove_compacted(
        &mut self,
        cx: &mut Context,
        proposals: &mut Proposals,
        mark: CompactMark,
        pinned: Option<i64>,
        fx: &mut Effects,
    ) {
        if !self.planner.is_due(cx, fx) {
            return;
        }
        if self.pipeline.has_steps(cx) {
            match self.pipeline.extend(cx, proposals, pinned, self.pace.has_fresh_credit()) {
                Ok(true) => self.pace.on_proposed(),
                Ok(false) => {}
                Err(error) => self.planner.wait_for(cx, &error, PAUSED, fx),
            }
            return;
        }
        if proposals.is_task_pending() {
            return;
        }
        if mark.is_sweep()
            && has_any_alarm(&cx.engine)
            && FULL_SWEEP_PAGES_MAX <= cx.engine.store().dirty_pages()
        {
            return cx.wish_for_checkpoint(Wish::FreeSpace);
        }
        // A small compaction takes two steps: one removes the older history, and one trims the events of the
        // compact revision. The second does not wait for a write to share its sync, because that would delay
        // the response to a physical compaction.
        let is_second = (mark.main, mark.sub) == (cx.engine.compact_revision(), 0);
        let may_wait = !is_second && !proposals.has_appended();
        if may_wait && cx.step.now_us() < self.lone_removal_us {
            return fx.wake_at(self.lone_removal_us);
        }
        let mut step = mark.step();
        let mut checked = match pinned.map_or(Ok(true), |pinned| self.spares(cx, mark, pinned)) {
            Ok(false) => return self.pace.on_pinned(),
            Ok(true) => self.planner.check(cx, &step),
            Err(error) => Err(error),
        };
        // If a sweep meets a page that cannot be repaired, propose to skip that window of the values tree.
        // Its garbage stays, but the rest of the store can be compacted.
        if let Err(error) = checked
            && mark.is_sweep()
            && !cx.await_page(&error, Need::Read)
        {
            let skip = cx.engine.store().pager().without_blocking(|| cx.engine.skip_command(mark));
            checked = skip.map(|skip| step = skip);
            let mut fields = vec![("error", json!(error.to_string()))];
            if self.log_limiter.admit(cx.step.now_us(), &mut fields) {
                let message = "compaction skips values near a corrupt page; see docs/corruption.md";
                fx.warn(message, fields);
            }
        }
        if let Err(error) = checked {
            return self.planner.wait_for(cx, &error, PAUSED, fx);
        }
        self.planner.on_proposed();
        self.lone_removal_us = cx.step.now_us() + REMOVAL_INTERVAL_US;
        let last_index = cx.raft.last_index();
        proposals.propose_task(cx, &step);
        // A longer log alone does not prove that the step was appended, because a tick of the lease clock may
        // have been appended ahead of a step that was then refused.
        if proposals.is_task_pending() && last_index < cx.raft.last_index() {
            self.pace.on_proposed();
            self.pipeline.begin(cx, mark);
        }
    }

    /// Whether the step at `mark`, if it is proposed now, leaves the `pinned` revision intact.
    #[cold]
    fn spares(&mut self, cx: &Context, mark: CompactMark, pinned: i64) -> Result<bool, PageError> {
        let engine = &cx.engine;
        if self.too_far != Some((mark, pinned)) {
            let pager = engine.store().pager();
            if pager.without_blocking(|| engine.next_step_spares(pinned))? {
                return Ok(true);
            }
            self.too_far = Some((mark, pinned));
        }
        // The step is large enough to reach the pin, but it stops at the compact revision that holds when it
        // is applied. For example, a pin at 104 is safe while that is 100, unless a compaction to 107 is
        // ahead of the step in the log.
        Ok(engine.compact_revision() <= pinned && !may_compact_soon(cx))
    }

    /// Makes the next sample and the next automatic compaction due at once, because their times were computed
    /// from the old retention.
    pub fn on_retention_changed(&mut self) {
        (self.next_auto_us, self.next_sample_us) = (0, 0);
    }

    /// The revision to compact to, if an automatic compaction is due.
    fn automatic_revision(&mut self, config: &Config, engine: &Engine, now_us: u64) -> Option<i64> {
        match config.storage.auto_compaction {
            AutoCompaction::Off => None,
            _ if now_us < self.next_auto_us => None,
            AutoCompaction::Revision { retention } => {
                self.next_auto_us = now_us + REVISION_COMPACTION_US;
                Some(engine.revision() - retention)
            }
            AutoCompaction::Periodic { retention_us } => {
                let (at_us, revision) = *self.samples.front()?;
                if now_us < at_us + retention_us {
                    return None;
                }
                self.next_auto_us = now_us + retention_us.min(PERIODIC_COMPACTION_US_MAX);
                Some(revision)
            }
        }
    }

    /// Records the current revision for periodic compaction. Followers do too, since they may lead.
    pub fn sample_revision(&mut self, config: &Config, engine: &Engine, now_us: u64) {
        let AutoCompaction::Periodic { retention_us } = config.storage.auto_compaction else {
            return;
        };
        if now_us < self.next_sample_us {
            return;
        }
        self.next_sample_us = now_us + (retention_us / 10).clamp(1_000_000, SAMPLE_INTERVAL_US_MAX);
        self.samples.push_back((now_us, engine.revision()));
        let is_old = |(at_us, _): &(u64, i64)| at_us + retention_us <= now_us;
        while self.samples.get(1).is_some_and(is_old) {
            self.samples.pop_front();
        }
    }

    /// Holds the response of an applied physical compaction until its versions are removed.
    #[cold]
    #[inline(never)]
    pub fn hold(&mut self, cx: &mut Context, origin: Origin, response: Response) {
        if HELD_COMPACTIONS_MAX <= self.held.len() {
            return cx.fail(origin, Unavailable::TooManyRequests);
        }
        self.held.push((origin, response));
        self.requests.review_soon();
    }

    /// Sends the held responses if the removal is complete. Fails them if it has stalled, at a
    /// corrupt page or without a quorum. As in etcd, they do not wait for an export.
    #[inline]
    pub fn respond_to_held(&mut self, cx: &mut Context, pinned: Option<i64>) {
        if !self.held.is_empty() {
            self.check_removal(cx, pinned);
        }
    }

    #[cold]
    #[inline(never)]
    fn check_removal(&mut self, cx: &mut Context, pinned: Option<i64>) {
        let is_withheld = pinned.is_some_and(|pinned| pinned < cx.engine.compact_revision());
        let mark = unfinished(&cx.engine).filter(|_| !is_withheld);
        if self.held_mark != mark {
            (self.held_mark, self.held_deadline_us) = (mark, cx.request_deadline_us());
        }
        let needs_sweep = requests::sweep(cx).is_some();
        if needs_sweep {
            self.requests.review_soon();
        }
        let is_unfinished = mark.is_some() || needs_sweep || self.kept_events.is_undecided(cx);
        if is_unfinished && cx.step.now_us() < self.held_deadline_us {
            return;
        }
        for (origin, response) in std::mem::take(&mut self.held) {
            match mark {
                None => cx.respond(origin, Outcome::Applied(response)),
                Some(_) => cx.fail(origin, Unavailable::TimedOut),
            }
        }
        self.held_mark = None;
    }

    pub fn next_wake_us(&self) -> Option<u64> {
        (!self.held.is_empty()).then_some(self.held_deadline_us)
    }
}

/// The compaction mark, or `None` if the last compaction is complete. A purge does not count as unfinished
/// work, because it belongs to a defragmentation and may rewrite the whole values tree.
fn unfinished(engine: &Engine) -> Option<CompactMark> {
    engine.compact_pending().filter(|mark| !mark.is_purge())
}

/// Whether an entry that is in the log, and not yet applied, may raise the compact revision.
fn may_compact_soon(cx: &Context) -> bool {
    cx.may_apply_soon(|entry| {
        cx.engine.is_standby() || command::operation(entry) == Some(Operation::Compaction)
    })
}

/// Logs that an automatic compaction was proposed or, with `took_us`, that it was applied.
#[cold]
fn log_automatic(config: &Config, revision: i64, took_us: Option<u64>, fx: &mut Effects) {
    let (mode, retention) = match config.storage.auto_compaction {
        AutoCompaction::Off => unreachable!("no automatic compaction is proposed"),
        AutoCompaction::Periodic { retention_us } => {
            ("periodic", ("compact-period", json!(format!("{}s", retention_us as f64 / 1e6))))
        }
        AutoCompaction::Revision { retention } => {
            ("revision", ("revision-compaction-retention", json!(retention)))
        }
    };
    let mut fields = vec![("revision", json!(revision)), retention];
    fields.extend(took_us.map(|took_us| ("took", duration(took_us))));
    let phase = if took_us.is_some() { "completed" } else { "starting" };
    fx.info(&format!("{phase} auto {mode} compaction"), fields);
}
