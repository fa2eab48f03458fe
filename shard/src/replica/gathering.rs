//! What the driver may do while nobody could be answered before a write of the WAL ends: let clients'
//! bytes gather, or do the write in place.
//!
//! Many clients write, nobody reads, and more waits behind the write in flight: a turn of the loop for
//! each few bytes would be spent for nothing. And where nobody reads, handing a write to another thread
//! and being woken by it is a quarter of what one client's put costs, for who follows as well.
//! A leader of others may learn later that its own write ended, if nothing depends on that yet.
//! Invariants: never while anybody could be answered sooner; bytes gather only where this member's
//! disk alone decides what is committed, and for [`GATHER_US_MAX`] at most, since they are still to
//! be decoded, and a read may come; a write is done in place only on a disk that has been quick, and
//! by no leader of others.
//! Source: architecture.md section 4, the step; measured in bench/results.

use engine::page::map::PageMap;
use raft::Role;

use super::{Replica, Stage};
use crate::call::{Call, Need};
use crate::effect::{Effects, WriteWay};
use crate::wal::ShardWal;

/// When something was asked last that needs no write.
#[derive(Debug, Default)]
pub(super) struct Gathering {
    asked_us: Option<u64>,
    /// Proposals of this step.
    proposals: usize,
    /// Entries that this step gave to the log.
    entries: usize,
    /// A leader took a command in this step, whoever proposed it.
    has_appended: bool,
}

impl Gathering {
    /// A step begins.
    pub fn begin_step(&mut self) {
        (self.proposals, self.entries, self.has_appended) = (0, 0, false);
    }

    /// Entries went to the log.
    pub fn on_entries(&mut self, count: usize) {
        self.entries += count;
    }

    /// A call came.
    pub fn on_call(&mut self, call: &Call, now_us: u64) {
        match call.need() {
            Need::Write => self.on_proposal(),
            Need::Answer => self.asked_us = Some(now_us),
            Need::Nothing => {}
        }
    }

    /// A client's command came.
    pub fn on_proposal(&mut self) {
        self.proposals += 1;
    }

    /// A command goes to the log with this step.
    pub fn on_appended(&mut self) {
        self.has_appended = true;
    }

    /// Whether one does.
    pub fn has_appended(&self) -> bool {
        self.has_appended
    }

    /// Whether anything but writes came within this time.
    pub fn was_asked(&self, now_us: u64, within_us: u64) -> bool {
        self.asked_us.is_some_and(|asked_us| now_us < asked_us + within_us)
    }

    /// Whether only writes came for a while.
    fn is_write_only(&self, now_us: u64) -> bool {
        !self.was_asked(now_us, READ_QUIET_US)
    }
}

impl<M: PageMap> Replica<M> {
    /// Tells the driver what it may do, if the log is being written.
    pub fn offer_ways(&self, wal: &ShardWal, fx: &mut Effects) {
        if wal.is_in_flight() {
            fx.gather_until_us = self.gather_until_us(wal);
            fx.write_way = self.write_way(wal, fx.coalesce_until_us);
            fx.sync_may_wait_until_us = self.sync_may_wait_until_us(wal);
        }
    }

    /// Until when what clients send may stay where it is, if that is worth it.
    fn gather_until_us(&self, wal: &ShardWal) -> Option<u64> {
        let is_worth_it = self.stage == Stage::Serving
            && self.is_leader()
            && wal.is_gathering()
            && OUTSTANDING_MIN <= self.pending.len()
            && self.gathering.proposals < STEP_PROPOSALS_MAX
            && self.gathering.is_write_only(self.now_us)
            && self.raft.configuration().voters.len() == 1;
        is_worth_it.then_some(self.now_us + GATHER_US_MAX)
    }

    /// Until when the end of the log's write in flight is no reason for a step: a leader's entries
    /// may be committed by others as soon, and then, or at their next word, it is found out anyway.
    fn sync_may_wait_until_us(&self, wal: &ShardWal) -> Option<u64> {
        let may_wait = self.stage == Stage::Serving
            && self.is_leader()
            && self.raft.configuration().members_count() > 1
            && !self.raft.awaits_own_disk()
            && !self.messages.has_held()
            && wal.is_all_in_flight();
        may_wait.then_some(self.now_us + SYNC_WAIT_US_MAX)
    }

    /// How the write that is about to begin is best done. In place if everybody who waits for this core
    /// waits for it; but a leader with others never waits for its disk: it has to go on telling them that
    /// it lives.
    fn write_way(&self, wal: &ShardWal, unheard_until_us: Option<u64>) -> WriteWay {
        let has_more_work = self.overlap.is_write_first() || !wal.begins_all_at(self.now_us);
        if self.stage != Stage::Serving || has_more_work {
            return WriteWay::Beside;
        }
        let is_write_only = self.gathering.is_write_only(self.now_us);
        // Its own client may be the one that waits, by way of the leader.
        let is_lone = self.pending.len() <= 1 && self.gathering.entries == 1;
        let is_awaited_alone = match self.raft.soft_state().role {
            Role::Leader => {
                // While clients are not heard there is nothing to be done beside the write.
                let unheard_us = unheard_until_us.map_or(0, |until_us| until_us - self.now_us);
                let is_short = self.pending.len() == 1
                    || wal.sync_median_us() < SHORT_SYNC_US.max(unheard_us / 2);
                self.raft.configuration().members_count() == 1 && is_short
            }
            Role::Follower => is_lone,
            Role::PreCandidate | Role::Candidate => false,
        };
        if is_awaited_alone && is_write_only && wal.is_quick() {
            WriteWay::InPlace
        } else {
            WriteWay::Beside
        }
    }
}

/// Proposals that wait for their answers: with fewer every turn brings an answer sooner.
const OUTSTANDING_MIN: usize = 16;
/// A step that brought this many was worth its turn: they come together by themselves.
const STEP_PROPOSALS_MAX: usize = 32;
/// A read, a watch or a keep-alive as recent as this may be followed by another.
const READ_QUIET_US: u64 = 10_000;
/// Gathered for this long at most: some 5 to 20 puts of a busy core.
const GATHER_US_MAX: u64 = 100;
/// A write's end waits for its step for this long at most: other things may depend on it.
const SYNC_WAIT_US_MAX: u64 = 2_000;
/// Where syncs take less, a turn for many writers gains more from a write in place than from what could
/// be done meanwhile for them.
const SHORT_SYNC_US: u64 = 300;
