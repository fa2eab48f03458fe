//! Tests each size, rate and time limit of the HTTP/2 server by sending it raw frames as an abusive
//! client would.

use api::status::Code;
use net::http2::frame::{flag, kind, setting};
use net::http2::limits::*;
use net::http2::{InputBudget, Limits, StreamId, Work};

use crate::http2_support::*;

const INTERNAL: u32 = 2;
const CALM: u32 = 11;
const PUT_PATH: &str = "/etcdserverpb.KV/Put";
const LATER_PATH: &str = "/etcdserverpb.KV/Txn";
const RANGE_PATH: &str = "/etcdserverpb.KV/Range";

fn server() -> Server {
    let mut server = Server::new();
    server.feed(&hello(&[]));
    server
}

/// Feeds `unit(0)`, `unit(1)` and so on until the server closes the connection. Returns the number
/// of units after which it no longer wanted input.
#[track_caller]
fn flood(server: &mut Server, limit: u32, unit: impl Fn(u32) -> Vec<u8>) -> u32 {
    let mut slowed = None;
    for number in 0..4 * limit {
        server.feed(&unit(number));
        if server.connection.is_finished() {
            assert_eq!(server.goaway().unwrap().0, CALM);
            assert_eq!(server.connection.stream_count(), 0);
            return slowed.expect("the connection is slowed before it is ended");
        }
        slowed = slowed.or((!server.connection.wants_input()).then_some(number + 1));
    }
    panic!("{limit} were let through");
}

fn reset(stream: u32) -> Vec<u8> {
    frame(kind::RST_STREAM, 0, stream, &8u32.to_be_bytes())
}

#[test]
fn rapid_reset_ends_soon() {
    let mut server = server();
    let block = call_block(LATER_PATH, &[]);
    let taken =
        flood(&mut server, 5000, |n| [headers(2 * n + 1, &block), reset(2 * n + 1)].concat());
    assert!((1970..=2002).contains(&taken), "{taken}");
    assert!((3 * taken..5 * taken).contains(&(server.app.gone as u32)));
}

#[test]
fn a_connection_that_is_slowed_is_read_again_after_a_refill() {
    let (mut server, block) = (server(), call_block(LATER_PATH, &[]));
    server.tick(0);
    for n in 0..2_200 {
        server.feed(&[headers(2 * n + 1, &block), reset(2 * n + 1)].concat());
    }
    assert!(!server.tick(500).connection.wants_input());
    assert!(server.tick(1_500).connection.wants_input());
}

#[test]
fn a_reset_is_free_at_the_deadline_of_its_call_but_not_at_once() {
    for (timeout, age_ms, is_free) in [("50m", 45, true), ("50m", 1, false), ("1n", 0, false)] {
        let (mut server, block) = (server(), call_block(LATER_PATH, &[("grpc-timeout", timeout)]));
        server.tick(0);
        for round in 0..5 {
            let streams = (600 * round..600 * (round + 1)).map(|n| 2 * n + 1);
            server.feed(&Vec::from_iter(streams.clone().flat_map(|it| headers(it, &block))));
            server.tick(u64::from(round + 1) * age_ms);
            server.feed(&Vec::from_iter(streams.flat_map(reset)));
        }
        assert_eq!(server.connection.wants_input(), is_free, "{timeout} after {age_ms} ms");
    }
}

#[test]
fn resets_that_the_peer_provokes_cost_the_same() {
    let mut server = server();
    let block = call_block(LATER_PATH, &[]);
    let zero = |stream| frame(kind::WINDOW_UPDATE, 0, stream, &[0; 4]);
    let taken =
        flood(&mut server, 5000, |n| [headers(2 * n + 1, &block), zero(2 * n + 1)].concat());
    assert!((1800..=2002).contains(&taken), "{taken}");
}

#[test]
fn the_frame_budget_refills_over_time() {
    let mut server = server();
    server.tick(0);
    let block = call_block(LATER_PATH, &[]);
    // The budget sustains 200 resets per second, but not 300.
    for second in 1..20u32 {
        server.tick(u64::from(second) * 1000);
        for n in 0..200 {
            let stream = 2 * (second * 200 + n) + 1;
            server.feed(&[headers(stream, &block), reset(stream)].concat());
        }
    }
    assert!(!server.connection.is_finished());
    for second in 20..80u32 {
        server.tick(u64::from(second) * 1000);
        for n in 0..300 {
            let stream = 2 * (second * 300 + n) + 1;
            server.feed(&[headers(stream, &block), reset(stream)].concat());
        }
    }
    assert_eq!(server.goaway().unwrap().0, CALM);
}

#[test]
fn a_reset_stream_counts_until_its_work_is_over() {
    let mut server = Server::with(Limits { streams_max: 2, ..Limits::default() });
    server.app.work = Work::Lingers;
    server.feed(&hello(&[]));
    for stream in [1, 3] {
        server.feed(&call(stream, LATER_PATH, b"x")).feed(&reset(stream));
    }
    assert_eq!(server.connection.stream_count(), 2);
    server.feed(&headers(5, &call_block(LATER_PATH, &[])));
    assert_eq!(server.resets(5), [7], "refused");
    server.connection.transmit().finish(StreamId(1), Code::Ok, "");
    assert_eq!(server.connection.stream_count(), 1);
    server.feed(&headers(7, &call_block(LATER_PATH, &[])));
    assert_eq!(server.resets(7), []);
    assert!(server.connection.transmit().is_open(StreamId(7)));
}

#[test]
fn streams_over_the_limit_are_refused_and_cost() {
    let mut server = Server::with(Limits { streams_max: 3, ..Limits::default() });
    server.feed(&hello(&[]));
    let block = call_block(LATER_PATH, &[]);
    let taken = flood(&mut server, 5000, |n| headers(2 * n + 1, &block));
    assert!((1970..=2006).contains(&taken), "{taken}");
    assert_eq!(server.resets(7), [7]);
}

#[test]
fn a_continuation_flood_ends_soon() {
    let mut server = server();
    server.feed(&frame(kind::HEADERS, 0, 1, &call_block(PUT_PATH, &[])));
    let taken =
        flood(&mut server, 1000, |_| frame(kind::CONTINUATION, 0, 1, &[0, 1, b'a', 1, b'b']));
    assert!(taken <= 100, "{taken}");
}

#[test]
fn header_block_size_is_limited() {
    let mut server = server();
    server.feed(&frame(kind::HEADERS, 0, 1, &[0x82; 10_000]));
    for _ in 0..3 {
        server.feed(&frame(kind::CONTINUATION, 0, 1, &[0x82; 16_384]));
    }
    assert!(!server.connection.is_finished());
    server.feed(&frame(kind::CONTINUATION, 0, 1, &[0x82; 7000]));
    assert_eq!(server.goaway().unwrap().0, CALM);
}

#[test]
fn no_other_frame_comes_into_a_header_block() {
    let mut server = server();
    server.feed(&frame(kind::HEADERS, 0, 1, &[0x82]));
    server.feed(&frame(kind::PING, 0, 0, &[0; 8]));
    assert_eq!(server.goaway().unwrap().0, 1);
}

#[test]
fn a_header_block_has_a_deadline() {
    let mut server = server();
    server.tick(1000).feed(&frame(kind::HEADERS, 0, 1, &[0x82]));
    server.tick(1000 + HEADER_BLOCK_MS_MAX - 1);
    assert!(!server.connection.is_finished());
    server.tick(1000 + HEADER_BLOCK_MS_MAX);
    assert_eq!(server.goaway().unwrap().0, CALM);
}

/// Returns a header block that adds a large field to the HPACK table and then refers to it `times`
/// times.
fn bomb(times: usize) -> Vec<u8> {
    let mut block = call_block(PUT_PATH, &[]);
    block.extend([0x40, 1, b'x', 0x7f, 0xa1, 0x1e]);
    block.extend([b'a'; 4000]);
    block.extend(std::iter::repeat_n(0xbe, times));
    block
}

#[test]
fn a_large_header_list_is_refused_and_costs() {
    let mut server = server();
    server.feed(&headers(1, &bomb(20)));
    let (http, code, text) = server.status(1);
    assert_eq!((http.as_str(), code.as_str()), ("200", "8"));
    assert!(text.starts_with("received header list larger than max ("), "{text}");
    let taken = flood(&mut server, 100, |n| headers(2 * n + 3, &bomb(20)));
    assert!(taken <= 20, "{taken}");
    assert_eq!(server.app.log.len(), 0, "the application saw none of it");
}

#[test]
fn an_hpack_bomb_stops_hard() {
    let mut server = server();
    server.feed(&headers(1, &bomb(12_000)));
    assert_eq!(server.goaway().unwrap().0, CALM);
}

#[test]
fn settings_and_pings_cost() {
    let taken = flood(&mut server(), 1000, |_| frame(kind::SETTINGS, 0, 0, &[]));
    assert!(taken <= 100, "{taken}");
    let mut other = server();
    other.app.records = false;
    let block = call_block(LATER_PATH, &[]);
    for n in 0..160 {
        other.feed(&headers(2 * n + 1, &block));
    }
    let taken = flood(&mut other, 1000, |_| frame(kind::SETTINGS, 0, 0, &[]));
    assert!(taken <= 50, "20 and an eighth of the streams each: {taken}");
    let mut server = server();
    server.feed(&headers(1, &block));
    server.feed(&frame(kind::SETTINGS, 0, 0, &[0; 6 * (SETTINGS_ENTRIES_MAX + 1)]));
    assert_eq!(server.goaway().unwrap().0, CALM);
}

#[test]
fn cheap_frames_spend_the_budget() {
    let block = call_block(LATER_PATH, &[]);
    let floods: [(&str, u32, Vec<u8>); 5] = [
        ("empty data", 2_000, frame(kind::DATA, 0, 1, &[])),
        ("priority", 20_000, frame(kind::PRIORITY, 0, 1, &[0; 5])),
        ("unknown", 20_000, frame(99, 0, 1, b"x")),
        ("small window update", 20_000, frame(kind::WINDOW_UPDATE, 0, 0, &[0, 0, 0, 1])),
        ("trailers of a stream long gone", 2_000, headers(1, &[0x82])),
    ];
    for (name, most, unit) in floods {
        let mut server = server();
        if name.starts_with("trailers") {
            server.feed(&call(1, PUT_PATH, b"x"));
        } else {
            let long = [&[0, 0, 1, 0, 0], &[0; 4][..]].concat();
            server.feed(&headers(1, &block)).feed(&frame(kind::DATA, 0, 1, &long));
        }
        let taken = flood(&mut server, 50_000, |_| unit.clone());
        assert!(taken <= most + 2 && most - most / 50 <= taken, "{name}: {taken}");
    }
}

#[test]
fn pings_of_an_idle_client_draw_too_many_pings() {
    let mut server = server();
    for _ in 0..3 {
        server.feed(&frame(kind::PING, 0, 0, &[1; 8]));
        assert!(!server.connection.is_finished());
    }
    server.feed(&frame(kind::PING, 0, 0, &[1; 8]));
    assert_eq!(server.goaway(), Some((CALM, "too_many_pings".to_owned())));
    assert_eq!(server.count(kind::PING), 4, "each ping was acknowledged");
}

#[test]
fn pings_beside_a_stream_may_come_each_five_seconds() {
    let mut server = server();
    server.feed(&headers(1, &call_block(LATER_PATH, &[])));
    for second in 0..20 {
        server.tick(second * 5000).feed(&frame(kind::PING, 0, 0, &[1; 8]));
    }
    assert!(!server.connection.is_finished());
    for number in 1..=3 {
        server.tick(95_000 + number * 4999).feed(&frame(kind::PING, 0, 0, &[1; 8]));
    }
    assert_eq!(server.goaway(), Some((CALM, "too_many_pings".to_owned())));
}

#[test]
fn pings_between_responses_are_exempt() {
    let mut server = server();
    for n in 0..200 {
        server.feed(&call(2 * n + 1, PUT_PATH, b"x")).feed(&frame(kind::PING, 0, 0, &[1; 8]));
    }
    assert!(!server.connection.is_finished());
}

/// grpc-go pings once per round trip while it reads, and megabytes may be in flight by then.
#[test]
fn pings_are_exempt_while_the_client_reads_a_response() {
    let mut server = server();
    server.feed(&call(1, PUT_PATH, b"x")).feed(&headers(3, &call_block(LATER_PATH, &[])));
    for number in 0..40 {
        server.tick(number * 100).feed(&frame(kind::PING, 0, 0, &[1; 8]));
    }
    // A window update shows that the client is still reading.
    server.feed(&frame(kind::WINDOW_UPDATE, 0, 0, &65_535_u32.to_be_bytes()));
    for number in 40..89 {
        server.tick(number * 100).feed(&frame(kind::PING, 0, 0, &[1; 8]));
    }
    assert!(!server.connection.is_finished());
    for number in 89..93 {
        server.tick(number * 100).feed(&frame(kind::PING, 0, 0, &[1; 8]));
    }
    assert_eq!(server.goaway(), Some((CALM, "too_many_pings".to_owned())));
}

#[test]
fn windows_may_not_overflow() {
    let most = 0x7fff_ffffu32.to_be_bytes();
    let block = call_block(LATER_PATH, &[]);
    let mut connection = server();
    connection.feed(&frame(kind::WINDOW_UPDATE, 0, 0, &most));
    assert_eq!(connection.goaway().unwrap().0, 3);
    let mut stream = server();
    stream.feed(&headers(1, &block)).feed(&frame(kind::WINDOW_UPDATE, 0, 1, &most));
    assert_eq!(stream.resets(1), [3]);
    assert_eq!(stream.app.gone, 1);
    let mut settings = server();
    settings.feed(&headers(1, &block)).feed(&frame(kind::WINDOW_UPDATE, 0, 1, &[0x7f, 0xff, 0, 0]));
    settings.feed(&frame(kind::SETTINGS, 0, 0, &[0, 4, 0x7f, 0xff, 0xff, 0xff]));
    assert_eq!(settings.goaway().unwrap().0, 3);
    let mut zero = server();
    zero.feed(&frame(kind::WINDOW_UPDATE, 0, 0, &[0; 4]));
    assert_eq!(zero.goaway().unwrap().0, 1);
}

#[test]
fn data_beyond_the_windows_is_an_error() {
    let mut stream = server();
    stream.feed(&headers(1, &call_block(LATER_PATH, &[])));
    let mut long = vec![0, 0, 0x1f, 0, 0];
    long.resize(16_384, 0);
    stream.app.budget = InputBudget::new(0);
    for _ in 0..4 {
        stream.feed(&frame(kind::DATA, 0, 1, &long));
    }
    // 65,536 bytes: one more than either window.
    assert_eq!(stream.goaway().unwrap().0, 3);
}

/// The server keeps reading keep-alives and other calls during a large response. It stops reading
/// if the client keeps provoking more output.
#[test]
fn input_is_read_during_a_large_response_until_output_doubles_its_limit() {
    let mut server = server();
    server.app.records = false;
    let ping = frame(kind::PING, 0, 0, &[1; 8]);
    server.feed(&frame(kind::WINDOW_UPDATE, 0, 0, &[0x7f, 0, 0, 0]));
    let size = 3_000_000u32.to_be_bytes();
    server.feed(&frame(kind::SETTINGS, 0, 0, &[0, 4, 0x7f, 0, 0, 0]));
    server.feed_only(&call(1, RANGE_PATH, &size));
    assert!(server.connection.wants_input());
    let waiting = server.connection.output().len();
    assert!(waiting <= (1 << 20) + 16_384 + 100, "{waiting}");
    let mut calls = 0;
    while server.connection.wants_input() {
        calls += 1;
        server.feed_only(&call(2 * calls + 1, "/no.Such/Call", b""));
    }
    assert!(1_000 < calls && !server.connection.is_finished(), "{calls}");
    assert!(server.connection.output().len() <= (2 << 20) + 16_384);
    server.take();
    assert!(server.connection.wants_input());
    assert_eq!(server.data(1).len(), 3_000_005);
    server.feed(&ping);
    assert!(!server.connection.is_finished());
}

#[test]
fn when_pending_bytes_are_full_nothing_is_executed_nor_credited() {
    let limits = Limits {
        pending_bytes_max: 2 << 20,
        stream_pending_bytes_max: 1 << 20,
        ..Limits::default()
    };
    let mut server = Server::with(limits);
    server.feed(&hello(OPEN_STREAMS));
    let size = (1u32 << 20).to_be_bytes();
    for n in 0..10 {
        server.feed(&call(2 * n + 1, RANGE_PATH, &size));
    }
    let executed = server.app.messages;
    assert!(executed <= 3, "{executed}");
    assert!(server.connection.transmit().pending_bytes_total() < 4 << 20);
    assert_eq!(server.connection.stream_count(), 10);
    assert!(server.connection.held_bytes() > 0);
    // Once the client reads the responses, the held-back requests run in order.
    for _ in 0..700 {
        let more = frame(kind::WINDOW_UPDATE, 0, 0, &[0, 0, 0x80, 0]);
        server.feed(&more);
    }
    assert_eq!(server.app.messages, 10);
    for n in 0..10 {
        assert!(server.data(2 * n + 1)[5..] == blob(1 << 20));
    }
    assert_eq!(server.connection.held_bytes(), 0);
    assert_eq!(server.connection.stream_count(), 0);
    let opened: Vec<&String> =
        server.app.log.iter().filter(|line| line.starts_with("message")).collect();
    assert!(
        opened.is_sorted_by_key(|line| { line.split(' ').nth(1).unwrap().parse::<u32>().unwrap() })
    );
}

#[test]
fn full_pending_bytes_without_progress_end_the_connection() {
    let limits = Limits {
        pending_bytes_max: 1 << 20,
        stream_pending_bytes_max: 1 << 20,
        ..Limits::default()
    };
    let mut server = Server::with(limits);
    server.feed(&hello(OPEN_STREAMS)).tick(0);
    server.feed(&call(1, RANGE_PATH, &(2u32 << 20).to_be_bytes()));
    server.tick(1000).tick(STALLED_WRITE_MS_MAX - 1);
    assert!(!server.connection.is_finished());
    server.tick(STALLED_WRITE_MS_MAX + 1000);
    assert_eq!(server.goaway(), Some((CALM, "no progress".to_owned())));
}

#[test]
fn an_unfinished_message_that_does_not_grow_ends_its_stream() {
    let mut server = server();
    server.tick(0).feed(&headers(1, &call_block(LATER_PATH, &[])));
    let mut long = vec![0, 0, 0x1f, 0, 0];
    long.resize(16_384, 0);
    server.feed(&frame(kind::DATA, 0, 1, &long)).feed(&frame(kind::DATA, 0, 1, &long));
    server.feed(&frame(kind::DATA, 0, 1, &long));
    assert!(0 < server.app.budget.used_bytes(), "granted");
    // A trickle is no progress.
    for second in 1..40 {
        server.tick(second * 1000).feed(&frame(kind::DATA, 0, 1, &[0; 100]));
    }
    assert_eq!((server.resets(1), server.goaway()), (vec![INTERNAL], None));
    assert_eq!(server.app.budget.used_bytes(), 0);
}

#[test]
fn the_traffic_of_other_streams_does_not_keep_a_grant() {
    const START_MS: u64 = 3_600_000;
    let mut server = server();
    server.feed(&headers(1, &call_block(LATER_PATH, &[])));
    let mut long = vec![0, 0, 0x1f, 0, 0];
    long.resize(16_384, 0);
    (0..3).for_each(|_| _ = server.feed(&frame(kind::DATA, 0, 1, &long)));
    for second in 0..=30 {
        assert!(0 < server.app.budget.used_bytes(), "second {second}");
        server
            .feed(&call(2 * second + 3, PUT_PATH, b"x"))
            .tick(START_MS + u64::from(second) * 1000);
    }
    assert_eq!((server.resets(1), server.goaway()), (vec![INTERNAL], None));
    assert_eq!(server.app.budget.used_bytes(), 0);
}

/// A connection whose own window is open, so that only its streams' windows hold responses back.
fn proxied(limits: Limits) -> Server {
    let mut server = Server::with(limits);
    server.feed(&hello(&[])).feed(&frame(kind::WINDOW_UPDATE, 0, 0, &[0x7f, 0, 0, 0])).tick(0);
    server
}

#[test]
fn unread_streams_stop_no_other_and_stay_until_they_are_reset() {
    let mut server = proxied(Limits::default());
    let ids = (0..10).map(|n| StreamId(2 * n + 1));
    for id in ids.clone() {
        server.feed(&call(id.0, RANGE_PATH, &(2u32 << 20).to_be_bytes()));
    }
    server.tick(1000).tick(2 * STALLED_WRITE_MS_MAX).feed(&call(21, PUT_PATH, b"x"));
    assert_eq!(server.status(21).1, "0");
    assert!(server.connection.unread_streams().iter().map(|it| it.id).eq(ids.clone()));
    server.connection.reset_streams(ids, &mut server.app);
    assert_eq!((server.take().resets(19), server.goaway()), (vec![INTERNAL], None));
    assert_eq!((server.connection.unsent_bytes(), server.connection.stream_count()), (0, 0));
}

#[test]
fn a_stream_that_sends_without_reading_uses_up_only_its_own_window() {
    let bound = 100_000;
    let limits =
        Limits { pending_bytes_max: bound, stream_pending_bytes_max: bound, ..Limits::default() };
    for update in [
        frame(kind::WINDOW_UPDATE, 0, 1, &[1, 0, 0, 0]),
        frame(kind::SETTINGS, 0, 0, &[0, 4, 1, 0, 0, 0]),
    ] {
        let mut server = proxied(limits.clone());
        server.feed(&headers(1, &call_block("/etcdserverpb.KV/Digest", &[])));
        let granted = |server: &Server| {
            let updates =
                server.sent.iter().filter(|it| it.kind == kind::WINDOW_UPDATE && it.stream == 1);
            let increment = |it: &Sent| u32::from_be_bytes(it.payload[..].try_into().unwrap());
            65_535 + updates.map(increment).sum::<u32>() as usize
        };
        let (requests, mut sent) = (message(b"12345").repeat(100), 0);
        while sent + requests.len() <= granted(&server) {
            sent += requests.len();
            assert!(sent < 2 * bound, "its window never closes");
            server.feed(&frame(kind::DATA, 0, 1, &requests));
        }
        assert_eq!(server.feed(&call(3, PUT_PATH, b"x")).status(3).1, "0");
        assert!(sent + requests.len() <= granted(server.feed(&update)));
    }
}

#[test]
fn a_message_without_input_budget_fails_only_its_call() {
    let mut server = server();
    server.app.budget = InputBudget::new(1000);
    server.tick(0).feed(&headers(1, &call_block(LATER_PATH, &[])));
    let mut long = vec![0, 0, 0x1f, 0, 0];
    long.resize(16_384, 0);
    for _ in 0..3 {
        server.feed(&frame(kind::DATA, 0, 1, &long));
    }
    for second in 1..=31 {
        server.tick(second * 1000);
    }
    assert_eq!(server.status(1).1, "8");
    assert!(!server.connection.is_finished());
    assert_eq!(server.connection.held_bytes(), 0);
}

#[test]
fn ten_thousand_connections_with_an_unfinished_put_hold_what_the_budget_says() {
    let mut budget = InputBudget::new(64 << 20);
    let mut held = 0;
    let mut granted = 0;
    let block = call_block(LATER_PATH, &[]);
    let mut put = vec![0, 0, 0x1f, 0xf0, 0];
    put.resize(2_093_056 - 1000, 7);
    for _ in 0..10_000 {
        let mut server = server();
        std::mem::swap(&mut server.app.budget, &mut budget);
        server.feed(&headers(1, &block));
        // As much of the put as the windows allow.
        let (mut window, mut sent, mut seen) = (65_535usize, 0, 0);
        while sent < put.len() && 0 < window {
            let piece = window.min(put.len() - sent).min(16_384);
            server.feed(&frame(kind::DATA, 0, 1, &put[sent..sent + piece]));
            sent += piece;
            window -= piece;
            for update in &server.sent[seen..] {
                if update.kind == kind::WINDOW_UPDATE && update.stream == 1 {
                    window += u32::from_be_bytes(update.payload[..].try_into().unwrap()) as usize;
                }
            }
            seen = server.sent.len();
        }
        held += server.connection.held_bytes();
        granted += usize::from(sent == put.len());
        std::mem::swap(&mut server.app.budget, &mut budget);
    }
    assert_eq!(granted, (64 << 20) / 2_093_061);
    assert!(held <= (64 << 20) + 10_000 * 65_535, "{held}");
    assert!(budget.used_bytes() <= 64 << 20);
}

#[test]
fn the_preface_has_a_deadline() {
    let mut silent = Server::new();
    silent.tick(0).tick(PREFACE_MS_MAX - 1);
    assert!(!silent.connection.is_finished());
    silent.tick(PREFACE_MS_MAX);
    assert!(silent.connection.is_finished());
    let mut without_settings = Server::new();
    without_settings.tick(0).feed(&hello(&[])[..24]).tick(PREFACE_MS_MAX);
    assert!(without_settings.connection.is_finished());
    let mut wrong = Server::new();
    wrong.feed(b"PRI * HTTP/2.1");
    assert!(wrong.connection.is_finished());
}

#[test]
fn a_stalled_write_aborts_the_connection() {
    let mut server = server();
    server.tick(0);
    server.feed_only(&call(1, PUT_PATH, b"x"));
    let (connection, app) = (&mut server.connection, &mut server.app);
    connection.tick(1000, app);
    connection.tick(1000 + STALLED_WRITE_MS_MAX - 1, app);
    assert!(!connection.is_aborted());
    connection.tick(1000 + STALLED_WRITE_MS_MAX, app);
    assert!(connection.is_aborted() && connection.is_finished());
    assert!(connection.output().is_empty());
}

#[test]
fn a_silent_client_is_pinged_and_then_disconnected() {
    let mut server = server();
    let hours = 2 * 60 * 60 * 1000;
    server.tick(0).feed(&headers(1, &call_block(LATER_PATH, &[]))).tick(hours - 1);
    assert_eq!(server.count(kind::PING), 0);
    server.tick(hours);
    assert_eq!(server.count(kind::PING), 1);
    server.tick(hours + 10_000).feed(&frame(kind::PING, flag::ACK, 0, b"stillup?"));
    server.tick(2 * hours + 9_999);
    assert_eq!(server.count(kind::PING), 1);
    server.tick(2 * hours + 10_000).tick(2 * hours + 30_000);
    assert!(server.connection.is_aborted());
    assert_eq!(server.app.gone, 1);
}

/// A response sent in pieces buffers a bounded amount and arrives complete and in order. If the
/// client resets the stream, the rest is dropped.
#[test]
fn a_response_in_pieces_takes_bounded_memory() {
    let mut server = server();
    let size_bytes = 5_000_001_u32;
    server.feed(&call(1, "/etcdserverpb.KV/Range", &size_bytes.to_be_bytes()));
    let pending_max = PIECE_BYTES;
    let mut rounds = 0;
    while server.app.pieces.contains_key(&StreamId(1)) {
        assert!(server.connection.transmit().pending_bytes_total() <= pending_max);
        for stream in [0, 1] {
            server.feed(&frame(kind::WINDOW_UPDATE, 0, stream, &100_000_u32.to_be_bytes()));
        }
        rounds += 1;
    }
    assert!(30 < rounds && 0 < server.app.stopped);
    for stream in [0, 1] {
        server.feed(&frame(kind::WINDOW_UPDATE, 0, stream, &2_000_000_u32.to_be_bytes()));
    }
    assert!(server.data(1) == message(&blob(size_bytes as usize)));
    assert_eq!(server.status(1).1, "0");

    server.feed(&call(3, "/etcdserverpb.KV/Range", &size_bytes.to_be_bytes()));
    assert!(server.app.pieces.contains_key(&StreamId(3)));
    server.feed(&frame(kind::RST_STREAM, 0, 3, &8_u32.to_be_bytes()));
    assert!(server.app.pieces.is_empty() && server.app.gone == 1);
    assert_eq!(server.connection.transmit().pending_bytes_total(), 0);
}

/// With open windows, each output buffer holds a bounded run of whole pieces, only one piece per
/// stream is queued, and two responses alternate.
#[test]
fn pieces_are_framed_directly_and_streams_take_turns() {
    let mut server = Server::new();
    let window_bytes = 1_u32 << 30;
    let settings =
        [(setting::INITIAL_WINDOW_SIZE, window_bytes), (setting::MAX_FRAME_SIZE, 1 << 20)];
    server.feed(&hello(&settings));
    server.feed(&frame(kind::WINDOW_UPDATE, 0, 0, &window_bytes.to_be_bytes()));
    let size_bytes = 2_000_001_u32;
    for stream in [1, 3] {
        server.feed_only(&call(stream, RANGE_PATH, &size_bytes.to_be_bytes()));
    }
    let run_bytes = net::http2::limits::PIECES_OUTPUT_BYTES_MAX + 2 * PIECE_BYTES;
    while server.app.pieces.len() == 2 {
        assert!(server.connection.transmit().pending_bytes_total() <= 2 * PIECE_BYTES);
        let output = std::mem::take(server.connection.output());
        assert!(!output.is_empty() && output.len() <= run_bytes);
        server.sent.extend(parse(&output));
        assert!(server.data(1).len().abs_diff(server.data(3).len()) <= 2 * run_bytes);
        server.connection.flushed(&mut server.app);
    }
    server.take();
    for stream in [1, 3] {
        assert!(server.data(stream) == message(&blob(size_bytes as usize)));
        assert_eq!(server.status(stream).1, "0");
    }
}

#[test]
fn a_response_in_pieces_keeps_its_share_beside_a_stream_with_a_backlog() {
    let mut server = Server::new();
    let window_bytes = 1_u32 << 30;
    server.feed(&hello(&[(setting::INITIAL_WINDOW_SIZE, window_bytes)]));
    server.feed(&frame(kind::WINDOW_UPDATE, 0, 0, &window_bytes.to_be_bytes()));
    let size_bytes = 4_000_001_u32;
    server.feed_only(&call(1, RANGE_PATH, &size_bytes.to_be_bytes()));
    server.feed_only(&call(3, "/etcdserverpb.Watch/Watch", &u32::MAX.to_be_bytes()));
    let mut rival_bytes = 0;
    while !server.app.pieces.is_empty() {
        let output = std::mem::take(server.connection.output());
        server.sent.extend(parse(&output));
        rival_bytes = server.data(3).len();
        assert!(rival_bytes < 2 * size_bytes as usize, "{} bytes sent", server.data(1).len());
        server.connection.flushed(&mut server.app);
    }
    assert!(size_bytes as usize / 4 < rival_bytes, "the other stream has its share too");
}

#[test]
fn a_response_over_its_limit_is_refused() {
    let mut server = Server::with(Limits { response_size_bytes_max: 1000, ..Limits::default() });
    server.feed(&hello(&[]));
    server.feed(&call(1, RANGE_PATH, &1001u32.to_be_bytes()));
    let (_, code, text) = server.status(1);
    let expected = "trying to send message larger than max (1001 vs. 1000)";
    assert_eq!((code.as_str(), text.as_str()), ("8", expected));
    assert_eq!(server.connection.stream_count(), 0);
}

#[test]
fn a_window_grows_out_of_the_budget_and_shrinks_when_idle() {
    let mut server = server();
    server.app.records = false;
    server.tick(0);
    let body = vec![1; 16_000];
    for n in 0..100 {
        server.feed(&call(2 * n + 1, PUT_PATH, &body));
    }
    let used = server.app.budget.used_bytes();
    assert!(65_535 <= used && used <= 4 << 20, "{used}");
    server.tick(WINDOW_IDLE_MS_MAX);
    assert_eq!(server.app.budget.used_bytes(), 0);
    let grown = server.sent.iter().filter(|frame| frame.kind == kind::WINDOW_UPDATE);
    let most = grown.map(|frame| u32::from_be_bytes(frame.payload[..].try_into().unwrap())).max();
    assert!(65_535 < most.unwrap());
    assert_eq!(setting::MAX_FRAME_SIZE, 5);
}

/// Returns a call with one gzip-compressed message.
fn gzip_call(stream: u32, message: &[u8]) -> Vec<u8> {
    let block = call_block(PUT_PATH, &[("grpc-encoding", "gzip")]);
    [headers(stream, &block), frame(kind::DATA, flag::END_STREAM, stream, message)].concat()
}

#[test]
fn gzip_bombs_spend_the_frame_budget() {
    let bomb = gzip_message(&vec![0; 2 << 20]);
    let taken = flood(&mut server(), 1000, |n| gzip_call(2 * n + 1, &bomb));
    assert!((20..=40).contains(&taken), "{taken}");
    let mut corrupt = bomb;
    let checksum = corrupt.len() - 8;
    corrupt[checksum] ^= 1;
    let taken = flood(&mut server(), 1000, |n| gzip_call(2 * n + 1, &corrupt));
    assert!((20..=40).contains(&taken), "{taken}");
    // Ordinary data compresses by a factor of about ten.
    let lines: String = (0..3_000).map(|n| format!("the value of key {n}\n")).collect();
    let text = gzip_message(lines.as_bytes());
    assert!(text.len() * 5 < lines.len() && text.len() < FRAME_SIZE_BYTES_MAX);
    let mut server = server();
    for n in 0..1000 {
        server.feed(&gzip_call(2 * n + 1, &text));
    }
    assert_eq!((server.goaway(), server.app.messages), (None, 1000));
}

#[test]
fn input_behind_a_large_compressed_message_may_wait() {
    let bomb = gzip_message(&vec![0; 2 << 20]);
    let calls: Vec<u8> = (0..3).flat_map(|n| gzip_call(2 * n + 1, &bomb)).collect();
    // Also split the input in the middle of a frame.
    for first in [calls.len(), 500] {
        let mut server = server();
        server.app.inflated_bytes_max = 1 << 20;
        let mut messages = Vec::new();
        for mut input in [&calls[..first], &calls[first..]] {
            while !input.is_empty() {
                let left_bytes = server.connection.feed(input, &mut server.app);
                input = &input[input.len() - left_bytes..];
                messages.push(server.app.messages);
            }
        }
        messages.dedup();
        assert!(messages.ends_with(&[1, 2, 3]), "one at a time: {messages:?}");
        assert_eq!(server.take().count(kind::GOAWAY), 0);
    }
}

#[test]
fn the_last_initial_window_in_a_settings_frame_wins() {
    let mut server = server();
    server.feed(&call(1, RANGE_PATH, &100_000u32.to_be_bytes()));
    server.feed(&frame(kind::WINDOW_UPDATE, 0, 0, &[0, 0x10, 0, 0]));
    let entry = |bytes: u32| [&[0, 4][..], &bytes.to_be_bytes()].concat();
    server.feed(&frame(kind::SETTINGS, 0, 0, &[entry(1 << 20), entry(70_000)].concat()));
    assert_eq!(server.data(1).len(), 70_000);
    server.feed(&frame(kind::SETTINGS, 0, 0, &[entry(1 << 31), entry(70_000)].concat()));
    assert_eq!(server.goaway().unwrap().0, 3, "every value must be valid");
}
