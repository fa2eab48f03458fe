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
//! - `--force-new-cluster` is given to the member with the most complete log in every group, so
//!   every acknowledged write is expected to survive. That member can be a voter, a learner or a
//!   removed member.
//! - After `--force-new-cluster`, the other members of the old cluster never restart.

use std::collections::BTreeMap;

use api::Command;
use engine::wal::group::GroupState;
use engine::wal::recovered::Recovered;
use net::peer::Watermark;

use crate::clients::session::Phase;
use crate::coverage::Counter;
use crate::random::Random;
use crate::trace::Level;
use crate::world::group::Group;
use crate::world::membership::Members;
use crate::world::process::Standing;
use crate::world::sectors::Survival;
use crate::world::storage::{DiskImage, logs_of};
use crate::world::{World, lifecycle};

/// The last entry, the current term and the vote of a group in a disk's WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LogEnd {
    last_term: u64,
    last_index: u64,
    term: u64,
    vote: u64,
}

/// The ends of a disk's logs.
struct LogEnds(BTreeMap<Group, LogEnd>);

impl LogEnds {
    fn of(disk: &DiskImage) -> LogEnds {
        let end_of = |GroupState { last, hard_state, .. }| LogEnd {
            last_term: last.term,
            last_index: last.index,
            term: hard_state.term,
            vote: hard_state.vote,
        };
        let logs = logs_of(disk.recover_wals()).into_iter();
        LogEnds(logs.map(|(group, log)| (group, end_of(log.state))).collect())
    }

    fn get(&self, group: Group) -> LogEnd {
        self.0.get(&group).copied().unwrap_or_default()
    }

    /// The groups whose logs or votes `copy` would set back.
    fn set_back_by(&self, copy: &LogEnds) -> impl Iterator<Item = Group> {
        self.0.keys().copied().filter(move |group| copy.get(*group) != self.get(*group))
    }

    /// The greater this is, the more complete is the group's log.
    fn rank(&self, group: Group) -> (u64, u64) {
        (self.get(group).last_term, self.get(group).last_index)
    }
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
        if !can_all_notice(members, slot, &LogEnds::of(copy), random) {
            return None;
        }
        // An operator may restore the same copy again.
        if random.chance(300) { self.copy.clone() } else { self.copy.take() }
    }
}

/// What a power cut would leave of a disk.
pub(super) fn durable_disk(disk: &DiskImage, random: &mut Random) -> DiskImage {
    let mut disk = disk.clone();
    disk.lose_power(Survival::Nothing, random);
    disk
}

/// Whether every other member has durable watermarks for `slot` that are beyond the ends of `copy`,
/// in the default group and in each other group that the copy would set back.
fn can_all_notice(members: &Members, slot: usize, copy: &LogEnds, random: &mut Random) -> bool {
    let (id, current) = (members[slot].config.member_id, LogEnds::of(&members[slot].disk));
    let groups: Vec<Group> = current.set_back_by(copy).chain([Group::Default]).collect();
    members.present().iter().copied().filter(|other| *other != slot).all(|other| {
        let wals = durable_disk(&members[other].disk, random).recover_wals();
        groups.iter().all(|group| {
            let mut watermarks = wals.iter().filter_map(|wal| watermark_of(wal, *group, id));
            let end = copy.get(*group);
            watermarks.any(|seen| end.term < seen.term || end.last_index < seen.index)
        })
    })
}

/// The watermark of `member` that a WAL holds for `group`. A hosted group's record begins with
/// three words: the group, the member and the length.
fn watermark_of(wal: &Recovered, group: Group, member: u64) -> Option<Watermark> {
    if group.hosted().is_none() {
        let record = wal.metadata.get(&member).filter(|_| wal.groups.contains_key(&group.id()))?;
        return record.last_chunk().map(Watermark::from_bytes);
    }
    let head = [group.id().0, member].map(u64::to_le_bytes).concat();
    let record = wal.metadata.values().find(|record| record.starts_with(&head))?;
    record.get(3 * size_of::<u64>()..)?.first_chunk().map(Watermark::from_bytes)
}

/// Copies one member's disk or, if a copy exists and the others can detect it, restores that
/// copy.
pub(crate) fn roll_back(world: &mut World) {
    let slot = world.plan.corrupt_member;
    let Some(copy) = world.rollback.next_copy(&world.members, slot, &mut world.random) else {
        return;
    };
    world.coverage.add(Counter::RolledBack);
    world.trace.log(Level::Faults, world.now_us, || {
        let count = LogEnds::of(&world.members[slot].disk).set_back_by(&LogEnds::of(&copy)).count();
        format!("member {slot} is rolled back in {count} groups")
    });
    let is_silent = world.random.chance(300);
    lifecycle::end_process(world, slot, is_silent);
    world.members[slot].disk = copy;
    world.members[slot].wal_written.clear();
    world.members[slot].page_cache.retain(|group, _| group.hosted().is_none());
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
    let voters = world.members.configuration(Group::Default).map(|it| it.voters);
    slots.iter().for_each(|slot| world.members[*slot].disk.drop_cached_wals());
    let ends: BTreeMap<usize, LogEnds> =
        slots.iter().map(|slot| (*slot, LogEnds::of(&world.members[*slot].disk))).collect();
    let rank = |slot: &usize| {
        let id = world.members[*slot].config.member_id;
        (ends[slot].rank(Group::Default), !voters.iter().flatten().any(|voter| voter.0 == id))
    };
    let Some(chosen) = slots.into_iter().max_by_key(rank) else { return };
    let is_ahead =
        |other: &LogEnds| other.0.keys().any(|it| ends[&chosen].rank(*it) < other.rank(*it));
    if ends.values().any(is_ahead) || !has_joined_all(world, chosen) {
        return;
    }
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
    member.disk.settle();
    member.is_removed = false;
    member.config.raft.is_force_new_cluster = true;
    member.config.epoch += 1;
    if let Some(operator) = world.clients.operator_mut() {
        operator.retire(member.config.member_id);
    }

    lifecycle::start_later(world, chosen);
}

/// Whether a member is known to have joined every group that its log creates. A forced member refuses
/// any other.
fn has_joined_all(world: &World, slot: usize) -> bool {
    if world.plan.keyspaces.is_none() && world.plan.owners().len() == 1 {
        return true;
    }
    let member = &world.members[slot];
    let Some(process) = &member.process else { return false };
    let newest = process.hosted().map(|replica| replica.id.created_index()).max();
    let creates = |data: &[u8]| match engine::command::decode(data) {
        Ok((_, Command::AsUser { command, .. })) => {
            matches!(*command, Command::KeyspaceCreate { .. })
        }
        other => matches!(other, Ok((_, Command::KeyspaceCreate { .. }))),
    };
    let log = logs_of(member.disk.recover_wals()).remove(&Group::Default);
    let serves = |id| process.replica(id).is_some_and(|replica| replica.is_serving);
    process.serving.len() == process.owners.len()
        && world.clients.keyspaces.existing_groups().into_iter().all(serves)
        && !log
            .iter()
            .flat_map(|log| &log.entries)
            .any(|it| newest < Some(it.index) && creates(&it.data))
}

/// Called when a member serves on all its ports. If it was forced, removes the flag and often
/// restarts it.
pub(crate) fn on_serving(world: &mut World, slot: usize) {
    let was_forced = std::mem::take(&mut world.members[slot].config.raft.is_force_new_cluster);
    if was_forced && world.phase == Phase::Faults && world.random.chance(500) {
        lifecycle::kill(world, slot);
    }
}
