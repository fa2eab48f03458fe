//! Where the entries of a core's calls are laid out: many share one allocation.
//!
//! Entries of a step go the same way, into the log's tail or to the leader, and are let go one soon
//! after the other; so the memory of a chunk is rarely held for a single one of them.
//! Invariants: an entry's bytes are never moved or shared with another's; what is held for an entry
//! is at most a chunk, and no more than itself where it is not much smaller.

use bytes::BytesMut;

/// The rest of the chunk that is being filled.
#[derive(Debug, Default)]
pub(crate) struct EntryArena {
    chunk: BytesMut,
}

impl EntryArena {
    /// The bytes of an entry, which `encode` appends where they are to stay, with an owner of their own.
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
        let room = self.chunk.capacity();
        encode(&mut self.chunk);
        let entry = self.chunk.split();
        // It has kept to its size, so that the chunk was not moved.
        assert!(entry.len() == size_bytes && self.chunk.capacity() == room - size_bytes);
        entry
    }
}

/// Memory that entries share.
const CHUNK_SIZE_BYTES: usize = 16 << 10;
/// Longer entries have their own.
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
            let mut laid_out = entries.allocate(size, |out| out.extend_from_slice(&want));
            if let Some(first) = laid_out.first_mut() {
                *first ^= 0xff;
            }
            held.push((want, laid_out));
            if 100 < held.len() {
                held.swap_remove(number * 31 % 100);
            }
        }
        for (mut want, laid_out) in held {
            if let Some(first) = want.first_mut() {
                *first ^= 0xff;
            }
            assert_eq!(laid_out, want);
        }
    }

    #[test]
    fn entries_are_contiguous_within_a_chunk() {
        let mut entries = EntryArena::default();
        let mut lay_out = |size: usize| entries.allocate(size, |out| out.resize(size, 7));
        let laid_out: Vec<BytesMut> = (0..40).map(|_| lay_out(300)).collect();
        for pair in laid_out.windows(2) {
            assert_eq!(pair[0].as_ptr_range().end, pair[1].as_ptr());
        }
        let long = lay_out(SHARED_SIZE_BYTES_MAX + 1);
        assert!(!laid_out.iter().any(|entry| entry.as_ptr_range().end == long.as_ptr()));
    }
}
