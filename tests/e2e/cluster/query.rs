//! Blocking helpers that query a running cluster: send a gRPC request, find the leader, read a
//! metric, and check that all members hold the same data.

use std::time::Duration;

use kit::fields::{id, number, value};
use kit::grpc::{Client, Method};
use kit::http;
use kit::process::{Cluster, Member};
use kit::runtime::{block_on, with_timeout};
use kit::scrape::Scrape;
use kit::tool::Tool;
use kit::wait::Wait;
use prost_reflect::DynamicMessage;
use tonic::Status;

use crate::TIMEOUT;

/// Sends one request, given in protobuf text format, and waits up to [`TIMEOUT`] for the response.
///
/// # Errors
/// The status that the member returns.
pub fn rpc(url: &str, name: &str, text: &str) -> Result<DynamicMessage, Status> {
    block_on(async { with_timeout(Client::lazy(url).rpc(name, text)).await })
}

/// Retries a request until it succeeds.
///
/// # Panics
/// If it does not succeed within [`TIMEOUT`].
pub fn retry_rpc(url: &str, name: &str, text: &str) -> DynamicMessage {
    retry_call(url, name, &Method::named(name).request(text))
}

/// Like [`retry_rpc`], but takes a message.
pub fn retry_call(url: &str, name: &str, request: &DynamicMessage) -> DynamicMessage {
    let method = Method::named(name);
    let call = async || Client::lazy(url).call(&method, request.clone(), &Vec::new()).await;
    let response = RETRY.poll(|| block_on(with_timeout(call())));
    response.unwrap_or_else(|error| panic!("{name} {request}: {error:?}"))
}

/// A member's id.
pub fn member_id(url: &str) -> u64 {
    id(&retry_rpc(url, "Maintenance.Status", ""), "header.member_id")
}

/// Returns the number of the member in `among` that reports itself as leader.
///
/// # Panics
/// If there is none within [`TIMEOUT`].
pub fn leader(cluster: &Cluster, among: &[usize]) -> usize {
    let leads = |&&member: &&usize| {
        let status = rpc(&cluster.client_url(member), "Maintenance.Status", "");
        status.is_ok_and(|status| id(&status, "leader") == id(&status, "header.member_id"))
    };
    *RETRY.until("a leader is elected", || among.iter().find(leads))
}

/// Returns `all` without `one`.
pub fn without(all: &[usize], one: usize) -> Vec<usize> {
    all.iter().copied().filter(|&member| member != one).collect()
}

/// Waits until the metric `name` reaches `at_least`.
///
/// # Panics
/// If it does not within [`TIMEOUT`].
pub fn wait_for_metric(url: &str, name: &str, at_least: u64) {
    WAIT.until(&format!("{name} reaches {at_least}"), || at_least <= metric_or_zero(url, name));
}

/// The value of the metric `name`, or 0 if it is missing or the member is unreachable.
pub fn metric_or_zero(url: &str, name: &str) -> u64 {
    let response = http::try_get(url, "/metrics").ok();
    response.and_then(|it| Scrape(it.body()).value(name)).unwrap_or(0)
}

pub fn ctl(member: &Member) -> Tool {
    Tool::ctl_within(member, TIMEOUT)
}

/// Asserts that all `members` have the same hash at the newest revision that any of them reports,
/// and returns that revision.
///
/// # Panics
/// If the hashes differ.
pub fn assert_same_hash(cluster: &Cluster, members: &[usize]) -> i64 {
    let newest = members.iter().map(|&member| {
        let response = retry_rpc(&cluster.client_url(member), "KV.Range", r#"key: "any""#);
        number(&response, "header.revision")
    });
    let newest = newest.max().unwrap();
    let hashes = members.iter().map(|&member| {
        let url = cluster.client_url(member);
        // A linearizable read makes this member apply everything that the others have seen.
        retry_rpc(&url, "KV.Range", r#"key: "any""#);
        let response = retry_rpc(&url, "Maintenance.HashKV", &format!("revision: {newest}"));
        assert_eq!(number(&response, "hash_revision"), newest);
        value(&response, "hash").as_u32().unwrap()
    });
    let hashes: Vec<u32> = hashes.collect();
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{members:?} at {newest}: {hashes:?}");
    newest
}

/// The median; for an even count, the upper of the two middle values.
pub fn median(mut all: Vec<Duration>) -> Duration {
    all.sort();
    all[all.len() / 2]
}

pub const WAIT: Wait = Wait::up_to(TIMEOUT);
/// For a cheap step, and for one after which the test must act at once.
pub const RETRY: Wait = WAIT.every_ms(RETRY_INTERVAL.as_millis() as u64);
/// The delay before a failed request is retried.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(10);
