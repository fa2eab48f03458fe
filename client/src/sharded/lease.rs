//! Leases that span the shards of a keyspace. Such a lease is one lease in each shard, all with the
//! same ID. Each of them expires by itself, and deletes the keys of its own shard.
//!
//! A *local* lease is granted in one shard alone. A shard cannot say whether it has lost a lease or
//! never had it, so the ID of a local lease has a mark, which any client can read.
//!
//! A restore *splits* a local lease whose keys go to several shards: it puts the lease in all of them. Only
//! the responses of two shards show that.
//!
//! Invariants:
//! - A lease counts as alive only while every shard has it, unless it is local and not known to be split.
//! - A grant that fails revokes only what it granted itself.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::Reject;
use api::routing::{LOCAL_LEASE_MARK, LOCAL_LEASE_RANDOM_BITS, is_local_lease};
use api::status::{LEASE_NOT_FOUND, from_reject};
use api::wire::LeaseTimeToLive;
use futures_util::future::{join_all, try_join_all};

use super::merge;
use crate::backoff::random_bits;
use crate::client::Client;
use crate::error::Error;
use crate::grants::{Chooser, Dated};
use crate::renewals::PATIENCE;
use crate::response::{Granted, Response};

/// Grants a lease in one shard alone, under a new ID that says so.
pub(crate) async fn grant_local(shard: &Client, ttl_s: i64) -> Result<Dated, Error> {
    let taken = Error::from_status(&from_reject(Reject::LeaseExists));
    loop {
        let random = random_bits() >> (u64::BITS - LOCAL_LEASE_RANDOM_BITS);
        let id = (LOCAL_LEASE_MARK << LOCAL_LEASE_RANDOM_BITS) | random as i64;
        match shard.request_lease((id, Chooser::Client), ttl_s).await {
            Err(error) if error == taken => {}
            outcome => return outcome,
        }
    }
}

/// Like [`Client::grant`], in every shard.
pub(crate) async fn grant(shards: &[Client], id: i64, ttl_s: i64) -> Result<Dated, Error> {
    let renew = |id| async move {
        let renewed = keep_alive(shards, id, PATIENCE, &AtomicBool::default()).await?;
        if renewed.ttl_s <= 0 {
            // The next grant may need the ID. It reports a part that is left.
            let _ = revoke(shards, id).await;
        }
        Ok(renewed)
    };
    shards[0].grant_fresh(|| grant_parts(shards, id, ttl_s), renew).await
}

/// Grants the lease in the first shard, which chooses the ID or finds it taken, and then in the
/// others.
async fn grant_parts(shards: &[Client], id: i64, ttl_s: i64) -> Result<Dated, Error> {
    let (first, sent_at) = shards[0].request_lease((id, Chooser::Caller), ttl_s).await?;
    let id = first.id;
    let others =
        join_all(shards[1..].iter().map(|shard| shard.request_lease((id, Chooser::Client), ttl_s)));
    let others = others.await.into_iter().map(|outcome| outcome.map(|(lease, _)| lease));
    let outcomes: Vec<_> = std::iter::once(Ok(first)).chain(others).collect();
    if outcomes.iter().any(Result::is_err) {
        let granted = shards.iter().zip(&outcomes).filter(|(_, outcome)| outcome.is_ok());
        // A part that cannot be revoked has no keys, and expires by itself.
        join_all(granted.map(|(shard, _)| shard.lease_revoke(id))).await;
    }
    let granted = shortest(outcomes.into_iter().collect::<Result<_, _>>()?, |lease| lease.ttl_s);
    Ok((granted, sent_at))
}

/// Renews the lease in every shard that can be reached, even if another fails. A keeper passes the same
/// `is_split` each time.
pub(super) async fn keep_alive(
    shards: &[Client],
    id: i64,
    patience: Duration,
    is_split: &AtomicBool,
) -> Result<Response<Granted>, Error> {
    let outcomes = join_all(shards.iter().map(|shard| shard.renew(id, patience))).await;
    let renewals = deciding(id, is_split, outcomes, |lease| 0 < lease.ttl_s)?;
    Ok(shortest(renewals, |lease| lease.ttl_s))
}

/// Revokes the lease in the shards that still have it.
pub(super) async fn revoke(shards: &[Client], id: i64) -> Result<Response<()>, Error> {
    let outcomes = join_all(shards.iter().map(|shard| shard.lease_revoke(id))).await;
    let responses = merge::repeatable_writes("revoking the lease", outcomes, &LEASE_NOT_FOUND)?;
    Ok(shortest(responses, |()| 0))
}

pub(super) async fn time_to_live(
    shards: &[Client],
    id: i64,
    with_keys: bool,
) -> Result<Response<LeaseTimeToLive>, Error> {
    let outcomes = join_all(shards.iter().map(|shard| async move {
        if with_keys { shard.lease_keys(id).await } else { shard.lease_time_to_live(id).await }
    }))
    .await;
    let mut parts = deciding(id, &AtomicBool::default(), outcomes, |lease| 0 <= lease.ttl_s)?;
    let mut keys: Vec<_> = parts.iter_mut().flat_map(|part| part.body.keys.drain(..)).collect();
    keys.sort_unstable();
    let mut lease = shortest(parts, |lease| lease.ttl_s);
    lease.body.keys = keys;
    Ok(lease)
}

/// Lists the leases that any shard has.
pub(super) async fn list(shards: &[Client]) -> Result<Response<Vec<i64>>, Error> {
    let parts = try_join_all(shards.iter().map(Client::leases)).await?;
    let mut ids: Vec<i64> = parts.iter().flat_map(|part| &part.body).copied().collect();
    ids.sort_unstable();
    ids.dedup();
    Ok(Response { body: ids, ..shortest(parts, |_| 0) })
}

/// Keeps the responses that decide whether a lease is alive. A shard that fails matters only if the
/// others leave that open.
fn deciding<T>(
    id: i64,
    is_split: &AtomicBool,
    outcomes: Vec<Result<Response<T>, Error>>,
    is_held: impl Fn(&T) -> bool,
) -> Result<Vec<Response<T>>, Error> {
    let responses = || outcomes.iter().flatten();
    let holders = responses().filter(|part| is_held(part)).count();
    is_split.fetch_or(1 < holders, Ordering::Relaxed);
    let is_local = is_local_lease(id) && !is_split.load(Ordering::Relaxed);
    if is_local && holders == 1 {
        Ok(outcomes.into_iter().flatten().filter(|part| is_held(part)).collect())
    } else if !is_local && holders < responses().count() {
        Ok(outcomes.into_iter().flatten().collect())
    } else {
        outcomes.into_iter().collect()
    }
}

/// Picks the response with the shortest time to live. The revision and the term are cleared,
/// because they describe only one shard.
fn shortest<T>(parts: Vec<Response<T>>, ttl_s: impl Fn(&T) -> i64) -> Response<T> {
    let shortest = parts.into_iter().min_by_key(|part| ttl_s(part));
    let mut response = shortest.expect("a keyspace has at least one shard");
    (response.header.revision, response.header.raft_term) = (0, 0);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_lease_needs_every_shard_once_two_have_had_it() {
        let is_split = AtomicBool::default();
        let is_alive = |held: [Option<bool>; 2]| {
            let respond = |body| Response { header: Default::default(), body };
            let outcomes = held.map(|it| it.map(respond).ok_or(Error::Closed)).into();
            let id = LOCAL_LEASE_MARK << LOCAL_LEASE_RANDOM_BITS;
            let parts = deciding(id, &is_split, outcomes, |is_held| *is_held);
            parts.ok().map(|parts| parts.iter().all(|part| part.body))
        };
        let renewals = [[Some(true), None], [Some(true), Some(false)]];
        assert_eq!(renewals.map(is_alive), [Some(true); 2]);
        assert_eq!(is_alive([Some(true); 2]), Some(true));
        assert_eq!(renewals.map(is_alive), [None, Some(false)]);
    }
}
