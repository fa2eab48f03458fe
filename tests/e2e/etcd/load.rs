//! Tests watches and leases at volume: a slow reader, many watches on a stream, many keys on a
//! lease, and a revision too large for one message.
//!
//! A watch must deliver each event once and in revision order, and may split a revision across
//! responses only if the client allowed fragments.

use kit::fields::{is_set, list, number, text, value};
use kit::grpc::{Client, Method, Stream};
use kit::process::{Member, Program};
use kit::runtime::{block_on, with_timeout};

/// `LeaseTimeToLive` returns all of a lease's keys in one response, however many there are.
pub fn many_keys_of_a_lease(program: &Program) {
    let member = Member::start(program, &[]);
    block_on(async {
        let client = Client::connect(&member.client_url()).await;
        client.rpc("Lease.LeaseGrant", "ID: 7 TTL: 1000").await.unwrap();
        for batch in 0..LEASE_KEYS / BATCH {
            let put = |index| {
                let key = format!("{:064}", batch * BATCH + index);
                format!(r#"success {{ request_put {{ key: "{key}" lease: 7 }} }}"#)
            };
            let puts: Vec<String> = (0..BATCH).map(put).collect();
            client.rpc("KV.Txn", &puts.join(" ")).await.unwrap();
        }
        let lease = client.rpc("Lease.LeaseTimeToLive", "ID: 7 keys: true").await.unwrap();
        assert_eq!(value(&lease, "keys").as_list().unwrap().len(), LEASE_KEYS);
    });
}

/// Thousands of small events reach a reader that takes its first one after the last was written.
pub fn slow_reader(program: &Program) {
    let member = Member::start(program, &[]);
    block_on(async {
        let client = Client::connect(&member.client_url()).await;
        let mut watch = created(&client, r#"key: "k" range_end: "l""#).await;
        let method = Method::named("KV.Txn");
        for batch in 0..EVENTS / BATCH {
            let ops: Vec<String> = (0..BATCH)
                .map(|index| {
                    let number = batch * BATCH + index;
                    format!(
                        r#"success {{ request_put {{ key: "k{number:06}" value: "{number}" }} }}"#
                    )
                })
                .collect();
            let request = method.request(&ops.join(" "));
            client.call(&method, request, &Vec::new()).await.unwrap();
        }
        let mut seen = 0;
        let mut newest = 0;
        while seen < EVENTS {
            let message = with_timeout(watch.receive()).await.unwrap().unwrap();
            let events = list(&message, "events");
            let revision = number(events.first().unwrap(), "kv.mod_revision");
            assert!(newest < revision, "revision {revision} came again or was split");
            for event in &events {
                assert_eq!(text(event, "kv.value"), seen.to_string());
                newest = number(event, "kv.mod_revision");
                seen += 1;
            }
            assert!(newest <= number(&message, "header.revision"), "a header behind its events");
        }
    });
}

/// A revision that is too large for one message is fragmented if the watch allows it, and otherwise
/// sent as one message. Every fragment but the last has the `fragment` flag.
pub fn fragments(program: &Program) {
    let member = Member::start(program, &[]);
    block_on(async {
        let client = Client::connect(&member.client_url()).await;
        let range = r#"key: "big" range_end: "bih""#;
        let value = "x".repeat(BIG_VALUE_BYTES);
        for index in 0..BIG_VALUES {
            let put = format!(r#"key: "big{index}" value: "{value}""#);
            client.rpc("KV.Put", &put).await.unwrap();
        }
        // Each event carries the value that was deleted, all of one revision.
        let live = format!("{range} prev_kv: true fragment: true");
        let mut watch = created(&client, &live).await;
        let deleted = client.rpc("KV.DeleteRange", range).await.unwrap();
        let revision = number(&deleted, "header.revision");
        assert!(1 < deletions(&mut watch).await);
        for allowed in [true, false] {
            let past = format!("{live} fragment: {allowed} start_revision: {revision}");
            let past = past.replacen(" fragment: true", "", 1);
            let mut watch = created(&client, &past).await;
            assert_eq!(allowed, 1 < deletions(&mut watch).await);
        }
    });
}

/// Receives the deletions of one revision, and returns the number of messages that carried them.
async fn deletions(watch: &mut Stream) -> usize {
    let mut seen = 0;
    let mut pieces = 0;
    while seen < BIG_VALUES {
        let message = with_timeout(watch.receive()).await.unwrap().unwrap();
        for event in list(&message, "events") {
            assert_eq!(text(&event, "kv.key"), format!("big{seen}"));
            assert_eq!(text(&event, "prev_kv.value").len(), BIG_VALUE_BYTES);
            seen += 1;
        }
        pieces += 1;
        assert_eq!(is_set(&message, "fragment"), seen < BIG_VALUES);
    }
    pieces
}

/// Each of hundreds of watches on one stream receives only the events of its own key.
pub fn many_watches(program: &Program) {
    let member = Member::start(program, &[]);
    block_on(async {
        let client = Client::connect(&member.client_url()).await;
        let mut watch = client.open(&Method::named("Watch.Watch"), &Vec::new());
        for index in 0..WATCHES {
            watch.send(&format!(r#"create_request {{ key: "k{index:03}" }}"#)).await;
            let created = with_timeout(watch.receive()).await.unwrap().unwrap();
            assert_eq!(number(&created, "watch_id"), index);
        }
        for index in (0..WATCHES).rev() {
            client.rpc("KV.Put", &format!(r#"key: "k{index:03}" value: "1""#)).await.unwrap();
            let message = with_timeout(watch.receive()).await.unwrap().unwrap();
            assert_eq!(number(&message, "watch_id"), index);
            assert_eq!(list(&message, "events").len(), 1);
        }
    });
}

/// Opens a stream with one watch and waits until the watch is created.
pub async fn created(client: &Client, request: &str) -> Stream {
    let mut watch = client.open(&Method::named("Watch.Watch"), &Vec::new());
    watch.send(&format!("create_request {{ {request} }}")).await;
    let created = with_timeout(watch.receive()).await.unwrap().unwrap();
    assert!(is_set(&created, "created") && !is_set(&created, "canceled"), "{created:?}");
    watch
}

const EVENTS: usize = 6_400;
/// The number of events per revision.
const BATCH: usize = 8;
const LEASE_KEYS: usize = 5_600;
const WATCHES: i64 = 300;
const BIG_VALUES: usize = 6;
const BIG_VALUE_BYTES: usize = 900_000;
