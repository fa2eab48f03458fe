//! The messages with which a member has a group's leader hold its writes for a cut.
//!
//! Source: docs/format/peer.md.

use raft::{EntryId, Index, Term};
use zerocopy::little_endian::U64;

use super::error::PeerError;
use super::reader::Reader;

/// A request to the leader, or its response. The `sequence` is chosen by the requester. A *mark* is the
/// leader's last entry when the hold began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum HoldMessage {
    /// Begins a hold. The response has its mark.
    Begin { sequence: u64 },
    /// Ends the hold. The response repeats the mark if no write has been appended after it.
    End { sequence: u64, mark: EntryId },
    /// Without a mark, the request has failed.
    Response { sequence: u64, mark: Option<EntryId> },
}

impl HoldMessage {
    /// Only a peer that supports this cluster version knows these messages.
    pub const CLUSTER_VERSION_MIN: u16 = 15;
    pub(super) const SIZE_BYTES: usize = 4 * size_of::<U64>();

    pub(super) fn encode(self, output: &mut Vec<u8>) {
        let (kind, sequence, mark) = match self {
            HoldMessage::Begin { sequence } => (1, sequence, EntryId::default()),
            HoldMessage::End { sequence, mark } => (2, sequence, mark),
            HoldMessage::Response { sequence, mark } => (3, sequence, mark.unwrap_or_default()),
        };
        for number in [kind, sequence, mark.index.0, mark.term.0] {
            output.extend_from_slice(&number.to_le_bytes());
        }
    }

    pub(super) fn decode(part: &mut Reader<'_>) -> Result<HoldMessage, PeerError> {
        let [kind, sequence, index, term] = part.fixed::<[U64; 4]>()?.map(U64::get);
        let mark = EntryId { index: Index(index), term: Term(term) };
        match (kind, Some(mark).filter(|mark| *mark != EntryId::default())) {
            (1, None) => Ok(HoldMessage::Begin { sequence }),
            (2, _) => Ok(HoldMessage::End { sequence, mark }),
            (3, mark) => Ok(HoldMessage::Response { sequence, mark }),
            _ => Err(PeerError::Field("hold")),
        }
    }
}
