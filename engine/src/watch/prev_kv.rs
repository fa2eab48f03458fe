//! The keys whose events need the previous key-value. Reading a replaced value may cost a disk read, so
//! the store does it only for these.
//!
//! The store has its own reference to their ranges, because it also looks ahead for writes that are not
//! proposed yet. The registry notes its changes, and passes them on before the store uses that reference.
//!
//! Invariant: a store that has not been given the ranges takes every key as wanted.

use std::sync::Arc;

use super::index::{Index, SharedRange};

/// A store's reference to the ranges of the watchers that want `prev_kv`.
#[derive(Debug, Default)]
pub struct PrevKvKeys(Option<Arc<Index>>);

impl PrevKvKeys {
    #[inline]
    pub(crate) fn has(&self, key: &[u8]) -> bool {
        self.0.as_ref().is_none_or(|index| index.wants(key))
    }
}

/// A registry's ranges, and what it has yet to pass on to its store.
#[derive(Debug, Default)]
pub(super) struct PrevKvRanges {
    index: Arc<Index>,
    /// Each range, and whether a watcher of it came or went.
    pending: Vec<(SharedRange, bool)>,
}

impl PrevKvRanges {
    pub fn note(&mut self, range: &SharedRange, is_added: bool) {
        self.pending.push((range.clone(), is_added));
    }

    pub fn size_bytes(&self) -> usize {
        self.index.size_bytes()
    }

    /// Brings `keys` up to date. Returns whether they were not.
    #[inline]
    pub fn pass_on(&mut self, keys: &mut PrevKvKeys) -> bool {
        let is_ours = keys.0.as_ref().is_some_and(|index| Arc::ptr_eq(index, &self.index));
        let is_due = !is_ours || !self.pending.is_empty();
        if is_due {
            self.update(keys);
        }
        is_due
    }

    #[cold]
    fn update(&mut self, keys: &mut PrevKvKeys) {
        // Without the store's reference, the index is changed in place.
        keys.0 = None;
        for (range, is_added) in std::mem::take(&mut self.pending) {
            let index = Arc::make_mut(&mut self.index);
            match is_added {
                true => _ = index.add(&range, 0),
                false => index.remove_last(&range),
            }
            if index.is_empty() {
                *index = Index::default();
            }
        }
        keys.0 = Some(Arc::clone(&self.index));
    }
}
