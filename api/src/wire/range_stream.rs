//! The request for a range that arrives in chunks.
//!
//! Source: docs/format/wire.md.

use zerocopy::little_endian::I64;

use super::client::ClientRequest;
use super::error::Malformed;
use super::hello::FEATURE_STREAMS;
use super::opcode::Opcode;
use super::reader::Reader;
use super::request::{decode_range_body, encode_range};
use super::watch::check_credit;
use crate::RangeRequest;

/// Reads a range of any size. [`Opcode::RangeChunk`] messages may precede its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeStreamRequest<'a> {
    /// What to read.
    pub range: RangeRequest<'a>,
    /// How many bytes of key-values the server may send before the client grants more credit.
    pub credit_bytes: i64,
}

impl ClientRequest for RangeStreamRequest<'_> {
    fn opcode(&self) -> Opcode {
        Opcode::RangeStream
    }

    fn is_write(&self) -> bool {
        false
    }

    fn encode(&self, output: &mut Vec<u8>) {
        output.extend_from_slice(&self.credit_bytes.to_le_bytes());
        encode_range(&self.range, output);
    }

    fn features(&self) -> u64 {
        FEATURE_STREAMS
    }
}

impl<'a> RangeStreamRequest<'a> {
    pub(super) fn decode(body: &'a [u8]) -> Result<RangeStreamRequest<'a>, Malformed> {
        let mut reader = Reader::new(body);
        let credit_bytes = check_credit(reader.fixed::<I64>()?.get())?;
        Ok(RangeStreamRequest { range: decode_range_body(reader.rest())?, credit_bytes })
    }
}
