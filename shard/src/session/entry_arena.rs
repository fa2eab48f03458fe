//! Allocates the buffers for proposed log entries from shared chunks, to avoid one allocation per
//! put.
//!
//! A chunk stays allocated until all of its entries are freed. That rarely wastes memory, because
//! the entries proposed in one pass of the event loop are freed at about the same time: they are
//! logged, or sent to the leader, together.
//!
//! Invariants:
//! - An entry's bytes never move and never overlap another entry's.
//! - An entry never spans chunks. A large entry gets its own allocation instead of part of a chunk.

use bytes::BytesMut;

/// The unused remainder of the current chunk.
#[derive(Debug, Default)]
pub(crate) struct EntryArena {
    chunk: BytesMut,
}

impl EntryArena {
    /// Returns a buffer with the entry that `encode` appends, which must be exactly `size_bytes`
    /// long.
    pub fn allocate(&mut self, size_bytes: usize, encode: impl FnOnce(&mut BytesMut)) -> BytesMut {
        if SHARED_SIZE_BYTES_MAX < size_bytes {
            let mut entry = BytesMut::with_capacity(size_bytes);
            encode(&mut entry);
            assert!(entry.len() == size_bytes);
            return entry;
        }
        if self.chunk.capacity() < size_bytes {
            self.chunk = BytesMut::with_capacity(CHUNK_SIZE_BYTES);
        }
        let capacity = self.chunk.capacity();
        encode(&mut self.chunk);
        let entry = self.chunk.split();
        // `encode` stayed within its size, so the chunk was not reallocated.
        assert!(entry.len() == size_bytes && self.chunk.capacity() == capacity - size_bytes);
        entry
    }
}

/// The size of a shared chunk.
const CHUNK_SIZE_BYTES: usize = 16 << 10;
/// Larger entries get their own allocation.
const SHARED_SIZE_BYTES_MAX: usize = CHUNK_SIZE_BYTES / 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_keep_their_bytes_while_others_come_and_go() {
        let mut entries = EntryArena::default();
        let mut held: Vec<(Vec<u8>, BytesMut)> = Vec::new();
        for number in 0..3_000_usize {
            let size =
                [40, 300, 26, 1, SHARED_SIZE_BYTES_MAX, SHARED_SIZE_BYTES_MAX + 1][number % 6];
            let want = vec![number as u8; size];
            let mut allocated = entries.allocate(size, |out| out.extend_from_slice(&want));
            if let Some(first) = allocated.first_mut() {
                *first ^= 0xff;
            }
            held.push((want, allocated));
            if 100 < held.len() {
                held.swap_remove(number * 31 % 100);
            }
        }
        for (mut want, allocated) in held {
            if let Some(first) = want.first_mut() {
                *first ^= 0xff;
            }
            assert_eq!(allocated, want);
        }
    }

    #[test]
    fn entries_are_contiguous_within_a_chunk() {
        let mut entries = EntryArena::default();
        let mut allocate = |size: usize| entries.allocate(size, |out| out.resize(size, 7));
        let allocated: Vec<BytesMut> = (0..40).map(|_| allocate(300)).collect();
        for pair in allocated.windows(2) {
            assert_eq!(pair[0].as_ptr_range().end, pair[1].as_ptr());
        }
        let long = allocate(SHARED_SIZE_BYTES_MAX + 1);
        assert!(!allocated.iter().any(|entry| entry.as_ptr_range().end == long.as_ptr()));
    }
}
