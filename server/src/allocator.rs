//! The process's allocator, mimalloc. It has a heap for each thread, and takes no lock that would let one
//! thread stop a core.
//!
//! Source: docs/design/memory.md.

use mimalloc::sys::{mi_option_arena_purge_immediate_size, mi_option_purge_delay};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The allocator returns a free block by itself after this long, or at once from this size on. A member
/// reaches neither.
const PURGE_DELAY_MS: i32 = i32::MAX;
const PURGED_AT_ONCE_KIB: i32 = i32::MAX;

/// Leaves it to [`trim`] to return free memory. By default, whichever thread allocates next does that for
/// all the others. A delay that the environment sets is kept.
pub fn trim_only_on_request() {
    if std::env::var_os("MIMALLOC_PURGE_DELAY").is_none() {
        mimalloc::option_set(mi_option_purge_delay, PURGE_DELAY_MS.into());
        mimalloc::option_set(mi_option_arena_purge_immediate_size, PURGED_AT_ONCE_KIB.into());
    }
}

/// Returns the free memory of all threads to the kernel. They go on allocating meanwhile.
pub fn trim() {
    mimalloc::collect(true);
}

/// The allocator turns huge pages off for the process, and the commands that it runs would inherit that.
pub fn allow_huge_pages() {
    // A failure only costs those commands time.
    let _ = rustix::thread::disable_transparent_huge_pages(false);
}
