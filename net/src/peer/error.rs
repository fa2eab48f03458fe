//! The errors of receiving from and sending to a peer.

/// A protocol violation in the received bytes. It closes the connection, because the rest of the
/// stream cannot be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The stream does not start with the protocol's magic bytes.
    #[error("peer: not a corestone peer")]
    Magic,
    /// The header checksum is wrong: the stream is corrupt or misaligned.
    #[error("peer: frame header checksum mismatch")]
    HeaderChecksum,
    /// The body's checksum is wrong.
    #[error("peer: frame body checksum mismatch")]
    BodyChecksum,
    /// A frame larger than the bound, or smaller than its header.
    #[error("peer: frame size out of bounds")]
    FrameSize,
    /// A frame is missing or repeated.
    #[error("peer: frame missing or repeated")]
    FrameNumber,
    /// The kind of a frame or message is unknown.
    #[error("peer: unknown kind of frame or message")]
    Kind,
    /// A message's size or a frame's count does not fit the body.
    #[error("peer: message size or count does not match the frame")]
    Count,
    /// A reserved byte is not zero.
    #[error("peer: reserved bytes are not zero")]
    Reserved,
    /// A message ends too early.
    #[error("peer: message is truncated")]
    Truncated,
    /// A message or frame has extra bytes at its end.
    #[error("peer: bytes after the end of a message")]
    Trailing,
    /// The named field has an invalid value.
    #[error("peer: field out of range: {0}")]
    Field(&'static str),
    /// A text is not UTF-8.
    #[error("peer: text is not UTF-8")]
    Text,
    /// A frame is not allowed in the current phase: a second hello, a message during the handshake,
    /// or any input after the connection closed.
    #[error("peer: frame not allowed in this phase of the connection")]
    Phase,
    /// The two sides have no protocol version in common.
    #[error("peer: no common version of the protocol")]
    Version {
        /// Oldest version that the peer supports.
        min: u16,
        /// Newest version that the peer supports.
        max: u16,
    },
    /// A Raft message's sender or recipient does not match the ends of the connection.
    #[error("peer: Raft message has the wrong sender or recipient")]
    Member,
    /// A proposal's sequence number skips ahead.
    #[error("peer: gap in proposal sequence numbers")]
    Sequence,
}

/// Why a message was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The handshake is not complete, or the connection is closed.
    #[error("peer: connection is not open")]
    NotOpen,
    /// The message's lane is full.
    #[error("peer: send queue is full")]
    Full,
    /// The message exceeds a limit of the protocol.
    #[error("peer: message too large")]
    TooLarge,
}
