//! Tests that the JSON gateway sends large responses whole and in order, over HTTP/1, HTTP/2 and
//! WebSocket, and only as fast as the client reads them.

use std::io::Read;
use std::net::TcpStream;

use corestone_client::Client;
use kit::process::Member;
use kit::runtime::block_on_within;
use kit::tool::binary_endpoint;
use kit::wait::TIMEOUT;
use serde_json::Value;
use tungstenite::{Message, WebSocket};

use super::clients::{CORESTONE, Http1, Http2, address_of, body_of};

const KEYS: usize = 24;
const VALUE_BYTES: usize = 510_000;
/// All keys that start with `k`.
const PREFIX: &str = r#""key":"aw==","range_end":"bA==""#;

/// Starts a member with 12 MB of values, and returns it with its client address.
fn filled(flags: &[&str]) -> (Member, String) {
    let member = Member::start(&CORESTONE, flags);
    block_on_within(TIMEOUT, async {
        let client = Client::connect([binary_endpoint(&member)]).await.unwrap();
        for number in 0..KEYS {
            client.put(format!("k{number:02}"), vec![b'v'; VALUE_BYTES]).await.unwrap();
        }
    });
    let address = address_of(&member.client_url());
    (member, address)
}

fn parsed(text: impl AsRef<[u8]>) -> Value {
    serde_json::from_slice(text.as_ref()).unwrap()
}

/// Asserts that `kvs` are all the key-values, in order.
fn assert_complete<'a>(kvs: impl IntoIterator<Item = &'a Value>) {
    let value = "dnZ2".repeat(VALUE_BYTES / 3);
    let intact = kvs.into_iter().filter(|kv| kv["value"] == value);
    let revisions: Vec<_> = intact.map(|kv| kv["mod_revision"].as_str().unwrap()).collect();
    assert_eq!(revisions, (2..KEYS + 2).map(|it| it.to_string()).collect::<Vec<_>>());
}

fn assert_range(range: &Value) {
    assert_eq!(range["count"], KEYS.to_string());
    assert_complete(range["kvs"].as_array().unwrap());
}

fn websocket(address: &str, path: &str, request: String) -> WebSocket<TcpStream> {
    let socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut socket = tungstenite::client(format!("ws://{address}/v3/{path}"), socket).unwrap().0;
    socket.send(Message::text(request)).unwrap();
    socket
}

#[test]
fn a_large_list_arrives_over_every_transport() {
    let (_member, address) = filled(&[]);
    let range = format!("{{{PREFIX}}}");
    let mut http = Http1::connect(&address);
    http.send("POST /v3/kv/range", &["Host: member"], &range);
    http.send("GET /version", &["Host: member"], "");
    assert_range(&parsed(http.response().1));
    assert!(http.response().1.contains("etcdserver"), "the pipelined request is served next");

    let size = range.len();
    http.write(
        format!("POST /v3/kv/range HTTP/1.0\r\nContent-Length: {size}\r\n\r\n{range}").as_bytes(),
    );
    assert_eq!(http.head().header("transfer-encoding"), None);
    let mut body = Vec::new();
    http.0.read_to_end(&mut body).unwrap();
    assert_range(&parsed(body));

    let mut socket = websocket(&address, "kv/range", range.clone());
    assert_range(&parsed(socket.read().unwrap().into_data()));
    assert!(socket.read().unwrap().is_close());

    block_on_within(TIMEOUT, async {
        let http2 = Http2::connect(&address).await;
        let post = |path: &str| http::Request::post(format!("http://member/v3/kv/{path}"));
        let unread = http2.send(post("range"), range).await;
        let txn = format!(r#"{{"success":[{{"request_range":{{{PREFIX}}}}}]}}"#);
        let txn = parsed(body_of(http2.send(post("txn"), txn).await).await);
        assert_range(&txn["responses"][0]["response_range"]);
        assert_range(&parsed(body_of(unread).await));
    });
}

#[test]
fn a_large_event_is_one_chunk_or_message_and_later_events_follow_it() {
    let (_member, address) = filled(&[]);
    let create = format!(r#"{{"create_request":{{{PREFIX},"prev_kv":true}}}}"#);
    let mut watch = Http1::connect(&address);
    watch.send("POST /v3/watch", &["Host: member"], &create);
    assert_eq!(watch.head().status(), 200);
    let mut socket = websocket(&address, "watch", create);
    let mut readers: [&mut dyn FnMut() -> Value; 2] =
        [&mut || parsed(watch.chunk().unwrap()), &mut || {
            parsed(socket.read().unwrap().into_data())
        }];
    for next in &mut readers {
        assert_eq!(next()["result"]["created"], true);
    }
    let mut http = Http1::connect(&address);
    let deleted = http.call("kv/deleterange", &[], &format!(r#"{{{PREFIX},"prev_kv":true}}"#));
    assert_complete(deleted["prev_kvs"].as_array().unwrap());
    http.call("kv/put", &[], r#"{"key":"aw=="}"#);
    for next in &mut readers {
        let events = next()["result"]["events"].take();
        assert_complete(events.as_array().unwrap().iter().map(|event| &event["prev_kv"]));
        assert_eq!(next()["result"]["events"][0]["kv"]["key"], "aw==");
    }
}

#[test]
fn an_unread_list_holds_its_memory_until_the_client_leaves() {
    // The budget holds the list once, and is too small for its 16 MB of JSON.
    let (_member, address) = filled(&["--response-memory-bytes=15000000"]);
    block_on_within(TIMEOUT, async {
        let http2 = Http2::connect(&address).await;
        let list = async || {
            let head = http::Request::post("http://member/v3/kv/range");
            http2.send(head, format!("{{{PREFIX}}}")).await
        };
        let unread = list().await;
        assert_eq!(unread.status(), 200);
        let mut waiting = std::pin::pin!(list());
        let later =
            http2.send(http::Request::post("http://member/v3/kv/range"), r#"{"key":"AA=="}"#);
        tokio::select! {
            biased;
            early = &mut waiting => panic!("the list did not wait: {}", early.status()),
            small = later => assert_eq!(small.status(), 200),
        }
        // This resets the stream.
        drop(unread);
        assert_range(&parsed(body_of(waiting.await).await));
    });
}
