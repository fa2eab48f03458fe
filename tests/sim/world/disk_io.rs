//! Performs the disk operations that a simulated member requests (its disk "effects"), and reports
//! their completion after a random latency.
//!
//! Invariants:
//! - Written data is readable at once, but durable only when its sync completes.
//! - If a write or sync fails, the simulator ends the member's process instead of reporting a
//!   result. The data may stay readable.

use engine::page::checkpoint::PageWrite;
use engine::page::map::{PAGE_SIZE_BYTES, PageMap, PageNumber};
use engine::wal::position::SegmentId;
use engine::wal::writer::WalWrite;
use shard::effect::{Effect, SegmentOrigin};
use shard::input::Input;

use super::group::Group;
use super::queue::Event;
use super::sectors::{SECTOR_SIZE_BYTES, Survival};
use super::{World, cores, lifecycle};
use crate::check::bounds::Bound;
use crate::clients::session::Phase;
use crate::coverage::Counter;
use crate::faults::rot::SyncedWrite;
use crate::faults::{misdirected, volume};
use crate::plan::FaultKind;
use crate::random::Random;
use crate::trace::Level;

/// Who has requested a disk operation: a core, for its WAL or for the files of `group`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Requester {
    pub slot: usize,
    pub core: usize,
    pub group: Group,
}

/// A disk operation that has completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Completion {
    WalSynced {
        core: usize,
    },
    /// `fresh_size_bytes` is 0 for a file that was renamed.
    SegmentReady {
        core: usize,
        segment: SegmentId,
        fresh_size_bytes: u64,
    },
    DeletionsSynced {
        core: usize,
    },
    OfStore(Group, StoreSync),
}

/// A sync of a group's files, or another operation on them whose end is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum StoreSync {
    Piece,
    Pages { interval: u64 },
    Meta { interval: u64 },
    Staging { number: u64 },
    Install,
    Erase { is_last: bool },
    Reserve { size_bytes: u64 },
}

/// Starts a disk effect, and schedules its completion if it has one.
pub(crate) fn submit(world: &mut World, by: Requester, effect: Effect) {
    let Requester { slot, core, group } = by;
    if world.members[slot].is_disk_failing {
        return fail_disk(world, by, effect);
    }
    if world.now_us < world.members[slot].full_until_us && needs_space(world, by, &effect) {
        world.coverage.add(Counter::DiskFull);
        return fail_disk(world, by, effect);
    }
    let wal = &mut world.members[slot].disk.wals[core];
    let done = match effect {
        Effect::WalWrite(write) => return write_wal(world, slot, core, write),
        Effect::WalSegmentPrepare { segment, size_bytes, origin, .. } => {
            let fresh_size_bytes = match origin {
                SegmentOrigin::Fresh => size_bytes,
                SegmentOrigin::Recycled(old) => {
                    world.coverage.add(Counter::SegmentRecycled);
                    wal.rename(old, segment);
                    0
                }
            };
            Some(Completion::SegmentReady { core, segment, fresh_size_bytes })
        }
        Effect::WalSegmentDelete { segment } => {
            world.coverage.add(Counter::SegmentDeleted);
            return wal.delete(segment);
        }
        Effect::WalDeletionsSync => Some(Completion::DeletionsSynced { core }),
        effect => submit_to_store(world, by, effect).map(|sync| Completion::OfStore(group, sync)),
    };
    if let Some(done) = done {
        let (sync_us, generation) = (sync_us(world, slot), world.members[slot].generation);
        let at_us = match done {
            Completion::OfStore(
                _,
                StoreSync::Piece | StoreSync::Pages { .. } | StoreSync::Meta { .. },
            ) => volume::end_piece(world, slot, sync_us),
            _ => world.now_us + sync_us,
        };
        world.queue.push(at_us, Event::Disk { member: slot, generation, done });
    }
}

/// Starts an effect on a group's files, and returns the sync that completes it.
fn submit_to_store(world: &mut World, by: Requester, effect: Effect) -> Option<StoreSync> {
    let Requester { slot, group, .. } = by;
    let files = world.members[slot].disk.store_mut(group);
    match effect {
        Effect::PageWrite { first, bytes } => {
            world.members[slot].process_mut().volume.on_write(first, bytes.len());
            write_pages(world, by, PageWrite { first: PageNumber(first), bytes });
        }
        Effect::EndPiece => return Some(StoreSync::Piece),
        Effect::PageSync { interval } => {
            let store = world.members[slot].process_mut().store(group);
            let is_early = store.is_some_and(|store| store.interval() == interval);
            world.coverage.add_many(Counter::EarlyWrites, u64::from(is_early));
            world.members[slot].process_mut().tally(group).has_written_early |= is_early;
            return Some(StoreSync::Pages { interval });
        }
        Effect::ExtendReserve { size_bytes } => return Some(StoreSync::Reserve { size_bytes }),
        Effect::MetaWrite { interval, slot: place, bytes } => {
            // Stores that are made to diverge are compared only at the end.
            if !world.plan.has(FaultKind::Divergence) {
                world.checks.on_meta_page((slot, group), interval, place, &bytes);
            }
            write_pages(world, by, PageWrite { first: PageNumber(place), bytes });
            return Some(StoreSync::Meta { interval });
        }
        Effect::StagingWrite { first, bytes, .. } => {
            files.staging_mut().write(first * PAGE_SIZE_BYTES as u64, &bytes);
        }
        Effect::CheckInstallSpace { .. } => {}
        Effect::StagingSync { number } => return Some(StoreSync::Staging { number }),
        Effect::PagesInstall { runs, checkpoint_pages } => {
            let Ok(writes) = files.install(&runs) else {
                fail_disk(world, by, Effect::PagesInstall { runs, checkpoint_pages: None });
                return None;
            };
            for write in writes {
                world.members[slot].on_pages_written(group, &write, &mut world.random);
            }
            if checkpoint_pages.is_none() {
                world.members[slot].process_mut().tally(group).repairs.record(&runs);
            }
            if checkpoint_pages.is_some() && world.random.chance(500) {
                // The staging file replaces the page file, and none of it need be in memory.
                world.members[slot].process_mut().page_map(group)?.evict_all();
            }
            maybe_cut_power_during_install(world, slot, world.members[slot].generation);
            return Some(StoreSync::Install);
        }
        Effect::StagingDiscard => files.discard_staging(),
        Effect::PunchHole { first, pages } => {
            world.coverage.add(Counter::HolePunched);
            zero_pages(world, by, first, pages);
        }
        Effect::PagesErase { runs, is_last } => {
            let end = files.pages_mut().size_bytes().div_ceil(PAGE_SIZE_BYTES as u64);
            if is_last {
                files.discard_staging();
            }
            for (first, pages) in runs.into_iter().filter(|(first, _)| *first < end) {
                zero_pages(world, by, first, pages.min(end - first));
            }
            return Some(StoreSync::Erase { is_last });
        }
        other => unreachable!("{other:?} is not a disk effect"),
    }
    None
}

fn zero_pages(world: &mut World, by: Requester, first: u64, pages: u64) {
    let zeros = vec![0; pages as usize * PAGE_SIZE_BYTES];
    write_pages(world, by, PageWrite { first: PageNumber(first), bytes: zeros.into() });
    if let Some(map) = world.members[by.slot].process_mut().page_map(by.group) {
        map.release(PageNumber(first), pages);
    }
}

/// Whether an effect makes a file grow.
fn needs_space(world: &mut World, by: Requester, effect: &Effect) -> bool {
    let disk = world.members[by.slot].disk.store_mut(by.group);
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
pub(crate) fn complete(world: &mut World, slot: usize, generation: u64, done: Completion) {
    let member = &mut world.members[slot];
    let Some(process) = member.alive(generation) else { return };
    let (core, input) = match done {
        Completion::WalSynced { core } => {
            let write = process.cores[core].wal_in_flight.pop_front();
            let WalWrite { segment, offset_bytes, buffer, end, .. } =
                write.expect("a write is in flight");
            member.disk.wals[core].segment_mut(segment).sync();
            let size_bytes = buffer.as_bytes().len() as u64;
            member.wal_written.record(SyncedWrite { wal: core, segment, offset_bytes, size_bytes });
            (core, Input::WalSynced { end, buffer })
        }
        Completion::SegmentReady { core, segment, fresh_size_bytes } => {
            match fresh_size_bytes {
                0 => member.disk.wals[core].sync_names(),
                size_bytes => member.disk.wals[core].prepare(segment, size_bytes),
            }
            (core, Input::WalSegmentReady { segment })
        }
        Completion::DeletionsSynced { core } => {
            member.disk.wals[core].sync_names();
            (core, Input::WalDeletionsSynced)
        }
        Completion::OfStore(group, sync) => return complete_sync(world, slot, group, sync),
    };
    cores::deliver_to_core(world, slot, core, input);
}

fn complete_sync(world: &mut World, slot: usize, group: Group, sync: StoreSync) {
    let Some(files) = world.members[slot].disk.stores.get_mut(&group) else { return };
    match sync {
        StoreSync::Staging { .. } => files.staging_mut().sync(),
        StoreSync::Piece | StoreSync::Reserve { .. } | StoreSync::Erase { is_last: false } => {}
        _ => misdirected::sync_pages(world, slot, group),
    }
    let input = match sync {
        StoreSync::Piece => Input::PieceWritten,
        StoreSync::Pages { interval } => Input::PagesSynced { interval },
        StoreSync::Meta { interval } => {
            world.coverage.add(Counter::Checkpoint);
            if !world.plan.may_be_corrupt(slot) {
                world.checks.on_checkpoint((slot, group), interval, &world.members[slot].disk);
            }
            if world.members[slot].config.raft.is_force_new_cluster {
                world.checks.on_forced_checkpoint(group, &world.members[slot].disk, world.now_us);
            }
            Input::MetaSynced { interval }
        }
        StoreSync::Staging { number } => Input::StagingSynced { number },
        StoreSync::Install => Input::PagesInstalled,
        StoreSync::Erase { .. } => Input::PagesErased { is_erased: true },
        StoreSync::Reserve { size_bytes } => {
            // Every third member has a nearly full disk, so it keeps fewer pages than its leader may.
            let member = &mut world.members[slot];
            let has_space =
                !member.config.birth_id.is_multiple_of(3) && member.full_until_us <= world.now_us;
            let extended = &mut member.process_mut().tally(group).extension_bytes;
            *extended = if has_space { size_bytes } else { size_bytes.min(*extended) };
            Input::ReserveExtended { size_bytes: *extended }
        }
    };
    cores::deliver_to_group(world, slot, group, input);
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

fn write_wal(world: &mut World, slot: usize, core: usize, write: WalWrite) {
    world.wal_writes.0 += 1;
    world.wal_writes.1 += write.buffer.size_bytes() as u64;
    let member = &mut world.members[slot];
    let generation = member.generation;
    let is_head = write.offset_bytes == 0;
    let file = member.disk.wals[core].segment_mut(write.segment);
    file.write(write.offset_bytes, write.buffer.as_bytes());
    world.trace.mix(world.now_us, 4, slot as u64, write.buffer.as_bytes());
    let writes = &mut world.members[slot].process_mut().cores[core].wal_in_flight;
    writes.push_back(write);
    let in_flight = writes.len();
    world.checks.check_bound(slot, Bound::WalWrites, in_flight);
    let (extra_us, until_us) = world.members[slot].slow_wal;
    let extra_us = if world.now_us < until_us { extra_us } else { 0 };
    let sync_us = sync_us(world, slot) + extra_us + volume::delay_us(world, slot, true);
    if std::mem::take(&mut world.members[slot].loses_power_in_next_write) {
        let at_us = world.now_us + world.random.between(0, sync_us.max(1));
        world.queue.push(at_us, Event::PowerCut { member: slot, generation });
    }
    if is_head && std::mem::take(&mut world.members[slot].loses_power_after_segment_head) {
        world.members[slot].loses_power_in_next_write = true;
    }
    let synced = Event::Disk { member: slot, generation, done: Completion::WalSynced { core } };
    world.queue.push(world.now_us + sync_us, synced);
}

fn write_pages(world: &mut World, Requester { slot, group, .. }: Requester, write: PageWrite) {
    world.members[slot].disk.store_mut(group).write_pages(write.first.0, &write.bytes);
    world.trace.mix(world.now_us, 5, (slot as u64) << 32 | write.first.0, &write.bytes);
    world.members[slot].on_pages_written(group, &write, &mut world.random);
}

/// Draws the latency of a sync that begins now.
pub(crate) fn sync_us(world: &mut World, slot: usize) -> u64 {
    let (least_us, most_us) = world.plan.sync_us;
    let hung_us = world.members[slot].syncs_hang_until_us.saturating_sub(world.now_us);
    let sync_us = hung_us + world.random.between(least_us, most_us + 1);
    let (extra_us, until_us) = world.members[slot].slow_disk;
    if world.now_us < until_us { sync_us + extra_us } else { sync_us }
}

/// Fails a write or sync: part of the data may have been written, and the process ends.
fn fail_disk(world: &mut World, by: Requester, effect: Effect) {
    let slot = by.slot;
    let permille = world.random.between(0, 1_001);
    match &effect {
        Effect::WalWrite(write) => {
            let file = world.members[slot].disk.wals[by.core].segment_mut(write.segment);
            file.write(write.offset_bytes, write.buffer.as_bytes());
            file.lose_power(Survival::Each { permille }, &mut world.random);
        }
        Effect::PageWrite { first, bytes } => write_short(world, by, *first, bytes),
        Effect::MetaWrite { slot: place, bytes, .. } => write_short(world, by, *place, bytes),
        _ => {}
    }
    maybe_cache_failure(world, by, &effect, Survival::Each { permille });
    world.coverage.add(Counter::DiskError);
    world.trace.log(Level::Faults, world.now_us, || format!("member {slot}'s disk failed"));
    lifecycle::kill(world, slot);
}

/// Often leaves all data of a failed write or sync in the cache, whichever part reached the disk.
fn maybe_cache_failure(world: &mut World, by: Requester, effect: &Effect, survival: Survival) {
    // A stream of its own leaves the seed's other draws as they are.
    let random = &mut Random::new(world.plan.seed.rotate_left(32) ^ world.now_us);
    if !random.chance(CACHED_FAILURE_PERMILLE) {
        return;
    }
    let disk = &mut world.members[by.slot].disk;
    match effect {
        Effect::WalWrite(write) => {
            let file = disk.wals[by.core].segment_mut(write.segment);
            file.cache_failed_write(write.offset_bytes, write.buffer.as_bytes());
        }
        Effect::PageWrite { first, bytes } | Effect::MetaWrite { slot: first, bytes, .. } => {
            let file = disk.store_mut(by.group).pages_mut();
            file.cache_failed_write(first * PAGE_SIZE_BYTES as u64, bytes);
        }
        Effect::PageSync { .. } => disk.store_mut(by.group).pages_mut().fail_sync(survival, random),
        Effect::StagingSync { .. } => {
            disk.store_mut(by.group).staging_mut().fail_sync(survival, random);
        }
        _ => return,
    }
    world.coverage.add(Counter::FailedWriteCached);
}

/// Performs a short page write: only a random number of leading sectors is written.
fn write_short(world: &mut World, by: Requester, first: u64, bytes: &[u8]) {
    let sectors = bytes.len() / SECTOR_SIZE_BYTES;
    let written = world.random.slot(sectors + 1) * SECTOR_SIZE_BYTES;
    world.members[by.slot].disk.store_mut(by.group).write_pages(first, &bytes[..written]);
}

/// The share of snapshot installs that are hit by a power cut, if the plan has power cuts.
const INSTALL_POWER_CUT_PERMILLE: u64 = 300;
/// The share of failed writes and syncs that went through the cache.
const CACHED_FAILURE_PERMILLE: u64 = 750;
