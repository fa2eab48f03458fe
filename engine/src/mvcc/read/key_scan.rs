//! A scan over the versions that are live at a revision, in key order. It runs in slices, and
//! remembers only the key at which it continues.
//!
//! Invariants:
//! - Each version is visited successfully once, however often the scan is paused or interrupted by a page that
//!   it cannot read yet.
//! - Unless a key was deleted after its revision, the scan reads no leaf that has only tombstones, apart from
//!   the one in which a slice begins. The tombstone of a key that was deleted later hides a version that
//!   the scan must see, so no leaf may be skipped then.

use xxhash_rust::xxh3::xxh3_64;

use super::ahead::KeysAhead;
use super::keys_at::KeysAt;
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Position, Version};
use crate::page::map::PageError;
use crate::tree::read_ahead::Scan;

/// Adjacent entries read per work unit.
pub(super) const ENTRIES_PER_UNIT: u32 = 8;

/// The place of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyScan {
    next_key: Vec<u8>,
    /// The entries before `next_key` that were read, whether live or not.
    passed: u64,
    /// Whether an earlier slice of this scan has run. Only the first slice counts as a use of its pages, so
    /// that a long scan does not push other pages out of memory.
    is_resumed: bool,
    ahead: KeysAhead,
    /// The scan also sees this many changes of the next revision.
    pub(super) later_changes: u32,
}

/// What a scan does after it has visited a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Continue,
    /// It ends the slice.
    Pause,
    /// It stays at this version.
    Stop,
}

/// Why a slice ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SliceEnd {
    Paused,
    Stopped,
    EndOfRange,
}

impl KeyScan {
    /// Begins again at `key`.
    #[inline]
    pub(crate) fn start_at(&mut self, key: &[u8]) {
        self.next_key.clear();
        self.next_key.extend_from_slice(key);
        (self.passed, self.is_resumed) = (0, false);
    }

    /// The last change that a scan at `revision` sees.
    #[inline]
    pub(super) fn last_seen(&self, revision: i64) -> Position {
        match self.later_changes.checked_sub(1) {
            None => Position::last_of(revision),
            Some(sub) => Position { main: revision + 1, sub },
        }
    }

    pub(crate) fn next_key(&self) -> &[u8] {
        &self.next_key
    }

    pub(crate) fn passed(&self) -> u64 {
        self.passed
    }

    /// A number that changes when the scan advances.
    pub(crate) fn place(&self) -> u64 {
        xxh3_64(&self.next_key)
    }

    /// Visits the versions of the keys before `end`, until the budget is spent. If
    /// `visit` fails, the next slice visits that version again.
    pub(crate) fn slice(
        &mut self,
        trees: &Trees,
        revision: i64,
        budget: &mut WorkBudget,
        end: Option<&[u8]>,
        mut visit: impl FnMut(&[u8], &Version<'_>, &mut WorkBudget) -> Result<Next, PageError>,
    ) -> Result<SliceEnd, PageError> {
        self.slice_with_cursor(trees, revision, budget, end, |key, version, _, budget| {
            visit(key, version, budget)
        })
    }

    /// Like [`KeyScan::slice`], for a visitor that looks at the coming keys.
    pub(super) fn slice_with_cursor<'s>(
        &mut self,
        trees: &'s Trees,
        revision: i64,
        budget: &mut WorkBudget,
        end: Option<&[u8]>,
        mut visit: impl FnMut(
            &[u8],
            &Version<'_>,
            &KeysAt<'s>,
            &mut WorkBudget,
        ) -> Result<Next, PageError>,
    ) -> Result<SliceEnd, PageError> {
        // The last key reached, and whether it is passed.
        let mut reached = None;
        let skips_tombstones = trees.last_deletion <= revision;
        let last = self.last_seen(revision);
        let mut advance = || {
            let mut cursor = KeysAt::new(trees, revision);
            let mut on_entry = cursor.seek_at_or_after(&self.next_key)?;
            budget.spend(1);
            let (mut steps, mut is_pausing) = (0_u32, false);
            while on_entry {
                let key = cursor.key()?;
                if end.is_some_and(|end| end <= key) {
                    break;
                }
                reached = Some((key, false));
                if is_pausing {
                    return Ok(SliceEnd::Paused);
                }
                let newest = cursor.newest();
                steps += 1;
                if revision < newest.at.main || steps.is_multiple_of(ENTRIES_PER_UNIT) {
                    budget.spend(1);
                }
                let next = match trees.version_up_to(newest, last)? {
                    Some(version) => visit(key, &version, &cursor, budget)?,
                    None => Next::Continue,
                };
                if next == Next::Stop {
                    return Ok(SliceEnd::Stopped);
                }
                is_pausing = next == Next::Pause || budget.is_spent();
                reached = Some((key, true));
                self.passed += 1;
                on_entry = if skips_tombstones { cursor.next_live(end)? } else { cursor.next()? };
            }
            Ok(SliceEnd::EndOfRange)
        };
        let ended = if self.is_resumed { trees.store.pager().scanning(advance) } else { advance() };
        if ended != Ok(SliceEnd::EndOfRange) {
            self.is_resumed = true;
            if let Some((key, is_passed)) = reached {
                self.next_key.clear();
                self.next_key.extend_from_slice(key);
                self.next_key.extend(is_passed.then_some(0));
            }
        }
        ended
    }

    /// Requests the pages of up to `entries_max` coming entries before `end`, and those of the values
    /// that the scan needs.
    pub(crate) fn read_ahead(
        &mut self,
        trees: &Trees,
        revision: i64,
        end: Option<&[u8]>,
        entries_max: u64,
        needs_value: &dyn Fn(&Version<'_>) -> bool,
    ) {
        if trees.store.pager().may_miss() {
            let scan = Scan { from: &self.next_key, end, entries_max };
            self.ahead.run(trees, revision, scan, needs_value);
        }
    }
}
