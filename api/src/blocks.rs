//! Blocks of memory that hold the key-values of long lists, and the queue in which they wait for
//! the next list.
//!
//! One buffer for a long list would come fresh from the kernel each time. Its page faults cost more
//! than reading the list, and unmapping it stalls the event loop. Blocks are reused instead, and
//! are freed one at a time.
//!
//! Invariants:
//! - An item lies within one block, and every block but the last is at least seven eighths full.
//! - The number of spare blocks is bounded.
//! - Whether a block is new or reused affects only speed.

use std::collections::VecDeque;
use std::sync::Arc;

use crossbeam_queue::SegQueue;
use prefetch_index::prefetch_index;

/// The capacity of a block, unless it was enlarged for a large item.
pub(crate) const BLOCK_BYTES: usize = 128 << 10;
/// The most that a block leaves unused when the next one begins.
const UNUSED_BYTES_MAX: usize = BLOCK_BYTES / 8;
/// How far prefetching runs ahead of reading or writing a block.
const PREFETCH_BYTES: usize = 2 << 10;
/// The size of a cache line.
const LINE_BYTES: usize = 64;

/// Empty blocks that any thread may take or return.
#[derive(Debug)]
pub(crate) struct SpareBlocks {
    queue: SegQueue<Vec<u8>>,
    count_max: usize,
}

impl SpareBlocks {
    /// Creates an empty queue that keeps up to `size_bytes_max`.
    pub fn new(size_bytes_max: usize) -> SpareBlocks {
        SpareBlocks { queue: SegQueue::new(), count_max: size_bytes_max / BLOCK_BYTES }
    }

    pub fn size_bytes(&self) -> usize {
        self.queue.len() * BLOCK_BYTES
    }

    pub fn take(&self) -> Option<Vec<u8>> {
        self.queue.pop()
    }

    /// Keeps a block, or frees it if the queue is full.
    fn give(&self, mut block: Vec<u8>) {
        if self.queue.len() < self.count_max && BLOCK_BYTES <= block.capacity() {
            block.clear();
            block.shrink_to(BLOCK_BYTES);
            self.queue.push(block);
        }
    }
}

/// A sequence of items in blocks. Dropping it makes the blocks spare.
#[derive(Clone, Debug)]
pub(crate) struct Blocks {
    blocks: VecDeque<Vec<u8>>,
    size_bytes: usize,
    spare: Arc<SpareBlocks>,
}

impl Blocks {
    pub fn new(spare: Arc<SpareBlocks>) -> Blocks {
        Blocks { blocks: VecDeque::new(), size_bytes: 0, spare }
    }

    /// The size of the items.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// The block to which the caller must append an item of `size_bytes`.
    #[inline]
    pub fn appendable(&mut self, size_bytes: usize) -> &mut Vec<u8> {
        let unused_bytes = self.blocks.back().map_or(0, |last| last.capacity() - last.len());
        if unused_bytes < size_bytes && unused_bytes <= UNUSED_BYTES_MAX {
            let block = self.spare.take().unwrap_or_else(|| Vec::with_capacity(BLOCK_BYTES));
            self.blocks.push_back(block);
        }
        self.size_bytes += size_bytes;
        let last = self.blocks.back_mut().expect("an item is never empty, so it has a block");
        last.reserve_exact(size_bytes);
        prefetch_ahead(last, last.len(), size_bytes);
        last
    }

    /// Replaces the last block with a smaller copy if too much of it is unused.
    pub fn trim(&mut self) {
        if let Some(last) = self.blocks.back_mut()
            && UNUSED_BYTES_MAX < last.capacity() - last.len()
        {
            let copy = last.clone();
            self.spare.give(std::mem::replace(last, copy));
        }
    }

    /// The contents of the blocks, in order.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.blocks.iter().map(Vec::as_slice)
    }

    /// The contents of the first block.
    pub fn front(&self) -> Option<&[u8]> {
        self.blocks.front().map(Vec::as_slice)
    }

    /// Makes the first block spare.
    pub fn pop_front(&mut self) {
        if let Some(first) = self.blocks.pop_front() {
            self.size_bytes -= first.len();
            self.spare.give(first);
        }
    }
}

impl Drop for Blocks {
    fn drop(&mut self) {
        self.blocks.drain(..).for_each(|block| self.spare.give(block));
    }
}

/// Prefetches the memory that follows an item of `size_bytes` at `offset`. A long list does not fit
/// in the CPU's cache, and the CPU's own prefetching stops at every page boundary.
#[inline]
pub(crate) fn prefetch_ahead(block: &[u8], offset: usize, size_bytes: usize) {
    let begin = offset + size_bytes.max(PREFETCH_BYTES);
    for at in (begin..offset + size_bytes + PREFETCH_BYTES).step_by(LINE_BYTES) {
        prefetch_index(block, at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(spare: &Arc<SpareBlocks>, sizes: impl Iterator<Item = usize>) -> Blocks {
        let mut blocks = Blocks::new(Arc::clone(spare));
        sizes.for_each(|size| blocks.appendable(size).extend_from_slice(&vec![7; size]));
        blocks
    }

    #[test]
    fn items_of_any_size_waste_little_memory() {
        let spare = Arc::new(SpareBlocks::new(usize::MAX));
        for sizes in [[1_000; 2], [UNUSED_BYTES_MAX + 1; 2], [70_000; 2], [50, 3 * BLOCK_BYTES]] {
            let blocks = filled(&spare, sizes.into_iter().cycle().take(200));
            assert_eq!(blocks.size_bytes(), 100 * (sizes[0] + sizes[1]));
            let capacity: usize = blocks.blocks.iter().map(Vec::capacity).sum();
            assert!(capacity <= blocks.size_bytes() / 7 * 8 + BLOCK_BYTES, "{sizes:?}");
        }
        assert!(std::iter::from_fn(|| spare.take()).all(|block| block.capacity() == BLOCK_BYTES));
    }

    #[test]
    fn trimming_gives_up_a_nearly_empty_last_block() {
        let spare = Arc::new(SpareBlocks::new(usize::MAX));
        let mut blocks = filled(&spare, [BLOCK_BYTES, 2_000].into_iter());
        blocks.trim();
        assert_eq!(blocks.blocks.iter().map(Vec::capacity).sum::<usize>(), blocks.size_bytes());
        assert_eq!(spare.size_bytes(), BLOCK_BYTES);
    }

    #[test]
    fn spare_blocks_are_bounded_and_reused() {
        let spare = Arc::new(SpareBlocks::new(3 * BLOCK_BYTES));
        drop(filled(&spare, std::iter::repeat_n(BLOCK_BYTES, 5)));
        assert_eq!(spare.size_bytes(), 3 * BLOCK_BYTES);
        let _blocks = filled(&spare, std::iter::repeat_n(BLOCK_BYTES, 2));
        assert_eq!(spare.size_bytes(), BLOCK_BYTES);
    }
}
