//! The interface through which WAL recovery reads the log's segment files. The server backs it with
//! real files, and tests with memory.

use super::position::{SegmentFile, SegmentId};

/// Reading access to the segment files of one WAL.
pub trait SegmentSource {
    /// Every file, in any order; the number is the file's name.
    fn segments(&self) -> Vec<SegmentFile>;

    /// Fills `bytes` from `offset_bytes` of the segment. The offset and length are multiples of the
    /// block size and lie within the file. If the device cannot read the range, recovery treats it
    /// as corrupt and continues.
    fn read(
        &self,
        segment: SegmentId,
        offset_bytes: u64,
        bytes: &mut [u8],
    ) -> Result<(), ReadFailed>;
}

/// The device cannot read a range of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a range of a WAL segment cannot be read")]
pub struct ReadFailed;
