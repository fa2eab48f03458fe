//! The in-memory Raft log of one replica, with its commit and applied indexes.
//!
//! Invariants:
//! - The indexes are ordered: `base` (just before the first entry in memory) <= `applied` <=
//!   `applying` (handed to the caller to apply) <= `commit` <= the last index.
//! - The last durable index is at most the last index.
//! - The commit and applied indexes never decrease.
//! - An entry at or below the commit index is never replaced.
//! - Terms never decrease along the log.
//! - Only `compact` and `restore` drop a prefix.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice", sections 3.5, 3.6 and 5.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::error::{LogError, StepError};
use crate::types::{Entry, EntryId, EntryKind, Index, Term};
use crate::unstable::Unstable;

/// The entries in memory, and how far they are submitted for writing, durable, committed and
/// applied.
#[derive(Clone, Debug, Hash)]
pub(crate) struct RaftLog {
    /// The entry just before the first one in memory.
    base: EntryId,
    /// The entries after `base`, without gaps.
    entries: VecDeque<Entry>,
    commit: Index,
    /// The last entry that the caller has received for applying.
    applying: Index,
    applied: Index,
    /// The size of the entries in (applied, applying].
    applying_size_bytes: usize,
    /// The size of the entries after `applied`.
    unapplied_size_bytes: usize,
    /// The size of all entries in memory.
    size_bytes: usize,
    pub(crate) unstable: Unstable,
}

impl RaftLog {
    /// Creates a log from durable `entries` that follow `base`. The state machine contains
    /// everything up to `applied`.
    pub(crate) fn new(
        base: EntryId,
        entries: VecDeque<Entry>,
        applied: Index,
        commit: Index,
    ) -> RaftLog {
        let last = Index(base.index.0 + entries.len() as u64);
        assert!(base.index <= applied && applied <= commit);
        assert!(commit <= last);
        let size_bytes = entries.iter().map(Entry::size_bytes).sum();
        let unapplied = entries.iter().skip_while(|entry| entry.index <= applied);
        let unapplied_size_bytes = unapplied.map(Entry::size_bytes).sum();
        RaftLog {
            base,
            entries,
            commit,
            applying: applied,
            applied,
            applying_size_bytes: 0,
            unapplied_size_bytes,
            size_bytes,
            unstable: Unstable::new(last),
        }
    }

    pub(crate) fn base(&self) -> EntryId {
        self.base
    }

    pub(crate) fn last(&self) -> EntryId {
        self.entries.back().map_or(self.base, Entry::id)
    }

    pub(crate) fn commit(&self) -> Index {
        self.commit
    }

    /// The size of all entries in memory.
    pub(crate) fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.size_bytes + self.entries.capacity() * size_of::<Entry>()
    }

    pub(crate) fn unapplied_size_bytes(&self) -> usize {
        self.unapplied_size_bytes
    }

    /// Whether committed entries are waiting to be applied and the unapplied entries exceed
    /// `size_bytes_max`. Uncommitted entries alone never trigger this, because further appends may
    /// be needed to commit them.
    pub(crate) fn is_apply_behind(&self, size_bytes_max: usize) -> bool {
        self.applied < self.commit && size_bytes_max < self.unapplied_size_bytes
    }

    /// The last entry known to be committed.
    pub(crate) fn committed(&self) -> EntryId {
        let term = self.term_of(self.commit).expect("base <= commit <= last");
        EntryId { index: self.commit, term }
    }

    pub(crate) fn applied(&self) -> Index {
        self.applied
    }

    /// The entry at `index`, if it is in memory.
    pub(crate) fn entry(&self, index: Index) -> Option<&Entry> {
        let slot = index.0.checked_sub(self.base.index.0)?.checked_sub(1)?;
        self.entries.get(usize::try_from(slot).ok()?)
    }

    /// The term of the entry at `index`, or `None` if it was compacted or does not exist.
    pub(crate) fn term_of(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        self.entry(index).map(|entry| entry.term)
    }

    /// Whether the log has an entry with this index and term.
    pub(crate) fn matches(&self, id: EntryId) -> bool {
        self.term_of(id.index) == Some(id.term)
    }

    /// Appends a new entry on the leader.
    pub(crate) fn append(&mut self, term: Term, kind: EntryKind, data: Bytes) -> EntryId {
        let last = self.last();
        assert!(last.term <= term);
        let id = EntryId { index: last.index.next(), term };
        let entry = Entry { term, index: id.index, kind, data };
        self.push(entry);
        id
    }

    fn push(&mut self, entry: Entry) {
        self.size_bytes += entry.size_bytes();
        self.unapplied_size_bytes += entry.size_bytes();
        self.entries.push_back(entry);
    }

    /// Appends the leader's entries on a follower, keeping those that match and replacing a
    /// conflicting suffix. Returns the last index that is now known to match the leader's log.
    ///
    /// # Errors
    /// [`StepError::CommittedConflict`] if a committed entry would be replaced.
    pub(crate) fn append_after(
        &mut self,
        previous: EntryId,
        entries: Vec<Entry>,
    ) -> Result<Index, StepError> {
        assert!(self.matches(previous));
        let matched = entries.last().map_or(previous.index, |entry| entry.index);
        let new_from = entries.iter().position(|entry| !self.matches(entry.id()));
        let Some(new_from) = new_from else {
            return Ok(matched);
        };
        let from = entries[new_from].index;
        if from <= self.commit {
            return Err(StepError::CommittedConflict { index: from });
        }
        if from <= self.last().index {
            self.truncate_from(from);
        }
        assert!(self.last().index.next() == from);
        for entry in entries.into_iter().skip(new_from) {
            self.push(entry);
        }
        assert!(self.last().index == matched);
        Ok(matched)
    }

    #[cold]
    #[inline(never)]
    fn truncate_from(&mut self, from: Index) {
        assert!(self.commit < from);
        let kept = from.0 - self.base.index.0 - 1;
        let dropped = self.entries.drain(kept as usize..);
        let size_bytes = dropped.map(|entry| entry.size_bytes()).sum::<usize>();
        self.size_bytes -= size_bytes;
        self.unapplied_size_bytes -= size_bytes;
        self.unstable.truncate_from(from);
    }

    /// Finds the last entry at or below `index` whose term is at most `term`. The entries after it
    /// have later terms, so they cannot match a log that has `term` at `index`.
    ///
    /// If the search reaches compacted entries, it returns the first such index with term 0.
    ///
    /// For example, if the terms are 1 1 3 3 3 5, index 6 and term 4 give index 5 and term 3.
    pub(crate) fn last_at_most(&self, index: Index, term: Term) -> EntryId {
        let mut at = index.min(self.last().index);
        loop {
            match self.term_of(at) {
                Some(found) if term < found && Index(0) < at => at = at.previous(),
                Some(found) => return EntryId { index: at, term: found },
                None => return EntryId { index: at, term: Term(0) },
            }
        }
    }

    /// Advances the commit index to `index`. Returns whether it changed.
    pub(crate) fn commit_to(&mut self, index: Index) -> bool {
        assert!(index <= self.last().index);
        let moves = self.commit < index;
        self.commit = self.commit.max(index);
        moves
    }

    /// Whether `take_committed` would return an entry.
    pub(crate) fn has_committed(&self, size_bytes_max: usize) -> bool {
        self.applying < self.commit
            && (self.applying == self.applied || self.applying_size_bytes < size_bytes_max)
    }

    /// Adds committed entries to `out`, in order and each once, until `size_bytes_max` of entries
    /// are waiting to be applied.
    pub(crate) fn take_committed(&mut self, size_bytes_max: usize, out: &mut Vec<Entry>) {
        while self.has_committed(size_bytes_max) {
            let index = self.applying.next();
            let entry = self.entry(index).expect("applied, so base, is below applying <= last");
            let entry = entry.clone();
            self.applying = index;
            self.applying_size_bytes += entry.size_bytes();
            out.push(entry);
        }
    }

    /// Records that the state machine contains everything up to `index`.
    pub(crate) fn apply_to(&mut self, index: Index) {
        // A smaller index is ignored: a snapshot may have overtaken the entries that were being
        // applied.
        assert!(index <= self.applying, "applied an entry that no Ready contained");
        while self.applied < index {
            self.applied = self.applied.next();
            let size_bytes = self.entry(self.applied).map_or(0, Entry::size_bytes);
            assert!(size_bytes <= self.applying_size_bytes);
            self.applying_size_bytes -= size_bytes;
            self.unapplied_size_bytes -= size_bytes;
        }
    }

    /// Records that the caller replaced its state with one that contains everything up to `index`.
    /// Entries up to there are no longer returned for applying.
    pub(crate) fn adopt(&mut self, index: Index) {
        assert!(
            self.applied < index && index <= self.commit,
            "the index must be committed and not applied"
        );
        self.apply_to(index.min(self.applying));
        if self.applying < index {
            assert!(self.applied == self.applying && self.applying_size_bytes == 0);
            let skipped = self.iter_between(self.applied, index).map(Entry::size_bytes);
            self.unapplied_size_bytes -= skipped.sum::<usize>();
            (self.applying, self.applied) = (index, index);
        }
    }

    /// The index of the first unapplied configuration change at or below `up_to`.
    pub(crate) fn first_unapplied_change(&self, up_to: Index) -> Option<Index> {
        let mut entries = self.iter_between(self.applied, up_to.max(self.applied));
        entries.find(|entry| entry.kind == EntryKind::ConfigChange).map(|entry| entry.index)
    }

    /// The entries in (after, up_to].
    pub(crate) fn iter_between(&self, after: Index, up_to: Index) -> impl Iterator<Item = &Entry> {
        assert!(self.base.index <= after);
        assert!(up_to <= self.last().index);
        let skipped = after.0 - self.base.index.0;
        let count = up_to.0.saturating_sub(after.0);
        self.entries.range(skipped as usize..(skipped + count) as usize)
    }

    /// Adds entries to `out`, starting at `from`: at least one, and then as many as fit in
    /// `size_bytes_max`. Returns their size.
    ///
    /// # Errors
    /// [`LogError`] if `from` is not in memory.
    pub(crate) fn read(
        &self,
        from: Index,
        size_bytes_max: usize,
        out: &mut Vec<Entry>,
    ) -> Result<usize, LogError> {
        if from <= self.base.index {
            return Err(LogError::Compacted);
        }
        if self.last().index < from {
            return Err(LogError::Unavailable);
        }
        let mut size_bytes = 0;
        for entry in self.iter_between(from.previous(), self.last().index) {
            if 0 < size_bytes && size_bytes_max < size_bytes + entry.size_bytes() {
                break;
            }
            size_bytes += entry.size_bytes();
            out.push(entry.clone());
        }
        Ok(size_bytes)
    }

    /// Whether some entries have not been submitted for writing yet.
    pub(crate) fn has_unsubmitted(&self) -> bool {
        self.unstable.submitted() < self.last().index
    }

    /// Adds the unsubmitted entries to `out`, sharing their data, and returns the last one's ID.
    pub(crate) fn take_unsubmitted(&self, out: &mut Vec<Entry>) -> Option<EntryId> {
        if !self.has_unsubmitted() {
            return None;
        }
        out.extend(self.iter_between(self.unstable.submitted(), self.last().index).cloned());
        Some(self.last())
    }

    /// Drops the entries up to `up_to` from memory. Does nothing if they are already gone.
    pub(crate) fn compact(&mut self, up_to: Index) {
        assert!(up_to <= self.applied, "compaction beyond the applied index");
        assert!(up_to <= self.unstable.persisted(), "compaction beyond what is durable");
        let Some(term) = self.term_of(up_to) else {
            assert!(up_to < self.base.index);
            return;
        };
        let dropped = up_to.0 - self.base.index.0;
        let dropped = self.entries.drain(..dropped as usize);
        self.size_bytes -= dropped.map(|entry| entry.size_bytes()).sum::<usize>();
        self.base = EntryId { index: up_to, term };
    }

    /// Frees the capacity that compacted entries took.
    pub(crate) fn shrink(&mut self) {
        self.entries.shrink_to_fit();
    }

    /// Replaces the whole log with a snapshot that ends at `last`.
    pub(crate) fn restore(&mut self, last: EntryId) {
        assert!(self.commit < last.index);
        self.unstable.restore(last.index, self.commit);
        self.entries.clear();
        self.size_bytes = 0;
        self.base = last;
        self.commit = last.index;
        // The caller installs the snapshot before it applies any later entry.
        self.applying = last.index;
        self.applied = last.index;
        self.applying_size_bytes = 0;
        self.unapplied_size_bytes = 0;
    }
}

#[cfg(test)]
#[path = "log_test.rs"]
mod tests;
