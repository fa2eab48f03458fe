//! Binary-protocol encoding of extended transactions, listings and the steps of fences, and of their
//! responses. A client sends them only to a server that announces [`FEATURE_COORDINATION`].
//!
//! Source: docs/format/wire.md.

use zerocopy::little_endian::{I64, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::client::ClientRequest;
use super::error::Malformed;
use super::hello::{FEATURE_CLAIMS, FEATURE_COORDINATION};
use super::opcode::Opcode;
use super::reader::{Reader, check_flags, check_reserved, flag, size_field};
use super::response::WireResponseHeader;
use super::txn;
use crate::{Computed, ExtendedResponse, ExtendedTxn, FenceRequest, ListRequest};

/// A request of [`FEATURE_COORDINATION`], as the server decodes it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum CoordinationRequest<'a> {
    Txn(ExtendedTxn<'a>),
    List(ListRequest<'a>),
    Fence(FenceRequest<'a>),
}

impl<'a> CoordinationRequest<'a> {
    /// Decodes a client's frame. Returns `None` if the opcode is that of another request.
    ///
    /// # Errors
    /// The body does not fit the opcode.
    pub fn decode(opcode: Opcode, body: &'a [u8]) -> Result<Option<Self>, Malformed> {
        let mut reader = Reader::new(body);
        Ok(Some(match opcode {
            Opcode::ExtendedTxn => {
                let txn = txn::decode_request(&mut reader)?;
                let extended = ExtendedTxn::decode(txn, reader.rest());
                CoordinationRequest::Txn(extended.ok_or(Malformed::Field("extension"))?)
            }
            Opcode::List => CoordinationRequest::List(decode_list(reader)?),
            Opcode::Fence => CoordinationRequest::Fence(
                FenceRequest::decode(body).ok_or(Malformed::Field("fence"))?,
            ),
            _ => return Ok(None),
        }))
    }
}

impl ClientRequest for ExtendedTxn<'_> {
    fn opcode(&self) -> Opcode {
        Opcode::ExtendedTxn
    }

    fn is_write(&self) -> bool {
        true
    }

    fn encode(&self, output: &mut Vec<u8>) {
        txn::encode_request(self.placeholders(), output);
        self.encode_extension(output);
    }

    fn features(&self) -> u64 {
        FEATURE_COORDINATION | self.claims().next().map_or(0, |_| FEATURE_CLAIMS)
    }
}

const KIND_SUM: u8 = 1;
const KIND_KEY: u8 = 2;
const KIND_LEASE: u8 = 3;

impl ExtendedResponse {
    pub(super) fn encode(&self, output: &mut Vec<u8>) {
        txn::encode_response(&self.txn, output);
        for computed in &self.computed {
            let (kind, numbers, key): (u8, &[i64], &[u8]) = match computed {
                Computed::Sum(sum) => (KIND_SUM, &[*sum], b""),
                Computed::Key(key) => (KIND_KEY, &[key.len() as i64], key),
                Computed::Lease { id, ttl_s } => (KIND_LEASE, &[*id, *ttl_s], b""),
            };
            output.push(kind);
            output.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
            output.extend_from_slice(key);
        }
    }
}

/// Decodes the complete body of an [`Opcode::ExtendedTxnReply`].
///
/// # Errors
/// [`Malformed`] if the body is invalid.
pub fn decode_extended_reply(
    body: &[u8],
) -> Result<(WireResponseHeader, ExtendedResponse), Malformed> {
    let mut reader = Reader::new(body);
    let header = WireResponseHeader::decode(&mut reader)?;
    let (txn, mut computed) = (txn::decode_response(&mut reader, header.revision)?, Vec::new());
    while !reader.is_empty() {
        let (kind, number) = (*reader.fixed::<u8>()?, reader.fixed::<I64>()?.get());
        computed.push(match kind {
            KIND_SUM => Computed::Sum(number),
            KIND_KEY => Computed::Key(reader.bytes(number.cast_unsigned())?.to_vec()),
            KIND_LEASE => Computed::Lease { id: number, ttl_s: reader.fixed::<I64>()?.get() },
            _ => return Err(Malformed::Field("result")),
        });
    }
    Ok((header, ExtendedResponse { txn, computed }))
}

impl ClientRequest for FenceRequest<'_> {
    fn opcode(&self) -> Opcode {
        Opcode::Fence
    }

    fn is_write(&self) -> bool {
        false
    }

    fn encode(&self, output: &mut Vec<u8>) {
        FenceRequest::encode(self, output);
    }

    fn features(&self) -> u64 {
        FEATURE_COORDINATION
    }
}

/// Decodes the complete body of an [`Opcode::FenceReply`].
///
/// # Errors
/// [`Malformed`] if the body is invalid.
pub fn decode_fence_reply(body: &[u8]) -> Result<(WireResponseHeader, u64), Malformed> {
    let mut reader = Reader::new(body);
    let header = WireResponseHeader::decode(&mut reader)?;
    let number = reader.fixed::<U64>()?.get();
    reader.finish().map(|()| (header, number))
}

#[derive(Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct ListFields {
    limit: I64,
    revision: I64,
    /// Of the prefix, the delimiter, the start and the end.
    sizes_bytes: [U32; 4],
    flags: u8,
    reserved: [u8; 7],
}

const _: () = assert!(size_of::<ListFields>() == 40);

const LIST_SERIALIZABLE: u8 = 1;
const LIST_KEYS_ONLY: u8 = 2;

/// Its response is decoded like that of a range.
impl ClientRequest for ListRequest<'_> {
    fn opcode(&self) -> Opcode {
        Opcode::List
    }

    fn is_write(&self) -> bool {
        false
    }

    fn encode(&self, output: &mut Vec<u8>) {
        let parts = [self.prefix, self.delimiter, self.start, self.end];
        let fields = ListFields {
            limit: I64::new(self.limit),
            revision: I64::new(self.revision),
            sizes_bytes: parts.map(size_field),
            flags: flag(self.serializable, LIST_SERIALIZABLE)
                | flag(self.keys_only, LIST_KEYS_ONLY),
            reserved: [0; 7],
        };
        output.extend_from_slice(fields.as_bytes());
        parts.iter().for_each(|part| output.extend_from_slice(part));
    }

    fn features(&self) -> u64 {
        FEATURE_COORDINATION
    }
}

fn decode_list(mut reader: Reader<'_>) -> Result<ListRequest<'_>, Malformed> {
    let fields: &ListFields = reader.fixed()?;
    let flags = check_flags(fields.flags, LIST_SERIALIZABLE | LIST_KEYS_ONLY)?;
    check_reserved(&fields.reserved)?;
    let [prefix, delimiter, start, end] =
        fields.sizes_bytes.map(|it| reader.bytes(it.get().into()));
    let list = ListRequest {
        prefix: prefix?,
        delimiter: delimiter?,
        start: start?,
        end: end?,
        limit: fields.limit.get(),
        revision: fields.revision.get(),
        serializable: flags & LIST_SERIALIZABLE != 0,
        keys_only: flags & LIST_KEYS_ONLY != 0,
    };
    reader.finish().map(|()| list)
}
