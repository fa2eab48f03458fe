//! Scrubbing: verifies the disk's copy of every page of a store once, in the background, so that
//! corruption is found before a request needs the page.
//!
//! A scrub walks the store's B+trees one after another, and then its freelist. It reads nothing
//! itself: each step names a batch of pages, which the caller reads from the disk and passes to
//! [`Scrub::on_read`] before the next step. The trees may change in any way meanwhile.
//!
//! Invariants:
//! - When a scrub finishes, every page that was in use both at its start and at its end has been
//!   verified, unless it was still in the checkpoint writer's memory, or at or below a skipped page.
//! - The tree of current keys is scrubbed first. Writes move data from it to the other trees and
//!   never back, so data that moves during a scrub is not missed.
//!
//! Source: `docs/design/repair.md`.

use super::trees::Trees;
use super::verify::{GARBAGE, HISTORY, KEYS, SYSTEM, VALUES, owned_run};
use super::version::Position;
use crate::page::fetches::Fetch;
use crate::page::map::{PageError, PageNumber};
use crate::page::meta::Meta;
use crate::page::scrub::{DiskCopies, FreelistWalk};
use crate::tree::Tree;
use crate::tree::scrub::walk;

/// A scrub in progress. It does not survive a reopening of its store.
#[derive(Clone, Debug, Default)]
pub struct Scrub {
    phase: Phase,
    /// The key at which to continue.
    from: Vec<u8>,
    copies: DiskCopies,
}

/// What a scrub needs next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScrubStep {
    /// The results of these reads. There may be none.
    Read(Vec<Fetch>),
    /// These pages are in use, and corrupt on the disk. The scrub reports each of them again until
    /// [`Scrub::on_repaired`] or [`Scrub::skip`] is called.
    Corrupt(Vec<PageError>),
    /// Nothing: it is complete.
    Done,
}

/// What is being scrubbed, in the order of scrubbing. Data moves from the keys tree to the history
/// tree or to a range tombstone (a subtree cut out by a large deletion), so those come later.
#[derive(Clone, Copy, Debug, Default)]
enum Phase {
    #[default]
    Keys,
    /// The history tree up to this revision. Later events need no scrub, because they own only
    /// overflow runs that are new or were verified with the keys tree.
    History(i64),
    System,
    /// The values tree below this address. Later values are in pages that are new.
    Values(u64),
    Garbage,
    /// The oldest range tombstone at or after this revision.
    RangeTombstone(i64),
    Freelist(FreelistWalk),
}

impl Scrub {
    /// The pages that were read and found intact so far.
    pub fn pages(&self) -> u64 {
        self.copies.verified_pages()
    }

    /// Verifies the result of a read that the last step named. `None` is a read error.
    pub fn on_read(&mut self, read: Fetch, bytes: Option<&[u8]>) {
        self.copies.on_read(read, bytes);
    }

    /// Pages have been written again, so those that were found corrupt are read once more.
    pub fn on_repaired(&mut self) {
        self.copies.forget_failures();
    }

    /// Goes on without a corrupt page, and without the pages that only it refers to.
    pub fn skip(&mut self, page: PageNumber) {
        self.copies.skip(page);
    }

    /// Advances over the pages that have been read, and asks for about `pages_max` more.
    pub(crate) fn step(
        &mut self,
        trees: &Trees,
        revision: i64,
        checkpoint: Option<&Meta>,
        pages_max: u32,
    ) -> ScrubStep {
        self.copies.begin_walk(trees.store.interval(), pages_max);
        if let Some((tree, kind, next_phase)) = self.tree(trees, revision) {
            let owned_run = |key: &[u8], value: &[u8]| owned_run(kind, key, value);
            let is_done = walk(&tree, &trees.store, &owned_run, &mut self.from, &mut self.copies);
            if is_done || self.is_past_end() {
                self.phase = next_phase;
                self.from.clear();
            }
        } else if let Phase::Freelist(freelist) = &mut self.phase
            && checkpoint.is_none_or(|meta| freelist.advance(meta, &mut self.copies))
        {
            return ScrubStep::Done;
        }
        match self.copies.end_walk() {
            corrupt if corrupt.is_empty() => ScrubStep::Read(self.copies.reads()),
            corrupt => ScrubStep::Corrupt(corrupt),
        }
    }

    /// Whether the scrub is past all that may be unverified in a tree that grows at its end.
    fn is_past_end(&self) -> bool {
        match self.phase {
            Phase::History(end) => Position::last_of(end).to_key()[..] < self.from[..],
            Phase::Values(end) => end.to_be_bytes()[..] < self.from[..],
            _ => false,
        }
    }

    /// The tree to scrub, its kind (which decides how its values own runs) and the next phase.
    /// `None` after the last tree.
    fn tree(&mut self, trees: &Trees, revision: i64) -> Option<(Tree, usize, Phase)> {
        Some(match self.phase {
            // Include the next revision, because its entry may be half applied and have moved runs
            // to history.
            Phase::Keys => (trees.keys, KEYS, Phase::History(revision + 1)),
            Phase::History(_) => (trees.history, HISTORY, Phase::System),
            Phase::System => (trees.system, SYSTEM, Phase::Values(trees.packing.next_address)),
            Phase::Values(_) => (trees.values, VALUES, Phase::Garbage),
            Phase::Garbage => (trees.garbage, GARBAGE, Phase::RangeTombstone(0)),
            Phase::RangeTombstone(revision) => {
                let mut tombstones = trees.range_tombstones.iter();
                let Some(tombstone) = tombstones.find(|it| revision <= it.revision) else {
                    self.phase = Phase::Freelist(FreelistWalk::default());
                    return None;
                };
                if revision < tombstone.revision {
                    // Compaction has removed the range tombstone that was being scrubbed.
                    self.phase = Phase::RangeTombstone(tombstone.revision);
                    self.from.clear();
                }
                (tombstone.keys, KEYS, Phase::RangeTombstone(tombstone.revision + 1))
            }
            Phase::Freelist(_) => return None,
        })
    }
}
