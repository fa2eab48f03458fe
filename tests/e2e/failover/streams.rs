//! Streamed ranges through the Rust client.

use api::wire::FEATURE_STREAMS;
use corestone_client::{Client, Error, Options, RangeRequest, RangeStream};
use kit::tool::{Tool, binary_endpoint};

use crate::support::{
    connect, connect_sharded, create, enable_auth, member_of, options, patient, run, start,
    unstarted, until, user, without_feature,
};
use crate::trio::Trio;

/// They take 12 MB, which is three times a stream's window.
const KEYS: u8 = 120;

fn all() -> RangeRequest<'static> {
    RangeRequest { key: b"{key}", range_end: b"{key}z", ..RangeRequest::default() }
}

async fn fill(client: &Client) {
    for number in 0..KEYS {
        client.put(format!("{{key}}{number:03}"), vec![number; 100_000]).await.unwrap();
    }
}

async fn read_all(mut stream: RangeStream) -> Result<(), Error> {
    let (mut numbers, mut count) = (Vec::new(), 0);
    while let Some(part) = stream.next().await {
        let part = part?.body;
        numbers.extend(part.kvs.iter().map(|kv| kv.value[99_999]));
        count = part.count;
    }
    assert_eq!((numbers, count), ((0..KEYS).collect(), KEYS.into()));
    Ok(())
}

#[test]
fn a_stream_exceeds_the_response_memory_and_ends_with_its_permission_or_member() {
    run(async {
        let member = start(&["--response-memory-bytes=8388608"]);
        let options = patient([binary_endpoint(&member)]);
        let client = connect(options.clone()).await;
        fill(&client).await;
        assert!(matches!(client.range(all()).await, Err(Error::Status { code: 8, .. })));
        let mut streams = Vec::new();
        for _ in 0..2 {
            streams.push(client.range_stream(all()).await.unwrap());
        }
        client.put("{key}999", "later").await.unwrap();
        let revision = client.delete("{key}999").await.unwrap().header.revision;
        client.compact(revision).await.unwrap();
        read_all(streams.remove(0)).await.unwrap();

        enable_auth(&Tool::ctl(&member));
        assert!(matches!(read_all(streams.remove(0)).await, Err(Error::Status { .. })));
        let root = connect(Options { credentials: user("root"), ..options }).await;
        let stream = root.range_stream(all()).await.unwrap();
        drop(member);
        assert_eq!(read_all(stream).await, Err(Error::Disconnected));
    });
}

#[test]
fn a_shard_streams_until_its_keyspace_is_dropped() {
    run(async {
        let member = start(&["--cores=2"]);
        create(&member, "jobs", 2).await;
        let options = patient([binary_endpoint(&member)]);
        let shard = connect_sharded(options.clone(), "jobs").await;
        fill(&shard).await;
        read_all(shard.range_stream(all()).await.unwrap()).await.unwrap();
        let stream = shard.range_stream(all()).await.unwrap();
        connect(options).await.keyspace_drop("jobs").await.unwrap();
        until(async || shard.get("{key}").await.is_err()).await;
        assert!(matches!(read_all(stream).await, Err(Error::Status { code: 5, .. })));
    });
}

#[test]
fn a_stream_outlasts_a_partition_and_fails_if_its_member_freezes() {
    run(async {
        let trio = Trio::start().await;
        let [leader, follower, _] = trio.roles(&connect(trio.options(0)).await).await;
        fill(&connect(trio.options(leader)).await).await;
        let confined = connect(options([&trio.members[follower]])).await;
        let stream = confined.range_stream(all()).await.unwrap();
        trio.cut_off(Some(follower));
        read_all(stream).await.unwrap();
        trio.cut_off(None);

        let client = connect(trio.options(leader)).await;
        let stream = client.range_stream(all()).await.unwrap();
        let id = member_of(&client).await;
        trio.members[trio.ids.iter().position(|other| *other == id).unwrap()].pause();
        until(async || member_of(&client).await != id).await;
        assert_eq!(read_all(stream).await, Err(Error::Disconnected));
        until(async || client.get("{key}").await.is_ok()).await;
        read_all(client.range_stream(all()).await.unwrap()).await.unwrap();
    });
}

#[test]
fn a_standby_streams_through_its_promotion() {
    run(async {
        let source = start(&[]);
        fill(&connect(options([&source])).await).await;
        let standby = start(&[&format!("--follow={}", source.client_url())]);
        let client = connect(options([&standby])).await;
        until(async || client.get("{key}").await.is_ok()).await;
        read_all(client.range_stream(all()).await.unwrap()).await.unwrap();
        let stream = client.range_stream(all()).await.unwrap();
        Tool::ctl(&standby).ok("follow promote --fence");
        client.delete("{key}119").await.unwrap();
        read_all(stream).await.unwrap();
    });
}

#[test]
fn a_learner_streams_only_serializable_ranges() {
    run(async {
        let (voter, mut learner) = (start(&[]), unstarted(&[]));
        let writer = connect(options([&voter])).await;
        fill(&writer).await;
        writer.member_add(&[&learner.peer_url()], true).await.unwrap();
        learner.set_name("learner");
        let initial = [&voter, &learner].map(|it| it.initial_cluster_entry()).join(",");
        learner.set_initial_cluster(&initial, true);
        learner.restart();
        let client = connect(options([&learner])).await;
        let local = RangeRequest { serializable: true, ..all() };
        let count = RangeRequest { count_only: true, ..local };
        until(async || client.range(count).await.unwrap().body.count == i64::from(KEYS)).await;
        read_all(client.range_stream(local).await.unwrap()).await.unwrap();
        let refusal = client.range_stream(all()).await.err().unwrap().to_string();
        assert!(refusal.contains("learner"), "{refusal}");
    });
}

#[test]
fn a_server_without_streams_sends_a_stream_as_one_part() {
    run(async {
        let member = start(&[]);
        let client = connect(patient([without_feature(&member, FEATURE_STREAMS).await])).await;
        fill(&client).await;
        let mut stream = client.range_stream(all()).await.unwrap();
        let whole = client.range(all()).await.unwrap().body;
        assert!(stream.next().await.unwrap().unwrap().body == whole);
        assert!(stream.next().await.is_none());
    });
}
