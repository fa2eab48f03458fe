//! Finds out for `corestone ctl` what its endpoints lead to. This needs no login and no quorum.

use api::wire::Condition;

use crate::destination::{Cluster, Destination, Purpose};
use crate::dial::{DialError, Greeting};
use crate::error::Error;
use crate::options::ScopedOptions;
use crate::search::search;

/// What the best member among some endpoints says about itself.
#[derive(Debug)]
pub struct Identity {
    /// The address at which it responded.
    pub address: String,
    /// Follows from the members' flags, so two clusters may share it.
    pub cluster_id: u64,
    /// The cluster's random identity, or 0 if it is unknown.
    pub cluster_identity: u64,
    /// `None` from a release that cannot select a keyspace.
    pub keyspace_id: Option<u64>,
    /// Whether it knows of no leader for some shard.
    pub lacks_leader: bool,
}

/// Why no member was identified.
#[derive(Debug)]
pub struct Unidentified {
    /// The most informative failure.
    pub error: Error,
    /// Each endpoint is the wrong kind of port, or needs other TLS settings.
    pub is_mismatch: bool,
}

async fn greet_best(options: &ScopedOptions) -> Result<Greeting, DialError> {
    let greet = async |purpose| -> Result<Greeting, DialError> {
        Ok(search(&Destination::new(options.clone(), purpose)?).await?.greeting)
    };
    match greet(Purpose::AnyShard).await {
        Err(failure) if failure.is_mismatch => greet(Purpose::Unsharded).await,
        outcome => outcome,
    }
}

/// The address of the best member among the endpoints, if it has a leader but cannot serve some shard.
pub async fn impaired_member(options: &ScopedOptions) -> Option<String> {
    let Greeting { target, reports, .. } = greet_best(options).await.ok()?;
    reports.iter().any(|it| it.condition == Condition::Impaired).then_some(target.endpoint.address)
}

/// Tries each endpoint, without waiting for one that is down.
pub async fn identify(options: &ScopedOptions) -> Result<Identity, Unidentified> {
    let Greeting { target, session, shard_map, reports, .. } = greet_best(options)
        .await
        .map_err(|DialError { error, is_mismatch, .. }| Unidentified { error, is_mismatch })?;
    let cluster = Cluster::of(&session);
    Ok(Identity {
        address: target.endpoint.address,
        cluster_id: cluster.id,
        cluster_identity: cluster.identity,
        keyspace_id: shard_map.map(|map| map.id),
        lacks_leader: reports.iter().any(|it| it.condition == Condition::NoLeader),
    })
}
