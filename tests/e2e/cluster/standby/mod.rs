//! Tests a standby, a cluster that runs with `--follow`, with etcd and with corestone as its source.
//! This file starts the two sides and compares them.

mod copying;
mod divergence;
mod handover;
mod lease_pages;
mod promotion;
mod security;
mod serving;
mod writes;

use kit::fields::{list, number, text};
use kit::http;
use kit::process::{Cluster, Member, Program, etcd};
use kit::tool::{Outcome, Tool};
use prost_reflect::DynamicMessage;
use serde_json::Value;

use crate::query::{RETRY, WAIT, retry_rpc, rpc};
use crate::{TIMEOUT, corestone};

const QUICK_ELECTIONS: [&str; 2] = ["--heartbeat-interval=30", "--election-timeout=300"];
const ALL_KEYS: &str = r#"key: "\0" range_end: "\0""#;
const READ_ONLY: &str = "read-only standby";

/// Runs `test` with corestone as the source, and then with etcd.
fn for_each_source(test: impl Fn(&Program)) {
    test(&corestone());
    etcd().iter().for_each(test);
}

fn start_source(program: &Program, size: usize) -> Cluster {
    let flags = [&QUICK_ELECTIONS[..], &["--max-request-bytes=8388608", "--bcrypt-cost=4"]];
    Cluster::start(program, size, &flags.concat())
}

fn urls(cluster: &Cluster) -> Vec<String> {
    cluster.members().iter().map(Member::client_url).collect()
}

fn follow_flag(source: &Cluster) -> String {
    format!("--follow={}", urls(source).join(","))
}

/// Does not wait for the first snapshot.
fn start_standby(source: &Cluster, size: usize, flags: &[&str]) -> Cluster {
    let follow = follow_flag(source);
    Cluster::start(&corestone(), size, &[&QUICK_ELECTIONS[..], &[&follow], flags].concat())
}

/// Runs `corestone ctl` against a member. Returns its standard output, or else all that it printed.
fn ctl(member: &Member, words: &str) -> Result<String, String> {
    let Outcome { code, stdout, stderr } = Tool::ctl_within(member, TIMEOUT).run(words);
    if code == 0 { Ok(stdout) } else { Err(stdout + &stderr) }
}

fn ctl_json(member: &Member, words: &str) -> Value {
    serde_json::from_str(&ctl(member, &format!("{words} -w json")).unwrap()).unwrap()
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, impl ToString>, reason: &str) {
    let error = result.expect_err(reason).to_string();
    assert!(error.contains(reason), "{error}");
}

/// Waits until `ctl` fails for this reason.
#[track_caller]
fn wait_for_refusal(member: &Member, words: &str, reason: &str) {
    RETRY.until(reason, || match ctl(member, words) {
        Err(error) if error.contains(reason) => Ok(()),
        other => Err(other),
    });
}

/// Waits until a probe responds with this status and text.
#[track_caller]
fn assert_probe(url: &str, path: &str, status: u16, text: &str) {
    RETRY.until(path, || match http::try_get(url, path) {
        Ok(it) if it.status == status && it.text.contains(text) => Ok(()),
        other => Err(other),
    });
}

/// Waits until a member has compared itself with the source. A difference fails at once.
#[track_caller]
fn wait_for_equal_hash(member: &Member) {
    WAIT.until("an equal hash", || {
        let (Ok(status) | Err(status)) = ctl(member, "follow status");
        assert!(!status.contains("DIFFERENT"), "{status}");
        if status.contains("Hash: equal") { Ok(()) } else { Err(status) }
    });
}

fn revision_of(response: &DynamicMessage) -> i64 {
    number(response, "header.revision")
}

/// The revision of a linearizable read.
fn head(url: &str) -> i64 {
    revision_of(&retry_rpc(url, "KV.Range", r#"key: "none""#))
}

fn put(url: &str, key: &str, value: &str) -> i64 {
    revision_of(&retry_rpc(url, "KV.Put", &format!(r#"key: "{key}" value: "{value}""#)))
}

fn delete_prefix(url: &str, prefix: &str) {
    retry_rpc(url, "KV.DeleteRange", &format!(r#"key: "{prefix}" range_end: "{prefix}\xff""#));
}

/// Puts `hundreds` times 100 keys under `prefix`. `fields` is the rest of each request.
fn put_hundreds(url: &str, prefix: &str, hundreds: usize, fields: &str) {
    for hundred in 0..hundreds {
        let put = |at| {
            format!(r#"success {{ request_put {{ key: "{prefix}{hundred}/{at}" {fields} }} }}"#)
        };
        retry_rpc(url, "KV.Txn", &(0..100).map(put).collect::<String>());
    }
}

fn grant(url: &str, id: i64, ttl_s: i64) {
    retry_until_done(url, "Lease.LeaseGrant", &format!("ID: {id} TTL: {ttl_s}"), "already exists");
}

fn revoke(url: &str, id: i64) {
    retry_until_done(url, "Lease.LeaseRevoke", &format!("ID: {id}"), "not found");
}

fn compact(url: &str, revision: i64) {
    retry_until_done(url, "KV.Compact", &format!("revision: {revision}"), "compacted");
}

/// Retries a write until it succeeds, or is refused because an earlier attempt has.
fn retry_until_done(url: &str, name: &str, request: &str, refusal: &str) {
    RETRY.until(name, || match rpc(url, name, request) {
        Err(error) if !error.message().contains(refusal) => Err(error),
        _ => Ok(()),
    });
}

/// The value of a key, from a linearizable read.
fn get(url: &str, key: &str) -> Option<String> {
    let kvs = list(&retry_rpc(url, "KV.Range", &format!(r#"key: "{key}""#)), "kvs");
    kvs.first().map(|kv| text(kv, "value"))
}

/// The revision, and all keys with their values, revisions, versions and leases.
fn contents(url: &str) -> (i64, Vec<DynamicMessage>) {
    let all = retry_rpc(url, "KV.Range", ALL_KEYS);
    (revision_of(&all), list(&all, "kvs"))
}

/// The ID, the granted TTL and the number of keys of each lease.
fn leases(url: &str) -> Vec<(i64, i64, usize)> {
    let describe = |lease: &DynamicMessage| {
        let id = number(lease, "ID");
        let lease = retry_rpc(url, "Lease.LeaseTimeToLive", &format!("ID: {id} keys: true"));
        let keys = kit::fields::value(&lease, "keys").as_list().unwrap().len();
        (id, number(&lease, "grantedTTL"), keys)
    };
    let all = list(&retry_rpc(url, "Lease.LeaseLeases", ""), "leases");
    let mut all: Vec<_> = all.iter().map(describe).collect();
    all.sort_unstable();
    all
}

/// Asserts that each member of the standby equals a source that has stopped changing. Leases and
/// compactions are polled, so they are waited for.
fn assert_same(source: &Cluster, standby: &Cluster) {
    let hash_kv = |url: &str| {
        let hash = retry_rpc(url, "Maintenance.HashKV", "");
        (number(&hash, "compact_revision"), kit::fields::value(&hash, "hash"))
    };
    let url = source.client_url(0);
    let (expected, hash, granted) = (contents(&url), hash_kv(&url), leases(&url));
    for url in urls(standby) {
        assert!(contents(&url) == expected, "the keys of {url} differ");
        let own = RETRY.until("the same hash", || {
            Some(hash_kv(&url)).filter(|it| it.0 == hash.0).ok_or(&hash)
        });
        assert_eq!(own, hash);
        RETRY.until("the same leases", || match leases(&url) {
            own if own == granted => Ok(()),
            own => Err((own, &granted)),
        });
    }
}

/// Kills members with SIGKILL, and starts them again.
fn crash(cluster: &mut Cluster, members: &[usize]) {
    members.iter().for_each(|member| cluster.member(*member).kill());
    members.iter().for_each(|member| cluster.member(*member).spawn());
    members.iter().for_each(|member| cluster.member(*member).wait_until_ready().unwrap());
}
