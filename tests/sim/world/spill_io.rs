//! Performs a simulated member's jobs on the spill files and the hashes of its backups.
//!
//! A job takes as long as a read of the page file. During the fault phase, it may fail or change a
//! byte. The checker of backups finds any effect of that on what clients receive.

use engine::mvcc::read::spill::{SpillJob, SpillResult};
use shard::effect::DigestJob;

use super::World;
use super::group::Group;
use super::page_io::{ReadEvent, draw_end_us, schedule};
use crate::check::bounds::Bound;
use crate::clients::session::Phase;
use crate::coverage::Counter;
use crate::member::hashed_bytes;

/// The share of jobs that fail, and that of the reads that return a wrong byte.
const FAULT_PERMILLE: u64 = 10;

/// Starts a job.
pub(super) fn submit(world: &mut World, (slot, group): (usize, Group), number: u64, job: SpillJob) {
    let files = &mut world.members[slot].process_mut().tally(group).spill_files;
    let bytes = job.perform_on_heap(files.entry(number).or_default());
    let count = files.len();
    world.checks.check_bound(slot, Bound::SpillFiles, count);
    world.coverage.add_many(Counter::SpillRead, u64::from(!bytes.is_empty()));
    world.trace.mix(world.now_us, 8, (slot as u64) << 32 | number, &bytes);
    let result = with_faults(world, slot, bytes);
    let ends_us = draw_end_us(world, slot);
    schedule(world, slot, group, ends_us, ReadEvent::SpillEnds { number, result });
}

/// Starts to hash a part of a backup.
pub(super) fn submit_digest(
    world: &mut World,
    (slot, group): (usize, Group),
    number: u64,
    job: DigestJob,
) {
    let ends_us = draw_end_us(world, slot);
    let event = ReadEvent::DigestEnds { number, is_last: job.is_last, bytes: hashed_bytes(job) };
    schedule(world, slot, group, ends_us, event);
}

fn with_faults(world: &mut World, slot: usize, mut bytes: Vec<u8>) -> SpillResult {
    if world.phase != Phase::Faults {
        return Ok(bytes);
    }
    if world.now_us < world.members[slot].full_until_us || world.random.chance(FAULT_PERMILLE) {
        world.coverage.add(Counter::SpillFault);
        return Err("a simulated fault".to_owned());
    }
    if !bytes.is_empty() && world.random.chance(FAULT_PERMILLE) {
        world.coverage.add(Counter::SpillFault);
        let wrong = world.random.slot(bytes.len());
        bytes[wrong] ^= 1;
    }
    Ok(bytes)
}
