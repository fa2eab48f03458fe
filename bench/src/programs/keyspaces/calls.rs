//! Makes the calls of the `keyspaces` benchmark that are not load, over the binary protocol.
//!
//! Invariant: every wait has a timeout, and ends soon after Ctrl-C.

use api::{PutRequest, RangeRequest};
use corestone_client::{Client, Error, KeyspaceOptions, Options, Pipeline, Request};
use tokio::task::JoinSet;

use crate::client::{self, Endpoint};
use crate::cluster::member::{Member, TIMEOUT};
use crate::error::BenchError;
use crate::interrupt;

/// The keyspaces that are created or called at the same time.
const CONCURRENCY: usize = 32;
const KEY: &[u8] = b"key";

/// A put of the one key that a quiet keyspace has.
pub fn put() -> Request<'static> {
    Request::Put(PutRequest { key: KEY, value: &[b'v'; 256], ..PutRequest::default() })
}

/// A linearizable get of that key.
pub fn get() -> Request<'static> {
    Request::Range(RangeRequest { key: KEY, ..RangeRequest::default() })
}

/// Converts an error of the client.
pub fn failed(error: Error) -> BenchError {
    BenchError::Call(error.to_string())
}

/// Where a member serves the binary protocol.
pub fn endpoint_of(member: &Member) -> Endpoint {
    member.binary_endpoint().expect("corestone has a binary port")
}

/// The `host:port` of a member's binary protocol.
pub fn address_of(member: &Member) -> String {
    endpoint_of(member).authority()
}

/// Runs `work` on this thread, until it ends or a signal arrives.
pub fn block_on<T>(work: impl Future<Output = Result<T, BenchError>>) -> Result<T, BenchError> {
    client::block_on(interrupt::during(work))??
}

/// Fails if `call` fails or takes longer than [`TIMEOUT`].
pub async fn in_time<T>(call: impl Future<Output = Result<T, Error>>) -> Result<T, BenchError> {
    tokio::time::timeout(TIMEOUT, call).await.unwrap_or(Err(Error::Timeout)).map_err(failed)
}

/// Runs `tasks`, [`CONCURRENCY`] at a time, until the first failure.
pub async fn run_all(
    mut tasks: impl Iterator<Item: Future<Output = Result<(), BenchError>> + Send + 'static>,
) -> Result<(), BenchError> {
    let mut running: JoinSet<_> = tasks.by_ref().take(CONCURRENCY).collect();
    while let Some(outcome) = running.join_next().await {
        outcome.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))?;
        running.extend(tasks.next());
    }
    Ok(())
}

/// Creates keyspaces, and waits until their shards have leaders.
pub fn create(
    member: &Member,
    names: &[impl ToString],
    options: KeyspaceOptions,
) -> Result<(), BenchError> {
    let connection = Options { request_timeout: TIMEOUT, ..Options::new([address_of(member)]) };
    block_on(async {
        let client = Client::connect_with(connection).await.map_err(failed)?;
        run_all(names.iter().map(|name| {
            let (client, name) = (client.clone(), name.to_string());
            async move { client.keyspace_create(&name, options).await.map(drop).map_err(failed) }
        }))
        .await
    })
}

/// Makes one call to an unsharded keyspace, on a new connection.
pub async fn call(address: &str, keyspace: &str, request: &Request<'_>) -> Result<(), Error> {
    let (mut pipeline, _) = Pipeline::connect_to_shard(address, keyspace, 0).await?;
    pipeline.submit(request, 0).expect("an empty pipeline takes a small request");
    let mut outcome = Ok(());
    pipeline.drive(&mut |completion| outcome = completion.answer().map(drop)).await?;
    outcome
}
