//! Sums the sizes of keys by prefix, and keeps the largest prefixes and keys.
//!
//! Keys arrive in order, so a prefix is complete as soon as a key lacks it. The results are therefore
//! exact, although only the open prefixes and the largest finished ones are kept.
//!
//! Invariant: a prefix ranks above all prefixes below it, so the parent of a listed prefix is listed.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::AddAssign;

/// A listed key is cut to this size. A prefix that is longer than this is not listed.
pub const KEY_BYTES_MAX: usize = 1024;

/// How the keys under a prefix are divided, as paths are into directories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Levels {
    /// What all the keys begin with.
    pub prefix: Vec<u8>,
    /// The byte that ends a level.
    pub separator: u8,
    /// The most levels below `prefix`.
    pub depth: usize,
}

impl Levels {
    /// The end of the level of `key` that begins at `start`. A level has at least one byte before its
    /// separator, so the first level of `/a/b` is `/a/`.
    #[inline]
    pub fn level_end(&self, key: &[u8], start: usize) -> Option<usize> {
        let rest = key.get(start + 1..key.len().min(KEY_BYTES_MAX))?;
        Some(start + 2 + rest.iter().position(|byte| *byte == self.separator)?)
    }
}

/// The sums for a set of keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    /// The number of live keys.
    pub keys: u64,
    /// The live keys and their values.
    pub live_bytes: u64,
    /// The number of old versions.
    pub old_versions: u64,
    /// The keys and values of the old versions.
    pub history_bytes: u64,
}

impl AddAssign for Sizes {
    fn add_assign(&mut self, other: Sizes) {
        self.keys += other.keys;
        self.live_bytes += other.live_bytes;
        self.old_versions += other.old_versions;
        self.history_bytes += other.history_bytes;
    }
}

/// The sums for one prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrefixUsage {
    /// The prefix, which ends with the separator.
    pub prefix: Vec<u8>,
    /// Its level, from 1.
    pub depth: usize,
    /// The sums of its keys.
    pub sizes: Sizes,
}

/// The sums for one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyUsage {
    /// At most [`KEY_BYTES_MAX`] bytes of the key.
    pub key: Vec<u8>,
    /// Whether the key is longer.
    pub is_truncated: bool,
    /// The sums of its versions.
    pub sizes: Sizes,
    /// The number of puts since it was created, or 0 if it is deleted.
    pub version: i64,
}

/// The result of a measurement. Among equals, the smaller key or prefix ranks higher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The revision that was measured.
    pub revision: i64,
    /// The compact revision, or 0.
    pub compact_revision: i64,
    /// The sums of all keys.
    pub total: Sizes,
    /// The largest prefixes, in key order.
    pub prefixes: Vec<PrefixUsage>,
    /// The number of other prefixes.
    pub omitted_prefixes: u64,
    /// The live keys with the most live bytes, largest first.
    pub largest_keys: Vec<KeyUsage>,
    /// The keys with the most old versions, and then the highest version.
    pub rewritten_keys: Vec<KeyUsage>,
}

#[derive(Clone, Debug)]
pub(super) struct Tally {
    levels: Levels,
    total: Sizes,
    /// The deepest prefix of the last key.
    path: Vec<u8>,
    /// The length of each prefix of `path`, with the sums that have not reached its parent.
    open: Vec<(usize, Sizes)>,
    prefixes: Ranking<(u64, Reverse<usize>), PrefixUsage>,
    largest: Ranking<u64, KeyUsage>,
    rewritten: Ranking<(u64, i64), KeyUsage>,
}

impl Tally {
    pub fn new(levels: Levels, prefixes_max: usize, keys_max: usize) -> Tally {
        Tally {
            levels,
            total: Sizes::default(),
            path: Vec::new(),
            open: Vec::new(),
            prefixes: Ranking::new(prefixes_max),
            largest: Ranking::new(keys_max),
            rewritten: Ranking::new(keys_max),
        }
    }

    /// Adds a key, which must follow all earlier ones.
    pub fn add(&mut self, key: &[u8], sizes: Sizes, version: i64) {
        if sizes == Sizes::default() {
            return;
        }
        while self.open.last().is_some_and(|(end, _)| !key.starts_with(&self.path[..*end])) {
            self.close();
        }
        while self.open.len() < self.levels.depth {
            let start = self.open.last().map_or(self.levels.prefix.len(), |(end, _)| *end);
            let Some(end) = self.levels.level_end(key, start) else { break };
            self.path.clear();
            self.path.extend_from_slice(&key[..end]);
            self.open.push((end, Sizes::default()));
        }
        *self.innermost() += sizes;
        let listed = || {
            let kept = &key[..key.len().min(KEY_BYTES_MAX)];
            KeyUsage { key: kept.to_vec(), is_truncated: kept.len() < key.len(), sizes, version }
        };
        if 0 < sizes.keys {
            self.largest.offer(sizes.live_bytes, listed);
        }
        if 0 < sizes.old_versions || 1 < version {
            self.rewritten.offer((sizes.old_versions, version), listed);
        }
    }

    fn innermost(&mut self) -> &mut Sizes {
        self.open.last_mut().map_or(&mut self.total, |(_, sizes)| sizes)
    }

    /// Completes the deepest open prefix.
    fn close(&mut self) {
        let depth = self.open.len();
        let (end, sizes) = self.open.pop().expect("the caller checked");
        *self.innermost() += sizes;
        let rank = (sizes.live_bytes + sizes.history_bytes, Reverse(depth));
        self.prefixes.offer(rank, || PrefixUsage {
            prefix: self.path[..end].to_vec(),
            depth,
            sizes,
        });
    }

    pub fn finish(&mut self, revision: i64, compact_revision: i64) -> Usage {
        while !self.open.is_empty() {
            self.close();
        }
        let mut prefixes = self.prefixes.take();
        prefixes.sort_unstable_by(|one, other| one.prefix.cmp(&other.prefix));
        Usage {
            revision,
            compact_revision,
            total: self.total,
            omitted_prefixes: self.prefixes.offered - prefixes.len() as u64,
            prefixes,
            largest_keys: self.largest.take(),
            rewritten_keys: self.rewritten.take(),
        }
    }
}

/// The items with the highest ranks. Among equals, the earlier one stays.
#[derive(Clone, Debug)]
struct Ranking<R, T> {
    items: BTreeMap<(R, Reverse<u64>), T>,
    items_max: usize,
    offered: u64,
}

impl<R: Ord, T> Ranking<R, T> {
    fn new(items_max: usize) -> Ranking<R, T> {
        Ranking { items: BTreeMap::new(), items_max, offered: 0 }
    }

    fn offer(&mut self, rank: R, item: impl FnOnce() -> T) {
        self.offered += 1;
        if self.items.len() == self.items_max {
            match self.items.first_entry() {
                Some(lowest) if lowest.key().0 < rank => lowest.remove(),
                _ => return,
            };
        }
        self.items.insert((rank, Reverse(self.offered)), item());
    }

    /// Removes the items, highest first.
    fn take(&mut self) -> Vec<T> {
        std::mem::take(&mut self.items).into_values().rev().collect()
    }
}
