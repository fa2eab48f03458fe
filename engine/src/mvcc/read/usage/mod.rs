//! Measures the keys under a prefix, and their history, in slices.
//!
//! The read visits the keys in order. For each it follows the undo records back to the compact
//! revision. An *old version* is a replaced value that a read at some uncompacted revision would
//! return, or a deletion after the compact revision. No value is read, only its size.
//!
//! Invariants:
//! - The result describes one revision, whatever is written between the slices.
//! - A slice can end, or miss a page, in the middle of a key's history.
//! - Memory depends on the limits in the options, not on the number of keys.

mod tally;

use api::Reject;
use tally::Tally;
pub use tally::{KEY_BYTES_MAX, KeyUsage, Levels, PrefixUsage, Sizes, Usage};
use xxhash_rust::xxh3::xxh3_64;

use super::ahead::KeysAhead;
use super::key_scan::ENTRIES_PER_UNIT;
use super::keys_at::KeysAt;
use crate::auth::Interval;
use crate::mvcc::budget::{Step, WorkBudget};
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Position, ValueRef, Version};
use crate::page::map::PageError;
use crate::tree::read_ahead::Scan;

/// How often a read begins again because a compaction has overtaken it, before it fails.
const RESTARTS_MAX: u32 = 3;

/// What to measure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsageOptions {
    /// The prefix, and how to divide its keys.
    pub levels: Levels,
    /// The parts of the prefix to count, in ascending order.
    pub intervals: Vec<Interval>,
    /// The most prefixes to list.
    pub prefixes_max: usize,
    /// The most keys in each list of keys.
    pub keys_max: usize,
}

/// A measurement in progress.
#[derive(Clone, Debug)]
pub struct UsageRead {
    options: UsageOptions,
    restarts: u32,
    /// The index of the interval that the scan is in.
    interval: usize,
    /// Where the scan continues: the start of the interval, or the last key with a zero byte added.
    from: Vec<u8>,
    walk: KeyWalk,
    tally: Tally,
    ahead: KeysAhead,
}

/// The count of one key's versions.
#[derive(Clone, Debug)]
struct KeyWalk {
    revision: i64,
    compact_revision: i64,
    key_bytes: u64,
    sizes: Sizes,
    version: i64,
    /// The events whose undo records have not been counted.
    unread: Vec<Position>,
}

impl UsageRead {
    pub(crate) fn new(options: UsageOptions, revision: i64, compact_revision: i64) -> UsageRead {
        let (sizes, unread) = (Sizes::default(), Vec::new());
        UsageRead {
            restarts: 0,
            interval: 0,
            from: options.intervals.first().map(|first| first.start.clone()).unwrap_or_default(),
            walk: KeyWalk { revision, compact_revision, key_bytes: 0, sizes, version: 0, unread },
            tally: Tally::new(options.levels.clone(), options.prefixes_max, options.keys_max),
            ahead: KeysAhead::default(),
            options,
        }
    }

    /// What is being measured.
    pub fn options(&self) -> &UsageOptions {
        &self.options
    }

    /// A number that changes when the read advances.
    pub fn place(&self) -> u64 {
        xxh3_64(&self.from) ^ self.walk.sizes.old_versions
    }

    /// One slice; `current` is the newest revision.
    pub(crate) fn step(
        &mut self,
        trees: &Trees,
        current: i64,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<Usage>, Reject>, PageError> {
        if self.walk.compact_revision != trees.compact_revision || current < self.walk.revision {
            if self.restarts == RESTARTS_MAX {
                return Ok(Err(Reject::Compacted));
            }
            let again = UsageRead::new(self.options.clone(), current, trees.compact_revision);
            *self = UsageRead { restarts: self.restarts + 1, ..again };
        }
        let pager = trees.store.pager();
        let is_done = pager.scanning(|| self.scan(trees, budget));
        if is_done == Ok(true) {
            let usage = self.tally.finish(self.walk.revision, self.walk.compact_revision.max(0));
            return Ok(Ok(Step::Done(usage)));
        }
        if let Some(interval) = self.options.intervals.get(self.interval)
            && pager.may_miss()
        {
            let end = interval.end.as_deref();
            let scan = Scan { from: &self.from, end, entries_max: u64::MAX };
            self.ahead.run(trees, self.walk.revision, scan, &|_| false);
        }
        is_done.map(|_| Ok(Step::More))
    }

    /// Continues the scan. Returns true at its end.
    fn scan(&mut self, trees: &Trees, budget: &mut WorkBudget) -> Result<bool, PageError> {
        if !self.walk.unread.is_empty() && !self.finish_key(trees, budget)? {
            return Ok(false);
        }
        while let Some(interval) = self.options.intervals.get(self.interval) {
            let end = interval.end.clone();
            // This cursor includes every range tombstone that holds history.
            let mut cursor = KeysAt::new(trees, self.walk.compact_revision);
            let mut on_entry = cursor.seek_at_or_after(&self.from)?;
            budget.spend(1);
            let mut keys = 0_u32;
            while on_entry {
                let key = cursor.key()?;
                if end.as_deref().is_some_and(|end| end <= key) {
                    break;
                }
                let deleted = cursor.deleted_entries()?;
                let newest = cursor.undeleted_entry()?;
                self.from.clear();
                self.from.extend_from_slice(key);
                self.from.push(0);
                self.walk.begin(key, &deleted, newest);
                keys += 1;
                budget.spend(u32::from(keys.is_multiple_of(ENTRIES_PER_UNIT)));
                if !self.finish_key(trees, budget)? || budget.is_spent() {
                    return Ok(false);
                }
                on_entry = cursor.next()?;
            }
            self.interval += 1;
            if let Some(next) = self.options.intervals.get(self.interval) {
                self.from.clone_from(&next.start);
                if budget.is_spent() {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Counts the rest of the last key's history, and then the key. Returns false if the budget ends
    /// first.
    fn finish_key(&mut self, trees: &Trees, budget: &mut WorkBudget) -> Result<bool, PageError> {
        while let Some(&at) = self.walk.unread.last() {
            let replaced = trees.record(at)?.undo;
            self.walk.unread.pop();
            replaced.inspect(|version| self.walk.count(version, at.main));
            budget.spend(1);
            if budget.is_spent() && !self.walk.unread.is_empty() {
                return Ok(false);
            }
        }
        self.tally.add(&self.from[..self.from.len() - 1], self.walk.sizes, self.walk.version);
        Ok(true)
    }
}

impl KeyWalk {
    /// Counts a key's entries in the range tombstones, each with the tombstone's revision, and its
    /// entry in the keys tree.
    fn begin(&mut self, key: &[u8], deleted: &[(i64, Version<'_>)], newest: Option<Version<'_>>) {
        (self.key_bytes, self.sizes, self.version) = (key.len() as u64, Sizes::default(), 0);
        for (deleted_at, version) in deleted {
            if !version.is_tombstone() && *deleted_at <= self.revision {
                self.count_old(self.key_bytes);
            }
            self.count(version, *deleted_at);
        }
        newest.inspect(|version| self.count(version, i64::MAX));
    }

    /// Counts a version that was replaced at revision `replaced_at`, which is not compacted.
    fn count(&mut self, version: &Version<'_>, replaced_at: i64) {
        let is_in_history = self.compact_revision < version.at.main;
        let size_bytes = |value: ValueRef<'_>| self.key_bytes + value.size_bytes() as u64;
        match version.content {
            _ if self.revision < version.at.main => {}
            Some(content) if self.revision < replaced_at => {
                (self.sizes.live_bytes, self.sizes.keys) = (size_bytes(content.value), 1);
                self.version = content.version;
            }
            Some(content) => self.count_old(size_bytes(content.value)),
            None if is_in_history => self.count_old(self.key_bytes),
            None => {}
        }
        // A put that created its key and began a chain has replaced nothing that still counts.
        let is_first =
            version.chain.depth == 0 && version.content.is_some_and(|it| it.version == 1);
        if is_in_history && !is_first {
            self.unread.push(version.at);
        }
    }

    fn count_old(&mut self, size_bytes: u64) {
        self.sizes.old_versions += 1;
        self.sizes.history_bytes += size_bytes;
    }
}
