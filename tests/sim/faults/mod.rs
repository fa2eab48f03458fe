//! Schedules and injects the faults of a simulator run, and removes them all when the run's fault
//! phase ends.
//!
//! The run's settings (`Plan`) select the kinds of fault, and each selected kind recurs at random
//! intervals. This module handles the simple kinds (pauses, partitions, slow and failing disks),
//! and its submodules handle the others.

pub(crate) mod copy;
pub(crate) mod decay;
pub(crate) mod disaster;
pub(crate) mod latent;
pub(crate) mod mark;
pub mod misdirected;
pub mod outage;
mod paging;
pub(crate) mod rot;
pub mod spared;
pub mod targeted;
pub mod volume;

use misdirected::Misdirection;
use shard::input::Input;
use targeted::TargetedFaults;

use super::clients::session::Phase;
use super::plan::FaultKind;
use super::trace::Level;
use super::world::network::Host;
use super::world::queue::Event;
use super::world::{World, cores, lifecycle, links};

/// Schedules the next occurrence of the plan's fault with index `kind`.
pub(crate) fn schedule(world: &mut World, kind: usize) {
    let mean_us = world.plan.faults[kind].1;
    let at_us = world.now_us + world.random.between(mean_us / 2, mean_us * 3 / 2);
    world.queue.push(at_us, Event::Fault { kind });
}

/// Injects the plan's fault with this index, and schedules its next occurrence.
pub(crate) fn inject(world: &mut World, number: usize) {
    if world.phase != Phase::Faults {
        return;
    }
    schedule(world, number);
    let kind = world.plan.faults[number].0;
    let slot = *world.random.pick(world.members.present());
    world.trace.mix(world.now_us, 6, (number as u64) << 32 | slot as u64, &[]);
    world.trace.log(Level::Faults, world.now_us, || format!("{kind:?} at member {slot}"));
    match kind {
        FaultKind::Kill => lifecycle::kill(world, slot),
        // The worst moment is between a write and its sync, when the entries have already been
        // sent.
        FaultKind::PowerCut if world.random.chance(600) => {
            let member = &mut world.members[slot];
            match world.random.chance(500) {
                true => member.loses_power_after_segment_head = true,
                false => member.loses_power_in_next_write = true,
            }
        }
        FaultKind::PowerCut => lifecycle::cut_power(world, slot),
        FaultKind::Blackout => {
            world
                .members
                .present()
                .to_vec()
                .into_iter()
                .for_each(|slot| lifecycle::cut_power(world, slot));
        }
        FaultKind::Stop => cores::deliver(world, slot, Input::ShutdownRequested),
        FaultKind::Pause => {
            let for_us = world.random.between(1_000, 3 * world.plan.election_timeout_us);
            let until_us = world.now_us + for_us;
            if let Some(process) = &mut world.members[slot].process {
                process.paused_until_us = until_us;
            }
        }
        FaultKind::ClockJump => {
            let by_us = world.random.between(1_000, 4 * world.plan.election_timeout_us);
            world.members[slot].clock.jump(by_us);
        }
        FaultKind::CutOneWay | FaultKind::Isolate => cut_network(world, kind, slot),
        FaultKind::Break | FaultKind::BreakAll => break_some(world, kind, slot),
        FaultKind::SlowDisk => {
            let extra_us = *world.random.pick(&[1_000, 30_000, 200_000, 2_000_000]);
            let for_us = world.random.between(10_000, 3_000_000);
            let slow = (extra_us, world.now_us + for_us);
            match world.random.chance(500) {
                true => world.members[slot].slow_disk = slow,
                false => world.members[slot].slow_wal = slow,
            }
        }
        FaultKind::IoError => world.members[slot].is_disk_failing = true,
        FaultKind::FullDisk => {
            let for_us = world.random.between(100_000, 6_000_000);
            world.members[slot].full_until_us = world.now_us + for_us;
        }
        FaultKind::Throttle => {
            let rate = *world.random.pick(&[0, 20, 200, 2_000]);
            world.network.conditions.rate_bytes_per_ms = rate;
        }
        FaultKind::Rot => rot::flip_bit(world),
        FaultKind::MisdirectedWrite => {
            world.members[world.plan.corrupt_member].misdirection.arm(&mut world.random);
        }
        FaultKind::LatentError => latent::break_block(world),
        FaultKind::LiveRot => decay::rot_live_page(world),
        FaultKind::Divergence => decay::diverge(world),
        FaultKind::DroppedPages => paging::drop_pages(world, slot),
        FaultKind::HungReads => paging::hang_reads(world, slot),
        FaultKind::DeadConnection => outage::kill_connections(world, slot, 500),
        FaultKind::Targeted => targeted::start(world),
        FaultKind::Rollback => disaster::roll_back(world),
        FaultKind::Copy => copy::start(world, slot),
        FaultKind::Force => disaster::force_new_cluster(world),
    }
}

fn cut_network(world: &mut World, kind: FaultKind, slot: usize) {
    let for_us = world.random.between(10_000, 5 * world.plan.election_timeout_us);
    let heals_us = world.now_us + for_us;
    let others: Vec<usize> = (0..world.members.count()).filter(|other| *other != slot).collect();
    let one = *world.random.pick(&others);
    let directions: Vec<(usize, usize)> = match kind {
        FaultKind::CutOneWay => vec![(slot, one)],
        _ => others.iter().flat_map(|other| [(slot, *other), (*other, slot)]).collect(),
    };
    for (from, to) in directions {
        let cut = world.network.cut(Host::Member(from), Host::Member(to));
        world.queue.push(heals_us, Event::Heals { cut });
        for link in world.network.links_between(Host::Member(from), Host::Member(to)) {
            // A long partition makes the TCP connection time out.
            let at_us = world.now_us + world.random.between(200_000, 10_000_000);
            if at_us < heals_us {
                world.queue.push(at_us, Event::Breaks { link });
            }
        }
    }
}

fn break_some(world: &mut World, kind: FaultKind, slot: usize) {
    let links = world.network.links_of(Host::Member(slot));
    let links = match kind {
        _ if links.is_empty() => return,
        FaultKind::BreakAll => links,
        _ => vec![*world.random.pick(&links)],
    };
    for link in links {
        links::break_link(world, link);
    }
}

/// Ends the fault phase: heals the network and the disks, and starts every member.
pub(crate) fn end(world: &mut World) {
    world.targeted = TargetedFaults::default();
    world.network.heal_all(world.now_us, &mut world.queue);
    world.network.conditions.rate_bytes_per_ms = 0;
    world.network.conditions.excise_per_million = 0;
    world.network.conditions.spike_permille = 0;
    world.network.drain_backlog(world.now_us, &mut world.queue);
    links::hurry_closes(world);
    for link in [world.network.dead_links(), world.network.damaged_client_links()].concat() {
        links::break_link(world, link);
    }
    for slot in 0..world.members.count() {
        let member = &mut world.members[slot];
        member.slow_disk = (0, 0);
        member.slow_wal = (0, 0);
        member.hung_reads = (0, 0);
        member.is_disk_failing = false;
        member.misdirection = Misdirection::default();
        member.full_until_us = 0;
        member.loses_power_in_next_write = false;
        member.loses_power_after_segment_head = false;
        if let Some(process) = &mut member.process {
            process.paused_until_us = process.paused_until_us.min(world.now_us);
        }
        cores::wake(world, slot, world.now_us + 1);
        lifecycle::start(world, slot);
    }
}
