//! A range of keys that owns its bounds.

use crate::mvcc::trees::Trees;
use crate::page::map::PageError;
use crate::tree::Summary;

/// The keys in `[start, end)`. An end of `None` is unbounded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) start: Vec<u8>,
    pub(super) end: Option<Vec<u8>>,
}

impl Span {
    pub(super) fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }

    #[inline]
    pub(super) fn has(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.end.as_deref().is_none_or(|end| key < end)
    }

    pub(super) fn contains(&self, inner: &Span) -> bool {
        let ends_within = |end| inner.end.as_ref().is_some_and(|inner_end| inner_end <= end);
        self.start <= inner.start && self.end.as_ref().is_none_or(ends_within)
    }

    /// The bytes of the bounds.
    pub(super) fn size_bytes(&self) -> usize {
        self.start.len() + self.end.as_ref().map_or(0, Vec::len)
    }

    /// The totals of its entries in the trees that hold the keys of `revision`.
    pub(super) fn summary(&self, trees: &Trees, revision: i64) -> Result<Summary, PageError> {
        let mut sum = Summary::default();
        for tree in trees.key_trees(revision) {
            sum.add(tree.range_summary(&trees.store, &self.start, self.end.as_deref())?);
        }
        Ok(sum)
    }
}
