//! Tests that the memory budget charges a buffer for what the server's allocator takes.

use api::allocated_bytes;

const PAGE_BYTES: usize = 4 << 10;

#[test]
fn a_small_buffer_is_charged_for_its_whole_block() {
    assert_eq!(allocated_bytes(0), 0);
    for capacity in 1..=32 << 10 {
        assert_eq!(allocated_bytes(capacity), mimalloc::good_size(capacity), "{capacity}");
    }
}

#[test]
fn a_large_buffer_is_charged_for_the_pages_that_it_touches() {
    for capacity in ((32 << 10) + 1..4 << 20).step_by(1_001) {
        assert_eq!(allocated_bytes(capacity), capacity.next_multiple_of(PAGE_BYTES));
        assert!(allocated_bytes(capacity) <= mimalloc::good_size(capacity), "{capacity}");
    }
}
