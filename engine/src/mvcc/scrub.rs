//! Scrubbing: verifies every page of a store once, in the background, so that corruption is found
//! before a request needs the page.
//!
//! A scrub walks the store's B+trees one after another. It is spread over many calls, and the trees
//! may change in any way between two calls.
//!
//! Invariants:
//! - When a scrub finishes, every page that was in use both at its start and at its end has been
//!   verified.
//! - The tree of current keys is scrubbed first. Writes move data from it to the other trees and
//!   never back, so data that moves during a scrub is not missed.
//!
//! Source: `docs/design/repair.md`.

use super::trees::Trees;
use super::verify::{HISTORY, KEYS, SYSTEM, owned_run};
use super::version::Position;
use crate::page::map::{PageError, PageMap};
use crate::tree::scrub::{prefetch_scrub, scrub_batch};
use crate::tree::{ScrubBatch, Tree};

/// A scrub in progress.
#[derive(Clone, Debug, Default)]
pub struct Scrub {
    phase: Phase,
    /// The key at which to continue.
    from: Vec<u8>,
    /// Whether readahead was requested for the overflow runs of the entries at `from`.
    are_runs_prefetched: bool,
    pages: u64,
}

/// The tree being scrubbed, in the order of scrubbing. Data moves from the keys tree to the history
/// tree or to a range tombstone (a subtree cut out by a large deletion), so those come later.
#[derive(Clone, Copy, Debug, Default)]
enum Phase {
    #[default]
    Keys,
    /// History up to this revision. Later events own only runs that are new or were read with the
    /// keys.
    History(i64),
    System,
    /// The oldest range tombstone at or after this revision.
    RangeTombstone(i64),
}

impl Scrub {
    /// Pages read so far, including those of overflow runs and excluding branches.
    pub fn pages(&self) -> u64 {
        self.pages
    }

    /// Reads about `pages_max` pages and requests readahead for the next ones. Returns true when
    /// the scrub is complete. After a corrupt page, the next call retries the same position.
    pub(crate) fn step<M: PageMap>(
        &mut self,
        trees: &Trees<M>,
        revision: i64,
        pages_max: u32,
    ) -> Result<bool, PageError> {
        let Some((tree, kind, next_phase)) = self.tree(trees, revision) else { return Ok(true) };
        let owned_run = |key: &[u8], value: &[u8]| owned_run(kind, key, value);
        let mut batch = ScrubBatch {
            owned_run: &owned_run,
            pages_max: pages_max.into(),
            pages: 0,
            are_runs_prefetched: self.are_runs_prefetched,
        };
        let from = scrub_batch(&tree, &trees.store, &self.from, &mut batch)?;
        self.pages += batch.pages;
        let has_prefetched = batch.are_runs_prefetched && !self.are_runs_prefetched;
        self.are_runs_prefetched = batch.are_runs_prefetched;
        match from.filter(|from| !self.is_past_history_end(from)) {
            Some(from) => {
                assert!(
                    self.from < from || (has_prefetched && self.from == from),
                    "a scrub step makes progress"
                );
                self.from = from;
            }
            None => {
                (self.phase, self.are_runs_prefetched) = (next_phase, false);
                self.from.clear();
            }
        }
        if let Some((tree, ..)) = self.tree(trees, revision) {
            prefetch_scrub(&tree, &trees.store, &self.from, pages_max as usize);
        }
        Ok(false)
    }

    /// Whether `from` is past all events that may own unverified runs.
    fn is_past_history_end(&self, from: &[u8]) -> bool {
        matches!(self.phase, Phase::History(end) if Position::last_of(end).to_key().as_slice() < from)
    }

    /// The tree to scrub, its kind (which decides how its values own runs) and the next phase.
    /// `None` at the end.
    fn tree<M: PageMap>(
        &mut self,
        trees: &Trees<M>,
        revision: i64,
    ) -> Option<(Tree, usize, Phase)> {
        Some(match self.phase {
            // An entry of the next revision may be half applied.
            Phase::Keys => (trees.keys, KEYS, Phase::History(revision + 1)),
            Phase::History(_) => (trees.history, HISTORY, Phase::System),
            Phase::System => (trees.system, SYSTEM, Phase::RangeTombstone(0)),
            Phase::RangeTombstone(revision) => {
                let tombstone = trees
                    .range_tombstones
                    .iter()
                    .find(|tombstone| revision <= tombstone.revision)?;
                if revision < tombstone.revision {
                    // Compaction has removed the range tombstone that was being scrubbed.
                    self.phase = Phase::RangeTombstone(tombstone.revision);
                    self.from.clear();
                    self.are_runs_prefetched = false;
                }
                (tombstone.keys, KEYS, Phase::RangeTombstone(tombstone.revision + 1))
            }
        })
    }
}
