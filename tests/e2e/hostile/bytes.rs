//! Tests how a member handles malformed input: random bytes, other protocols, oversized frames and
//! unsupported versions. The input goes to the etcd client port and to the port of corestone's own
//! binary protocol.

use std::io::{Read, Write};

use api::wire::{ClientHello, ClientSession};
use kit::process::{Member, Program};
use kit::tool::binary_endpoint;

use crate::witness::Witness;
use crate::{client_endpoint, dial};

/// Random bytes and other protocols get an error and a closed connection, on both ports.
pub fn garbage(program: &Program) {
    let mut member = Member::start(program, &[]);
    let mut witness = Witness::start(&member);
    let noise: Vec<u8> =
        (0..100_000_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let texts: [&[u8]; 5] = [
        &noise[..1000],
        &[0; 1000],
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        b"SSH-2.0-x\r\n",
        b"*1\r\n$4\r\nPING\r\n",
    ];
    // The server waits for a frame header before it checks anything.
    let texts = texts.map(|text| [text, &[b'x'; 32][text.len().min(32)..]].concat());
    for text in &texts {
        let response = response_to(&binary_endpoint(&member), text);
        let reason: &[u8] = if text[0] == 0x16 { b"does not use TLS" } else { b"wire: " };
        assert!(contains(&response, reason), "{:?} to {:?}", shown(&response), shown(text));
    }
    // Closing with unread input may reset the connection and lose the response, so ignore it.
    response_to(&binary_endpoint(&member), &noise);
    response_to(&client_endpoint(&member), &noise);
    // An HTTP/2 preface followed by random bytes.
    let wrong = [PREFACE, &noise[..1000]].concat();
    let response = response_to(&client_endpoint(&member), &wrong);
    assert!(is_go_away(&response), "{:?}", shown(&response));
    // A binary-protocol hello followed by random bytes.
    let wrong = [&hello(&ClientHello::default()), &noise[..1000]].concat();
    for endpoint in [binary_endpoint(&member), client_endpoint(&member)] {
        let response = response_to(&endpoint, &wrong);
        assert!(contains(&response, b"wire: "), "{:?}", shown(&response));
    }
    witness.check(&mut member);
    for text in &texts {
        let response = response_to(&client_endpoint(&member), text);
        assert!(
            response.starts_with(b"HTTP/1.1 400"),
            "{:?} to {:?}",
            shown(&response),
            shown(text)
        );
    }
    witness.check(&mut member);
}

/// A frame whose header announces an excessive size is refused before its body arrives.
pub fn oversized(program: &Program) {
    let mut member = Member::start(program, &[]);
    let mut witness = Witness::start(&member);
    // HTTP/2: SETTINGS, then a DATA frame of 16 MiB - 1 on stream 1. FRAME_SIZE_ERROR is 6.
    let mut bytes = PREFACE.to_vec();
    bytes.extend_from_slice(&[0, 0, 0, 4, 0, 0, 0, 0, 0]);
    bytes.extend_from_slice(&[0xff, 0xff, 0xff, 0, 0, 0, 0, 0, 1]);
    let response = response_to(&client_endpoint(&member), &bytes);
    assert!(is_go_away(&response) && contains(&response, &[0, 0, 0, 6]), "{:?}", shown(&response));
    // HTTP/1.1: a header without an end.
    let mut bytes = b"GET /health HTTP/1.1\r\nHost: x\r\nX: ".to_vec();
    bytes.resize(1 << 20, b'x');
    let response = response_to(&client_endpoint(&member), &bytes);
    let text = String::from_utf8_lossy(&response);
    assert!(text.starts_with("HTTP/1.1 4"), "{:?}", shown(&response));
    // The binary protocol: a valid header that announces a frame of 1 GiB.
    let mut bytes = hello(&ClientHello::default());
    bytes.extend_from_slice(&frame_header(1 << 30));
    let response = response_to(&binary_endpoint(&member), &bytes);
    assert!(contains(&response, b"wire: "), "{:?}", shown(&response));
    witness.check(&mut member);
}

/// A value larger than the page file supports is refused whatever `--max-request-bytes` says. This
/// must happen before it enters the log, which every member would replay at each start.
pub fn large_requests_allowed(program: &Program) {
    let mut member = Member::start(program, &["--max-request-bytes=67108864"]);
    let mut witness = Witness::start(&member);
    witness.write(&member, 1, (16 << 20) - 100);
    let error = witness.write_until_refused(&member, 1, (16 << 20) + 1);
    assert!(error.to_string().contains("etcdserver: request is too large"), "{error}");
    witness.check(&mut member);
    assert!(member.log().contains("--max-request-bytes=67108864 is above the supported maximum"));
}

/// A client with an unsupported protocol version gets an error.
pub fn wrong_versions(program: &Program) {
    let mut member = Member::start(program, &[]);
    let mut witness = Witness::start(&member);
    let future = ClientHello { version_min: 9, version_max: 12, ..ClientHello::default() };
    let response = response_to(&binary_endpoint(&member), &hello(&future));
    assert!(contains(&response, b"version"), "{:?}", shown(&response));
    // Unknown HTTP versions on the client port.
    for line in ["GET /health HTTP/3.7\r\n\r\n", "PRI * HTTP/3.0\r\n\r\nSM\r\n\r\n"] {
        let response = response_to(&client_endpoint(&member), line.as_bytes());
        let text = String::from_utf8_lossy(&response);
        let is_refused = text.starts_with("HTTP/1.1 4") || text.starts_with("HTTP/1.1 505");
        assert!(is_refused || is_go_away(&response), "{:?}", shown(&response));
    }
    witness.check(&mut member);
}

/// Sends `bytes`, and returns everything received until the server closes the connection.
fn response_to(endpoint: &str, bytes: &[u8]) -> Vec<u8> {
    let mut socket = dial(endpoint);
    let mut writer = socket.try_clone().unwrap();
    let bytes = bytes.to_vec();
    // The server may close the connection before it has read everything.
    let writing = std::thread::spawn(move || drop(writer.write_all(&bytes)));
    let mut response = Vec::new();
    let mut chunk = [0; 4096];
    loop {
        match socket.read(&mut chunk) {
            Ok(0) => break,
            Ok(size) => response.extend_from_slice(&chunk[..size]),
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => break,
            Err(error) => panic!("not closed: {error}; so far {:?}", shown(&response)),
        }
    }
    let _ = socket.shutdown(std::net::Shutdown::Both);
    writing.join().unwrap();
    response
}

/// Whether the response contains a GOAWAY frame.
fn is_go_away(response: &[u8]) -> bool {
    let mut rest = response;
    while let [high, middle, low, kind, ..] = rest {
        if *kind == 7 {
            return true;
        }
        let size = usize::from(*high) << 16 | usize::from(*middle) << 8 | usize::from(*low);
        rest = rest.get(9 + size..).unwrap_or_default();
    }
    false
}

fn hello(hello: &ClientHello<'_>) -> Vec<u8> {
    ClientSession::new(hello).output().to_vec()
}

/// A frame header with a valid checksum of its own.
fn frame_header(size_bytes: u32) -> Vec<u8> {
    use api::wire::FrameHeader;
    let mut header = vec![0; size_of::<FrameHeader>()];
    header[16..20].copy_from_slice(&size_bytes.to_le_bytes());
    header[20] = 0x11;
    header[24] = 1;
    let checksum = xxhash_rust::xxh3::xxh3_64(&header[8..]);
    header[..8].copy_from_slice(&checksum.to_le_bytes());
    header
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

fn shown(bytes: &[u8]) -> String {
    bytes[..bytes.len().min(200)].escape_ascii().to_string()
}

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
