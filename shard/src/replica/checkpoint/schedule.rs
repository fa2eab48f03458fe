//! Gathers the facts by which `due.rs` decides on an early checkpoint, and proposes it.

use engine::command;
use engine::engine::Engine;
use engine::page::map::PAGE_SIZE_BYTES;
use engine::wal::limits::SEGMENTS_MAX;

use super::due::{Facts, Limit, Limits, Reason, Role, due};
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
        checkpoints: &Checkpoints,
        proposals: &mut Proposals,
        wal: &GroupWal<'_>,
    ) {
        if self.interval_start.0 != checkpoints.ended_us {
            self.interval_start = (checkpoints.ended_us, wal.size_bytes());
        }
        cx.share.wal_interval_bytes_max = wal.interval_bytes_max();
        if proposals.is_task_pending() || cx.engine.interval_is_full() {
            return;
        }
        let has_alarm = has_any_alarm(&cx.engine);
        let is_alarmed = has_alarm || proposals.is_alarm_pending();
        let role = match cx.is_settled_leader() {
            true => Role::Leader,
            false if is_following(cx) && !is_alarmed => Role::Follower,
            false => return,
        };
        let now_us = cx.step.now_us();
        let is_after = |pause_us| self.checkpoint_us + pause_us <= now_us;
        let segments_max = match has_alarm || wal.is_space_short() {
            true => SEGMENTS_PER_INTERVAL_MAX_FULL,
            false => SEGMENTS_PER_INTERVAL_MAX,
        };
        let is_long = cx.engine.interval_is_long();
        let wal_growth = self.wal_growth(cx, wal);
        let facts = Facts {
            role,
            is_under_way: checkpoints.is_under_way(),
            is_applying: cx.engine.is_applying(),
            limits: limits(cx, wal, wal_growth, is_alarmed),
            segments: Limit {
                reason: Reason::Wal,
                used: wal.size_bytes() - checkpoints.wal_size_bytes,
                allowed: segments_max * wal.segment_bytes(),
            },
            wal_growth,
            is_long,
            is_light: is_long && !long::is_quick(cx, checkpoints.began_us(cx)),
            is_space_short: wal.is_space_short(),
            is_newly_idle: !self.is_settled() && self.is_idle(now_us),
            returns_space: !self.is_settled()
                && ((has_alarm && is_after(IDLE_US))
                    || (0 < self.shrunk_checkpoints && is_after(SHRUNK_PAUSE_US))),
        };
        if let Some(reason) = due(&facts) {
            proposals.propose_checkpoint(cx, reason);
        }
    }

    /// The growth of the WAL in this interval, if a checkpoint of this group would free it.
    #[inline]
    fn wal_growth(&self, cx: &Context, wal: &GroupWal<'_>) -> Limit {
        let allowed = wal.interval_bytes_max();
        let counts = has_entries_to_drop(&cx.config, &cx.engine, &cx.share, allowed);
        let used = if counts { wal.size_bytes() - self.interval_start.1 } else { 0 };
        Limit { reason: Reason::Wal, used, allowed }
    }
}

/// `is_alarmed` says that an alarm is raised or proposed. It then bounds the unwritten pages, and applying
/// must not wait for a checkpoint that may be waiting for space.
#[inline]
fn limits(cx: &Context, wal: &GroupWal<'_>, wal_growth: Limit, is_alarmed: bool) -> Limits {
    let dirty_bytes = cx.engine.store().dirty_pages() * PAGE_SIZE_BYTES as u64;
    let entry_bytes = cx.engine.interval_bytes();
    let limit_if = |applies, reason, used, allowed| Limit {
        reason,
        used,
        allowed: if applies { allowed } else { u64::MAX },
    };
    let covered_bytes = cx.extension.covered_bytes(&cx.engine);
    let is_filling = wal.is_space_short() && !is_alarmed;
    [
        limit_if(true, Reason::Memory, dirty_bytes, cx.share.load_max.dirty_bytes),
        limit_if(true, Reason::Memory, entry_bytes, cx.share.load_max.interval_bytes),
        limit_if(
            cx.engine.interval_tends_to_be_long(),
            Reason::DiskSpace,
            dirty_bytes,
            covered_bytes,
        ),
        // Unwritten pages must still fit when a nearly full disk fills up.
        limit_if(is_filling, Reason::DiskSpace, dirty_bytes.max(entry_bytes), wal.segment_bytes()),
        limit_if(!is_alarmed, Reason::Wal, wal_growth.used.max(entry_bytes), wal_growth.allowed),
    ]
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
