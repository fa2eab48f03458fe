//! Fuzzes the HTTP/1.1 server and its WebSocket upgrade.
//!
//! Input: a byte that selects how the stream is split into reads, a mode byte, then the bytes from
//! the client.
//!
//! Invariants:
//! - The same requests and messages are parsed however the bytes are split.
//! - No body or message exceeds the configured limit.

use net::http1::{BodyLimit, Http1, REQUEST_MS_MAX, sniff};

use crate::input::{Input, chunks};

pub fn run(data: &[u8]) -> bool {
    let mut input = Input(data);
    let (pattern, mode) = (input.byte(), input.byte());
    let _ = sniff(input.0);
    let bytes = [if mode & 1 == 1 { UPGRADE } else { b"" }, input.0].concat();
    let parsed = serve(&bytes, 0, mode);
    assert_eq!(parsed, serve(&bytes, pattern, mode));
    usize::from(mode & 1) < parsed.len()
}

/// Echoes every request and WebSocket message, and returns a description of each.
fn serve(bytes: &[u8], pattern: u8, mode: u8) -> Vec<String> {
    let mut server = Http1::new();
    server.set_body_limit(BodyLimit { size_bytes_max: BODY_LIMIT, refusal: (429, b"{}".to_vec()) });
    let mut parsed = Vec::new();
    for chunk in chunks(bytes, pattern) {
        server.feed(chunk);
        while let Some(request) = server.next_request() {
            assert!(request.body.len() <= BODY_LIMIT);
            parsed.push(format!("{request:?}"));
            let body = request.body.to_vec();
            if request.wants_websocket {
                server.upgrade();
            } else if mode & 2 == 0 {
                server.respond(200, "text/plain", &body);
            } else {
                server.begin_chunks(200, "text/plain");
                let (head, tail) = body.split_at(body.len() / 2);
                server.begin_chunk(body.len());
                server.send_piece(head, false);
                server.send_piece(tail, true);
                server.end_chunks();
            }
        }
        while let Some(message) = server.next_message() {
            assert!(message.len() <= BODY_LIMIT);
            let (head, tail) = message.split_at(message.len() / 2);
            server.send_piece(head, false);
            server.send_piece(tail, true);
            parsed.push(message.escape_ascii().to_string());
        }
        server.output().clear();
    }
    server.tick(0);
    server.tick(REQUEST_MS_MAX);
    server.drain();
    parsed
}

const BODY_LIMIT: usize = 1000;

const UPGRADE: &[u8] = b"GET /v3/watch HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\n\
    Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
    Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";

pub fn seeds() -> Vec<Vec<u8>> {
    let seeds: [&[u8]; 5] = [
        b"\x05\0GET http://h/health?a=b HTTP/1.0\r\nConnection: keep-alive\r\n\r\n",
        b"\x05\0POST /v3/kv/put HTTP/1.1\r\nHost: h\r\nAuthorization: t\r\nGrpc-Timeout: 1S\r\n\
          Expect: 100-continue\r\nContent-Length: 2\r\n\r\n{}HEAD / HTTP/1.1\r\nHost: h\r\n\r\n",
        b"\x05\x02POST / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n\
          2;x\r\n{}\r\n0\r\nTrailer: t\r\n\r\n",
        b"\x05\0GET / HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
          Sec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: Bearer, t\r\n\
          Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n",
        b"\x05\x01\x01\x81mask{\x89\x80mask\x80\xfe\0\x01mask}\x88\x80mask",
    ];
    seeds.map(Vec::from).into()
}
