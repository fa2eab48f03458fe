//! The process's allocator, mimalloc. It has a heap for each thread, and takes no lock that would let one
//! thread stop a core.
//!
//! Source: docs/design/memory.md.

use member::Allocator;
use mimalloc::sys::{mi_option_arena_purge_immediate_size, mi_option_purge_delay};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The allocator returns a free block by itself after this long, or at once from this size on. A member
/// reaches neither, unless [`return_at_once`] lowers the size.
const PURGE_DELAY_MS: i32 = i32::MAX;
const PURGED_AT_ONCE_KIB: i32 = i32::MAX;

/// Leaves it to the member to decide when free memory is returned. By default, whichever thread allocates
/// next returns it for all the others. A delay that the environment sets is kept.
pub fn hand_over() -> Allocator {
    let trim = || mimalloc::collect(true);
    if std::env::var_os("MIMALLOC_PURGE_DELAY").is_some() {
        return Allocator { trim, return_at_once: |_| {} };
    }
    mimalloc::option_set(mi_option_purge_delay, PURGE_DELAY_MS.into());
    return_at_once(false);
    Allocator { trim, return_at_once }
}

/// mimalloc keeps its options in atomics, so they may change while other threads allocate.
fn return_at_once(is_on: bool) {
    let size_kib = if is_on { 0 } else { PURGED_AT_ONCE_KIB };
    mimalloc::option_set(mi_option_arena_purge_immediate_size, size_kib.into());
}

/// The allocator turns huge pages off for the process, and the commands that it runs would inherit that.
pub fn allow_huge_pages() {
    // A failure only costs those commands time.
    let _ = rustix::thread::disable_transparent_huge_pages(false);
}
