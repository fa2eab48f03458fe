//! Tests what a standby's clients see before and after its promotion: reads, refusals, watches and
//! leases.

use std::collections::BTreeSet;
use std::sync::mpsc;

use kit::fields::{is_set, list, number, text};
use kit::grpc::{Client, Metadata, Method};
use kit::random::for_this_run;
use kit::runtime::{block_on, with_timeout};
use prost_reflect::DynamicMessage;

use super::writes::Writes;
use super::{
    ALL_KEYS, READ_ONLY, assert_probe, assert_refused, ctl, delete_prefix, for_each_source, get,
    grant, head, leases, put, put_hundreds, start_source, start_standby, urls,
};
use crate::query::{RETRY, leader, metric_or_zero, retry_rpc, rpc};
use crate::run_exclusively;

const LAST_KEY: &str = "last";

#[test]
fn reads_see_the_sources_last_write_and_writes_are_refused() {
    let _guard = run_exclusively();
    for_each_source(|program| {
        let mut source = start_source(program, 1);
        let standby = start_standby(&source, 1, &["--cores=2"]);
        let (url, member) = (standby.client_url(0), &standby.members()[0]);
        grant(&source.client_url(0), 9, 900);
        head(&url);
        for round in 0..10 {
            put(&source.client_url(0), "k", &format!("grpc {round}"));
            assert_eq!(get(&url, "k").unwrap(), format!("grpc {round}"));
            put(&source.client_url(0), "k", &format!("ctl {round}"));
            assert_eq!(ctl(member, "get k").unwrap(), format!("k\nctl {round}\n"));
        }
        for (name, request) in [
            ("KV.Put", r#"key: "k""#),
            ("KV.DeleteRange", r#"key: "k""#),
            ("KV.Txn", r#"success { request_put { key: "k" } }"#),
            ("KV.Compact", "revision: 5"),
            ("Lease.LeaseGrant", "TTL: 60"),
            ("Lease.LeaseRevoke", "ID: 9"),
            ("Lease.LeaseKeepAlive", "ID: 9"),
            ("Auth.RoleAdd", r#"name: "r""#),
            ("Lock.Lock", r#"name: "l" lease: 9"#),
        ] {
            assert_refused(rpc(&url, name, request), READ_ONLY);
        }
        for words in ["put k v", "del k", "lease keep-alive --once 9", "keyspace create other"] {
            assert_refused(ctl(member, words), READ_ONLY);
        }
        assert_eq!((head(&url), metric_or_zero(&url, "corestone_is_standby")), (21, 1));
        assert_probe(&url, "/readyz?verbose", 200, "[+]standby ok");

        source.member(0).kill();
        let reason = "use a serializable read";
        assert_refused(rpc(&url, "KV.Range", r#"key: "k""#), reason);
        assert_refused(rpc(&url, "KV.Txn", r#"success { request_range { key: "k" } }"#), reason);
        assert_refused(rpc(&url, "Election.Leader", r#"name: "e""#), reason);
        assert_refused(ctl(member, "get k"), reason);
        assert_eq!(ctl(member, "get k --consistency=s").unwrap(), "k\nctl 9\n");
        assert_refused(ctl(member, "follow status"), "cannot read the source");
        assert_probe(&url, "/health", 503, "STANDBY:this standby cannot confirm");
        assert_probe(&url, "/readyz", 503, "[-]standby failed");
        for path in [
            "/livez",
            "/readyz?exclude=standby",
            "/health?exclude=standby",
            "/health?serializable=true",
        ] {
            assert_probe(&url, path, 200, "");
        }
        source.member(0).restart();
        assert_probe(&url, "/health", 200, "");
        put(&source.client_url(0), "k", "back");
        assert_eq!(get(&url, "k").unwrap(), "back");
    });
}

/// Watches all keys from revision `first` on, and returns the events before that of [`LAST_KEY`].
fn watch(url: &str, first: i64, created: &mpsc::Sender<()>) -> Vec<DynamicMessage> {
    block_on(async {
        let mut stream = Client::lazy(url).open(&Method::named("Watch.Watch"), &Metadata::new());
        let create =
            format!("create_request {{ {ALL_KEYS} start_revision: {first} prev_kv: true }}");
        stream.send(&create).await;
        let mut events = Vec::new();
        loop {
            let response = with_timeout(stream.receive()).await.unwrap().unwrap();
            assert!(!is_set(&response, "canceled"), "{response}");
            if is_set(&response, "created") {
                created.send(()).unwrap();
            }
            for event in list(&response, "events") {
                if text(&event, "kv.key") == LAST_KEY {
                    return events;
                }
                events.push(event);
            }
        }
    })
}

#[test]
fn a_watch_sees_every_event_once_and_continues_through_the_promotion() {
    let _guard = run_exclusively();
    for_each_source(|program| {
        let source = start_source(program, 1);
        let standby = start_standby(&source, 3, &[]);
        let url = source.client_url(0);
        let first = urls(&standby).iter().map(|url| head(url)).max().unwrap() + 1;
        let (created, creations) = mpsc::channel();
        let start_watch = |url: String| {
            let created = created.clone();
            let thread = std::thread::spawn(move || watch(&url, first, &created));
            creations.recv_timeout(crate::TIMEOUT).unwrap();
            thread
        };
        let watches: Vec<_> = urls(&standby).into_iter().map(start_watch).collect();
        let writes = Writes::start(urls(&source), for_this_run("standby"));
        put_hundreds(&url, "many/", 6, "");
        delete_prefix(&url, "many/");
        writes.advance(50);
        writes.stop();
        let revision = put(&url, "before", "");

        let follower = (leader(&standby, &[0, 1, 2]) + 1) % 3;
        ctl(&standby.members()[follower], "follow promote --fence=false").unwrap();
        for url in [standby.client_url(follower), url.clone()] {
            assert_eq!(put(&url, "before", "after"), revision + 1);
            put(&url, LAST_KEY, "");
        }
        let expected = watch(&url, first, &created);
        let many = expected.iter().filter(|event| text(event, "kv.key").starts_with("many/"));
        assert_eq!(many.count(), 2 * 600);
        let revisions = expected.iter().map(|event| number(event, "kv.mod_revision"));
        assert!(BTreeSet::from_iter(revisions).into_iter().eq(first..=revision + 1));
        for watch in watches {
            assert!(watch.join().unwrap() == expected, "the events differ");
        }
    });
}

#[test]
fn leases_expire_only_after_the_promotion() {
    let _guard = run_exclusively();
    for_each_source(|program| {
        let mut source = start_source(program, 1);
        let standby = start_standby(&source, 1, &[]);
        let (url, source_url) = (standby.client_url(0), source.client_url(0));
        head(&url);
        // A clock that shows when the lease would have expired.
        let clock = start_source(&crate::corestone(), 1);
        grant(&source_url, 8, 900);
        grant(&source_url, 7, 2);
        retry_rpc(&source_url, "KV.Put", r#"key: "held" lease: 7"#);
        RETRY.until("the leases are copied", || {
            retry_rpc(&source_url, "Lease.LeaseKeepAlive", "ID: 7");
            Some(leases(&url)).filter(|it| *it == [(7, 2, 1), (8, 900, 0)]).ok_or("other leases")
        });
        source.member(0).kill();
        grant(&clock.client_url(0), 1, 3);
        RETRY.until("a lease expires", || leases(&clock.client_url(0)).is_empty());
        assert_eq!(leases(&url), [(7, 2, 1), (8, 900, 0)]);

        ctl(&standby.members()[0], "follow promote --force").unwrap();
        assert_eq!(number(&retry_rpc(&url, "Lease.LeaseKeepAlive", "ID: 8"), "TTL"), 900);
        RETRY.until("the key expires", || get(&url, "held").map_or(Ok(()), Err));
        assert_eq!(leases(&url), [(8, 900, 0)]);
    });
}
