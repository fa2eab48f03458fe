//! Gathers the facts by which `due.rs` decides on an early checkpoint, and proposes it.

use engine::command;
use engine::engine::Engine;
use engine::page::map::PAGE_SIZE_BYTES;
use engine::wal::limits::SEGMENTS_MAX;

use super::Checkpoints;
use super::shrinkage::Shrinkage;
use crate::config::Config;
use crate::memory::GroupShare;
use crate::replica::disk::due::{Facts, Limit, Limits, Reason, Role, due};
use crate::replica::disk::long_interval;
use crate::replica::state::context::{Context, Stage};
use crate::replica::write::propose::Proposals;
use crate::replica::write::quota::has_any_alarm;
use crate::wal::GroupWal;

/// A store is idle when nothing has changed it for this long.
const IDLE_US: u64 = 1_000_000;
/// Its checkpoint also waits for this part of the time that the disk would need for it.
const IDLE_WRITING_SHARE: u64 = 10;
/// One checkpoint has the last changes. After two more, neither meta page refers to the pages that they
/// freed, and their entries have left the log.
const SETTLING_CHECKPOINTS: u32 = 3;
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
    checkpoints: u32,
    shrinkage: Option<Shrinkage>,
    /// The checkpoints that are still due because the store has shrunk.
    shrunk_checkpoints: u32,
    /// When the last checkpoint entry was applied.
    checkpoint_us: u64,
    /// When the last interval ended, and the size of the WAL at that time.
    interval_start: (u64, u64),
}

impl Schedule {
    /// A hosted group takes no checkpoint merely because it has started, since a member has thousands.
    pub fn new(config: &Config) -> Schedule {
        let checkpoints = if config.hosted.is_some() { SETTLING_CHECKPOINTS } else { 0 };
        Schedule { checkpoints, ..Schedule::default() }
    }

    pub fn on_serving(&mut self, config: &Config, now_us: u64) {
        if config.hosted.is_none() {
            self.on_change(now_us);
        }
    }

    /// Records an entry that is being applied. Checkpoints and lease time are no changes.
    #[inline]
    pub fn on_entry(&mut self, entry: &[u8], now_us: u64) {
        if command::is_checkpoint(entry) {
            self.checkpoints = self.checkpoints.saturating_add(1);
            self.shrunk_checkpoints = self.shrunk_checkpoints.saturating_sub(1);
            self.checkpoint_us = now_us;
        } else if !command::is_lease_time(entry) {
            self.on_change(now_us);
        }
    }

    #[inline]
    fn on_change(&mut self, now_us: u64) {
        (self.active_us, self.checkpoints) = (now_us, 0);
    }

    pub fn is_idle(&self, now_us: u64) -> bool {
        self.active_us + IDLE_US <= now_us
    }

    /// Whether the store has had all its checkpoints since the last change.
    pub(super) fn is_settled(&self) -> bool {
        SETTLING_CHECKPOINTS <= self.checkpoints
    }

    /// Takes a sample of the store's size.
    pub fn observe(&mut self, engine: &Engine, now_us: u64) {
        let shrinkage = self.shrinkage.get_or_insert(Shrinkage::of_file(engine.db_size_bytes()));
        if shrinkage.observe(engine.in_use_size_bytes(), now_us) && !self.is_settled() {
            self.shrunk_checkpoints = SETTLING_CHECKPOINTS;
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
        self.follow_interval(checkpoints, wal);
        if proposals.is_task_pending() || cx.engine.interval_is_full() {
            return;
        }
        let is_alarmed = has_any_alarm(&cx.engine) || proposals.is_alarm_pending();
        let role = match cx.is_settled_leader() {
            true => Role::Leader,
            false if is_following(cx) && !is_alarmed => Role::Follower,
            false => return,
        };
        let (is_long, began_us) = (cx.engine.interval_is_long(), checkpoints.began_us(cx));
        let covered_bytes = cx.extension.covered_bytes(&cx.engine);
        let facts = Facts {
            role,
            is_under_way: checkpoints.is_under_way(),
            is_applying: cx.engine.is_applying(),
            limits: self.limits(cx, wal, covered_bytes, is_alarmed),
            segments: self.segments(cx, wal),
            wal_growth: self.wal_growth(cx, wal),
            is_long,
            is_light: is_long && long_interval::is_light(cx, began_us),
            is_space_short: wal.is_space_short(),
            is_newly_idle: self.checkpoints == 0 && self.has_rested(cx),
            returns_space: self.returns_space(cx, began_us, wal),
        };
        if let Some(reason) = due(&facts) {
            proposals.propose_checkpoint(cx, reason);
        }
    }

    /// How near the next checkpoint is, in thousandths. A follower takes the leader's limits to be like its own.
    pub fn used_permille(
        &mut self,
        cx: &Context,
        checkpoints: &Checkpoints,
        proposals: &Proposals,
        wal: &GroupWal<'_>,
    ) -> u64 {
        self.follow_interval(checkpoints, wal);
        let is_alarmed = has_any_alarm(&cx.engine) || proposals.is_alarm_pending();
        let covered_bytes = long_interval::expected_cover_bytes(cx, checkpoints.began_us(cx));
        let limits = self.limits(cx, wal, covered_bytes, is_alarmed);
        // A follower that has ended the last interval will probably end this one at the same size.
        let of_follower =
            proposals.has_follower_checkpoint_from(checkpoints.ended_index).then(|| Limit {
                reason: Reason::Wal,
                used: cx.engine.interval_bytes(),
                allowed: checkpoints.ended_bytes,
            });
        (limits.into_iter().chain([self.segments(cx, wal)]).chain(of_follower))
            .map(|Limit { used, allowed, .. }| (used * 1_000 / allowed.max(1)).min(1_000))
            .fold(cx.engine.interval_used_permille(), u64::max)
    }

    #[inline]
    fn follow_interval(&mut self, checkpoints: &Checkpoints, wal: &GroupWal<'_>) {
        if self.interval_start.0 != checkpoints.ended_us {
            self.interval_start = (checkpoints.ended_us, wal.size_bytes());
        }
    }

    /// Whether the store is idle. On a slow disk, a pause that is short beside its checkpoint does not count.
    #[inline]
    fn has_rested(&self, cx: &Context) -> bool {
        self.is_idle(
            cx.step.now_us().saturating_sub(long_interval::writing_us(cx) / IDLE_WRITING_SHARE),
        )
    }

    /// Whether a further checkpoint would return space that is worth having.
    #[inline]
    fn returns_space(&self, cx: &Context, began_us: u64, wal: &GroupWal<'_>) -> bool {
        let (now_us, has_alarm) = (cx.step.now_us(), has_any_alarm(&cx.engine));
        if self.is_idle(now_us) {
            return 0 < self.checkpoints && !self.is_settled();
        }
        // Requests that are retried keep a full store from becoming idle.
        let has_shrunk = 0 < self.shrunk_checkpoints;
        self.checkpoint_us + IDLE_US <= now_us
            && (has_alarm
                || has_shrunk
                    && (wal.is_space_short() || !long_interval::strains_disk(cx, began_us)))
    }

    /// `is_alarmed` says that an alarm is raised or proposed. It then bounds the unwritten pages, and applying
    /// must not wait for a checkpoint that may be waiting for space.
    #[inline]
    fn limits(
        &self,
        cx: &Context,
        wal: &GroupWal<'_>,
        covered_bytes: u64,
        is_alarmed: bool,
    ) -> Limits {
        let dirty_bytes = cx.engine.store().dirty_pages() * PAGE_SIZE_BYTES as u64;
        let (entry_bytes, growth) = (cx.engine.interval_bytes(), self.wal_growth(cx, wal));
        let limit_if = |applies, reason, used, allowed| Limit {
            reason,
            used,
            allowed: if applies { allowed } else { u64::MAX },
        };
        let may_be_long = cx.engine.interval_tends_to_be_long();
        let is_filling = wal.is_space_short() && !is_alarmed;
        [
            limit_if(true, Reason::Memory, dirty_bytes, cx.share.load_max.dirty_bytes),
            limit_if(true, Reason::Memory, entry_bytes, cx.share.load_max.interval_bytes),
            limit_if(may_be_long, Reason::DiskSpace, dirty_bytes, covered_bytes),
            // Unwritten pages must still fit when a nearly full disk fills up.
            limit_if(
                is_filling,
                Reason::DiskSpace,
                dirty_bytes.max(entry_bytes),
                wal.segment_bytes(),
            ),
            limit_if(!is_alarmed, Reason::Wal, growth.used.max(entry_bytes), growth.allowed),
        ]
    }

    #[inline]
    fn segments(&self, cx: &Context, wal: &GroupWal<'_>) -> Limit {
        let (reason, count) = match has_any_alarm(&cx.engine) || wal.is_space_short() {
            true => (Reason::DiskSpace, SEGMENTS_PER_INTERVAL_MAX_FULL),
            false => (Reason::Wal, SEGMENTS_PER_INTERVAL_MAX),
        };
        let used = wal.size_bytes() - self.interval_start.1;
        Limit { reason, used, allowed: count * wal.segment_bytes() }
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
