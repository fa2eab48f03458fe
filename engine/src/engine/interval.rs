//! Decides where a checkpoint interval ends, and ends it.
//!
//! An interval has its *usual size* when its pages or its entries reach the limits of the group's first
//! entry. From cluster version 9 on it then continues as a *long interval*, for as long as most of its pages
//! are copies. Scattered puts thus change a leaf several times for each time that it is written.
//!
//! Three other ways to save those writes have higher costs:
//! - Keeping values of 256 bytes out of the leaves would cost each get a second descent and a second checksum,
//!   and compaction would list every value as garbage.
//! - A tree of recent updates in front of the keys would make each read search two trees. It would need as much
//!   memory for each page write that it saves.
//! - Early writes cannot replace the memory of a long interval. A leaf that has left memory is copied and
//!   written again at its next change, which is the cost to be saved.
//!
//! Invariant: the end of an interval depends only on the log.
//!
//! Source: `docs/format/cluster-version.md`.

use super::Engine;
use crate::feature::{Feature, Features};
use crate::limits::{
    LONG_INTERVAL_BYTES_FACTOR, LONG_INTERVAL_ENTRY_BYTES, LONG_INTERVAL_PAGES_FACTOR,
};
use crate::page::checkpoint::{CheckpointPlan, PageWrite};
use crate::system::{Genesis, GroupState};

/// The entries since the last interval ended.
#[derive(Debug, Default)]
pub(super) struct Interval {
    bytes: u64,
    entries: u64,
    /// One of them is a `Checkpoint`.
    pub is_end_requested: bool,
}

impl Interval {
    #[inline]
    pub fn on_entry(&mut self, entry: &[u8]) {
        self.bytes += entry.len() as u64;
        self.entries += 1;
    }
}

/// How much of each of two limits is used.
type Uses = [(u64, u64); 2];

#[inline]
fn is_any_reached(uses: Uses) -> bool {
    uses.iter().any(|(used, max)| max <= used)
}

fn most_permille(uses: &[(u64, u64)]) -> u64 {
    let permille = |(used, max): &(u64, u64)| used.saturating_mul(1_000).checked_div(*max);
    uses.iter().map(|it| permille(it).unwrap_or(1_000)).fold(0, u64::max).min(1_000)
}

impl Engine {
    /// Whether the interval has to end before the next entry is applied.
    #[inline]
    pub fn interval_is_full(&self) -> bool {
        let Some(genesis) = self.genesis.as_ref().filter(|_| self.long_entry.is_none()) else {
            return false;
        };
        self.interval.is_end_requested
            || is_any_reached(self.usual_uses(genesis))
                && (!self.interval_tends_to_be_long() || is_any_reached(self.long_uses(genesis)))
    }

    /// Whether the interval has a `Checkpoint` entry.
    pub fn is_interval_end_requested(&self) -> bool {
        self.interval.is_end_requested
    }

    /// Whether the interval has passed its usual size, and takes another entry.
    #[inline]
    pub fn interval_is_long(&self) -> bool {
        self.genesis.as_ref().is_some_and(|genesis| is_any_reached(self.usual_uses(genesis)))
            && self.is_idle()
    }

    /// Whether the interval would continue if it had its usual size now.
    #[inline]
    pub fn interval_tends_to_be_long(&self) -> bool {
        let (new, copied) = self.new_and_copied_pages();
        self.cluster_version.has(Feature::LongIntervals) && new < copied
    }

    /// The dirty pages of an interval of the usual size.
    pub fn usual_interval_pages(&self) -> u64 {
        self.genesis.map_or(1, |genesis| genesis.interval_pages_max.max(1).into())
    }

    /// The bytes of the entries in the current checkpoint interval.
    pub fn interval_bytes(&self) -> u64 {
        self.interval.bytes
    }

    /// How full the checkpoint interval is, in thousandths.
    pub fn interval_used_permille(&self) -> u64 {
        let Some(genesis) = &self.genesis else { return 0 };
        let usual = most_permille(&self.usual_uses(genesis));
        if !self.interval_tends_to_be_long() {
            return usual;
        }
        let ending = usual.min(most_permille(&[self.new_and_copied_pages()]));
        ending.max(most_permille(&self.long_uses(genesis)))
    }

    #[inline]
    fn new_and_copied_pages(&self) -> (u64, u64) {
        let store = &self.trees.store;
        (store.dirty_pages().saturating_sub(store.copied_pages()), store.copied_pages())
    }

    #[inline]
    fn usual_uses(&self, genesis: &Genesis) -> Uses {
        [
            (self.interval.bytes, genesis.interval_bytes_max),
            (self.trees.store.dirty_pages(), genesis.interval_pages_max.into()),
        ]
    }

    #[inline]
    fn long_uses(&self, genesis: &Genesis) -> Uses {
        let [(bytes, bytes_max), (pages, pages_max)] = self.usual_uses(genesis);
        let log_bytes = bytes + LONG_INTERVAL_ENTRY_BYTES * self.interval.entries;
        [
            (log_bytes, bytes_max.saturating_mul(LONG_INTERVAL_BYTES_FACTOR)),
            (pages, pages_max * LONG_INTERVAL_PAGES_FACTOR),
        ]
    }

    /// See [`Store::write_early`](crate::page::store::Store::write_early).
    pub fn write_early(&mut self, pages_max: u64) -> Vec<PageWrite> {
        // An open edge relies on its leaf being in memory.
        self.trees.close_history();
        self.trees.store.write_early(pages_max)
    }

    /// Whether the interval may end: no entry is in progress and the previous checkpoint is
    /// durable.
    pub fn may_end_interval(&self) -> bool {
        self.long_entry.is_none() && self.trees.store.may_end_interval()
    }

    /// Whether no entry is in progress and the interval need not end.
    pub fn is_idle(&self) -> bool {
        self.long_entry.is_none() && !self.interval_is_full()
    }

    /// Ends the interval. Entries may be applied at once, while [`Engine::seal_some`] builds its plan.
    /// Panics unless [`Engine::may_end_interval`] and the writers are [saved](Engine::save_writers).
    pub fn freeze_interval(&mut self) {
        assert!(self.may_end_interval() && !self.writers.is_unsaved());
        let state = GroupState {
            revision: self.revision,
            compact_revision: self.compact_revision(),
            compact_mark: self.trees.compact_mark,
            applied_term: self.applied_term,
            genesis: self.genesis,
            cluster_version: self.cluster_version,
            lease_clock_ms: self.lease_clock_ms,
            history_ids: self.history_ids.clone(),
            packing: self.trees.packing,
            sweeps: self.trees.sweeps,
            dropped_revision: self.trees.dropped_revision,
            login_key: self.login_key,
            required_raise: self.required_raise,
            range_tombstones: self
                .trees
                .range_tombstones
                .iter()
                .map(|tombstone| tombstone.revision)
                .collect(),
        };
        self.trees.freeze_interval(self.applied_index, &state.encode());
        self.interval = Interval::default();
    }

    /// Continues to seal the interval that has ended, for about `units_max` work units. The last call
    /// returns what to write. An entry may be in progress.
    pub fn seal_some(&mut self, units_max: u32) -> Option<CheckpointPlan> {
        self.trees.seal_some(units_max)
    }

    /// Ends and seals the interval in one call, in a store whose pages this process has just written.
    pub fn end_interval(&mut self) -> CheckpointPlan {
        self.save_writers().expect("the pages are intact");
        self.freeze_interval();
        self.seal_some(u32::MAX).expect("no file has this many pages")
    }

    /// Records that the checkpoint of `interval` is durable, including its meta page.
    pub fn checkpoint_durable(&mut self, interval: u64) {
        self.trees.store.checkpoint_durable(interval);
    }
}
