//! Injects two disaster-recovery actions into a simulator run: restoring a data directory from an
//! old copy (a rollback), and restarting a member with `--force-new-cluster`.
//!
//! Members detect a rollback with *watermarks*. A watermark is the term and log index that a peer
//! is known to have made durable. Each member records one per peer in its own WAL.
//!
//! Invariants:
//! - A rollback affects only one member, in a cluster of at least three.
//! - A copy is restored only if it is older than every other member's watermark for the affected
//!   member. Otherwise the rollback could not be distinguished from a crash.
//! - `--force-new-cluster` is given to the member with the most complete log, so every acknowledged
//!   write is expected to survive. That member can be a voter, a learner or a removed member.
//! - After `--force-new-cluster`, the other members of the old cluster never restart.

use engine::wal::position::GroupId;
use engine::wal::recovery::recover;
use net::peer::Watermark;

use crate::sim::clients::session::Phase;
use crate::sim::coverage::Counter;
use crate::sim::random::Random;
use crate::sim::trace::Level;
use crate::sim::world::membership::Members;
use crate::sim::world::process::Standing;
use crate::sim::world::sectors::Survival;
use crate::sim::world::storage::DiskImage;
use crate::sim::world::{World, lifecycle};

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

/// The copy of a disk that the next rollback restores.
#[derive(Default)]
pub struct Rollback {
    copy: Option<DiskImage>,
}

impl Rollback {
    /// Returns the copy to restore, once the other members can detect it. The first call only takes
    /// the copy.
    fn next_copy(
        &mut self,
        members: &Members,
        slot: usize,
        random: &mut Random,
    ) -> Option<DiskImage> {
        if members.present().len() < 3 {
            return None;
        }
        let Some(copy) = &self.copy else {
            self.copy = Some(durable_disk(&members[slot].disk, random));
            return None;
        };
        if !can_all_notice(members, slot, log_end(copy), random) {
            return None;
        }
        // An operator may restore the same copy again.
        if random.chance(300) { self.copy.clone() } else { self.copy.take() }
    }
}

/// What a power cut would leave of a disk.
fn durable_disk(disk: &DiskImage, random: &mut Random) -> DiskImage {
    let mut disk = disk.clone();
    disk.lose_power(Survival::Nothing, random);
    disk
}

/// Whether every other member has a durable watermark for `slot` that is beyond the end of
/// `copy`.
fn can_all_notice(members: &Members, slot: usize, copy: LogEnd, random: &mut Random) -> bool {
    let id = members[slot].config.member_id;
    members.present().iter().copied().filter(|other| *other != slot).all(|other| {
        let recovered = recover(&durable_disk(&members[other].disk, random)).ok();
        let record = recovered.as_ref().and_then(|recovered| recovered.metadata.get(&id));
        let watermark = record.and_then(|record| record.last_chunk()).map(Watermark::from_bytes);
        watermark.is_some_and(|seen| copy.term < seen.term || copy.last_index < seen.index)
    })
}

/// Copies one member's disk or, if a copy exists and the others can detect it, restores that
/// copy.
pub(crate) fn roll_back(world: &mut World) {
    let slot = world.plan.corrupt_member;
    let Some(copy) = world.rollback.next_copy(&world.members, slot, &mut world.random) else {
        return;
    };
    world.coverage.add(Counter::RolledBack);
    world.trace.log(Level::Faults, world.now_us, || format!("member {slot} is rolled back"));
    let is_silent = world.random.chance(300);
    lifecycle::end_process(world, slot, is_silent);
    world.members[slot].disk = copy;
    world.members[slot].wal_written.clear();
    world.checks.on_rolled_back(slot);
    lifecycle::start_later(world, slot);
    // The entries that the member lost are most at risk while their only other holder is down.
    let leader =
        world.members.present().iter().copied().find(|other| world.members[*other].is_leading);
    if let Some(leader) = leader.filter(|_| world.random.chance(500)) {
        lifecycle::kill(world, leader);
    }
}

/// Stops all members permanently, except one that restarts with `--force-new-cluster`.
pub(crate) fn force_new_cluster(world: &mut World) {
    let slots: Vec<usize> = (0..world.members.count())
        .filter(|slot| world.members[*slot].standing == Standing::Present)
        .collect();
    let voters = world.members.configuration().map(|configuration| configuration.voters);
    let rank = |slot: &usize| {
        let member = &world.members[*slot];
        let LogEnd { last_term, last_index, .. } = log_end(&member.disk);
        let is_voter = voters.iter().flatten().any(|id| id.0 == member.config.member_id);
        (last_term, last_index, !is_voter)
    };
    let Some(chosen) = slots.into_iter().max_by_key(rank) else { return };
    world.coverage.add(Counter::Forced);
    world.trace.log(Level::Faults, world.now_us, || format!("member {chosen} is forced"));
    for slot in 0..world.members.count() {
        lifecycle::end_process(world, slot, false);
        if slot != chosen {
            world.members.dismiss(slot);
        }
    }
    world.members.set_only_present(chosen);
    let member = &mut world.members[chosen];
    member.disk.sync_all();
    member.is_removed = false;
    member.config.raft.is_force_new_cluster = true;
    member.config.epoch += 1;
    if let Some(operator) = world.clients.operator_mut() {
        operator.retire(member.config.member_id);
    }

    lifecycle::start_later(world, chosen);
}

/// Called when a member starts serving. If it was forced, removes the flag and often restarts
/// it.
pub(crate) fn on_serving(world: &mut World, slot: usize) {
    let was_forced = std::mem::take(&mut world.members[slot].config.raft.is_force_new_cluster);
    if was_forced && world.phase == Phase::Faults && world.random.chance(500) {
        lifecycle::kill(world, slot);
    }
}
