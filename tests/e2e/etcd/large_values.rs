//! Tests 10 MiB values, just under `--max-request-bytes`, on every path that carries a value: each
//! protocol, watches, backups, replication, repair and snapshots.

use std::process::Command;
use std::sync::LazyLock;

use corestone_client::{Options, WatchRequest};
use kit::fields::{list, number, value};
use kit::grpc::{Client, Metadata, Method};
use kit::http::unchunked;
use kit::process::wal_frames::flip;
use kit::process::{Cluster, IoDriver, Member, Program, corestone_binary};
use kit::runtime::{block_on, with_timeout};
use prost_reflect::Value;

use crate::backup::save;
use crate::gateway::post;
use crate::restored::restore;
use crate::{TIMEOUT, WAIT};

const LIMIT: &str = "--max-request-bytes=10485760";
/// Slightly under the limit, to allow for the rest of the request.
const SIZE_BYTES: usize = (10 << 20) - 1_000;

/// A value whose pages all differ, and that starts with a searchable marker.
fn large(seed: u32) -> Vec<u8> {
    static NUMBERS: LazyLock<Vec<u8>> =
        LazyLock::new(|| (0..).take(SIZE_BYTES / 4).flat_map(u32::to_le_bytes).collect());
    let mut bytes = format!("large value {seed:04}").into_bytes();
    let (before, after) = NUMBERS.split_at(4 * seed as usize);
    bytes.extend_from_slice(after);
    bytes.extend_from_slice(before);
    bytes.truncate(SIZE_BYTES);
    bytes
}

async fn put(client: &Client, key: &str, bytes: Vec<u8>) -> Result<i64, tonic::Status> {
    let method = Method::named("KV.Put");
    let mut request = method.request(&format!("key: {key:?}"));
    request.set_field_by_name("value", Value::Bytes(bytes.into()));
    Ok(number(&client.call(&method, request, &Metadata::new()).await?, "header.revision"))
}

async fn get(client: &Client, key: &str) -> Vec<u8> {
    let response = client.rpc("KV.Range", &format!("key: {key:?}")).await.unwrap();
    value(&list(&response, "kvs")[0], "value").as_bytes().unwrap().to_vec()
}

/// gRPC, watches, the gateway, the binary protocol, a restart, and a backup that is restored.
pub fn check(program: &Program) {
    let mut member = Member::start(program, &[LIMIT]);
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("backup.db");
    let text = b"abc".repeat(SIZE_BYTES / 3);
    block_on(async {
        let client = Client::connect(&member.client_url()).await;
        let mut watch = client.open(&Method::named("Watch.Watch"), &Metadata::new());
        watch.send(r#"create_request { key: "a" prev_kv: true }"#).await;
        with_timeout(watch.receive()).await.unwrap().unwrap();
        put(&client, "a", large(1)).await.unwrap();
        let first = with_timeout(watch.receive()).await.unwrap().unwrap();
        assert!(value(&list(&first, "events")[0], "kv.value").as_bytes().unwrap() == &large(1));
        let refused = put(&client, "a", vec![0; (10 << 20) + 1]).await.unwrap_err();
        assert_eq!(refused.message(), "etcdserver: request is too large");

        let field = format!(r#""value":"{}""#, "YWJj".repeat(SIZE_BYTES / 3));
        let response = post(&member, "kv/put", "", &format!(r#"{{"key":"YQ==",{field}}}"#));
        assert!(response.contains(" 200 OK"), "{response}");
        let second = with_timeout(watch.receive()).await.unwrap().unwrap();
        let event = &list(&second, "events")[0];
        assert!(value(event, "kv.value").as_bytes().unwrap() == &text);
        assert!(value(event, "prev_kv.value").as_bytes().unwrap() == &large(1));
        let response = post(&member, "kv/range", "", r#"{"key":"YQ=="}"#);
        assert!(unchunked(response.split_once("\r\n\r\n").unwrap().1).contains(&field));
        if let Program::Corestone(_) = program {
            check_binary_protocol(&member).await;
        }
        std::fs::write(&file, save(&client, &Metadata::new()).await).unwrap();
    });
    member.kill();
    member.restart();
    // Restore without the flag, which limits requests and not stored values.
    let restored = restore(&Program::Corestone(IoDriver::Auto), &file, &[]);
    for member in [member, restored] {
        let found =
            block_on(async { get(&Client::connect(&member.client_url()).await, "a").await });
        assert!(found == text);
    }
}

async fn check_binary_protocol(member: &Member) {
    let (host, port) = member.binary_address();
    let options = Options { request_timeout: TIMEOUT, ..Options::new([format!("{host}:{port}")]) };
    let client = corestone_client::Client::connect_with(options).await.unwrap();
    let mut watch = client.watch(WatchRequest::key("b")).await.unwrap();
    client.put("b", large(3)).await.unwrap();
    assert!(client.get("b").await.unwrap().kvs.iter().next().unwrap().value == large(3));
    let message = with_timeout(watch.next()).await.unwrap().unwrap();
    assert!(message.events.iter().next().unwrap().kv.value == large(3));
}

/// Replication through every member, the repair of a value's pages, and a snapshot for a new member.
pub fn check_cluster() {
    const VALUES: u32 = 3;
    let flags = [LIMIT, "--election-timeout=2500", "--strict-reconfig-check=false"];
    let mut cluster = Cluster::start(&Program::Corestone(IoDriver::Auto), 3, &flags);
    let check_values = |url: &str| {
        block_on(async {
            let client = Client::connect(url).await;
            for seed in 0..VALUES {
                assert!(get(&client, &format!("k{seed}")).await == large(seed));
            }
        });
    };
    for seed in 0..VALUES {
        block_on(async {
            let client = Client::connect(&cluster.client_url(seed as usize)).await;
            put(&client, &format!("k{seed}"), large(seed)).await.unwrap();
        });
    }
    (0..3).for_each(|number| check_values(&cluster.client_url(number)));

    let directories: Vec<_> = cluster.members().iter().map(Member::data_directory).collect();
    for directory in &directories {
        let mut inspect = Command::new(corestone_binary());
        inspect.args(["inspect", "meta"]).arg(directory);
        // Wait for two checkpoints with the values, so that WAL replay does not rewrite them.
        let with_values = format!("entries {VALUES}, weight {VALUES}");
        let mut checkpoints = || {
            let report = String::from_utf8(inspect.output().unwrap().stdout).unwrap();
            report.lines().filter(|line| line.ends_with(&with_values)).count()
        };
        WAIT.until("an idle member makes checkpoints", || 2 <= checkpoints());
    }
    cluster.member(0).terminate();
    let path = directories[0].join("default.pages");
    let pages = std::fs::read(&path).unwrap();
    let page = pages.chunks(4096).position(|page| page.starts_with(b"large value 0001")).unwrap();
    flip(&path, (page * 4096 + SIZE_BYTES / 2) as u64);
    cluster.member(0).restart();
    wait_for_repair(&cluster.members()[0]);
    check_values(&cluster.client_url(0));

    let candidate = cluster.candidate();
    block_on(async {
        let client = Client::connect(&cluster.client_url(1)).await;
        let add = format!("peerURLs: {:?}", candidate.peer_url());
        client.rpc("Cluster.MemberAdd", &add).await.unwrap();
    });
    let joined = cluster.join(&[0, 1, 2], candidate);
    cluster.member(joined).wait_until_ready().unwrap();
    assert!(cluster.members()[joined].log().wait_for("installed", TIMEOUT).is_some());
    check_values(&cluster.client_url(joined));
}

fn wait_for_repair(member: &Member) {
    let line = member.log().wait_for("repaired", TIMEOUT);
    assert!(line.is_some(), "{}", member.log().tail(20));
}
