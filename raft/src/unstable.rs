//! Tracks the log writes that the Raft node has handed to its caller, until the caller reports them
//! as durable.
//!
//! Several writes may be pending at once. Each write remembers its last entry, which determines how
//! far the log is durable when the write completes.
//!
//! Invariants:
//! - The last durable index <= the last index handed out for writing <= the last index of the log.
//! - If log truncation removes any entry of a pending write, completing that write does not advance
//!   the durable index.

use std::collections::VecDeque;

use crate::ballot::Ballot;
use crate::types::{EntryId, Index, ReadyNumber};

/// The pending writes of the log and the hard state, which a crash may lose.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Unstable {
    /// The last index submitted for writing.
    submitted: Index,
    /// The last durable index.
    persisted: Index,
    /// The number of the newest write.
    number: ReadyNumber,
    /// The unconfirmed writes, oldest first.
    outstanding: VecDeque<PendingWrite>,
}

/// What one Ready asked the caller to persist.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct PendingWrite {
    pub number: ReadyNumber,
    pub ballot: Option<Ballot>,
    /// The last entry of the write.
    pub last: Option<EntryId>,
    pub snapshot: Option<Index>,
}

impl Unstable {
    pub(crate) fn new(last: Index) -> Unstable {
        Unstable {
            submitted: last,
            persisted: last,
            number: ReadyNumber(0),
            outstanding: VecDeque::new(),
        }
    }

    pub(crate) fn submitted(&self) -> Index {
        self.submitted
    }

    pub(crate) fn persisted(&self) -> Index {
        self.persisted
    }

    /// The number of the newest write.
    pub(crate) fn number(&self) -> ReadyNumber {
        self.number
    }

    pub(crate) fn has_outstanding(&self) -> bool {
        !self.outstanding.is_empty()
    }

    /// Whether a submitted snapshot is not durable yet.
    pub(crate) fn has_snapshot(&self) -> bool {
        self.outstanding.iter().any(|write| write.snapshot.is_some())
    }

    /// Records a new pending write and returns its number.
    pub(crate) fn submit(
        &mut self,
        ballot: Option<Ballot>,
        last: Option<EntryId>,
        snapshot: Option<Index>,
    ) -> ReadyNumber {
        if let Some(last) = last {
            assert!(self.submitted < last.index);
            self.submitted = last.index;
        }
        self.number = self.number.next();
        let number = self.number;
        self.outstanding.push_back(PendingWrite { number, ballot, last, snapshot });
        number
    }

    /// Removes and returns the oldest pending write if its number is at most `number`.
    pub(crate) fn confirm(&mut self, number: ReadyNumber) -> Option<PendingWrite> {
        assert!(number <= self.number, "confirmed a Ready that does not exist");
        if self.outstanding.front()?.number <= number { self.outstanding.pop_front() } else { None }
    }

    /// Records that the entries up to `index` are durable.
    pub(crate) fn persist_to(&mut self, index: Index) {
        assert!(index <= self.submitted);
        self.persisted = self.persisted.max(index);
    }

    /// Records that the entries from `from` on are being replaced. Pending writes that reach them
    /// no longer confirm any entries. Comparing index and term on completion would not be enough:
    /// the log may by then hold an entry with the same index and term that is not yet written.
    pub(crate) fn truncate_from(&mut self, from: Index) {
        let kept = from.previous();
        self.submitted = self.submitted.min(kept);
        self.persisted = self.persisted.min(kept);
        for write in &mut self.outstanding {
            write.last = write.last.filter(|last| last.index <= kept);
        }
    }

    /// Records that a snapshot up to `index` replaces the log. Only old entries up to `commit`
    /// still count as durable, because the snapshot contains them.
    pub(crate) fn restore(&mut self, index: Index, commit: Index) {
        assert!(commit < index);
        self.submitted = index;
        self.persisted = self.persisted.min(commit);
        for write in &mut self.outstanding {
            write.last = None;
            write.snapshot = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Term;

    fn id(index: u64, term: u64) -> EntryId {
        EntryId { index: Index(index), term: Term(term) }
    }

    fn confirm(unstable: &mut Unstable, number: ReadyNumber) {
        while let Some(write) = unstable.confirm(number) {
            if let Some(last) = write.last {
                unstable.persist_to(last.index);
            }
        }
    }

    #[test]
    fn confirmations_may_be_late_repeated_or_cumulative() {
        let mut unstable = Unstable::new(Index(3));
        let first = unstable.submit(None, Some(id(4, 1)), None);
        let second = unstable.submit(None, Some(id(6, 1)), None);
        let third = unstable.submit(None, Some(id(7, 1)), None);
        assert_eq!(unstable.persisted(), Index(3));
        confirm(&mut unstable, second);
        assert_eq!(unstable.persisted(), Index(6));
        confirm(&mut unstable, first);
        assert_eq!(unstable.persisted(), Index(6));
        assert!(unstable.has_outstanding());
        confirm(&mut unstable, third);
        assert_eq!(unstable.persisted(), Index(7));
        assert!(!unstable.has_outstanding());
    }

    #[test]
    fn a_write_of_replaced_entries_confirms_nothing_even_if_they_come_back() {
        let mut unstable = Unstable::new(Index(3));
        let first = unstable.submit(None, Some(id(5, 2)), None);
        unstable.truncate_from(Index(5));
        let second = unstable.submit(None, Some(id(5, 3)), None);
        unstable.truncate_from(Index(5));
        let third = unstable.submit(None, Some(id(5, 2)), None);
        confirm(&mut unstable, first);
        assert_eq!(unstable.persisted(), Index(3), "the old (5, 2) is not the new one");
        confirm(&mut unstable, second);
        assert_eq!(unstable.persisted(), Index(3));
        confirm(&mut unstable, third);
        assert_eq!(unstable.persisted(), Index(5));
    }

    #[test]
    fn truncation_before_at_and_inside_what_is_persisted() {
        let mut unstable = Unstable::new(Index(8));
        unstable.truncate_from(Index(9));
        assert_eq!((unstable.submitted(), unstable.persisted()), (Index(8), Index(8)));
        unstable.truncate_from(Index(8));
        assert_eq!((unstable.submitted(), unstable.persisted()), (Index(7), Index(7)));
        unstable.truncate_from(Index(3));
        assert_eq!((unstable.submitted(), unstable.persisted()), (Index(2), Index(2)));
    }

    #[test]
    fn a_snapshot_replaces_what_was_outstanding() {
        let mut unstable = Unstable::new(Index(3));
        let first = unstable.submit(None, Some(id(9, 2)), None);
        unstable.restore(Index(8), Index(2));
        let second = unstable.submit(None, None, Some(Index(8)));
        assert!(unstable.has_snapshot());
        confirm(&mut unstable, first);
        assert_eq!(unstable.persisted(), Index(2));
        assert_eq!(unstable.confirm(second).unwrap().snapshot, Some(Index(8)));
        unstable.persist_to(Index(8));
        assert_eq!(unstable.persisted(), Index(8));
    }
}
