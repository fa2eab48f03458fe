//! Fuzzes the HTTP/2 server, including HPACK, gRPC message framing and gzip.
//!
//! The first byte of the input selects how the rest is used:
//! - 0: as a script for `net::http2::fuzz_feed`. A script passes bytes to a connection in pieces,
//!   and between pieces may advance time, send a response or start a shutdown.
//! - 1: as a size limit and gzip data to decompress.
//! - Otherwise: as a list of HTTP/2 frames, which `frames` converts to such a script.
//!
//! Invariants:
//! - A closed connection has released all its streams and memory (checked by `fuzz_feed`).
//! - A decompressed message never exceeds the size limit.

use net::grpc::compression::inflate_gzip;
use net::http2::hpack::encode::literal_indexed_new;
use net::http2::{frame::PREFACE, fuzz_feed};

use crate::golden::hex;
use crate::input::{Input, field};

pub fn run(data: &[u8]) -> bool {
    let mut input = Input(data);
    match input.byte() {
        0 => BODY_SIZE < fuzz_feed(input.0),
        1 => {
            let limit = usize::from(input.byte()) << 6;
            inflate_gzip(input.0, limit).inspect(|plain| assert!(plain.len() <= limit)).is_ok()
        }
        _ => BODY_SIZE < fuzz_feed(&frames(input)),
    }
}

/// Builds a preface and frames with correct lengths, in the input format of `fuzz_feed`.
///
/// In `input`, each frame is a schedule byte (see `push_chunks`), then its type, flags, stream and
/// length-prefixed payload.
fn frames(mut input: Input<'_>) -> Vec<u8> {
    let mut script = Vec::new();
    push_chunks(&mut script, PREFACE, IDLE | 2);
    while !input.is_empty() {
        let [schedule, kind, flags, stream] = [(); 4].map(|()| input.byte());
        let payload = input.field();
        let [_, a, b, c] = (payload.len() as u32).to_be_bytes();
        let header = [a, b, c, kind, flags, 0, 0, 0, stream];
        push_chunks(&mut script, &[&header, payload].concat(), schedule);
    }
    script
}

/// Appends `bytes` in chunks of 4^n bytes, where n is at most the low three bits of `schedule`.
/// The high five bits select what `fuzz_feed` does after the last chunk.
fn push_chunks(script: &mut Vec<u8>, mut bytes: &[u8], schedule: u8) {
    while !bytes.is_empty() {
        let exponent = (bytes.len().ilog(4) as u8).min(schedule & 7).min(6);
        let (chunk, rest) = bytes.split_at(1 << (2 * exponent));
        script.push(if rest.is_empty() { schedule & !7 } else { IDLE } | exponent);
        script.extend_from_slice(chunk);
        bytes = rest;
    }
}

/// The action of `fuzz_feed` that does nothing.
const IDLE: u8 = 16 << 3;
/// The action that responds to the newest call.
const RESPOND: u8 = 8 << 3;
/// Each seed gets a response of at least this size, which is more than a refusal has.
const BODY_SIZE: usize = 512;

pub fn seeds() -> Vec<Vec<u8>> {
    let frame = |kind, flags, stream, payload: &[u8]| {
        [vec![0xff, kind, flags, stream], field(payload)].concat()
    };
    // An empty message, compressed.
    let gzip = hex("1f8b080000000000000303000000000000000000");
    let message = [&[0][..], &(BODY_SIZE as u32).to_be_bytes(), &[7; BODY_SIZE]].concat();
    let mut seeds = vec![[&[1, 9], &gzip[..]].concat()];
    for (path, content_type) in
        [("/k/ab", "application/grpc"), ("/k/a", "application/grpc"), ("/v3", "text/plain")]
    {
        let mut block = Vec::new();
        for (name, value) in [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", path),
            (":authority", "h"),
            ("content-type", content_type),
            ("te", "trailers"),
            ("grpc-timeout", "1S"),
            ("grpc-encoding", "gzip"),
            ("token", "t"),
        ] {
            literal_indexed_new(name.as_bytes(), value.as_bytes(), &mut block);
        }
        let indexed: Vec<u8> = (62..71).rev().map(|index| 0x80 | index).collect();
        let frames = [
            vec![2],
            frame(4, 0, 0, &[0, 4, 0, 0, 1, 0]), // SETTINGS
            frame(1, 0, 1, &block[..9]),         // HEADERS
            frame(9, 4, 1, &block[9..]),         // CONTINUATION
            frame(0, 0, 1, b"\0\0\0\0\x02hi"),   // DATA
            frame(0, 1, 1, &[&[1, 0, 0, 0, 20], &gzip[..]].concat()),
            frame(1, 4, 3, &indexed),
            frame(8, 0, 3, &[0, 1, 0, 0]), // WINDOW_UPDATE
            [vec![RESPOND | 7, 0, 0, 3], field(&message)].concat(),
            frame(6, 0, 0, &[0; 8]),       // PING
            frame(3, 0, 3, &[0, 0, 0, 8]), // RST_STREAM
        ];
        seeds.push(frames.concat());
    }
    seeds.push([vec![0], frames(Input(&seeds[1][1..]))].concat());
    seeds
}
