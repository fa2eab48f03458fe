//! Tests the WebSocket handshake, the reassembly of frames split at any byte, and the errors that
//! close a connection.
//!
//! tests/e2e/etcd/websocket.rs tests a real member with an independent WebSocket client.

use proptest::prelude::*;

use super::*;
use crate::http1::{AHEAD_SIZE_BYTES_MAX, BODY_SIZE_BYTES_MAX, REQUEST_MS_MAX};

/// Uses the example key from RFC 6455, section 1.3.
const HANDSHAKE: &str = "GET /v3/watch HTTP/1.1\r\nHost: m\r\nUpgrade: WebSocket\r\n\
    Connection: keep-alive, Upgrade\r\nSec-WebSocket-Version: 13\r\n\
    Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";

fn shake_hands(request: &str) -> (Http1, String) {
    let mut server = Http1::new();
    server.feed(request.as_bytes());
    assert!(server.next_request().unwrap().wants_websocket);
    assert_eq!(server.upgrade(), !server.is_finished());
    let response = String::from_utf8(std::mem::take(server.output())).unwrap();
    (server, response)
}

fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    let size = match payload.len() {
        size @ ..126 => vec![0x80 | size as u8],
        size @ ..65_536 => [&[0xfe][..], &(size as u16).to_be_bytes()].concat(),
        size => [&[0xff][..], &(size as u64).to_be_bytes()].concat(),
    };
    let mask = [1, 20, 130, 255];
    let masked = payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask);
    [first].into_iter().chain(size).chain(mask).chain(masked).collect()
}

/// Feeds `bytes` in pieces and returns the messages received and the output sent.
fn serve(bytes: &[u8], piece_bytes: usize) -> (Vec<Vec<u8>>, Vec<u8>) {
    let (mut server, _) = shake_hands(HANDSHAKE);
    let mut messages = Vec::new();
    for piece in bytes.chunks(piece_bytes) {
        server.feed(piece);
        messages.extend(std::iter::from_fn(|| server.next_message()));
    }
    (messages, std::mem::take(server.output()))
}

fn closed_with(code: u16) -> Vec<u8> {
    [[0x88, 2], code.to_be_bytes()].concat()
}

#[test]
fn only_a_valid_handshake_is_accepted() {
    let (_, response) = shake_hands(HANDSHAKE);
    assert!(response.ends_with("Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n"), "{response}");
    for (right, wrong) in [
        ("GET", "POST"),
        ("HTTP/1.1", "HTTP/1.0"),
        (": 13", ": 8"),
        ("dGhl", ""),
        ("\r\n\r\n", "\r\nContent-Length: 1\r\n\r\nx"),
    ] {
        let (_, response) = shake_hands(&HANDSHAKE.replace(right, wrong));
        assert!(response.starts_with("HTTP/1.1 400 "), "{wrong}: {response}");
    }
}

#[test]
fn messages_are_reassembled_however_the_input_is_split() {
    let messages = [0, 125, 126, 65_536].map(|size| (0..size).map(|n| n as u8).collect::<Vec<_>>());
    let mut bytes: Vec<_> = messages.iter().flat_map(|it| frame(LAST | BINARY, it)).collect();
    for (first, payload) in
        [(TEXT, "abc"), (LAST | PING, "hi"), (0, ""), (LAST | PONG, ""), (LAST, "de")]
    {
        bytes.extend(frame(first, payload.as_bytes()));
    }
    let expected = [&messages[..], &[b"abcde".to_vec()]].concat();
    for piece_bytes in [1, 3, 7, bytes.len()] {
        assert_eq!(serve(&bytes, piece_bytes), (expected.clone(), b"\x8a\x02hi".to_vec()));
    }
}

#[test]
fn protocol_violations_close_with_the_right_code() {
    let half = vec![0; BODY_SIZE_BYTES_MAX / 2 + 1];
    for (why, bytes, code) in [
        ("a close", frame(LAST | CLOSE, b""), 1000),
        ("no mask", vec![LAST | TEXT, 0], 1002),
        ("an extension", frame(LAST | 0x40 | TEXT, b""), 1002),
        ("no such opcode", frame(LAST | 3, b""), 1002),
        ("nothing to continue", frame(LAST, b""), 1002),
        ("a message in another", frame(TEXT, b""), 1002),
        ("a ping in fragments", frame(PING, b""), 1002),
        ("a long ping", frame(LAST | PING, &[0; 126]), 1002),
        ("the largest size", [&[LAST | TEXT][..], &[0xff; 13]].concat(), 1009),
        ("too many fragments", [frame(TEXT, &half), frame(0, &half)].concat(), 1009),
    ] {
        let bytes = [bytes, frame(LAST | TEXT, b"ignored")].concat();
        assert_eq!(serve(&bytes, 1_000), (vec![], closed_with(code)), "{why}");
    }
}

#[test]
fn silence_is_allowed_between_messages_only() {
    let (mut server, _) = shake_hands(HANDSHAKE);
    [0, REQUEST_MS_MAX].into_iter().for_each(|now_ms| server.tick(now_ms));
    assert!(!server.is_finished());
    server.feed(&frame(TEXT, b"and then"));
    [REQUEST_MS_MAX, 2 * REQUEST_MS_MAX].into_iter().for_each(|now_ms| server.tick(now_ms));
    server.respond(200, "", b"too late");
    assert_eq!(*server.output(), closed_with(1008));
}

#[test]
fn each_ping_restarts_the_timeout() {
    let (mut server, _) = shake_hands(HANDSHAKE);
    let pings = frame(LAST | PING, b"").repeat(5);
    for (turn, piece) in (0..).zip(pings.chunks(7)) {
        server.feed(piece);
        server.tick(turn * REQUEST_MS_MAX / 2);
    }
    assert_eq!(*server.output(), [LAST | PONG, 0].repeat(5));
}

#[test]
fn unconsumed_pongs_and_messages_cause_backpressure() {
    for opcode in [PING, TEXT] {
        let (mut server, _) = shake_hands(HANDSHAKE);
        server.feed(&frame(LAST | opcode, &[0; 100]).repeat(AHEAD_SIZE_BYTES_MAX / 100));
        assert!(!server.wants_input() && !server.is_finished());
    }
}

proptest! {
    #[test]
    fn any_frames_mean_the_same_however_they_are_cut(
        frames in prop::collection::vec(
            (prop::sample::select(vec![0, 1, 0x80, 0x81, 0x82, 0x89, 0x8a]), 0..130_usize), 1..8),
        (place, flipped) in any::<(prop::sample::Index, u8)>(),
        piece_bytes in 1..20_usize,
    ) {
        let frames = frames.iter().flat_map(|(first, size)| frame(*first, &vec![7; *size]));
        let mut bytes: Vec<_> = frames.collect();
        *place.get_mut(&mut bytes) ^= flipped;
        prop_assert_eq!(serve(&bytes, piece_bytes), serve(&bytes, bytes.len()));
    }
}
