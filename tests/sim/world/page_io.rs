//! Performs a simulated member's reads of its page files, and watches its page cache.
//!
//! A *fetch* loads pages into the page cache. A *direct read* returns a copy of what the disk holds,
//! and bypasses the cache. The member's map of the page file records the reads that would have
//! blocked its core, and this module examines them after each step.
//!
//! Invariants:
//! - Every read completes once, after its own random latency, unless its process ends first.
//! - A direct read sees each sector as it was at some moment between the read's start and its end.
//! - No read hangs beyond the fault phase.

use engine::mvcc::read::spill::SpillResult;
use engine::page::map::{PAGE_SIZE_BYTES, PageNumber};
use shard::effect::ReadId;
use shard::input::Input;
use shard::metrics::Scalar;

use super::group::Group;
use super::queue::Event;
use super::sectors::SECTOR_SIZE_BYTES;
use super::{World, cores};
use crate::check::bounds::Bound;
use crate::check::paging;
use crate::clients::session::Phase;
use crate::coverage::Counter;
use crate::faults::volume;
use crate::member::digested;
use crate::trace::Level;

/// A stage of a read of the page file, or the end of a job for a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum ReadEvent {
    FetchEnds {
        first: u64,
        count: u32,
    },
    /// The disk reads the first sectors of a direct read, or all of them.
    DirectReadBegins {
        read: DirectRead,
        ends_us: u64,
    },
    /// The disk reads the sectors after `head`, which is `None` if the read has failed.
    DirectReadEnds {
        read: DirectRead,
        head: Option<Vec<u8>>,
    },
    DigestEnds {
        number: u64,
        is_last: bool,
        bytes: Vec<u8>,
    },
    SpillEnds {
        number: u64,
        result: SpillResult,
    },
}

/// A `PageRead` in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct DirectRead {
    pub id: ReadId,
    pub first: u64,
    pub count: u32,
}

impl DirectRead {
    fn offset_bytes(self) -> u64 {
        self.first * PAGE_SIZE_BYTES as u64
    }

    fn size_bytes(self) -> usize {
        self.count as usize * PAGE_SIZE_BYTES
    }
}

/// The reads that a store has in flight.
#[derive(Debug, Default)]
pub struct ReadsInFlight {
    /// The first page and the page count of each fetch, the oldest first.
    fetches: Vec<(u64, u32)>,
    direct_reads: usize,
}

/// Starts a fetch.
pub(crate) fn fetch(
    world: &mut World,
    (slot, group): (usize, Group),
    first: u64,
    count: u32,
    is_background: bool,
) {
    let fetches = &mut world.members[slot].process_mut().tally(group).reads.fetches;
    fetches.push((first, count));
    let in_flight = fetches.len();
    world.checks.check_bound(slot, Bound::PageFetches, in_flight);
    world.coverage.add(if is_background { Counter::BackgroundFetch } else { Counter::Fetch });
    world.trace.mix(world.now_us, 7, (slot as u64) << 32 | first, &[]);
    world.trace.log(Level::All, world.now_us, || {
        format!("member {slot} fetches {count} pages of {group} from {first}")
    });
    let ends_us = draw_end_us(world, slot);
    schedule(world, slot, group, ends_us, ReadEvent::FetchEnds { first, count });
}

/// Starts a direct read.
pub(crate) fn read_directly(world: &mut World, slot: usize, group: Group, read: DirectRead) {
    let reads = &mut world.members[slot].process_mut().tally(group).reads;
    reads.direct_reads += 1;
    let in_flight = reads.direct_reads;
    world.checks.check_bound(slot, Bound::PageReads, in_flight);
    world.coverage.add(Counter::DirectRead);
    world.trace.mix(world.now_us, 8, (slot as u64) << 32 | read.first, &[]);
    world.trace.log(Level::All, world.now_us, || format!("member {slot} starts {read:?}"));
    let ends_us = draw_end_us(world, slot);
    let between_us = world.random.between(world.now_us, ends_us);
    let begins_us = *world.random.pick(&[world.now_us, between_us, ends_us]);
    schedule(world, slot, group, begins_us, ReadEvent::DirectReadBegins { read, ends_us });
}

pub(super) fn schedule(world: &mut World, slot: usize, group: Group, at_us: u64, event: ReadEvent) {
    let generation = world.members[slot].generation;
    world
        .queue
        .push(at_us, Event::PageIo { member: slot, generation, group, event: Box::new(event) });
}

/// Draws the time at which a read that starts now ends.
pub(super) fn draw_end_us(world: &mut World, slot: usize) -> u64 {
    let (now_us, (least_us, most_us)) = (world.now_us, world.plan.paging.read_us);
    if world.phase != Phase::Faults {
        return now_us + world.random.between(least_us, most_us + 1).min(CALM_READ_US_MAX);
    }
    let now_us = now_us + volume::delay_us(world, slot, false);
    let member = &world.members[slot];
    let ((extra_us, slow_until_us), (permille, hung_until_us)) =
        (member.slow_disk, member.hung_reads);
    let mut starts_us = now_us + if now_us < slow_until_us { extra_us } else { 0 };
    if now_us < hung_until_us && world.random.chance(permille) {
        world.coverage.add(Counter::ReadHung);
        starts_us = starts_us.max(hung_until_us);
    }
    starts_us.min(world.plan.fault_us).max(now_us) + world.random.between(least_us, most_us + 1)
}

/// Takes a read to its next stage.
pub(crate) fn advance(
    world: &mut World,
    slot: usize,
    generation: u64,
    group: Group,
    event: ReadEvent,
) {
    let Some(process) = world.members[slot].alive(generation) else { return };
    match event {
        ReadEvent::FetchEnds { first, count } => {
            let fetches = &mut process.tally(group).reads.fetches;
            let at = fetches.iter().position(|fetch| *fetch == (first, count));
            let at = at.expect("the fetch is in flight");
            fetches.remove(at);
            let is_read =
                process.page_map(group).is_some_and(|map| map.fetch(PageNumber(first), count));
            world.coverage.add_many(Counter::FetchOvertook, u64::from(0 < at));
            world.coverage.add_many(Counter::ReadFailed, u64::from(!is_read));
            cores::deliver_to_group(
                world,
                slot,
                group,
                Input::PageFetched { first, count, is_read },
            );
        }
        ReadEvent::DigestEnds { number, is_last, bytes } => {
            let result = digested(is_last, bytes);
            cores::deliver_to_group(world, slot, group, Input::DigestDone { number, result });
        }
        ReadEvent::SpillEnds { number, result } => {
            cores::deliver_to_group(world, slot, group, Input::SpillDone { number, result });
        }
        ReadEvent::DirectReadBegins { read, ends_us } => {
            let sectors = read.size_bytes() / SECTOR_SIZE_BYTES;
            let is_torn = world.random.chance(TORN_PERMILLE);
            let sectors = if is_torn { world.random.slot(sectors) } else { sectors };
            let head = read_on(world, slot, group, read, Vec::new(), sectors * SECTOR_SIZE_BYTES);
            schedule(world, slot, group, ends_us, ReadEvent::DirectReadEnds { read, head });
        }
        ReadEvent::DirectReadEnds { read, head } => {
            process.tally(group).reads.direct_reads -= 1;
            let bytes =
                head.and_then(|head| read_on(world, slot, group, read, head, read.size_bytes()));
            world.coverage.add_many(Counter::ReadFailed, u64::from(bytes.is_none()));
            let input = Input::PageRead { id: read.id, bytes: bytes.map(Into::into) };
            cores::deliver_to_group(world, slot, group, input);
        }
    }
}

/// Extends the `bytes` that a direct read has so far to `size_bytes`, from what the disk holds now.
fn read_on(
    world: &mut World,
    slot: usize,
    group: Group,
    read: DirectRead,
    mut bytes: Vec<u8>,
    size_bytes: usize,
) -> Option<Vec<u8>> {
    let done_bytes = bytes.len();
    bytes.resize(size_bytes, 0);
    let file = world.members[slot].disk.stores.get_mut(&group)?.pages_mut();
    file.read(read.offset_bytes() + done_bytes as u64, &mut bytes[done_bytes..]).ok()?;
    Some(bytes)
}

/// Examines a running group's page cache after a step of its core.
pub(crate) fn on_step(world: &mut World, slot: usize, group: Group) {
    let member = &world.members[slot];
    let process = member.process.as_ref().expect("the core has just been stepped");
    let (store, number) = (process.store(group).expect("the group runs"), process.core_of(group));
    let (map, metrics) = (store.heap(), process.cores[number].shard.metrics());
    let faults = map.take_faults();
    // Opening a store may wait for the disk, and a core opens a hosted group's within a step.
    let is_open =
        group.hosted().is_none() || process.tallies.get(&group).is_some_and(|it| it.has_run);
    if is_open && metrics.value(Scalar::PagesCorrupt) <= process.cores[number].repairs {
        world.checks.report_of(group, paging::check_faults(slot as u64, &faults));
    }
    if world.plan.paging.panics_on_fault {
        map.panic_on_fault();
    }
    let count = map.take_unforeseeable_faults();
    // From the next step on, the member must not trust any page that has been dropped by now. It
    // does trust the pages of a checkpoint that it is still writing.
    if 0 < count && store.may_end_interval() {
        map.reveal_evictions();
    }
    if world.phase == Phase::Probing && group.hosted().is_none() {
        world.checks.on_idle_step((slot, group), member);
    }
    let evicted = metrics.value(Scalar::PagesEvicted);
    let process = world.members[slot].process_mut();
    process.tally(group).has_run = true;
    let counted = std::mem::replace(&mut process.cores[number].pages_evicted, evicted);
    world.coverage.add_many(Counter::PageEvicted, evicted - counted);
    let permille = world.plan.paging.copy_loss_permille;
    if 0 < permille && world.random.chance(permille) {
        // In a store of real size, other pages would displace the verified copies.
        process.page_map_mut(group);
    }
    if 0 < count {
        world.coverage.add_many(Counter::PageFault, count);
        cores::deliver_to_core(world, slot, number, Input::PagesFaulted { count });
    }
}

/// The longest latency of a read after the fault phase, so that members catch up in time.
const CALM_READ_US_MAX: u64 = 500;
/// The share of direct reads that see their first and their last sectors at different times.
const TORN_PERMILLE: u64 = 300;
