//! The notice with which a member asks the leader to withhold the removal of compacted versions.
//!
//! Invariant: a notice replaces the sender's earlier one, so repeating it is harmless.
//!
//! Source: docs/format/peer.md.

use zerocopy::little_endian::I64;

use super::error::PeerError;
use super::reader::Reader;

/// What a member needs of the removal of compacted versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PinNotice {
    /// It needs nothing.
    #[default]
    Released,
    /// Its exports read this revision, which is positive, or later ones.
    Revision(i64),
    /// It is short of space, so the removal must not wait for any member's exports.
    NeedsSpace,
}

impl PinNotice {
    pub(super) const SIZE_BYTES: usize = size_of::<I64>();

    pub(super) fn encode(self, output: &mut Vec<u8>) {
        let number = match self {
            PinNotice::NeedsSpace => -1,
            PinNotice::Released => 0,
            PinNotice::Revision(revision) => revision,
        };
        output.extend_from_slice(&number.to_le_bytes());
    }

    pub(super) fn decode(part: &mut Reader<'_>) -> Result<PinNotice, PeerError> {
        match part.fixed::<I64>()?.get() {
            ..-1 => Err(PeerError::Field("pinned revision")),
            -1 => Ok(PinNotice::NeedsSpace),
            0 => Ok(PinNotice::Released),
            revision => Ok(PinNotice::Revision(revision)),
        }
    }
}
