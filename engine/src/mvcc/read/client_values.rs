//! Reads values for a client's response. A packed value is checked against the CRC in its reference, so the
//! rest of its leaves is not read.
//!
//! Invariants:
//! - Every byte that is returned has passed that CRC or its page's checksum.
//! - Only a verified read reports an error, so a corrupt leaf is named as in any other read.
//! - The bytes go to a client and nowhere else. Whatever is stored, or decides what is stored, must find a
//!   corrupt leaf on every replica alike, and so uses [`Trees::value`].
//!
//! Source: `docs/design/storage.md`.

use crate::mvcc::trees::Trees;
use crate::mvcc::version::{PackedRef, ValueRef, Version};
use crate::page::map::PageError;
use crate::page::pager::Trust;
use crate::tree::PREFETCH_KEYS_MAX;
use crate::tree::extents::{self, LastLeaf, LeavesAhead};

impl Trees {
    /// Like [`Trees::value`], for a client.
    #[inline]
    pub(super) fn client_value<'v>(
        &'v self,
        value: ValueRef<'v>,
        ahead: &LeavesAhead,
        buffer: &'v mut Vec<u8>,
    ) -> Result<&'v [u8], PageError> {
        match value {
            ValueRef::Packed(packed) if self.copy_packed(packed, ahead, buffer)? => Ok(buffer),
            _ => self.value(value, buffer),
        }
    }

    /// Copies a packed value into `buffer`, and returns whether the copy is known to be intact. If not, the
    /// caller reads the value again from verified pages.
    #[inline(never)]
    fn copy_packed(
        &self,
        packed: PackedRef,
        ahead: &LeavesAhead,
        buffer: &mut Vec<u8>,
    ) -> Result<bool, PageError> {
        let trust = extents::copy((&self.values, &self.store), packed.span(), ahead, buffer)?;
        Ok(trust.is_some_and(|it| it == Trust::Verified || crc32c::crc32c(buffer) == packed.crc))
    }

    /// Prefetches those values that are packed. This is only worth it while all pages are in memory.
    pub(super) fn prefetch_values<'v>(
        &self,
        values: impl Iterator<Item = ValueRef<'v>>,
        ahead: &mut LeavesAhead,
    ) {
        let spans = values.filter_map(|value| match value {
            ValueRef::Packed(packed) => Some(packed.span()),
            ValueRef::Inline(_) | ValueRef::Run(_) | ValueRef::RunWithCrc(..) => None,
        });
        ahead.prefetch(&self.values, &self.store, spans);
    }
}

/// Reads the values of one slice of a range.
#[derive(Debug, Default)]
pub(super) struct RangeValues<'s> {
    last_leaf: LastLeaf<'s>,
    ahead: LeavesAhead,
    /// The address after the last packed value.
    last_end: Option<u64>,
    buffer: Vec<u8>,
}

impl<'s> RangeValues<'s> {
    /// Reads a value from verified pages.
    #[inline]
    pub(super) fn verified<'v>(
        &'v mut self,
        trees: &'s Trees,
        value: ValueRef<'v>,
    ) -> Result<&'v [u8], PageError> {
        trees.next_value(value, &mut self.last_leaf, &mut self.buffer)
    }

    /// Reads a value for a client. `coming` are versions whose values the range may need next.
    #[inline]
    pub(super) fn for_client<'v, I: Iterator<Item = Version<'s>>>(
        &'v mut self,
        trees: &'s Trees,
        value: ValueRef<'v>,
        coming: impl FnOnce() -> I,
    ) -> Result<&'v [u8], PageError> {
        let ValueRef::Packed(packed) = value else { return self.verified(trees, value) };
        // If this value directly follows the last one, verify whole leaves instead. Values that were
        // written in key order share their leaves, so one page checksum serves several of them.
        if self.last_end.replace(packed.span().end) == Some(packed.address) {
            return self.verified(trees, value);
        }
        if !self.ahead.has(packed.address) && trees.store.pager().is_complete() {
            let coming = coming().filter_map(|version| Some(version.content?.value));
            let values = [ValueRef::Packed(packed)].into_iter().chain(coming);
            trees.prefetch_values(values.take(PREFETCH_KEYS_MAX), &mut self.ahead);
        }
        trees.client_value(value, &self.ahead, &mut self.buffer)
    }
}
