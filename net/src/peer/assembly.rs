//! Reassembles peer protocol frames from a byte stream that may be split anywhere.
//!
//! Invariants:
//! - At most one partial frame is buffered, and memory is reserved for it only after its header has
//!   been verified.
//! - A frame that arrives in one piece is not copied.

use super::error::PeerError;
use super::frame::CheckedHeader;
use super::limits::FRAME_HEADER_SIZE_BYTES;

/// A complete frame. Its header has been verified, but its body checksum has not.
#[derive(Debug)]
pub(super) enum Assembled<'a> {
    /// The frame is a slice of the input.
    Borrowed(CheckedHeader, &'a [u8]),
    /// The frame arrived in pieces. Its buffer may be passed to [`Assembly::recycle`].
    Buffered(CheckedHeader, Vec<u8>),
}

/// The reassembly state of one connection.
#[derive(Debug, Default)]
pub(super) struct Assembly {
    /// The start of an incomplete frame.
    partial: Vec<u8>,
    frames_count: u64,
}

impl Assembly {
    /// Returns the next frame and advances `bytes` past it. Returns `None` once all of `bytes` is
    /// consumed.
    pub(super) fn next_frame<'a>(
        &mut self,
        bytes: &mut &'a [u8],
        size_bytes_max: usize,
    ) -> Result<Option<Assembled<'a>>, PeerError> {
        if !self.partial.is_empty() {
            return self.next_buffered(bytes, size_bytes_max);
        }
        let Some(header) = CheckedHeader::check(bytes, self.frames_count, size_bytes_max)? else {
            self.fill_to(FRAME_HEADER_SIZE_BYTES, bytes);
            return Ok(None);
        };
        let Some((frame, rest)) = bytes.split_at_checked(header.size_bytes) else {
            self.fill_to(header.size_bytes, bytes);
            return Ok(None);
        };
        *bytes = rest;
        self.frames_count += 1;
        Ok(Some(Assembled::Borrowed(header, frame)))
    }

    /// Reuses a frame's buffer for the next frame that arrives in pieces.
    pub(super) fn recycle(&mut self, mut buffer: Vec<u8>) {
        assert!(self.partial.is_empty());
        buffer.clear();
        self.partial = buffer;
    }

    /// Bytes of an unfinished frame.
    pub(super) fn pending_size_bytes(&self) -> usize {
        self.partial.len()
    }

    fn next_buffered<'a>(
        &mut self,
        bytes: &mut &'a [u8],
        size_bytes_max: usize,
    ) -> Result<Option<Assembled<'a>>, PeerError> {
        self.fill_to(FRAME_HEADER_SIZE_BYTES, bytes);
        let checked = CheckedHeader::check(&self.partial, self.frames_count, size_bytes_max)?;
        let Some(header) = checked else {
            return Ok(None);
        };
        self.fill_to(header.size_bytes, bytes);
        if self.partial.len() < header.size_bytes {
            return Ok(None);
        }
        assert!(self.partial.len() == header.size_bytes);
        self.frames_count += 1;
        Ok(Some(Assembled::Buffered(header, std::mem::take(&mut self.partial))))
    }

    /// Moves input into `partial` until that holds `size_bytes`.
    fn fill_to(&mut self, size_bytes: usize, bytes: &mut &[u8]) {
        let missing = size_bytes.saturating_sub(self.partial.len());
        let (taken, rest) = bytes.split_at(missing.min(bytes.len()));
        if taken.is_empty() {
            return;
        }
        self.partial.reserve_exact(missing);
        self.partial.extend_from_slice(taken);
        *bytes = rest;
    }
}
