//! The binary encoding of commands as Raft log entries.
//!
//! An entry is a version byte, a kind byte, the proposal ID and then the command's fields. Integers
//! are little-endian, and byte strings have a `u32` length prefix. An entry is encoded once, when
//! it is proposed; the same bytes are logged, replicated and applied, and decoding borrows from
//! them.
//!
//! Invariants:
//! - [`decode`] returns exactly what [`encode`] wrote, and accepts no trailing bytes.
//! - Any other input is rejected with [`Malformed`] and never causes a panic.
//!
//! Source: `docs/format/command.md`.

mod auth;

use api::{
    AlarmAction, AlarmType, BootstrapMember, Caller, ClusterVersion, Command, Compare,
    CompareResult, CompareTarget, DeleteRangeRequest, Operand, ProposalId, PutRequest,
    RangeRequest, RequestOp, RevokeCause, SortOrder, SortTarget, TxnRequest, VersionLayout,
};
use bytes::BufMut;

use crate::limits::{LEASE_RENEWALS_MAX, TXN_DEPTH_MAX};

/// Version of the layout, the first byte of every entry.
pub const COMMAND_VERSION: u8 = 1;

/// Size of the header that precedes a command's fields: version, kind and proposal ID.
pub const COMMAND_HEADER_SIZE_BYTES: usize = 26;

/// Size of the put fields that precede the key: flags, lease and key length.
const PUT_FIXED_SIZE_BYTES: usize = 13;

const KIND_GENESIS: u8 = 1;
const KIND_PUT: u8 = 2;
const KIND_DELETE_RANGE: u8 = 3;
const KIND_TXN: u8 = 4;
const KIND_COMPACT: u8 = 5;
const KIND_COMPACT_STEP: u8 = 6;
const KIND_LEASE_GRANT: u8 = 7;
const KIND_LEASE_REVOKE: u8 = 8;
const KIND_ALARM: u8 = 9;
const KIND_MEMBER_PUBLISH: u8 = 10;
const KIND_CHECKPOINT: u8 = 11;
const KIND_MEMBERS_BOOTSTRAP: u8 = 12;
const KIND_MEMBER_ADD: u8 = 13;
const KIND_MEMBER_REMOVE: u8 = 14;
const KIND_MEMBER_PROMOTE: u8 = 15;
const KIND_MEMBER_UPDATE: u8 = 16;
/// A member publish with binary-protocol URLs. One without them uses the older kind.
const KIND_MEMBER_PUBLISH_BINARY: u8 = 17;
/// A genesis that enables range tombstones. One without them uses the older kind.
const KIND_GENESIS_RANGE_TOMBSTONES: u8 = 18;

const KIND_AUTH: u8 = 19;
const KIND_AS_USER: u8 = 20;
/// A genesis that also enables bare events.
const KIND_GENESIS_BARE_EVENTS: u8 = 21;
/// A genesis that also lets compaction remove the versions replaced at the compact revision.
const KIND_GENESIS_COMPACTS_REPLACED: u8 = 22;
/// A genesis that also enables sparse jumps.
const KIND_GENESIS_SPARSE_JUMPS: u8 = 23;

// Cluster version 2.
const KIND_CLUSTER_UPGRADE: u8 = 24;
const KIND_LEASE_TICK: u8 = 25;
const KIND_LEASE_RENEW: u8 = 26;
const KIND_MEMBERS_RESET: u8 = 27;

/// A member ID and two lengths.
const BOOTSTRAP_MEMBER_SIZE_BYTES_MIN: usize = 16;

const OP_RANGE: u8 = 1;
const OP_PUT: u8 = 2;
const OP_DELETE_RANGE: u8 = 3;
const OP_TXN: u8 = 4;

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
    /// Transactions nested deeper than [`TXN_DEPTH_MAX`].
    #[error("transactions are nested too deeply")]
    TooDeep,
}

/// Appends the entry for `command` to `out`. Fields longer than `u32::MAX` are the caller's error.
pub fn encode(command: &Command<'_>, proposal: ProposalId, out: &mut Vec<u8>) {
    let start = out.len();
    put_header(kind_of(command), proposal, out);
    put_fields(command, out);
    assert!(out.len() >= start + COMMAND_HEADER_SIZE_BYTES);
}

/// Appends a copy of `entry` that also names its caller. The proposal ID stays the same.
pub fn encode_with_caller(caller: &Caller<'_>, entry: &[u8], out: &mut Vec<u8>) {
    assert!(COMMAND_HEADER_SIZE_BYTES <= entry.len() && entry[1] != KIND_AS_USER);
    out.extend_from_slice(&[COMMAND_VERSION, KIND_AS_USER]);
    out.extend_from_slice(&entry[2..COMMAND_HEADER_SIZE_BYTES]);
    put_caller(caller, out);
    out.push(entry[1]);
    out.extend_from_slice(&entry[COMMAND_HEADER_SIZE_BYTES..]);
}

fn put_caller(caller: &Caller<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(&caller.revision.to_le_bytes());
    put_bytes(caller.name.as_bytes(), out);
}

fn put_fields(command: &Command<'_>, out: &mut Vec<u8>) {
    match command {
        Command::Genesis {
            page_size_bytes,
            value_inline_bytes_max,
            interval_pages_max,
            interval_bytes_max,
            range_tombstone_keys_min,
            version_layout,
        } => {
            for field in [page_size_bytes, value_inline_bytes_max, interval_pages_max] {
                out.extend_from_slice(&field.to_le_bytes());
            }
            out.extend_from_slice(&interval_bytes_max.to_le_bytes());
            if *range_tombstone_keys_min != 0 || VersionLayout::BareEvents <= *version_layout {
                out.extend_from_slice(&range_tombstone_keys_min.to_le_bytes());
            }
        }
        Command::Put(put) => put_put(put, out),
        Command::DeleteRange(delete) => put_delete_range(delete, out),
        Command::Txn(txn) => put_txn(txn, out),
        Command::Compact { revision } => put_i64s(&[*revision], out),
        Command::CompactStep { mark_main, mark_sub } => put_i64s(&[*mark_main, *mark_sub], out),
        Command::LeaseGrant { id, ttl_s } => put_i64s(&[*id, *ttl_s], out),
        Command::LeaseRevoke { id, cause } => {
            put_i64s(&[*id], out);
            out.push(*cause as u8);
        }
        Command::Alarm { action, member_id, alarm } => {
            out.push(*action as u8);
            out.push(*alarm as u8);
            out.extend_from_slice(&member_id.to_le_bytes());
        }
        Command::MembersBootstrap { initial_members } => {
            put_size(initial_members.len(), out);
            initial_members.iter().for_each(|member| put_bootstrap_member(member, out));
        }
        Command::MembersReset(member) => put_bootstrap_member(member, out),
        Command::ClusterUpgrade(version) => out.extend_from_slice(&version.number().to_le_bytes()),
        Command::LeaseTick { elapsed_ms } => out.extend_from_slice(&elapsed_ms.to_le_bytes()),
        Command::LeaseRenew { ids } => {
            put_size(ids.len(), out);
            put_i64s(ids, out);
        }
        Command::MemberPublish { member_id, name, client_urls, binary_urls } => {
            out.extend_from_slice(&member_id.to_le_bytes());
            put_bytes(name.as_bytes(), out);
            put_texts(client_urls, out);
            if !binary_urls.is_empty() {
                put_texts(binary_urls, out);
            }
        }
        Command::MemberAdd { member_id, peer_urls, is_learner } => {
            out.extend_from_slice(&member_id.to_le_bytes());
            out.push(u8::from(*is_learner));
            put_texts(peer_urls, out);
        }
        Command::MemberRemove { member_id } | Command::MemberPromote { member_id } => {
            out.extend_from_slice(&member_id.to_le_bytes());
        }
        Command::MemberUpdate { member_id, peer_urls } => {
            out.extend_from_slice(&member_id.to_le_bytes());
            put_texts(peer_urls, out);
        }
        Command::Checkpoint => {}
        Command::Auth(change) => auth::put(change, out),
        Command::AsUser { caller, command } => {
            put_caller(caller, out);
            out.push(kind_of(command));
            put_fields(command, out);
        }
    }
}

fn put_bootstrap_member(member: &BootstrapMember<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(&member.member_id.to_le_bytes());
    put_bytes(member.name.as_bytes(), out);
    put_texts(&member.peer_urls, out);
}

/// Appends the entry of a single put without building a [`Command`]. This is the hot path. The
/// entry takes [`put_size_bytes`].
pub fn encode_put(put: &PutRequest<'_>, proposal: ProposalId, out: &mut impl BufMut) {
    // The fixed-size fields are assembled first, because each append checks the capacity.
    let mut head = [0; PUT_HEAD_SIZE_BYTES];
    (head[0], head[1]) = (COMMAND_VERSION, KIND_PUT);
    set_proposal_id(&mut head, proposal);
    let (_, fields) = head.split_at_mut(COMMAND_HEADER_SIZE_BYTES);
    fields[0] = put_flags(put);
    fields[1..9].copy_from_slice(&put.lease.to_le_bytes());
    fields[9..].copy_from_slice(&size_field(put.key.len()));
    out.put_slice(&head);
    out.put_slice(put.key);
    out.put_slice(&size_field(put.value.len()));
    out.put_slice(put.value);
}

/// Size of what [`encode_put`] appends.
pub fn put_size_bytes(put: &PutRequest<'_>) -> usize {
    PUT_HEAD_SIZE_BYTES + put.key.len() + size_of::<u32>() + put.value.len()
}

/// Size of everything before the key of a single put: header, flags, lease and key length.
const PUT_HEAD_SIZE_BYTES: usize = COMMAND_HEADER_SIZE_BYTES + PUT_FIXED_SIZE_BYTES;

/// Returns an entry's proposal ID without decoding the rest.
pub fn proposal_id(entry: &[u8]) -> Result<ProposalId, Malformed> {
    let mut reader = Reader { rest: entry };
    take_header(&mut reader).map(|(_, proposal)| proposal)
}

/// Returns the key if the entry is a put, without decoding the rest.
pub fn put_key(entry: &[u8]) -> Option<&[u8]> {
    let (front, rest) = entry.split_first_chunk::<PUT_HEAD_SIZE_BYTES>()?;
    let is_put = front[0] == COMMAND_VERSION && front[1] == KIND_PUT;
    let size = u32::from_le_bytes(*front.last_chunk()?);
    rest.get(..size as usize).filter(|_| is_put)
}

/// Whether an entry is a compaction. Does not decode the rest.
pub fn is_compaction(entry: &[u8]) -> bool {
    let mut reader = Reader { rest: entry };
    let Ok((kind, _)) = take_header(&mut reader) else { return false };
    let mut inner = || {
        reader.u64().ok()?;
        reader.text("caller").ok()?;
        reader.u8().ok()
    };
    kind == KIND_COMPACT || (kind == KIND_AS_USER && inner() == Some(KIND_COMPACT))
}

/// Decodes an entry. The command borrows from `entry`.
pub fn decode(entry: &[u8]) -> Result<(ProposalId, Command<'_>), Malformed> {
    let mut reader = Reader { rest: entry };
    let (kind, proposal) = take_header(&mut reader)?;
    // Fast path: most entries are puts.
    if let Some(put) = (kind == KIND_PUT).then(|| parse_single_put(reader.rest)).flatten() {
        return Ok((proposal, Command::Put(put)));
    }
    let command = match kind {
        KIND_AS_USER => {
            let caller = Caller { revision: reader.u64()?, name: reader.text("caller")? };
            let kind = reader.u8()?;
            Command::AsUser { caller, command: Box::new(take_fields(kind, &mut reader)?) }
        }
        kind => take_fields(kind, &mut reader)?,
    };
    if reader.rest.is_empty() { Ok((proposal, command)) } else { Err(Malformed::TrailingBytes) }
}

fn take_fields<'a>(kind: u8, reader: &mut Reader<'a>) -> Result<Command<'a>, Malformed> {
    Ok(match kind {
        KIND_GENESIS | KIND_GENESIS_RANGE_TOMBSTONES => {
            take_genesis(reader, kind, VersionLayout::FullEvents)?
        }
        KIND_GENESIS_BARE_EVENTS => take_genesis(reader, kind, VersionLayout::BareEvents)?,
        KIND_GENESIS_COMPACTS_REPLACED => {
            take_genesis(reader, kind, VersionLayout::CompactsReplaced)?
        }
        KIND_GENESIS_SPARSE_JUMPS => take_genesis(reader, kind, VersionLayout::SparseJumps)?,
        KIND_PUT => Command::Put(take_put(reader)?),
        KIND_DELETE_RANGE => Command::DeleteRange(take_delete_range(reader)?),
        KIND_TXN => Command::Txn(take_txn(reader, 1)?),
        KIND_COMPACT => Command::Compact { revision: reader.i64()? },
        KIND_COMPACT_STEP => {
            Command::CompactStep { mark_main: reader.i64()?, mark_sub: reader.i64()? }
        }
        KIND_LEASE_GRANT => Command::LeaseGrant { id: reader.i64()?, ttl_s: reader.i64()? },
        KIND_LEASE_REVOKE => {
            let id = reader.i64()?;
            let cause = match reader.u8()? {
                0 => RevokeCause::Client,
                1 => RevokeCause::Expired,
                _ => return Err(Malformed::Field("cause")),
            };
            Command::LeaseRevoke { id, cause }
        }
        KIND_ALARM => take_alarm(reader)?,
        KIND_MEMBER_PUBLISH | KIND_MEMBER_PUBLISH_BINARY => Command::MemberPublish {
            member_id: reader.u64()?,
            name: reader.text("name")?,
            client_urls: reader.texts("client_urls")?,
            binary_urls: match kind {
                KIND_MEMBER_PUBLISH => Vec::new(),
                _ => take_binary_urls(reader)?,
            },
        },
        KIND_MEMBERS_BOOTSTRAP => {
            Command::MembersBootstrap { initial_members: take_bootstrap_members(reader)? }
        }
        KIND_MEMBER_ADD => Command::MemberAdd {
            member_id: reader.u64()?,
            is_learner: match reader.u8()? {
                0 => false,
                1 => true,
                _ => return Err(Malformed::Field("is_learner")),
            },
            peer_urls: reader.texts("peer_urls")?,
        },
        KIND_MEMBER_REMOVE => Command::MemberRemove { member_id: reader.u64()? },
        KIND_MEMBER_PROMOTE => Command::MemberPromote { member_id: reader.u64()? },
        KIND_MEMBER_UPDATE => Command::MemberUpdate {
            member_id: reader.u64()?,
            peer_urls: reader.texts("peer_urls")?,
        },
        KIND_CHECKPOINT => Command::Checkpoint,
        KIND_MEMBERS_RESET => Command::MembersReset(take_bootstrap_member(reader)?),
        KIND_CLUSTER_UPGRADE => {
            let version = ClusterVersion::from_number(u16::from_le_bytes(reader.array()?));
            Command::ClusterUpgrade(version.ok_or(Malformed::Field("cluster version"))?)
        }
        KIND_LEASE_TICK => Command::LeaseTick { elapsed_ms: reader.u32()? },
        KIND_LEASE_RENEW => {
            let count = reader.count(size_of::<i64>())?;
            if LEASE_RENEWALS_MAX < count {
                return Err(Malformed::Field("number of leases"));
            }
            Command::LeaseRenew { ids: (0..count).map(|_| reader.i64()).collect::<Result<_, _>>()? }
        }
        KIND_AUTH => Command::Auth(auth::take(reader)?),
        other => return Err(Malformed::Kind(other)),
    })
}

/// An empty list is malformed: such an entry must use the older kind, so that each command has one
/// encoding.
fn take_binary_urls<'a>(reader: &mut Reader<'a>) -> Result<Vec<&'a str>, Malformed> {
    match reader.texts("binary_urls")? {
        urls if urls.is_empty() => Err(Malformed::Field("binary_urls")),
        urls => Ok(urls),
    }
}

fn take_genesis<'a>(
    reader: &mut Reader<'a>,
    kind: u8,
    version_layout: VersionLayout,
) -> Result<Command<'a>, Malformed> {
    Ok(Command::Genesis {
        page_size_bytes: reader.u32()?,
        value_inline_bytes_max: reader.u32()?,
        interval_pages_max: reader.u32()?,
        interval_bytes_max: reader.u64()?,
        range_tombstone_keys_min: if kind == KIND_GENESIS { 0 } else { reader.u32()? },
        version_layout,
    })
}

fn kind_of(command: &Command<'_>) -> u8 {
    match command {
        Command::Genesis { version_layout, range_tombstone_keys_min, .. } => match version_layout {
            VersionLayout::FullEvents if *range_tombstone_keys_min == 0 => KIND_GENESIS,
            VersionLayout::FullEvents => KIND_GENESIS_RANGE_TOMBSTONES,
            VersionLayout::BareEvents => KIND_GENESIS_BARE_EVENTS,
            VersionLayout::CompactsReplaced => KIND_GENESIS_COMPACTS_REPLACED,
            VersionLayout::SparseJumps => KIND_GENESIS_SPARSE_JUMPS,
        },
        Command::Put(_) => KIND_PUT,
        Command::DeleteRange(_) => KIND_DELETE_RANGE,
        Command::Txn(_) => KIND_TXN,
        Command::Compact { .. } => KIND_COMPACT,
        Command::CompactStep { .. } => KIND_COMPACT_STEP,
        Command::LeaseGrant { .. } => KIND_LEASE_GRANT,
        Command::LeaseRevoke { .. } => KIND_LEASE_REVOKE,
        Command::Alarm { .. } => KIND_ALARM,
        Command::MemberPublish { binary_urls, .. } if !binary_urls.is_empty() => {
            KIND_MEMBER_PUBLISH_BINARY
        }
        Command::MemberPublish { .. } => KIND_MEMBER_PUBLISH,
        Command::MembersBootstrap { .. } => KIND_MEMBERS_BOOTSTRAP,
        Command::MemberAdd { .. } => KIND_MEMBER_ADD,
        Command::MemberRemove { .. } => KIND_MEMBER_REMOVE,
        Command::MemberPromote { .. } => KIND_MEMBER_PROMOTE,
        Command::MemberUpdate { .. } => KIND_MEMBER_UPDATE,
        Command::Checkpoint => KIND_CHECKPOINT,
        Command::MembersReset(_) => KIND_MEMBERS_RESET,
        Command::ClusterUpgrade(_) => KIND_CLUSTER_UPGRADE,
        Command::LeaseTick { .. } => KIND_LEASE_TICK,
        Command::LeaseRenew { .. } => KIND_LEASE_RENEW,
        Command::Auth(_) => KIND_AUTH,
        Command::AsUser { .. } => KIND_AS_USER,
    }
}

/// Whether an entry changes the set of voters or learners and must be proposed as a Raft
/// configuration change. False for bytes shorter than a header.
pub fn changes_configuration(entry: &[u8]) -> bool {
    let kinds = [KIND_MEMBER_ADD, KIND_MEMBER_REMOVE, KIND_MEMBER_PROMOTE];
    COMMAND_HEADER_SIZE_BYTES <= entry.len() && kinds.contains(&entry[1])
}

/// Whether an entry only ends the checkpoint interval.
pub fn is_checkpoint(entry: &[u8]) -> bool {
    COMMAND_HEADER_SIZE_BYTES <= entry.len() && entry[1] == KIND_CHECKPOINT
}

/// Whether an entry only maintains lease time: a tick or a renewal.
pub fn is_lease_time(entry: &[u8]) -> bool {
    matches!(entry.get(1), Some(&(KIND_LEASE_TICK | KIND_LEASE_RENEW)))
}

/// Overwrites an entry's proposal ID. The session that receives a request encodes the entry, and
/// the replica that proposes it assigns the ID.
pub fn set_proposal_id(entry: &mut [u8], proposal: ProposalId) {
    assert!(COMMAND_HEADER_SIZE_BYTES <= entry.len());
    assert!(entry[0] == COMMAND_VERSION);
    let fields = [proposal.member_id, proposal.incarnation, proposal.counter];
    for (bytes, field) in entry[2..COMMAND_HEADER_SIZE_BYTES].chunks_exact_mut(8).zip(fields) {
        bytes.copy_from_slice(&field.to_le_bytes());
    }
    debug_assert!(proposal_id(entry) == Ok(proposal));
}

fn put_header(kind: u8, proposal: ProposalId, out: &mut Vec<u8>) {
    out.extend_from_slice(&[COMMAND_VERSION, kind]);
    for field in [proposal.member_id, proposal.incarnation, proposal.counter] {
        out.extend_from_slice(&field.to_le_bytes());
    }
}

fn size_field(size: usize) -> [u8; 4] {
    u32::try_from(size).expect("fields are bounded by the request limit").to_le_bytes()
}

fn put_size(size: usize, out: &mut Vec<u8>) {
    out.extend_from_slice(&size_field(size));
}

fn put_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    put_size(bytes.len(), out);
    out.extend_from_slice(bytes);
}

fn put_texts(texts: &[&str], out: &mut Vec<u8>) {
    put_size(texts.len(), out);
    texts.iter().for_each(|text| put_bytes(text.as_bytes(), out));
}

fn put_i64s(fields: &[i64], out: &mut Vec<u8>) {
    fields.iter().for_each(|field| out.extend_from_slice(&field.to_le_bytes()));
}

fn put_put(put: &PutRequest<'_>, out: &mut Vec<u8>) {
    out.push(put_flags(put));
    put_i64s(&[put.lease], out);
    put_bytes(put.key, out);
    put_bytes(put.value, out);
}

fn put_flags(put: &PutRequest<'_>) -> u8 {
    flags(&[put.prev_kv, put.ignore_value, put.ignore_lease])
}

fn put_delete_range(delete: &DeleteRangeRequest<'_>, out: &mut Vec<u8>) {
    out.push(flags(&[delete.prev_kv]));
    put_bytes(delete.key, out);
    put_bytes(delete.range_end, out);
}

fn put_range(range: &RangeRequest<'_>, out: &mut Vec<u8>) {
    out.push(flags(&[range.serializable, range.keys_only, range.count_only]));
    out.push(match range.sort_order {
        SortOrder::None => 0,
        SortOrder::Ascend => 1,
        SortOrder::Descend => 2,
    });
    out.push(match range.sort_target {
        SortTarget::Key => 0,
        SortTarget::Version => 1,
        SortTarget::Create => 2,
        SortTarget::Mod => 3,
        SortTarget::Value => 4,
    });
    let revisions = [
        range.limit,
        range.revision,
        range.min_mod_revision,
        range.max_mod_revision,
        range.min_create_revision,
        range.max_create_revision,
    ];
    put_i64s(&revisions, out);
    put_bytes(range.key, out);
    put_bytes(range.range_end, out);
}

fn put_txn(txn: &TxnRequest<'_>, out: &mut Vec<u8>) {
    put_size(txn.compare.len(), out);
    txn.compare.iter().for_each(|compare| put_compare(compare, out));
    for branch in [&txn.success, &txn.failure] {
        put_size(branch.len(), out);
        for op in branch {
            match op {
                RequestOp::Range(range) => {
                    out.push(OP_RANGE);
                    put_range(range, out);
                }
                RequestOp::Put(put) => {
                    out.push(OP_PUT);
                    put_put(put, out);
                }
                RequestOp::DeleteRange(delete) => {
                    out.push(OP_DELETE_RANGE);
                    put_delete_range(delete, out);
                }
                RequestOp::Txn(nested) => {
                    out.push(OP_TXN);
                    put_txn(nested, out);
                }
            }
        }
    }
}

fn put_compare(compare: &Compare<'_>, out: &mut Vec<u8>) {
    out.push(match compare.result {
        CompareResult::Equal => 0,
        CompareResult::Greater => 1,
        CompareResult::Less => 2,
        CompareResult::NotEqual => 3,
        CompareResult::Unknown => 4,
    });
    out.push(match compare.target {
        CompareTarget::Version => 0,
        CompareTarget::Create => 1,
        CompareTarget::Mod => 2,
        CompareTarget::Value => 3,
        CompareTarget::Lease => 4,
        CompareTarget::Unknown => 5,
    });
    put_bytes(compare.key, out);
    put_bytes(compare.range_end, out);
    let (tag, number) = match compare.operand {
        Operand::Missing => (0, 0),
        Operand::Version(version) => (1, version),
        Operand::CreateRevision(revision) => (2, revision),
        Operand::ModRevision(revision) => (3, revision),
        Operand::Value(_) => (4, 0),
        Operand::Lease(lease) => (5, lease),
    };
    out.push(tag);
    match compare.operand {
        Operand::Value(value) => put_bytes(value, out),
        _ => put_i64s(&[number], out),
    }
}

fn flags(bits: &[bool]) -> u8 {
    bits.iter().enumerate().fold(0, |all, (slot, bit)| all | u8::from(*bit) << slot)
}

struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    #[inline]
    fn take(&mut self, size: usize) -> Result<&'a [u8], Malformed> {
        let (head, rest) = self.rest.split_at_checked(size).ok_or(Malformed::Truncated)?;
        self.rest = rest;
        Ok(head)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (head, rest) = self.rest.split_first_chunk::<N>().ok_or(Malformed::Truncated)?;
        self.rest = rest;
        Ok(*head)
    }

    #[inline]
    fn u8(&mut self) -> Result<u8, Malformed> {
        self.array::<1>().map(|bytes| bytes[0])
    }

    #[inline]
    fn u32(&mut self) -> Result<u32, Malformed> {
        self.array().map(u32::from_le_bytes)
    }

    #[inline]
    fn u64(&mut self) -> Result<u64, Malformed> {
        self.array().map(u64::from_le_bytes)
    }

    #[inline]
    fn i64(&mut self) -> Result<i64, Malformed> {
        self.array().map(i64::from_le_bytes)
    }

    #[inline]
    fn bytes(&mut self) -> Result<&'a [u8], Malformed> {
        let size = self.u32()? as usize;
        self.take(size)
    }

    fn text(&mut self, field: &'static str) -> Result<&'a str, Malformed> {
        std::str::from_utf8(self.bytes()?).map_err(|_| Malformed::Field(field))
    }

    fn texts(&mut self, field: &'static str) -> Result<Vec<&'a str>, Malformed> {
        let count = self.count(4)?;
        (0..count).map(|_| self.text(field)).collect()
    }

    /// Reads the length of a list whose items take at least `item_size_bytes` each. A length that
    /// the remaining bytes cannot hold is rejected before anything is allocated.
    fn count(&mut self, item_size_bytes: usize) -> Result<usize, Malformed> {
        let count = self.u32()? as usize;
        if count <= self.rest.len() / item_size_bytes {
            Ok(count)
        } else {
            Err(Malformed::Truncated)
        }
    }

    fn flags<const N: usize>(&mut self, field: &'static str) -> Result<[bool; N], Malformed> {
        let bits = self.u8()?;
        if bits >> N == 0 {
            Ok(std::array::from_fn(|slot| bits >> slot & 1 == 1))
        } else {
            Err(Malformed::Field(field))
        }
    }
}

fn take_header(reader: &mut Reader<'_>) -> Result<(u8, ProposalId), Malformed> {
    let version = *reader.rest.first().ok_or(Malformed::Truncated)?;
    if version != COMMAND_VERSION {
        return Err(Malformed::Version(version));
    }
    let header: [u8; COMMAND_HEADER_SIZE_BYTES] = reader.array()?;
    let field = |at: usize| {
        let bytes = header[at..].first_chunk().expect("the header has three fields after the kind");
        u64::from_le_bytes(*bytes)
    };
    let proposal = ProposalId { member_id: field(2), incarnation: field(10), counter: field(18) };
    Ok((header[1], proposal))
}

fn take_put<'a>(reader: &mut Reader<'a>) -> Result<PutRequest<'a>, Malformed> {
    let [prev_kv, ignore_value, ignore_lease] = reader.flags("put flags")?;
    let lease = reader.i64()?;
    let (key, value) = (reader.bytes()?, reader.bytes()?);
    check_key(key)?;
    Ok(PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease })
}

/// A faster [`take_put`] for a put that fills the rest of the entry. Returns `None` if it is
/// malformed.
#[inline]
fn parse_single_put(fields: &[u8]) -> Option<PutRequest<'_>> {
    let (front, rest) = fields.split_first_chunk::<PUT_FIXED_SIZE_BYTES>()?;
    let (flags, lease) = (front[0], i64::from_le_bytes(*front[1..].first_chunk()?));
    let key_size = u32::from_le_bytes(*front.last_chunk()?);
    let (key, rest) = rest.split_at_checked(key_size as usize)?;
    let (value_size, value) = rest.split_first_chunk()?;
    let is_valid =
        flags < 8 && !key.is_empty() && u32::from_le_bytes(*value_size) as usize == value.len();
    let [prev_kv, ignore_value, ignore_lease] = [0, 1, 2].map(|bit| flags >> bit & 1 == 1);
    is_valid.then_some(PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease })
}

fn take_delete_range<'a>(reader: &mut Reader<'a>) -> Result<DeleteRangeRequest<'a>, Malformed> {
    let [prev_kv] = reader.flags("delete flags")?;
    let (key, range_end) = (reader.bytes()?, reader.bytes()?);
    check_key(key)?;
    Ok(DeleteRangeRequest { key, range_end, prev_kv })
}

fn take_range<'a>(reader: &mut Reader<'a>) -> Result<RangeRequest<'a>, Malformed> {
    let [serializable, keys_only, count_only] = reader.flags("range flags")?;
    let sort_order = match reader.u8()? {
        0 => SortOrder::None,
        1 => SortOrder::Ascend,
        2 => SortOrder::Descend,
        _ => return Err(Malformed::Field("sort_order")),
    };
    let sort_target = match reader.u8()? {
        0 => SortTarget::Key,
        1 => SortTarget::Version,
        2 => SortTarget::Create,
        3 => SortTarget::Mod,
        4 => SortTarget::Value,
        _ => return Err(Malformed::Field("sort_target")),
    };
    let range = RangeRequest {
        limit: reader.i64()?,
        revision: reader.i64()?,
        min_mod_revision: reader.i64()?,
        max_mod_revision: reader.i64()?,
        min_create_revision: reader.i64()?,
        max_create_revision: reader.i64()?,
        key: reader.bytes()?,
        range_end: reader.bytes()?,
        sort_order,
        sort_target,
        serializable,
        keys_only,
        count_only,
    };
    check_key(range.key)?;
    Ok(range)
}

fn take_txn<'a>(reader: &mut Reader<'a>, depth: usize) -> Result<TxnRequest<'a>, Malformed> {
    if depth > TXN_DEPTH_MAX {
        return Err(Malformed::TooDeep);
    }
    let count = reader.count(COMPARE_SIZE_BYTES_MIN)?;
    let compare = (0..count).map(|_| take_compare(reader)).collect::<Result<_, _>>()?;
    let (success, failure) = (take_branch(reader, depth)?, take_branch(reader, depth)?);
    Ok(TxnRequest { compare, success, failure })
}

fn take_branch<'a>(reader: &mut Reader<'a>, depth: usize) -> Result<Vec<RequestOp<'a>>, Malformed> {
    let count = reader.count(OP_SIZE_BYTES_MIN)?;
    let mut ops = Vec::with_capacity(count);
    for _ in 0..count {
        ops.push(match reader.u8()? {
            OP_RANGE => RequestOp::Range(take_range(reader)?),
            OP_PUT => RequestOp::Put(take_put(reader)?),
            OP_DELETE_RANGE => RequestOp::DeleteRange(take_delete_range(reader)?),
            OP_TXN => RequestOp::Txn(take_txn(reader, depth + 1)?),
            _ => return Err(Malformed::Field("operation")),
        });
    }
    Ok(ops)
}

fn take_compare<'a>(reader: &mut Reader<'a>) -> Result<Compare<'a>, Malformed> {
    let result = match reader.u8()? {
        0 => CompareResult::Equal,
        1 => CompareResult::Greater,
        2 => CompareResult::Less,
        3 => CompareResult::NotEqual,
        4 => CompareResult::Unknown,
        _ => return Err(Malformed::Field("compare result")),
    };
    let target = match reader.u8()? {
        0 => CompareTarget::Version,
        1 => CompareTarget::Create,
        2 => CompareTarget::Mod,
        3 => CompareTarget::Value,
        4 => CompareTarget::Lease,
        5 => CompareTarget::Unknown,
        _ => return Err(Malformed::Field("compare target")),
    };
    let (key, range_end) = (reader.bytes()?, reader.bytes()?);
    check_key(key)?;
    let operand = match reader.u8()? {
        0 if reader.i64()? == 0 => Operand::Missing,
        1 => Operand::Version(reader.i64()?),
        2 => Operand::CreateRevision(reader.i64()?),
        3 => Operand::ModRevision(reader.i64()?),
        4 => Operand::Value(reader.bytes()?),
        5 => Operand::Lease(reader.i64()?),
        _ => return Err(Malformed::Field("compare operand")),
    };
    Ok(Compare { result, target, key, range_end, operand })
}

fn take_bootstrap_members<'a>(
    reader: &mut Reader<'a>,
) -> Result<Vec<BootstrapMember<'a>>, Malformed> {
    let count = reader.count(BOOTSTRAP_MEMBER_SIZE_BYTES_MIN)?;
    (0..count).map(|_| take_bootstrap_member(reader)).collect()
}

fn take_bootstrap_member<'a>(reader: &mut Reader<'a>) -> Result<BootstrapMember<'a>, Malformed> {
    Ok(BootstrapMember {
        member_id: reader.u64()?,
        name: reader.text("name")?,
        peer_urls: reader.texts("peer_urls")?,
    })
}

fn take_alarm<'a>(reader: &mut Reader<'a>) -> Result<Command<'a>, Malformed> {
    let action = match reader.u8()? {
        1 => AlarmAction::Activate,
        2 => AlarmAction::Deactivate,
        _ => return Err(Malformed::Field("alarm action")),
    };
    let alarm = match reader.u8()? {
        1 => AlarmType::NoSpace,
        2 => AlarmType::Corrupt,
        _ => return Err(Malformed::Field("alarm")),
    };
    Ok(Command::Alarm { action, alarm, member_id: reader.u64()? })
}

/// An empty key must not reach the trees. It is rejected before the proposal and again here.
fn check_key(key: &[u8]) -> Result<(), Malformed> {
    if key.is_empty() { Err(Malformed::Field("key")) } else { Ok(()) }
}

/// Result, target, two lengths, the operand's tag and the shortest operand.
const COMPARE_SIZE_BYTES_MIN: usize = 2 + 8 + 1 + 4;
/// The shortest operation is a delete: kind, flags and two lengths.
const OP_SIZE_BYTES_MIN: usize = 2 + 8;

#[cfg(test)]
#[path = "command_test.rs"]
mod tests;
