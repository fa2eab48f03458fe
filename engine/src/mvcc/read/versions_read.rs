//! Reads the key versions that are live at a revision, ordered by when they were written. Backups
//! and HashKV use it.
//!
//! The store keeps these versions in key order, and sorting them all at once would need unbounded
//! memory. The read therefore makes repeated passes over all keys. Each pass collects a *window*:
//! the earliest versions not emitted yet, up to a size limit.
//!
//! Invariants:
//! - Every version is emitted once, in order of revision and sub-revision.
//! - After a corrupt page is repaired, the read resumes where it stopped.

use super::keys_at::KeysAt;
use std::collections::BTreeMap;

use api::KeyValue;

use super::history::SinkState;
use super::range::successor;
use crate::limits::WORK_UNIT_SIZE_BYTES;
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::Position;
use crate::page::map::{PageError, PageMap};

/// A versions read in progress.
#[derive(Clone, Debug)]
pub struct VersionsRead {
    /// The revision whose live versions are emitted.
    at: i64,
    /// Versions written after this revision are skipped.
    written_until: i64,
    window_size_bytes_max: usize,
    /// The position of the last version emitted.
    last_emitted: Option<Position>,
    is_gathering: bool,
    /// The key at which the current pass continues.
    next_key: Vec<u8>,
    window: BTreeMap<Position, Vec<u8>>,
    window_size_bytes: usize,
    /// The first version evicted from the window. It and all later ones need another pass.
    first_evicted: Option<Position>,
    has_live_key: bool,
}

impl VersionsRead {
    /// Creates a read of the versions live at `at` and written up to `written_until`. It holds
    /// about `window_size_bytes_max` of keys at a time.
    pub(crate) fn new(at: i64, written_until: i64, window_size_bytes_max: usize) -> VersionsRead {
        assert!(written_until <= at);
        VersionsRead {
            at,
            written_until,
            window_size_bytes_max,
            last_emitted: None,
            is_gathering: true,
            next_key: Vec::new(),
            window: BTreeMap::new(),
            window_size_bytes: 0,
            first_evicted: None,
            has_live_key: false,
        }
    }

    /// A copy of this read that starts from the beginning.
    pub fn restarted(&self) -> VersionsRead {
        VersionsRead::new(self.at, self.written_until, self.window_size_bytes_max)
    }

    /// The revision whose versions are emitted.
    pub fn revision(&self) -> i64 {
        self.at
    }

    /// Bytes of the keys that are held.
    pub(crate) fn window_size_bytes(&self) -> usize {
        self.window_size_bytes
    }

    /// Whether any key was live at the revision, even one written after `written_until`. Valid once
    /// the read is done.
    pub(crate) fn has_live_key(&self) -> bool {
        self.has_live_key
    }

    /// Reads one slice and returns true at the end. The revision must not be compacted.
    pub(crate) fn step<M: PageMap>(
        &mut self,
        trees: &Trees<M>,
        budget: &mut WorkBudget,
        sink: &mut dyn FnMut(Position, KeyValue<'_>) -> SinkState,
    ) -> Result<bool, PageError> {
        assert!(trees.compact_revision <= self.at);
        loop {
            if self.is_gathering {
                self.is_gathering = !self.gather(trees, budget)?;
            } else if !self.emit(trees, budget, sink)? {
                return Ok(false);
            } else if self.first_evicted.is_none() {
                return Ok(true);
            } else {
                (self.first_evicted, self.is_gathering) = (None, true);
                self.next_key.clear();
            }
            if budget.is_spent() {
                return Ok(false);
            }
        }
    }

    /// Continues the pass over the keys. Returns true at its end.
    fn gather<M: PageMap>(
        &mut self,
        trees: &Trees<M>,
        budget: &mut WorkBudget,
    ) -> Result<bool, PageError> {
        let mut cursor = KeysAt::new(trees, self.at);
        let mut on_entry = cursor.seek_at_or_after(&self.next_key)?;
        budget.spend(1);
        let mut steps = 0_u32;
        while on_entry {
            let key = cursor.key()?;
            let newest = cursor.newest();
            steps += 1;
            if self.at < newest.at.main || steps.is_multiple_of(ENTRIES_PER_UNIT) {
                budget.spend(1);
            }
            let version = match trees.version_at(newest, self.at) {
                Ok(version) => version,
                Err(corruption) => {
                    self.next_key = key.to_vec();
                    return Err(corruption);
                }
            };
            if let Some(version) = version {
                self.has_live_key = true;
                let is_wanted = version.at.main <= self.written_until;
                if is_wanted && self.last_emitted.is_none_or(|emitted| emitted < version.at) {
                    self.hold(version.at, key);
                }
            }
            if budget.is_spent() {
                self.next_key = successor(key);
                return Ok(false);
            }
            on_entry = match cursor.next() {
                Ok(on_entry) => on_entry,
                Err(corruption) => {
                    self.next_key = successor(key);
                    return Err(corruption);
                }
            };
        }
        Ok(true)
    }

    /// Adds a version to the window and evicts the latest ones while the window is too large. After
    /// a corrupt page, a pass may add the same version again.
    fn hold(&mut self, at: Position, key: &[u8]) {
        if self.first_evicted.is_some_and(|cut| cut <= at) {
            return;
        }
        if let Some(known) = self.window.insert(at, key.to_vec()) {
            assert!(known == key);
            return;
        }
        self.window_size_bytes += key.len() + VERSION_OVERHEAD_SIZE_BYTES;
        while self.window_size_bytes_max < self.window_size_bytes && 1 < self.window.len() {
            let (at, key) = self.window.pop_last().expect("more than one version is held");
            self.window_size_bytes -= key.len() + VERSION_OVERHEAD_SIZE_BYTES;
            self.first_evicted = Some(at);
        }
    }

    /// Emits the window's versions. Returns false if some may be left.
    fn emit<M: PageMap>(
        &mut self,
        trees: &Trees<M>,
        budget: &mut WorkBudget,
        sink: &mut dyn FnMut(Position, KeyValue<'_>) -> SinkState,
    ) -> Result<bool, PageError> {
        while let Some(first) = self.window.first_entry() {
            let (at, key) = (*first.key(), first.get());
            let version = trees.get_at(key, self.at)?.expect("it was live there before");
            assert!(version.at == at);
            let kv = trees.key_value(key, &version)?;
            budget.spend(1 + (kv.value.len() / WORK_UNIT_SIZE_BYTES) as u32);
            let state = sink(at, kv);
            self.window_size_bytes -= key.len() + VERSION_OVERHEAD_SIZE_BYTES;
            first.remove();
            self.last_emitted = Some(at);
            if budget.is_spent() || state == SinkState::Full {
                return Ok(false);
            }
        }
        assert!(self.window_size_bytes == 0);
        Ok(true)
    }
}

/// The approximate memory of a version in the window, excluding its key.
const VERSION_OVERHEAD_SIZE_BYTES: usize = 64;
/// Adjacent entries read per work unit.
const ENTRIES_PER_UNIT: u32 = 8;
