//! Tests HTTP/2 connections with very many streams: their memory accounting, and that legitimate
//! bursts of frames and resets are not mistaken for abuse.

use net::http2::frame::{flag, kind, setting};
use net::http2::limits::{STREAM_SIZE_BYTES, STREAMS_SIZE_BYTES_FREE};
use net::http2::{InputBudget, Limits, StreamId};

use crate::http2_support::*;

const REFUSED: u32 = 7;
const LATER_PATH: &str = "/etcdserverpb.KV/Txn";
const PUT_PATH: &str = "/etcdserverpb.KV/Put";
const RANGE_PATH: &str = "/etcdserverpb.KV/Range";
const WATCH_PATH: &str = "/etcdserverpb.Watch/Watch";
/// The number of streams that a connection may have without using the core's input budget.
const FREE: u32 = (STREAMS_SIZE_BYTES_FREE / STREAM_SIZE_BYTES) as u32;

fn server() -> Server {
    let mut server = Server::new();
    server.app.records = false;
    server.feed(&hello(&[]));
    server
}

fn reset(stream: u32) -> Vec<u8> {
    frame(kind::RST_STREAM, 0, stream, &8u32.to_be_bytes())
}

fn odd(count: u32) -> impl Iterator<Item = u32> {
    (0..count).map(|n| 2 * n + 1)
}

#[test]
fn streams_are_accepted_until_the_input_budget_is_exhausted() {
    let mut server = server();
    // Half of the budget is kept for messages.
    server.app.budget = InputBudget::new(2 * 3000 * STREAM_SIZE_BYTES);
    let block = call_block(LATER_PATH, &[]);
    let most = FREE + 3000;
    for stream in odd(most) {
        server.feed(&headers(stream, &block));
        assert_eq!(server.connection.stream_count() as u32, stream.div_ceil(2));
    }
    let next = 2 * most + 1;
    server.feed(&headers(next, &block));
    assert_eq!(server.resets(next), [REFUSED]);
    server.feed(&reset(1)).feed(&headers(next + 2, &block));
    assert_eq!(server.resets(next + 2), [], "the reset freed a slot");
    assert_eq!(server.goaway(), None);
    server.connection.closed(&mut server.app);
    assert_eq!(server.app.budget.used_bytes(), 0);
}

#[test]
fn auth_tokens_count_against_the_input_budget() {
    let mut server = server();
    server.app.budget = InputBudget::new(0);
    let token = "x".repeat(7 * STREAM_SIZE_BYTES);
    let block = call_block(LATER_PATH, &[("token", &token)]);
    for stream in odd(FREE / 8) {
        server.feed(&headers(stream, &block));
    }
    assert_eq!(server.connection.stream_count() as u32, FREE / 8);
    server.feed(&headers(FREE + 1, &block));
    assert_eq!(server.resets(FREE + 1), [REFUSED]);
}

/// OkHttp does this when its calls have more to send than the window allows.
#[test]
fn many_small_data_frames_are_allowed() {
    let mut server = server();
    let put = message(&blob(1000));
    for stream in odd(1000) {
        server.feed(&headers(stream, &call_block(PUT_PATH, &[])));
    }
    for fragment in put.chunks(50) {
        for stream in odd(1000) {
            server.feed(&frame(kind::DATA, 0, stream, fragment));
        }
    }
    assert_eq!(server.goaway(), None);
    for stream in odd(1000) {
        server.feed(&frame(kind::DATA, flag::END_STREAM, stream, &[]));
        assert_eq!(server.status(stream).1, "0");
    }
}

/// gRPC's C core sends two window updates for each small message that it reads.
#[test]
fn responses_refill_the_budget_for_window_updates() {
    let mut server = server();
    server.feed(&headers(1, &call_block(WATCH_PATH, &[])));
    let opened = |stream| frame(kind::WINDOW_UPDATE, 0, stream, &30u32.to_be_bytes());
    for _ in 0..50_000 {
        server.connection.transmit().send(StreamId(1), |out| out.push(1));
        server.feed(&opened(0)).feed(&opened(1));
    }
    assert_eq!(server.goaway(), None);
}

#[test]
fn the_stream_limit_is_announced() {
    for (streams_max, announced) in [(5, 5), (u32::MAX, 0x7fff_ffff_u32)] {
        let mut server = Server::with(Limits { streams_max, ..Limits::default() });
        server.feed(&hello(&[]));
        let settings = &server.sent[0].payload;
        let mut entries = settings.chunks(6);
        let entry = [&setting::MAX_CONCURRENT_STREAMS.to_be_bytes()[..], &announced.to_be_bytes()];
        assert!(entries.any(|known| known == entry.concat()), "{settings:?}");
    }
}

#[test]
fn calls_that_time_out_together_are_not_an_attack() {
    let mut server = server();
    server.tick(0);
    let block = call_block(LATER_PATH, &[]);
    for stream in odd(1500) {
        server.feed(&headers(stream, &block));
    }
    // Their deadlines pass.
    server.tick(1000);
    for stream in odd(1500) {
        server.feed(&reset(stream));
    }
    assert_eq!((server.goaway(), server.app.gone), (None, 1500));
}

#[test]
fn established_watches_may_all_be_reset_at_once() {
    let mut server = server();
    server.tick(0);
    let mut bytes = Vec::new();
    for stream in odd(5000) {
        bytes.extend(headers(stream, &call_block(WATCH_PATH, &[])));
        bytes.extend(frame(kind::DATA, 0, stream, &message(&1u32.to_be_bytes())));
    }
    server.feed(&bytes).tick(1000);
    for stream in odd(5000) {
        server.feed(&reset(stream));
    }
    assert_eq!((server.goaway(), server.app.gone), (None, 5000));
    assert_eq!(server.connection.stream_count(), 0);
}

#[test]
fn a_client_with_very_many_streams_may_still_change_its_windows() {
    let mut server = server();
    let block = call_block(LATER_PATH, &[]);
    for stream in odd(20_000) {
        server.feed(&headers(stream, &block));
    }
    for window_bytes in [1u32 << 17, 1 << 18, 1 << 19, 1 << 20] {
        let entry = [&[0, 4][..], &window_bytes.to_be_bytes()].concat();
        server.feed(&frame(kind::SETTINGS, 0, 0, &entry));
    }
    assert_eq!(server.goaway(), None);
}

#[test]
fn resetting_a_stream_releases_held_back_requests() {
    let limits = Limits {
        pending_bytes_max: 1 << 20,
        stream_pending_bytes_max: 1 << 20,
        ..Limits::default()
    };
    for provoked in [false, true] {
        let mut server = Server::with(limits.clone());
        server.feed(&hello(OPEN_STREAMS));
        server.feed(&call(1, RANGE_PATH, &(2u32 << 20).to_be_bytes()));
        server.feed(&call(3, LATER_PATH, b"x"));
        assert!(server.app.waiting.is_empty(), "the request is held back");
        let zero = frame(kind::WINDOW_UPDATE, 0, 1, &[0; 4]);
        server.feed(&if provoked { zero } else { reset(1) });
        assert_eq!(server.app.waiting.len(), 1, "provoked: {provoked}");
    }
}
