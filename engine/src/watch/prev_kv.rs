//! The keys whose events need the previous key-value. Reading a replaced value may cost a disk read, so
//! the store does it only for these.
//!
//! The store has its own copy of their ranges, because it also looks ahead for writes that are not
//! proposed yet. The registry notes its changes, and passes them on before the store uses that copy.
//!
//! Invariant: a store that has not been given the ranges takes every key as wanted.

use api::KeyRange;

use super::index::Index;

/// A store's copy of the ranges of the watchers that want `prev_kv`.
#[derive(Debug, Default)]
pub struct PrevKvKeys(Option<Box<Index>>);

impl PrevKvKeys {
    #[inline]
    pub(crate) fn has(&self, key: &[u8]) -> bool {
        self.0.as_ref().is_none_or(|index| index.wants(key))
    }
}

/// What a registry has yet to pass on to its store.
#[derive(Clone, Debug, Default)]
pub(super) struct PrevKvChanges {
    /// Each range, and whether a watcher of it came or went. `None` until a store has had all ranges.
    pending: Option<Vec<(KeyRange, bool)>>,
    /// The memory of the store's copy.
    copy_size_bytes: usize,
}

impl PrevKvChanges {
    pub fn note(&mut self, (key, range_end): (&[u8], &[u8]), is_added: bool) {
        if let Some(pending) = &mut self.pending {
            pending.push(((key.to_vec(), range_end.to_vec()), is_added));
        }
    }

    pub fn copy_size_bytes(&self) -> usize {
        self.copy_size_bytes
    }

    #[inline]
    pub fn are_passed_on(&self, keys: &PrevKvKeys) -> bool {
        keys.0.is_some() && self.pending.as_ref().is_some_and(Vec::is_empty)
    }

    /// Brings `keys` up to date. `all` has a range for each watcher, in case the store or the registry is new.
    #[cold]
    pub fn pass_on<'r>(
        &mut self,
        keys: &mut PrevKvKeys,
        all: impl Iterator<Item = (&'r [u8], &'r [u8])>,
    ) {
        let index = match (self.pending.replace(Vec::new()), &mut keys.0) {
            (Some(pending), Some(index)) => {
                for ((key, range_end), is_added) in pending {
                    match is_added {
                        true => _ = index.add(&key, &range_end, 0),
                        false => index.remove_last(&key, &range_end),
                    }
                }
                if index.is_empty() {
                    index.clear();
                }
                index
            }
            (_, stale) => {
                let index = stale.insert(Box::default());
                all.for_each(|(key, range_end)| _ = index.add(key, range_end, 0));
                index
            }
        };
        self.copy_size_bytes = index.size_bytes();
    }
}
