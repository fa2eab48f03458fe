//! Validates decoded client requests and turns them into *calls*, the internal requests to the
//! replica (this member's Raft node and store). gRPC and corestone's own binary protocol both use
//! this module, so they accept the same requests.
//!
//! Invariants:
//! - Every call built here is well-formed.
//! - An invalid request gets etcd's error text, and the checks run in etcd's order.
//! - The Raft log command built for a write contains everything that is needed to apply it. For
//!   example, a lease grant holds the lease's final ID and its clamped TTL.

use api::status::Status;
use api::{
    AlarmAction, AlarmType, AuthChange, Command, DeleteRangeRequest, ProposalId, PutRequest,
    RangeRequest, RequestOp, RevokeCause, STAMP_SIZE_BYTES, Stamp, TxnRequest, status,
};
use bytes::BytesMut;
use engine::command;
use engine::limits::{LEASE_TTL_S_MAX, PUT_KEY_SIZE_BYTES_MAX, TXN_DEPTH_MAX};
use engine::page::limits::VALUE_SIZE_BYTES_MAX;
use net::etcd::check;

use super::Context;
use super::route::Route;
use crate::call::{Call, OwnedRange, ProposalClass, Unavailable, errors};
use crate::ids::ConnectionId;
use crate::replica::encoded;

/// The quota cost of a put besides its key and value, as in etcd.
pub(super) const PUT_COST_BYTES: u64 = 256;
/// The quota cost of a lease.
pub(super) const LEASE_COST_BYTES: u64 = 64;

pub(super) fn range(request: &RangeRequest<'_>) -> Result<Call, Status> {
    check::check_range(request)?;
    Ok(Call::Range(OwnedRange::new(request)))
}

pub(super) fn put(context: &mut Context, request: &PutRequest<'_>) -> Result<Call, Status> {
    let (command, class) = proposal_of_put(context, request, None)?;
    Ok(Call::Propose { command, class })
}

/// Validates a put and its shard, and queues its call. Puts are the most common call, so this builds
/// the call directly in the queue instead of returning it.
pub(super) fn send_put(
    context: &mut Context,
    route: Route,
    request_id: (ConnectionId, u64),
    request: &PutRequest<'_>,
    stamp: Option<&Stamp>,
) -> Result<(), Status> {
    route.check_key(request.key, b"")?;
    let (command, class) = proposal_of_put(context, request, stamp)?;
    context.send(route, request_id, Call::Propose { command, class });
    Ok(())
}

#[inline]
fn proposal_of_put(
    context: &mut Context,
    request: &PutRequest<'_>,
    stamp: Option<&Stamp>,
) -> Result<(BytesMut, ProposalClass), Status> {
    check::check_put(request)?;
    check_storable(request)?;
    let size_bytes = command::put_size_bytes(request);
    check_size(context, size_bytes)?;
    let command =
        context.entries.allocate(size_bytes + stamp.map_or(0, |_| STAMP_SIZE_BYTES), |out| {
            command::encode_put(request, ProposalId::default(), out);
            if let Some(stamp) = stamp {
                command::add_stamp(out, stamp);
            }
        });
    Ok((command, ProposalClass::Write { cost_bytes: put_cost_bytes(request) }))
}

/// Adds a stamp to a call's command. A transaction that only reads has none, and needs none.
pub(super) fn add_stamp(context: &mut Context, call: &mut Call, stamp: &Stamp) {
    if let Call::Propose { command, .. } = call {
        *command = context.entries.allocate(command.len() + STAMP_SIZE_BYTES, |out| {
            out.extend_from_slice(command);
            command::add_stamp(out, stamp);
        });
    }
}

#[inline(never)]
pub(super) fn delete_range(
    context: &Context,
    route: Route,
    request: &DeleteRangeRequest<'_>,
) -> Result<Call, Status> {
    check::check_delete(request)?;
    if returns_list(request) && context.is_response_memory_low(route) {
        return Err(status::TOO_MANY_REQUESTS);
    }
    encode(context, &Command::DeleteRange(*request), ProposalClass::Other)
}

#[inline(never)]
pub(super) fn txn(
    context: &Context,
    route: Route,
    request: TxnRequest<'_>,
) -> Result<Call, Status> {
    check::check_txn(&request, context.txn_ops_max(route))?;
    if is_read_only(&request) {
        let ranges = || request.success.iter().chain(&request.failure);
        // A transaction with only comparisons may be stale in etcd. Here it is linearizable.
        let serializable = ranges().next().is_some()
            && ranges().all(|op| matches!(op, RequestOp::Range(range) if range.serializable));
        let mut bytes = Vec::new();
        command::encode(&Command::Txn(request), ProposalId::default(), &mut bytes);
        check_size(context, bytes.len())?;
        return Ok(Call::ReadTxn { command: bytes, serializable });
    }
    let class = class_of_txn(context, route, &request, 0)?;
    encode(context, &Command::Txn(request), class)
}

/// Checks that a transaction may be proposed. It takes `extra_cost_bytes` of the quota besides its puts.
#[inline]
pub(super) fn class_of_txn(
    context: &Context,
    route: Route,
    request: &TxnRequest<'_>,
    extra_cost_bytes: u64,
) -> Result<ProposalClass, Status> {
    check_txn_storable(request, 1)?;
    if has_list(request) && context.is_response_memory_low(route) {
        // Refuse now, because an applied transaction cannot be refused for the size of its
        // response.
        return Err(status::TOO_MANY_REQUESTS);
    }
    Ok(match txn_cost_bytes(request) + extra_cost_bytes {
        0 => ProposalClass::Other,
        cost_bytes => ProposalClass::Write { cost_bytes },
    })
}

#[inline(never)]
pub(super) fn compact(context: &Context, revision: i64, physical: bool) -> Result<Call, Status> {
    let class = if physical { ProposalClass::PhysicalCompaction } else { ProposalClass::Other };
    encode(context, &Command::Compact { revision }, class)
}

/// The minimum TTL in seconds: 1.5 election timeouts, rounded up, as in etcd.
fn ttl_s_min(election_timeout_us: u64) -> i64 {
    let us = election_timeout_us + election_timeout_us / 2;
    i64::try_from(us.div_ceil(1_000_000)).expect("an election timeout is at most minutes")
}

/// The TTL of a lease for which a client has requested `ttl_s`.
pub(super) fn granted_ttl_s(context: &Context, ttl_s: i64) -> Result<i64, Status> {
    if LEASE_TTL_S_MAX < ttl_s {
        return Err(status::LEASE_TTL_TOO_LARGE);
    }
    Ok(ttl_s.max(ttl_s_min(context.config.raft.election_timeout_us)))
}

#[inline(never)]
pub(super) fn lease_grant(context: &mut Context, id: i64, ttl_s: i64) -> Result<Call, Status> {
    let ttl_s = granted_ttl_s(context, ttl_s)?;
    let id = if id == 0 { context.random_lease_id() } else { id };
    let class = ProposalClass::Write { cost_bytes: LEASE_COST_BYTES };
    encode(context, &Command::LeaseGrant { id, ttl_s }, class)
}

#[inline(never)]
pub(super) fn lease_revoke(context: &Context, id: i64) -> Result<Call, Status> {
    let command = Command::LeaseRevoke { id, cause: RevokeCause::Client };
    encode(context, &command, ProposalClass::Other)
}

/// A part of a backup. The store validates it, so that all members decide alike.
#[inline(never)]
pub(super) fn import(context: &Context, batch: &[u8]) -> Result<Call, Status> {
    let class = ProposalClass::Write { cost_bytes: batch.len() as u64 };
    encode(context, &Command::Import { batch }, class)
}

#[inline(never)]
pub(super) fn alarm_change(
    context: &Context,
    action: AlarmAction,
    member_id: u64,
    alarm: AlarmType,
) -> Result<Call, Status> {
    encode(context, &Command::Alarm { action, member_id, alarm }, ProposalClass::Other)
}

#[inline(never)]
pub(super) fn auth_change(context: &Context, change: AuthChange<'_>) -> Result<Call, Status> {
    encode(context, &Command::Auth(change), ProposalClass::Other)
}

pub(super) fn encode(
    context: &Context,
    command: &Command<'_>,
    class: ProposalClass,
) -> Result<Call, Status> {
    let version = command.first_version();
    let has_just_switched = || {
        !context.config.follows_default()
            && context.memory.shared.member.has_cluster_version(version)
    };
    // A group serves only at `OLDEST_SERVED` or above, even if this core has not received that change yet.
    if context.cluster_version.max(api::ClusterVersion::OLDEST_SERVED) < version
        && !has_just_switched()
    {
        return Err(errors::status_of(Unavailable::ClusterVersionTooOld));
    }
    let command = encoded(command);
    check_size(context, command.len())?;
    Ok(Call::Propose { command, class })
}

/// Bounds the size of the log entry. etcd's limit applies to the protobuf message, which omits
/// unset fields, so the entry for a request that etcd accepts may be larger than that limit.
fn check_size(context: &Context, command_size_bytes: usize) -> Result<(), Status> {
    let limit_bytes = context.config.clients.max_request_bytes;
    if limit_bytes + limit_bytes / 2 < command_size_bytes {
        return Err(status::REQUEST_TOO_LARGE);
    }
    Ok(())
}

/// Checks that the page file can hold the key and value, whatever the request size limit is. An
/// oversized put must not reach the log, because every member would have to apply it.
fn check_storable(request: &PutRequest<'_>) -> Result<(), Status> {
    let fits =
        request.key.len() <= PUT_KEY_SIZE_BYTES_MAX && request.value.len() <= VALUE_SIZE_BYTES_MAX;
    if fits { Ok(()) } else { Err(status::REQUEST_TOO_LARGE) }
}

/// Applies `check_storable` to every put of a transaction at `depth`, and bounds the nesting. An
/// entry nested too deeply to decode would crash every member, so this check does not rely on the
/// protocol's decoder or on the operation limit.
fn check_txn_storable(request: &TxnRequest<'_>, depth: usize) -> Result<(), Status> {
    if TXN_DEPTH_MAX < depth {
        return Err(status::TOO_MANY_OPS);
    }
    for op in request.success.iter().chain(&request.failure) {
        match op {
            RequestOp::Put(put) => check_storable(put)?,
            RequestOp::Txn(nested) => check_txn_storable(nested, depth + 1)?,
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => {}
        }
    }
    Ok(())
}

const _: () = assert!(net::etcd::decode::TXN_DEPTH_MAX <= TXN_DEPTH_MAX);
const _: () = assert!(api::wire::limits::TXN_DEPTH_MAX <= TXN_DEPTH_MAX);

fn is_read_only(request: &TxnRequest<'_>) -> bool {
    request.success.iter().chain(&request.failure).all(|op| matches!(op, RequestOp::Range(_)))
}

/// Whether a transaction can return a list of key-values, which can make its response large.
fn has_list(request: &TxnRequest<'_>) -> bool {
    request.success.iter().chain(&request.failure).any(|op| match op {
        RequestOp::Range(range) => {
            !range.range_end.is_empty() && !range.count_only && range.limit != 1
        }
        RequestOp::Txn(nested) => has_list(nested),
        RequestOp::DeleteRange(delete) => returns_list(delete),
        RequestOp::Put(_) => false,
    })
}

/// Whether a deletion may return more than one key-value.
fn returns_list(request: &DeleteRangeRequest<'_>) -> bool {
    request.prev_kv && !request.range_end.is_empty()
}

fn put_cost_bytes(request: &PutRequest<'_>) -> u64 {
    PUT_COST_BYTES + request.key.len() as u64 + request.value.len() as u64
}

/// The quota cost of the larger branch, including nested transactions. It is 0 if there are no
/// puts.
fn txn_cost_bytes(request: &TxnRequest<'_>) -> u64 {
    let branch = |ops: &[RequestOp<'_>]| {
        ops.iter()
            .map(|op| match op {
                RequestOp::Put(put) => put_cost_bytes(put),
                RequestOp::Txn(nested) => txn_cost_bytes(nested),
                RequestOp::Range(_) | RequestOp::DeleteRange(_) => 0,
            })
            .sum::<u64>()
    };
    branch(&request.success).max(branch(&request.failure))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_is_admitted_only_if_its_entry_can_be_decoded() {
        for levels in TXN_DEPTH_MAX - 1..TXN_DEPTH_MAX + 2 {
            let nest = |inner, _| TxnRequest {
                success: vec![RequestOp::Txn(inner)],
                ..TxnRequest::default()
            };
            let txn = (1..levels).fold(TxnRequest::default(), nest);
            // The innermost transaction is empty, so etcd's operation limit allows it.
            assert_eq!(check::check_txn(&txn, levels - 1), Ok(()));
            let verdict = check_txn_storable(&txn, 1);
            let mut entry = Vec::new();
            command::encode(&Command::Txn(txn), ProposalId::default(), &mut entry);
            let want = command::decode(&entry).map(|_| ()).map_err(|_| status::TOO_MANY_OPS);
            assert_eq!(verdict, want, "{levels} levels");
        }
    }

    #[test]
    fn the_shortest_ttl_follows_the_election_timeout() {
        assert_eq!(ttl_s_min(1_000_000), 2);
        assert_eq!(ttl_s_min(2_000_000), 3);
    }

    #[test]
    fn the_longest_key_fits_together_with_its_lease() {
        let key = vec![b'k'; PUT_KEY_SIZE_BYTES_MAX + 1];
        let longest = PutRequest { key: &key[1..], lease: 7, ..PutRequest::default() };
        assert_eq!(check_storable(&longest), Ok(()));
        let longer = PutRequest { key: &key, ..longest };
        assert_eq!(check_storable(&longer), Err(status::REQUEST_TOO_LARGE));
    }
}
