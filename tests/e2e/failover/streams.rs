//! Streamed ranges through the Rust client.

use corestone_client::{Client, Error, Options, RangeRequest, RangeStream};

use crate::support::{connect, connect_sharded, create, enable_auth, patient, run, start, user};
use crate::tool::{Tool, binary_endpoint};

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
        crate::support::until(async || shard.get("{key}").await.is_err()).await;
        assert!(matches!(read_all(stream).await, Err(Error::Status { code: 5, .. })));
    });
}
