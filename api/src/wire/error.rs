//! The ways in which received bytes can violate the binary protocol.

/// A violation of the binary protocol. It ends the connection, because the rest of the stream can
/// no longer be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.message())]
pub enum Malformed {
    /// The header checksum is wrong: the peer uses a different protocol, or the stream is corrupt.
    HeaderChecksum,
    /// The body checksum is wrong.
    BodyChecksum,
    /// The frame is larger than the limit or smaller than its header.
    FrameSize,
    /// A reserved byte is not zero.
    Reserved,
    /// The opcode is unknown or not valid in this direction.
    Opcode,
    /// A flag is not valid for the opcode.
    Flags,
    /// The request ID is zero, does not increase, or refers to no request.
    RequestId,
    /// The body ends too early.
    Truncated,
    /// The body has extra bytes at its end.
    Trailing,
    /// The named field has an invalid value.
    #[error("{message}: {0}", message = self.message())]
    Field(&'static str),
    /// A string is not valid UTF-8.
    Text,
    /// The first message was not a hello, or a second hello arrived.
    Hello,
    /// The hello lacks the magic number.
    Magic,
    /// Transactions are nested too deeply.
    TxnDepth,
    /// A response in several frames exceeds the size that the client will reassemble.
    ReplySize,
}

impl Malformed {
    /// The error message that is sent to the peer.
    pub fn message(self) -> &'static str {
        match self {
            Malformed::HeaderChecksum => "wire: frame header checksum mismatch",
            Malformed::BodyChecksum => "wire: frame body checksum mismatch",
            Malformed::FrameSize => "wire: frame size out of bounds",
            Malformed::Reserved => "wire: reserved bytes are not zero",
            Malformed::Opcode => "wire: unknown opcode",
            Malformed::Flags => "wire: unknown flags",
            Malformed::RequestId => "wire: request id out of order",
            Malformed::Truncated => "wire: message is truncated",
            Malformed::Trailing => "wire: bytes after the end of the message",
            Malformed::Field(_) => "wire: field out of range",
            Malformed::Text => "wire: text is not UTF-8",
            Malformed::Hello => "wire: hello must come first, and once",
            Malformed::Magic => "wire: not a corestone client",
            Malformed::TxnDepth => "wire: transactions nest too deeply",
            Malformed::ReplySize => "wire: response exceeds the client's limit",
        }
    }
}
