//! Limits the requests per second of members' disks during the fault phase, as a cloud volume does, and
//! checks that calls are still served evenly.
//!
//! The pieces of a checkpoint take the disk in turn. A WAL write or a read goes between two of their batches.

use engine::page::map::PAGE_SIZE_BYTES;

use crate::check::{Call, Outcome, Violation};
use crate::clients::session::Phase;
use crate::world::World;

/// The longest that a call may take. The checkpoint of an interval takes longer.
pub const WAIT_US_MAX: u64 = 1_500_000;
/// The adjacent pages that make one request.
const REQUEST_PAGES: u64 = 8;
/// The requests that the driver hands to the disk at a time.
const BATCH_REQUESTS: u64 = 8;

/// Which disks are limited, and how.
#[derive(Clone, Copy, Debug)]
pub struct RequestLimit {
    /// The time of one request.
    pub request_us: u64,
    /// The only member with such a disk, if not all have one.
    pub only: Option<usize>,
    /// The WAL is on the same disk.
    pub has_wal: bool,
}

/// The writes to page files that a member's disk has not finished.
#[derive(Debug, Default)]
pub struct Volume {
    /// The requests of the open piece, the page after its last, and the pages of its last request.
    open: (u64, u64, u64),
    /// When the last piece or sync ends.
    free_us: u64,
}

impl Volume {
    /// Adds a write to the open piece.
    pub fn on_write(&mut self, first: u64, size_bytes: usize) {
        let (requests, end, request_pages) = self.open;
        let before = if first == end { request_pages } else { 0 };
        let pages = (size_bytes / PAGE_SIZE_BYTES) as u64;
        let added = (before + pages).div_ceil(REQUEST_PAGES) - before.div_ceil(REQUEST_PAGES);
        self.open = (requests + added, first + pages, (before + pages) % REQUEST_PAGES);
    }
}

fn limit_of(world: &World, slot: usize) -> Option<RequestLimit> {
    let limit = world.plan.request_limit.filter(|_| world.phase == Phase::Faults)?;
    limit.only.is_none_or(|only| only == slot).then_some(limit)
}

/// Ends the open piece with an operation that takes `latency_us` by itself. Returns when it completes,
/// which is not before the earlier ones.
pub(crate) fn end_piece(world: &mut World, slot: usize, latency_us: u64) -> u64 {
    let (now_us, request_us) = (world.now_us, limit_of(world, slot).map_or(0, |it| it.request_us));
    let volume = &mut world.members[slot].process_mut().volume;
    let requests = std::mem::take(&mut volume.open).0.max(1);
    volume.free_us = (volume.free_us.max(now_us) + requests * request_us).max(now_us + latency_us);
    volume.free_us
}

/// The time that the limit adds to a read, or to a write of the WAL, that begins now.
pub(crate) fn delay_us(world: &mut World, slot: usize, is_wal: bool) -> u64 {
    let Some(limit) = limit_of(world, slot).filter(|limit| limit.has_wal || !is_wal) else {
        return 0;
    };
    let (now_us, volume) = (world.now_us, &mut world.members[slot].process_mut().volume);
    let wait_us = volume.free_us.saturating_sub(now_us).min(BATCH_REQUESTS * limit.request_us);
    volume.free_us = volume.free_us.max(now_us) + limit.request_us;
    wait_us + limit.request_us
}

/// Checks the calls of a run with limited disks. A member that is the only slow one may fall behind.
///
/// # Errors
/// The first call that failed or waited too long.
pub fn check(world: &World, calls: &[Call]) -> Result<(), Violation> {
    let Some(limit) = world.plan.request_limit else { return Ok(()) };
    let is_served = |call: &&Call| call.outcome != Outcome::Unknown;
    let begun_us = calls.iter().find(is_served).map_or(0, |call| call.returned_us);
    let is_late = |call: &&Call| {
        (begun_us..world.plan.fault_us - WAIT_US_MAX).contains(&call.invoked_us)
            && limit.only != Some(world.clients.member_of(call.connection))
            && call.invoked_us + WAIT_US_MAX < call.returned_us
    };
    calls.iter().find(is_late).map_or(
        Ok(()),
        |Call { connection, invoked_us, returned_us, .. }| {
            let member = world.clients.member_of(*connection);
            let what =
                format!("a call at member {member} waited from {invoked_us} to {returned_us} us");
            Err(Violation::new("even waits", what))
        },
    )
}
