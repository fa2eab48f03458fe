//! Validates extended transactions, listings and the steps of fences, and turns them into calls, as
//! `admission.rs` does for etcd's requests.
//!
//! Invariant: the log entry has the final TTLs, and a lease ID that no other shard of the keyspace chooses.

use api::extended::SUFFIX_SIZE_BYTES;
use api::status::{self, Code, Status};
use api::{Command, Computation, ExtendedTxn, FenceRequest, ListRequest};
use engine::limits::PUT_KEY_SIZE_BYTES_MAX;
use net::etcd::check;

use super::Context;
use super::admission::{LEASE_COST_BYTES, PUT_COST_BYTES, class_of_txn, encode, granted_ttl_s};
use super::route::Route;
use crate::call::{Call, OwnedRange, ProposalClass};

/// A removal reads many names in one step.
const FENCE_NAME_BYTES_MAX: usize = 1024;

#[inline(never)]
pub(super) fn txn(
    context: &mut Context,
    route: Route,
    mut extended: ExtendedTxn<'_>,
) -> Result<Call, Status> {
    route.check_extended(&extended)?;
    check::check_extended(&extended, context.txn_ops_max(route))?;
    let mut appends = extended.all_computed().filter(|(_, it)| *it == Computation::Append);
    if appends.any(|(put, _)| PUT_KEY_SIZE_BYTES_MAX < put.key.len() + SUFFIX_SIZE_BYTES) {
        return Err(status::REQUEST_TOO_LARGE);
    }
    drop(appends);
    check_name(extended.fence.map_or(b"", |fence| fence.name))?;
    for ttl_s in extended.ttls_mut() {
        *ttl_s = granted_ttl_s(context, *ttl_s)?;
    }
    let grants = extended.grants_max() as u64;
    if 0 < grants {
        extended.first_lease = route.local_lease_id(context.random_lease_id());
    }
    let mut cost_bytes = grants * LEASE_COST_BYTES;
    for (marks, search) in extended.claims() {
        if context.is_response_memory_low(route) {
            return Err(status::TOO_MANY_REQUESTS);
        }
        let mark_bytes = PUT_COST_BYTES + (marks.key.len() + marks.value.len()) as u64;
        cost_bytes += (search.jobs_max() as u64 - 1) * mark_bytes;
    }
    let class = class_of_txn(context, route, extended.placeholders(), cost_bytes)?;
    encode(context, &Command::Extended(Box::new(extended)), class)
}

#[inline(never)]
pub(super) fn list(request: &ListRequest<'_>) -> Result<Call, Status> {
    let mut end = Vec::new();
    let (range, level) = request.as_range(&mut end)?;
    Ok(Call::Range(OwnedRange::of_level(&range, level)))
}

#[inline(never)]
pub(super) fn fence(
    context: &Context,
    route: Route,
    request: FenceRequest<'_>,
) -> Result<Call, Status> {
    let class = match request {
        FenceRequest::Verify { key, .. } => {
            route.check_key(key, b"").map(|()| ProposalClass::Other)?
        }
        FenceRequest::Raise { fence, .. } => {
            check_name(fence.name)?;
            ProposalClass::Write { cost_bytes: PUT_COST_BYTES + fence.name.len() as u64 }
        }
        FenceRequest::Begin { name } | FenceRequest::Remove { prefix: name } => {
            check_name(name).map(|()| ProposalClass::Other)?
        }
    };
    encode(context, &Command::Fence(request), class)
}

fn check_name(name: &[u8]) -> Result<(), Status> {
    let rule = "corestone: the name of a fenced lock must be shorter than 1,024 bytes";
    (name.len() <= FENCE_NAME_BYTES_MAX)
        .then_some(())
        .ok_or(Status::fixed(Code::InvalidArgument, rule))
}
