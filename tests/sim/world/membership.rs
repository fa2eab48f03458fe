//! Starts simulated members when they are added to the cluster, and retires them when they are
//! removed. It also wipes a member's data directory when the simulated operator asks for that.
//!
//! A wiped member loses all its log entries and votes. It is restarted under its old member ID, and
//! the cluster must refuse it. Its host may later be reused for a new member.
//!
//! Invariants:
//! - A copy of every acknowledged write survives a wipe: wiping requires at least three voters in
//!   every group, and affects one member at a time.
//! - A member is wiped only after every other voter has recorded the random ID of its data
//!   directory. Without that ID, the voters could not detect the wipe.
//! - A member that bootstrapped the cluster alone is never wiped, because its restart would
//!   bootstrap a second cluster.
//!
//! Source: docs/design/replication.md.

use std::collections::BTreeSet;
use std::ops::{Index, IndexMut};

use engine::wal::recovery::recover;
use raft::{Configuration, Role};
use shard::config::{InitialMember, MemberOrigin};

use super::group::Group;
use super::process::{Member, Standing, host_of};
use super::queue::Event;
use super::sectors::Survival;
use super::{World, lifecycle, older_group};
use crate::check::log_lines::Cause;
use crate::clients::session::Phase;
use crate::coverage::{Counter, Coverage};
use crate::plan::Plan;
use crate::random::Random;
use crate::trace::Level;

/// Every member that a run has had, including removed ones. A member's index is called its slot.
pub struct Members {
    all: Vec<Member>,
    present: Vec<usize>,
}

impl Members {
    /// The initial members of a plan, not started yet.
    pub fn new(plan: &Plan, random: &mut Random) -> Members {
        let all = (0..plan.members).map(|slot| Member::new(plan, slot, random)).collect();
        Members { all, present: (0..plan.members).collect() }
    }

    /// If the plan begins with groups of an earlier release, writes their logs. Returns what clients have done to
    /// the default keyspace, and then to the fixed one.
    pub fn write_older_groups(
        &mut self,
        plan: &Plan,
        coverage: &mut Coverage,
    ) -> Vec<older_group::Past> {
        let Some(version) = plan.keyspaces.as_ref().and_then(|it| it.first_version) else {
            return Vec::new();
        };
        let write = |core| older_group::write(&mut self.all, (core, version), plan, coverage);
        (0..plan.owners().len()).map(write).collect()
    }

    /// The number of slots.
    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// The members, in the order of their slots.
    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.all.iter()
    }

    /// The slots that clients may connect to. At the end, those in the final configuration.
    pub fn present(&self) -> &[usize] {
        &self.present
    }

    /// Directs all clients to one member.
    pub fn set_only_present(&mut self, slot: usize) {
        self.present = vec![slot];
    }

    /// Adds a member and returns its slot.
    pub fn push(&mut self, member: Member) -> usize {
        let slot = self.all.len();
        if member.standing == Standing::Present {
            self.present.push(slot);
        }
        self.all.push(member);
        slot
    }

    /// The slot of the newest member with this peer URL. No URL leads to a copy.
    pub fn slot_at(&self, url: &str) -> Option<usize> {
        let is_there = |member: &Member| member.config.peer_urls.iter().any(|own| own == url);
        let birth_id = self.all.iter().rfind(|member| is_there(member))?.config.birth_id;
        self.all.iter().position(|member| member.config.birth_id == birth_id && is_there(member))
    }

    /// Marks a member as permanently gone, so that it is not restarted.
    pub fn dismiss(&mut self, slot: usize) {
        self.all[slot].standing = Standing::Gone;
        self.present.retain(|known| *known != slot);
    }

    /// The slot of member `id`, if the invariants in the module header allow wiping it.
    fn wipeable(&self, id: u64, expected: &[u64]) -> Option<usize> {
        let slot = self.all.iter().rposition(|member| member.config.member_id == id)?;
        if let MemberOrigin::Initial { members } = &self.all[slot].config.origin
            && members.len() < 2
        {
            // With no peers in its flags it would bootstrap a cluster of its own, as etcd does.
            return None;
        }
        let configuration = self.configuration(Group::Default)?;
        let is_mirrored = |group| self.configuration(group).as_ref() == Some(&configuration);
        if !self.stored_groups().into_iter().all(is_mirrored) {
            return None;
        }
        let members: Vec<u64> = configuration.members().map(|member| member.0).collect();
        let mut expected = expected.to_vec();
        expected.sort_unstable();
        let voters: Vec<u64> = configuration.voters.iter().map(|voter| voter.0).collect();
        let is_small = voters.len() < 3 || !configuration.voters_outgoing.is_empty();
        if is_small || members != expected || !voters.contains(&id) {
            return None;
        }
        let is_met = |other: &u64| {
            let is_other = |slot: &&usize| self.all[**slot].config.member_id == *other;
            let other = self.present.iter().find(is_other);
            other.map(|other| &self.all[*other]).is_some_and(|Member { disk, config, .. }| {
                let mut wals = disk.wals.iter().take(config.keyspaces.len());
                wals.all(|wal| recover(wal).is_ok_and(|it| it.metadata.contains_key(&id)))
            })
        };
        let is_known = voters.iter().filter(|voter| **voter != id).all(is_met);
        (self.present.contains(&slot) && is_known).then_some(slot)
    }

    /// The groups that have files on a member that clients may connect to.
    pub fn stored_groups(&self) -> BTreeSet<Group> {
        self.present.iter().flat_map(|slot| self.all[*slot].disk.stores.keys().copied()).collect()
    }

    /// The newest configuration of a group that a running member has applied.
    pub fn configuration(&self, group: Group) -> Option<Configuration> {
        let statuses = self.all.iter().filter_map(|member| {
            let status = member.raft_status(group)?;
            (member.standing != Standing::Impostor).then_some(status)
        });
        statuses.max_by_key(|status| status.applied).map(|status| status.configuration)
    }

    /// The running member that leads the highest term of a group.
    pub fn leader(&self, group: Group) -> Option<usize> {
        let statuses = self.all.iter().enumerate().filter_map(|(slot, member)| {
            let status = member.raft_status(group)?;
            (status.role == Role::Leader).then_some((status.term, slot))
        });
        statuses.max().map(|(_, slot)| slot)
    }

    /// Drops from `present` the members that are not in the final configuration.
    pub fn retain_configured(&mut self) {
        let Some(configuration) = self.configuration(Group::Default) else { return };
        let members = &self.all;
        self.present.retain(|slot| {
            let id = members[*slot].config.member_id;
            configuration.members().any(|member| member.0 == id)
        });
    }
}

impl Index<usize> for Members {
    type Output = Member;

    fn index(&self, slot: usize) -> &Member {
        &self.all[slot]
    }
}

impl IndexMut<usize> for Members {
    fn index_mut(&mut self, slot: usize) -> &mut Member {
        &mut self.all[slot]
    }
}

/// Starts each member of `list` that is new, with an empty data directory.
pub(crate) fn enroll(world: &mut World, list: &[api::Member]) {
    for new in list {
        if world.members.iter().any(|member| member.config.member_id == new.id) {
            continue;
        }
        // A host runs only one member.
        if let Some(before) = world.members.slot_at(&new.peer_urls[0]) {
            world.members.dismiss(before);
            lifecycle::end_process(world, before, false);
        }
        let own = initial_member(new);
        let others = list.iter().filter(|other| other.id != new.id).map(initial_member);
        let origin = MemberOrigin::Joined { members: others.collect() };
        let (now_us, random) = (world.now_us, &mut world.random);
        let member = Member::with_empty_disk(&world.plan, now_us, own, origin, random);
        world.trace.log(Level::Faults, now_us, || {
            format!("member {} is {:x}, a new one", world.members.count(), new.id)
        });
        add(world, member);
    }
}

/// Gives a new member a slot and schedules its start.
fn add(world: &mut World, member: Member) {
    let slot = world.members.push(member);
    let at_us = world.now_us + world.random.between(1_000, 400_000);
    world.queue.push(at_us, Event::Starts { member: slot });
}

/// Called when a removed member has exited. Sometimes it is restarted, as a supervisor would.
pub(crate) fn on_removed_ended(world: &mut World, slot: usize) {
    world.coverage.add(Counter::RemovedEnded);
    let is_over = world.phase != Phase::Faults;
    if is_over || world.random.chance(700) {
        world.members.dismiss(slot);
    }
}

/// Called when a member logs that it was removed.
pub(crate) fn on_removal_logged(world: &mut World, slot: usize) {
    world.members[slot].is_removed = true;
    if world.members[slot].is_leading {
        world.coverage.add(Counter::LeaderRemoved);
    }
}

/// Wipes a member's directory, if the invariants in the module header allow it.
pub(crate) fn maybe_wipe(world: &mut World, id: u64, expected: &[u64]) {
    let Some(slot) = world.members.wipeable(id, expected) else { return };
    world.coverage.add(Counter::DirectoryWiped);
    world.checks.expect_warnings(Cause::LostState);
    world.trace.log(Level::Faults, world.now_us, || {
        format!("the directory of member {slot} is wiped; {} starts there", world.members.count())
    });
    world.members.dismiss(slot);
    lifecycle::end_process(world, slot, true);
    world.members[slot].disk.lose_power(Survival::Nothing, &mut world.random);
    let wiped = &world.members[slot].config;
    let own = InitialMember {
        id: wiped.member_id,
        name: wiped.name.clone(),
        peer_urls: wiped.peer_urls.clone(),
    };
    let host = host_of(&wiped.peer_urls[0]).expect("the simulator chose the URL");
    let origin = wiped.origin.clone();
    let mut impostor =
        Member::with_empty_disk(&world.plan, world.now_us, own, origin, &mut world.random);
    impostor.standing = Standing::Impostor;
    add(world, impostor);
    if let Some(operator) = world.clients.operator_mut() {
        operator.on_wiped(id);
        operator.on_host_free(host);
    }
}

fn initial_member(member: &api::Member) -> InitialMember {
    let peer_urls = member.peer_urls.clone();
    let host = host_of(&peer_urls[0]).expect("the simulator chose the URL");
    InitialMember { id: member.id, name: format!("m{host}"), peer_urls }
}
