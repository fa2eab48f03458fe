//! Reads the key versions that are live at a revision, ordered by when they were written. Backups
//! use it.
//!
//! `passes.rs` supplies the keys in that order. Their values are scattered over the store, so the
//! read looks up coming keys in advance, to have many pages fetched at once.
//!
//! Invariants:
//! - Every version is emitted once, in order of revision and sub-revision.
//! - After a page could not be read, the read resumes where it stopped.

use std::collections::VecDeque;

use api::KeyValue;

use super::history::SinkState;
use super::passes::{Passes, Supply};
use crate::limits::WORK_UNIT_SIZE_BYTES;
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Position, Version};
use crate::page::map::{PageError, PageMap, PageNumber};
use crate::tree::read_ahead::window_pages_max;

/// The keys that are taken from the window before their turn, at least.
const COMING_KEYS_MIN: usize = 512;
/// Second lookups end after this many that were not needed.
const NEEDLESS_LOOKUPS_MAX: u32 = 4_096;

/// A versions read in progress.
#[derive(Clone, Debug)]
pub struct VersionsRead {
    passes: Passes,
    /// The next versions to emit.
    coming: VecDeque<Coming>,
    /// A coming key is looked up in advance once or twice: for its leaf, and for what that leaf
    /// refers to. These are the keys that have had each lookup.
    looked_up: [LookedUp; 2],
    /// While this is 0, one lookup has been enough.
    second_lookups_left: u32,
    emitted: u64,
}

#[derive(Clone, Debug)]
struct Coming {
    at: Position,
    key: Vec<u8>,
    /// The pages that each lookup counted.
    pages: [u32; 2],
    /// The page that the first lookup requested.
    requested: Option<PageNumber>,
}

#[derive(Clone, Copy, Debug, Default)]
struct LookedUp {
    keys: usize,
    pages: u32,
}

impl VersionsRead {
    /// Creates a read of the versions live at `at`. It holds about `window_size_bytes_max` of keys at a
    /// time.
    pub(crate) fn new(at: i64, window_size_bytes_max: usize) -> VersionsRead {
        VersionsRead {
            passes: Passes::new(at, window_size_bytes_max),
            coming: VecDeque::new(),
            looked_up: Default::default(),
            second_lookups_left: 0,
            emitted: 0,
        }
    }

    /// The revision whose versions are emitted.
    pub fn revision(&self) -> i64 {
        self.passes.revision()
    }

    /// Bytes of the keys that are held.
    pub fn window_size_bytes(&self) -> usize {
        self.passes.window_size_bytes()
    }

    /// A number that changes when the read advances.
    pub fn place(&self) -> u64 {
        self.passes.place() ^ self.emitted
    }

    /// Reads one slice and returns true at the end. The revision must be intact.
    pub(crate) fn step<M: PageMap>(
        &mut self,
        trees: &Trees<M>,
        budget: &mut WorkBudget,
        sink: &mut dyn FnMut(Position, KeyValue<'_>) -> SinkState,
    ) -> Result<bool, PageError> {
        let is_done = trees.store.pager().scanning(|| self.advance(trees, budget, sink));
        if let (Err(error), Some(first)) = (&is_done, self.coming.front())
            && first.requested != Some(error.page)
        {
            self.second_lookups_left = NEEDLESS_LOOKUPS_MAX;
        }
        if trees.store.pager().may_miss() {
            self.look_ahead(trees);
        }
        is_done
    }

    fn advance<M: PageMap>(
        &mut self,
        trees: &Trees<M>,
        budget: &mut WorkBudget,
        sink: &mut dyn FnMut(Position, KeyValue<'_>) -> SinkState,
    ) -> Result<bool, PageError> {
        loop {
            while self.coming.len() < COMING_KEYS_MIN && self.take_chunk(budget) {}
            let Some(Coming { at, key, pages, .. }) = self.coming.front() else {
                let as_payload = |key: &[u8], _: &Version<'_>, payload: &mut Vec<u8>| {
                    payload.extend_from_slice(key)
                };
                match self.passes.refill(trees, budget, as_payload)? {
                    Supply::Ready => continue,
                    supply => return Ok(supply == Supply::Exhausted),
                }
            };
            let version = trees.get_at(key, self.revision())?.expect("it was live there before");
            assert!(version.at == *at);
            let mut buffer = Vec::new();
            let kv = trees.key_value(key, &version, &mut buffer)?;
            budget.spend(1 + (kv.value.len() / WORK_UNIT_SIZE_BYTES) as u32);
            let state = sink(*at, kv);
            for (looked_up, pages) in self.looked_up.iter_mut().zip(pages) {
                looked_up.keys = looked_up.keys.saturating_sub(1);
                looked_up.pages -= pages;
            }
            self.coming.pop_front();
            self.emitted += 1;
            if budget.is_spent() || state == SinkState::Full {
                return Ok(false);
            }
        }
    }

    fn take_chunk(&mut self, budget: &mut WorkBudget) -> bool {
        self.passes.take_chunk(budget, |at, key| {
            self.coming.push_back(Coming { at, key: key.to_vec(), pages: [0; 2], requested: None });
        })
    }

    /// Requests the pages of coming keys. The second lookups go half as far as the first.
    fn look_ahead<M: PageMap>(&mut self, trees: &Trees<M>) {
        let (revision, pages_max) = (self.revision(), window_pages_max(&trees.store) as u32);
        let [first, second] = &mut self.looked_up;
        let first_before = first.keys;
        while first.pages < pages_max
            && let Some(coming) = self.coming.get_mut(first.keys)
        {
            let value_pages = trees.look_ahead(&coming.key, revision, true);
            coming.requested = value_pages.err().map(|error| error.page);
            coming.pages[0] = 1 + value_pages.unwrap_or(0);
            *first = LookedUp { keys: first.keys + 1, pages: first.pages + coming.pages[0] };
        }
        while 0 < self.second_lookups_left
            && second.pages < pages_max.div_ceil(2)
            && second.keys < first_before
        {
            let coming = &mut self.coming[second.keys];
            let value_pages = trees.look_ahead(&coming.key, revision, true);
            let is_needed = match value_pages {
                Ok(pages) => 0 < pages,
                Err(error) => coming.requested != Some(error.page),
            };
            self.second_lookups_left =
                if is_needed { NEEDLESS_LOOKUPS_MAX } else { self.second_lookups_left - 1 };
            coming.pages[1] = 1 + value_pages.unwrap_or(0);
            *second = LookedUp { keys: second.keys + 1, pages: second.pages + coming.pages[1] };
        }
    }
}

/// Computes a version's size from its key-value without the value, and the size of the value.
pub type SizeOf = fn(&KeyValue<'_>, usize) -> u32;

/// Reads the sizes of the versions that a [`VersionsRead`] emits, in the same order. It needs no
/// lookups and reads no overflow pages of values.
#[derive(Clone, Debug)]
pub struct SizesRead {
    passes: Passes,
    size_of: SizeOf,
}

impl SizesRead {
    pub(crate) fn new(at: i64, window_size_bytes_max: usize, size_of: SizeOf) -> SizesRead {
        SizesRead { passes: Passes::new(at, window_size_bytes_max), size_of }
    }

    /// The revision whose versions are measured.
    pub fn revision(&self) -> i64 {
        self.passes.revision()
    }

    /// Bytes of the sizes that are held.
    pub fn window_size_bytes(&self) -> usize {
        self.passes.window_size_bytes()
    }

    /// A number that changes when the read advances.
    pub fn place(&self) -> u64 {
        self.passes.place()
    }

    /// Reads one slice and returns true at the end. The revision must be intact.
    pub(crate) fn step<M: PageMap>(
        &mut self,
        trees: &Trees<M>,
        budget: &mut WorkBudget,
        sink: &mut dyn FnMut(Position, u32),
    ) -> Result<bool, PageError> {
        let size_of = self.size_of;
        let as_payload = |key: &[u8], version: &Version<'_>, payload: &mut Vec<u8>| {
            let content = version.content.expect("a scan visits live versions");
            let kv = KeyValue {
                key,
                value: &[],
                create_revision: content.create,
                mod_revision: version.at.main,
                version: content.version,
                lease: content.lease,
            };
            let value_size_bytes = content.value.size_bytes();
            payload.extend_from_slice(&size_of(&kv, value_size_bytes).to_le_bytes());
        };
        loop {
            let mut count = 0;
            let has_chunk = self.passes.take_chunk(budget, |at, size| {
                count += 1;
                sink(at, u32::from_le_bytes(size.try_into().expect("a size has four bytes")));
            });
            budget.spend(count / SIZES_PER_UNIT);
            if !has_chunk {
                match self.passes.refill(trees, budget, as_payload)? {
                    Supply::Ready => {}
                    supply => return Ok(supply == Supply::Exhausted),
                }
            }
            if budget.is_spent() {
                return Ok(false);
            }
        }
    }
}

/// Sizes that are passed on for one work unit.
const SIZES_PER_UNIT: u32 = 4;
