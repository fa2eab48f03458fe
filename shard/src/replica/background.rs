//! What a replica does by itself: bring its group up, expire leases, remove what was compacted,
//! compact automatically.
//!
//! Invariants: everything here that changes replicated state is a proposal, one of its kind at a
//! time; only the leader proposes; a new leader expires nothing before it has applied the first
//! entry of its term. Source: storage.md, Long entries 3; replication.md, Reads and leases 2; fact
//! sheet of semantics, sections 6 and 7.

use std::collections::VecDeque;

use api::{AlarmType, Command, ProposalId, Response, RevokeCause};
use engine::command;
use engine::engine::CompactMark;
use engine::page::map::PageMap;
use engine::wal::limits::SEGMENTS_MAX;
use serde_json::json;

use super::repair::pages::Need;
use super::write::pending::Waiter;
use super::write::propose::encoded;
use super::{Replica, Stage};
use crate::bootstrap;
use crate::call::{Origin, Outcome, Unavailable};
use crate::config::AutoCompaction;
use crate::effect::{Effect, Effects, LogLevel};
use crate::limits::{EXPIRIES_IN_FLIGHT_MAX, EXPIRY_SCAN_US};
use crate::wal::ShardWal;

/// A store is idle when nobody wrote for this long.
const IDLE_US: u64 = 1_000_000;
/// Checkpoints of a store that came to rest.
pub(crate) const IDLE_CHECKPOINTS: u32 = 3;
/// Segments of the log that an interval may fill. Two intervals are kept, and what the disks of other
/// members hold differs a little.
const LOG_SEGMENTS_MAX: u64 = SEGMENTS_MAX as u64 / 16;
/// While a disk is full: what is held back on it has room for few, and refused writes fill the log too.
const LOG_SEGMENTS_MAX_SHORT: u64 = 1;
/// Distance of the checks of compaction by revision: etcd's five minutes.
const REVISION_COMPACTION_US: u64 = 300_000_000;
/// Distance of the samples of periodic compaction is a tenth of the retention, at most this.
const SAMPLE_DISTANCE_US_MAX: u64 = 360_000_000;
/// Periodic compaction runs at most this far apart.
const PERIODIC_COMPACTION_US_MAX: u64 = 3_600_000_000;

/// Physical compactions whose answers may wait.
const HELD_COMPACTIONS_MAX: usize = 1_024;

/// Time between two steps of a removal that the disk has to sync for their own sake: thousands of syncs more
/// a second let it stall for all who write.
const REMOVAL_DISTANCE_US: u64 = 2_000;
/// A removal that met a broken page is tried again after this long, while the page is mended.
const REMOVAL_RETRY_US: u64 = 50_000;
/// And where it cannot be.
const REMOVAL_BROKEN_US: u64 = 10_000_000;

/// State of the background.
#[derive(Debug, Default)]
pub(crate) struct Background {
    /// A proposal of ours is on its way.
    is_own_pending: bool,
    pub is_alarm_proposed: bool,
    /// The disk is full but for a reserve.
    pub is_space_short: bool,
    /// A write was applied since the quota was last checked.
    pub has_grown: bool,
    /// Refused for space, to be told when the alarm is up.
    pub refused: Vec<Origin>,
    next_expiry_us: u64,
    /// The last scan left expired leases behind, because too many expiries were in flight.
    has_expiry_backlog: bool,
    /// A removal that met a broken page is tried again then.
    next_removal_us: u64,
    /// It goes on then though nobody else writes.
    lone_removal_us: u64,
    /// When an entry that changes something was last applied.
    active_us: u64,
    /// Checkpoints applied since then: every member counts them, so a new leader makes no more.
    idle_checkpoints: u32,
    held: HeldCompactions,
    next_auto_us: u64,
    next_sample_us: u64,
    /// When there was which revision: the first is the newest that periodic compaction may go to.
    samples: VecDeque<(u64, i64)>,
}

impl Background {
    /// Whether a proposal of the group's own is on its way.
    pub fn is_own_pending(&self) -> bool {
        self.is_own_pending
    }

    pub fn set_own_pending(&mut self, is_pending: bool) {
        self.is_own_pending = is_pending;
    }

    pub fn on_role_change(&mut self) {
        self.is_own_pending = false;
        self.is_alarm_proposed = false;
    }

    pub fn on_proposal_lost(&mut self) {
        self.on_role_change();
    }

    pub fn on_own_applied(&mut self, response: &Response) {
        match response {
            Response::Alarm { .. } => self.is_alarm_proposed = false,
            // Whichever it was: somebody switched authentication on before its turn.
            Response::Rejected { .. } => self.on_role_change(),
            _ => self.is_own_pending = false,
        }
    }

    /// An entry of any member is applied: unless it only ends an interval or keeps lease time,
    /// the store is not idle.
    pub fn on_entry(&mut self, entry: &[u8], now_us: u64) {
        if command::is_checkpoint(entry) {
            self.idle_checkpoints = self.idle_checkpoints.saturating_add(1);
        } else if !command::is_lease_time(entry) {
            self.on_activity(now_us);
        }
    }

    fn on_activity(&mut self, now_us: u64) {
        self.active_us = now_us;
        self.idle_checkpoints = 0;
    }

    /// Whether nothing was changed for a while.
    pub fn is_idle(&self, now_us: u64) -> bool {
        self.active_us + IDLE_US <= now_us
    }

    pub fn next_wake_us(&self) -> Option<u64> {
        (!self.held.answers.is_empty()).then_some(self.held.deadline_us)
    }
}

/// Answers of physical compactions that wait for the removal, for as long as that comes forward.
#[derive(Debug, Default)]
struct HeldCompactions {
    answers: Vec<(Origin, Response)>,
    /// How far the removal had come.
    mark: Option<CompactMark>,
    /// They are given up unless it comes further before.
    deadline_us: u64,
}

impl<M: PageMap> Replica<M> {
    pub(crate) fn run_background(&mut self, wal: &ShardWal, fx: &mut Effects) {
        if self.stage == Stage::Starting {
            return self.bring_up(fx);
        }
        self.raise_space_alarm();
        self.sample_revision();
        if self.is_keeper() {
            if let Some(mark) = self.engine.compact_pending() {
                self.remove_compacted(mark, fx);
            }
            self.auto_compact();
            self.checkpoint_when_due(wal);
        }
    }

    /// A physical compaction was applied; its answer waits until what it compacts is gone.
    #[cold]
    #[inline(never)]
    pub(crate) fn hold_compaction(&mut self, origin: Origin, response: Response) {
        let held = &mut self.background.held;
        if HELD_COMPACTIONS_MAX <= held.answers.len() {
            return self.fail(origin, Unavailable::TooManyRequests);
        }
        held.answers.push((origin, response));
    }

    /// Answers those whose removal is done, and those whose removal stands still: behind a broken
    /// page, or without a quorum.
    pub(crate) fn run_held_compactions(&mut self) {
        if !self.background.held.answers.is_empty() {
            self.answer_held_compactions();
        }
    }

    #[cold]
    #[inline(never)]
    fn answer_held_compactions(&mut self) {
        let mark = self.engine.compact_pending();
        let deadline_us = self.now_us + self.request_timeout_us();
        let held = &mut self.background.held;
        if held.mark != mark {
            (held.mark, held.deadline_us) = (mark, deadline_us);
        }
        if mark.is_some() && self.now_us < held.deadline_us {
            return;
        }
        for (origin, response) in std::mem::take(&mut held.answers) {
            match mark {
                None => self.answer(origin, Outcome::Applied(response)),
                Some(_) => self.fail(origin, Unavailable::TimedOut),
            }
        }
        self.background.held.mark = None;
    }

    /// Whether this member does the group's own work: it leads, and has applied what its
    /// predecessors left.
    pub(crate) fn is_keeper(&self) -> bool {
        let keeps_leases = self.lease_term == self.raft.soft_state().term.0;
        self.stage == Stage::Serving && self.is_leader() && keeps_leases
    }

    pub(crate) fn has_applied_own_term(&self) -> bool {
        self.engine.applied_term() == self.raft.soft_state().term.0 && !self.engine.is_applying()
    }

    /// Genesis and the founding, by the first leader; then this member's name and addresses, then
    /// clients may come.
    #[cold]
    #[inline(never)]
    fn bring_up(&mut self, fx: &mut Effects) {
        if self.is_forcing {
            return;
        }
        if self.removed_ids.contains(&self.config.member_id) {
            return self.on_removed(fx);
        }
        let has_leader = self.raft.soft_state().leader.is_some();
        if self.rollback.is_recovering()
            || !has_leader
            || self.background.is_own_pending
            || !self.committed.is_empty()
        {
            return;
        }
        if self.engine.genesis().is_none() || self.members.is_empty() {
            if self.is_leader() && self.has_applied_own_term() {
                self.begin_group();
            }
            return;
        }
        if !self.has_member(self.config.member_id) {
            // Added to the cluster, and not caught up so far.
            return;
        }
        if !self.is_published() {
            let config = self.config.clone();
            let publish = Command::MemberPublish {
                member_id: config.member_id,
                name: &config.name,
                client_urls: config.client_urls.iter().map(String::as_str).collect(),
                binary_urls: config.binary_urls.iter().map(String::as_str).collect(),
            };
            self.background.is_own_pending = self.propose_own(&publish, Waiter::Background);
            return;
        }
        if self.is_comparison_awaited() {
            return;
        }
        self.restart_leases();
        self.stage = Stage::Serving;
        self.background.has_grown = false;
        self.background.on_activity(self.now_us);
        let fields = vec![
            ("member-id", json!(format!("{:x}", self.config.member_id))),
            ("cluster-id", json!(format!("{:x}", self.config.cluster_id))),
            ("revision", json!(self.engine.revision())),
        ];
        let message = "published this member and its addresses".to_string();
        fx.log(LogLevel::Info, message, fields);
        fx.push(Effect::Serve);
    }

    /// Proposes the next of a new group's first entries: genesis, cluster version, members.
    pub(crate) fn begin_group(&mut self) {
        let version = self.versions.for_new_group(self.config.follows_default());
        let command = if self.engine.genesis().is_none() {
            bootstrap::genesis(&self.config)
        } else if self.engine.cluster_version() < version {
            Command::ClusterUpgrade(version)
        } else {
            return self.found_members();
        };
        self.background.is_own_pending = self.propose_own(&command, Waiter::Background);
    }

    fn is_published(&self) -> bool {
        self.members.iter().any(|member| {
            member.id == self.config.member_id
                && member.name == self.config.name
                && member.client_urls == self.config.client_urls
                && member.binary_urls == self.config.binary_urls
        })
    }

    /// Comes after the reads of the step: a renewal that arrived in it counts first.
    pub(crate) fn expire_leases(&mut self) {
        let has_room = || self.leases.revoking_count() <= EXPIRIES_IN_FLIGHT_MAX / 2;
        let is_due = self.background.next_expiry_us <= self.now_us
            || (self.background.has_expiry_backlog && has_room());
        if is_due && self.is_keeper() {
            self.revoke_expired();
        }
    }

    #[inline(never)]
    fn revoke_expired(&mut self) {
        self.background.next_expiry_us = self.now_us + EXPIRY_SCAN_US;
        self.background.has_expiry_backlog = false;
        self.needs_step |= self.reads.release_renewals();
        if self.engine.alarms().iter().any(|(_, alarm)| *alarm == AlarmType::Corrupt) {
            // Nothing may change now: they run out when the alarm is disarmed.
            return;
        }
        let count_max = EXPIRIES_IN_FLIGHT_MAX.saturating_sub(self.leases.revoking_count());
        for lease in self.leases.take_expired(self.now_us, count_max) {
            let revoke = Command::LeaseRevoke { id: lease, cause: RevokeCause::Expired };
            self.propose_checked(encoded(&revoke), Waiter::Expiry { lease });
        }
        // After refused proposals the count is lower, and the next try waits for the next scan.
        self.background.has_expiry_backlog = EXPIRIES_IN_FLIGHT_MAX <= self.leases.revoking_count();
    }

    /// One step at a time, with a client's proposal if there is one; each goes on from the tree's own
    /// mark. A step that would meet a broken page waits until it is mended: once in the log it could not
    /// be applied.
    #[inline(never)]
    fn remove_compacted(&mut self, mark: CompactMark, fx: &mut Effects) {
        if self.background.is_own_pending || self.now_us < self.background.next_removal_us {
            return;
        }
        // What a small compaction is done with are two steps: nobody is to wait between them.
        let is_second = (mark.main, mark.sub) == (self.engine.compact_revision(), 0);
        let may_wait = !is_second && !self.has_appended;
        if may_wait && self.now_us < self.background.lone_removal_us {
            return fx.wake_at(self.background.lone_removal_us);
        }
        let step = Command::CompactStep { mark_main: mark.main, mark_sub: mark.sub };
        if self.may_have_broken_pages() {
            let mut looked_at = Vec::new();
            command::encode(&step, ProposalId::default(), &mut looked_at);
            if let Err(corruption) = self.engine.preflight(&looked_at) {
                let is_mended = self.on_broken_page(&corruption, Need::Read);
                let wait_us = if is_mended { REMOVAL_RETRY_US } else { REMOVAL_BROKEN_US };
                self.background.next_removal_us = self.now_us + wait_us;
                if !is_mended {
                    let fields = vec![("error", json!(corruption.to_string()))];
                    let message = "what was compacted is not removed".to_string();
                    fx.log(LogLevel::Warn, message, fields);
                }
                return;
            }
        }
        self.background.lone_removal_us = self.now_us + REMOVAL_DISTANCE_US;
        self.background.is_own_pending = self.propose_own(&step, Waiter::Background);
    }

    /// A store that comes to rest is brought to its pages: the arena empties, a restart has nothing
    /// to replay, and what was freed can be given back, which takes the two intervals in which the
    /// older meta pages still reach it. And small writes, each a block of the log and more, fill the
    /// log long before they fill an interval.
    fn checkpoint_when_due(&mut self, wal: &ShardWal) {
        let background = &self.background;
        let is_idle =
            background.idle_checkpoints < IDLE_CHECKPOINTS && background.is_idle(self.now_us);
        let is_short = background.is_space_short
            || self.engine.alarms().iter().any(|(_, alarm)| *alarm == AlarmType::NoSpace);
        let segments_max = if is_short { LOG_SEGMENTS_MAX_SHORT } else { LOG_SEGMENTS_MAX };
        let log_bytes_max = segments_max * self.config.storage.wal_segment_sizes.other_bytes;
        let is_log_long = log_bytes_max <= wal.size_bytes() - self.checkpoint.log_size_bytes();
        let is_due = (is_idle || is_log_long)
            && !background.is_own_pending
            && !self.engine.interval_is_full();
        // One that is under way hurries for a long log.
        let is_held_up =
            self.checkpoint.is_busy() || (is_log_long && self.checkpoint.awaits_flight());
        if !is_due || is_held_up {
            return;
        }
        self.background.is_own_pending = self.propose_own(&Command::Checkpoint, Waiter::Background);
    }

    fn auto_compact(&mut self) {
        let revision = match self.config.storage.auto_compaction {
            AutoCompaction::Off => return,
            AutoCompaction::Revision { retention } => {
                if self.now_us < self.background.next_auto_us {
                    return;
                }
                self.background.next_auto_us = self.now_us + REVISION_COMPACTION_US;
                self.engine.revision() - retention
            }
            AutoCompaction::Periodic { retention_us } => {
                let Some(revision) = self.periodic_revision(retention_us) else { return };
                revision
            }
        };
        if 0 < revision
            && self.engine.compact_revision() < revision
            && self.propose_as_root(Command::Compact { revision })
        {
            self.background.is_own_pending = true;
        }
    }

    /// Every member notes what revision there was when: it may lead when that is asked for.
    fn sample_revision(&mut self) {
        let AutoCompaction::Periodic { retention_us } = self.config.storage.auto_compaction else {
            return;
        };
        if self.now_us < self.background.next_sample_us {
            return;
        }
        let revision = self.engine.revision();
        let Background { samples, next_sample_us, .. } = &mut self.background;
        let distance_us = (retention_us / 10).clamp(1_000_000, SAMPLE_DISTANCE_US_MAX);
        *next_sample_us = self.now_us + distance_us;
        samples.push_back((self.now_us, revision));
        let is_old = |(at_us, _): &(u64, i64)| at_us + retention_us <= self.now_us;
        while samples.get(1).is_some_and(is_old) {
            samples.pop_front();
        }
    }

    /// The revision of `retention_us` ago, when it is time to compact to it.
    fn periodic_revision(&mut self, retention_us: u64) -> Option<i64> {
        let background = &mut self.background;
        let (at_us, revision) = *background.samples.front()?;
        if self.now_us < background.next_auto_us || self.now_us < at_us + retention_us {
            return None;
        }
        background.next_auto_us = self.now_us + retention_us.min(PERIODIC_COMPACTION_US_MAX);
        Some(revision)
    }
}
