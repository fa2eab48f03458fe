//! Tests that a watch of a quiet key keeps its place when a member or the Rust client moves it.

use corestone_client::{Client, Options, WatchRequest};
use kit::fields::{is_set, list, number, text};
use kit::grpc::{self, Method, Stream};
use kit::process::{Cluster, Member};
use kit::runtime::block_on_within;
use kit::tool::{Tool, binary_endpoint};

use crate::query::ctl;
use crate::{TIMEOUT, corestone, run_in_pairs, three_members_on_tmpfs};

/// Returns the revision at which it has compacted.
fn write_and_compact(ctl: &Tool) -> i64 {
    let [_, _, last] = [(); 3].map(|()| ctl.ok("put other value -w json"));
    let last: serde_json::Value = serde_json::from_str(&last).unwrap();
    ctl.ok(&format!("compaction {}", last["header"]["revision"]));
    last["header"]["revision"].as_i64().unwrap()
}

async fn watch(client: &grpc::Client, token: Option<&str>, requests: &[&str]) -> Stream {
    watch_with(client, token.map(|token| ("token", token)), requests).await
}

async fn watch_with(
    client: &grpc::Client,
    header: Option<(&str, &str)>,
    requests: &[&str],
) -> Stream {
    let metadata = Vec::from_iter(header.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let mut stream = client.open(&Method::named("Watch.Watch"), &metadata);
    for request in requests {
        stream.send(&format!("create_request {{ {request} }}")).await;
        assert!(is_set(&stream.receive().await.unwrap().unwrap(), "created"));
    }
    stream
}

/// The ID and the revision of each further message, and the text of the status after them.
async fn rest_of(mut stream: Stream) -> (Vec<(i64, i64)>, String) {
    let mut messages = Vec::new();
    loop {
        match stream.receive().await.unwrap() {
            Ok(it) => messages.push((number(&it, "watch_id"), number(&it, "header.revision"))),
            Err(status) => {
                assert_eq!(status.code(), tonic::Code::Unavailable);
                return (messages, status.message().to_owned());
            }
        }
    }
}

#[test]
fn a_stream_that_the_member_ends_gets_the_positions_of_its_begun_watches() {
    let _guard = run_in_pairs();
    let mut member = Member::start(&corestone(), &["--bcrypt-cost=4"]);
    for words in [
        "user add root:x",
        "user grant-role root root",
        "user add ann:x",
        "role add r",
        "role grant-permission r read a",
        "role grant-permission r read b",
        "user grant-role ann r",
        "auth enable",
    ] {
        ctl(&member).ok(words);
    }
    let root = ctl(&member).with("--user=root:x");
    block_on_within(2 * TIMEOUT, async {
        let client = grpc::Client::connect(&member.client_url()).await;
        let login = client.rpc("Auth.Authenticate", r#"name: "ann" password: "x""#).await;
        let token = text(&login.unwrap(), "token");
        let [a, b, future] = [r#"key: "a""#, r#"key: "b""#, r#"key: "a" start_revision: 99"#];
        let revoked = watch(&client, Some(&token), &[a, future, a]).await;
        let mut mixed = watch(&client, Some(&token), &[a, b]).await;
        let revision = write_and_compact(&root);

        root.ok("role revoke-permission r a");
        let (positions, error) = rest_of(revoked).await;
        assert_eq!(positions, [(0, revision), (2, revision)]);
        assert!(error.contains("permission denied"), "{error}");
        let canceled = mixed.receive().await.unwrap().unwrap();
        assert!(text(&canceled, "cancel_reason").contains("permission denied"));
        let line = member.log().wait_for("ended watches", TIMEOUT).unwrap();
        assert!(line.contains(r#""watches":4,"user-name":"ann""#), "{line}");

        let stop = tokio::task::spawn_blocking(move || member.terminate());
        assert_eq!(rest_of(mixed).await.0, [(1, revision)]);
        stop.await.unwrap();
    });
}

#[test]
fn a_stop_sends_a_position_only_to_a_watch_that_has_asked_for_progress_or_needs_it() {
    let _guard = run_in_pairs();
    let mut member = Member::start(&corestone(), &[]);
    let ctl = ctl(&member);
    block_on_within(2 * TIMEOUT, async {
        let client = grpc::Client::connect(&member.client_url()).await;
        for key in ["old", "other", "recent", "other", "other"] {
            ctl.ok(&format!("put {key} value"));
        }
        // Both read history up to revision 6. Their clients would resume them at revisions 3 and 5.
        let mut old = watch(&client, None, &[r#"key: "old" start_revision: 1"#]).await;
        let mut recent = watch(&client, None, &[r#"key: "recent" start_revision: 1"#]).await;
        for stream in [&mut old, &mut recent] {
            assert_eq!(list(&stream.receive().await.unwrap().unwrap(), "events").len(), 1);
        }
        let (plain, periodic) = (r#"key: "a""#, r#"key: "a" progress_notify: true"#);
        let mixed = watch(&client, None, &[plain, periodic, r#"key: "a" start_revision: 5"#]).await;
        let mut asking = watch(&client, None, &[plain]).await;
        asking.send("progress_request {}").await;
        assert_eq!(number(&asking.receive().await.unwrap().unwrap(), "watch_id"), -1);
        ctl.ok("compaction 5");

        let stop = tokio::task::spawn_blocking(move || member.terminate());
        assert_eq!(rest_of(old).await.0, [(0, 6)]);
        assert_eq!(rest_of(recent).await.0, []);
        assert_eq!(rest_of(mixed).await.0, [(1, 6)]);
        assert_eq!(rest_of(asking).await.0, [(0, 6)]);
        stop.await.unwrap();
    });
}

#[test]
fn a_quiet_watch_keeps_its_place_when_the_others_compact_while_its_member_is_stalled() {
    let _guard = run_in_pairs();
    let folder = tempfile::TempDir::new().unwrap();
    let hang_file = folder.path().join("hang");
    let mut cluster = Cluster::unstarted(&corestone(), 3, &[]);
    cluster.member(0).add_flag(&format!("--test-wal-hang-file={}", hang_file.display()));
    cluster.bootstrap().unwrap();
    crate::disks::move_leader(&cluster, 1);
    let put = async |client: &grpc::Client| {
        number(&client.rpc("KV.Put", r#"key: "other""#).await.unwrap(), "header.revision")
    };
    block_on_within(4 * TIMEOUT, async {
        let stalled = grpc::Client::connect(&cluster.client_url(0)).await;
        let leader = grpc::Client::connect(&cluster.client_url(1)).await;
        let quiet = watch_with(&stalled, Some(("hasleader", "true")), &[r#"key: "quiet""#]).await;
        let [_, _, applied] = [put(&stalled).await, put(&stalled).await, put(&stalled).await];
        std::fs::write(&hang_file, "").unwrap();
        // A follower applies some hundreds of entries beyond the end of its own WAL.
        for _ in 0..1_100 {
            put(&leader).await;
        }
        leader.rpc("KV.Compact", &format!("revision: {applied}")).await.unwrap();

        let (positions, error) = rest_of(quiet).await;
        assert!(error.contains("behind"), "{error}");
        let [(0, position)] = positions[..] else { panic!("{positions:?}") };
        let old = stalled.rpc("KV.Range", r#"key: "other" revision: 1 serializable: true"#).await;
        assert!(old.is_ok(), "the stalled member has applied the compaction");
        let request = format!(r#"key: "quiet" start_revision: {}"#, position + 1);
        let mut resumed = watch(&leader, None, &[&request]).await;
        leader.rpc("KV.Put", r#"key: "quiet""#).await.unwrap();
        assert_eq!(list(&resumed.receive().await.unwrap().unwrap(), "events").len(), 1);
    });
}

#[test]
fn the_clients_quiet_watch_survives_a_move_a_stop_and_a_crash_after_compactions() {
    let _guard = run_in_pairs();
    let mut cluster = three_members_on_tmpfs();
    let endpoints = Vec::from_iter(cluster.members().iter().map(binary_endpoint));
    let ctl = Tool::ctl_at(&endpoints.join(","));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let options = Options { request_timeout: TIMEOUT, ..Options::new(&endpoints[..1]) };
    let client = runtime.block_on(Client::connect_with(options.clone())).unwrap();
    let mut watch = runtime.block_on(client.watch(WatchRequest::key("quiet"))).unwrap();
    for (step, at) in [("move", 0), ("stop", 1), ("crash", 2)] {
        if step == "crash" {
            // The refresh before this move finds no new revision, as at a member that is cut off.
            client.set_endpoints(&endpoints[at..]).unwrap();
            runtime.block_on(client.get("other")).unwrap();
        }
        write_and_compact(&ctl);
        // The watch's member has then applied the writes.
        runtime.block_on(client.get("other")).unwrap();
        let member = cluster.member(at);
        match step {
            "move" => client.set_endpoints(&endpoints[1..2]).unwrap(),
            "stop" => drop(member.terminate()),
            _ => {
                // Two periods of the refresh show nothing.
                let next = async {
                    tokio::time::timeout(5 * options.keep_alive_interval, watch.next()).await
                };
                assert!(runtime.block_on(next).is_err());
                member.kill();
            }
        }
        if !member.is_running() {
            member.restart();
        }
        runtime.block_on(async {
            if step == "crash" {
                // The watch is created again with the connection, and gets progress without a write.
                client.get("other").await.unwrap();
                let _later = client.watch(WatchRequest::key("later")).await.unwrap();
                watch.request_progress();
                let notice = tokio::time::timeout(TIMEOUT, watch.next()).await.unwrap();
                assert!(notice.unwrap().expect(step).events.is_empty());
            }
            client.put("quiet", step).await.unwrap();
            let message = loop {
                let next = tokio::time::timeout(TIMEOUT, watch.next()).await.unwrap();
                // A request that overlaps a refresh yields a second notice.
                match next.unwrap().expect(step) {
                    notice if step == "crash" && notice.events.is_empty() => {}
                    message => break message,
                }
            };
            assert_eq!(message.events.iter().next().unwrap().kv.value, step.as_bytes());
        });
    }
}
