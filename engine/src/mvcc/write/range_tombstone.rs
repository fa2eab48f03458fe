//! Deletions of many keys at once: they take a tree away instead of writing a tombstone for each key.
//!
//! A deletion of a million keys is one entry of the log, behind which all other writes wait. So the
//! range is cut out of the keys tree, whole, as the *buried* tree of its revision: its entries are
//! the versions that were newest when they were deleted. Reads before that revision look there first
//! ([`crate::mvcc::read::keys_at`]), and the events of that revision are read off it, one for each live entry in
//! key order ([`crate::mvcc::read::event_cursor`]). Compaction takes it away leaf by leaf.
//! Invariants: a buried tree's revision has no other events, and history none of them; buried trees
//! stand in the order of their revisions; whether a deletion buries depends on the log alone. A key's
//! attachment to its lease outlives its burial: it counts only while the key's newest version names
//! the lease.
//! Source: `docs/decisions/2026-12-18-deletions-bury-trees.md`.

use api::DeleteRangeRequest;

use crate::lease;
use crate::limits::COMPACT_STEP_PAGES_MAX;
use crate::mvcc::read::range::upper_bound;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Position, Version};
use crate::page::limits::{CUT_HEIGHT_MAX, RANGE_TOMBSTONES_MAX};
use crate::page::map::{Corruption, PageMap};
use crate::tree::Tree;

/// What one deletion took away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RangeTombstone {
    /// The deletion's main revision.
    pub(crate) revision: i64,
    /// Keys and their newest versions before it; never empty.
    pub(crate) keys: Tree,
}

/// What taking a buried entry away leaves to be done.
type LeasedKey = (i64, Vec<u8>);

impl<M: PageMap> Trees<M> {
    /// Whether a deletion by itself buries its keys: it takes `keys_min` or more, which is not 0, and
    /// does not show them, for which each has to be looked at.
    pub(crate) fn uses_range_tombstone(
        &self,
        delete: &DeleteRangeRequest<'_>,
        keys_min: u32,
    ) -> Result<bool, Corruption> {
        // Who goes leaf by leaf joins pages instead of leaving low ones.
        let is_full = self.range_tombstones.len() == RANGE_TOMBSTONES_MAX
            || CUT_HEIGHT_MAX <= self.keys.height.into();
        if keys_min == 0 || is_full || delete.prev_kv || delete.range_end.is_empty() {
            return Ok(false);
        }
        let end = upper_bound(delete.key, delete.range_end);
        let keys = self.keys.weight_range(&self.store, delete.key, end.as_deref())?;
        Ok(u64::from(keys_min) <= keys)
    }

    /// Deletes all keys of `[key, end)`, of which some are live, in a revision of their own; returns
    /// how many were.
    pub(crate) fn add_range_tombstone(
        &mut self,
        revision: i64,
        key: &[u8],
        end: Option<&[u8]>,
    ) -> Result<u32, Corruption> {
        assert!(self.compact_revision < revision);
        assert!(self.range_tombstones.last().is_none_or(|last| last.revision < revision));
        let keys = self.keys.cut_range(&mut self.store, key, end)?;
        assert!(0 < keys.weight && self.range_tombstones.len() < RANGE_TOMBSTONES_MAX);
        self.range_tombstones.push(RangeTombstone { revision, keys });
        Ok(u32::try_from(keys.weight).expect("fewer than 2^32 changes"))
    }

    /// The oldest buried tree, if compaction may take it away.
    pub(crate) fn compactable_range_tombstone(&self) -> Option<RangeTombstone> {
        self.range_tombstones
            .first()
            .copied()
            .filter(|oldest| oldest.revision < self.compact_revision)
    }

    /// Takes some leaves of the oldest buried tree away; returns where what is left begins, after
    /// `mark`, which counts the entries that went before.
    pub(crate) fn compact_range_tombstone(
        &mut self,
        mark: Position,
    ) -> Result<Position, Corruption> {
        let RangeTombstone { revision, keys: mut tree } =
            self.compactable_range_tombstone().expect("the caller saw it");
        assert!(mark.main == revision);
        let (mut runs, mut leased) = (Vec::new(), Vec::<LeasedKey>::new());
        let mut on_entry = |key: &[u8], value: &[u8]| {
            let version = Version::decode(value);
            runs.extend(version.run());
            leased.extend(leased_key(key, &version));
        };
        let leaves_max = COMPACT_STEP_PAGES_MAX;
        let gone = tree.take_leaves(&mut self.store, leaves_max, &mut on_entry)?;
        runs.iter().for_each(|run| self.store.free_run(run));
        for (id, key) in leased {
            if !self.is_leased_by(id, &key)? {
                lease::detach_if_attached(&mut self.store, &mut self.system, id, &key)?;
            }
        }
        if tree.height == 0 {
            self.range_tombstones.remove(0);
            return Ok(Position::first_of(revision + 1));
        }
        self.range_tombstones[0].keys = tree;
        let gone = u32::try_from(gone).expect("a step takes few entries");
        let sub = mark.sub.checked_add(gone).expect("fewer than 2^32 entries");
        Ok(Position { main: revision, sub })
    }

    /// Reads what the next [`Trees::dismantle`] may read.
    pub(crate) fn preflight_compact_range_tombstone(&self) -> Result<(), Corruption> {
        let oldest = self.compactable_range_tombstone().expect("the caller saw it");
        let mut leased = Vec::<LeasedKey>::new();
        let mut on_entry =
            |key: &[u8], value: &[u8]| leased.extend(leased_key(key, &Version::decode(value)));
        oldest.keys.preflight_take_leaves(&self.store, COMPACT_STEP_PAGES_MAX, &mut on_entry)?;
        for (id, key) in leased {
            self.keys.get(&self.store, &key)?;
            lease::preflight(&self.store, &self.system, id, &key)?;
        }
        Ok(())
    }

    /// Whether a key's newest version names a lease that it is, or was, attached to.
    pub(crate) fn is_leased_by(&self, lease: i64, key: &[u8]) -> Result<bool, Corruption> {
        let content = self.live(key)?.and_then(|version| version.content);
        Ok(content.is_some_and(|content| content.lease == lease))
    }
}

fn leased_key(key: &[u8], version: &Version<'_>) -> Option<LeasedKey> {
    let lease = version.content?.lease;
    (lease != 0).then(|| (lease, key.to_vec()))
}
