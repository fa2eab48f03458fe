//! Lets a range read return its rows in *chunks*, so that it holds only one chunk at a time.
//!
//! Invariants:
//! - A chunk is below its size limit, or has a single row.
//! - The chunks and the final response together have the rows of the whole response, each once.
//! - Once a chunk is taken, the read keeps its revision, even if that is compacted.

use std::mem::take;

use api::{KeyValue, KvList};

use super::{Phase, RangeRead};
use crate::mvcc::read::key_scan::KeyScan;
use crate::mvcc::version::ValueRef;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Chunks {
    limit_bytes: usize,
    taken: Option<Taken>,
}

/// Where the read was at the end of the last chunk that was taken.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Taken {
    scan: KeyScan,
    kept: u64,
    matched: i64,
}

impl RangeRead {
    /// Makes the read pause before its rows reach `limit_bytes`, until they are taken. A read that
    /// sorts needs all its rows, and never pauses.
    pub fn cut_into_chunks(&mut self, limit_bytes: usize) {
        self.chunks = Some(Box::new(Chunks { limit_bytes, taken: None }));
    }

    /// Whether the read waits for [`RangeRead::take_full_chunk`].
    pub fn has_full_chunk(&self) -> bool {
        self.phase == Phase::ChunkFull
    }

    /// Takes the rows at which the read has paused. At least one more row follows them.
    pub fn take_full_chunk(&mut self) -> KvList {
        assert!(self.has_full_chunk());
        let taken = Taken { scan: self.scan.clone(), kept: self.kept, matched: self.matched };
        self.chunks.as_mut().expect("only a read in chunks pauses").taken = Some(taken);
        let kvs = take(&mut self.kvs);
        self.start();
        kvs
    }

    /// The memory that the read needs for its chunks, besides their rows.
    pub(super) fn chunking_size_bytes(&self) -> usize {
        self.chunks.as_ref().map_or(0, |_| size_of::<Chunks>() + 2 * self.scan.next_key().len())
    }

    /// Whether a full chunk has been taken.
    #[inline]
    pub(crate) fn is_streaming(&self) -> bool {
        self.chunks.as_ref().is_some_and(|chunks| chunks.taken.is_some())
    }

    /// Moves a read that starts over to the first row that its client lacks.
    #[inline]
    pub(super) fn skip_taken_chunks(&mut self) {
        if let Some(taken) = self.chunks.as_ref().and_then(|chunks| chunks.taken.as_ref()) {
            (self.scan, self.kept, self.matched) = (taken.scan.clone(), taken.kept, taken.matched);
        }
    }

    /// Whether a row belongs to the next chunk. Its value is not read.
    #[inline]
    pub(super) fn overflows_chunk(&self, key: &[u8], value: ValueRef<'_>) -> bool {
        let Some(chunks) = &self.chunks else { return false };
        let value_bytes = if self.request.keys_only { 0 } else { value.size_bytes() };
        let row_bytes = KeyValue { key, ..KeyValue::default() }.packed_size_bytes() + value_bytes;
        !self.kvs.is_empty() && chunks.limit_bytes <= self.kvs.size_bytes() + row_bytes
    }
}
