//! The binary encoding of commands as Raft log entries.
//!
//! An entry consists of a version byte, a kind byte, the proposal's ID, and the command's fields.
//! Integers are little-endian, and byte strings have a `u32` length prefix. An entry is encoded
//! once, when it is proposed. The same bytes are logged, replicated and applied, and a decoded
//! command borrows from them.
//!
//! A client's write may end with a [`Stamp`]. It is no part of the command, and [`stamp()`] reads it.
//!
//! Invariants:
//! - Passing the output of [`encode()`] to [`decode()`] returns the original command.
//! - Decoding rejects malformed input, including trailing bytes, with [`Malformed`]. It never
//!   panics.
//!
//! Source: `docs/format/command.md`.

mod auth;
mod decode;
mod encode;
pub mod import;
pub(crate) mod keyspace;
mod kind;
mod operation;
pub(crate) mod policy;
pub(crate) mod properties;
pub(crate) mod protection;
mod reader;
pub mod standby;

use api::{ProposalId, STAMP_SIZE_BYTES, Stamp};
use bytes::BytesMut;
pub use decode::decode;
pub(crate) use decode::swap_key;
use decode::take_header;
pub use encode::{encode, encode_put, encode_with_caller, put_size_bytes};
use kind::*;
pub use operation::{Operation, computes_lease, is_write, operation};
use reader::Reader;

/// Version of the layout, the first byte of an entry.
pub const COMMAND_VERSION: u8 = 1;

/// The first byte of an entry that ends with a stamp. Since cluster version 11.
const STAMPED_VERSION: u8 = 2;

/// Size of the header that precedes a command's fields: version, kind and proposal ID.
pub const COMMAND_HEADER_SIZE_BYTES: usize = 26;

/// Size of the put fields that precede the key: flags, lease and key length.
const PUT_FIXED_SIZE_BYTES: usize = 13;

/// Why an entry cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The entry ends in the middle of a field.
    #[error("the log entry ends in the middle of a field")]
    Truncated,
    /// Bytes follow the last field.
    #[error("the log entry has bytes after its last field")]
    TrailingBytes,
    /// The entry has a version that this binary does not know.
    #[error("unknown log entry version {0}")]
    Version(u8),
    /// The entry has a kind that this binary does not know.
    #[error("unknown command kind {0}")]
    Kind(u8),
    /// The named field has an invalid value.
    #[error("the log entry has an invalid field: {0}")]
    Field(&'static str),
    /// Transactions nested deeper than [`crate::limits::TXN_DEPTH_MAX`].
    #[error("transactions are nested too deeply")]
    TooDeep,
}

/// Size of everything before the key of a single put: header, flags, lease and key length.
const PUT_HEAD_SIZE_BYTES: usize = COMMAND_HEADER_SIZE_BYTES + PUT_FIXED_SIZE_BYTES;

/// Returns an entry's proposal ID without decoding the rest.
pub fn proposal_id(entry: &[u8]) -> Result<ProposalId, Malformed> {
    let mut reader = Reader { rest: entry };
    take_header(&mut reader).map(|(_, proposal)| proposal)
}

/// Ends the entry of a put, a deletion, a transaction, a grant or a revocation with a stamp.
#[inline]
pub fn add_stamp(entry: &mut BytesMut, stamp: &Stamp) {
    assert!(entry[0] == COMMAND_VERSION);
    entry[0] = STAMPED_VERSION;
    entry.extend_from_slice(&stamp.encode());
}

/// Returns an entry's stamp, if it has a valid one, without decoding the rest.
#[inline]
pub fn stamp(entry: &[u8]) -> Option<Stamp> {
    let [STAMPED_VERSION, rest @ ..] = entry else { return None };
    Stamp::decode(rest.last_chunk::<STAMP_SIZE_BYTES>()?)
}

#[inline]
fn is_known_version(version: u8) -> bool {
    matches!(version, COMMAND_VERSION | STAMPED_VERSION)
}

/// Returns the key if the entry is a put, without decoding the rest.
pub fn put_key(entry: &[u8]) -> Option<&[u8]> {
    let (front, rest) = entry.split_first_chunk::<PUT_HEAD_SIZE_BYTES>()?;
    let is_put = is_known_version(front[0]) && front[1] == KIND_PUT;
    let size = u32::from_le_bytes(*front.last_chunk()?);
    rest.get(..size as usize).filter(|_| is_put)
}

/// Whether an entry changes the set of voters or learners and must be proposed as a Raft
/// configuration change. False for bytes shorter than a header.
pub fn changes_configuration(entry: &[u8]) -> bool {
    let kinds = [KIND_MEMBER_ADD, KIND_MEMBER_JOIN, KIND_MEMBER_REMOVE, KIND_MEMBER_PROMOTE];
    COMMAND_HEADER_SIZE_BYTES <= entry.len() && kinds.contains(&entry[1])
}

/// Whether an entry only ends the checkpoint interval.
pub fn is_checkpoint(entry: &[u8]) -> bool {
    COMMAND_HEADER_SIZE_BYTES <= entry.len() && entry[1] == KIND_CHECKPOINT
}

/// Whether an entry only maintains lease time: a tick, renewals or ages.
pub fn is_lease_time(entry: &[u8]) -> bool {
    matches!(entry.get(1), Some(&(KIND_LEASE_TICK | KIND_LEASE_RENEW | KIND_LEASE_AGES)))
}

/// Overwrites an entry's proposal ID. The session that receives a request encodes the entry, and
/// the replica that proposes it assigns the ID.
pub fn set_proposal_id(entry: &mut [u8], proposal: ProposalId) {
    assert!(COMMAND_HEADER_SIZE_BYTES <= entry.len());
    assert!(is_known_version(entry[0]));
    let fields = [proposal.member_id, proposal.incarnation, proposal.counter];
    for (bytes, field) in entry[2..COMMAND_HEADER_SIZE_BYTES].chunks_exact_mut(8).zip(fields) {
        bytes.copy_from_slice(&field.to_le_bytes());
    }
    debug_assert!(proposal_id(entry) == Ok(proposal));
}

#[cfg(test)]
#[path = "command_test.rs"]
mod tests;
