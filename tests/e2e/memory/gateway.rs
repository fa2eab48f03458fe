//! Tests that JSON gateway responses, over HTTP/1.1 and WebSocket, count against the member's
//! memory budget for responses. Also tests that a value larger than the budget can still be read on
//! every protocol.

use std::io::{Read, Write};
use std::net::TcpStream;

use corestone_client::{PutRequest, Txn, WatchRequest};
use kit::runtime::block_on_within;
use net::etcd::proto::etcdserverpb as pb;
use tungstenite::{Message, WebSocket};

use crate::capped::{BUSY, Capped, GROWTH_BYTES_MAX, TOO_LARGE, VALUE_BYTES};
use crate::grpc::Grpc;
use crate::{MIB, TEST_TIMEOUT, TIMEOUT};

/// The key `k`, and all keys with that prefix.
const KEY: &str = r#""key":"aw==""#;
const PREFIX: &str = r#""key":"aw==","range_end":"bA==""#;

fn connect(capped: &Capped) -> TcpStream {
    let socket = TcpStream::connect(capped.address()).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket
}

fn send(capped: &Capped, path: &str, fields: &str) -> TcpStream {
    let (mut socket, size) = (connect(capped), fields.len() + 2);
    let head = format!("POST /v3/{path} HTTP/1.1\r\nHost: member\r\nConnection: close\r\n");
    let request = format!("{head}Content-Length: {size}\r\n\r\n{{{fields}}}");
    socket.write_all(request.as_bytes()).unwrap();
    socket
}

fn response(mut socket: TcpStream) -> String {
    let mut text = String::new();
    socket.read_to_string(&mut text).unwrap();
    text
}

fn watch(capped: &Capped, fields: &str) -> WebSocket<TcpStream> {
    let url = format!("ws://{}/v3/watch", capped.address());
    let config = tungstenite::protocol::WebSocketConfig::default().max_frame_size(None);
    let opened = tungstenite::client::client_with_config(url, connect(capped), Some(config));
    let mut socket = opened.unwrap().0;
    socket.send(Message::text(format!(r#"{{"create_request":{{{fields}}}}}"#))).unwrap();
    assert!(socket.read().unwrap().to_text().unwrap().contains(r#""created":true"#));
    socket
}

/// A lower bound for the base64 size of `size_bytes` bytes.
fn as_base64(size_bytes: usize) -> usize {
    size_bytes / 3 * 4
}

#[test]
fn json_responses_count_against_the_budget() {
    block_on_within(TEST_TIMEOUT, async {
        let mut capped = Capped::start(&[]).await;
        capped.fill(200).await;
        capped.cap();
        assert!(response(send(&capped, "kv/range", PREFIX)).contains(TOO_LARGE));
        let page = format!(r#"{PREFIX},"limit":12"#);
        let sockets: Vec<_> = (0..60).map(|_| send(&capped, "kv/range", &page)).collect();
        // Each client reads by itself, since the member chooses the order.
        let readers = sockets.into_iter().map(|it| std::thread::spawn(|| response(it)));
        let responses = Vec::from_iter(readers).into_iter().map(|it| it.join().unwrap());
        let (refused, served): (Vec<_>, Vec<_>) = responses.partition(|text| text.contains(BUSY));
        assert!(!served.is_empty(), "all {} were refused", refused.len());
        assert!(served.iter().all(|text| as_base64(12 * VALUE_BYTES) < text.len()));
        let deleted = send(&capped, "kv/deleterange", &format!(r#"{PREFIX},"prev_kv":true"#));
        assert!(response(deleted).contains("the write was applied"));
        assert_eq!(capped.count().await, 0);
        capped.assert_grew_at_most(GROWTH_BYTES_MAX).await;
    });
}

#[test]
fn events_for_many_websockets_count_against_the_budget() {
    block_on_within(TEST_TIMEOUT, async {
        let mut capped = Capped::start(&[]).await;
        let sockets: Vec<_> = (0..80).map(|_| watch(&capped, KEY)).collect();
        capped.cap();
        let readers = sockets
            .into_iter()
            .map(|mut socket| std::thread::spawn(move || socket.read().unwrap().len()));
        let readers: Vec<_> = readers.collect();
        capped.client.put("k", vec![7; MIB]).await.unwrap();
        for reader in readers {
            assert!(as_base64(MIB) < reader.join().unwrap());
        }
        capped.assert_grew_at_most(GROWTH_BYTES_MAX).await;
    });
}

#[test]
fn a_value_of_10_mib_is_read_and_watched_on_every_protocol_with_the_smallest_budget() {
    let size_bytes = 10 * MIB;
    block_on_within(TEST_TIMEOUT, async {
        let flags = ["--response-memory-bytes=1048576", "--max-request-bytes=11534336"];
        let capped = Capped::start(&flags).await;
        let (client, value) = (&capped.client, vec![7; size_bytes]);
        client.put("k", &value).await.unwrap();
        let put = PutRequest { key: b"k", value: &value, prev_kv: true, ..PutRequest::default() };
        let replaced = client.put_with(put).await.unwrap();
        assert!(replaced.prev_kv.first().unwrap().value == value);

        assert!(client.get("k").await.unwrap().kvs.first().unwrap().value == value);
        let txn = client.txn(&Txn::new().then_put("a", "").then_get("k").then_put("b", "")).await;
        assert!(size_bytes < txn.unwrap().size().bytes);
        let grpc = Grpc::connect(&capped.address()).await;
        let request = pb::RangeRequest { key: "k".into(), ..Default::default() };
        let range: pb::RangeResponse = grpc.send("KV/Range", &request).await.next().await.unwrap();
        assert!(range.kvs[0].value == value);
        assert!(as_base64(size_bytes) < response(send(&capped, "kv/range", KEY)).len());

        let start_revision = replaced.revision;
        let request = WatchRequest { prev_kv: true, start_revision, ..WatchRequest::key("k") };
        let message = client.watch(request).await.unwrap().next().await.unwrap().unwrap();
        assert!(message.events.event(0).prev_kv.unwrap().value == value);
        let create = pb::WatchCreateRequest {
            key: "k".into(),
            prev_kv: true,
            start_revision,
            ..Default::default()
        };
        let message: pb::WatchResponse = grpc.watch(create).await.next().await.unwrap();
        assert!(message.events[0].prev_kv.as_ref().unwrap().value == value);
        let mut socket = watch(&capped, &format!(r#"{KEY},"start_revision":{start_revision}"#));
        assert!(as_base64(size_bytes) < socket.read().unwrap().len());
    });
}
