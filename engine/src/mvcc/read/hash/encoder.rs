//! Encodes versions as etcd stores them: the revision, and then the key-value in protobuf.
//!
//! The encodings of a batch lie back to back, so that neighbours in history can share one digest.

use std::ops::Range;

use super::digest::Digest;
use crate::limits::{SCAN_UNIT_SIZE_BYTES, VALUE_INLINE_BYTES_MAX};
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Position, Version};
use crate::page::map::PageError;

/// The most versions in a batch. Their gaps (`recent.rs`) are searched for together, so that the
/// cache misses overlap.
pub(super) const BATCH: usize = 64;
/// Long keys or values end a batch at this size, while it is still in the CPU's cache.
const BATCH_BYTES: usize = 16 << 10;

#[derive(Clone, Debug, Default)]
pub(super) struct Encoder {
    bytes: Vec<u8>,
    batch: Vec<Encoded>,
}

/// A put of the batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Encoded {
    pub at: Position,
    /// Where its bytes begin.
    offset: usize,
    /// The digest of what follows those bytes: a long value and the lease. It is empty if the value
    /// is among the bytes.
    pub rest: Digest,
}

impl Encoder {
    pub(super) fn batch(&self) -> &[Encoded] {
        &self.batch
    }

    pub(super) fn is_full(&self) -> bool {
        self.batch.len() == BATCH || BATCH_BYTES <= self.bytes.len()
    }

    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.batch.clear();
    }

    /// The digest of some puts of the batch. Only the last may have a rest.
    #[inline]
    pub(super) fn digest(&self, puts: Range<usize>) -> Digest {
        let end = self.batch.get(puts.end).map_or(self.bytes.len(), |next| next.offset);
        let bytes = &self.bytes[self.batch[puts.start].offset..end];
        Digest::of(bytes).then(self.batch[puts.end - 1].rest)
    }

    /// Adds a put to the batch.
    #[inline]
    pub(super) fn push(
        &mut self,
        trees: &Trees,
        key: &[u8],
        version: &Version<'_>,
        budget: &mut WorkBudget,
    ) -> Result<(), PageError> {
        let content = version.content.as_ref().expect("a digested put is live");
        let (crc, size_bytes, mut buffer) =
            (content.value.crc(), content.value.size_bytes(), Vec::new());
        let value = if crc.is_none() { trees.value(content.value, &mut buffer)? } else { &[] };
        budget.spend(1 + ((key.len() + value.len()) / SCAN_UNIT_SIZE_BYTES) as u32);
        if self.bytes.capacity() == 0 {
            (self.bytes, self.batch) = (Vec::with_capacity(BATCH_BYTES), Vec::with_capacity(BATCH));
        }
        let (at, offset) = (version.at, self.bytes.len());
        self.position(at);
        self.key(key);
        self.fields([
            (CREATE_REVISION, content.create as u64),
            (MOD_REVISION, at.main as u64),
            (VERSION, content.version as u64),
            (VALUE, size_bytes as u64),
        ]);
        let long = match crc {
            Some(crc) => Some(Digest::with_crc(crc, size_bytes)),
            None => (VALUE_INLINE_BYTES_MAX < size_bytes).then(|| Digest::of(value)),
        };
        if long.is_none() {
            self.bytes.extend_from_slice(value);
        }
        let lease_offset = self.bytes.len();
        self.fields([(LEASE, content.lease as u64)]);
        let rest = long.map_or(Digest::EMPTY, |value| value.then(self.take(lease_offset)));
        self.batch.push(Encoded { at, offset, rest });
        Ok(())
    }

    /// Removes the last put from the batch, and returns its digest.
    pub(super) fn pop(&mut self) -> Digest {
        let Encoded { offset, rest, .. } = self.batch.pop().expect("a put was added");
        self.take(offset).then(rest)
    }

    pub(super) fn deletion(&mut self, key: &[u8], at: Position, budget: &mut WorkBudget) -> Digest {
        budget.spend(1 + (key.len() / SCAN_UNIT_SIZE_BYTES) as u32);
        let offset = self.bytes.len();
        self.position(at);
        self.bytes.push(b't');
        self.key(key);
        self.take(offset)
    }

    /// Removes the bytes from `offset` on, and returns their digest.
    fn take(&mut self, offset: usize) -> Digest {
        let digest = Digest::of(&self.bytes[offset..]);
        self.bytes.truncate(offset);
        digest
    }

    #[inline(always)]
    fn position(&mut self, at: Position) {
        self.bytes.extend_from_slice(&at.main.to_be_bytes());
        self.bytes.push(b'_');
        self.bytes.extend_from_slice(&i64::from(at.sub).to_be_bytes());
    }

    #[inline(always)]
    fn key(&mut self, key: &[u8]) {
        self.fields([(KEY, key.len() as u64)]);
        self.bytes.extend_from_slice(key);
    }

    /// Tags with their numbers or lengths. Protobuf leaves out those with a zero. They are written in
    /// place, because pushing each byte would check the capacity.
    #[inline(always)]
    fn fields<const N: usize>(&mut self, fields: [(u8, u64); N]) {
        let mut end = self.bytes.len();
        self.bytes.extend_from_slice([[0; FIELD_BYTES_MAX]; N].as_flattened());
        let bytes = &mut self.bytes[..];
        for (tag, mut number) in fields {
            if number != 0 {
                (bytes[end], end) = (tag, end + 1);
                while 0x80 <= number {
                    (bytes[end], end, number) = (number as u8 | 0x80, end + 1, number >> 7);
                }
                (bytes[end], end) = (number as u8, end + 1);
            }
        }
        self.bytes.truncate(end);
    }
}

/// A tag and the longest varint.
const FIELD_BYTES_MAX: usize = 11;

// The tags of `mvccpb.KeyValue`.
const KEY: u8 = 1 << 3 | 2;
const CREATE_REVISION: u8 = 2 << 3;
const MOD_REVISION: u8 = 3 << 3;
const VERSION: u8 = 4 << 3;
const VALUE: u8 = 5 << 3 | 2;
const LEASE: u8 = 6 << 3;
