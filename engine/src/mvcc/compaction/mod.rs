//! Compaction: removes the versions before the compact revision, in bounded steps.
//!
//! The store keeps the newest version of each key in the *keys tree*, and one event per change,
//! oldest first, in the *history tree*. Compaction removes events from the left edge of the history
//! tree. It also removes a deleted key from the keys tree, unless the key has been written again.
//! The cost is proportional to the writes since the last compaction, not to the size of the store.
//!
//! Invariants:
//! - Events at the compact revision stay, so that a watch can start there. The old values that
//!   those events overwrote or deleted are freed (see [`replaced`]).
//! - A large deletion leaves a *range tombstone*, a subtree cut out of the keys tree. That subtree
//!   is freed only after all earlier events are removed, because those events may refer to long
//!   keys and values that it owns.
//!
//! Source: `docs/design/storage.md`.

pub(crate) mod replaced;

use api::VersionLayout;

use super::budget::WorkBudget;
use super::trees::Trees;
use super::version::{KeyRef, Position, Record};
use crate::limits::{COMPACT_STEP_PAGES_MAX, REPLACED_PER_STEP_MAX};
use crate::page::layout::RunRef;
use crate::page::map::{PageError, PageMap};
use crate::tree::{Trimmed, trim};

/// Work that remains after an event is removed.
enum Cleanup {
    Run(RunRef),
    Tombstone(Position, Vec<u8>),
    TombstoneOfLongKey(Position, RunRef),
}

/// What the step at a given mark removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// History events before this position.
    History(Position),
    /// Leaves of the oldest range tombstone.
    RangeTombstone,
    /// The versions replaced by events at the compact revision.
    Replaced,
}

impl Phase {
    pub(super) fn of<M: PageMap>(trees: &Trees<M>, mark: Position) -> Phase {
        if Position::first_of(trees.compact_revision) <= mark {
            assert!(VersionLayout::CompactsReplaced <= trees.version_layout);
            return Phase::Replaced;
        }
        match trees.compactable_range_tombstone().map(|oldest| Position::first_of(oldest.revision))
        {
            Some(tombstone) if tombstone <= mark => Phase::RangeTombstone,
            Some(tombstone) => Phase::History(tombstone),
            None => Phase::History(Position::first_of(trees.compact_revision.max(0))),
        }
    }
}

/// The value of the mark when nothing is left to remove.
pub(crate) fn end<M: PageMap>(trees: &Trees<M>) -> Position {
    let revision = trees.compact_revision.max(0);
    match VersionLayout::CompactsReplaced <= trees.version_layout && 0 < revision {
        true => Position::last_of(revision),
        false => Position::first_of(revision),
    }
}

/// Removes some data before the compact revision and returns the new mark.
pub(crate) fn step<M: PageMap>(
    trees: &mut Trees<M>,
    mark: Position,
    budget: &mut WorkBudget,
) -> Result<Position, PageError> {
    assert!(mark < end(trees));
    match Phase::of(trees, mark) {
        Phase::History(bound) => trim_history(trees, mark, bound, budget),
        Phase::RangeTombstone => {
            budget.spend(2 * COMPACT_STEP_PAGES_MAX as u32);
            trees.compact_range_tombstone(mark)
        }
        Phase::Replaced => {
            budget.spend(REPLACED_PER_STEP_MAX);
            replaced::step(trees, mark)
        }
    }
}

/// Removes some events before `bound`.
///
/// A leaf is freed without being read if it records no deletions and owns no overflow pages, which
/// hold long keys and values.
fn trim_history<M: PageMap>(
    trees: &mut Trees<M>,
    mark: Position,
    bound: Position,
    budget: &mut WorkBudget,
) -> Result<Position, PageError> {
    assert!(mark < bound);
    let mut cleanups = Vec::new();
    let mut on_flagged = |key: &[u8], value: &[u8]| {
        let at = Position::from_key(key);
        assert!(mark <= at && at < bound);
        let record = Record::decode(value);
        if let Some(run) = record.undo.and_then(|version| version.run()) {
            cleanups.push(Cleanup::Run(run));
        }
        if record.is_deletion {
            cleanups.push(match record.key {
                KeyRef::Inline(key) => Cleanup::Tombstone(at, key.to_vec()),
                KeyRef::Run(run) => Cleanup::TombstoneOfLongKey(at, run),
            });
        }
    };
    trees.close_history();
    let Trees { store, history, .. } = trees;
    let (pages_max, events) = (COMPACT_STEP_PAGES_MAX, history.entries);
    let trimmed = trim::trim_before(history, store, &bound.to_key(), pages_max, &mut on_flagged)?;
    trees.removed_events += events - trees.history.entries;
    // A step cannot be split, so its cost reduces the budget for later work.
    budget.spend((pages_max + 2 * cleanups.len()) as u32);
    for cleanup in cleanups {
        match cleanup {
            Cleanup::Run(run) => trees.store.free_run(&run),
            Cleanup::Tombstone(at, key) => drop_key(trees, at, &key)?,
            Cleanup::TombstoneOfLongKey(at, run) => {
                // The keys entry owns the run and stays until its newest tombstone is removed.
                let key = trees.store.read_run(&run)?.to_vec();
                drop_key(trees, at, &key)?;
            }
        }
    }
    match trimmed {
        Trimmed::Done => Ok(bound),
        Trimmed::More => {
            let mut cursor = trees.history.cursor(&trees.store);
            if !cursor.seek_first()? {
                // Only range tombstones are left, and the last one is at or after the bound.
                let last = trees.range_tombstones.last().map(|last| last.revision);
                assert!(last.is_some_and(|last| bound.main <= last), "the bound has an event");
                return Ok(bound);
            }
            let first = Position::from_key(cursor.key()?);
            assert!(mark <= first);
            // If the budget ended exactly at the last leaf below the bound, this was the last step.
            Ok(first.min(bound))
        }
    }
}

/// Removes a key whose newest version is the tombstone at `at`.
fn drop_key<M: PageMap>(trees: &mut Trees<M>, at: Position, key: &[u8]) -> Result<(), PageError> {
    let Some(newest) = trees.newest(key)? else {
        // A range tombstone took the key's entry, which is removed with that tree.
        let last = trees.range_tombstones.last().map(|last| last.revision);
        let is_range_tombstone = last.is_some_and(|last| at.main < last);
        assert!(is_range_tombstone, "a key with events in history has an entry");
        return Ok(());
    };
    if newest.at == at {
        assert!(newest.is_tombstone());
        let Trees { store, keys, .. } = trees;
        let removed = keys.remove(store, key)?;
        assert!(removed);
    }
    Ok(())
}
