//! Tests that leases and watches used through followers survive a leader change.

use std::time::{Duration, Instant};

use kit::fields::{is_set, list, number, text};
use kit::grpc::{Client, Method, Stream};
use kit::runtime::{block_on, new_runtime, with_timeout};

use crate::load::{Load, verify};
use crate::query::{assert_same_hash, leader, retry_rpc, without};
use crate::{TIMEOUT, run_exclusively, three_members};

const ALL: [usize; 3] = [0, 1, 2];
const TTL_S: u64 = 3;
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// How late a lease may expire. A new leader restarts the TTL and checks for expiry twice per
/// second.
const EXPIRY_SLACK: Duration = Duration::from_secs(4);

/// A lease is kept alive through a follower for three TTLs, during which the leader is killed. Once
/// the keep-alives stop, it must expire, but not before its TTL.
#[test]
fn a_lease_is_kept_through_a_follower_across_a_change_of_the_leader() {
    let _guard = run_exclusively();
    let mut cluster = three_members();
    let old = leader(&cluster, &ALL);
    let others = without(&ALL, old);
    let [url, other_url] = [cluster.client_url(others[0]), cluster.client_url(others[1])];
    retry_rpc(&other_url, "Lease.LeaseGrant", &format!("ID: 77 TTL: {TTL_S}"));
    retry_rpc(&url, "KV.Put", r#"key: "leased" value: "1" lease: 77"#);
    let last_kept = block_on(async {
        let client = Client::lazy(&url);
        let mut stream = client.open(&Method::named("Lease.LeaseKeepAlive"), &Vec::new());
        let begin = Instant::now();
        let mut last_kept = begin;
        let mut is_killed = false;
        while begin.elapsed() < 3 * Duration::from_secs(TTL_S) {
            let sent = Instant::now();
            stream.send("ID: 77").await;
            let response = with_timeout(stream.receive()).await.unwrap().unwrap();
            assert_eq!(number(&response, "TTL"), i64::try_from(TTL_S).unwrap(), "{response:?}");
            last_kept = sent;
            if !is_killed {
                cluster.member(old).kill();
                is_killed = true;
            }
            tokio::time::sleep(KEEP_ALIVE_INTERVAL).await;
        }
        last_kept
    });
    let left = retry_rpc(&other_url, "Lease.LeaseTimeToLive", "ID: 77 keys: true");
    assert!((1..=i64::try_from(TTL_S).unwrap()).contains(&number(&left, "TTL")), "{left:?}");
    let count = |url: &str| number(&retry_rpc(url, "KV.Range", r#"key: "leased""#), "count");
    while count(&url) != 0 {
        assert!(last_kept.elapsed() < Duration::from_secs(TTL_S) + EXPIRY_SLACK, "never expires");
        std::thread::sleep(Duration::from_millis(20));
    }
    let lived = last_kept.elapsed();
    println!("a lease of {TTL_S} s went {lived:?} after its last keep-alive");
    assert!(Duration::from_secs(TTL_S) <= lived, "expired {lived:?} after a keep-alive");
    let left = retry_rpc(&other_url, "Lease.LeaseTimeToLive", "ID: 77");
    assert_eq!(number(&left, "TTL"), -1);
    cluster.member(old).restart();
    assert_same_hash(&cluster, &ALL);
}

/// Watches on the followers see every event once and in order while the leader is killed and
/// restarted.
#[test]
fn watches_on_followers_miss_nothing_when_the_leader_is_killed() {
    let _guard = run_exclusively();
    let mut cluster = three_members();
    let urls: Vec<String> = ALL.iter().map(|&member| cluster.client_url(member)).collect();
    let load = Load::start(&urls, Vec::new());
    load.wait_for_new(50);
    let old = leader(&cluster, &ALL);
    let others = without(&ALL, old);
    let runtime = new_runtime();
    let mut watches: Vec<Stream> = runtime.block_on(async {
        let mut watches = Vec::new();
        for &member in &others {
            let mut watch = Client::lazy(&urls[member]).open(&watch_method(), &Vec::new());
            watch.send(EVERYTHING).await;
            let created = with_timeout(watch.receive()).await.unwrap().unwrap();
            assert!(is_set(&created, "created"), "{created:?}");
            watches.push(watch);
        }
        watches
    });
    cluster.member(old).kill();
    load.wait_for_new(200);
    cluster.member(old).restart();
    // Keep writing while the old leader catches up.
    load.wait_for_new(100);
    let records = load.stop();
    let last = retry_rpc(&urls[old], "KV.Put", r#"key: "all/end" value: "end""#);
    let last = number(&last, "header.revision");
    for (watch, member) in watches.iter_mut().zip(&others) {
        let seen = runtime.block_on(until(watch, last));
        for record in &records {
            let key = format!("all/{}/", record.writer);
            let numbers: Vec<&String> = seen
                .iter()
                .filter(|(put, _)| put.starts_with(&key))
                .map(|(_, value)| value)
                .collect();
            let expected: Vec<String> =
                (1..=record.acknowledged).map(|number| number.to_string()).collect();
            assert!(numbers.iter().copied().eq(&expected), "member {member}: {numbers:?}");
        }
    }
    verify(&cluster, &ALL, &records);
    assert_same_hash(&cluster, &ALL);
}

/// Returns the key and value of each event up to revision `last`.
async fn until(watch: &mut Stream, last: i64) -> Vec<(String, String)> {
    let mut seen = Vec::new();
    let mut newest = 0;
    while newest < last {
        let message = with_timeout(watch.receive()).await.unwrap().unwrap();
        for event in &list(&message, "events") {
            // Each writer transaction puts exactly one watched key, so revisions strictly increase.
            let revision = number(event, "kv.mod_revision");
            assert!(newest < revision, "revision {revision} after {newest}");
            newest = revision;
            seen.push((text(event, "kv.key"), text(event, "kv.value")));
        }
    }
    seen
}

fn watch_method() -> Method {
    Method::named("Watch.Watch")
}

const EVERYTHING: &str = r#"create_request { key: "all/" range_end: "all0" start_revision: 1 }"#;

const _: () = assert!(EXPIRY_SLACK.as_secs() < TIMEOUT.as_secs());
