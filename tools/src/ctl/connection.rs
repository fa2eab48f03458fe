//! Creates the clients through which `corestone ctl` commands reach the cluster.

use api::keyspace::DEFAULT_NAME;
use corestone_client::{Client, Error, shard_count};

use super::options::CtlOptions;
use crate::common::failure::{EXIT_BAD_ARGUMENTS, Failure};

/// Creates a client that connects on its first request, within the command timeout.
pub(super) fn connect(options: CtlOptions) -> Result<Client, Failure> {
    Client::lazy_scoped(options.scoped)
        .map_err(|error| Failure::new(EXIT_BAD_ARGUMENTS, error.to_string()))
}

/// Returns a copy of `options` that connects only to `endpoint`.
pub(super) fn with_endpoint(options: &CtlOptions, endpoint: &str) -> CtlOptions {
    let mut options = options.clone();
    options.endpoints = vec![endpoint.to_owned()];
    options
}

/// Returns a copy of `options` for a command about the whole cluster, which the default keyspace
/// serves.
pub(super) fn without_keyspace(options: &CtlOptions) -> CtlOptions {
    with_keyspace(options, options.keyspace.clone().filter(|name| name == DEFAULT_NAME))
}

pub(super) fn with_keyspace(options: &CtlOptions, keyspace: Option<String>) -> CtlOptions {
    let mut options = options.clone();
    options.keyspace = keyspace;
    options
}

/// Returns a copy of `options` that selects one shard of their keyspace, if `shard` names one.
pub(super) fn with_shard(options: &CtlOptions, shard: Option<u16>) -> CtlOptions {
    let keyspace = match (&options.keyspace, shard) {
        (Some(name), Some(shard)) => Some(format!("{name}/{shard}")),
        (keyspace, _) => keyspace.clone(),
    };
    with_keyspace(options, keyspace)
}

/// Lists the shards of the selected keyspace, or only `None` if it is not sharded. Without a
/// selected keyspace, it makes no request.
pub(super) async fn shards_of(options: &CtlOptions) -> Result<Vec<Option<u16>>, Error> {
    let is_whole = options.keyspace.as_ref().is_some_and(|name| !name.contains('/'));
    let count = if is_whole { shard_count(options).await? } else { 1 };
    Ok((0..count).map(|shard| (1 < count).then_some(shard)).collect())
}

/// Creates a client of the selected keyspace's first shard, for a read that any shard serves.
pub(super) async fn connect_to_first_shard(options: &CtlOptions) -> Result<Client, Failure> {
    connect(with_shard(options, shards_of(options).await?[0]))
}
