//! Encodes commands as log entries. The parent module describes the layout.

use api::{
    BootstrapMember, Caller, Command, Compare, CompareResult, CompareTarget, DeleteRangeRequest,
    Operand, ProposalId, PutRequest, RangeRequest, RequestOp, SortOrder, SortTarget, TxnRequest,
    VersionLayout,
};
use bytes::BufMut;

use super::kind::*;
use super::{
    COMMAND_HEADER_SIZE_BYTES, COMMAND_VERSION, PUT_HEAD_SIZE_BYTES, auth, keyspace, policy,
    set_proposal_id,
};

/// Enough for what most extended transactions add to an ordinary one.
const EXTENSION_SIZE_BYTES_EXPECTED: usize = 128;

/// Appends the entry for `command` to `out`. Fields longer than `u32::MAX` are the caller's error.
pub fn encode(command: &Command<'_>, proposal: ProposalId, out: &mut Vec<u8>) {
    let start = out.len();
    if let Command::Txn(txn) = command {
        // Growing past a large value would copy it again, and double the memory that the log holds.
        out.reserve(COMMAND_HEADER_SIZE_BYTES + txn_size_bytes(txn));
    } else if let Command::Extended(extended) = command {
        let txn_bytes = txn_size_bytes(extended.placeholders());
        out.reserve(COMMAND_HEADER_SIZE_BYTES + txn_bytes + EXTENSION_SIZE_BYTES_EXPECTED);
    }
    put_header(kind_of(command), proposal, out);
    put_fields(command, out);
    assert!(out.len() >= start + COMMAND_HEADER_SIZE_BYTES);
}

/// Appends a copy of `entry` that also names its caller. The proposal ID and the stamp stay the same.
pub fn encode_with_caller(caller: &Caller<'_>, entry: &[u8], out: &mut Vec<u8>) {
    assert!(COMMAND_HEADER_SIZE_BYTES <= entry.len() && entry[1] != KIND_AS_USER);
    out.extend_from_slice(&[entry[0], KIND_AS_USER]);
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
        Command::Extended(extended) => {
            put_i64s(&[extended.first_lease], out);
            put_txn(extended.placeholders(), out);
            put_written(out, |out| extended.encode_extension(out));
        }
        Command::Fence(request) => put_written(out, |out| request.encode(out)),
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
        Command::SpaceAlarm { action, member_id } => {
            out.push(*action as u8);
            out.extend_from_slice(&member_id.to_le_bytes());
        }
        Command::MembersBootstrap { initial_members } => {
            put_size(initial_members.len(), out);
            initial_members.iter().for_each(|member| put_bootstrap_member(member, out));
        }
        Command::ImportBegin => {}
        Command::Import { batch: bytes }
        | Command::Standby { step: bytes }
        | Command::RepackStep { from: bytes } => put_bytes(bytes, out),
        Command::MembersReset(member) => put_bootstrap_member(member, out),
        Command::ClusterUpgrade(version) => out.extend_from_slice(&version.number().to_le_bytes()),
        Command::LeaseTick { elapsed_ms } => out.extend_from_slice(&elapsed_ms.to_le_bytes()),
        Command::ResetFences => {}
        Command::RequireRaise(raise) => out.extend_from_slice(&raise.amount().to_le_bytes()),
        Command::RaiseRevision { revision } => out.extend_from_slice(&revision.to_le_bytes()),
        Command::LeaseAges { ages_ms } => put_lease_ages(ages_ms, out),
        Command::LeaseRenew { ids } | Command::TrimLeases { ids } => {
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
        Command::MemberJoin { member_id, peer_urls }
        | Command::MemberUpdate { member_id, peer_urls } => {
            out.extend_from_slice(&member_id.to_le_bytes());
            put_texts(peer_urls, out);
        }
        Command::KeyspaceCreate { name, options } => {
            put_bytes(name.as_bytes(), out);
            keyspace::put_options(options, out);
        }
        Command::KeyspaceUpdate { name, change } => {
            put_bytes(name.as_bytes(), out);
            keyspace::put_change(change, out);
        }
        Command::KeyspaceConfigure(configuration) => policy::put_configuration(configuration, out),
        Command::Protection(protection) => super::protection::put(protection, out),
        Command::RootReset(root) => policy::put_root(root, out),
        Command::KeyspaceDrop { name } => put_bytes(name.as_bytes(), out),
        Command::TrimWriters { size_bytes_max } => {
            out.extend_from_slice(&size_bytes_max.to_le_bytes())
        }
        Command::LoginKey(key) => out.extend_from_slice(&key.0),
        Command::Checkpoint => {}
        Command::Auth(change) => auth::put(change, out),
        Command::AsUser { caller, command } => {
            put_caller(caller, out);
            out.push(kind_of(command));
            put_fields(command, out);
        }
    }
}

fn put_lease_ages(ages_ms: &[(i64, Option<u64>)], out: &mut Vec<u8>) {
    put_size(ages_ms.len(), out);
    for (id, age_ms) in ages_ms {
        put_i64s(&[*id, age_ms.unwrap_or(AGE_HELD).cast_signed()], out);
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

/// Size of what [`put_txn`] appends.
fn txn_size_bytes(txn: &TxnRequest<'_>) -> usize {
    let (count, number) = (size_of::<u32>(), size_of::<i64>());
    let bytes = |field: &[u8]| count + field.len();
    let compares = txn.compare.iter().map(|compare| {
        let operand =
            if let Operand::Value(value) = compare.operand { bytes(value) } else { number };
        3 + bytes(compare.key) + bytes(compare.range_end) + operand
    });
    let ops = txn.success.iter().chain(&txn.failure).map(|op| {
        1 + match op {
            RequestOp::Range(range) => 3 + 6 * number + bytes(range.key) + bytes(range.range_end),
            RequestOp::Put(put) => 1 + number + bytes(put.key) + bytes(put.value),
            RequestOp::DeleteRange(delete) => 1 + bytes(delete.key) + bytes(delete.range_end),
            RequestOp::Txn(nested) => txn_size_bytes(nested),
        }
    });
    3 * count + compares.chain(ops).sum::<usize>()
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
        Command::Extended(_) => KIND_EXTENDED,
        Command::Fence(_) => KIND_FENCE,
        Command::Compact { .. } => KIND_COMPACT,
        Command::CompactStep { .. } => KIND_COMPACT_STEP,
        Command::LeaseGrant { .. } => KIND_LEASE_GRANT,
        Command::LeaseRevoke { .. } => KIND_LEASE_REVOKE,
        Command::Alarm { .. } => KIND_ALARM,
        Command::SpaceAlarm { .. } => KIND_SPACE_ALARM,
        Command::MemberPublish { binary_urls, .. } if !binary_urls.is_empty() => {
            KIND_MEMBER_PUBLISH_BINARY
        }
        Command::MemberPublish { .. } => KIND_MEMBER_PUBLISH,
        Command::MembersBootstrap { .. } => KIND_MEMBERS_BOOTSTRAP,
        Command::MemberAdd { .. } => KIND_MEMBER_ADD,
        Command::MemberJoin { .. } => KIND_MEMBER_JOIN,
        Command::MemberRemove { .. } => KIND_MEMBER_REMOVE,
        Command::MemberPromote { .. } => KIND_MEMBER_PROMOTE,
        Command::MemberUpdate { .. } => KIND_MEMBER_UPDATE,
        Command::Checkpoint => KIND_CHECKPOINT,
        Command::ImportBegin => KIND_IMPORT_BEGIN,
        Command::Import { .. } => KIND_IMPORT,
        Command::Standby { .. } => KIND_STANDBY,
        Command::MembersReset(_) => KIND_MEMBERS_RESET,
        Command::ClusterUpgrade(_) => KIND_CLUSTER_UPGRADE,
        Command::LeaseTick { .. } => KIND_LEASE_TICK,
        Command::LeaseRenew { .. } => KIND_LEASE_RENEW,
        Command::LeaseAges { .. } => KIND_LEASE_AGES,
        Command::KeyspaceCreate { .. } => KIND_KEYSPACE_CREATE,
        Command::KeyspaceUpdate { .. } => KIND_KEYSPACE_UPDATE,
        Command::KeyspaceDrop { .. } => KIND_KEYSPACE_DROP,
        Command::KeyspaceConfigure(it) if it.policy.is_open.is_some() => {
            KIND_KEYSPACE_CONFIGURE_OPEN
        }
        Command::KeyspaceConfigure(it) if it.policy.txn_ops_max.is_some() => {
            KIND_KEYSPACE_CONFIGURE_TXN_OPS
        }
        Command::KeyspaceConfigure(_) => KIND_KEYSPACE_CONFIGURE,
        Command::Protection(_) => KIND_PROTECTION,
        Command::RootReset(_) => KIND_ROOT_RESET,
        Command::RepackStep { .. } => KIND_REPACK_STEP,
        Command::TrimWriters { .. } => KIND_TRIM_WRITERS,
        Command::LoginKey(_) => KIND_LOGIN_KEY,
        Command::TrimLeases { .. } => KIND_TRIM_LEASES,
        Command::ResetFences => KIND_RESET_FENCES,
        Command::RequireRaise(_) => KIND_REQUIRE_RAISE,
        Command::RaiseRevision { .. } => KIND_RAISE_REVISION,
        Command::Auth(_) => KIND_AUTH,
        Command::AsUser { .. } => KIND_AS_USER,
    }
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

pub(super) fn put_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    put_size(bytes.len(), out);
    out.extend_from_slice(bytes);
}

/// Makes a byte string of what `write` appends.
fn put_written(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    put_size(0, out);
    let start = out.len();
    write(out);
    let size = size_field(out.len() - start);
    out[start - size.len()..start].copy_from_slice(&size);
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
