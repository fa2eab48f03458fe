//! Creates the clients through which `corestone ctl` commands reach the cluster.

use corestone_client::{Client, Error, ScopedOptions, shard_count};

use crate::common::failure::{EXIT_BAD_ARGUMENTS, Failure};

/// The start of the message of [`Error::Unreachable`].
pub(super) const UNREACHABLE: &str = "no endpoint can be reached";

/// Creates a client that connects on its first request, within the command timeout.
pub(super) fn connect(options: ScopedOptions) -> Result<Client, Failure> {
    Client::lazy_scoped(options)
        .map_err(|error| Failure::new(EXIT_BAD_ARGUMENTS, error.to_string()))
}

/// Returns a copy of `options` that connects only to `endpoint`.
pub(super) fn with_endpoint(options: &ScopedOptions, endpoint: &str) -> ScopedOptions {
    let mut options = options.clone();
    options.endpoints = vec![endpoint.to_owned()];
    options
}

/// Returns a copy of `options` for a command about the whole cluster, which the default keyspace
/// serves.
pub(super) fn without_keyspace(options: &ScopedOptions) -> ScopedOptions {
    ScopedOptions { keyspace: None, ..options.clone() }
}

/// Returns a copy of `options` that selects one shard of their keyspace, if `shard` names one.
pub(super) fn with_shard(options: &ScopedOptions, shard: Option<u16>) -> ScopedOptions {
    let keyspace = match (&options.keyspace, shard) {
        (Some(name), Some(shard)) => Some(format!("{name}/{shard}")),
        (keyspace, _) => keyspace.clone(),
    };
    ScopedOptions { keyspace, ..options.clone() }
}

/// Lists the shards of the selected keyspace, or only `None` if it is not sharded. Without a
/// selected keyspace, it makes no request.
pub(super) async fn shards_of(options: &ScopedOptions) -> Result<Vec<Option<u16>>, Error> {
    let is_whole = options.keyspace.as_ref().is_some_and(|name| !name.contains('/'));
    let count = if is_whole { shard_count(options).await? } else { 1 };
    Ok((0..count).map(|shard| (1 < count).then_some(shard)).collect())
}

/// Creates a client of the selected keyspace's first shard, for a read that any shard serves.
pub(super) async fn connect_to_first_shard(options: &ScopedOptions) -> Result<Client, Failure> {
    connect(with_shard(options, shards_of(options).await?[0]))
}
