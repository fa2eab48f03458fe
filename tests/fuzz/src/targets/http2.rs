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

#![no_main]

use corestone_fuzz::Input;
use net::grpc::compression::inflate_gzip;
use net::http2::{frame::PREFACE, fuzz_feed};

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let mut input = Input(data);
    match input.byte() {
        0 => drop(fuzz_feed(input.0)),
        1 => {
            let limit = usize::from(input.byte()) << 6;
            if let Ok(plain) = inflate_gzip(input.0, limit) {
                assert!(plain.len() <= limit);
            }
        }
        _ => drop(fuzz_feed(&frames(input))),
    }
});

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
