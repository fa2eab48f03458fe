//! A minimal reader and writer for the protobuf wire format, used by the hand-written codecs on the
//! hot path.
//!
//! Source: the Protocol Buffers encoding specification.

pub mod reader;
pub mod writer;

/// Wire types: the low three bits of a field's key.
const WIRE_VARINT: u32 = 0;
const WIRE_FIXED64: u32 = 1;
const WIRE_LENGTH: u32 = 2;
const WIRE_GROUP_START: u32 = 3;
const WIRE_GROUP_END: u32 = 4;
const WIRE_FIXED32: u32 = 5;

/// A varint holds seven bits per byte, so a 64-bit value takes at most this many bytes.
const VARINT_SIZE_BYTES_MAX: usize = 10;
