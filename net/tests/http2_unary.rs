//! Tests that `Transmit::send_unary` produces the same frames as `send` followed by `finish`,
//! including when windows, frame sizes or limits rule out its fast path.

use api::status::Code;
use net::http2::frame::{kind, setting};
use net::http2::{Limits, StreamId};

const LATER_PATH: &str = "/etcdserverpb.KV/Txn";

/// One step of a test scenario.
enum Step {
    Feed(Vec<u8>),
    /// Responds on a stream with a message of this size.
    Respond(u32, usize),
    /// Takes the output.
    Take,
}
use Step::{Feed, Respond, Take};

use crate::http2_support::*;

/// Runs the steps once with `send_unary` and once with `send` and `finish`. The frames sent and the
/// remaining stream state must be equal.
#[track_caller]
fn check(limits: &Limits, settings: &[(u16, u32)], steps: &[Step]) {
    let [one_go, two] = [true, false].map(|is_in_one_go| {
        let mut server = Server::with(limits.clone());
        server.feed(&hello(settings));
        for step in steps {
            let transmit = server.connection.transmit();
            match step {
                Feed(bytes) => {
                    server.feed_only(bytes);
                }
                Respond(stream, size_bytes) if is_in_one_go => {
                    transmit.send_unary(StreamId(*stream), |out| out.extend(blob(*size_bytes)));
                }
                Respond(stream, size_bytes) => {
                    transmit.send(StreamId(*stream), |out| out.extend(blob(*size_bytes)));
                    transmit.finish(StreamId(*stream), Code::Ok, "");
                }
                Take => {
                    server.take();
                }
            }
        }
        // Finally, open the windows of the connection and of the first three streams.
        for stream in [0, 1, 3, 5] {
            server.feed(&frame(kind::WINDOW_UPDATE, 0, stream, &(1_u32 << 20).to_be_bytes()));
        }
        let pending = server.connection.transmit().pending_bytes_total();
        (server.sent, server.connection.stream_count(), pending, server.app.gone)
    });
    assert!(two.0.iter().any(|frame| frame.kind == kind::DATA), "a response was sent");
    assert_eq!(one_go, two);
}

/// Opens calls to which only the test responds. The last call has not sent END_STREAM.
fn calls(streams: std::ops::Range<u32>) -> Step {
    let calls = streams.flat_map(|number| call(2 * number + 1, LATER_PATH, b"req"));
    let mut bytes: Vec<u8> = calls.collect();
    // Remove the final empty frame with END_STREAM.
    bytes.truncate(bytes.len() - 9);
    Feed(bytes)
}

#[test]
fn short_responses() {
    let responses = |sizes: [usize; 4]| {
        let responses = sizes.iter().zip(0..).map(|(size, number)| Respond(2 * number + 1, *size));
        std::iter::once(calls(0..4)).chain(responses).collect::<Vec<Step>>()
    };
    check(&Limits::default(), &[], &responses([5, 0, 300, 7]));
    // The client disables its HPACK table, so the response headers are never indexed.
    check(&Limits::default(), &[(setting::HEADER_TABLE_SIZE, 0)], &responses([5, 0, 300, 7]));
    let limits = Limits { response_size_bytes_max: 100, ..Limits::default() };
    check(&limits, &[], &responses([100, 100, 101, 99]));
}

#[test]
fn responses_larger_than_a_frame_or_window() {
    for size in [16_379, 16_380, 40_000, 65_000, 70_000] {
        let steps = [calls(0..4), Respond(1, 3), Respond(3, size), Respond(5, 3), Respond(7, 9)];
        check(&Limits::default(), &[], &steps);
    }
    for window in [0, 1, 9, 14, 15, 16] {
        let settings = [(setting::INITIAL_WINDOW_SIZE, window)];
        let steps = [calls(0..3), Respond(1, 3), Take, Respond(3, 10), Respond(5, 3)];
        check(&Limits::default(), &settings, &steps);
    }
}

#[test]
fn responses_near_the_output_limit() {
    let limits = Limits { output_bytes_max: 16_384, ..Limits::default() };
    for left in 0..40 {
        let (first, second) = (10_000, 6_384 - 2 * 35 - left);
        let steps = [
            calls(0..5),
            Respond(1, 3),
            Take,
            Respond(3, first),
            Respond(5, second),
            Respond(7, 3),
            Respond(9, 3),
        ];
        check(&limits, &[], &steps);
    }
}

#[test]
fn responses_to_streams_with_partial_messages_or_resets() {
    let half = message(b"more")[..7].to_vec();
    let reset = frame(kind::RST_STREAM, 0, 3, &8_u32.to_be_bytes());
    let steps = [
        calls(0..2),
        Respond(1, 3),
        Feed(headers(5, &call_block(LATER_PATH, &[]))),
        Feed(frame(kind::DATA, 0, 5, &[message(b"req"), half].concat())),
        Respond(5, 3),
        Feed(reset),
        Respond(3, 3),
        Respond(1, 3),
        Respond(99, 3),
    ];
    check(&Limits::default(), &[], &steps);
}
