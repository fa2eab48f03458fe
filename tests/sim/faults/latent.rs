//! Injects latent sector errors into a simulated disk: 4 KiB blocks that return a read error until
//! they are written again. A bad block can be in the B+tree file, in the WAL, or in the staging
//! file that receives a snapshot.
//!
//! A member notices a bad block only when it reads that block from disk. For a block in the WAL,
//! that happens only after a restart. A page stays readable while it is in the page cache.
//!
//! Invariants:
//! - Only one member is affected. The simulator run's settings name it (`Plan::corrupt_member`).
//! - The most recent WAL writes are never affected.
//!
//! Source: docs/design/repair.md.

use std::fmt::Display;

use engine::page::map::{Cause, PAGE_SIZE_BYTES, PageNumber};
use shard::StartError;

use super::spared::is_spared;
use crate::coverage::Counter;
use crate::plan::FaultKind;
use crate::trace::Level;
use crate::world::{World, lifecycle};

/// Makes one block of the corrupt member's disk unreadable.
pub(crate) fn break_block(world: &mut World) {
    let slot = world.plan.corrupt_member;
    match world.random.between(0, 100) {
        // A member that loses its vote stays down, and the simulated operator would not know to
        // replace it. So WAL blocks fail only in runs without membership changes.
        0..45 if world.plan.churn.is_none() => break_frame(world, slot),
        45..60 if break_staging(world, slot) => {}
        _ => break_page(world, slot),
    }
    if world.random.chance(KILLS_PERMILLE) {
        // Restart the member, so that it reads the block.
        lifecycle::kill(world, slot);
    }
}

fn break_page(world: &mut World, slot: usize) {
    let group = world.members[slot].disk.pick_group(&mut world.random);
    let file = world.members[slot].disk.store_mut(group).pages_mut();
    let count = file.size_bytes() / PAGE_SIZE_BYTES as u64;
    if count <= META_PAGES {
        return;
    }
    let page = match world.random.chance(META_PERMILLE) {
        true => world.random.between(0, META_PAGES),
        false => world.random.between(META_PAGES, count),
    };
    if is_spared(&world.members[slot], group, page..page + 1) {
        return;
    }
    world.members[slot].disk.store_mut(group).pages_mut().break_block(page);
    if let Some(map) = world.members[slot].process.as_mut().and_then(|it| it.page_map_mut(group)) {
        map.decay(PageNumber(page), Cause::Unreadable);
        if world.random.chance(500) {
            map.evict_unnoticed(PageNumber(page));
        }
    }
    world.coverage.add(Counter::PageUnreadable);
    world.trace.log(Level::Faults, world.now_us, || {
        format!("page {page} of {group} of member {slot} cannot be read")
    });
}

fn break_frame(world: &mut World, slot: usize) {
    let member = &mut world.members[slot];
    let Some(written) = member.wal_written.take_old(&member.disk, &mut world.random) else {
        return;
    };
    if written.offset_bytes == 0 && !world.random.chance(HEADS_PERMILLE) {
        // A member that loses the head of its only segment loses everything, so make this rare.
        return;
    }
    let blocks = written.size_bytes / BLOCK_SIZE_BYTES;
    let block = written.offset_bytes / BLOCK_SIZE_BYTES + world.random.between(0, blocks);
    world.members[slot].disk.wals[written.wal].segment_mut(written.segment).break_block(block);
    world.coverage.add(Counter::FrameUnreadable);
    world.trace.log(Level::Faults, world.now_us, || {
        format!("block {block} in {written:?} of member {slot} cannot be read")
    });
}

/// Whether an injected read error explains a refusal to start: both copies of a frame's header
/// are unreadable, and no later frame records the member's vote. A frame is one WAL write. It
/// stores its header twice, but a small frame has both copies in one block.
pub(crate) fn is_expected_refusal(world: &World, slot: usize, refusal: &StartError) -> bool {
    let is_lost = matches!(refusal, StartError::WalUnreadable(_));
    is_lost && world.plan.may_be_corrupt(slot) && world.plan.has(FaultKind::LatentError)
}

/// Like `is_expected_refusal`, for a log line that says that a hosted group cannot start.
pub(crate) fn is_expected_failure(
    world: &World,
    slot: usize,
    message: &str,
    fields: &[(&'static str, serde_json::Value)],
) -> bool {
    message.starts_with("cannot open a keyspace")
        && fields.iter().any(|(_, value)| *value == StartError::HardStateLost.to_string())
        && world.plan.may_be_corrupt(slot)
        && world.plan.has(FaultKind::LatentError)
}

/// Leaves a member that refuses to start out of the rest of the run.
/// A member refuses to start if a bad WAL block has destroyed its Raft vote.
pub(crate) fn lose_member(world: &mut World, slot: usize, refusal: &dyn Display) {
    world.members.dismiss(slot);
    lifecycle::end_process(world, slot, false);
    world.coverage.add(Counter::MemberLost);
    world.trace.log(Level::Faults, world.now_us, || format!("member {slot} is lost: {refusal}"));
}

/// Returns false if the member is not receiving a snapshot.
fn break_staging(world: &mut World, slot: usize) -> bool {
    let mut stores = world.members[slot].disk.stores.values_mut();
    let Some(file) = stores.find_map(|files| files.maybe_staging_mut()) else { return false };
    let count = file.size_bytes() / BLOCK_SIZE_BYTES;
    if count == 0 {
        return false;
    }
    file.break_block(world.random.between(0, count));
    world.coverage.add(Counter::StagingUnreadable);
    world.trace.log(Level::Faults, world.now_us, || {
        format!("a page of member {slot}'s staging file cannot be read")
    });
    true
}

/// The unit in which a file system reads.
const BLOCK_SIZE_BYTES: u64 = 4096;
/// The chance that the head of a segment is made unreadable when it is drawn.
const HEADS_PERMILLE: u64 = 100;
/// The chance that the member is restarted after a block fails.
const KILLS_PERMILLE: u64 = 300;
/// The share of unreadable pages that are meta pages.
const META_PERMILLE: u64 = 150;
const META_PAGES: u64 = 2;
