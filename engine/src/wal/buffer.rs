//! A growable byte buffer that is block-aligned in memory, as direct I/O requires.
//!
//! Invariants:
//! - Bytes beyond the length are never exposed.
//! - Clearing the buffer keeps its memory, so the WAL allocates nothing in a steady state.

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use super::limits::BLOCK_SIZE_BYTES;

/// One block; its alignment is what makes a `Vec` of them fit for O_DIRECT.
#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C, align(4096))]
struct Block([u8; BLOCK_SIZE_BYTES]);

const _: () = assert!(size_of::<Block>() == BLOCK_SIZE_BYTES);
const _: () = assert!(align_of::<Block>() == BLOCK_SIZE_BYTES);

/// Growable bytes whose first one lies at a multiple of the block size.
#[derive(Clone, Default)]
pub struct WalBuffer {
    blocks: Vec<Block>,
    size_bytes: usize,
}

impl WalBuffer {
    /// An empty buffer. It allocates nothing.
    pub fn new() -> WalBuffer {
        WalBuffer::default()
    }

    /// `size_bytes` zeros.
    pub fn zeroed(size_bytes: usize) -> WalBuffer {
        let mut buffer = WalBuffer::new();
        buffer.resize(size_bytes);
        buffer
    }

    /// How many bytes it holds.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// How many bytes it can hold without allocating.
    pub fn capacity_bytes(&self) -> usize {
        self.blocks.capacity() * BLOCK_SIZE_BYTES
    }

    /// Empties the buffer and keeps its memory.
    pub fn clear(&mut self) {
        self.size_bytes = 0;
    }

    /// Sets the length to `size_bytes`. Added bytes are zero.
    pub fn resize(&mut self, size_bytes: usize) {
        let old = self.size_bytes;
        self.reserve(size_bytes);
        self.size_bytes = size_bytes;
        if old < size_bytes {
            self.blocks.as_mut_bytes()[old..size_bytes].fill(0);
        }
    }

    /// Adds bytes at the end.
    #[inline]
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        let start = self.size_bytes;
        let end = start + bytes.len();
        self.reserve(end);
        self.size_bytes = end;
        self.blocks.as_mut_bytes()[start..end].copy_from_slice(bytes);
    }

    /// Adds `head`, `data`, and zeros up to a multiple of 8 bytes.
    #[inline]
    pub(super) fn extend_padded(&mut self, head: &[u8], data: &[u8]) {
        assert!(8 <= head.len());
        let start = self.size_bytes;
        let data_start = start + head.len();
        let data_end = data_start + data.len();
        let end = start + (data_end - start).next_multiple_of(8);
        self.reserve(end);
        self.size_bytes = end;
        let bytes = self.blocks.as_mut_bytes();
        // Zero the whole last word and let the data overwrite part of it. That avoids a `memset`
        // call.
        bytes[end - 8..end].fill(0);
        bytes[start..data_start].copy_from_slice(head);
        bytes[data_start..data_end].copy_from_slice(data);
    }

    /// The contents.
    pub fn as_bytes(&self) -> &[u8] {
        &self.blocks.as_bytes()[..self.size_bytes]
    }

    /// The mutable contents.
    pub fn as_mut_bytes(&mut self) -> &mut [u8] {
        &mut self.blocks.as_mut_bytes()[..self.size_bytes]
    }

    #[inline]
    fn reserve(&mut self, size_bytes: usize) {
        if self.blocks.len() * BLOCK_SIZE_BYTES < size_bytes {
            self.grow(size_bytes);
        }
    }

    #[cold]
    fn grow(&mut self, size_bytes: usize) {
        let count = size_bytes.div_ceil(BLOCK_SIZE_BYTES);
        self.blocks.resize(count, Block([0; BLOCK_SIZE_BYTES]));
        assert!(size_bytes <= self.blocks.len() * BLOCK_SIZE_BYTES);
    }
}

impl std::fmt::Debug for WalBuffer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "WalBuffer({} bytes)", self.size_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_aligned_and_reused_without_old_bytes() {
        let mut buffer = WalBuffer::new();
        buffer.extend_from_slice(&[7; 5000]);
        let address = buffer.as_bytes().as_ptr();
        assert_eq!(address.align_offset(BLOCK_SIZE_BYTES), 0);
        buffer.clear();
        buffer.resize(8192);
        assert_eq!(buffer.as_bytes().as_ptr(), address);
        assert!(buffer.as_bytes().iter().all(|byte| *byte == 0));
    }

    #[test]
    fn padding_overwrites_old_bytes_with_zeros() {
        let data = [2; 20];
        for size in 0..data.len() {
            let mut buffer = WalBuffer::new();
            buffer.extend_from_slice(&[7; 64]);
            buffer.clear();
            buffer.extend_padded(&[1; 8], &data[..size]);
            let mut expected = vec![1; 8];
            expected.extend_from_slice(&data[..size]);
            expected.resize((8 + size).next_multiple_of(8), 0);
            assert_eq!(buffer.as_bytes(), &expected[..]);
        }
    }
}
