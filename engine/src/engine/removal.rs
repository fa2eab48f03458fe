//! Reports how far the removal of compacted versions has come, for exports and for the leader that
//! holds the removal back for them.
//!
//! A revision is *intact* while the store has its events and the versions that were live at it. A
//! compaction only forbids new reads, so a revision stays intact until a removal step reaches it.
//!
//! Invariant: whether a revision is intact follows from the store alone, whatever the leader knew.
//!
//! Source: `docs/design/storage.md`.

use super::Engine;
use crate::mvcc::compaction;
use crate::mvcc::version::Position;
use crate::page::map::{PageError, PageMap};

impl<M: PageMap> Engine<M> {
    /// Whether a finished removal step has reached `revision`.
    pub fn is_removed(&self, revision: i64) -> bool {
        !self.trees.is_intact(revision)
    }

    /// Whether a revision that was once readable is still intact. A step that waits for a page has
    /// already removed its events, so it counts too.
    pub(super) fn is_intact(&self, revision: i64) -> Result<bool, PageError> {
        match self.compact_step().filter(|_| revision < self.compact_revision()) {
            Some(step) => Ok(step.next_mark(&self.trees)? <= Position::first_of(revision)),
            None => Ok(self.trees.is_intact(revision)),
        }
    }

    /// Whether the next removal step is certain to leave `revision` intact, even if writes and
    /// compactions are applied before it.
    pub fn next_step_spares(&self, revision: i64) -> Result<bool, PageError> {
        Ok(self.compact_step().is_none() && compaction::next_step_spares(&self.trees, revision)?)
    }
}
