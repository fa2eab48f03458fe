//! The request with which a follower passes a lease renewal to the leader, together with its caller.
//!
//! Source: docs/format/peer.md.

use zerocopy::little_endian::{I64, U64};

use super::error::PeerError;
use super::limits::TEXT_SIZE_BYTES_MAX;
use super::reader::Reader;

/// The size of the three numbers before the user's name.
const FIXED_SIZE_BYTES: usize = 3 * size_of::<U64>();

/// A renewal whose caller the sender has authenticated, and the leader authorizes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renewal {
    /// A number chosen by the requester.
    pub sequence: u64,
    /// The lease.
    pub id: i64,
    /// The auth revision at which the caller was authenticated.
    pub auth_revision: u64,
    /// The caller's name, or empty for a caller without credentials.
    pub user: String,
}

impl Renewal {
    pub(super) fn size_bytes(&self) -> usize {
        FIXED_SIZE_BYTES + self.user.len()
    }

    pub(super) fn encode(&self, output: &mut Vec<u8>) {
        output.extend_from_slice(&self.sequence.to_le_bytes());
        output.extend_from_slice(&self.id.to_le_bytes());
        output.extend_from_slice(&self.auth_revision.to_le_bytes());
        output.extend_from_slice(self.user.as_bytes());
    }

    pub(super) fn decode(part: &mut Reader<'_>, size_bytes: usize) -> Result<Renewal, PeerError> {
        let (sequence, id) = (part.fixed::<U64>()?.get(), part.fixed::<I64>()?.get());
        let auth_revision = part.fixed::<U64>()?.get();
        let user = str::from_utf8(part.bytes(size_bytes - FIXED_SIZE_BYTES)?).ok();
        let user = user.filter(|user| user.len() <= TEXT_SIZE_BYTES_MAX);
        let user = user.ok_or(PeerError::Field("user"))?.to_owned();
        Ok(Renewal { sequence, id, auth_revision, user })
    }
}
