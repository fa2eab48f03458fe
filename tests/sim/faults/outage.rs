//! Injects an *outage*: a partial failure that lasts for the rest of the fault phase. `availability.rs`
//! checks that clients are served during it.
//!
//! A majority of the members keep their disks and their links to each other, although their connections may
//! die. The others lose any subset of their links, or have disks that hang or crawl.
//!
//! Invariant: no leader depends on a bad disk for its quorum without being stuck. Elections would not
//! replace it. So a crawling disk keeps its links, and with two faulty members a bad disk allows no partial cut.

use crate::check::Violation;
use crate::clients::session::Phase;
use crate::coverage::Counter;
use crate::trace::Level;
use crate::world::group::Group;
use crate::world::network::Host;
use crate::world::process::initial_member;
use crate::world::queue::Event;
use crate::world::{World, lifecycle};

/// When the outage begins and ends.
pub const BEGIN_US: u64 = 5_000_000;
/// See `BEGIN_US`.
pub const END_US: u64 = 36_000_000;
/// By this time the members know which links and disks have failed.
pub const SETTLED_US: u64 = BEGIN_US + 15_000_000;
/// Links and disks may fail this much later than connections die.
const DELAY_US: u64 = 5_000_000;
const POLL_US: u64 = 20_000;

/// What fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutageKind {
    /// The links and disks of a minority, and any connections.
    Minority,
    /// The WALs of all followers pause for seconds, and then the leader is killed.
    SlowCommit,
}

/// The next event of an outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Stage {
    Begin,
    FailMinority,
    KillLeader,
    Poll,
}

/// What has failed so far.
#[derive(Debug, Default)]
pub struct Outage {
    /// The pairs of members that cannot connect.
    cut: Vec<(usize, usize)>,
    bad_disks: Vec<usize>,
    /// The default keyspace's leader at the last poll that found one.
    leader: Option<usize>,
}

impl Outage {
    /// Whether two members can connect.
    pub fn are_linked(&self, one: usize, other: usize) -> bool {
        !self.cut.contains(&(one, other)) && !self.cut.contains(&(other, one))
    }
}

pub(crate) fn advance(world: &mut World, stage: Stage) {
    if world.phase != Phase::Faults {
        return;
    }
    let (after_us, next) = match (stage, world.plan.outage) {
        (Stage::Begin, Some(OutageKind::SlowCommit)) => (pause_followers(world), Stage::KillLeader),
        (Stage::Begin, _) => {
            let permille = *world.random.pick(&[0, 300, 1_000]);
            for slot in 0..world.members.count() {
                kill_connections(world, slot, permille);
            }
            (*world.random.pick(&[0, DELAY_US]), Stage::FailMinority)
        }
        (Stage::FailMinority, _) => {
            fail_minority(world);
            (SETTLED_US - world.now_us, Stage::Poll)
        }
        (Stage::KillLeader, _) => {
            return world
                .members
                .leader(Group::Default)
                .into_iter()
                .for_each(|it| lifecycle::kill(world, it));
        }
        (Stage::Poll, _) => {
            let checked = check_transfers(world);
            world.checks.report(checked);
            (POLL_US, Stage::Poll)
        }
    };
    world.queue.push(world.now_us + after_us, Event::Outage { stage: next });
}

/// Makes some of a member's peer connections pass nothing in one or both directions, and stay open.
pub(crate) fn kill_connections(world: &mut World, slot: usize, permille: u64) {
    for other in (0..world.members.count()).filter(|other| *other != slot) {
        for link in world.network.links_between(Host::Member(slot), Host::Member(other)) {
            if world.random.chance(permille) {
                world.coverage.add(Counter::ConnectionDied);
                world
                    .network
                    .kill(link, *world.random.pick(&[[true, true], [true, false], [false, true]]));
            }
        }
    }
}

/// Returns for how long, and a little more. Some pauses outlast the request timeout, after which a
/// member that lags refuses calls.
fn pause_followers(world: &mut World) -> u64 {
    let (leader, for_us) =
        (world.members.leader(Group::Default), world.random.between(3_000_000, 9_000_000));
    for slot in (0..world.members.count()).filter(|slot| Some(*slot) != leader) {
        world.members[slot].syncs_hang_until_us = world.now_us + for_us;
    }
    for_us + world.random.between(50_000, 300_000)
}

fn fail_minority(world: &mut World) {
    let count = world.members.count();
    let leader = world.members.leader(Group::Default).filter(|_| world.random.chance(500));
    let first = leader.unwrap_or_else(|| world.random.slot(count));
    let faulty: Vec<_> =
        (first..).take(1 + world.random.slot(count / 2)).map(|it| it % count).collect();
    let (mut crawling, has_bad_disks) = (Vec::new(), world.random.chance(500));
    for &slot in faulty.iter().filter(|_| has_bad_disks) {
        let crawl = (*world.random.pick(&[300_000, 3_000_000]), END_US);
        match world.random.slot(4) {
            0 => world.members[slot].slow_disk = crawl,
            1 => world.members[slot].slow_wal = crawl,
            _ => world.members[slot].syncs_hang_until_us = END_US,
        }
        crawling.extend((world.members[slot].syncs_hang_until_us == 0).then_some(slot));
        world.outage.bad_disks.push(slot);
    }
    for &slot in faulty.iter().filter(|slot| !crawling.contains(slot)) {
        let shares: &[u64] = match (has_bad_disks, faulty.len()) {
            (true, 1) => &[0, 0, 500, 1_000],
            (true, _) => &[0, 0, 1_000],
            (false, _) => &[300, 600, 1_000],
        };
        let permille = *world.random.pick(shares);
        for other in (0..count).filter(|other| *other != slot) {
            if world.random.chance(permille) {
                let ways = [(slot, other), (other, slot)];
                for &(from, to) in *world.random.pick(&[&ways[..], &ways[..1], &ways[1..]]) {
                    world.network.cut(Host::Member(from), Host::Member(to));
                    world.outage.cut.push((from, to));
                }
            }
        }
    }
    let outage = &world.outage;
    world.trace.log(Level::Faults, world.now_us, || format!("{outage:?}, crawling {crawling:?}"));
}

/// Checks that a leader with a working disk offers its role only to a member that reaches all that it does.
fn check_transfers(world: &mut World) -> Result<(), Violation> {
    let Some(leader) = world.members.leader(Group::Default) else { return Ok(()) };
    let target =
        world.members[leader].raft_status(Group::Default).and_then(|it| it.transfer_target);
    let (outage, slots) = (&mut world.outage, 0..world.members.count());
    let target =
        slots.clone().find(|slot| target.is_some_and(|id| id.0 == initial_member(*slot).id));
    let previous = outage.leader.replace(leader);
    for (from, to) in
        previous.map(|it| (it, leader)).into_iter().chain(target.map(|it| (leader, it)))
    {
        let mut reached = slots.clone().filter(|slot| outage.are_linked(from, *slot));
        let is_fit = !outage.bad_disks.contains(&from) && slots.len() / 2 < reached.clone().count();
        if let Some(lost) = reached.find(|slot| is_fit && !outage.are_linked(to, *slot)) {
            let what = format!("member {from} hands over to {to}, which cannot reach {lost}");
            return Err(Violation::new("availability", what));
        }
    }
    Ok(())
}
