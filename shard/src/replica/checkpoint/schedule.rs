//! Decides when the leader proposes an early checkpoint. A checkpoint writes the store's changed
//! pages to disk, and normally waits until enough changes have accumulated.
//!
//! The leader proposes a checkpoint sooner in six cases:
//! - The store is idle. A checkpoint then lets the changed pages leave memory, leaves a restart
//!   nothing to replay, and allows free space to be released.
//! - The store has shrunk. Its space must return even if it is never idle.
//! - NOSPACE is raised. The space of deleted keys must return even if requests that are retried
//!   keep the store from becoming idle.
//! - The WAL has grown long. Each small write takes a whole WAL block, so the WAL can grow large
//!   while few pages change.
//! - The leader's memory budget, WAL budget or free disk space is too small for a whole interval. The
//!   size of an interval is the same on all members, so only a log entry can end one early.
//! - The interval is long, but the load is too light for that to pay.
//!
//! A follower proposes one only if its WAL would otherwise exceed its share of the disk, or a long
//! interval finds that disk nearly full.

use api::Command;
use engine::command;
use engine::engine::Engine;
use engine::page::map::PAGE_SIZE_BYTES;
use engine::wal::limits::SEGMENTS_MAX;

use super::shrinkage::Shrinkage;
use super::{Checkpoints, long};
use crate::config::Config;
use crate::memory::GroupShare;
use crate::replica::context::{Context, Stage};
use crate::replica::write::propose::Proposals;
use crate::replica::write::quota::has_any_alarm;
use crate::wal::GroupWal;

/// A store is idle when nothing has changed it for this long.
const IDLE_US: u64 = 1_000_000;
/// One checkpoint has the last changes. After two more, neither meta page refers to the pages that they freed.
const IDLE_CHECKPOINTS: u32 = 3;
/// A store that has shrunk gets as many, with this time between them.
const SHRUNK_PAUSE_US: u64 = 2_000_000;
/// The WAL segments that one interval may fill. Two intervals are kept, and other members' WALs
/// differ a little.
const SEGMENTS_PER_INTERVAL_MAX: u64 = SEGMENTS_MAX as u64 / 16;
/// The limit while a disk is full or nearly so. Its space reserve holds few segments and pages, and
/// refused writes use the WAL too.
const SEGMENTS_PER_INTERVAL_MAX_FULL: u64 = 1;

#[derive(Debug, Default)]
pub(crate) struct Schedule {
    /// When an entry last changed the store.
    active_us: u64,
    /// The checkpoints applied since then. Every member counts them, so a new leader adds none.
    idle_checkpoints: u32,
    shrinkage: Option<Shrinkage>,
    /// The checkpoints that are still due because the store has shrunk.
    shrunk_checkpoints: u32,
    /// When the last checkpoint entry was applied.
    checkpoint_us: u64,
    /// When the last interval ended, and the size of the WAL at that time.
    interval_start: (u64, u64),
}

impl Schedule {
    /// Records an entry that is being applied. Checkpoints and lease time do not count as activity.
    #[inline]
    pub fn on_entry(&mut self, entry: &[u8], now_us: u64) {
        if command::is_checkpoint(entry) {
            self.idle_checkpoints = self.idle_checkpoints.saturating_add(1);
            self.shrunk_checkpoints = self.shrunk_checkpoints.saturating_sub(1);
            self.checkpoint_us = now_us;
        } else if !command::is_lease_time(entry) {
            self.on_activity(now_us);
        }
    }

    pub fn on_activity(&mut self, now_us: u64) {
        (self.active_us, self.idle_checkpoints) = (now_us, 0);
    }

    /// The replica begins to serve. A hosted group takes no checkpoint merely because it has started,
    /// since a member has thousands of them.
    pub fn on_serving(&mut self, config: &Config, now_us: u64) {
        if config.hosted.is_none() {
            self.on_activity(now_us);
        }
    }

    pub fn new(config: &Config) -> Schedule {
        let idle_checkpoints = if config.hosted.is_some() { IDLE_CHECKPOINTS } else { 0 };
        Schedule { idle_checkpoints, ..Schedule::default() }
    }

    pub fn is_idle(&self, now_us: u64) -> bool {
        self.active_us + IDLE_US <= now_us
    }

    /// Whether the store has had all its checkpoints since the last change.
    pub(super) fn is_settled(&self) -> bool {
        IDLE_CHECKPOINTS <= self.idle_checkpoints
    }

    /// Takes a sample of the store's size.
    pub fn observe(&mut self, engine: &Engine, now_us: u64) {
        let shrinkage = self.shrinkage.get_or_insert(Shrinkage::of_file(engine.db_size_bytes()));
        if shrinkage.observe(engine.in_use_size_bytes(), now_us) && !self.is_settled() {
            self.shrunk_checkpoints = IDLE_CHECKPOINTS;
        }
    }

    /// Proposes a checkpoint if one is due.
    pub fn run(
        &mut self,
        cx: &mut Context,
        checkpoints: &mut Checkpoints,
        proposals: &mut Proposals,
        wal: &GroupWal<'_>,
    ) {
        if self.interval_start.0 != checkpoints.ended_us {
            self.interval_start = (checkpoints.ended_us, wal.size_bytes());
        }
        let share_max = wal.interval_bytes_max();
        let grown_bytes = wal.size_bytes() - self.interval_start.1;
        let grown_bytes = if share_max <= grown_bytes
            && has_entries_to_drop(&cx.config, &cx.engine, &cx.share, share_max)
        {
            grown_bytes
        } else {
            0
        };
        cx.share.wal_interval_bytes_max = share_max;
        let may_propose = !proposals.is_task_pending() && !cx.engine.interval_is_full();
        if !cx.is_settled_leader() {
            // The margin lets a leader with the same share go first.
            let lacks_space = share_max + share_max / 4 <= grown_bytes
                || cx.engine.interval_is_long() && wal.is_space_short();
            if lacks_space
                && may_propose
                && is_following(cx)
                && !has_any_alarm(&cx.engine)
                && !proposals.is_alarm_pending()
            {
                proposals.propose_task(cx, &Command::Checkpoint);
            }
            return;
        }
        let has_alarm = has_any_alarm(&cx.engine);
        let is_after = |pause_us| self.checkpoint_us + pause_us <= cx.step.now_us();
        let may_free_space = !self.is_settled()
            && (self.is_idle(cx.step.now_us())
                || (has_alarm && is_after(IDLE_US))
                || (0 < self.shrunk_checkpoints && is_after(SHRUNK_PAUSE_US)));
        let is_full = has_alarm || wal.is_space_short();
        let segments_max =
            if is_full { SEGMENTS_PER_INTERVAL_MAX_FULL } else { SEGMENTS_PER_INTERVAL_MAX };
        let wal_bytes_max = segments_max * wal.segment_bytes();
        let is_wal_long = wal_bytes_max <= wal.size_bytes() - checkpoints.wal_size_bytes;
        // Unwritten pages must still fit when a nearly full disk fills up. From then on the alarm
        // bounds them, and applying must not wait for a checkpoint that may be waiting for space.
        let is_filling = wal.is_space_short() && !has_alarm && !proposals.is_alarm_pending();
        let disk_max = if is_filling { wal.segment_bytes() } else { u64::MAX };
        // A long entry may fill the interval by itself, which shows only at its end.
        let is_at_limit = !cx.engine.is_applying()
            && (memory_uses(cx).iter().any(|(used, max)| disk_max.min(*max) <= *used)
                || (share_max <= grown_bytes.max(cx.engine.interval_bytes())
                    && !has_alarm
                    && !proposals.is_alarm_pending()));
        let is_light =
            cx.engine.interval_is_long() && !long::is_quick(cx, checkpoints.began_us(cx));
        let is_due = (may_free_space || is_wal_long || is_at_limit || is_light) && may_propose;
        // Such a limit ends the interval even if applying then waits for the last checkpoint.
        if is_due && (is_at_limit || !checkpoints.is_under_way()) {
            proposals.propose_task(cx, &Command::Checkpoint);
        }
    }
}

/// Other groups make the WAL grow too. The few entries of a lightly used hosted group are cheaper to
/// write again than its pages, and those of all such groups take at most half of `share_max`.
fn has_entries_to_drop(
    config: &Config,
    engine: &Engine,
    share: &GroupShare,
    share_max: u64,
) -> bool {
    let bytes_min =
        if config.hosted.is_some() { share_max / 2 / share.writers().max(1) } else { 0 };
    bytes_min < engine.interval_bytes()
}

/// Whether this is a follower that has applied what it knows to be committed.
fn is_following(cx: &Context) -> bool {
    cx.stage() == Stage::Serving
        && !cx.is_leader()
        && cx.leader().is_some()
        && cx.apply.is_empty()
        && !cx.is_out_of_raft()
}

/// How near the next checkpoint is, in thousandths, if the leader's budgets are like this member's.
pub(super) fn used_permille(cx: &Context) -> u64 {
    let of_wal = (cx.engine.interval_bytes(), cx.share.wal_interval_bytes_max);
    let uses = memory_uses(cx).into_iter().chain([of_wal]);
    uses.map(|(used, max)| (used * 1_000 / max).min(1_000))
        .fold(cx.engine.interval_used_permille(), u64::max)
}

/// The bytes of the interval's dirty pages and of its entries, each with what the budget and the space
/// reserve allow.
#[inline]
fn memory_uses(cx: &Context) -> [(u64, u64); 2] {
    let dirty_bytes = cx.engine.store().dirty_pages() * PAGE_SIZE_BYTES as u64;
    let covered_bytes = match cx.engine.interval_tends_to_be_long() {
        true => cx.extension.covered_bytes(&cx.engine),
        false => u64::MAX,
    };
    [
        (dirty_bytes, cx.share.load_max.dirty_bytes.min(covered_bytes)),
        (cx.engine.interval_bytes(), cx.share.load_max.interval_bytes),
    ]
}
