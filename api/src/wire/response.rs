//! Binary-protocol encoding of responses: a header with the revision and Raft term, then a body
//! that depends on the opcode.
//!
//! The cluster and member IDs are sent only once, in the handshake. Key-values are sent in the
//! packed layout of [`KvList`], so encoding them is a single copy.
//!
//! Source: docs/format/wire.md.

use zerocopy::little_endian::{I64, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::cluster::{decode_members, encode_members};
use super::error::Malformed;
use super::keyspace::KeyspaceReply;
use super::opcode::Opcode;
use super::reader::{Reader, check_flags, check_reserved, flag, push_text, size_field};
use super::txn;
use super::versions::{VersionRequest, Versions};
use crate::{
    DeleteRangeResponse, ExtendedResponse, KvList, LeaseKeys, Member, PutResponse, RangeResponse,
    Response, TxnResponse,
};

/// The start of every response and every watch message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WireResponseHeader {
    /// The store's revision, following etcd's rules for this kind of request.
    pub revision: i64,
    /// The Raft term of the responding member.
    pub raft_term: u64,
}

/// A lease's remaining time and, optionally, its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseTimeToLive {
    /// The ID of the lease.
    pub id: i64,
    /// The remaining time in whole seconds, or -1 if the lease does not exist.
    pub ttl_s: i64,
    /// The TTL in seconds with which the lease was granted, or 0 if the lease does not exist.
    pub granted_ttl_s: i64,
    /// The keys attached to the lease, if they were requested.
    pub keys: Vec<Vec<u8>>,
}

/// The status of one member. The fields match etcd's `StatusResponse`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberStatus {
    /// The server's version.
    pub version: String,
    /// The version of the storage format. Empty until it has been decided.
    pub storage_version: String,
    /// The size of the page file.
    pub db_size_bytes: i64,
    /// The part of the page file that is in use.
    pub db_size_in_use_bytes: i64,
    /// The storage quota. Negative if there is no quota.
    pub db_size_quota_bytes: i64,
    /// The ID of the leader that this member knows of, or 0 if it knows of none.
    pub leader: u64,
    /// The member's Raft commit index.
    pub raft_index: u64,
    /// The member's Raft applied index.
    pub raft_applied_index: u64,
    /// Whether the member is a learner.
    pub is_learner: bool,
    /// One message per current problem, such as a missing leader or an active alarm.
    pub errors: Vec<String>,
}

/// A response for the server to encode. It borrows its data. The decoded counterpart is [`Answer`].
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs)]
pub enum WireResponse<'a> {
    Authenticate { revision: i64 },
    Range(&'a RangeResponse),
    Put(&'a PutResponse),
    DeleteRange(&'a DeleteRangeResponse),
    Txn(&'a TxnResponse),
    Extended(&'a ExtendedResponse),
    Fence { revision: i64, number: u64 },
    Compact { revision: i64 },
    LeaseGrant { revision: i64, id: i64, ttl_s: i64 },
    LeaseRevoke { revision: i64 },
    LeaseKeepAlive { revision: i64, id: i64, ttl_s: i64 },
    LeaseTimeToLive { revision: i64, lease: &'a LeaseTimeToLive },
    // The same response, with further keys.
    LeaseKeys { revision: i64, lease: &'a LeaseTimeToLive, keys: &'a LeaseKeys },
    Leases { revision: i64, ids: &'a [i64] },
    Status { revision: i64, status: &'a MemberStatus },
    MemberList { members: &'a [Member] },
    MemberAdd { id: u64, members: &'a [Member] },
    MemberRemove { members: &'a [Member] },
    MemberUpdate { members: &'a [Member] },
    MemberPromote { members: &'a [Member] },
    MoveLeader,
    Versions(VersionRequest, &'a Versions),
    Keyspace { revision: i64, reply: &'a KeyspaceReply },
}

impl<'a> WireResponse<'a> {
    /// Converts the result of an applied command. Returns `None` for a rejection, which is sent as
    /// an error, and for results that this protocol sends differently or not at all.
    pub fn from_applied(response: &'a Response) -> Option<WireResponse<'a>> {
        Some(match response {
            Response::Put(put) => WireResponse::Put(put),
            Response::DeleteRange(delete) => WireResponse::DeleteRange(delete),
            Response::Txn(txn) => WireResponse::Txn(txn),
            Response::Extended(extended) => WireResponse::Extended(extended),
            &Response::Fence { revision, number } => WireResponse::Fence { revision, number },
            Response::Compact { revision } => WireResponse::Compact { revision: *revision },
            Response::LeaseGrant { revision, id, ttl_s } => {
                WireResponse::LeaseGrant { revision: *revision, id: *id, ttl_s: *ttl_s }
            }
            Response::LeaseRevoke { revision } => WireResponse::LeaseRevoke { revision: *revision },
            Response::Alarm { .. }
            | Response::Authenticated { .. }
            | Response::Done { .. }
            | Response::Rejected { .. } => {
                return None;
            }
        })
    }

    pub(super) fn opcode(&self) -> Opcode {
        match self {
            WireResponse::Authenticate { .. } => Opcode::AuthenticateReply,
            WireResponse::Range(_) => Opcode::RangeReply,
            WireResponse::Put(_) => Opcode::PutReply,
            WireResponse::DeleteRange(_) => Opcode::DeleteRangeReply,
            WireResponse::Txn(_) => Opcode::TxnReply,
            WireResponse::Extended(_) => Opcode::ExtendedTxnReply,
            WireResponse::Fence { .. } => Opcode::FenceReply,
            WireResponse::Compact { .. } => Opcode::CompactReply,
            WireResponse::LeaseGrant { .. } => Opcode::LeaseGrantReply,
            WireResponse::LeaseRevoke { .. } => Opcode::LeaseRevokeReply,
            WireResponse::LeaseKeepAlive { .. } => Opcode::LeaseKeepAliveReply,
            WireResponse::LeaseTimeToLive { .. } | WireResponse::LeaseKeys { .. } => {
                Opcode::LeaseTimeToLiveReply
            }
            WireResponse::Leases { .. } => Opcode::LeasesReply,
            WireResponse::Status { .. } => Opcode::StatusReply,
            WireResponse::MemberList { .. } => Opcode::MemberListReply,
            WireResponse::MemberAdd { .. } => Opcode::MemberAddReply,
            WireResponse::MemberRemove { .. } => Opcode::MemberRemoveReply,
            WireResponse::MemberUpdate { .. } => Opcode::MemberUpdateReply,
            WireResponse::MemberPromote { .. } => Opcode::MemberPromoteReply,
            WireResponse::MoveLeader => Opcode::MoveLeaderReply,
            WireResponse::Versions(request, _) => request.response_opcode(),
            WireResponse::Keyspace { reply, .. } => reply.opcode(),
        }
    }

    fn revision(&self) -> i64 {
        match self {
            WireResponse::Range(range) => range.revision,
            WireResponse::Put(put) => put.revision,
            WireResponse::DeleteRange(delete) => delete.revision,
            WireResponse::Txn(txn) => txn.revision,
            WireResponse::Extended(extended) => extended.txn.revision,
            WireResponse::Authenticate { revision }
            | WireResponse::Fence { revision, .. }
            | WireResponse::Compact { revision }
            | WireResponse::LeaseGrant { revision, .. }
            | WireResponse::LeaseRevoke { revision }
            | WireResponse::LeaseKeepAlive { revision, .. }
            | WireResponse::LeaseTimeToLive { revision, .. }
            | WireResponse::LeaseKeys { revision, .. }
            | WireResponse::Leases { revision, .. }
            | WireResponse::Keyspace { revision, .. }
            | WireResponse::Status { revision, .. } => *revision,
            // As in etcd, responses about the cluster have no revision.
            WireResponse::MemberList { .. }
            | WireResponse::MemberAdd { .. }
            | WireResponse::MemberRemove { .. }
            | WireResponse::MemberUpdate { .. }
            | WireResponse::MemberPromote { .. }
            | WireResponse::Versions(..)
            | WireResponse::MoveLeader => 0,
        }
    }

    pub(super) fn encode(&self, raft_term: u64, output: &mut Vec<u8>) {
        WireResponseHeader { revision: self.revision(), raft_term }.encode(output);
        match self {
            WireResponse::Range(range) => encode_range(range, output),
            WireResponse::Put(put) => encode_put(put, output),
            WireResponse::DeleteRange(delete) => encode_delete_range(delete, output),
            WireResponse::Txn(txn) => txn::encode_response(txn, output),
            WireResponse::Extended(extended) => extended.encode(output),
            WireResponse::Fence { number, .. } => output.extend_from_slice(&number.to_le_bytes()),
            WireResponse::Authenticate { .. }
            | WireResponse::Compact { .. }
            | WireResponse::LeaseRevoke { .. } => {}
            WireResponse::LeaseGrant { id, ttl_s, .. }
            | WireResponse::LeaseKeepAlive { id, ttl_s, .. } => {
                output.extend_from_slice(&id.to_le_bytes());
                output.extend_from_slice(&ttl_s.to_le_bytes());
            }
            WireResponse::LeaseTimeToLive { lease, .. } => lease.encode(output),
            WireResponse::LeaseKeys { lease, keys, .. } => {
                lease.encode(output);
                output.extend_from_slice(keys.as_bytes());
            }
            WireResponse::Leases { ids, .. } => {
                output.extend(ids.iter().flat_map(|id| id.to_le_bytes()));
            }
            WireResponse::Status { status, .. } => status.encode(output),
            WireResponse::MemberAdd { id, members } => {
                output.extend_from_slice(&id.to_le_bytes());
                encode_members(members, output);
            }
            WireResponse::MemberList { members }
            | WireResponse::MemberRemove { members }
            | WireResponse::MemberUpdate { members }
            | WireResponse::MemberPromote { members } => encode_members(members, output),
            WireResponse::MoveLeader => {}
            WireResponse::Versions(_, versions) => versions.encode(output),
            WireResponse::Keyspace { reply, .. } => reply.encode(output),
        }
    }
}

impl WireResponseHeader {
    pub(super) fn encode(&self, output: &mut Vec<u8>) {
        output.extend_from_slice(&self.revision.to_le_bytes());
        output.extend_from_slice(&self.raft_term.to_le_bytes());
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<WireResponseHeader, Malformed> {
        let revision = reader.fixed::<I64>()?.get();
        Ok(WireResponseHeader { revision, raft_term: reader.fixed::<U64>()?.get() })
    }
}

/// The decoded body of a successful response. Each variant corresponds to the request of the same
/// name.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Answer {
    Ping,
    Authenticate,
    Range(RangeResponse),
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
    Compact,
    LeaseGrant { id: i64, ttl_s: i64 },
    LeaseRevoke,
    LeaseKeepAlive { id: i64, ttl_s: i64 },
    LeaseTimeToLive(LeaseTimeToLive),
    Leases(Vec<i64>),
    Status(MemberStatus),
    MemberList(Vec<Member>),
    MemberAdd { id: u64, members: Vec<Member> },
    MemberRemove(Vec<Member>),
    MemberUpdate(Vec<Member>),
    MemberPromote(Vec<Member>),
    MoveLeader,
}

impl Answer {
    /// Decodes the complete body of a response.
    ///
    /// # Errors
    /// [`Malformed`] if `opcode` is not that of a response, or the body is not valid for it.
    pub fn decode(opcode: Opcode, body: &[u8]) -> Result<(WireResponseHeader, Answer), Malformed> {
        let mut reader = Reader::new(body);
        let header = WireResponseHeader::decode(&mut reader)?;
        let revision = header.revision;
        let response = match opcode {
            Opcode::PingReply => Answer::Ping,
            Opcode::AuthenticateReply => Answer::Authenticate,
            Opcode::RangeReply
            | Opcode::RangeStreamReply
            | Opcode::RangeChunk
            | Opcode::ListReply => Answer::Range(decode_range(&mut reader, revision)?),
            Opcode::PutReply => Answer::Put(decode_put(&mut reader, revision)?),
            Opcode::DeleteRangeReply => {
                Answer::DeleteRange(decode_delete_range(&mut reader, revision)?)
            }
            Opcode::TxnReply => Answer::Txn(txn::decode_response(&mut reader, revision)?),
            Opcode::CompactReply => Answer::Compact,
            Opcode::LeaseRevokeReply => Answer::LeaseRevoke,
            Opcode::LeaseGrantReply => {
                let id = reader.fixed::<I64>()?.get();
                Answer::LeaseGrant { id, ttl_s: reader.fixed::<I64>()?.get() }
            }
            Opcode::LeaseKeepAliveReply => {
                let id = reader.fixed::<I64>()?.get();
                Answer::LeaseKeepAlive { id, ttl_s: reader.fixed::<I64>()?.get() }
            }
            Opcode::LeaseTimeToLiveReply => {
                Answer::LeaseTimeToLive(LeaseTimeToLive::decode(&mut reader)?)
            }
            Opcode::LeasesReply => {
                let mut ids = Vec::new();
                while !reader.is_empty() {
                    ids.push(reader.fixed::<I64>()?.get());
                }
                Answer::Leases(ids)
            }
            Opcode::StatusReply => Answer::Status(MemberStatus::decode(&mut reader)?),
            Opcode::MemberListReply => Answer::MemberList(decode_members(&mut reader)?),
            Opcode::MemberAddReply => {
                let id = reader.fixed::<U64>()?.get();
                Answer::MemberAdd { id, members: decode_members(&mut reader)? }
            }
            Opcode::MemberRemoveReply => Answer::MemberRemove(decode_members(&mut reader)?),
            Opcode::MemberUpdateReply => Answer::MemberUpdate(decode_members(&mut reader)?),
            Opcode::MemberPromoteReply => Answer::MemberPromote(decode_members(&mut reader)?),
            Opcode::MoveLeaderReply => Answer::MoveLeader,
            _ => return Err(Malformed::Opcode),
        };
        reader.finish()?;
        Ok((header, response))
    }
}

#[derive(Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct RangeResponseFields {
    count: I64,
    kvs_size_bytes: U64,
    more: u8,
    reserved: [u8; 7],
}

const _: () = assert!(size_of::<RangeResponseFields>() == 24);

pub(super) fn encode_range(range: &RangeResponse, output: &mut Vec<u8>) {
    encode_range_fields(range, output);
    range.kvs.append_packed(output);
}

/// Appends what precedes the key-values.
#[inline]
pub(super) fn encode_range_fields(range: &RangeResponse, output: &mut Vec<u8>) {
    let fields = RangeResponseFields {
        count: I64::new(range.count),
        kvs_size_bytes: U64::new(range.kvs.size_bytes() as u64),
        more: u8::from(range.more),
        reserved: [0; 7],
    };
    output.extend_from_slice(fields.as_bytes());
}

pub(super) fn decode_range(
    reader: &mut Reader<'_>,
    revision: i64,
) -> Result<RangeResponse, Malformed> {
    let fields: &RangeResponseFields = reader.fixed()?;
    check_reserved(&fields.reserved)?;
    Ok(RangeResponse {
        revision,
        kvs: decode_kvs(reader, fields.kvs_size_bytes)?,
        more: check_flags(fields.more, 1)? != 0,
        count: fields.count.get(),
    })
}

pub(super) fn encode_put(put: &PutResponse, output: &mut Vec<u8>) {
    assert!(put.prev_kv.len() <= 1);
    output.extend_from_slice(&(put.prev_kv.size_bytes() as u64).to_le_bytes());
    put.prev_kv.append_packed(output);
}

/// The body of a put response without a previous key-value: the header and a length of 0.
pub(super) fn plain_put_body(header: WireResponseHeader) -> [u8; 24] {
    let mut body = [0; 24];
    body[..8].copy_from_slice(&header.revision.to_le_bytes());
    body[8..16].copy_from_slice(&header.raft_term.to_le_bytes());
    body
}

pub(super) fn decode_put(reader: &mut Reader<'_>, revision: i64) -> Result<PutResponse, Malformed> {
    let size = *reader.fixed::<U64>()?;
    let prev_kv = decode_kvs(reader, size)?;
    if 1 < prev_kv.len() {
        return Err(Malformed::Field("previous key-values of a put"));
    }
    Ok(PutResponse { revision, prev_kv })
}

pub(super) fn encode_delete_range(delete: &DeleteRangeResponse, output: &mut Vec<u8>) {
    output.extend_from_slice(&delete.deleted.to_le_bytes());
    output.extend_from_slice(&(delete.prev_kvs.size_bytes() as u64).to_le_bytes());
    delete.prev_kvs.append_packed(output);
}

pub(super) fn decode_delete_range(
    reader: &mut Reader<'_>,
    revision: i64,
) -> Result<DeleteRangeResponse, Malformed> {
    let deleted = reader.fixed::<I64>()?.get();
    let size = *reader.fixed::<U64>()?;
    Ok(DeleteRangeResponse { revision, deleted, prev_kvs: decode_kvs(reader, size)? })
}

fn decode_kvs(reader: &mut Reader<'_>, size_bytes: U64) -> Result<KvList, Malformed> {
    KvList::check_packed(reader.bytes(size_bytes.get())?).ok_or(Malformed::Truncated)
}

impl LeaseTimeToLive {
    fn encode(&self, output: &mut Vec<u8>) {
        for number in [self.id, self.ttl_s, self.granted_ttl_s] {
            output.extend_from_slice(&number.to_le_bytes());
        }
        for key in &self.keys {
            output.extend_from_slice(size_field(key).as_bytes());
            output.extend_from_slice(key);
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<LeaseTimeToLive, Malformed> {
        let mut lease = LeaseTimeToLive {
            id: reader.fixed::<I64>()?.get(),
            ttl_s: reader.fixed::<I64>()?.get(),
            granted_ttl_s: reader.fixed::<I64>()?.get(),
            keys: Vec::new(),
        };
        while !reader.is_empty() {
            let size = reader.fixed::<U32>()?.get();
            lease.keys.push(reader.bytes(size.into())?.to_vec());
        }
        Ok(lease)
    }
}

#[derive(Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct StatusFields {
    db_size_bytes: I64,
    db_size_in_use_bytes: I64,
    db_size_quota_bytes: I64,
    leader: U64,
    raft_index: U64,
    raft_applied_index: U64,
    flags: u8,
    reserved: [u8; 7],
}

const _: () = assert!(size_of::<StatusFields>() == 56);

const STATUS_IS_LEARNER: u8 = 1;

impl MemberStatus {
    fn encode(&self, output: &mut Vec<u8>) {
        let fields = StatusFields {
            db_size_bytes: I64::new(self.db_size_bytes),
            db_size_in_use_bytes: I64::new(self.db_size_in_use_bytes),
            db_size_quota_bytes: I64::new(self.db_size_quota_bytes),
            leader: U64::new(self.leader),
            raft_index: U64::new(self.raft_index),
            raft_applied_index: U64::new(self.raft_applied_index),
            flags: flag(self.is_learner, STATUS_IS_LEARNER),
            reserved: [0; 7],
        };
        output.extend_from_slice(fields.as_bytes());
        push_text(output, &self.version);
        push_text(output, &self.storage_version);
        for error in &self.errors {
            push_text(output, error);
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<MemberStatus, Malformed> {
        let fields: &StatusFields = reader.fixed()?;
        check_reserved(&fields.reserved)?;
        let mut status = MemberStatus {
            version: reader.text()?.to_owned(),
            storage_version: reader.text()?.to_owned(),
            db_size_bytes: fields.db_size_bytes.get(),
            db_size_in_use_bytes: fields.db_size_in_use_bytes.get(),
            db_size_quota_bytes: fields.db_size_quota_bytes.get(),
            leader: fields.leader.get(),
            raft_index: fields.raft_index.get(),
            raft_applied_index: fields.raft_applied_index.get(),
            is_learner: check_flags(fields.flags, STATUS_IS_LEARNER)? != 0,
            errors: Vec::new(),
        };
        while !reader.is_empty() {
            status.errors.push(reader.text()?.to_owned());
        }
        Ok(status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{KeyValue, KvList, MemoryBudget};

    #[test]
    fn previous_values_in_blocks_are_encoded_like_those_in_one_buffer() {
        let kvs = [KeyValue { key: b"k", value: &[7; 1_000], ..KeyValue::default() }; 300];
        let (memory, mut spread) = (MemoryBudget::new(1 << 30, 0), KvList::default());
        kvs.iter().for_each(|kv| spread.push_in(*kv, &memory));
        let [in_blocks, in_one] = [spread, kvs.into_iter().collect()].map(|prev_kvs| {
            let mut output = Vec::new();
            let delete = DeleteRangeResponse { revision: 2, deleted: 300, prev_kvs };
            encode_delete_range(&delete, &mut output);
            output
        });
        assert!(300_000 < in_one.len() && in_blocks == in_one);
    }
}
