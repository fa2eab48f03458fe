//! Tests a single member's quota, lease expiry, lock timeouts and watch progress notifications, and
//! what survives a restart.
//!
//! These tests depend on restarts, signals, elapsed time or large data, so they cannot be written
//! as scripts of requests and recorded responses (see `script`).

use std::time::{Duration, Instant};

use kit::fields::{is_set, list, number, text};
use kit::grpc::{Client, Method};
use kit::process::{Member, Program};
use kit::runtime::{block_on, with_timeout};
use tonic::Code;

use crate::WAIT;
use crate::load::created;

/// Keys, revisions, leases and the compaction revision survive both SIGKILL and SIGTERM.
pub fn restart(program: &Program) {
    let mut member = Member::start(program, &[]);
    let before = block_on(async {
        let client = Client::connect(&member.client_url()).await;
        client.rpc("Lease.LeaseGrant", "ID: 77 TTL: 600").await.unwrap();
        for index in 0..KEYS {
            let put = format!(r#"key: "k{index:03}" value: "{index}" lease: 77"#);
            client.rpc("KV.Put", &put).await.unwrap();
        }
        client.rpc("KV.DeleteRange", r#"key: "k000" range_end: "k005""#).await.unwrap();
        client.rpc("KV.Compact", "revision: 20").await.unwrap();
        client.rpc("KV.Range", EVERYTHING).await.unwrap()
    });
    for is_killed in [true, false] {
        if is_killed {
            member.kill();
        } else {
            member.terminate();
        }
        member.restart();
        block_on(async {
            let client = Client::connect(&member.client_url()).await;
            let after = client.rpc("KV.Range", EVERYTHING).await.unwrap();
            assert_eq!(list(&before, "kvs"), list(&after, "kvs"));
            let revision = number(&before, "header.revision");
            assert_eq!(revision, number(&after, "header.revision"));
            let lease = client.rpc("Lease.LeaseTimeToLive", "ID: 77 keys: true").await.unwrap();
            assert_eq!(number(&lease, "grantedTTL"), 600);
            assert!(590 <= number(&lease, "TTL"), "{lease:?}");
            let old = client.rpc("KV.Range", r#"key: "k010" revision: 19"#).await.unwrap_err();
            assert_eq!(old.message(), "etcdserver: mvcc: required revision has been compacted");
            // History from the compacted revision on can still be watched.
            let mut watch = created(&client, r#"key: "k" range_end: "l" start_revision: 20"#).await;
            let message = with_timeout(watch.receive()).await.unwrap().unwrap();
            let events = list(&message, "events");
            assert_eq!(number(&events[0], "kv.mod_revision"), 20);
        });
    }
}

/// A lock request without a lease gets a 60-second lease that is not kept alive.
pub fn lock_without_lease(program: &Program) {
    let member = Member::start(program, &[]);
    block_on(async {
        let client = Client::connect(&member.client_url()).await;
        let locked = client.rpc("Lock.Lock", r#"name: "l""#).await.unwrap();
        let leases = client.rpc("Lease.LeaseLeases", "").await.unwrap();
        let id = number(&list(&leases, "leases")[0], "ID");
        assert_eq!(text(&locked, "key"), format!("l/{id:x}"));
        let lease = client.rpc("Lease.LeaseTimeToLive", &format!("ID: {id} keys: true")).await;
        let lease = lease.unwrap();
        assert_eq!(number(&lease, "grantedTTL"), 60);
        client.rpc("Lease.LeaseRevoke", &format!("ID: {id}")).await.unwrap();
        let left = client.rpc("KV.Range", EVERYTHING).await.unwrap();
        assert!(list(&left, "kvs").is_empty(), "{left:?}");
    });
}

/// A lock request that times out deletes its key.
pub fn lock_timeout(program: &Program) {
    let member = Member::start(program, &[]);
    block_on(async {
        let client = Client::connect(&member.client_url()).await;
        for id in [1, 2] {
            client.rpc("Lease.LeaseGrant", &format!("ID: {id} TTL: 100")).await.unwrap();
        }
        client.rpc("Lock.Lock", r#"name: "l" lease: 1"#).await.unwrap();
        let mut watch = created(&client, r#"key: "l/2""#).await;
        let method = Method::named("Lock.Lock");
        let timeout = vec![("grpc-timeout".to_owned(), "300m".to_owned())];
        let request = method.request(r#"name: "l" lease: 2"#);
        // The error depends on whether the client or the server notices the deadline first.
        client.call(&method, request, &timeout).await.unwrap_err();
        let mut is_there = Vec::new();
        while is_there.len() < 2 {
            let seen = with_timeout(watch.receive()).await.unwrap().unwrap();
            let events = list(&seen, "events");
            is_there.extend(events.iter().map(|event| 0 < number(event, "kv.version")));
        }
        assert_eq!(is_there, [true, false]);
    });
}

/// A store over its quota raises an alarm and refuses writes that add data, until space is freed
/// and the alarm is cleared.
pub fn quota(program: &Program) {
    let member = Member::start(program, &["--quota-backend-bytes=16777216"]);
    block_on(async {
        let client = Client::connect(&member.client_url()).await;
        let value = "x".repeat(500_000);
        let mut refused = None;
        for index in 0..QUOTA_PUTS_MAX {
            let put = format!(r#"key: "k{:02}" value: "{value}""#, index % 20);
            if let Err(status) = client.rpc("KV.Put", &put).await {
                refused = Some(status);
                break;
            }
        }
        let refused = refused.expect("a 16 MiB quota refuses 100 MB");
        assert_eq!(refused.code(), Code::ResourceExhausted);
        assert_eq!(refused.message(), "etcdserver: mvcc: database space exceeded");
        // corestone starts refusing writes before the alarm has been committed.
        let alarms = async || {
            let response = client.rpc("Maintenance.Alarm", "").await.unwrap();
            Some(list(&response, "alarms").len()).filter(|count| 0 < *count)
        };
        assert_eq!(WAIT.until_async("the alarm", alarms).await, 1);
        let status = client.rpc("Maintenance.Status", "").await.unwrap();
        assert_eq!(number(&status, "dbSizeQuota"), 16_777_216);
        let revision = number(&status, "header.revision");
        // Small writes and lease grants are refused too.
        for (call, request) in [
            ("KV.Put", r#"key: "a" value: "1""#),
            ("KV.Txn", r#"success { request_put { key: "a" } }"#),
            ("Lease.LeaseGrant", "TTL: 10"),
        ] {
            let refused = client.rpc(call, request).await.unwrap_err();
            assert_eq!(refused.message(), "etcdserver: mvcc: database space exceeded", "{call}");
        }
        // Requests that free space succeed. etcd's alarm stays until it is cleared, and corestone's may have ended.
        client.rpc("KV.DeleteRange", r#"key: "k" range_end: "l""#).await.unwrap();
        client
            .rpc("KV.Compact", &format!("revision: {} physical: true", revision + 1))
            .await
            .unwrap();
        client.rpc("Maintenance.Defragment", "").await.unwrap();
        let member_id = kit::fields::id(&status, "header.member_id");
        let clear = format!("action: DEACTIVATE memberID: {member_id} alarm: NOSPACE");
        client.rpc("Maintenance.Alarm", &clear).await.unwrap();
        client.rpc("KV.Put", r#"key: "a" value: "1""#).await.unwrap();
    });
}

/// Keep-alives extend a lease beyond its TTL, and it expires no sooner than one TTL after the last
/// one.
pub fn keep_alive(program: &Program) {
    let member = Member::start(program, &[]);
    block_on(async {
        let client = Client::connect(&member.client_url()).await;
        client.rpc("Lease.LeaseGrant", "ID: 5 TTL: 2").await.unwrap();
        client.rpc("KV.Put", r#"key: "a" lease: 5"#).await.unwrap();
        let mut watch = created(&client, r#"key: "a""#).await;
        let mut keeper = client.open(&Method::named("Lease.LeaseKeepAlive"), &Vec::new());
        let granted = Instant::now();
        let mut renewed = Instant::now();
        while granted.elapsed() < Duration::from_secs(4) {
            renewed = Instant::now();
            keeper.send("ID: 5").await;
            let response = with_timeout(keeper.receive()).await.unwrap().unwrap();
            assert_eq!(number(&response, "TTL"), 2);
            let pause = tokio::time::timeout(Duration::from_millis(500), watch.receive()).await;
            assert!(pause.is_err(), "the lease expired while it was kept alive");
        }
        let message = with_timeout(watch.receive()).await.unwrap().unwrap();
        assert_eq!(list(&message, "events").len(), 1);
        assert!(Duration::from_secs(2) <= renewed.elapsed(), "{:?}", renewed.elapsed());
    });
}

/// An idle watch with `progress_notify` receives the store's revision at the configured interval.
pub fn progress_notifications(program: &Program) {
    let member = Member::start(program, &["--watch-progress-notify-interval=200ms"]);
    block_on(async {
        let client = Client::connect(&member.client_url()).await;
        let mut watch = created(&client, r#"key: "a" progress_notify: true"#).await;
        for expected in [2, 3] {
            client.rpc("KV.Put", r#"key: "another" value: "1""#).await.unwrap();
            let mut revision = 0;
            while revision < expected {
                let notification = with_timeout(watch.receive()).await.unwrap().unwrap();
                assert_eq!(number(&notification, "watch_id"), 0);
                assert!(
                    list(&notification, "events").is_empty() && !is_set(&notification, "created")
                );
                assert!(
                    revision <= number(&notification, "header.revision"),
                    "the revision decreased"
                );
                revision = number(&notification, "header.revision");
            }
            assert_eq!(revision, expected);
        }
    });
}

/// Pending requests and open streams survive SIGSTOP and SIGCONT.
pub fn pause(program: &Program) {
    let member = Member::start(program, &[]);
    block_on(async {
        let client = Client::connect(&member.client_url()).await;
        let mut watch = created(&client, r#"key: "a""#).await;
        member.pause();
        let put = client.rpc("KV.Put", r#"key: "a" value: "1""#);
        let mut put = std::pin::pin!(put);
        let early = tokio::time::timeout(Duration::from_millis(300), put.as_mut()).await;
        assert!(early.is_err(), "a paused process responded");
        member.resume();
        with_timeout(put).await.unwrap();
        let message = with_timeout(watch.receive()).await.unwrap().unwrap();
        assert_eq!(text(&list(&message, "events")[0], "kv.value"), "1");
    });
}

/// A message over the gRPC size limit is refused, and the connection stays usable.
pub fn oversized(program: &Program) {
    let member = Member::start(program, &[]);
    block_on(async {
        let client = Client::connect(&member.client_url()).await;
        let value = "x".repeat(2 << 20);
        let refused = client.rpc("KV.Put", &format!(r#"key: "a" value: "{value}""#)).await;
        let refused = refused.unwrap_err();
        assert_eq!(refused.code(), Code::ResourceExhausted, "{refused:?}");
        assert!(
            refused.message().contains("received message larger than max (2097160 vs. 2097152)"),
            "{refused:?}"
        );
        let response = client.rpc("KV.Range", r#"key: "a""#).await.unwrap();
        assert_eq!(number(&response, "header.revision"), 1);
    });
}

const EVERYTHING: &str = r#"key: "\000" range_end: "\000""#;
const KEYS: usize = 30;
const QUOTA_PUTS_MAX: usize = 200;

/// A learner has no vote, so a single member still writes after adding one that never starts.
pub fn absent_learner(program: &Program) {
    let (member, absent) = (Member::start(program, &[]), Member::unstarted(program, &[]));
    block_on(async {
        let client = Client::connect(&member.client_url()).await;
        let request = format!("peerURLs: {:?} isLearner: true", absent.peer_url());
        let added = client.rpc("Cluster.MemberAdd", &request).await.unwrap();
        assert!(kit::fields::is_set(&added, "member.isLearner"));
        client.rpc("KV.Put", r#"key: "a""#).await.unwrap();
    });
}
