//! *Early writes*: dirty leaves and overflow runs go to their places in the file before their interval
//! ends, and leave memory. They are read from the file like durable pages, and a change loads them again
//! under the same numbers. Branches stay in memory.
//!
//! Invariants:
//! - Early writes allocate and free no page, so the checkpoint does not depend on them.
//! - They begin only when the last checkpoint is durable. Until then, the older meta page may refer to
//!   pages that this interval has allocated.
//! - One batch is written at a time, and its images stay until it is synced.

use std::collections::VecDeque;

use super::arena::Arena;
use super::checkpoint::PageWrite;
use super::layout::header;
use super::map::{PAGE_SIZE_BYTES, PageNumber};
use super::pager::Pager;
use super::seal::checksum_node;

/// The early writes of the current interval.
#[derive(Debug, Default)]
pub(super) struct EarlyWrites {
    /// How many of the interval's pages have had their turn, in the order of allocation.
    examined: usize,
    /// Pages that changed after their turn. They are likely to change again, so they go last.
    changed: VecDeque<PageNumber>,
    /// The first pages of the batch that is being written.
    batch: Vec<PageNumber>,
    /// The dirty pages that are in the file alone.
    pub written_pages: u64,
}

impl EarlyWrites {
    pub fn is_writing(&self) -> bool {
        !self.batch.is_empty()
    }

    /// Begins a batch of about `pages_max` pages. `firsts` are those of the interval.
    pub fn begin(
        &mut self,
        (arena, pager): (&mut Arena, &mut Pager),
        firsts: &[PageNumber],
        pages_max: u64,
    ) -> Vec<PageWrite> {
        let (mut writes, mut pages) = (Vec::new(), 0);
        while pages < pages_max
            && let Some(first) = self.next(firsts)
        {
            if arena.is_open(first) && header(arena.image_mut(first)).level == 0 {
                arena.checksum_open(first, checksum_node);
            }
            let Some(bytes) = arena.share_early(first) else { continue };
            let count = (bytes.len() / PAGE_SIZE_BYTES) as u32;
            pager.on_planned(first, count, false);
            pages += u64::from(count);
            writes.push(PageWrite { first, bytes });
        }
        writes.sort_unstable_by_key(|write| write.first);
        self.batch.extend(writes.iter().map(|write| write.first));
        writes
    }

    fn next(&mut self, firsts: &[PageNumber]) -> Option<PageNumber> {
        let first = firsts.get(self.examined).copied();
        self.examined += usize::from(first.is_some());
        first.or_else(|| self.changed.pop_front())
    }

    /// The batch is synced. Returns the page after the last that has left memory.
    pub fn end(&mut self, arena: &mut Arena) -> u64 {
        let mut end = 0;
        for first in self.batch.drain(..) {
            match arena.drop_written(first) {
                Some(pages) => {
                    self.written_pages += u64::from(pages);
                    end = first.0 + u64::from(pages);
                }
                None => self.changed.push_back(first),
            }
        }
        end
    }

    /// A leaf is in memory again.
    pub fn on_loaded(&mut self, page: PageNumber) {
        self.written_pages -= 1;
        self.changed.push_back(page);
    }
}
