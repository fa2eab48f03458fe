//! Reads the key versions that are live at a revision, ordered by when they were written. Backups
//! use it.
//!
//! `by_revision.rs` supplies copies of the versions in that order. The values that they refer to are
//! elsewhere in the store, so the read looks them up in advance, to have many pages fetched at once.
//!
//! Invariants:
//! - Every version is emitted once, in order of revision and sub-revision.
//! - After a page could not be read, the read resumes where it stopped.
//! - A copy's reference to an overflow run is never followed, because repacking may have freed the run
//!   since the scan. The key is looked up again instead. A packed value keeps its address.

use std::collections::VecDeque;

use api::KeyValue;

use super::by_revision::ByRevision;
pub use super::by_revision::SizeOf;
use super::history::SinkState;
use super::passes::Supply;
use super::spill::SpillPort;
use crate::limits::SCAN_UNIT_SIZE_BYTES;
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Position, Version};
use crate::page::map::{PageError, PageNumber};
use crate::tree::read_ahead::window_pages_max;

/// This many keys are taken before their turn, so that the pages of their values can be fetched together.
/// Fewer are taken if they would exceed the window's size divided by `COMING_SHARE`.
const COMING_KEYS: usize = 512;
const COMING_SHARE: usize = 2;
/// The second lookups stop once this many in a row have requested no further page. They begin again when
/// the read misses a page that the first lookup had not requested.
const NEEDLESS_LOOKUPS_MAX: u32 = 4_096;

/// A versions read in progress.
#[derive(Clone, Debug)]
pub struct VersionsRead {
    source: ByRevision,
    /// The next versions to emit.
    coming: VecDeque<Coming>,
    coming_bytes: usize,
    coming_bytes_max: usize,
    /// A coming key is looked up in advance once or twice: for its leaf, and for what that leaf
    /// refers to. These are the keys that have had each lookup.
    looked_up: [LookedUp; 2],
    /// How many more second lookups may be needless before they stop. At 0, each key is looked up only
    /// once.
    second_lookups_left: u32,
    emitted: u64,
}

#[derive(Clone, Debug)]
struct Coming {
    at: Position,
    /// The key, and then the encoded version if that was kept.
    bytes: Vec<u8>,
    key_size_bytes: usize,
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

impl Coming {
    fn new(at: Position, key: &[u8], copy: Option<&[u8]>) -> Coming {
        let bytes = [key, copy.unwrap_or_default()].concat();
        Coming { at, bytes, key_size_bytes: key.len(), pages: [0; 2], requested: None }
    }

    fn key(&self) -> &[u8] {
        &self.bytes[..self.key_size_bytes]
    }

    fn version<'s>(&'s self, trees: &'s Trees, revision: i64) -> Result<Version<'s>, PageError> {
        let copy = &self.bytes[self.key_size_bytes..];
        let version = match (!copy.is_empty()).then(|| Version::decode(copy)) {
            Some(copy) if copy.run().is_none() => copy,
            _ => trees.get_at(self.key(), revision)?.expect("it was live there before"),
        };
        assert!(version.at == self.at);
        Ok(version)
    }

    /// As [`Trees::look_ahead`].
    fn look_ahead(&self, trees: &Trees, revision: i64) -> Result<u32, PageError> {
        let version = trees.store.pager().looking_ahead(|| self.version(trees, revision))?;
        version.content.map_or(Ok(0), |content| trees.request_value(content.value))
    }
}

impl VersionsRead {
    /// Creates a read of the versions live at `at`. It holds about `window_size_bytes_max` of them at a
    /// time.
    pub(crate) fn new(at: i64, window_size_bytes_max: usize) -> VersionsRead {
        VersionsRead {
            source: ByRevision::new(at, window_size_bytes_max),
            coming: VecDeque::new(),
            coming_bytes: 0,
            coming_bytes_max: window_size_bytes_max / COMING_SHARE,
            looked_up: Default::default(),
            second_lookups_left: 0,
            emitted: 0,
        }
    }

    /// The revision whose versions are emitted.
    pub fn revision(&self) -> i64 {
        self.source.revision
    }

    /// The exchange with the read's spill file. Unless it is opened, a read that outgrows its window
    /// scans the keys once per window.
    pub fn spill(&mut self) -> &mut SpillPort {
        &mut self.source.port
    }

    /// Bytes of the versions that are held.
    pub fn window_size_bytes(&self) -> usize {
        self.source.size_bytes() + self.coming_bytes
    }

    /// A number that changes when the read advances.
    pub fn place(&self) -> u64 {
        self.source.place() ^ self.emitted
    }

    /// Reads one slice of the sizes of the versions, before any is emitted. Returns true at the end.
    pub(crate) fn sizes_step(
        &mut self,
        trees: &Trees,
        budget: &mut WorkBudget,
        size_of: SizeOf,
        sink: &mut dyn FnMut(Position, u32),
    ) -> Result<bool, PageError> {
        assert!(self.emitted == 0 && self.coming.is_empty());
        loop {
            let supply = self.source.take_sizes(trees, budget, size_of, sink)?;
            if supply != Supply::Ready || budget.is_spent() {
                return Ok(supply == Supply::Exhausted);
            }
        }
    }

    /// Reads one slice and returns true at the end. The revision must be intact.
    pub(crate) fn step(
        &mut self,
        trees: &Trees,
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

    fn advance(
        &mut self,
        trees: &Trees,
        budget: &mut WorkBudget,
        sink: &mut dyn FnMut(Position, KeyValue<'_>) -> SinkState,
    ) -> Result<bool, PageError> {
        let mut buffer = Vec::new();
        loop {
            let supply = self.fill(trees, budget)?;
            let Some(coming @ Coming { at, pages, .. }) = self.coming.front() else {
                return Ok(supply == Supply::Exhausted);
            };
            let version = coming.version(trees, self.revision())?;
            let kv = trees.key_value(coming.key(), &version, &mut buffer)?;
            budget.spend(1 + (kv.value.len() / SCAN_UNIT_SIZE_BYTES) as u32);
            let state = sink(*at, kv);
            for (looked_up, pages) in self.looked_up.iter_mut().zip(pages) {
                looked_up.keys = looked_up.keys.saturating_sub(1);
                looked_up.pages -= pages;
            }
            self.coming_bytes -= coming.bytes.len();
            self.coming.pop_front();
            self.emitted += 1;
            if budget.is_spent() || state == SinkState::Full {
                return Ok(false);
            }
        }
    }

    /// Takes versions from the source before their turn, so that their pages can be requested. If the
    /// source needs another scan of the keys, that waits until all versions in `coming` are emitted.
    fn fill(&mut self, trees: &Trees, budget: &mut WorkBudget) -> Result<Supply, PageError> {
        while self.coming.is_empty()
            || (self.coming.len() < COMING_KEYS
                && self.coming_bytes < self.coming_bytes_max
                && !self.source.needs_scan())
        {
            let supply = self.source.take_versions(trees, budget, |at, key, copy| {
                let coming = Coming::new(at, key, copy);
                self.coming_bytes += coming.bytes.len();
                self.coming.push_back(coming);
            })?;
            if supply != Supply::Ready || budget.is_spent() {
                return Ok(supply);
            }
        }
        Ok(Supply::Ready)
    }

    /// Requests the pages of coming keys. The second lookups go half as far as the first.
    fn look_ahead(&mut self, trees: &Trees) {
        let (revision, pages_max) = (self.revision(), window_pages_max(&trees.store) as u32);
        let [first, second] = &mut self.looked_up;
        let first_before = first.keys;
        while first.pages < pages_max
            && let Some(coming) = self.coming.get_mut(first.keys)
        {
            let value_pages = coming.look_ahead(trees, revision);
            coming.requested = value_pages.err().map(|error| error.page);
            coming.pages[0] = 1 + value_pages.unwrap_or(0);
            *first = LookedUp { keys: first.keys + 1, pages: first.pages + coming.pages[0] };
        }
        while 0 < self.second_lookups_left
            && second.pages < pages_max.div_ceil(2)
            && second.keys < first_before
        {
            let coming = &mut self.coming[second.keys];
            let value_pages = coming.look_ahead(trees, revision);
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
