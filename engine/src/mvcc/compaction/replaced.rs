//! The last phase of compaction: frees the values from earlier revisions that were overwritten or
//! deleted at exactly the compact revision.
//!
//! Each watch event is stored together with the previous version of its key. Compaction keeps the
//! events at the compact revision, so that a watch can start there. Those events are delivered
//! without their previous versions, so this phase can remove the versions.
//!
//! Invariants:
//! - The events, their order and their keys do not change.
//! - The phase runs in bounded steps. A step's effect depends only on the store's contents and on
//!   the step's starting position (the *mark*).
//!
//! Source: `docs/format/versions.md`.

use crate::lease;
use crate::limits::REPLACED_PER_STEP_MAX;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Content, Position, Record, ValueRef, Version};
use crate::page::layout::RunRef;
use crate::page::map::{PageError, PageMap};
use crate::tree::EntryFlags;

/// A tree entry to rewrite without its replaced version.
struct StrippedEntry {
    key: Vec<u8>,
    value: Vec<u8>,
    flags: EntryFlags,
}

/// The changes that one step will make.
#[derive(Default)]
struct StepPlan {
    entries: Vec<StrippedEntry>,
    runs: Vec<RunRef>,
    leased: Vec<(i64, Vec<u8>)>,
    /// The number of events examined.
    count: u32,
}

/// Removes the replaced versions of some events from `mark` on. Returns the new mark, which is
/// the revision's last position when all are done.
///
/// Without this phase, deleting most keys of a full store and compacting at that revision would
/// leave all the deleted values on disk.
pub(crate) fn step<M: PageMap>(
    trees: &mut Trees<M>,
    mark: Position,
) -> Result<Position, PageError> {
    assert!(mark.main == trees.compact_revision);
    trees.close_history();
    let is_range_tombstone = is_range_tombstone_revision(trees, mark.main);
    let plan = if is_range_tombstone {
        plan_range_tombstone(trees, mark)?
    } else {
        plan_events(trees, mark)?
    };
    let Trees { store, history, range_tombstones, .. } = &mut *trees;
    let tree = if is_range_tombstone { &mut range_tombstones[0].keys } else { history };
    for StrippedEntry { key, value, flags } in &plan.entries {
        let was_there = tree.insert(store, key, value, *flags)?;
        assert!(was_there, "the rewritten entry exists");
    }
    plan.runs.iter().for_each(|run| trees.store.free_run(run));
    for (id, key) in &plan.leased {
        if !trees.is_leased_by(*id, key)? {
            lease::detach_if_attached(&mut trees.store, &mut trees.system, *id, key)?;
        }
    }
    if plan.count < REPLACED_PER_STEP_MAX {
        return Ok(Position::last_of(mark.main));
    }
    Ok(Position { sub: mark.sub + plan.count, ..mark })
}

/// Reads what the next `forget_replaced` may read.
pub(crate) fn preflight_step<M: PageMap>(
    trees: &Trees<M>,
    mark: Position,
) -> Result<(), PageError> {
    let is_range_tombstone = is_range_tombstone_revision(trees, mark.main);
    let plan = if is_range_tombstone {
        plan_range_tombstone(trees, mark)?
    } else {
        plan_events(trees, mark)?
    };
    let tree = if is_range_tombstone { &trees.range_tombstones[0].keys } else { &trees.history };
    for entry in &plan.entries {
        tree.preflight(&trees.store, &entry.key)?;
    }
    for (id, key) in &plan.leased {
        trees.keys.get(&trees.store, key)?;
        lease::preflight(&trees.store, &trees.system, *id, key)?;
    }
    Ok(())
}

/// Whether `revision`, the oldest one left, is that of a range tombstone.
fn is_range_tombstone_revision<M: PageMap>(trees: &Trees<M>, revision: i64) -> bool {
    let oldest = trees.range_tombstones.first().map(|oldest| oldest.revision);
    assert!(
        oldest.is_none_or(|oldest| revision <= oldest),
        "older range tombstones were removed first"
    );
    oldest == Some(revision)
}

/// Plans a step over the range tombstone's live keys, starting at number `mark.sub`.
fn plan_range_tombstone<M: PageMap>(
    trees: &Trees<M>,
    mark: Position,
) -> Result<StepPlan, PageError> {
    let mut plan = StepPlan::default();
    let mut cursor = trees.range_tombstones[0].keys.cursor(&trees.store);
    let mut on_entry = cursor.seek_weight(mark.sub.into())?;
    while on_entry && plan.count < REPLACED_PER_STEP_MAX {
        let version = Version::decode(cursor.value());
        if let Some(content) = version.content {
            let key = cursor.key()?;
            plan.count += 1;
            plan.runs.extend(version.run());
            if content.lease != 0 {
                plan.leased.push((content.lease, key.to_vec()));
            }
            let content = Content { lease: 0, value: ValueRef::Inline(b""), ..content };
            let mut value = Vec::new();
            Version { content: Some(content), ..version }.encode(&mut value);
            let flags = EntryFlags { has_weight: true, visit: false };
            plan.entries.push(StrippedEntry { key: key.to_vec(), value, flags });
        }
        on_entry = cursor.next()?;
    }
    Ok(plan)
}

/// Plans a step over the revision's events, starting at `mark`.
///
/// A previous version stays if it was itself written at the compact revision, because the event
/// that wrote it may have no other copy of the value.
fn plan_events<M: PageMap>(trees: &Trees<M>, mark: Position) -> Result<StepPlan, PageError> {
    let mut plan = StepPlan::default();
    let mut cursor = trees.history.cursor(&trees.store);
    let mut on_entry = cursor.seek_at_or_after(&mark.to_key())?;
    while on_entry && plan.count < REPLACED_PER_STEP_MAX {
        let key = cursor.key()?;
        if Position::from_key(key).main != mark.main {
            break;
        }
        plan.count += 1;
        let record = Record::decode(cursor.value());
        if let Some(replaced) = record.undo.filter(|replaced| replaced.at.main < mark.main) {
            plan.runs.extend(replaced.run());
            let mut value = Vec::new();
            Record { undo: None, ..record }.encode(&[], &mut value);
            let visit = Record::needs_visit(record.is_deletion, None);
            let flags = EntryFlags { has_weight: false, visit };
            plan.entries.push(StrippedEntry { key: key.to_vec(), value, flags });
        }
        on_entry = cursor.next()?;
    }
    Ok(plan)
}
