//! Starts and ends the processes of simulated members.
//!
//! A process that ends is started again after a random delay, unless its member is permanently
//! gone. What its disk and its page cache keep depends on whether it was killed or lost power.

use super::network::Host;
use super::process::Standing;
use super::queue::Event;
use super::sectors::Survival;
use super::{World, boot, cores};
use crate::check::Violation;
use crate::clients::session::Phase;
use crate::coverage::Counter;
use crate::faults::latent;
use crate::trace::Level;

/// Starts the member's process, unless it is running or permanently gone.
pub(crate) fn start(world: &mut World, slot: usize) {
    let member = &mut world.members[slot];
    if member.process.is_some() || member.standing == Standing::Gone {
        return;
    }
    member.disk.settle();
    let checked = world.checks.check_logs(slot, &member.disk, &mut world.trace, world.now_us);
    world.checks.report(checked);
    let (now_us, member) = (world.now_us, &world.members[slot]);
    world.starts += 1;
    world.coverage.add_many(Counter::ColdStart, u64::from(!member.has_power));
    if let Err(failure) = boot::start(world, slot) {
        let boot::Failure::Refused(refusal) = failure else { return cut_power(world, slot) };
        if latent::is_expected_refusal(world, slot, &refusal) {
            return latent::lose_member(world, slot, &refusal);
        }
        let what = format!("member {slot} does not start: {refusal}");
        return world.checks.report(Err(Violation::new("world", what)));
    }
    let (generation, cores) = (world.members[slot].generation, world.members[slot].config.cores);
    world.trace.log(Level::Faults, now_us, || {
        format!("member {slot} starts process {generation} on {cores} cores")
    });
    cores::wake(world, slot, now_us + 1);
}

/// Schedules a restart of the member after a random delay.
pub(crate) fn start_later(world: &mut World, slot: usize) {
    // A clean stop may finish after the fault phase. The member then restarts promptly.
    let is_soon = world.random.chance(800) || Phase::Faults < world.phase;
    let after_us = match is_soon {
        true => world.random.between(20_000, 1_000_000),
        false => world.random.between(1_000_000, 6_000_000),
    };
    world.queue.push(world.now_us + after_us, Event::Starts { member: slot });
}

/// Kills the process. Completed writes stay readable, and a WAL write in flight may be partial.
pub(crate) fn kill(world: &mut World, slot: usize) {
    let Some(process) = &mut world.members[slot].process else { return };
    world.coverage.add(Counter::Kill);
    let in_flight: Vec<_> = (process.cores.iter().enumerate())
        .flat_map(|(wal, core)| core.wal_in_flight.iter().map(move |write| (wal, write.segment)))
        .collect();
    let permille = *world.random.pick(&[0, 500, 1_000]);
    for (wal, segment) in in_flight {
        let file = world.members[slot].disk.wals[wal].segment_mut(segment);
        file.lose_power(Survival::Each { permille }, &mut world.random);
    }
    end_process(world, slot, false);
    start_later(world, slot);
}

/// Cuts a member's power, and schedules its restart.
pub(crate) fn cut_power(world: &mut World, slot: usize) {
    let survival = *world.random.pick(&world.plan.survivals);
    world.coverage.add(Counter::PowerCut);
    end_process(world, slot, true);
    world.members[slot].disk.lose_power(survival, &mut world.random);
    start_later(world, slot);
}

/// Ends a process and breaks its connections. If `is_silent`, the other ends notice only after
/// a timeout.
pub(crate) fn end_process(world: &mut World, slot: usize, is_silent: bool) {
    let member = &mut world.members[slot];
    member.has_power = !is_silent;
    if let Some(mut process) = member.process.take() {
        for group in process.groups() {
            member
                .page_cache
                .extend(process.page_map_mut(group).map(|map| (group, std::mem::take(map))));
        }
    }
    if is_silent {
        member.page_cache.clear();
    }
    for link in world.network.links_of(Host::Member(slot)) {
        let after_us = match is_silent {
            true => world.random.between(50_000, 4_000_000),
            false => world.network.latency_us(),
        };
        world.queue.push(world.now_us + after_us, Event::Breaks { link });
    }
}
