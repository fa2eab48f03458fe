//! HPACK, the header compression of HTTP/2.
//!
//! Invariants:
//! - The decoder processes every header block, even for refused or closed streams, so its table
//!   stays in step with the client's encoder.
//! - The encoder asks the client's decoder to add only two fields to its dynamic table: the gRPC
//!   `content-type` and `grpc-status: 0`.
//!
//! Source: RFC 7541.

pub mod decode;
pub mod encode;
pub mod huffman;
pub mod tables;

pub use decode::{DecodeError, Decoder, Tag};
