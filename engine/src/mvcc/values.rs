//! Decides where a value is stored, stores it, and reads it back.
//!
//! A short value is inline. One that nearly fills its pages gets an overflow run. From cluster version
//! 8 on, any other is *packed*: appended to the *values tree*, which gives each byte an address. When
//! compaction drops a packed value, its addresses are listed in the *garbage tree* until a sweep
//! (`compaction/sweep.rs`) removes the bytes.
//!
//! Invariants:
//! - Each byte of the values tree belongs to exactly one version, or to one entry of the garbage tree.
//! - An address is never used again, and a packed value keeps its address when a sweep rewrites its leaf.
//!
//! Source: `docs/design/storage.md` and `docs/format/versions.md`.

use super::trees::Trees;
use super::version::{PackedRef, ValueRef};
use crate::limits::{PACKED_BYTES_MIN, RUN_PADDING_SHARE};
use crate::page::map::{PAGE_SIZE_BYTES, PageError};
use crate::tree::extents::{self, LastLeaf};

/// What the meta page stores about packed values, besides the roots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Packing {
    /// The address of the next value.
    pub(crate) next_address: u64,
    /// The bytes of the packed values that versions refer to.
    pub(crate) live_bytes: u64,
    /// The bytes that have become garbage since the last sweep began.
    pub(crate) unswept_bytes: u64,
    /// The address at which the sweep in progress continues.
    pub(crate) sweep_from: Option<u64>,
    /// Whether that sweep frees every page that it can, whatever it has to rewrite.
    pub(crate) is_sweep_thorough: bool,
    /// The address at which a purge continues, once compaction has nothing else to do.
    pub(crate) purge_from: Option<u64>,
    /// Whether live keys may have values from before cluster version 8 that belong in the values tree.
    pub(crate) needs_repack: bool,
}

impl Packing {
    pub(crate) const SIZE_BYTES: usize = 41;

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let [sweep, purge] = [self.sweep_from, self.purge_from].map(|it| it.unwrap_or(u64::MAX));
        let numbers = [self.next_address, self.live_bytes, self.unswept_bytes, sweep, purge];
        out.extend(numbers.map(u64::to_le_bytes).as_flattened());
        out.push(u8::from(self.is_sweep_thorough) | u8::from(self.needs_repack) << 1);
    }

    pub(crate) fn decode([numbers @ .., flags]: [u8; Packing::SIZE_BYTES]) -> Option<Packing> {
        let number = |index: usize| u64::from_le_bytes(numbers.as_chunks().0[index]);
        (flags < 4).then(|| Packing {
            next_address: number(0),
            live_bytes: number(1),
            unswept_bytes: number(2),
            sweep_from: Some(number(3)).filter(|address| *address != u64::MAX),
            purge_from: Some(number(4)).filter(|address| *address != u64::MAX),
            is_sweep_thorough: flags & 1 != 0,
            needs_repack: flags & 2 != 0,
        })
    }
}

/// What the meta page stores about sweeps from cluster version 14 on. Before that it is all zeros.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sweeps {
    /// The bytes that the garbage tree lists. Garbage from before the version switch makes this too low.
    pub(crate) garbage_bytes: u64,
    /// The *threshold* of the sweep in progress, or of the last one: the least garbage, in percent of a
    /// window's pages, for which it rewrites the window.
    pub(crate) percent: u8,
    /// A member waits for the end of the compaction in progress.
    pub(crate) is_hurried: bool,
    /// The sweep in progress began with a higher threshold, so its first windows may have kept more
    /// garbage than `percent` allows.
    pub(crate) is_uneven: bool,
    /// A member's disk is short, so pages are not allocated in runs until the next compaction.
    pub(crate) are_runs_suspended: bool,
}

impl Sweeps {
    pub(crate) const SIZE_BYTES: usize = 10;

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend(self.garbage_bytes.to_le_bytes());
        let [hurried, uneven, suspended] =
            [self.is_hurried, self.is_uneven, self.are_runs_suspended].map(u8::from);
        out.extend([self.percent, hurried | uneven << 1 | suspended << 2]);
    }

    pub(crate) fn decode([bytes @ .., percent, flags]: [u8; Sweeps::SIZE_BYTES]) -> Option<Sweeps> {
        (flags < 8).then(|| Sweeps {
            garbage_bytes: u64::from_le_bytes(bytes),
            percent,
            is_hurried: flags & 1 != 0,
            is_uneven: flags & 2 != 0,
            are_runs_suspended: flags & 4 != 0,
        })
    }
}

impl Trees {
    /// Packs the values that are written from now on. Call this after [`Trees::configure`].
    pub(crate) fn enable_packing(&mut self) {
        self.is_packing = true;
        self.value_inline_bytes_max = self.value_inline_bytes_max.min(PACKED_BYTES_MIN - 1);
    }

    /// Whether a value of this size belongs in the values tree. It does if it is too long to be inline,
    /// and padding it to whole pages would add more than a sixth. For example, 1,000 bytes are packed,
    /// but 4,000 bytes get an overflow run.
    ///
    /// An older value of such a size may be in an overflow run. A repack may free that run at any time,
    /// even at a pinned revision.
    pub(crate) fn packs(&self, size_bytes: usize) -> bool {
        let padding_bytes = size_bytes.next_multiple_of(PAGE_SIZE_BYTES) - size_bytes;
        self.is_packing
            && self.value_inline_bytes_max < size_bytes
            && size_bytes < RUN_PADDING_SHARE * padding_bytes
    }

    /// Stores a value that is too long to be inline.
    #[inline(never)]
    pub(crate) fn store_long_value(
        &mut self,
        value: &[u8],
    ) -> Result<ValueRef<'static>, PageError> {
        if !self.is_packing {
            return Ok(ValueRef::Run(self.store.write_run(value)));
        }
        let crc = crc32c::crc32c(value);
        if !self.packs(value.len()) {
            return Ok(ValueRef::RunWithCrc(self.store.write_run(value), crc));
        }
        let size_bytes = u16::try_from(value.len()).expect("a longer value gets a run");
        let address = self.packing.next_address;
        extents::append(&mut self.values, &mut self.store, address, value)?;
        self.packing.next_address += u64::from(size_bytes);
        self.packing.live_bytes += u64::from(size_bytes);
        Ok(ValueRef::Packed(PackedRef { address, size_bytes, crc }))
    }

    /// Reads what storing a value of this size needs, and returns the space that it takes in its version.
    pub(crate) fn preflight_store(&self, size_bytes: usize) -> Result<usize, PageError> {
        if size_bytes <= self.value_inline_bytes_max {
            Ok(size_bytes)
        } else if self.packs(size_bytes) {
            self.values.preflight_append(&self.store).map(|()| ValueRef::PACKED_BYTES)
        } else {
            Ok(if self.is_packing { ValueRef::RUN_WITH_CRC_BYTES } else { ValueRef::RUN_BYTES })
        }
    }

    /// The bytes of a value. Those of a packed one may be joined in `buffer`.
    #[inline]
    pub(crate) fn value<'s>(
        &'s self,
        value: ValueRef<'s>,
        buffer: &'s mut Vec<u8>,
    ) -> Result<&'s [u8], PageError> {
        self.next_value(value, &mut LastLeaf::default(), buffer)
    }

    /// Like [`Trees::value`], for one of many values that may have been written one after another.
    #[inline]
    pub(crate) fn next_value<'s: 'v, 'v>(
        &'s self,
        value: ValueRef<'v>,
        last: &mut LastLeaf<'s>,
        buffer: &'v mut Vec<u8>,
    ) -> Result<&'v [u8], PageError> {
        match value {
            ValueRef::Inline(bytes) => Ok(bytes),
            ValueRef::Run(run) | ValueRef::RunWithCrc(run, _) => self.store.read_run(&run),
            ValueRef::Packed(packed) => {
                extents::read(&self.values, &self.store, packed.span(), last, buffer)
            }
        }
    }

    /// Reads the pages of a value.
    #[inline]
    pub(crate) fn preflight_value(&self, value: ValueRef<'_>) -> Result<(), PageError> {
        self.value(value, &mut Vec::new()).map(drop)
    }

    /// Requests the pages of a value and returns their number. Fails with a branch of the values tree
    /// that must arrive first.
    pub(crate) fn request_value(&self, value: ValueRef<'_>) -> Result<u32, PageError> {
        match value {
            ValueRef::Inline(_) => Ok(0),
            ValueRef::Run(run) | ValueRef::RunWithCrc(run, _) => {
                self.store.read_ahead(run.first(), run.pages());
                Ok(run.pages())
            }
            ValueRef::Packed(it) => extents::read_ahead(&self.values, &self.store, it.span()),
        }
    }

    /// Like [`Trees::request_value`], for a reader that looks ahead only once. A missing branch counts as
    /// one requested page instead of an error, because that reader will not come back for the value's
    /// leaves.
    pub(crate) fn read_value_ahead(&self, value: ValueRef<'_>) -> u32 {
        self.request_value(value).unwrap_or(1)
    }
}
