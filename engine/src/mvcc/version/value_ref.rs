//! How a version holds its value: inline, or by a reference whose length determines its kind.
//!
//! Invariant: a value's size is known without reading the value.
//!
//! Source: `docs/format/versions.md`.

use bytes::{Buf, BufMut};

use crate::page::layout::{RUN_REF_BYTES, RunRef};
use crate::tree::extents::Span;

/// A value's bytes, or a reference to them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueRef<'a> {
    /// Stored inline.
    Inline(&'a [u8]),
    /// In an overflow run that was written before cluster version 8.
    Run(RunRef),
    /// In an overflow run, with the value's CRC-32C.
    RunWithCrc(RunRef, u32),
    /// In the values tree.
    Packed(PackedRef),
}

/// A reference to a value in the values tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PackedRef {
    pub(crate) address: u64,
    pub(crate) size_bytes: u16,
    pub(crate) crc: u32,
}

impl PackedRef {
    pub(crate) fn span(&self) -> Span {
        self.address..self.address + u64::from(self.size_bytes)
    }
}

impl ValueRef<'_> {
    pub(crate) const RUN_BYTES: usize = RUN_REF_BYTES;
    pub(crate) const RUN_WITH_CRC_BYTES: usize = RUN_REF_BYTES + 4;
    pub(crate) const PACKED_BYTES: usize = 14;

    /// The size of the value.
    #[inline]
    pub fn size_bytes(&self) -> usize {
        match self {
            ValueRef::Inline(bytes) => bytes.len(),
            ValueRef::Run(run) | ValueRef::RunWithCrc(run, _) => run.size_bytes(),
            ValueRef::Packed(packed) => packed.size_bytes.into(),
        }
    }

    /// The value's CRC-32C, if it is stored. HashKV then need not read the value.
    #[inline]
    pub fn crc(&self) -> Option<u32> {
        match *self {
            ValueRef::Inline(_) | ValueRef::Run(_) => None,
            ValueRef::RunWithCrc(_, crc) | ValueRef::Packed(PackedRef { crc, .. }) => Some(crc),
        }
    }

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        match self {
            ValueRef::Inline(bytes) => out.put_slice(bytes),
            ValueRef::Run(run) | ValueRef::RunWithCrc(run, _) => out.put_slice(&run.encode()),
            ValueRef::Packed(packed) => {
                out.put_u64_le(packed.address);
                out.put_u16_le(packed.size_bytes);
            }
        }
        self.crc().inspect(|crc| out.put_u32_le(*crc));
    }

    /// Decodes a reference, or returns `None` if the bytes are not one.
    #[inline]
    pub(super) fn decode(mut bytes: &[u8]) -> Option<ValueRef<'static>> {
        match bytes.len() {
            Self::PACKED_BYTES => {
                let (address, size_bytes) = (bytes.get_u64_le(), bytes.get_u16_le());
                address.checked_add(size_bytes.into())?;
                Some(ValueRef::Packed(PackedRef { address, size_bytes, crc: bytes.get_u32_le() }))
            }
            Self::RUN_WITH_CRC_BYTES => {
                let (run, mut crc) = bytes.split_at(RUN_REF_BYTES);
                Some(ValueRef::RunWithCrc(RunRef::decode(run)?, crc.get_u32_le()))
            }
            _ => RunRef::decode(bytes).map(ValueRef::Run),
        }
    }
}
