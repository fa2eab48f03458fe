//! The errors of receiving from and sending to a peer.

use std::fmt;

/// A protocol violation in the received bytes. It closes the connection, because the rest of the
/// stream cannot be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerError {
    /// The stream does not start with the protocol's magic bytes.
    Magic,
    /// The header checksum is wrong: the stream is corrupt or misaligned.
    HeaderChecksum,
    /// The body's checksum is wrong.
    BodyChecksum,
    /// A frame larger than the bound, or smaller than its header.
    FrameSize,
    /// A frame is missing or repeated.
    FrameNumber,
    /// The kind of a frame or message does not exist in the negotiated version.
    Kind,
    /// A message's size or a frame's count does not fit the body.
    Count,
    /// A reserved byte is not zero.
    Reserved,
    /// A message ends too early.
    Truncated,
    /// A message or frame has extra bytes at its end.
    Trailing,
    /// The named field has an invalid value.
    Field(&'static str),
    /// A text is not UTF-8.
    Text,
    /// A frame is not allowed in the current phase: a second hello, a message during the handshake,
    /// or any input after the connection closed.
    Phase,
    /// The two sides have no protocol version in common.
    Version,
    /// A Raft message's sender or recipient does not match the ends of the connection.
    Member,
    /// A proposal's sequence number skips ahead.
    Sequence,
}

/// Why a message was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendError {
    /// The handshake is not complete, or the connection is closed.
    NotOpen,
    /// The message's lane is full.
    Full,
    /// The message exceeds a limit of the protocol.
    TooLarge,
    /// The negotiated protocol version does not have this kind of message.
    Version,
}

impl PeerError {
    fn message(self) -> &'static str {
        match self {
            PeerError::Magic => "peer: not a corestone peer",
            PeerError::HeaderChecksum => "peer: frame header checksum mismatch",
            PeerError::BodyChecksum => "peer: frame body checksum mismatch",
            PeerError::FrameSize => "peer: frame size out of bounds",
            PeerError::FrameNumber => "peer: frame missing or repeated",
            PeerError::Kind => "peer: unknown kind of frame or message",
            PeerError::Count => "peer: sizes in a frame do not add up",
            PeerError::Reserved => "peer: reserved bytes are not zero",
            PeerError::Truncated => "peer: message is truncated",
            PeerError::Trailing => "peer: bytes after the end of a message",
            PeerError::Field(_) => "peer: field out of range",
            PeerError::Text => "peer: text is not UTF-8",
            PeerError::Phase => "peer: out of phase",
            PeerError::Version => "peer: no common version of the protocol",
            PeerError::Member => "peer: message of another member",
            PeerError::Sequence => "peer: proposal missing",
        }
    }
}

impl fmt::Display for PeerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerError::Field(name) => write!(f, "{}: {name}", self.message()),
            other => f.write_str(other.message()),
        }
    }
}

impl fmt::Display for SendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SendError::NotOpen => "peer: connection is not open",
            SendError::Full => "peer: too much output pends",
            SendError::TooLarge => "peer: message too large",
            SendError::Version => "peer: the other side is too old for the message",
        })
    }
}

impl std::error::Error for PeerError {}
impl std::error::Error for SendError {}
