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

use super::cleanup::{Cleanup, DroppedVersions};
use crate::limits::REPLACED_PER_STEP_MAX;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Content, Position, Record, ValueRef, Version};
use crate::page::map::PageError;
use crate::tree::read_ahead::{ReadAhead, Scan};
use crate::tree::{EntryFlags, Tree};

/// The changes that one step will make.
#[derive(Default)]
struct StepPlan {
    /// The entries to rewrite without their replaced versions, and then the rest.
    cleanups: Vec<Cleanup>,
    /// The number of events examined.
    count: u32,
}

impl StepPlan {
    /// Requests the leaves that the rest of the step examines, after it has missed one.
    fn read_ahead(&self, trees: &Trees, tree: &Tree, from: &[u8]) {
        let entries_max = u64::from(REPLACED_PER_STEP_MAX - self.count);
        ReadAhead::default().leaves(&trees.store, tree, Scan { from, end: None, entries_max });
    }
}

/// Returns the edits that remove the replaced versions of some events from `mark` on, and the mark
/// after them, which is the revision's last position when all are done.
///
/// Without this phase, deleting most keys of a full store and compacting at that revision would
/// leave all the deleted values on disk.
pub(super) fn plan(trees: &Trees, mark: Position) -> Result<(Vec<Cleanup>, Position), PageError> {
    assert!(mark.main == trees.compact_revision);
    let StepPlan { cleanups, count } = if is_range_tombstone_revision(trees, mark.main) {
        plan_range_tombstone(trees, mark)?
    } else {
        plan_events(trees, mark)?
    };
    if count < REPLACED_PER_STEP_MAX {
        return Ok((cleanups, Position::last_of(mark.main)));
    }
    Ok((cleanups, Position { sub: mark.sub + count, ..mark }))
}

/// Whether `revision`, the oldest one left, is that of a range tombstone.
fn is_range_tombstone_revision(trees: &Trees, revision: i64) -> bool {
    let oldest = trees.range_tombstones.first().map(|oldest| oldest.revision);
    assert!(
        oldest.is_none_or(|oldest| revision <= oldest),
        "older range tombstones were removed first"
    );
    oldest == Some(revision)
}

/// Plans a step over the range tombstone's live keys, starting at number `mark.sub`.
fn plan_range_tombstone(trees: &Trees, mark: Position) -> Result<StepPlan, PageError> {
    let (mut plan, mut dropped) = (StepPlan::default(), DroppedVersions::default());
    let tree = &trees.range_tombstones[0].keys;
    let mut cursor = tree.cursor(&trees.store);
    let mut last_key: &[u8] = &[];
    let mut on_entry = cursor.seek_weight(mark.sub.into())?;
    while on_entry && plan.count < REPLACED_PER_STEP_MAX {
        let version = Version::decode(cursor.value());
        if let Some(content) = version.content {
            let key = cursor.key()?;
            (plan.count, last_key) = (plan.count + 1, key);
            dropped.add(key, &version);
            let content = Content { lease: 0, value: ValueRef::Inline(b""), ..content };
            let mut value = Vec::new();
            Version { content: Some(content), ..version }.encode(&mut value);
            let flags = EntryFlags { has_weight: true, visit: false };
            plan.cleanups.push(Cleanup::Rewrite {
                is_event: false,
                key: key.to_vec(),
                value,
                flags,
            });
        }
        on_entry = cursor.next().inspect_err(|_| plan.read_ahead(trees, tree, last_key))?;
    }
    plan.cleanups.extend(dropped.into_cleanups());
    Ok(plan)
}

/// Plans a step over the revision's events, starting at `mark`.
///
/// A previous version stays if it was itself written at the compact revision, because the event
/// that wrote it may have no other copy of the value.
fn plan_events(trees: &Trees, mark: Position) -> Result<StepPlan, PageError> {
    let (mut plan, mut values) = (StepPlan::default(), Vec::new());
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
            values.extend(Cleanup::of_value(&replaced));
            let mut value = Vec::new();
            Record { undo: None, ..record }.encode(&[], &mut value);
            let visit = Record::needs_visit(record.is_deletion, None);
            let flags = EntryFlags { has_weight: false, visit };
            plan.cleanups.push(Cleanup::Rewrite {
                is_event: true,
                key: key.to_vec(),
                value,
                flags,
            });
        }
        on_entry = cursor.next().inspect_err(|_| plan.read_ahead(trees, &trees.history, key))?;
    }
    plan.cleanups.append(&mut values);
    Ok(plan)
}
