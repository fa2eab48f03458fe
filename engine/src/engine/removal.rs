//! Reports how far the removal of compacted versions has come, and where its next steps will end.
//! Exports need that, and so does the leader that proposes the steps or holds them back.
//!
//! A revision is *intact* while the store has its events and the versions that were live at it. A
//! compaction only forbids new reads, so a revision stays intact until a removal step reaches it.
//!
//! Invariant: whether a revision is intact follows from the store alone, whatever the leader knew.
//!
//! Source: `docs/design/storage.md`.

use super::{CompactMark, Engine};
use crate::mvcc::compaction;
use crate::mvcc::version::Position;
use crate::page::map::PageError;

impl Engine {
    /// Whether a finished removal step has reached `revision`.
    pub fn is_removed(&self, revision: i64) -> bool {
        !self.trees.is_intact(revision)
    }

    /// Whether a revision that was once readable is still intact. A step that has paused has
    /// already removed its events, so it counts too.
    pub(super) fn is_intact(&self, revision: i64) -> Result<bool, PageError> {
        match self.compact_step().filter(|_| revision < self.compact_revision()) {
            Some(step) => Ok(step.next_mark(&self.trees)? <= Position::first_of(revision)),
            None => Ok(self.trees.is_intact(revision)),
        }
    }

    /// Whether a removal step has begun, and has paused or waits for a page.
    pub fn is_removing(&self) -> bool {
        self.compact_step().is_some()
    }

    /// The mark that the step at `mark` will probably leave, where `mark` is the pending one or was
    /// predicted from it. Returns `None` unless both are in the middle of the history or of a sweep.
    /// Where reads do not block, it also requests the step's pages, and fails with a missing one.
    pub fn predict_step(&self, mark: CompactMark) -> Result<Option<CompactMark>, PageError> {
        assert!(!self.is_removing());
        Ok(match mark.main {
            CompactMark::PURGE => None,
            CompactMark::SWEEP => compaction::predict::sweep_step(&self.trees, mark.sub as u64)?
                .map(|address| CompactMark { sub: address as i64, ..mark }),
            main => {
                let mark = Position { main, sub: mark.sub as u32 };
                compaction::predict::history_step(&self.trees, mark)?
                    .map(|Position { main, sub }| CompactMark { main, sub: i64::from(sub) })
            }
        })
    }

    /// Whether the next removal step is certain to leave `revision` intact, even if writes and
    /// compactions are applied before it.
    pub fn next_step_spares(&self, revision: i64) -> Result<bool, PageError> {
        Ok(self.compact_step().is_none() && compaction::next_step_spares(&self.trees, revision)?)
    }
}
