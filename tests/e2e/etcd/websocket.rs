//! Tests the JSON gateway over WebSocket, as a browser uses it.

use std::net::TcpStream;
use std::time::Duration;

use kit::grpc::Client;
use kit::process::{Member, Program};
use kit::runtime::block_on;
use kit::scrape::metric;
use tungstenite::{ClientRequestBuilder, Message, WebSocket};

use crate::WAIT;
use crate::gateway::wait_for_lock_keys;

struct Socket(WebSocket<TcpStream>);

impl Socket {
    fn open(member: &Member, path: &str, subprotocols: &[&str]) -> Socket {
        let address = member.client_url().replace("http://", "");
        let stream = TcpStream::connect(&address).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let request =
            ClientRequestBuilder::new(format!("ws://{address}/v3/{path}").parse().unwrap());
        let request = subprotocols.iter().fold(request, |it, name| it.with_sub_protocol(*name));
        Socket(tungstenite::client(request, stream).unwrap().0)
    }

    fn send(&mut self, text: &str) {
        self.0.send(Message::text(text)).unwrap();
    }

    /// Receives the next message, and asserts that it is one line of JSON that contains `part`.
    #[track_caller]
    fn receive_containing(&mut self, part: &str) -> String {
        let Message::Text(text) = self.0.read().unwrap() else { panic!("no text") };
        assert!(text.contains(part) && text.ends_with('}') && !text.contains('\n'), "{text}");
        text.to_string()
    }
}

const CREATE: &str = r#"{"create_request":{"key":"YQ=="}}"#;

/// One socket can create and cancel watches, or keep a lease alive, indefinitely.
pub fn streams(program: &Program) {
    let member = Member::start(program, &[]);
    block_on(async {
        let client = Client::connect(&member.client_url()).await;
        let mut watch = Socket::open(&member, "watch", &[]);
        watch.send(CREATE);
        watch.receive_containing(r#""created":true"#);
        // Exceed a watch's initial flow-control credit.
        for size_bytes in [1].into_iter().chain([300_000; 20]) {
            let put = format!(r#"key: "a" value: "{}""#, "x".repeat(size_bytes));
            client.rpc("KV.Put", &put).await.unwrap();
            assert!(size_bytes < watch.receive_containing(r#""events""#).len());
        }
        watch.0.send(Message::Ping("there?".into())).unwrap();
        assert_eq!(watch.0.read().unwrap(), Message::Pong("there?".into()));
        // Exceed the number of requests that one HTTP body may hold.
        for id in 0..600 {
            watch.send(&format!(r#"{{"cancel_request":{{"watch_id":{id}}}}}"#));
            watch.receive_containing(r#""canceled":true"#);
            watch.send(CREATE);
            watch.receive_containing(r#""created":true"#);
        }
        watch.0.close(None).unwrap();
        let name = "etcd_debugging_mvcc_watcher_total";
        WAIT.until_async("the watches end", async || metric(&member.client_url(), name) == 0).await;

        client.rpc("Lease.LeaseGrant", "ID: 1 TTL: 100").await.unwrap();
        let mut keeper = Socket::open(&member, "lease/keepalive", &[]);
        for burst in [1, 1, 2_000] {
            (0..burst).for_each(|_| keeper.0.write(Message::text(r#"{"ID":1}"#)).unwrap());
            keeper.0.flush().unwrap();
            (0..burst).for_each(|_| drop(keeper.receive_containing(r#""TTL":"100""#)));
        }
        Socket::open(&member, "nothing", &[]).receive_containing("Not Found");
    });
}

/// A browser passes its token as a WebSocket subprotocol.
pub fn tokens(program: &Program) {
    let member = Member::start(program, &[]);
    let token = crate::gateway::enable_auth(&member);
    for (subprotocols, is_accepted) in
        [(&[][..], false), (&["Bearer", "guessed.1"], false), (&["Bearer", &token], true)]
    {
        let mut watch = Socket::open(&member, "watch", subprotocols);
        watch.send(CREATE);
        let response = watch.receive_containing(r#""created":true"#);
        assert_eq!(!response.contains("cancel_reason"), is_accepted, "{response}");
    }
}

/// Tests unary calls and malformed requests. etcd 3.7 responds to neither, because it waits for the
/// end of the body.
pub fn unary_calls(program: &Program) {
    let member = Member::start(program, &[]);
    for (path, request, part) in [
        ("lease/grant", r#"{"ID":1,"TTL":100}"#, r#""TTL":"100""#),
        ("lock/lock", r#"{"name":"bA==","lease":1}"#, r#""key":"bC8x""#),
        ("kv/range", "{}", "key is not provided"),
        ("watch", "nonsense", r#""code":3"#),
    ] {
        let mut socket = Socket::open(&member, path, &[]);
        socket.send(request);
        socket.receive_containing(part);
        assert!(socket.0.read().unwrap().is_close());
    }
    block_on(async {
        let client = Client::connect(&member.client_url()).await;
        let mut waits = Socket::open(&member, "lock/lock", &[]);
        // The second message is ignored, and must not hide the close frame that follows it.
        (0..2).for_each(|_| waits.send(r#"{"name":"bA=="}"#));
        wait_for_lock_keys(&client, 2).await;
        waits.0.close(None).unwrap();
        wait_for_lock_keys(&client, 1).await;
    });
}

/// The history takes several responses, which are too large to share their JSON. Every revision has an
/// event, so each header must have the revision of its response's last event.
pub fn check_headers(program: &Program) {
    let member = Member::start(program, &[]);
    let put = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "AAAA".repeat(100_000));
    for _ in 2..=10 {
        assert!(
            kit::http::post(&member.client_url(), "/v3/kv/put", "", &put)
                .body()
                .contains("revision")
        );
    }
    let mut socket = Socket::open(&member, "watch", &[]);
    socket.send(r#"{"create_request":{"key":"YQ==","start_revision":2}}"#);
    socket.receive_containing(r#""created":true"#);
    let mut headers = Vec::new();
    while headers.last().is_none_or(|revision| revision != "10") {
        let line: serde_json::Value = socket.receive_containing("events").parse().unwrap();
        let (header, events) = (&line["result"]["header"], &line["result"]["events"]);
        let last = events.as_array().unwrap().last().unwrap();
        assert_eq!(header["revision"], last["kv"]["mod_revision"]);
        headers.push(header["revision"].clone());
    }
    assert!(1 < headers.len());
}
