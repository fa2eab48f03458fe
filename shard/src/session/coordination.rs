//! Validates extended transactions, listings and the steps of fences, and turns them into calls, as
//! `admission.rs` does for etcd's requests.
//!
//! Invariant: the log entry has the final TTLs, and a lease ID that no other shard of the keyspace chooses.

use api::extended::SUFFIX_SIZE_BYTES;
use api::status::{self, Status};
use api::{Command, Computation, ExtendedTxn, FenceRequest, ListRequest};
use engine::limits::PUT_KEY_SIZE_BYTES_MAX;
use net::etcd::check;

use super::Context;
use super::admission::{LEASE_COST_BYTES, PUT_COST_BYTES, class_of_txn, encode, granted_ttl_s};
use super::route::Route;
use crate::call::{Call, OwnedRange, ProposalClass};

#[inline(never)]
pub(super) fn txn(
    context: &mut Context,
    route: Route,
    mut extended: ExtendedTxn<'_>,
) -> Result<Call, Status> {
    route.check_extended(&extended)?;
    check::check_extended(&extended, context.txn_ops_max(route))?;
    for (put, _) in extended.all_computed().filter(|(_, it)| *it == Computation::Append) {
        check_key_size(put.key.len() + SUFFIX_SIZE_BYTES)?;
    }
    check_key_size(extended.fence.map_or(0, |fence| fence.name.len()))?;
    for ttl_s in extended.ttls_mut() {
        *ttl_s = granted_ttl_s(context, *ttl_s)?;
    }
    let grants = extended.grants_max() as u64;
    if 0 < grants {
        extended.first_lease = route.local_lease_id(context.random_lease_id());
    }
    let class = class_of_txn(context, route, extended.placeholders(), grants * LEASE_COST_BYTES)?;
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
    check_key_size(request.subject().len())?;
    let class = match request {
        FenceRequest::Verify { key, .. } => {
            route.check_key(key, b"").map(|()| ProposalClass::Other)?
        }
        FenceRequest::Raise { fence, .. } => {
            ProposalClass::Write { cost_bytes: PUT_COST_BYTES + fence.name.len() as u64 }
        }
        FenceRequest::Begin { .. } | FenceRequest::Remove { .. } => ProposalClass::Other,
    };
    encode(context, &Command::Fence(request), class)
}

fn check_key_size(size_bytes: usize) -> Result<(), Status> {
    if size_bytes <= PUT_KEY_SIZE_BYTES_MAX { Ok(()) } else { Err(status::REQUEST_TOO_LARGE) }
}
