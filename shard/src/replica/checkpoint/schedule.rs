//! Gathers the facts by which `disk/due.rs` decides on a checkpoint, and proposes it. No other code proposes
//! one.

use engine::command::{self, Operation};
use engine::engine::Engine;
use engine::page::map::PAGE_SIZE_BYTES;

use super::Checkpoints;
use super::shrinkage::Shrinkage;
use crate::config::Config;
use crate::effect::Effects;
use crate::replica::disk::due::{
    Facts, IDLE_US, Rest, Role, SETTLING_CHECKPOINTS, Usage, Wish, due,
};
use crate::replica::disk::ladder::has_any_alarm;
use crate::replica::state::context::{Context, Stage};
use crate::replica::write::propose::Proposals;
use crate::wal::GroupWal;

/// This many freed pages, 1 MiB, are worth the checkpoints that return them.
pub(crate) const FREED_PAGES_MIN: u64 = 256;
/// An interval has changed much if its pages or its entries have this size. That is about four times what the
/// smallest checkpoint writes.
const MUCH_BYTES: u64 = 256 << 10;
/// An entry counts as at least this much, because even a small one may have taken a block of the WAL for
/// itself. An interval of 256 small entries has thus changed much.
const ENTRY_BYTES_MIN: u64 = 1 << 10;

#[derive(Debug, Default)]
pub(crate) struct Schedule {
    /// When an entry last changed the store.
    active_us: u64,
    /// The checkpoint entries that were applied since then. Followers count them too, so that a new leader
    /// does not repeat the checkpoints of an idle store.
    checkpoints: u32,
    /// The size of the entries that have changed the store since the last checkpoint entry.
    changed_bytes: u64,
    /// The checkpoints that are still due because an interval has changed much.
    owed_checkpoints: u32,
    /// As in [`Rest`].
    has_freed_much: bool,
    shrinkage: Option<Shrinkage>,
    /// The checkpoints that are still due because the store has shrunk.
    shrunk_checkpoints: u32,
    /// When the last checkpoint entry was applied.
    checkpoint_us: u64,
    /// When the last interval ended, and the size of the WAL at that time.
    interval_ended_us: u64,
    wal_bytes_then: u64,
}

impl Schedule {
    /// A hosted group begins as settled, so that its start alone causes no checkpoint: a member may start
    /// thousands of them. In any group, the first change counts as having changed much. The checkpoint then
    /// follows after a short idle time, and the pages of a new or replayed store can soon leave memory.
    pub fn new(config: &Config) -> Schedule {
        let checkpoints = if config.hosted.is_some() { SETTLING_CHECKPOINTS } else { 0 };
        Schedule { checkpoints, changed_bytes: MUCH_BYTES, ..Schedule::default() }
    }

    /// The previous process may have left free pages and a long WAL. Unless the group is hosted, it therefore
    /// counts as having changed and freed much, and gets its three checkpoints after 1 s of idleness instead
    /// of 30 s.
    pub fn on_serving(&mut self, config: &Config, now_us: u64) {
        if config.hosted.is_none() {
            (self.active_us, self.checkpoints, self.has_freed_much) = (now_us, 0, true);
            self.owed_checkpoints = SETTLING_CHECKPOINTS;
        }
    }

    /// Records an entry that is being applied. A checkpoint entry does not count as a change of the store,
    /// and neither does a lease's tick, renewal or release. A store that gets only those stays idle.
    #[inline]
    pub fn on_entry(&mut self, entry: &[u8], now_us: u64) {
        if command::is_checkpoint(entry) {
            self.checkpoints = self.checkpoints.saturating_add(1);
            self.has_freed_much &= !self.is_settled();
            self.shrunk_checkpoints = self.shrunk_checkpoints.saturating_sub(1);
            self.owed_checkpoints = self.owed_checkpoints.saturating_sub(1);
            (self.checkpoint_us, self.changed_bytes) = (now_us, 0);
        } else if !command::is_lease_time(entry) {
            (self.active_us, self.checkpoints) = (now_us, 0);
            let is_compaction = command::operation(entry) == Some(Operation::CompactStep);
            self.has_freed_much |= is_compaction;
            self.changed_bytes += ENTRY_BYTES_MIN.max(entry.len() as u64);
            if is_compaction || MUCH_BYTES <= self.changed_bytes {
                self.owed_checkpoints = SETTLING_CHECKPOINTS;
            }
        }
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
        let has_shrunk = shrinkage.observe(engine.in_use_size_bytes(), now_us);
        if self.is_settled() {
            return;
        }
        if has_shrunk {
            self.shrunk_checkpoints = SETTLING_CHECKPOINTS;
        }
        let has_freed_much = has_shrunk || FREED_PAGES_MIN <= engine.store().pages_pending();
        self.has_freed_much |= has_freed_much;
        let dirty_bytes = engine.store().dirty_pages() * PAGE_SIZE_BYTES as u64;
        if self.checkpoints == 0 && (has_freed_much || MUCH_BYTES <= dirty_bytes) {
            self.owed_checkpoints = SETTLING_CHECKPOINTS;
        }
    }

    /// Proposes a checkpoint if one is due, and ends the step's wish for one.
    pub fn run(
        &mut self,
        cx: &mut Context,
        checkpoints: &mut Checkpoints,
        proposals: &mut Proposals,
        wal: &GroupWal<'_>,
        fx: &mut Effects,
    ) {
        let (wish, now_us) = (cx.checkpoint_wish.take(), cx.step.now_us());
        // A wish waits for the checkpoint in progress, which is therefore written faster.
        let is_under_way =
            if wish.is_some() { checkpoints.await_flight() } else { checkpoints.is_under_way() };
        let facts = Facts {
            wish,
            role: role_of(cx),
            is_task_pending: proposals.is_task_pending(),
            is_under_way,
            is_full: cx.engine.interval_is_full(),
            is_applying: cx.engine.is_applying(),
            is_long: cx.engine.interval_is_long(),
            usage: self.usage(cx, checkpoints, proposals, wal),
            load: cx.load(),
            rest: Rest {
                idle_us: now_us - self.active_us,
                checkpoints: self.checkpoints,
                since_checkpoint_us: now_us - self.checkpoint_us,
                has_changed_much: 0 < self.owed_checkpoints,
                has_freed_much: self.has_freed_much,
                has_shrunk: 0 < self.shrunk_checkpoints,
            },
        };
        let Some(reason) = due(&facts) else { return };
        if proposals.propose_checkpoint(cx, reason) && wish == Some(Wish::SeedLaggingMember) {
            fx.info("making a checkpoint to send to a member that lags", Vec::new());
        }
    }

    /// How near the next checkpoint is, in thousandths. A follower assumes that the leader has the same limits as it has.
    pub fn used_permille(
        &mut self,
        cx: &Context,
        checkpoints: &Checkpoints,
        proposals: &Proposals,
        wal: &GroupWal<'_>,
    ) -> u64 {
        let mut usage = self.usage(cx, checkpoints, proposals, wal);
        let expected_bytes = |_| cx.extension.expected_cover_bytes(&cx.engine, &cx.load());
        usage.covered_bytes = usage.covered_bytes.map(expected_bytes);
        // If a follower's proposal ended the last interval, that follower will probably end this one at the
        // same size. Count that size as a limit, so that the checkpoint in progress is written in time.
        if proposals.has_follower_checkpoint_from(checkpoints.ended_index) {
            usage.entry_bytes_max = usage.entry_bytes_max.min(checkpoints.ended_bytes);
        }
        usage.used_permille().max(cx.engine.interval_used_permille())
    }

    #[inline]
    fn usage(
        &mut self,
        cx: &Context,
        checkpoints: &Checkpoints,
        proposals: &Proposals,
        wal: &GroupWal<'_>,
    ) -> Usage {
        if self.interval_ended_us != checkpoints.ended_us {
            (self.interval_ended_us, self.wal_bytes_then) =
                (checkpoints.ended_us, wal.size_bytes());
        }
        let (engine, wal_bytes_max) = (&cx.engine, wal.interval_bytes_max());
        // A lightly used hosted group takes no checkpoint when other groups make the WAL grow, because
        // copying its few entries to a newer segment (`wal_release.rs`) is cheaper than writing its pages.
        // All such groups together may hold half of the allowed growth: with 100 groups and 200 MiB, 1 MiB
        // each.
        let rewritten_bytes_max = match cx.config.hosted {
            Some(_) => wal_bytes_max / 2 / cx.share.writers().max(1),
            None => 0,
        };
        // A lone member's small reserve must grow with the whole store, and not only with the interval,
        // because one entry can change all pages of the store.
        let needed_bytes = engine.in_use_size_bytes().max(engine.interval_bytes());
        let usual_bytes = cx.config.storage.space_reserve_bytes;
        Usage {
            dirty_bytes: engine.store().dirty_pages() * PAGE_SIZE_BYTES as u64,
            dirty_bytes_max: cx.share.load_max.dirty_bytes,
            entry_bytes: engine.interval_bytes(),
            entry_bytes_max: cx.share.load_max.interval_bytes,
            covered_bytes: engine
                .interval_tends_to_be_long()
                .then(|| cx.extension.covered_bytes(engine)),
            small_cover_bytes: cx.lone().cover(usual_bytes, cx.share.writers(), needed_bytes),
            wal_bytes: wal.size_bytes() - self.wal_bytes_then,
            wal_bytes_max,
            holds_wal: rewritten_bytes_max < engine.interval_bytes(),
            segment_bytes: wal.segment_bytes(),
            is_space_short: wal.is_space_short(),
            is_alarmed: has_any_alarm(engine) || proposals.is_alarm_pending(),
        }
    }
}

fn role_of(cx: &Context) -> Role {
    let is_following = || {
        cx.stage() == Stage::Serving
            && !cx.is_leader()
            && cx.leader().is_some()
            && cx.apply.is_empty()
            && !cx.is_out_of_raft()
    };
    if !cx.store.is_open() {
        Role::Other
    } else if cx.is_settled_leader() {
        Role::Leader
    } else if is_following() {
        Role::Follower
    } else {
        Role::Other
    }
}

/// On a leader, whether a follower needs a snapshot, and the log in memory does not reach back to the newest
/// checkpoint, or there is none.
pub(crate) fn lacks_checkpoint_for_follower(cx: &Context) -> bool {
    if cx.durable.can_seed_new_member() || cx.raft.configuration().members_count() <= 1 {
        return false;
    }
    let needed = cx.durable.log_dropped_to().max(1);
    cx.raft.status().peers.iter().any(|peer| peer.is_recently_active && peer.matched.0 < needed)
}
