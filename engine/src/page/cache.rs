//! Asking the processor for memory that is needed soon.
//!
//! A read that misses the caches holds up all that follows it, a few hundred instructions later; a hint
//! does not, so the memory comes while other work is done.
//! Invariant: a hint reads nothing, changes nothing and never faults: no result depends on one.

use prefetch_index::prefetch_index;

/// Asks for the line of memory in which `items[at]` begins; harmless if there is no such item.
#[inline(always)]
pub(crate) fn prefetch_at<T>(items: &[T], at: usize) {
    prefetch_index(items, at);
}

/// Asks for all lines of `bytes`.
#[inline(always)]
pub(crate) fn prefetch(bytes: &[u8]) {
    for line in 0..bytes.len().div_ceil(LINE_BYTES) {
        prefetch_at(bytes, line * LINE_BYTES);
    }
    // They may begin anywhere in a line, and so reach into one more.
    prefetch_at(bytes, bytes.len().saturating_sub(1));
}

/// What the processor fetches at once.
const LINE_BYTES: usize = 64;
