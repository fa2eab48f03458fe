//! Injects two operator actions from disaster recovery: restoring a data directory from an old
//! copy, and forcing a new cluster.
//!
//! Invariants:
//! - A rollback affects one member of at least three, and only uses a copy that every other member
//!   can detect as old from the watermark in its WAL. A newer copy is indistinguishable from a
//!   crash.
//! - A new cluster is forced from a member with the most complete log, so no acknowledged write may
//!   be lost. That member may be a voter, a learner or a removed member. The others never restart.

use engine::wal::position::GroupId;
use engine::wal::recovery::recover;
use net::peer::Watermark;

use crate::sim::clients::Program;
use crate::sim::coverage::Counter;
use crate::sim::trace::Level;
use crate::sim::world::World;
use crate::sim::world::process::Standing;
use crate::sim::world::sectors::Survival;
use crate::sim::world::storage::DiskImage;

/// The default keyspace's group.
const GROUP: GroupId = GroupId(1);

/// The last entry and the current term in a disk's WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct LogEnd {
    last_term: u64,
    last_index: u64,
    term: u64,
}

fn log_end(disk: &DiskImage) -> LogEnd {
    let recovered = recover(disk).ok();
    let group = recovered.as_ref().and_then(|recovered| recovered.groups.get(&GROUP));
    group.map_or(LogEnd::default(), |group| LogEnd {
        last_term: group.state.last.term,
        last_index: group.state.last.index,
        term: group.state.hard_state.term,
    })
}

impl World {
    /// Copies one member's disk or, if a copy exists and the others can detect it, restores that
    /// copy.
    pub(crate) fn roll_back(&mut self) {
        let slot = self.plan.corrupt_member;
        if self.present.len() < 3 {
            return;
        }
        let Some(copy) = self.copy.take() else {
            self.copy = Some(self.durable_disk(slot));
            return;
        };
        if !self.can_all_notice(slot, log_end(&copy)) {
            self.copy = Some(copy);
            return;
        }
        self.coverage.add(Counter::RolledBack);
        self.trace.log(Level::Faults, self.now_us, || format!("member {slot} is rolled back"));
        // An operator may restore the same copy again.
        self.copy = self.random.chance(300).then(|| copy.clone());
        let is_silent = self.random.chance(300);
        self.end_process(slot, is_silent);
        self.members[slot].disk = copy;
        self.members[slot].wal_written.clear();
        self.raft_checker.on_rolled_back(slot as u64);
        self.start_later(slot);
        // The entries that the member lost are most at risk while their only other holder is down.
        let leader = self.present.iter().copied().find(|other| self.members[*other].is_leading);
        if let Some(leader) = leader.filter(|_| self.random.chance(500)) {
            self.kill(leader);
        }
    }

    fn durable_disk(&mut self, slot: usize) -> DiskImage {
        let mut disk = self.members[slot].disk.clone();
        disk.lose_power(Survival::Nothing, &mut self.random);
        disk
    }

    /// Whether every other member has a durable watermark for `slot` that is beyond the end of
    /// `copy`.
    fn can_all_notice(&mut self, slot: usize, copy: LogEnd) -> bool {
        let id = self.members[slot].config.member_id;
        self.present.clone().into_iter().filter(|other| *other != slot).all(|other| {
            let recovered = recover(&self.durable_disk(other)).ok();
            let note = recovered.as_ref().and_then(|recovered| recovered.metadata.get(&id));
            let watermark = note.and_then(|note| note.last_chunk()).map(Watermark::from_bytes);
            watermark.is_some_and(|seen| copy.term < seen.term || copy.last_index < seen.index)
        })
    }

    /// Stops all members permanently, except one that restarts with `--force-new-cluster`.
    pub(crate) fn force_new_cluster(&mut self) {
        let slots: Vec<usize> = (0..self.members.len())
            .filter(|slot| self.members[*slot].standing == Standing::Present)
            .collect();
        let voters = self.configuration().map(|configuration| configuration.voters);
        let rank = |slot: &usize| {
            let member = &self.members[*slot];
            let LogEnd { last_term, last_index, .. } = log_end(&member.disk);
            let is_voter = voters.iter().flatten().any(|id| id.0 == member.config.member_id);
            (last_term, last_index, !is_voter)
        };
        let Some(chosen) = slots.into_iter().max_by_key(rank) else { return };
        self.coverage.add(Counter::Forced);
        self.trace.log(Level::Faults, self.now_us, || format!("member {chosen} is forced"));
        for slot in 0..self.members.len() {
            self.end_process(slot, false);
            if slot != chosen {
                self.dismiss(slot);
            }
        }
        let member = &mut self.members[chosen];
        member.disk.sync_all();
        member.is_removed = false;
        member.config.raft.is_force_new_cluster = true;
        member.config.epoch += 1;
        for client in &mut self.clients {
            if let Program::Operator(operator) = &mut client.program {
                operator.retire(member.config.member_id);
            }
        }
        self.present = vec![chosen];
        self.start_later(chosen);
    }

    /// Called when a member starts serving. If it was forced, removes the flag and often restarts
    /// it.
    pub(crate) fn on_serving(&mut self, slot: usize) {
        let was_forced = std::mem::take(&mut self.members[slot].config.raft.is_force_new_cluster);
        if was_forced
            && self.phase == crate::sim::clients::session::Phase::Faults
            && self.random.chance(500)
        {
            self.kill(slot);
        }
    }
}
