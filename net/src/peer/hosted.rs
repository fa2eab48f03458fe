//! The messages that only a *shared* connection carries: one that joins a core of one member with a
//! core of another, for all the Raft groups that both of them host.
//!
//! Invariants:
//! - A group's other messages are sent only after it is *attached*, which takes an `Attach` and an
//!   `Attached`. Members learn of a new group at different times, so either may begin.
//! - Every such message has the same size: a type, and four numbers.
//!
//! Source: docs/format/peer.md.

use raft::{Index, Term};
use zerocopy::little_endian::U64;

use super::error::PeerError;
use super::reader::{Reader, check_index, check_reserved, check_term};
use super::watermark::Watermark;

/// A message about a hosted group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostedMessage {
    /// The sender runs the group. It holds the last watermark that the receiver's replica sent.
    Attach(Watermark),
    /// The response to `Attach`, with the same meaning.
    Attached(Watermark),
    /// The receiver was removed from the group, which is no longer attached.
    Removed,
    /// The group's leader has nothing to send and stops its heartbeats. A follower with the same term
    /// and commit index stops its election timer, and any other follower restarts it.
    Quiesce {
        /// The sender's term.
        term: Term,
        /// The sender's commit index.
        commit: Index,
    },
}

impl HostedMessage {
    pub(super) const SIZE_BYTES: usize = size_of::<U64>() + Watermark::SIZE_BYTES;

    pub(super) fn encode(self, output: &mut Vec<u8>) {
        let mut body = [0; Watermark::SIZE_BYTES];
        let number: u64 = match self {
            HostedMessage::Attach(_) => 1,
            HostedMessage::Attached(_) => 2,
            HostedMessage::Removed => 3,
            HostedMessage::Quiesce { .. } => 4,
        };
        match self {
            HostedMessage::Attach(seen) | HostedMessage::Attached(seen) => body = seen.to_bytes(),
            HostedMessage::Quiesce { term, commit } => {
                body[..16].copy_from_slice([term.0, commit.0].map(u64::to_le_bytes).as_flattened());
            }
            HostedMessage::Removed => {}
        }
        output.extend_from_slice(&number.to_le_bytes());
        output.extend_from_slice(&body);
    }

    pub(super) fn decode(part: &mut Reader<'_>) -> Result<HostedMessage, PeerError> {
        let (message, unused_bytes) = match part.fixed::<U64>()?.get() {
            1 => (HostedMessage::Attach(Watermark::from_bytes(part.fixed()?)), 0),
            2 => (HostedMessage::Attached(Watermark::from_bytes(part.fixed()?)), 0),
            3 => (HostedMessage::Removed, Watermark::SIZE_BYTES),
            4 => {
                let term = check_term(part.fixed::<U64>()?.get())?;
                let commit = check_index(part.fixed::<U64>()?.get())?;
                (HostedMessage::Quiesce { term, commit }, 16)
            }
            _ => return Err(PeerError::Field("hosted message type")),
        };
        check_reserved(part.bytes(unused_bytes)?)?;
        Ok(message)
    }
}
