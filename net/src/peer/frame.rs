//! The frame header of the peer protocol: writes it, and verifies its checksums, sequence number
//! and frame size.
//!
//! The header has its own checksum, so the frame size can be trusted before the body arrives.
//!
//! Invariants:
//! - Each side numbers its frames from 0, so a missing frame is detected at the next one.
//! - A frame is accepted whole or not at all.
//! - The header layout is the same in every protocol version.
//!
//! Source: docs/format/peer.md.

use xxhash_rust::xxh3::xxh3_64;
use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::error::PeerError;
use super::limits::FRAME_HEADER_SIZE_BYTES;

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct FrameHeader {
    /// xxh3 of the header's bytes after this field.
    header_checksum: U64,
    /// xxh3 of the body.
    body_checksum: U64,
    /// The number of frames that the sender has sent on this connection before this one.
    number: U64,
    /// Size of the whole frame.
    size_bytes: U32,
    /// Messages in the body; 0 in a handshake.
    count: U16,
    kind: u8,
    reserved: u8,
}

const _: () = assert!(size_of::<FrameHeader>() == FRAME_HEADER_SIZE_BYTES);

/// What a frame's body contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FrameKind {
    Hello,
    Refusal,
    Messages { count: u16 },
}

/// A header whose checksum, number and size have been verified.
#[derive(Clone, Copy, Debug)]
pub(super) struct CheckedHeader {
    pub(super) kind: FrameKind,
    pub(super) size_bytes: usize,
    body_checksum: u64,
}

impl CheckedHeader {
    /// Verifies the header at the start of `bytes`. Returns `None` if it is incomplete.
    pub(super) fn check(
        bytes: &[u8],
        number: u64,
        size_bytes_max: usize,
    ) -> Result<Option<CheckedHeader>, PeerError> {
        let Ok((header, _body)) = FrameHeader::ref_from_prefix(bytes) else {
            return Ok(None);
        };
        if header.header_checksum.get() != xxh3_64(&header.as_bytes()[CHECKSUM_SIZE_BYTES..]) {
            return Err(PeerError::HeaderChecksum);
        }
        if header.number.get() != number {
            return Err(PeerError::FrameNumber);
        }
        let size_bytes = header.size_bytes.get() as usize;
        if size_bytes < FRAME_HEADER_SIZE_BYTES || size_bytes_max < size_bytes {
            return Err(PeerError::FrameSize);
        }
        if header.reserved != 0 {
            return Err(PeerError::Reserved);
        }
        let kind = match (header.kind, header.count.get()) {
            (HELLO, 0) => FrameKind::Hello,
            (REFUSAL, 0) => FrameKind::Refusal,
            (HELLO | REFUSAL, _) | (MESSAGES, 0) => return Err(PeerError::Count),
            (MESSAGES, count) => FrameKind::Messages { count },
            _ => return Err(PeerError::Kind),
        };
        let body_checksum = header.body_checksum.get();
        Ok(Some(CheckedHeader { kind, size_bytes, body_checksum }))
    }

    /// Verifies the body checksum of a complete frame and returns the body.
    pub(super) fn check_body<'a>(&self, frame: &'a [u8]) -> Result<&'a [u8], PeerError> {
        assert!(frame.len() == self.size_bytes);
        let body = &frame[FRAME_HEADER_SIZE_BYTES..];
        if xxh3_64(body) == self.body_checksum { Ok(body) } else { Err(PeerError::BodyChecksum) }
    }
}

/// Reserves space for a header. The caller appends the body.
pub(super) fn begin_frame(output: &mut Vec<u8>) {
    output.resize(output.len() + FRAME_HEADER_SIZE_BYTES, 0);
}

/// Fills in the header of a complete frame.
pub(super) fn finish_frame(frame: &mut [u8], number: u64, kind: FrameKind) {
    assert!(FRAME_HEADER_SIZE_BYTES <= frame.len());
    let (kind, count) = match kind {
        FrameKind::Hello => (HELLO, 0),
        FrameKind::Refusal => (REFUSAL, 0),
        FrameKind::Messages { count } => (MESSAGES, count),
    };
    assert!((kind == MESSAGES) == (0 < count));
    let size = u32::try_from(frame.len()).expect("frames are bounded far below 4 GiB");
    let mut header = FrameHeader {
        header_checksum: U64::ZERO,
        body_checksum: U64::new(xxh3_64(&frame[FRAME_HEADER_SIZE_BYTES..])),
        number: U64::new(number),
        size_bytes: U32::new(size),
        count: U16::new(count),
        kind,
        reserved: 0,
    };
    header.header_checksum = U64::new(xxh3_64(&header.as_bytes()[CHECKSUM_SIZE_BYTES..]));
    frame[..FRAME_HEADER_SIZE_BYTES].copy_from_slice(header.as_bytes());
}

const HELLO: u8 = 1;
const REFUSAL: u8 = 2;
const MESSAGES: u8 = 3;
const CHECKSUM_SIZE_BYTES: usize = 8;
