//! Compaction: removes the versions before the compact revision, in bounded steps.
//!
//! The store keeps the newest version of each key in the *keys tree*, and one event per change,
//! oldest first, in the *history tree*. Compaction removes events from the left edge of the history
//! tree. It also removes a deleted key from the keys tree, unless the key has been written again.
//! The cost is proportional to the writes since the last compaction, not to the size of the store.
//! Its last steps remove the bytes of packed values (see `sweep`).
//!
//! Invariants:
//! - Events at the compact revision stay, so that a watch can start there. The old values that
//!   those events overwrote or deleted are freed (see `replaced`). Only a full store may drop the events too.
//! - A large deletion leaves a *range tombstone*, a subtree cut out of the keys tree. That subtree
//!   is freed only after all earlier events are removed, because those events may refer to long
//!   keys and values that it owns.
//!
//! Source: `docs/design/storage.md`.

mod cleanup;
pub(crate) mod predict;
mod replaced;
pub(crate) mod sweep;

use api::VersionLayout;
use cleanup::{Cleanup, DroppedVersions, join_packed};

use super::budget::WorkBudget;
use super::trees::Trees;
use super::version::{Position, Version};
use super::write::check::{LOOK_AHEAD_CHANGES, LookAheadPace, WriteError};
use crate::limits::{COMPACT_STEP_PAGES_MAX, REPLACED_PER_STEP_MAX};
use crate::page::map::PageError;
use crate::tree::{Misses, Trimmed, trim};

/// A compaction step that has begun. It may pause, or wait for pages, between its cleanups.
#[derive(Debug)]
pub(crate) struct StepInProgress {
    cleanups: Vec<Cleanup>,
    /// The number of cleanups that are done.
    done: usize,
    ending: Ending,
    pace: LookAheadPace,
}

/// How a step finds the new mark after its cleanups.
#[derive(Clone, Copy, Debug)]
enum Ending {
    At(Position),
    /// The step has used up its pages. The new mark is the oldest event that is left, or this bound if that
    /// is lower.
    AtFirstEvent(Position),
    /// The oldest range tombstone is empty. It stays listed until the end of the step, because
    /// readers look for stale lease attachments only while there is one.
    AfterRangeTombstone,
    /// The mark stays. The sweep advances to this address.
    Sweep(u64),
}

/// What the step at a given mark removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// History events before this position.
    History(Position),
    /// Leaves of the oldest range tombstone.
    RangeTombstone,
    /// The versions replaced by events at the compact revision.
    Replaced,
    /// Garbage in the values tree, from this address on.
    Sweep(u64),
}

impl Phase {
    fn of(trees: &Trees, mark: Position) -> Phase {
        if let Some(address) = sweep::position(trees) {
            return Phase::Sweep(address);
        }
        if Position::first_of(trees.first_event_revision()) <= mark {
            assert!(VersionLayout::CompactsReplaced <= trees.version_layout);
            return Phase::Replaced;
        }
        match trees.compactable_range_tombstone().map(|oldest| Position::first_of(oldest.revision))
        {
            Some(tombstone) if tombstone <= mark => Phase::RangeTombstone,
            Some(tombstone) => Phase::History(tombstone),
            None => Phase::History(Position::first_of(trees.first_event_revision().max(0))),
        }
    }
}

/// The value of the mark when nothing is left to remove. After a compaction to 107, that is the last position
/// of revision 107, because the versions that its events replaced are freed too. In an older layout, which
/// keeps those versions, it is the first position of 107.
pub(crate) fn end(trees: &Trees) -> Position {
    let revision = trees.first_event_revision().max(0);
    let has_replaced = 0 < revision && revision == trees.compact_revision;
    match VersionLayout::CompactsReplaced <= trees.version_layout && has_replaced {
        true => Position::last_of(revision),
        false => Position::first_of(revision),
    }
}

/// Whether the next step ends before `revision`, however far the compact revision moves first.
pub(crate) fn next_step_spares(trees: &Trees, revision: i64) -> Result<bool, PageError> {
    // The entry of a sweep's step names an address, so it never removes history.
    if sweep::position(trees).is_some() {
        return Ok(true);
    }
    // No step goes beyond the oldest range tombstone, so one that is older than `revision` protects it.
    if trees.range_tombstones.first().is_some_and(|oldest| oldest.revision < revision) {
        return Ok(true);
    }
    // The step's pages and one more leaf must lie before `revision`. The first event of that leaf becomes the
    // mark, and a mark past the start of `revision` would make it count as removed.
    let bound = Position::first_of(revision).to_key();
    trim::has_leaves_before(&trees.history, &trees.store, &bound, COMPACT_STEP_PAGES_MAX + 1)
}

/// Reads what [`StepInProgress::begin`] reads at `mark`, and returns the step's cleanups.
pub(crate) fn plan(trees: &Trees, mark: Position) -> Result<Vec<Cleanup>, PageError> {
    let (store, pages_max) = (&trees.store, COMPACT_STEP_PAGES_MAX);
    match Phase::of(trees, mark) {
        Phase::History(bound) => Ok(plan_history(trees, &[], bound)?.0),
        Phase::RangeTombstone => {
            let (tree, mut dropped) = (&trees.range_tombstones[0].keys, DroppedVersions::default());
            let mut on_entry = |key: &[u8], value: &[u8]| dropped.add(key, &Version::decode(value));
            trim::preflight_take_leaves(tree, store, pages_max, &mut on_entry)?;
            Ok(dropped.into_cleanups().collect())
        }
        Phase::Replaced => Ok(replaced::plan(trees, mark)?.0),
        Phase::Sweep(from) => Ok(sweep::plan(trees, from)?.0),
    }
}

/// The cleanups of a step that begins at the history leaf of the key `from`. If the step uses up its
/// pages, also returns the first event that it leaves.
fn plan_history(
    trees: &Trees,
    from: &[u8],
    bound: Position,
) -> Result<(Vec<Cleanup>, Option<Position>), PageError> {
    let (Trees { store, history, .. }, mut cleanups) = (trees, Vec::new());
    let mut on_flagged = |key: &[u8], event: &[u8]| {
        cleanups.extend(Cleanup::of_event(Position::from_key(key), event));
    };
    let (bound, pages_max) = (bound.to_key(), COMPACT_STEP_PAGES_MAX);
    let next = trim::preflight_trim(history, store, from..&bound, pages_max, &mut on_flagged)?;
    Ok((cleanups, next.map(|key| Position::from_key(&key))))
}

/// Reads what the step at `mark` will probably read or, if `is_thorough`, all that it may read.
pub(crate) fn preflight(
    trees: &Trees,
    mark: Position,
    is_thorough: bool,
    budget: &mut WorkBudget,
) -> Result<(), PageError> {
    let cleanups = join_packed(plan(trees, mark)?);
    budget.spend((COMPACT_STEP_PAGES_MAX + cleanups.len()) as u32);
    preflight_cleanups(trees, &cleanups, is_thorough)
}

fn preflight_cleanups(
    trees: &Trees,
    cleanups: &[Cleanup],
    is_thorough: bool,
) -> Result<(), PageError> {
    let mut misses = Misses::default();
    for cleanup in cleanups {
        misses.note(cleanup.preflight(trees, is_thorough));
    }
    misses.finish()
}

impl StepInProgress {
    /// Begins to remove some data before the compact revision. This part is not sliced.
    pub(crate) fn begin(
        trees: &mut Trees,
        budget: &mut WorkBudget,
    ) -> Result<StepInProgress, PageError> {
        let mark = trees.compact_mark;
        assert!(mark < end(trees) || sweep::position(trees).is_some());
        let (cleanups, ending) = match Phase::of(trees, mark) {
            Phase::History(bound) => {
                budget.spend(COMPACT_STEP_PAGES_MAX as u32);
                trim_history(trees, mark, bound)?
            }
            Phase::RangeTombstone => {
                budget.spend(2 * COMPACT_STEP_PAGES_MAX as u32);
                trim_range_tombstone(trees, mark)?
            }
            Phase::Replaced => {
                budget.spend(REPLACED_PER_STEP_MAX / 4);
                trees.close_history();
                let (cleanups, next) = replaced::plan(trees, mark)?;
                (cleanups, Ending::At(next))
            }
            Phase::Sweep(from) => {
                let (cleanups, next) = sweep::plan(trees, from)?;
                budget.spend(COMPACT_STEP_PAGES_MAX as u32);
                (cleanups, Ending::Sweep(next))
            }
        };
        let cleanups = join_packed(cleanups);
        Ok(StepInProgress { cleanups, done: 0, ending, pace: LookAheadPace::default() })
    }

    /// Runs a slice of the cleanups. After the last, it advances the mark and returns true. Call it again
    /// after [`WriteError::Waiting`]. The store `is_full` while NOSPACE is raised.
    pub(crate) fn advance(
        &mut self,
        trees: &mut Trees,
        is_full: bool,
        budget: &mut WorkBudget,
    ) -> Result<bool, WriteError> {
        while let Some(cleanup) = self.cleanups.get(self.done) {
            let checked = trees.check(|| cleanup.preflight(trees, false));
            if checked.is_err() && self.pace.is_due(self.done) {
                let end = self.cleanups.len().min(self.done + LOOK_AHEAD_CHANGES);
                trees.request_pages(|| {
                    preflight_cleanups(trees, &self.cleanups[self.done..end], false)
                });
            }
            checked?;
            cleanup.apply(trees)?;
            self.done += 1;
            budget.spend(cleanup.units());
            if budget.is_spent() && self.done < self.cleanups.len() {
                return Ok(false);
            }
        }
        let mark = trees.read_or_wait(|| self.next_mark(trees))?;
        if let Ending::AfterRangeTombstone = self.ending {
            trees.range_tombstones.remove(0);
        }
        assert!(trees.compact_mark <= mark);
        trees.compact_mark = mark;
        if let Ending::Sweep(next) = self.ending {
            sweep::advance(trees, next);
        } else if end(trees) <= mark {
            sweep::begin_if_due(trees, is_full);
            sweep::end_hurry_if_done(trees);
        }
        Ok(true)
    }

    /// The mark after this step.
    pub(crate) fn next_mark(&self, trees: &Trees) -> Result<Position, PageError> {
        match self.ending {
            Ending::At(mark) => Ok(mark),
            Ending::Sweep(_) => Ok(trees.compact_mark),
            Ending::AtFirstEvent(bound) => first_event_up_to(trees, bound),
            Ending::AfterRangeTombstone => {
                Ok(Position::first_of(trees.range_tombstones[0].revision + 1))
            }
        }
    }
}

/// Removes some events before `bound`.
///
/// A leaf is freed without being read if it records no deletions and owns no overflow pages, which
/// hold long keys and values.
fn trim_history(
    trees: &mut Trees,
    mark: Position,
    bound: Position,
) -> Result<(Vec<Cleanup>, Ending), PageError> {
    assert!(mark < bound);
    let mut cleanups = Vec::new();
    let mut on_flagged = |key: &[u8], event: &[u8]| {
        let at = Position::from_key(key);
        assert!(mark <= at && at < bound);
        cleanups.extend(Cleanup::of_event(at, event));
    };
    trees.close_history();
    let Trees { store, history, .. } = trees;
    let (pages_max, events) = (COMPACT_STEP_PAGES_MAX, history.entries);
    let trimmed = trim::trim_before(history, store, &bound.to_key(), pages_max, &mut on_flagged)?;
    trees.removed_events += events - trees.history.entries;
    let ending = match trimmed {
        Trimmed::Done => Ending::At(bound),
        Trimmed::More => Ending::AtFirstEvent(bound),
    };
    Ok((cleanups, ending))
}

/// The position of the oldest event, or `bound` if that is lower.
fn first_event_up_to(trees: &Trees, bound: Position) -> Result<Position, PageError> {
    let mut cursor = trees.history.cursor(&trees.store);
    if !cursor.seek_first()? {
        // The history tree is empty. That is possible only if all events from the bound on are those of range
        // tombstones, or if the events of the newest revision are being dropped.
        let last = trees.range_tombstones.last().map(|last| last.revision);
        let is_dropping = trees.dropped_revision == Some(bound.main - 1);
        assert!(is_dropping || Some(bound.main) <= last, "the bound has an event");
        return Ok(bound);
    }
    // If the budget ended exactly at the last leaf below the bound, this was the last step.
    Ok(Position::from_key(cursor.key()?).min(bound))
}

/// Frees some leaves of the oldest range tombstone. `mark.sub` counts the entries freed so far.
fn trim_range_tombstone(
    trees: &mut Trees,
    mark: Position,
) -> Result<(Vec<Cleanup>, Ending), PageError> {
    let (store, oldest) = (&mut trees.store, &mut trees.range_tombstones[0]);
    assert!(mark.main == oldest.revision);
    let mut dropped = DroppedVersions::default();
    let mut on_entry = |key: &[u8], value: &[u8]| dropped.add(key, &Version::decode(value));
    let gone = trim::take_leaves(&mut oldest.keys, store, COMPACT_STEP_PAGES_MAX, &mut on_entry)?;
    let gone = u32::try_from(gone).expect("a step takes few entries");
    let sub = mark.sub.checked_add(gone).expect("fewer than 2^32 entries");
    let ending = match oldest.keys.height {
        0 => Ending::AfterRangeTombstone,
        _ => Ending::At(Position { sub, ..mark }),
    };
    Ok((dropped.into_cleanups().collect(), ending))
}

/// Removes a key whose newest version is the tombstone at `at`.
fn drop_key(trees: &mut Trees, at: Position, key: &[u8]) -> Result<(), PageError> {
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
