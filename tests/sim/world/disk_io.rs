//! Performs the disk operations that a simulated member requests (its disk "effects"), and reports
//! their completion after a random latency.
//!
//! Invariants:
//! - Written data is readable at once, but durable only when its sync completes.
//! - If a write or sync fails, the simulator ends the member's process instead of reporting a
//!   result.

use engine::page::checkpoint::PageWrite;
use engine::page::map::{PAGE_SIZE_BYTES, PageMap, PageNumber};
use engine::wal::writer::WalWrite;
use shard::effect::{Effect, SegmentOrigin};
use shard::input::Input;

use super::queue::Event;
use super::sectors::{SECTOR_SIZE_BYTES, Survival};
use super::{World, cores, lifecycle};
use crate::check::bounds::Bound;
use crate::sim::clients::session::Phase;
use crate::sim::coverage::Counter;
use crate::sim::faults::misdirected;
use crate::sim::faults::rot::SyncedWrite;
use crate::sim::plan::FaultKind;
use crate::sim::trace::Level;

/// Starts a disk effect, and schedules its completion if it has one.
pub(crate) fn submit(world: &mut World, slot: usize, generation: u64, effect: Effect) {
    if world.members[slot].is_disk_failing {
        return fail_disk(world, slot, effect);
    }
    if world.now_us < world.members[slot].full_until_us && needs_space(world, slot, &effect) {
        world.coverage.add(Counter::DiskFull);
        return fail_disk(world, slot, effect);
    }
    let member = slot;
    let disk = &mut world.members[slot].disk;
    let event = match effect {
        Effect::WalWrite(write) => return write_wal(world, slot, generation, write),
        Effect::WalSegmentPrepare { segment, size_bytes, origin } => {
            let fresh_size_bytes = match origin {
                SegmentOrigin::Fresh => size_bytes,
                SegmentOrigin::Recycled(old) => {
                    world.coverage.add(Counter::SegmentRecycled);
                    disk.rename(old, segment);
                    0
                }
            };
            Event::SegmentReady { member, generation, segment, fresh_size_bytes }
        }
        Effect::WalSegmentDelete { segment } => {
            world.coverage.add(Counter::SegmentDeleted);
            return disk.delete(segment);
        }
        Effect::PageWrite { first, bytes } => {
            return write_pages(world, slot, PageWrite { first: PageNumber(first), bytes });
        }
        Effect::PageSync { interval } => Event::PagesSynced { member, generation, interval },
        Effect::MetaWrite { interval, slot: place, bytes } => {
            // Stores that are made to diverge are compared only at the end.
            if !world.plan.has(FaultKind::Divergence) {
                world.checks.on_meta_page(slot, interval, place, &bytes);
            }
            write_pages(world, slot, PageWrite { first: PageNumber(place), bytes });
            Event::MetaSynced { member, generation, interval }
        }
        Effect::StagingWrite { first, bytes, .. } => {
            return disk.staging_mut().write(first * PAGE_SIZE_BYTES as u64, &bytes);
        }
        Effect::CheckInstallSpace { .. } => return,
        Effect::StagingSync { number } => Event::StagingSynced { member, generation, number },
        Effect::PagesInstall { runs, checkpoint_pages } => {
            let Ok(writes) = disk.install(&runs) else {
                let effect = Effect::PagesInstall { runs, checkpoint_pages: None };
                return fail_disk(world, slot, effect);
            };
            for write in writes {
                world.members[slot].on_pages_written(&write, &mut world.random);
            }
            if checkpoint_pages.is_some() && world.random.chance(500) {
                // The staging file replaces the page file, and none of it need be in memory.
                world.members[slot].process_mut().store().map().evict_all();
            }
            maybe_cut_power_during_install(world, slot, generation);
            Event::PagesInstalled { member, generation }
        }
        Effect::StagingDiscard => return disk.discard_staging(),
        Effect::PunchHole { first, pages } => {
            world.coverage.add(Counter::HolePunched);
            let zeros = vec![0; pages as usize * PAGE_SIZE_BYTES];
            let hole = PageWrite { first: PageNumber(first), bytes: zeros.into() };
            write_pages(world, slot, hole);
            let map = world.members[slot].process_mut().store().map();
            return map.release(PageNumber(first), pages);
        }
        other => unreachable!("{other:?} is not a disk effect"),
    };
    let sync_us = sync_us(world, slot);
    world.queue.push(world.now_us + sync_us, event);
}

/// Whether an effect makes a file grow.
fn needs_space(world: &mut World, slot: usize, effect: &Effect) -> bool {
    let disk = &mut world.members[slot].disk;
    match effect {
        Effect::WalSegmentPrepare { origin, .. } => *origin == SegmentOrigin::Fresh,
        Effect::PageWrite { first, bytes } => {
            disk.pages_mut().size_bytes() < first * PAGE_SIZE_BYTES as u64 + bytes.len() as u64
        }
        Effect::StagingWrite { first, bytes, .. } => {
            disk.staging_mut().size_bytes() < first * PAGE_SIZE_BYTES as u64 + bytes.len() as u64
        }
        _ => false,
    }
}

/// Completes a disk operation and reports it to the process.
pub(crate) fn complete(world: &mut World, event: Event) {
    let (slot, generation) = match &event {
        Event::WalSynced { member, generation }
        | Event::SegmentReady { member, generation, .. }
        | Event::PagesSynced { member, generation, .. }
        | Event::MetaSynced { member, generation, .. }
        | Event::StagingSynced { member, generation, .. }
        | Event::PagesInstalled { member, generation } => (*member, *generation),
        other => unreachable!("{other:?} is not a disk completion"),
    };
    let Some(process) = world.members[slot].alive(generation) else { return };
    let synced = match event {
        Event::WalSynced { .. } => process.wal_in_flight.pop_front(),
        _ => None,
    };
    let disk = &mut world.members[slot].disk;
    let input = match event {
        Event::WalSynced { .. } => {
            let write = synced.expect("a write is in flight");
            disk.segment_mut(write.segment).sync();
            let size_bytes = write.buffer.as_bytes().len() as u64;
            let (segment, offset_bytes) = (write.segment, write.offset_bytes);
            world.members[slot].wal_written.record(SyncedWrite {
                segment,
                offset_bytes,
                size_bytes,
            });
            Input::WalSynced { end: write.end, buffer: write.buffer }
        }
        Event::SegmentReady { segment, fresh_size_bytes, .. } => {
            match fresh_size_bytes {
                0 => disk.sync_names(),
                size_bytes => disk.prepare(segment, size_bytes),
            }
            Input::WalSegmentReady { segment }
        }
        Event::PagesSynced { interval, .. } => {
            misdirected::sync_pages(world, slot);
            Input::PagesSynced { interval }
        }
        Event::MetaSynced { interval, .. } => {
            misdirected::sync_pages(world, slot);
            world.coverage.add(Counter::Checkpoint);
            if !world.plan.may_be_corrupt(slot) {
                world.checks.on_checkpoint(slot, interval, &world.members[slot].disk);
            }
            Input::MetaSynced { interval }
        }
        Event::StagingSynced { number, .. } => {
            disk.staging_mut().sync();
            Input::StagingSynced { number }
        }
        Event::PagesInstalled { .. } => {
            misdirected::sync_pages(world, slot);
            Input::PagesInstalled
        }
        other => unreachable!("{other:?} is not a disk completion"),
    };
    cores::deliver(world, slot, input);
}

/// Sometimes cuts the power during a snapshot install, which overwrites live pages.
fn maybe_cut_power_during_install(world: &mut World, slot: usize, generation: u64) {
    let may_fall = world.phase == Phase::Faults && world.plan.has(FaultKind::PowerCut);
    if may_fall && world.random.chance(INSTALL_POWER_CUT_PERMILLE) {
        let (_, most_us) = world.plan.sync_us;
        let at_us = world.now_us + world.random.between(0, 2 * most_us);
        world.queue.push(at_us, Event::PowerCut { member: slot, generation });
    }
}

fn write_wal(world: &mut World, slot: usize, generation: u64, write: WalWrite) {
    let member = &mut world.members[slot];
    let is_head = write.offset_bytes == 0;
    let file = member.disk.segment_mut(write.segment);
    file.write(write.offset_bytes, write.buffer.as_bytes());
    world.trace.mix(world.now_us, 4, slot as u64, write.buffer.as_bytes());
    let process = world.members[slot].process_mut();
    process.wal_in_flight.push_back(write);
    let in_flight = process.wal_in_flight.len();
    world.checks.check_bound(slot, Bound::WalWrites, in_flight);
    let (extra_us, until_us) = world.members[slot].slow_wal;
    let extra_us = if world.now_us < until_us { extra_us } else { 0 };
    let sync_us = sync_us(world, slot) + extra_us;
    if std::mem::take(&mut world.members[slot].loses_power_in_next_write) {
        let at_us = world.now_us + world.random.between(0, sync_us.max(1));
        world.queue.push(at_us, Event::PowerCut { member: slot, generation });
    }
    if is_head && std::mem::take(&mut world.members[slot].loses_power_after_segment_head) {
        world.members[slot].loses_power_in_next_write = true;
    }
    let synced = Event::WalSynced { member: slot, generation };
    world.queue.push(world.now_us + sync_us, synced);
}

fn write_pages(world: &mut World, slot: usize, write: PageWrite) {
    world.members[slot].disk.write_pages(write.first.0, &write.bytes);
    world.trace.mix(world.now_us, 5, (slot as u64) << 32 | write.first.0, &write.bytes);
    world.members[slot].on_pages_written(&write, &mut world.random);
}

fn sync_us(world: &mut World, slot: usize) -> u64 {
    let (least_us, most_us) = world.plan.sync_us;
    let sync_us = world.random.between(least_us, most_us + 1);
    let (extra_us, until_us) = world.members[slot].slow_disk;
    if world.now_us < until_us { sync_us + extra_us } else { sync_us }
}

/// Fails a write or sync: part of the data may have been written, and the process ends.
fn fail_disk(world: &mut World, slot: usize, effect: Effect) {
    let permille = world.random.between(0, 1_001);
    match effect {
        Effect::WalWrite(write) => {
            let file = world.members[slot].disk.segment_mut(write.segment);
            file.write(write.offset_bytes, write.buffer.as_bytes());
            file.lose_power(Survival::Each { permille }, &mut world.random);
        }
        Effect::PageWrite { first, bytes } => write_short(world, slot, first, &bytes),
        Effect::MetaWrite { slot: place, bytes, .. } => write_short(world, slot, place, &bytes),
        _ => {}
    }
    world.coverage.add(Counter::DiskError);
    world.trace.log(Level::Faults, world.now_us, || format!("member {slot}'s disk failed"));
    lifecycle::kill(world, slot);
}

/// Performs a short page write: only a random number of leading sectors is written.
fn write_short(world: &mut World, slot: usize, first: u64, bytes: &[u8]) {
    let sectors = bytes.len() / SECTOR_SIZE_BYTES;
    let written = world.random.slot(sectors + 1) * SECTOR_SIZE_BYTES;
    world.members[slot].disk.write_pages(first, &bytes[..written]);
}

/// The share of snapshot installs that are hit by a power cut, if the plan has power cuts.
const INSTALL_POWER_CUT_PERMILLE: u64 = 300;
