//! One bounded step of removal behind the compact revision.
//!
//! Events before it leave from history's left edge, whole subtrees unread where nothing below is a
//! tombstone or owns a run; a key whose newest version is a tombstone that leaves goes too. What it
//! costs is what was written since the last compaction, never the size of the store. Events at the
//! compact revision stay, so that a watch from there works, but for what they replaced ([`replaced`]). A buried tree goes when all events before
//! its revision have: they borrow from its entries.
//! Source: `docs/decisions/` on history; the model in `tests/model.rs`.

pub(crate) mod replaced;

use api::VersionLayout;

use super::budget::WorkBudget;
use super::trees::Trees;
use super::version::{KeyRef, Position, Record};
use crate::limits::{COMPACT_STEP_PAGES_MAX, REPLACED_PER_STEP_MAX};
use crate::page::layout::RunRef;
use crate::page::map::{Corruption, PageMap};
use crate::tree::Trimmed;

/// What a removed event leaves to be done.
enum Cleanup {
    Run(RunRef),
    Tombstone(Position, Vec<u8>),
    TombstoneOfLongKey(Position, RunRef),
}

/// What the step from a mark takes away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Events of history before the position.
    History(Position),
    /// Leaves of the oldest buried tree.
    RangeTombstone,
    /// What events at the compact revision replaced.
    Replaced,
}

impl Phase {
    pub(super) fn of<M: PageMap>(trees: &Trees<M>, mark: Position) -> Phase {
        if Position::first_of(trees.compact_revision) <= mark {
            assert!(VersionLayout::CompactsReplaced <= trees.form);
            return Phase::Replaced;
        }
        match trees.compactable_range_tombstone().map(|oldest| Position::first_of(oldest.revision))
        {
            Some(burial) if burial <= mark => Phase::RangeTombstone,
            Some(burial) => Phase::History(burial),
            None => Phase::History(Position::first_of(trees.compact_revision.max(0))),
        }
    }
}

/// Where the mark stands when nothing is left to be removed.
pub(crate) fn end<M: PageMap>(trees: &Trees<M>) -> Position {
    let revision = trees.compact_revision.max(0);
    match VersionLayout::CompactsReplaced <= trees.form && 0 < revision {
        true => Position::last_of(revision),
        false => Position::first_of(revision),
    }
}

/// Removes some of what lies before the compact revision; returns where what is left begins.
pub(crate) fn step<M: PageMap>(
    trees: &mut Trees<M>,
    mark: Position,
    budget: &mut WorkBudget,
) -> Result<Position, Corruption> {
    assert!(mark < end(trees));
    match Phase::of(trees, mark) {
        Phase::History(bound) => trim_history(trees, mark, bound, budget),
        Phase::RangeTombstone => {
            budget.spend(2 * COMPACT_STEP_PAGES_MAX as u32);
            trees.compact_range_tombstone(mark)
        }
        Phase::Replaced => {
            budget.spend(REPLACED_PER_STEP_MAX);
            trees.drop_replaced(mark)
        }
    }
}

/// Removes some events before `bound`.
fn trim_history<M: PageMap>(
    trees: &mut Trees<M>,
    mark: Position,
    bound: Position,
    budget: &mut WorkBudget,
) -> Result<Position, Corruption> {
    assert!(mark < bound);
    let mut leftovers = Vec::new();
    let mut on_flagged = |key: &[u8], value: &[u8]| {
        let at = Position::from_key(key);
        assert!(mark <= at && at < bound);
        let record = Record::decode(value);
        if let Some(run) = record.undo.and_then(|version| version.run()) {
            leftovers.push(Cleanup::Run(run));
        }
        if record.is_deletion {
            leftovers.push(match record.key {
                KeyRef::Inline(key) => Cleanup::Tombstone(at, key.to_vec()),
                KeyRef::Run(run) => Cleanup::TombstoneOfLongKey(at, run),
            });
        }
    };
    trees.close_history();
    let Trees { store, history, .. } = trees;
    let pages_max = COMPACT_STEP_PAGES_MAX;
    let trimmed = history.trim_before(store, &bound.to_key(), pages_max, &mut on_flagged)?;
    // A step is not cut: what it did counts against whatever comes after it.
    budget.spend((pages_max + 2 * leftovers.len()) as u32);
    for leftover in leftovers {
        match leftover {
            Cleanup::Run(run) => trees.store.free_run(&run),
            Cleanup::Tombstone(at, key) => drop_key(trees, at, &key)?,
            Cleanup::TombstoneOfLongKey(at, run) => {
                // The keys entry, which owns the run, goes with its newest tombstone only.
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
                // All that is left happened in burials, the last of them at the bound or behind it.
                let last = trees.range_tombstones.last().map(|last| last.revision);
                assert!(last.is_some_and(|last| bound.main <= last), "the bound has an event");
                return Ok(bound);
            }
            let first = Position::from_key(cursor.key()?);
            assert!(mark <= first);
            // The budget may end with the last leaf that lies below: then this was the last step.
            Ok(first.min(bound))
        }
    }
}

/// Removes a key whose newest version is the tombstone at `at`.
fn drop_key<M: PageMap>(trees: &mut Trees<M>, at: Position, key: &[u8]) -> Result<(), Corruption> {
    let Some(newest) = trees.newest(key)? else {
        // It was buried with its tombstone, and goes with that tree.
        let last = trees.range_tombstones.last().map(|last| last.revision);
        let is_buried = last.is_some_and(|last| at.main < last);
        assert!(is_buried, "a key has an entry while history speaks of it");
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
