//! CPU prefetch hints for memory that will be needed soon.
//!
//! An ordinary load that misses the CPU cache stalls the instructions after it. A prefetch does
//! not, so the memory arrives while other work continues.
//!
//! Invariants:
//! - A prefetch affects only speed. It changes no data and never faults.

use prefetch_index::prefetch_index;

/// Prefetches the cache line in which `items[at]` begins. It is harmless if `at` is out of bounds.
#[inline(always)]
pub(crate) fn prefetch_at<T>(items: &[T], at: usize) {
    prefetch_index(items, at);
}

/// Prefetches all cache lines of `bytes`.
#[inline(always)]
pub(crate) fn prefetch(bytes: &[u8]) {
    for line in 0..bytes.len().div_ceil(LINE_BYTES) {
        prefetch_at(bytes, line * LINE_BYTES);
    }
    // An unaligned slice can extend into one more line.
    prefetch_at(bytes, bytes.len().saturating_sub(1));
}

/// The size of a cache line.
const LINE_BYTES: usize = 64;
