//! What the events at the compact revision replaced is taken away: nobody is told of it.
//!
//! These events stay until the next compaction, so that a watch from there works. Where the last thing that
//! happened is the deletion of nearly everything, what it deleted would stay with them, and who deletes and
//! compacts because the store is full would have no room afterwards.
//! Invariants: events, their order and their keys stay as they are; a version that an event of the same
//! revision replaced stays too, since the event before it may have left its content there; the step from a
//! mark depends on the trees alone.
//! Source: fact sheet of etcd's behaviour, section 5.4; the model in `tests/model.rs`.

use crate::lease;
use crate::limits::REPLACED_PER_STEP_MAX;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Content, Position, Record, ValueRef, Version};
use crate::page::layout::RunRef;
use crate::page::map::{Corruption, PageMap};
use crate::tree::EntryFlags;

/// An entry to be written anew, without what it held.
struct StrippedEntry {
    key: Vec<u8>,
    value: Vec<u8>,
    flags: EntryFlags,
}

/// What a step is to do.
#[derive(Default)]
struct StepPlan {
    entries: Vec<StrippedEntry>,
    runs: Vec<RunRef>,
    leased: Vec<(i64, Vec<u8>)>,
    /// Events looked at.
    count: u32,
}

impl<M: PageMap> Trees<M> {
    /// Does it for some events from `mark` on; returns where to go on, which is the revision's last position
    /// when all is done.
    pub(crate) fn drop_replaced(&mut self, mark: Position) -> Result<Position, Corruption> {
        assert!(mark.main == self.compact_revision);
        self.close_history();
        let is_buried = self.is_range_tombstone_revision(mark.main);
        let found =
            if is_buried { self.plan_range_tombstone(mark)? } else { self.plan_events(mark)? };
        let Trees { store, history, range_tombstones: buried, .. } = &mut *self;
        let tree = if is_buried { &mut buried[0].keys } else { history };
        for StrippedEntry { key, value, flags: mark } in &found.entries {
            let was_there = tree.insert(store, key, value, *mark)?;
            assert!(was_there, "an event keeps its place");
        }
        found.runs.iter().for_each(|run| self.store.free_run(run));
        for (id, key) in &found.leased {
            if !self.is_leased_by(*id, key)? {
                lease::detach_if_attached(&mut self.store, &mut self.system, *id, key)?;
            }
        }
        if found.count < REPLACED_PER_STEP_MAX {
            return Ok(Position::last_of(mark.main));
        }
        Ok(Position { sub: mark.sub + found.count, ..mark })
    }

    /// Reads what the next [`Trees::forget_replaced`] may read.
    pub(crate) fn preflight_drop_replaced(&self, mark: Position) -> Result<(), Corruption> {
        let is_buried = self.is_range_tombstone_revision(mark.main);
        let found =
            if is_buried { self.plan_range_tombstone(mark)? } else { self.plan_events(mark)? };
        let tree = if is_buried { &self.range_tombstones[0].keys } else { &self.history };
        for entry in &found.entries {
            tree.preflight(&self.store, &entry.key)?;
        }
        for (id, key) in &found.leased {
            self.keys.get(&self.store, key)?;
            lease::preflight(&self.store, &self.system, *id, key)?;
        }
        Ok(())
    }

    /// Whether all that happened at the oldest revision left is a burial.
    fn is_range_tombstone_revision(&self, revision: i64) -> bool {
        let oldest = self.range_tombstones.first().map(|oldest| oldest.revision);
        assert!(oldest.is_none_or(|oldest| revision <= oldest), "older ones are gone by now");
        oldest == Some(revision)
    }

    /// Keys that were buried at the revision, from the `mark.sub`-th on.
    fn plan_range_tombstone(&self, mark: Position) -> Result<StepPlan, Corruption> {
        let mut found = StepPlan::default();
        let mut cursor = self.range_tombstones[0].keys.cursor(&self.store);
        let mut on_entry = cursor.seek_weight(mark.sub.into())?;
        while on_entry && found.count < REPLACED_PER_STEP_MAX {
            let version = Version::decode(cursor.value());
            if let Some(content) = version.content {
                let key = cursor.key()?;
                found.count += 1;
                found.runs.extend(version.run());
                if content.lease != 0 {
                    found.leased.push((content.lease, key.to_vec()));
                }
                let content = Content { lease: 0, value: ValueRef::Inline(b""), ..content };
                let mut value = Vec::new();
                Version { content: Some(content), ..version }.encode(&mut value);
                let mark = EntryFlags { has_weight: true, visit: false };
                found.entries.push(StrippedEntry { key: key.to_vec(), value, flags: mark });
            }
            on_entry = cursor.next()?;
        }
        Ok(found)
    }

    /// Events of the revision, from `mark` on.
    fn plan_events(&self, mark: Position) -> Result<StepPlan, Corruption> {
        let mut found = StepPlan::default();
        let mut cursor = self.history.cursor(&self.store);
        let mut on_entry = cursor.seek_at_or_after(&mark.to_key())?;
        while on_entry && found.count < REPLACED_PER_STEP_MAX {
            let key = cursor.key()?;
            if Position::from_key(key).main != mark.main {
                break;
            }
            found.count += 1;
            let record = Record::decode(cursor.value());
            if let Some(replaced) = record.undo.filter(|replaced| replaced.at.main < mark.main) {
                found.runs.extend(replaced.run());
                let mut value = Vec::new();
                Record { undo: None, ..record }.encode(&[], &mut value);
                let visit = Record::needs_visit(record.is_deletion, None);
                let mark = EntryFlags { has_weight: false, visit };
                found.entries.push(StrippedEntry { key: key.to_vec(), value, flags: mark });
            }
            on_entry = cursor.next()?;
        }
        Ok(found)
    }
}
