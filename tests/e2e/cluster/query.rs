//! Blocking helpers that query a running cluster: send a gRPC request, find the leader, read a
//! metric, and check that all members hold the same data.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use ::tests::process::Cluster;
use kit::fields::{id, number, value};
use kit::grpc::{Client, Method};
use prost_reflect::DynamicMessage;
use tonic::Status;

use crate::{TIMEOUT, block_on, with_timeout};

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
    let (begin, method) = (Instant::now(), Method::named(name));
    loop {
        let call = async { Client::lazy(url).call(&method, request.clone(), &Vec::new()).await };
        match block_on(with_timeout(call)) {
            Ok(response) => return response,
            Err(error) => assert!(begin.elapsed() < TIMEOUT, "{name} {request}: {error:?}"),
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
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
    let begin = Instant::now();
    loop {
        let leads = |&&member: &&usize| {
            let status = rpc(&cluster.client_url(member), "Maintenance.Status", "");
            status.is_ok_and(|status| id(&status, "leader") == id(&status, "header.member_id"))
        };
        if let Some(&leader) = among.iter().find(leads) {
            return leader;
        }
        assert!(begin.elapsed() < TIMEOUT, "no leader was elected");
        std::thread::sleep(RETRY_INTERVAL);
    }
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
    let begin = Instant::now();
    while metric(url, name) < at_least {
        assert!(begin.elapsed() < TIMEOUT, "{name} stays below {at_least}");
        std::thread::sleep(RETRY_INTERVAL);
    }
}

/// The value of the metric `name`, or 0 if it is missing or the member is unreachable.
pub fn metric(url: &str, name: &str) -> u64 {
    let text = http_get(url, "/metrics").unwrap_or_default();
    let values = text.lines().filter_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    values.into_iter().next().unwrap_or(0)
}

/// The whole response, with its status line.
pub fn http_get(url: &str, path: &str) -> std::io::Result<String> {
    let address = url.trim_start_matches("http://");
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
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

/// The delay before a failed request is retried.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(10);
