//! A bounds-checked cursor over the body of a received peer frame.
//!
//! Most reads borrow from the body. A read can instead return owned `Bytes`, for data that must
//! outlive the frame. The first owned read copies the whole body, and every owned read returns a
//! slice of that copy.
//!
//! Invariants:
//! - A body is copied at most once, and not at all if every read borrows.

use bytes::Bytes;
use raft::{INDEX_MAX, Index, TERM_MAX, Term};
use zerocopy::{FromBytes, Immutable, KnownLayout, Unaligned};

use super::error::PeerError;

/// A cursor over all or part of a frame's body.
pub(super) struct Reader<'a> {
    /// The whole body of the frame. `shared` is a copy of it.
    body: &'a [u8],
    offset: usize,
    end: usize,
    shared: &'a mut Option<Bytes>,
}

impl<'a> Reader<'a> {
    /// Starts at the beginning of `body`. `shared` holds its shared copy, or receives it on first
    /// use.
    pub(super) fn new(body: &'a [u8], shared: &'a mut Option<Bytes>) -> Reader<'a> {
        assert!(shared.as_ref().is_none_or(|shared| shared.len() == body.len()));
        Reader { body, offset: 0, end: body.len(), shared }
    }

    /// Splits off a reader for the next `size_bytes` bytes, and advances past them.
    pub(super) fn part(&mut self, size_bytes: usize) -> Result<Reader<'_>, PeerError> {
        let start = self.offset;
        self.bytes(size_bytes)?;
        Ok(Reader { body: self.body, offset: start, end: self.offset, shared: self.shared })
    }

    /// Reads a fixed-size struct.
    pub(super) fn fixed<T>(&mut self) -> Result<&'a T, PeerError>
    where
        T: FromBytes + KnownLayout + Immutable + Unaligned,
    {
        let bytes = self.bytes(size_of::<T>())?;
        T::ref_from_bytes(bytes).map_err(|_wrong_size| PeerError::Truncated)
    }

    /// The next `size_bytes` bytes.
    pub(super) fn bytes(&mut self, size_bytes: usize) -> Result<&'a [u8], PeerError> {
        assert!(self.offset <= self.end);
        if self.end - self.offset < size_bytes {
            return Err(PeerError::Truncated);
        }
        let taken = &self.body[self.offset..self.offset + size_bytes];
        self.offset += size_bytes;
        Ok(taken)
    }

    /// Reads the next `size_bytes` bytes as a slice of the shared copy.
    pub(super) fn shared_bytes(&mut self, size_bytes: usize) -> Result<Bytes, PeerError> {
        let start = self.offset;
        self.bytes(size_bytes)?;
        if size_bytes == 0 {
            return Ok(Bytes::new());
        }
        let body = self.body;
        let shared = self.shared.get_or_insert_with(|| Bytes::copy_from_slice(body));
        Ok(shared.slice(start..self.offset))
    }

    /// Checks that `count` items of at least `item_size_bytes_min` bytes fit in the remaining
    /// input, so that a forged count cannot cause a large allocation.
    pub(super) fn check_count(
        &self,
        count: u32,
        item_size_bytes_min: usize,
    ) -> Result<usize, PeerError> {
        assert!(0 < item_size_bytes_min);
        let count = count as usize;
        if (self.end - self.offset) / item_size_bytes_min < count {
            return Err(PeerError::Truncated);
        }
        Ok(count)
    }

    /// Checks that all input has been consumed.
    pub(super) fn finish(self) -> Result<(), PeerError> {
        if self.offset == self.end { Ok(()) } else { Err(PeerError::Trailing) }
    }
}

/// Checks that reserved bytes are zero.
pub(super) fn check_reserved(reserved: &[u8]) -> Result<(), PeerError> {
    if reserved.iter().all(|byte| *byte == 0) { Ok(()) } else { Err(PeerError::Reserved) }
}

/// Checks that a log index is within the range that Raft supports.
pub(super) fn check_index(number: u64) -> Result<Index, PeerError> {
    let index = Index(number);
    if index <= INDEX_MAX { Ok(index) } else { Err(PeerError::Field("index")) }
}

/// Checks that a term is within the range that Raft supports.
pub(super) fn check_term(number: u64) -> Result<Term, PeerError> {
    let term = Term(number);
    if term <= TERM_MAX { Ok(term) } else { Err(PeerError::Field("term")) }
}
