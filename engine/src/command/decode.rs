//! Decodes log entries into commands that borrow from them. The parent module describes the layout.
//!
//! Invariants:
//! - Invalid input is rejected with [`Malformed`] and never causes a panic.

use api::revision::Raise;
use api::{
    AlarmAction, AlarmType, BootstrapMember, Caller, ClusterVersion, Command, Compare,
    CompareResult, CompareTarget, DeleteRangeRequest, ExtendedTxn, FenceRequest, LoginKey, Operand,
    ProposalId, PutRequest, RangeRequest, RequestOp, RevokeCause, STAMP_SIZE_BYTES, SortOrder,
    SortTarget, TxnRequest, VersionLayout,
};

use super::kind::*;
use super::reader::Reader;
use super::{
    COMMAND_HEADER_SIZE_BYTES, Malformed, PUT_FIXED_SIZE_BYTES, STAMPED_VERSION, auth,
    is_known_version, keyspace, policy, stamp,
};
use crate::limits::{LEASE_RENEWALS_MAX, TXN_DEPTH_MAX};

/// Decodes an entry. The command borrows from `entry`.
pub fn decode(entry: &[u8]) -> Result<(ProposalId, Command<'_>), Malformed> {
    let mut reader = Reader { rest: entry };
    let (kind, proposal) = take_header(&mut reader)?;
    let is_stamped = entry[0] == STAMPED_VERSION;
    if is_stamped {
        let size_bytes = reader.rest.len().checked_sub(STAMP_SIZE_BYTES);
        reader.rest = &reader.rest[..size_bytes.ok_or(Malformed::Truncated)?];
        stamp(entry).ok_or(Malformed::Field("stamp"))?;
    }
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
    if is_stamped && !takes_stamp(&command) {
        return Err(Malformed::Field("stamp"));
    }
    if reader.rest.is_empty() { Ok((proposal, command)) } else { Err(Malformed::TrailingBytes) }
}

fn takes_stamp(command: &Command<'_>) -> bool {
    match command {
        Command::AsUser { command, .. } => takes_stamp(command),
        Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) => true,
        Command::Extended(_) => true,
        Command::LeaseGrant { .. } | Command::LeaseRevoke { .. } => true,
        _ => false,
    }
}

/// Returns the compared key if the entry is a transaction with one guard, without decoding the rest.
#[inline]
pub(crate) fn swap_key(entry: &[u8]) -> Option<&[u8]> {
    let (header, rest) = entry.split_first_chunk::<COMMAND_HEADER_SIZE_BYTES>()?;
    let mut reader = Reader { rest };
    if !is_known_version(header[0]) || header[1] != KIND_TXN || reader.u32() != Ok(1) {
        return None;
    }
    let [_result, _target] = reader.array().ok()?;
    reader.bytes().ok()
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
        KIND_EXTENDED => Command::Extended(take_extended(reader)?),
        KIND_FENCE => {
            Command::Fence(FenceRequest::decode(reader.bytes()?).ok_or(Malformed::Field("fence"))?)
        }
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
        KIND_SPACE_ALARM => {
            Command::SpaceAlarm { action: take_alarm_action(reader)?, member_id: reader.u64()? }
        }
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
        KIND_MEMBER_JOIN => {
            Command::MemberJoin { member_id: reader.u64()?, peer_urls: reader.texts("peer_urls")? }
        }
        KIND_MEMBER_UPDATE => Command::MemberUpdate {
            member_id: reader.u64()?,
            peer_urls: reader.texts("peer_urls")?,
        },
        KIND_IMPORT_BEGIN => Command::ImportBegin,
        KIND_REPACK_STEP => Command::RepackStep { from: reader.bytes()? },
        KIND_TRIM_WRITERS => Command::TrimWriters { size_bytes_max: reader.u32()? },
        KIND_LOGIN_KEY => Command::LoginKey(LoginKey(reader.array()?)),
        KIND_STANDBY => Command::Standby { step: reader.bytes()? },
        KIND_IMPORT => Command::Import { batch: reader.bytes()? },
        KIND_CHECKPOINT => Command::Checkpoint,
        KIND_MEMBERS_RESET => Command::MembersReset(take_bootstrap_member(reader)?),
        KIND_CLUSTER_UPGRADE => {
            let version = ClusterVersion::from_number(u16::from_le_bytes(reader.array()?));
            Command::ClusterUpgrade(version.ok_or(Malformed::Field("cluster version"))?)
        }
        KIND_LEASE_TICK => Command::LeaseTick { elapsed_ms: reader.u32()? },
        KIND_LEASE_RENEW => Command::LeaseRenew { ids: take_lease_ids(reader)? },
        KIND_LEASE_AGES => Command::LeaseAges { ages_ms: take_lease_ages(reader)? },
        KIND_TRIM_LEASES => Command::TrimLeases { ids: take_lease_ids(reader)? },
        KIND_RESET_FENCES => Command::ResetFences,
        KIND_REQUIRE_RAISE => {
            Command::RequireRaise(Raise::by(reader.i64()?).unwrap_or(Raise::USUAL))
        }
        KIND_RAISE_REVISION => Command::RaiseRevision { revision: reader.i64()? },
        KIND_KEYSPACE_CREATE => Command::KeyspaceCreate {
            name: reader.text("name")?,
            options: keyspace::take_options(reader)?,
        },
        KIND_KEYSPACE_UPDATE => Command::KeyspaceUpdate {
            name: reader.text("name")?,
            change: keyspace::take_change(reader)?,
        },
        KIND_KEYSPACE_CONFIGURE => Command::KeyspaceConfigure(policy::take_configuration(reader)?),
        KIND_KEYSPACE_CONFIGURE_TXN_OPS => {
            let mut configuration = policy::take_configuration(reader)?;
            configuration.policy.txn_ops_max = Some(reader.u32()?);
            Command::KeyspaceConfigure(configuration)
        }
        KIND_KEYSPACE_CONFIGURE_OPEN => {
            Command::KeyspaceConfigure(policy::take_configuration_with_mark(reader)?)
        }
        KIND_PROTECTION => Command::Protection(super::protection::take(reader)?),
        KIND_ROOT_RESET => Command::RootReset(Box::new(policy::take_root(reader)?)),
        KIND_KEYSPACE_DROP => Command::KeyspaceDrop { name: reader.text("name")? },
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

pub(super) fn take_header(reader: &mut Reader<'_>) -> Result<(u8, ProposalId), Malformed> {
    let version = *reader.rest.first().ok_or(Malformed::Truncated)?;
    if !is_known_version(version) {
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
    let mut compare = Vec::with_capacity(count);
    for _ in 0..count {
        compare.push(take_compare(reader)?);
    }
    let (success, failure) = (take_branch(reader, depth)?, take_branch(reader, depth)?);
    Ok(TxnRequest { compare, success, failure })
}

fn take_lease_ids(reader: &mut Reader<'_>) -> Result<Vec<i64>, Malformed> {
    (0..take_lease_count(reader, size_of::<i64>())?).map(|_| reader.i64()).collect()
}

fn take_lease_ages(reader: &mut Reader<'_>) -> Result<Vec<(i64, Option<u64>)>, Malformed> {
    (0..take_lease_count(reader, size_of::<(i64, u64)>())?)
        .map(|_| Ok((reader.i64()?, Some(reader.u64()?).filter(|age_ms| *age_ms != AGE_HELD))))
        .collect()
}

fn take_lease_count(reader: &mut Reader<'_>, item_size_bytes: usize) -> Result<usize, Malformed> {
    let count = reader.count(item_size_bytes)?;
    if LEASE_RENEWALS_MAX < count {
        return Err(Malformed::Field("number of leases"));
    }
    Ok(count)
}

#[inline(never)]
fn take_extended<'a>(reader: &mut Reader<'a>) -> Result<Box<ExtendedTxn<'a>>, Malformed> {
    let (first_lease, txn) = (reader.i64()?, take_txn(reader, 1)?);
    let mut extended =
        ExtendedTxn::decode(txn, reader.bytes()?).ok_or(Malformed::Field("extension"))?;
    extended.check_claims().map_err(|_| Malformed::Field("claim"))?;
    extended.first_lease = first_lease;
    Ok(Box::new(extended))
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

fn take_alarm_action(reader: &mut Reader<'_>) -> Result<AlarmAction, Malformed> {
    match reader.u8()? {
        1 => Ok(AlarmAction::Activate),
        2 => Ok(AlarmAction::Deactivate),
        _ => Err(Malformed::Field("alarm action")),
    }
}

fn take_alarm<'a>(reader: &mut Reader<'a>) -> Result<Command<'a>, Malformed> {
    let action = take_alarm_action(reader)?;
    let alarm = match reader.u8()? {
        1 => AlarmType::NoSpace,
        2 => AlarmType::Corrupt,
        _ => return Err(Malformed::Field("alarm")),
    };
    Ok(Command::Alarm { action, alarm, member_id: reader.u64()? })
}

/// An empty key must not reach the trees. It is rejected before the proposal and again here.
pub(super) fn check_key(key: &[u8]) -> Result<(), Malformed> {
    if key.is_empty() { Err(Malformed::Field("key")) } else { Ok(()) }
}

/// A member ID and two lengths.
const BOOTSTRAP_MEMBER_SIZE_BYTES_MIN: usize = 16;

/// Result, target, two lengths, the operand's tag and the shortest operand.
const COMPARE_SIZE_BYTES_MIN: usize = 2 + 8 + 1 + 4;

/// The shortest operation is a delete: kind, flags and two lengths.
const OP_SIZE_BYTES_MIN: usize = 2 + 8;
