//! Reading everything that a store holds once, while it serves.
//!
//! A page that this process did not write may not be what its parent says. Who needs one finds that out,
//! and so does a scrub, before anybody needs it. When it has come to its end, every page that the trees
//! still have from before it began was read and was sound.
//! Invariants: the trees may change between two steps in any way; the keys come first and the buried trees
//! last, since what leaves the keys goes to history or is buried.
//! Source: "scrubbing", as file systems and TigerBeetle's grid know it.

use super::trees::Trees;
use super::verify::{HISTORY, KEYS, SYSTEM, owned_run};
use super::version::Position;
use crate::page::map::{Corruption, PageMap};
use crate::tree::{ScrubBatch, Tree};

/// A scrub under way.
#[derive(Clone, Debug, Default)]
pub struct Scrub {
    phase: Phase,
    /// The key to go on from.
    from: Vec<u8>,
    /// The runs of the entries there are on their way from the disk.
    are_runs_prefetched: bool,
    pages: u64,
}

/// What is being read.
#[derive(Clone, Copy, Debug, Default)]
enum Phase {
    #[default]
    Keys,
    /// Up to this revision: later events own what was read with the keys, or is new.
    History(i64),
    System,
    /// The oldest buried tree of this revision or a later one.
    RangeTombstone(i64),
}

impl Scrub {
    /// Pages read so far, without branches. Those of a run are read together.
    pub fn pages(&self) -> u64 {
        self.pages
    }

    /// Reads about `pages_max` pages, and has the next ones fetched from the disk; true when all is read. After
    /// a broken page it goes on at the same place.
    pub(crate) fn step<M: PageMap>(
        &mut self,
        trees: &Trees<M>,
        revision: i64,
        pages_max: u32,
    ) -> Result<bool, Corruption> {
        let Some((tree, kind, behind)) = self.tree(trees, revision) else { return Ok(true) };
        let owned_run = |key: &[u8], value: &[u8]| owned_run(kind, key, value);
        let mut piece = ScrubBatch {
            owned_run: &owned_run,
            pages_max: pages_max.into(),
            pages: 0,
            are_runs_prefetched: self.are_runs_prefetched,
        };
        let from = tree.scrub(&trees.store, &self.from, &mut piece)?;
        self.pages += piece.pages;
        let has_foreseen = piece.are_runs_prefetched && !self.are_runs_prefetched;
        self.are_runs_prefetched = piece.are_runs_prefetched;
        match from.filter(|from| !self.is_past_history_end(from)) {
            Some(from) => {
                assert!(
                    self.from < from || (has_foreseen && self.from == from),
                    "it comes forward"
                );
                self.from = from;
            }
            None => {
                (self.phase, self.are_runs_prefetched) = (behind, false);
                self.from.clear();
            }
        }
        if let Some((tree, ..)) = self.tree(trees, revision) {
            tree.prefetch_scrub(&trees.store, &self.from, pages_max as usize);
        }
        Ok(false)
    }

    /// Whether all events are read that may own something unread.
    fn is_past_history_end(&self, from: &[u8]) -> bool {
        matches!(self.phase, Phase::History(end) if Position::last_of(end).to_key().as_slice() < from)
    }

    /// The tree to read, by whose rules its values own runs, and what comes behind it; `None` at the end.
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
                let buried =
                    trees.range_tombstones.iter().find(|buried| revision <= buried.revision)?;
                if revision < buried.revision {
                    // The one that was being read is gone.
                    self.phase = Phase::RangeTombstone(buried.revision);
                    self.from.clear();
                    self.are_runs_prefetched = false;
                }
                (buried.keys, KEYS, Phase::RangeTombstone(buried.revision + 1))
            }
        })
    }
}
