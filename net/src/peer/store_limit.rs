//! The notice with which a member that is short of space reports to the others how large the store may become.
//!
//! Invariant: a notice replaces the sender's earlier one, so repeating it is harmless.
//!
//! Source: docs/format/peer.md.

use zerocopy::little_endian::I64;

use super::error::PeerError;
use super::reader::Reader;

/// The bytes in use up to which a store fits. They are negative if not even an empty store would.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreLimit {
    /// The limit at this moment.
    pub now_bytes: i64,
    /// The limit once all pages are written, and the free ones have returned to the file system. It is no lower.
    pub soon_bytes: i64,
}

impl StoreLimit {
    /// Release 0.2.4 does not know the message.
    pub const FIRST_VERSION: api::ClusterVersion = api::ClusterVersion::V15;
    /// No limit is further from zero, so sums of a few cannot overflow.
    pub const BYTES_MAX: i64 = 1 << 60;
    /// The limit of a member that has ample space.
    pub const NONE: StoreLimit = StoreLimit::new(StoreLimit::BYTES_MAX, StoreLimit::BYTES_MAX);

    pub(super) const SIZE_BYTES: usize = 2 * size_of::<I64>();

    /// A limit with these two values.
    pub const fn new(now_bytes: i64, soon_bytes: i64) -> StoreLimit {
        StoreLimit { now_bytes, soon_bytes }
    }

    /// The limit of a store that must fit both.
    #[must_use]
    pub fn min(self, other: StoreLimit) -> StoreLimit {
        StoreLimit::new(self.now_bytes.min(other.now_bytes), self.soon_bytes.min(other.soon_bytes))
    }

    pub(super) fn encode(self, output: &mut Vec<u8>) {
        output.extend([self.now_bytes, self.soon_bytes].map(i64::to_le_bytes).as_flattened());
    }

    pub(super) fn decode(part: &mut Reader<'_>) -> Result<StoreLimit, PeerError> {
        let (now_bytes, soon_bytes) = (part.fixed::<I64>()?.get(), part.fixed::<I64>()?.get());
        match [-StoreLimit::BYTES_MAX, now_bytes, soon_bytes, StoreLimit::BYTES_MAX].is_sorted() {
            true => Ok(StoreLimit { now_bytes, soon_bytes }),
            false => Err(PeerError::Field("limit of the store")),
        }
    }
}
