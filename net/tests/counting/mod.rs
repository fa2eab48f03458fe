//! A global allocator for tests that counts allocations per thread, so that those of the test
//! harness's other threads are not counted.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// Counts allocations and forwards them to the system allocator.
struct Counting;

thread_local! {
    // This has a constant initialiser and no destructor, so accessing it does not allocate.
    static ALLOCATIONS: Cell<usize> = const { Cell::new(0) };
}

/// The allocations and reallocations of this thread so far.
pub fn allocations() -> usize {
    ALLOCATIONS.get()
}

// SAFETY: every call is forwarded unchanged to `System`. Updating the thread-local counter does not
// allocate, so it cannot recurse.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the contract of `dealloc`, and the pointer came from `System`.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: the caller upholds the contract of `realloc`, and the pointer came from `System`.
        unsafe { System.realloc(pointer, layout, size) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;
