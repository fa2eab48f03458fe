//! Tests of the client against a fake server on loopback: batching, reconnects, retries, watch
//! resumption, flow control and authentication.

// Test helpers may panic, like the tests themselves.
#![allow(clippy::unwrap_used)]

#[allow(dead_code, reason = "shared with the tests of the sharded client")]
mod fake;

#[path = "client/coordination.rs"]
mod coordination;

use std::sync::Arc;
use std::time::Duration;

use api::wire::Condition;
use corestone_client::{
    Answer, Client, Compare, Completion, Credentials, Error, LeaseState, Options, Pipeline,
    PutRequest, RangeRequest, Request, ShardedClient, SubmitError, Txn, WatchRequest, prefix_end,
};
use fake::FakeServer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

fn options(servers: &[&FakeServer]) -> Options {
    Options {
        request_timeout: Duration::from_secs(20),
        ..Options::new(servers.iter().map(|server| server.address.clone()))
    }
}

async fn client(server: &FakeServer) -> Client {
    Client::connect_with(options(&[server])).await.unwrap()
}

#[tokio::test]
async fn every_call_gets_its_response_type() {
    let server = FakeServer::start(5).await;
    let client = client(&server).await;
    let put = client.put("a/1", "one").await.unwrap();
    assert_eq!(put.header.revision, 2);
    assert_eq!((put.header.cluster_id, put.header.member_id, put.header.raft_term), (44, 5, 7));
    client.put("a/2", "two").await.unwrap();
    let got = client.get("a/1").await.unwrap();
    assert_eq!(got.kvs.first().unwrap().value, b"one");
    let end = prefix_end(b"a/");
    let range = RangeRequest { key: b"a/", range_end: &end, ..RangeRequest::default() };
    assert_eq!(client.range(range).await.unwrap().kvs.len(), 2);
    assert_eq!(client.delete("a/1").await.unwrap().deleted, 3);
    let txn = Txn::new().when(Compare::version("a").equal(0)).then_put("a", "b");
    assert!(!client.txn(&txn).await.unwrap().succeeded);
    assert!(client.txn(&Txn::new().then_get("a")).await.unwrap().succeeded);
    assert_eq!(client.compact(2).await.unwrap().header.revision, 3);
    client.compact_physical(2).await.unwrap();

    let lease = client.lease_grant(30).await.unwrap();
    assert_eq!((lease.id, lease.ttl_s), (1000, 30));
    assert_eq!(client.lease_grant_with(9, 31).await.unwrap().id, 9);
    assert_eq!(client.lease_keep_alive(9).await.unwrap().ttl_s, 31);
    assert_eq!(client.lease_time_to_live(9).await.unwrap().ttl_s, 31);
    assert_eq!(client.lease_keys(9).await.unwrap().keys, [b"attached"]);
    assert_eq!(client.leases().await.unwrap().body, [9, 1000]);
    client.lease_revoke(9).await.unwrap();
    let gone = client.lease_revoke(9).await.unwrap_err();
    let message = "etcdserver: requested lease not found".to_owned();
    assert_eq!(gone, Error::Status { code: 5, message });
    assert!(!gone.is_outcome_unknown());
    assert_eq!(client.status().await.unwrap().version, "9.9.9");
    let stopped = client.put("fail", "").await.unwrap_err();
    assert!(stopped.is_outcome_unknown());
}

#[tokio::test]
async fn concurrent_calls_are_batched_and_match_out_of_order_responses() {
    let server = FakeServer::start(5).await;
    let client = client(&server).await;
    for slot in 0..100 {
        let text = slot.to_string();
        server.change(|state| state.put(text.as_bytes(), text.as_bytes()));
    }
    server.change(|state| state.reverse = true);
    let calls: Vec<_> = (0..100)
        .map(|slot: i32| {
            let client = client.clone();
            tokio::spawn(async move {
                let key = slot.to_string();
                let response = client.get(&key).await.unwrap();
                assert_eq!(response.kvs.first().unwrap().value, key.as_bytes());
            })
        })
        .collect();
    for call in calls {
        call.await.unwrap();
    }
    let (batch_max, requests) = server.inspect(|state| (state.batch_max, state.requests));
    assert_eq!(requests, 100);
    assert!(50 <= batch_max, "100 calls at once came in pieces of at most {batch_max}");
}

#[tokio::test]
async fn a_cut_connection_fails_writes_and_repeats_reads() {
    let server = FakeServer::start(5).await;
    let client = client(&server).await;
    client.put("k", "v").await.unwrap();
    server.change(|state| state.hold = true);
    let writer = client.clone();
    let write = tokio::spawn(async move { writer.put("k", "w").await });
    let reader = client.clone();
    let read = tokio::spawn(async move { reader.get("k").await });
    server.until(|state| state.requests == 3).await;
    server.change(|state| {
        state.hold = false;
        state.cuts += 1;
    });
    let lost = write.await.unwrap().unwrap_err();
    assert_eq!(lost, Error::Disconnected);
    assert!(lost.is_outcome_unknown());
    // The write did take effect, although the client could not know that.
    assert_eq!(read.await.unwrap().unwrap().kvs.first().unwrap().value, b"w");
    assert_eq!(server.inspect(|state| state.connections), 2);
}

#[tokio::test]
async fn a_watch_resumes_after_reconnects_without_gaps_or_duplicates() {
    let server = Arc::new(FakeServer::start(5).await);
    let client = client(&server).await;
    server.change(|state| state.put(b"k/before", b""));
    let mut watch = client.watch(WatchRequest::prefix("k/")).await.unwrap();
    let mut other = client.watch(WatchRequest::key("other")).await.unwrap();
    let first = watch.header().revision + 1;
    assert_eq!(first, 3);
    let writer = Arc::clone(&server);
    let writing = tokio::spawn(async move {
        for step in 0..300 {
            writer.change(|state| {
                let key = if step % 3 == 0 { format!("x/{step}") } else { format!("k/{step}") };
                state.put(key.as_bytes(), step.to_string().as_bytes());
                if step % 25 == 24 {
                    state.cuts += 1;
                }
            });
            tokio::task::yield_now().await;
            if step % 50 == 49 {
                // Wait for the client to reconnect before cutting again.
                let cuts = (step + 1) / 50;
                writer.until(|state| cuts < state.connections).await;
            }
        }
    });
    let mut revisions = Vec::new();
    while revisions.len() < 200 {
        let message = watch.next().await.unwrap().unwrap();
        for event in message.events.iter() {
            assert!(event.kv.key.starts_with(b"k/"));
            revisions.push(event.kv.mod_revision);
        }
    }
    writing.await.unwrap();
    let expected: Vec<i64> =
        (0..300).filter(|step| step % 3 != 0).map(|step| first + step).collect();
    assert_eq!(revisions, expected);
    assert!(7 <= server.inspect(|state| state.connections));

    server.change(|state| state.put(b"other", b"now"));
    let message = other.next().await.unwrap().unwrap();
    assert_eq!(message.events.iter().next().unwrap().kv.value, b"now");
    watch.request_progress();
    let progress = watch.next().await.unwrap().unwrap();
    assert!(progress.is_progress());
    assert_eq!(progress.revision, server.inspect(|state| state.revision()));
}

#[tokio::test]
async fn a_watch_ends_with_the_reason() {
    let server = FakeServer::start(5).await;
    let client = client(&server).await;
    server.change(|state| {
        for _ in 0..10 {
            state.put(b"k", b"v");
        }
        state.compact_revision = 5;
    });
    let refused = client.watch(WatchRequest::key("refused")).await.err().unwrap();
    assert_eq!(refused, Error::WatchCanceled { reason: "refused".to_owned() });
    let mut compacted = client.watch(WatchRequest::key("k").from_revision(2)).await.unwrap();
    let error = compacted.next().await.unwrap().unwrap_err();
    assert_eq!(error, Error::Compacted { compact_revision: 5 });
    assert!(compacted.next().await.is_none());
    let mut works = client.watch(WatchRequest::key("k").from_revision(5)).await.unwrap();
    let message = works.next().await.unwrap().unwrap();
    assert_eq!(message.events.iter().next().unwrap().kv.mod_revision, 5);
}

#[tokio::test]
async fn a_slow_watcher_is_sent_no_more_than_its_window() {
    let server = FakeServer::start(5).await;
    let window = 4096;
    let options = Options { watch_window_bytes: window, ..options(&[&server]) };
    let client = Client::connect_with(options).await.unwrap();
    let mut watch = client.watch(WatchRequest::key("k")).await.unwrap();
    for _ in 0..200 {
        server.change(|state| state.put(b"k", &[7; 100]));
    }
    server.until(|state| 0 < state.no_credit).await;
    // After a reconnect, the events already queued count against the new connection's window.
    server.change(|state| state.cuts += 1);
    client.get("k").await.unwrap();
    let mut revisions = Vec::new();
    while revisions.len() < 200 {
        let message = watch.next().await.unwrap().unwrap();
        revisions.extend(message.events.iter().map(|event| event.kv.mod_revision));
    }
    let expected: Vec<i64> = (2..202).collect();
    assert_eq!(revisions, expected);
}

#[tokio::test]
async fn a_dropped_watch_is_canceled_at_the_server() {
    let server = FakeServer::start(5).await;
    let client = client(&server).await;
    let watch = client.watch(WatchRequest::key("k")).await.unwrap();
    drop(watch);
    let seen = server.inspect(|state| state.requests);
    assert_eq!(seen, 1);
    server.until(|state| state.requests == 2).await;
}

#[tokio::test]
async fn garbage_from_the_server_causes_a_reconnect() {
    let server = FakeServer::start(5).await;
    let client = client(&server).await;
    server.change(|state| state.garbage = Some(vec![0xab; 100]));
    // The client either sees the garbage before this read or retries the read.
    assert!(client.get("k").await.is_ok());
    server.until(|state| state.connections == 2).await;
    assert!(client.get("k").await.is_ok());
}

#[tokio::test]
async fn after_go_away_new_calls_use_another_server_and_old_ones_finish() {
    let (first, second) = (FakeServer::start(1).await, FakeServer::start(2).await);
    let client = options(&[&first, &second]).in_order().connect().await.unwrap();
    assert_eq!(client.put("k", "v").await.unwrap().header.member_id, 1);
    first.change(|state| state.hold = true);
    let writer = client.clone();
    let write = tokio::spawn(async move { writer.put("k", "w").await });
    first.until(|state| state.requests == 2).await;
    first.change(|state| state.going_away = true);
    second.until(|state| state.connections == 1).await;
    // The new connection serves calls while the old one still has a response outstanding.
    assert_eq!(client.put("k", "x").await.unwrap().header.member_id, 2);
    first.change(|state| state.hold = false);
    assert_eq!(write.await.unwrap().unwrap().header.member_id, 1);
}

#[tokio::test]
async fn a_hint_moves_calls_and_watches() {
    let (first, second) = (FakeServer::start(1).await, FakeServer::start(2).await);
    let client = client(&first).await;
    let mut watch = client.watch(WatchRequest::key("k")).await.unwrap();
    second.change(|state| state.put(b"k", b"on the second"));
    first.change(|state| state.hint = Some(second.address.clone()));
    second.until(|state| state.requests == 1).await;
    assert_eq!(client.put("l", "w").await.unwrap().header.member_id, 2);
    // The watch was waiting for revision 2 on the first server and resumes there on the second.
    let message = watch.next().await.unwrap().unwrap();
    assert_eq!(message.events.iter().next().unwrap().kv.value, b"on the second");
    assert_eq!(first.inspect(|state| state.connections), 1);
}

#[tokio::test]
async fn the_client_leaves_a_server_that_stops_responding() {
    let (first, second) = (FakeServer::start(1).await, FakeServer::start(2).await);
    // The first server is reached through a relay that can drop its responses.
    let options = Options {
        keep_alive_interval: Duration::from_millis(50),
        keep_alive_timeout: Duration::from_millis(200),
        ..options(&[&first, &second])
    };
    let relay = Relay::start(&first.address).await;
    let options =
        Options { endpoints: vec![relay.address.clone(), second.address.clone()], ..options };
    let client = options.in_order().connect().await.unwrap();
    assert_eq!(client.put("k", "v").await.unwrap().header.member_id, 1);
    relay.silence();
    let lost = client.put("k", "w").await.unwrap_err();
    assert_eq!(lost, Error::Disconnected);
    assert_eq!(client.put("k", "w").await.unwrap().header.member_id, 2);
}

#[tokio::test]
async fn the_end_of_a_long_election_moves_no_client() {
    let (first, second) = (FakeServer::start(1).await, FakeServer::start(2).await);
    first.change(|state| state.condition = Some(Condition::Serving));
    let client = options(&[&first, &second]).in_order().connect().await.unwrap();
    first.change(|state| state.condition = Some(Condition::NoLeader));
    // The election ends between the first member's last report and the greeting of the second.
    second.until(|state| state.connections == 1).await;
    let probes = first.change(|state| {
        state.condition = Some(Condition::Serving);
        state.probes
    });
    let probed = first.until(|state| probes + 2 <= state.probes);
    tokio::time::timeout(Duration::from_secs(20), probed).await.expect("the client stays");
    assert_eq!(client.put("k", "v").await.unwrap().header.member_id, 1);
}

#[tokio::test]
async fn handles_and_futures_can_be_shared_between_threads() {
    fn check<T: Send + Sync>(_: T) {}
    let server = FakeServer::start(5).await;
    let (client, txn) = (client(&server).await, Txn::new());
    check((Client::connect(["a"]), client.put("k", "v"), client.get("k"), client.txn(&txn)));
    check((client.lease_grant(1), client.lease_keep_alive(1), client.keep_lease(1, 1).changed()));
    check(client.keyspace_create("k", Default::default()));
    check(async { client.watch(WatchRequest::key("k")).await.unwrap().next().await });
    check(async { client.session(1).await?.lock("k").await?.release().await });
    check(async {
        let sharded = ShardedClient::connect(options(&[]).into()).await?;
        sharded.watch(WatchRequest::key("k")).await?.next().await;
        sharded.lease_keep_alive(sharded.lease_grant(1).await?.id).await
    });
    check(async {
        let sharded = ShardedClient::connect(options(&[]).into()).await?;
        let fenced = sharded.fenced(&sharded.session(1).await?.lock("k").await?);
        check((fenced.raise(), fenced.range(Default::default()), fenced.list(Default::default())));
        check((fenced.delete("k"), fenced.txn(&txn), fenced.extended_txn(&Default::default())));
        check((sharded.add("k", 1), sharded.append("k", ""), sharded.remove_fences("")));
        sharded.put_with_ttl_if_absent("k", "v", 1).await
    });
}

/// A TCP proxy for one connection that can be made to drop all responses.
struct Relay {
    address: String,
    silent: Arc<std::sync::atomic::AtomicBool>,
}

impl Relay {
    async fn start(target: &str) -> Relay {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let silent = Arc::new(std::sync::atomic::AtomicBool::new(false));
        let (target, quiet) = (target.to_owned(), Arc::clone(&silent));
        tokio::spawn(async move {
            use tokio::io::{AsyncReadExt, AsyncWriteExt};
            let (mut near, _) = listener.accept().await.unwrap();
            let mut far = tokio::net::TcpStream::connect(&target).await.unwrap();
            let (mut up, mut down) = ([0; 4096], [0; 4096]);
            loop {
                tokio::select! {
                    size = near.read(&mut up) => match size {
                        Ok(size @ 1..) => far.write_all(&up[..size]).await.unwrap(),
                        _ => return,
                    },
                    size = far.read(&mut down) => {
                        let size = size.unwrap();
                        if !quiet.load(std::sync::atomic::Ordering::SeqCst) {
                            near.write_all(&down[..size]).await.unwrap();
                        }
                    }
                }
            }
        });
        Relay { address, silent }
    }

    fn silence(&self) {
        self.silent.store(true, std::sync::atomic::Ordering::SeqCst);
    }
}

#[tokio::test]
async fn deadlines_hold_with_and_without_a_connection() {
    let server = FakeServer::start(5).await;
    let short = Duration::from_millis(50);
    let options = Options { request_timeout: short, ..options(&[&server]) };
    let client = Client::connect_with(options).await.unwrap();
    server.change(|state| state.hold = true);
    assert_eq!(client.put("k", "v").await.unwrap_err(), Error::Timeout);

    let closed = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = closed.local_addr().unwrap().to_string();
    drop(closed);
    let refused = Client::connect([address.clone()]).await.err().unwrap();
    assert!(matches!(refused, Error::Unreachable { .. }), "{refused:?}");
    let options = Options { request_timeout: short, ..Options::new([address]) };
    let lazy = Client::lazy(options).unwrap();
    let error = lazy.put("k", "v").await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");
    assert!(!error.is_outcome_unknown());
    let invalid = Client::connect(["https://127.0.0.1:1"]).await.err().unwrap();
    assert!(matches!(invalid, Error::InvalidEndpoint { .. }));
}

fn options_of_ann(server: &FakeServer, password: &str) -> Options {
    let credentials = Credentials { name: "ann".to_owned(), password: password.to_owned() };
    Options { credentials: Some(credentials), ..options(&[server]) }
}

const WRONG_PASSWORD: &str = "etcdserver: authentication failed, invalid user ID or password";

fn refusal(code: u32, message: &str) -> Error {
    Error::Status { code, message: message.to_owned() }
}

#[tokio::test]
async fn each_connection_authenticates_once() {
    let server = FakeServer::start(5).await;
    server.change(|state| state.password = Some("pw".to_owned()));
    let anonymous = client(&server).await;
    let error = anonymous.put("k", "v").await.unwrap_err();
    assert_eq!(error, refusal(3, "etcdserver: user name is empty"));
    let ann = Client::connect_with(options_of_ann(&server, "pw")).await.unwrap();
    let mut watch = ann.watch(WatchRequest::prefix("k")).await.unwrap();
    ann.put("k1", "v").await.unwrap();
    assert_eq!(server.inspect(|state| state.logins), 1);
    server.change(|state| state.cuts += 1);
    while ann.put("k2", "v").await.is_err() {}
    assert_eq!(server.inspect(|state| state.logins), 2);
    for key in [b"k1", b"k2"] {
        let message = watch.next().await.unwrap().unwrap();
        assert_eq!(message.events.iter().next().unwrap().kv.key, key);
    }
}

#[tokio::test]
async fn a_wrong_password_fails_calls_at_once_and_is_tried_once_for_each() {
    let server = FakeServer::start(5).await;
    server.change(|state| state.password = Some("pw".to_owned()));
    let wrong = Error::LoginRefused { message: WRONG_PASSWORD.to_owned() };
    let failure = Client::connect_with(options_of_ann(&server, "guess")).await.err();
    assert_eq!(failure.as_ref(), Some(&wrong));
    let logins = server.inspect(|state| state.logins);
    let ann = Client::lazy(options_of_ann(&server, "guess")).unwrap();
    for _ in 0..3 {
        assert_eq!(ann.put("k", "v").await.unwrap_err(), wrong);
    }
    assert_eq!(ann.watch(WatchRequest::key("k")).await.err(), Some(wrong.clone()));
    let tried = server.inspect(|state| state.logins) - logins;
    assert!((4..=5).contains(&tried), "{tried}");
    // Concurrent callers must all fail promptly too.
    let callers: Vec<_> = (0..4)
        .map(|_| {
            let (ann, wrong) = (ann.clone(), wrong.clone());
            tokio::spawn(async move {
                for _ in 0..5 {
                    assert_eq!(ann.put("k", "v").await.unwrap_err(), wrong);
                }
            })
        })
        .collect();
    for caller in callers {
        caller.await.unwrap();
    }
    server.change(|state| state.password = Some("guess".to_owned()));
    ann.put("k", "v").await.unwrap();
}

#[tokio::test]
async fn the_client_authenticates_again_when_authentication_is_enabled_later() {
    let server = FakeServer::start(5).await;
    let ann = Client::connect_with(options_of_ann(&server, "pw")).await.unwrap();
    ann.put("k", "v").await.unwrap();
    server.change(|state| state.password = Some("pw".to_owned()));
    ann.put("k", "v").await.unwrap();
    let late = Client::connect_with(options_of_ann(&server, "new")).await;
    assert!(late.is_err());
    server.change(|state| state.password = None);
    let late = Client::connect_with(options_of_ann(&server, "new")).await.unwrap();
    server.change(|state| state.password = Some("new".to_owned()));
    let mut watch = late.watch(WatchRequest::key("k")).await.unwrap();
    late.put("k", "2").await.unwrap();
    assert!(watch.next().await.unwrap().is_ok());
    let gone = ann.put("k", "v").await.unwrap_err();
    assert_eq!(gone, Error::LoginRefused { message: WRONG_PASSWORD.to_owned() });
}

#[tokio::test]
async fn requests_in_flight_are_bounded() {
    let server = FakeServer::start(5).await;
    let options = Options { requests_in_flight_max: 10, ..options(&[&server]) };
    let client = Client::connect_with(options).await.unwrap();
    server.change(|state| state.hold = true);
    let calls: Vec<_> = (0..50)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move { client.put("k", "v").await })
        })
        .collect();
    server.until(|state| state.requests == 10).await;
    for call in &calls[..5] {
        // An abandoned call keeps its permit until the server responds.
        call.abort();
    }
    server.change(|state| {
        assert_eq!(state.requests, 10);
        state.hold = false;
    });
    for call in calls.into_iter().skip(5) {
        call.await.unwrap().unwrap();
    }
    assert_eq!(server.inspect(|state| state.requests), 50);
}

#[tokio::test]
async fn a_request_too_large_for_the_server_is_refused_locally() {
    let server = FakeServer::start(5).await;
    let client = client(&server).await;
    let error = client.put("k", vec![0; 3 << 20]).await.unwrap_err();
    let message = "etcdserver: request is too large".to_owned();
    assert_eq!(error, Error::Status { code: 3, message });
    client.put("k", vec![0; 1 << 20]).await.unwrap();
}

#[tokio::test]
async fn a_kept_lease_is_renewed_until_it_is_gone() {
    let server = FakeServer::start(5).await;
    let client = client(&server).await;
    let lease = client.lease_grant(1).await.unwrap();
    let mut keeper = client.keep_lease(lease.id, lease.ttl_s);
    for _ in 0..2 {
        assert_eq!(keeper.changed().await, Some(LeaseState::Alive { ttl_s: 1 }));
    }
    server.change(|state| state.leases.clear());
    let mut states = Vec::new();
    while let Some(state) = keeper.changed().await {
        states.push(state);
    }
    assert_eq!(states.last(), Some(&LeaseState::Expired));
}

#[tokio::test]
async fn a_pipeline_returns_every_token_once() {
    let server = FakeServer::start(5).await;
    server.change(|state| state.reverse = true);
    let mut pipeline = Pipeline::connect(&server.address).await.unwrap();
    let count = 20_000;
    let mut seen = vec![false; count];
    let (mut submitted, mut completed, mut revision_max) = (0, 0, 0);
    while completed < count {
        while submitted < count {
            let put = PutRequest { key: b"k", value: b"v", ..PutRequest::default() };
            match pipeline.submit(&Request::Put(put), submitted as u64) {
                Ok(()) => submitted += 1,
                Err(error) => {
                    assert_eq!(error, SubmitError::Full);
                    break;
                }
            }
        }
        completed += pipeline
            .drive(&mut |completion| {
                assert!(completion.is_ok());
                assert!(!std::mem::replace(&mut seen[completion.token as usize], true));
                let (header, response) = completion.answer().unwrap();
                assert!(matches!(response, Answer::Put(_)));
                revision_max = header.revision.max(revision_max);
            })
            .await
            .unwrap();
    }
    assert!(seen.iter().all(|seen| *seen));
    assert_eq!(revision_max, count as i64 + 1);
    assert_eq!(pipeline.in_flight(), 0);

    pipeline.submit(&Request::LeaseRevoke { id: 1 }, 7).unwrap();
    let mut failed = None;
    let driven =
        pipeline.drive(&mut |completion| failed = Some(completion.answer().unwrap_err())).await;
    assert_eq!(driven, Ok(1));
    assert!(matches!(failed, Some(Error::Status { code: 5, .. })));

    server.change(|state| state.hold = true);
    pipeline.submit(&Request::Status, 8).unwrap();
    let cut = async {
        server.until(|state| state.requests == count + 2).await;
        server.change(|state| state.cuts += 1);
    };
    let mut nothing = |_: Completion<'_>| panic!("no response is expected");
    let (_, lost) = tokio::join!(cut, pipeline.drive(&mut nothing));
    assert_eq!(lost, Err(Error::Disconnected));
}

/// Starts a server that sends `response` to every client, and returns its address.
async fn server_of_another_protocol(response: Vec<u8>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        loop {
            let (mut socket, _) = listener.accept().await.unwrap();
            socket.write_all(&response).await.unwrap();
            let _ = socket.read_to_end(&mut Vec::new()).await;
        }
    });
    address
}

#[tokio::test]
async fn a_member_before_the_oldest_release_is_named_and_passed_over() {
    let (old, current) = (FakeServer::start(1).await, FakeServer::start(2).await);
    old.change(|state| state.is_too_old = true);
    let patient = Options { request_timeout: Duration::from_secs(3600), ..options(&[&old]) };
    let client = Client::lazy(patient).unwrap();
    let failed = tokio::time::timeout(Duration::from_secs(60), client.put("k", "v")).await.unwrap();
    for error in [failed.err(), corestone_client::Pipeline::connect(&old.address).await.err()] {
        let Some(Error::Unreachable { reason }) = error else { panic!("{error:?}") };
        assert!(
            reason.starts_with(&old.address) && reason.contains("upgrade the member"),
            "{reason}"
        );
    }
    let client = options(&[&old, &current]).in_order().connect().await.unwrap();
    assert_eq!(client.put("k", "v").await.unwrap().header.member_id, 2);
    assert_eq!(old.inspect(|state| state.requests), 0);
}

#[tokio::test]
async fn the_wrong_port_fails_at_once_unless_another_endpoint_works() {
    let refusal = api::status::Status::fixed(api::status::Code::FailedPrecondition, "a peer port");
    let server = FakeServer::start(5).await;
    for (response, expected) in [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec(), "own client URL"),
        (vec![0, 0, 0, 4, 0, 0, 0, 0, 0], "own client URL"),
        (vec![21, 3, 3, 0, 2, 2, 50], "requires TLS"),
        (api::wire::refusal(&refusal), "a peer port"),
    ] {
        let wrong = server_of_another_protocol(response).await;
        let patient = Options { request_timeout: Duration::from_secs(3600), ..options(&[]) };
        let endpoints = vec![wrong.clone()];
        let client = Client::lazy(Options { endpoints, ..patient.clone() }).unwrap();
        let failed = tokio::time::timeout(Duration::from_secs(60), client.get("a")).await.unwrap();
        let Err(Error::Unreachable { reason }) = failed else { panic!("{failed:?}") };
        assert!(reason.starts_with(&wrong) && reason.contains(expected), "{reason}");

        let endpoints = vec![wrong, String::new(), format!(" {}", server.address)];
        Options { endpoints, ..patient }.in_order().lazy().unwrap().get("a").await.unwrap();
    }
}
