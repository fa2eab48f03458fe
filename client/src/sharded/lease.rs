//! Leases that span the shards of a keyspace. Such a lease is one lease in each shard, all with the
//! same ID. Each of them expires by itself, and deletes the keys of its own shard.
//!
//! Invariants:
//! - A lease counts as alive only while every shard has it.
//! - A grant that fails revokes only what it granted itself.

use api::status::LEASE_NOT_FOUND;
use api::wire::LeaseTimeToLive;
use futures_util::future::{join_all, try_join_all};

use super::merge;
use crate::client::Client;
use crate::error::Error;
use crate::response::{Granted, Response};

/// Grants the lease in the first shard, which chooses the ID or finds it taken, and then in the
/// others.
pub(super) async fn grant(
    shards: &[Client],
    id: i64,
    ttl_s: i64,
) -> Result<Response<Granted>, Error> {
    let first = shards[0].lease_grant_with(id, ttl_s).await?;
    let id = first.id;
    let others = join_all(shards[1..].iter().map(|shard| shard.lease_grant_with(id, ttl_s))).await;
    let outcomes: Vec<_> = std::iter::once(Ok(first)).chain(others).collect();
    if outcomes.iter().any(Result::is_err) {
        let granted = shards.iter().zip(&outcomes).filter(|(_, outcome)| outcome.is_ok());
        // A part that cannot be revoked has no keys, and expires by itself.
        join_all(granted.map(|(shard, _)| shard.lease_revoke(id))).await;
    }
    Ok(shortest(outcomes.into_iter().collect::<Result<_, _>>()?, |lease| lease.ttl_s))
}

/// Renews the lease in every shard that can be reached, even if another fails.
pub(super) async fn keep_alive(shards: &[Client], id: i64) -> Result<Response<Granted>, Error> {
    let outcomes = join_all(shards.iter().map(|shard| shard.lease_keep_alive(id))).await;
    let renewals = match outcomes.iter().flatten().find(|lease| lease.ttl_s <= 0) {
        Some(lost) => vec![lost.clone()],
        None => outcomes.into_iter().collect::<Result<_, _>>()?,
    };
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
    let mut parts = try_join_all(shards.iter().map(|shard| async move {
        if with_keys { shard.lease_keys(id).await } else { shard.lease_time_to_live(id).await }
    }))
    .await?;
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

/// Picks the response with the shortest time to live. The revision and the term are cleared,
/// because they describe only one shard.
fn shortest<T>(parts: Vec<Response<T>>, ttl_s: impl Fn(&T) -> i64) -> Response<T> {
    let shortest = parts.into_iter().min_by_key(|part| ttl_s(part));
    let mut response = shortest.expect("a keyspace has at least one shard");
    (response.header.revision, response.header.raft_term) = (0, 0);
    response
}
