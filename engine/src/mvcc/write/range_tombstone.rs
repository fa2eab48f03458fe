//! Deletes a large key range at once, because writing one tombstone per key would block other
//! writes.
//!
//! The range is cut out of the B+tree that holds each key's newest version, and kept as a separate
//! tree called a *range tombstone*. Reads at earlier revisions find the keys there
//! ([`crate::mvcc::read::keys_at`]). Compaction frees range tombstones in revision order, leaf by
//! leaf.
//!
//! Invariants:
//! - The deletion's watch events are not stored. They are derived from the range tombstone, one per
//!   deleted key in key order ([`crate::mvcc::read::event_cursor`]).
//! - No other change shares the deletion's revision, which is published in the slice that cuts the range.
//! - Whether a deletion uses a range tombstone depends only on the Raft log, so all replicas choose
//!   alike.
//!
//! Source: `docs/design/storage.md`.

use api::DeleteRangeRequest;

use crate::mvcc::read::range::upper_bound;
use crate::mvcc::trees::Trees;
use crate::page::limits::{CUT_HEIGHT_MAX, RANGE_TOMBSTONES_MAX};
use crate::page::map::PageError;
use crate::tree::{Tree, cut};

/// The keys that one large deletion removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RangeTombstone {
    /// The deletion's main revision.
    pub(crate) revision: i64,
    /// The keys with their last versions before the deletion; never empty.
    pub(crate) keys: Tree,
}

impl Trees {
    /// Whether a deletion outside a transaction uses a range tombstone as soon as its entry begins. One
    /// with `prev_kv` does not, because it must first read every key.
    pub(crate) fn uses_range_tombstone(
        &self,
        delete: &DeleteRangeRequest<'_>,
        keys_min: u32,
    ) -> Result<bool, PageError> {
        Ok(!delete.prev_kv && self.suits_range_tombstone(delete, keys_min)?)
    }

    /// Whether a deletion uses a range tombstone, given that it is its entry's last operation and only
    /// change. It must cover at least `keys_min` keys, and 0 disables range tombstones.
    pub(crate) fn suits_range_tombstone(
        &self,
        delete: &DeleteRangeRequest<'_>,
        keys_min: u32,
    ) -> Result<bool, PageError> {
        // A cut can add a level to the tree, so a tree that is already tall is not cut. Deleting leaf by
        // leaf merges pages instead.
        let is_full = self.range_tombstones.len() == RANGE_TOMBSTONES_MAX
            || CUT_HEIGHT_MAX <= self.keys.height.into();
        if keys_min == 0 || is_full || delete.range_end.is_empty() {
            return Ok(false);
        }
        let end = upper_bound(delete.key, delete.range_end);
        let keys = self.keys.weight_range(&self.store, delete.key, end.as_deref())?;
        Ok(u64::from(keys_min) <= keys)
    }

    /// Reads the pages that a range tombstone for `delete` needs.
    pub(crate) fn preflight_range_tombstone(
        &self,
        delete: &DeleteRangeRequest<'_>,
    ) -> Result<(), PageError> {
        let end = upper_bound(delete.key, delete.range_end);
        cut::preflight_cut(&self.keys, &self.store, delete.key, end.as_deref())
    }

    /// Deletes all keys in `[key, end)` as a revision of its own and returns how many were live. At
    /// least one must be.
    pub(crate) fn add_range_tombstone(
        &mut self,
        revision: i64,
        key: &[u8],
        end: Option<&[u8]>,
    ) -> Result<u32, PageError> {
        assert!(self.compact_revision < revision);
        assert!(self.range_tombstones.last().is_none_or(|last| last.revision < revision));
        let keys = cut::cut_range(&mut self.keys, &mut self.store, key, end)?;
        assert!(0 < keys.weight && self.range_tombstones.len() < RANGE_TOMBSTONES_MAX);
        self.last_deletion = revision;
        self.range_tombstones.push(RangeTombstone { revision, keys });
        Ok(u32::try_from(keys.weight).expect("fewer than 2^32 changes"))
    }

    /// The oldest range tombstone, if compaction is to remove it.
    pub(crate) fn compactable_range_tombstone(&self) -> Option<RangeTombstone> {
        self.range_tombstones
            .first()
            .copied()
            .filter(|oldest| oldest.revision < self.first_event_revision())
    }

    /// Whether `key` is live and its newest version names `lease`.
    ///
    /// A key that a range tombstone deleted stays on its lease's list of keys until compaction, so
    /// a listed key counts as attached only if it passes this check.
    pub(crate) fn is_leased_by(&self, lease: i64, key: &[u8]) -> Result<bool, PageError> {
        let content = self.live(key)?.and_then(|version| version.content);
        Ok(content.is_some_and(|content| content.lease == lease))
    }
}
