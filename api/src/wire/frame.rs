//! Framing of the binary protocol. A frame is a 32-byte header followed by a body.
//!
//! The header and the body have separate XXH3 checksums, so the receiver can trust the frame's size
//! before the body has arrived.
//!
//! Invariants:
//! - A frame is returned only when it is complete and both checksums match.
//! - An empty body has the checksum of the empty byte string.
//! - The header's layout is the same in every protocol version.
//!
//! Source: docs/format/wire.md.

use xxhash_rust::xxh3::xxh3_64;
use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::error::Malformed;
use super::limits::FRAME_HEADER_SIZE_BYTES;
use super::opcode::Opcode;

/// The first 32 bytes of every frame.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct FrameHeader {
    /// xxh3 of the header's bytes after this field.
    pub header_checksum: U64,
    /// xxh3 of the body.
    pub body_checksum: U64,
    /// Size of the whole frame, header included.
    pub size_bytes: U32,
    /// An [`Opcode`].
    pub opcode: u8,
    /// [`FLAG_MORE`], [`FLAG_TRAILER`] or 0.
    pub flags: u8,
    /// In a request, the number of its shard plus 1, or 0 if it names none. Otherwise 0.
    pub shard: U16,
    /// The ID of the request that the frame belongs to, or 0 for the connection itself.
    pub request_id: U64,
}

const _: () = assert!(size_of::<FrameHeader>() == FRAME_HEADER_SIZE_BYTES);

impl FrameHeader {
    #[inline]
    fn checksum(&self) -> u64 {
        xxh3_64(&self.as_bytes()[CHECKSUM_SIZE_BYTES..])
    }
}

/// The message continues in the next frame with the same opcode and request ID.
pub const FLAG_MORE: u8 = 1;

/// The request's body ends with a [`Trailer`].
pub const FLAG_TRAILER: u8 = 2;

/// The stamp of a write, or the proof of a login.
pub type Trailer = [u8; 32];

/// A frame whose checksums have been verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// The kind of message.
    pub opcode: Opcode,
    /// Whether the message continues in a later frame.
    pub more: bool,
    /// Whether the body ends with a [`Trailer`]. The receiver checks whether it may.
    pub has_trailer: bool,
    /// As [`FrameHeader::shard`]. The receiver checks whether the frame may have one.
    pub shard: u16,
    /// The ID of the request that the frame belongs to.
    pub request_id: u64,
    /// Everything after the header.
    pub body: &'a [u8],
}

/// Parses the first frame in `bytes` and returns it with its size, or `None` if it is incomplete. A
/// frame larger than `size_bytes_max` is refused as soon as its header has arrived.
///
/// # Errors
/// [`Malformed`] if `bytes` cannot be the start of a valid frame.
#[inline]
pub fn check_frame(
    bytes: &[u8],
    size_bytes_max: usize,
) -> Result<Option<(Frame<'_>, usize)>, Malformed> {
    let Ok((header, rest)) = FrameHeader::ref_from_prefix(bytes) else {
        return Ok(None);
    };
    if header.header_checksum.get() != header.checksum() {
        return Err(Malformed::HeaderChecksum);
    }
    let size = header.size_bytes.get() as usize;
    if size < FRAME_HEADER_SIZE_BYTES || size_bytes_max < size {
        return Err(Malformed::FrameSize);
    }
    if FLAG_TRAILER < header.flags {
        return Err(Malformed::Flags);
    }
    let opcode = Opcode::try_from(header.opcode)?;
    let Some(body) = rest.get(..size - FRAME_HEADER_SIZE_BYTES) else {
        return Ok(None);
    };
    if header.body_checksum.get() != xxh3_64(body) {
        return Err(Malformed::BodyChecksum);
    }
    let (more, has_trailer) = (header.flags == FLAG_MORE, header.flags == FLAG_TRAILER);
    let (shard, request_id) = (header.shard.get(), header.request_id.get());
    Ok(Some((Frame { opcode, more, has_trailer, shard, request_id, body }, size)))
}

/// The size that the frame at the start of `bytes` declares, if its header is complete.
pub(super) fn declared_size_bytes(bytes: &[u8]) -> Option<usize> {
    FrameHeader::ref_from_prefix(bytes).ok().map(|(header, _)| header.size_bytes.get() as usize)
}

/// Reserves space for a header and returns its offset. Append the body, then call [`end_frame`].
#[must_use]
pub(super) fn begin_frame(output: &mut Vec<u8>) -> usize {
    let start = output.len();
    output.resize(start + FRAME_HEADER_SIZE_BYTES, 0);
    start
}

/// Fills in the header at `start` for the body that follows it to the end of `output`.
pub(super) fn end_frame(output: &mut [u8], start: usize, opcode: Opcode, request_id: u64) {
    write_header(&mut output[start..], opcode, (0, 0), request_id);
}

/// Like [`end_frame`], for a request with these flags and this [`FrameHeader::shard`].
pub(super) fn end_request(
    output: &mut [u8],
    start: usize,
    (opcode, flags, shard): (Opcode, u8, u16),
    request_id: u64,
) {
    write_header(&mut output[start..], opcode, (flags, shard), request_id);
}

/// Like [`end_frame`], but splits the body into frames of at most `chunk_size_bytes`. All but the
/// last have [`FLAG_MORE`]. Splitting moves each byte once; a body that fits in one frame is not
/// moved.
pub(super) fn end_frames(
    output: &mut Vec<u8>,
    start: usize,
    opcode: Opcode,
    request_id: u64,
    chunk_size_bytes: usize,
) {
    assert!(FRAME_HEADER_SIZE_BYTES < chunk_size_bytes);
    let body_max = chunk_size_bytes - FRAME_HEADER_SIZE_BYTES;
    let body_start = start + FRAME_HEADER_SIZE_BYTES;
    assert!(body_start <= output.len());
    if output.len() - body_start <= body_max {
        return end_frame(output, start, opcode, request_id);
    }
    let body_size_bytes = output.len() - body_start;
    let count = body_size_bytes.div_ceil(body_max);
    output.resize(start + body_size_bytes + count * FRAME_HEADER_SIZE_BYTES, 0);
    // Work backwards, so that no chunk is overwritten before it has moved and no second buffer is
    // needed.
    for number in (0..count).rev() {
        let from = body_start + number * body_max;
        let size_bytes = body_max.min(body_size_bytes - number * body_max);
        let frame_start = start + number * chunk_size_bytes;
        let to = frame_start + FRAME_HEADER_SIZE_BYTES;
        output.copy_within(from..from + size_bytes, to);
        let flags = if number + 1 < count { FLAG_MORE } else { 0 };
        write_header(&mut output[frame_start..to + size_bytes], opcode, (flags, 0), request_id);
    }
}

/// Appends a complete frame with a small fixed-size body.
#[inline]
pub(super) fn push_frame<const SIZE_BYTES: usize>(
    output: &mut Vec<u8>,
    opcode: Opcode,
    request_id: u64,
    body: &[u8; SIZE_BYTES],
) {
    output.extend_from_slice(header_of(body, opcode, (0, 0), request_id).as_bytes());
    output.extend_from_slice(body);
}

/// Appends a frame with a piece of a message.
pub(super) fn push_piece(
    output: &mut Vec<u8>,
    opcode: Opcode,
    request_id: u64,
    piece: &[u8],
    has_more: bool,
) {
    let flags = if has_more { FLAG_MORE } else { 0 };
    output.extend_from_slice(header_of(piece, opcode, (flags, 0), request_id).as_bytes());
    output.extend_from_slice(piece);
}

/// Appends a copy of complete frames, under another request ID. Their bodies keep their checksums.
#[inline]
pub(super) fn push_copy(output: &mut Vec<u8>, mut frames: &[u8], request_id: u64) {
    output.reserve(frames.len());
    while let Ok((mut header, rest)) = FrameHeader::read_from_prefix(frames) {
        header.request_id = U64::new(request_id);
        header.header_checksum = U64::new(header.checksum());
        let body;
        (body, frames) = rest.split_at(header.size_bytes.get() as usize - FRAME_HEADER_SIZE_BYTES);
        output.extend_from_slice(header.as_bytes());
        output.extend_from_slice(body);
    }
}

fn write_header(frame: &mut [u8], opcode: Opcode, (flags, shard): (u8, u16), request_id: u64) {
    assert!(FRAME_HEADER_SIZE_BYTES <= frame.len());
    let header = header_of(&frame[FRAME_HEADER_SIZE_BYTES..], opcode, (flags, shard), request_id);
    frame[..FRAME_HEADER_SIZE_BYTES].copy_from_slice(header.as_bytes());
}

/// Builds the header for a frame with this body.
#[inline]
fn header_of(
    body: &[u8],
    opcode: Opcode,
    (flags, shard): (u8, u16),
    request_id: u64,
) -> FrameHeader {
    let size = u32::try_from(FRAME_HEADER_SIZE_BYTES + body.len());
    let size = size.expect("frames are bounded far below 4 GiB");
    let mut header = FrameHeader {
        header_checksum: U64::ZERO,
        body_checksum: U64::new(xxh3_64(body)),
        size_bytes: U32::new(size),
        opcode: opcode as u8,
        flags,
        shard: U16::new(shard),
        request_id: U64::new(request_id),
    };
    header.header_checksum = U64::new(header.checksum());
    header
}

const CHECKSUM_SIZE_BYTES: usize = 8;
