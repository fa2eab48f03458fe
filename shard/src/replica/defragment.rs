//! Serves `Defragment`: removes every compacted value from this member's files, and returns their free space.
//!
//! An *attempt* goes through the [`Stage`]s in order. It serves the calls that arrived before it began.
//!
//! Invariants:
//! - A call succeeds only when no file has a value that was compacted before the call, and a power cut cannot
//!   bring one back. In the default keyspace, the same holds for the keyspaces that were dropped before it.
//! - A call fails, with the reason, when its attempt has not advanced for a request timeout.
//! - No other request waits for an attempt.
//!
//! Source: docs/design/storage.md.

use api::keyspace::{GroupKey, HostedId};
use api::{Command, Response};
use engine::engine::CompactMark;
use serde_json::json;

use super::Replica;
use super::disk::due::Wish;
use super::state::context::{self, Context};
use super::write::pending::Waiter;
use crate::call::{Defragmenter, Message, Obstacle, Origin, Outcome, Unavailable, WalErasure};
use crate::effect::{Effect, Effects};
use crate::ids::CoreId;
use crate::log_fields::duration;
use crate::log_limiter::LogLimiter;
use crate::metrics::Histogram;
use crate::wal::GroupWal;

/// An attempt looks this often at what it waits for, if nothing else causes a step.
pub(crate) const POLL_US: u64 = 50_000;
/// The most calls that may wait for the next attempt.
const WAITING_MAX: usize = 1_024;
/// The most runs of pages that are erased at a time. A checkpoint may have to wait for them.
const ERASED_RUNS_MAX: usize = 32;
/// How often the first entry is proposed within a request timeout.
const PROPOSALS_MAX: u64 = 2;

#[derive(Debug, Default)]
pub(super) struct Defragmentation {
    attempt: Option<Box<Attempt>>,
    waiting: Vec<Origin>,
    /// Changes whenever an attempt begins, or begins again, so that late completions of an earlier one are ignored.
    number: u64,
    /// The driver is erasing pages, possibly for an earlier attempt.
    is_erasing: bool,
    log_limiter: LogLimiter,
}

#[derive(Debug)]
struct Attempt {
    served: Vec<Origin>,
    stage: Stage,
    obstacle: Option<Obstacle>,
    /// How far it had come when it last advanced.
    progress: Option<(Stage, Option<CompactMark>, u64)>,
    /// When it fails, unless it advances again.
    deadline_us: u64,
    started_us: u64,
    size_before_bytes: u64,
    is_logged: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// An entry begins a *purge*, the sweep that leaves no garbage. Once it is applied here, so is every earlier
    /// compaction and drop. It is proposed at this time, and again in case a connection has lost it.
    Proposing { at_us: u64 },
    /// The leader's entries take the compacted values out of the trees.
    Purging,
    /// Both meta pages must pass this index. No page in use and no needed entry has such a value after that.
    Checkpointing { index: u64 },
    /// The free pages return to the file system.
    Releasing,
    /// All pages from this one on that belong to no checkpoint are erased. Then the staging file is deleted.
    ErasingPages { from: Option<u64> },
    /// This core's WAL replaces its files.
    ErasingWal,
    /// Each other core does the same, if a group has left its WAL. This many have yet to respond.
    ErasingOtherWals { left: usize },
}

impl Defragmentation {
    #[inline]
    pub fn is_active(&self) -> bool {
        self.attempt.is_some() || !self.waiting.is_empty()
    }

    pub fn request(&mut self, cx: &mut Context, origin: Origin) {
        if WAITING_MAX <= self.waiting.len() {
            return cx.fail(origin, Unavailable::TooManyRequests);
        }
        self.waiting.push(origin);
        cx.step.run_again();
    }

    /// The entry that begins the purge was applied with `response`, or was lost.
    #[cold]
    pub fn on_proposal_ended(&mut self, number: u64, response: Option<&Response>) {
        let waits = |it: &&mut Box<Attempt>| matches!(it.stage, Stage::Proposing { .. });
        let Some(attempt) = self.attempt.as_mut().filter(waits).filter(|_| number == self.number)
        else {
            return;
        };
        match response {
            None => attempt.stage = Stage::FIRST,
            Some(Response::Rejected { .. }) => attempt.obstacle = Some(Obstacle::Stalled),
            Some(_) => attempt.stage = Stage::Purging,
        }
    }

    pub fn on_pages_erased(&mut self, is_erased: bool) {
        self.is_erasing = false;
        if let Some(attempt) = self.attempt.as_mut().filter(|_| !is_erased) {
            attempt.obstacle = Some(Obstacle::PagesKept);
        }
    }
}

impl Stage {
    const FIRST: Stage = Stage::Proposing { at_us: 0 };

    /// Such a stage has no deadline here, because each core that erases its WAL has its own.
    fn is_of_wal(self) -> bool {
        matches!(self, Stage::ErasingWal | Stage::ErasingOtherWals { .. })
    }
}

impl Replica {
    #[cold]
    #[inline(never)]
    pub(super) fn run_defragmentation(&mut self, wal: &GroupWal<'_>, fx: &mut Effects) {
        let taken = self.defragmentation.attempt.take();
        let mut attempt = taken.unwrap_or_else(|| self.begin_attempt(fx));
        let is_begun = attempt.stage != Stage::FIRST;
        if is_begun && !self.cx.store.is_open() && !attempt.stage.is_of_wal() {
            // A repair or a snapshot may leave other pages behind.
            self.defragmentation.number += 1;
            attempt.stage = Stage::FIRST;
        }
        let before = attempt.stage;
        if self.cx.store.is_open() || before.is_of_wal() {
            attempt.stage = self.next_stage(before, wal, fx);
        }
        self.cx.step.run_again_if(attempt.stage != before);
        match self.outcome_of(&mut attempt) {
            Some(result) => self.end_attempt(*attempt, result, fx),
            None => {
                fx.wake_at(self.cx.step.now_us() + POLL_US);
                self.defragmentation.attempt = Some(attempt);
            }
        }
    }

    fn begin_attempt(&mut self, fx: &mut Effects) -> Box<Attempt> {
        let (own, started_us) = (&mut self.defragmentation, self.cx.step.now_us());
        own.number += 1;
        let size_before_bytes = self.checkpoints.space.db_size_bytes(&self.cx.engine);
        let is_logged = own.log_limiter.take(started_us).is_some();
        if is_logged {
            let fields = vec![("current-db-size-bytes", json!(size_before_bytes))];
            fx.info("starting defragment", fields);
        }
        Box::new(Attempt {
            served: std::mem::take(&mut own.waiting),
            stage: Stage::FIRST,
            obstacle: None,
            progress: None,
            deadline_us: 0,
            started_us,
            size_before_bytes,
            is_logged,
        })
    }

    /// Does the work of `stage`, and returns the stage after that.
    fn next_stage(&mut self, stage: Stage, wal: &GroupWal<'_>, fx: &mut Effects) -> Stage {
        let cx = &mut self.cx;
        match stage {
            Stage::Proposing { at_us } if at_us <= cx.step.now_us() && cx.leader().is_some() => {
                let command = cx.engine.purge_command().unwrap_or(Command::Checkpoint);
                let waiter = Waiter::Purge { attempt: self.defragmentation.number };
                match self.writes.proposals.propose_own(cx, &command, waiter) {
                    true => Stage::Proposing {
                        at_us: cx.step.now_us() + cx.request_timeout_us() / PROPOSALS_MAX,
                    },
                    false => stage,
                }
            }
            // A backup that has lost its pin still has the values in its spill file.
            Stage::Purging
                if cx.engine.compact_pending().is_none()
                    && !self.pins.has_own_before(cx.engine.compact_revision()) =>
            {
                Stage::Checkpointing { index: cx.engine.applied_index() }
            }
            Stage::Checkpointing { index } if cx.durable.older_index() < index => {
                self.release_log_to(index);
                stage
            }
            Stage::Checkpointing { index } if index <= wal.released_index() => {
                // A member that is added later, or that lags, must not get those entries either.
                let applied = cx.engine.applied_index();
                cx.durable.trim_idle_log(&mut cx.raft, applied, &cx.config, &cx.share);
                self.checkpoints.space.release_all();
                Stage::Releasing
            }
            Stage::Releasing if self.checkpoints.space.requested_position().is_none() => {
                Stage::ErasingPages { from: Some(0) }
            }
            Stage::ErasingPages { .. } if self.defragmentation.is_erasing => stage,
            Stage::ErasingPages { from: Some(from) } => {
                Stage::ErasingPages { from: self.erase_pages(from, fx) }
            }
            Stage::ErasingPages { from: None } => {
                let core = cx.config.core;
                self.request_erasure(core);
                Stage::ErasingWal
            }
            _ => stage,
        }
    }

    /// Has the next pages erased, if that is possible now. Returns the page at which to continue.
    fn erase_pages(&mut self, from: u64, fx: &mut Effects) -> Option<u64> {
        let store = self.cx.engine.store();
        // A page that is free here may be in use in an incoming snapshot. A repair uses the staging file.
        if !store.may_end_interval() || !self.receiver.is_idle() || self.cx.repair.has_page_work() {
            return Some(from);
        }
        let (mut runs, next) = store.unwritten_runs(from, ERASED_RUNS_MAX);
        let is_last = store.pages() <= next;
        if is_last {
            // A store that has replaced a larger one ends before its file does.
            runs.push((next, u64::MAX - next));
            self.receiver.on_staging_discarded();
        }
        if !runs.is_empty() {
            self.defragmentation.is_erasing = true;
            fx.push(Effect::PagesErase { runs, is_last });
        }
        (!is_last).then_some(next)
    }

    fn request_erasure(&mut self, to: CoreId) {
        let config = &self.cx.config;
        let group = HostedId::from_group(config.group).map_or(GroupKey::OWN, HostedId::key);
        let from = Defragmenter { core: config.core, group, attempt: self.defragmentation.number };
        self.cx.step.send(to, Message::WalErasure(WalErasure::Request(from)));
    }

    /// A core has responded to a request of the attempt with this number.
    #[cold]
    pub fn on_wal_erased(&mut self, number: u64, result: Result<(), Obstacle>) {
        let is_current = number == self.defragmentation.number;
        let Some(mut attempt) = self.defragmentation.attempt.take_if(|_| is_current) else {
            return;
        };
        attempt.obstacle = attempt.obstacle.or(result.err());
        let left = match attempt.stage {
            Stage::ErasingOtherWals { left } => left - 1,
            // A fixed keyspace has never been in another WAL.
            _ if self.cx.config.follows_default() && self.cx.config.hosted.is_none() => 0,
            _ if result.is_err() => 0,
            _ => {
                let mut others = self.cx.config.hosting_cores();
                others.retain(|core| *core != self.cx.config.core);
                others.iter().for_each(|core| self.request_erasure(*core));
                others.len()
            }
        };
        attempt.stage = Stage::ErasingOtherWals { left };
        self.defragmentation.attempt = Some(attempt);
        self.cx.step.run_again();
    }

    /// Asks for the checkpoints after which the WAL needs no entry up to `index`. Call it in every step.
    pub fn release_log_to(&mut self, index: u64) {
        let cx = &mut self.cx;
        if cx.durable.older_index() < index && cx.store.is_open() && !cx.engine.interval_is_full() {
            cx.wish_for_checkpoint(Wish::ReleaseWal);
        }
    }

    /// A number that changes as checkpoints are written.
    pub fn checkpoint_progress(&self) -> u64 {
        self.cx.durable.last().index + self.checkpoints.written_bytes()
    }

    /// How the attempt ends, if it does so now.
    fn outcome_of(&mut self, attempt: &mut Attempt) -> Option<Result<(), Unavailable>> {
        let (cx, stage) = (&self.cx, attempt.stage);
        let progress = Some(match stage {
            Stage::Proposing { .. } => (Stage::FIRST, None, 0),
            Stage::Purging => (stage, cx.engine.compact_pending(), 0),
            Stage::Checkpointing { .. } => (stage, None, self.checkpoint_progress()),
            // Pages are released and erased only between checkpoints.
            _ => {
                let position = self.checkpoints.space.requested_position().unwrap_or(0);
                (stage, None, position + self.checkpoints.written_bytes())
            }
        });
        if std::mem::replace(&mut attempt.progress, progress) != progress {
            attempt.deadline_us = cx.request_deadline_us();
        }
        let is_overdue = !stage.is_of_wal() && attempt.deadline_us <= cx.step.now_us();
        let obstacle = attempt.obstacle.or_else(|| is_overdue.then(|| self.obstacle_in(stage)));
        Some(match (stage, obstacle) {
            _ if cx.stage() == context::Stage::Stopping => Err(Unavailable::Stopped),
            _ if cx.has_lost_files() => Err(Unavailable::FilesLost),
            (Stage::ErasingOtherWals { left: 1.. }, _) => return None,
            (_, Some(obstacle)) => Err(Unavailable::NotDefragmented(obstacle)),
            (Stage::ErasingOtherWals { .. }, None) => Ok(()),
            (_, None) => return None,
        })
    }

    /// What keeps an attempt in `stage`.
    fn obstacle_in(&self, stage: Stage) -> Obstacle {
        let (cx, compacted) = (&self.cx, self.cx.engine.compact_revision());
        let is_pinned = self.pins.has_own_before(compacted)
            || self.pins.oldest().is_some_and(|pinned| pinned < compacted);
        match stage {
            _ if !cx.store.is_open() || self.checkpoints.is_under_way() => Obstacle::Stalled,
            _ if cx.leader().is_none() => Obstacle::NoQuorum,
            Stage::Proposing { .. } => Obstacle::NoQuorum,
            Stage::Purging if is_pinned => Obstacle::Pinned,
            _ => Obstacle::Stalled,
        }
    }

    fn end_attempt(&mut self, attempt: Attempt, result: Result<(), Unavailable>, fx: &mut Effects) {
        let cx = &mut self.cx;
        let outcome = || result.map_or_else(Outcome::Failed, |()| Outcome::Done);
        attempt.served.into_iter().for_each(|origin| cx.respond(origin, outcome()));
        cx.step.run_again();
        let took_us = cx.step.now_us() - attempt.started_us;
        if result.is_ok() {
            cx.counters.observe_us(Histogram::Defragment, took_us);
        }
        let size_bytes = self.checkpoints.space.db_size_bytes(&cx.engine);
        let change_bytes = size_bytes as i64 - attempt.size_before_bytes as i64;
        let mut fields = vec![
            ("current-db-size-bytes", json!(size_bytes)),
            ("current-db-size-bytes-diff", json!(change_bytes)),
            ("took", duration(took_us)),
        ];
        match crate::call::error_status(&outcome()) {
            _ if !attempt.is_logged => {}
            None => fx.info("finished defragment", fields),
            Some(status) => {
                fields.push(("error", json!(status.message)));
                fx.info("failed to defragment", fields);
            }
        }
    }
}
