//! The identifier types of the write-ahead log. They identify a Raft group, a whole log, a run, a
//! segment and a byte position.
//!
//! A *run* is one start of the member. A *segment* is one file of the log.
//!
//! Invariants:
//! - A segment ID is used only once in the life of a log, so a position is never reused.
//! - Positions increase in the order of writing.

use std::fmt;

/// Identifies the Raft group that a record belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(pub u64);

/// The random ID of one WAL, chosen at its creation and never revealed to clients. It seeds every
/// checksum, so neither a segment of another log nor a crafted value can pass as a frame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogId(pub u64);

/// Counts the starts of the member, from 1. Each start uses a number higher than any in the
/// member's WALs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunNumber(pub u64);

/// Number of a segment, from 1, never used again: a recycled file gets a new one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentId(pub u64);

impl SegmentId {
    /// The segment after this one.
    pub fn next(self) -> SegmentId {
        assert!(self.0 < SEGMENT_ID_MAX);
        SegmentId(self.0 + 1)
    }
}

/// A segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentFile {
    /// Its number: the file's name.
    pub id: SegmentId,
    /// Its size.
    pub size_bytes: u64,
}

/// A byte position in the WAL: the segment ID in the high half and the offset in the low half.
/// Positions are unique and ordered, but not contiguous.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WalPosition(pub u64);

impl WalPosition {
    /// The position before all segments.
    pub const START: WalPosition = WalPosition(0);

    /// The byte at `offset_bytes` of `segment`.
    pub fn new(segment: SegmentId, offset_bytes: u64) -> WalPosition {
        assert!(segment.0 <= SEGMENT_ID_MAX);
        assert!(offset_bytes < 1 << OFFSET_BITS);
        WalPosition(segment.0 << OFFSET_BITS | offset_bytes)
    }

    /// The segment it lies in.
    pub fn segment(self) -> SegmentId {
        SegmentId(self.0 >> OFFSET_BITS)
    }

    /// The offset within its segment, in bytes.
    pub fn offset_bytes(self) -> u64 {
        self.0 & ((1 << OFFSET_BITS) - 1)
    }
}

impl fmt::Display for WalPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.segment().0, self.offset_bytes())
    }
}

/// Bits of a position that hold the offset: a segment is smaller than 4 GiB.
const OFFSET_BITS: u32 = 32;
/// Highest segment number that a position can name.
pub(crate) const SEGMENT_ID_MAX: u64 = (1 << (64 - OFFSET_BITS)) - 1;
/// The highest segment number that recovery accepts, which leaves enough numbers for the rest of
/// the log's life.
pub(crate) const SEGMENT_ID_RECOVERED_MAX: u64 = SEGMENT_ID_MAX / 2;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_its_segment_and_offset() {
        let position = WalPosition::new(SegmentId(7), 4096);
        assert_eq!(position.segment(), SegmentId(7));
        assert_eq!(position.offset_bytes(), 4096);
        assert!(WalPosition::new(SegmentId(6), (1 << 32) - 1) < position);
        assert_eq!(position.to_string(), "7:4096");
    }
}
