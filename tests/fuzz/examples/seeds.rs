//! Writes a starting corpus for every fuzz target, from corestone's encoders and golden files.
//!
//! Usage: `seeds DIRECTORY`. The module header of each fuzz target describes that target's input
//! format.

use std::path::PathBuf;
use std::{env, fs, io};

use corestone_fuzz::field;
use net::etcd::backup::{Writer, record};
use net::etcd::json;
use net::etcd::method::Method;
use net::http2::hpack::encode::literal_indexed_new;

type Seeds = Vec<Vec<u8>>;

fn main() -> io::Result<()> {
    let root = PathBuf::from(env::args_os().nth(1).expect("usage: seeds DIRECTORY"));
    for (target, seeds) in [
        ("http2", http2()),
        ("http1", http1()),
        ("protobuf", protobuf()),
        ("gateway_json", gateway_json()),
        ("binary_protocol", binary_protocol()),
        ("peer_protocol", peer_protocol()),
        ("wal_recovery", wal_recovery()),
        ("backup_file", backup_file()),
    ] {
        fs::create_dir_all(root.join(target))?;
        for (number, seed) in seeds.iter().enumerate() {
            fs::write(root.join(target).join(format!("seed-{number}")), seed)?;
        }
    }
    Ok(())
}

fn http2() -> Seeds {
    let frame = |kind, flags, stream, payload: &[u8]| {
        [vec![0xff, kind, flags, stream], field(payload)].concat()
    };
    // An empty message, compressed.
    let gzip = hex("1f8b080000000000000303000000000000000000");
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
            frame(6, 0, 0, &[0; 8]),       // PING
            frame(3, 0, 3, &[0, 0, 0, 8]), // RST_STREAM
        ];
        seeds.push(frames.concat());
    }
    seeds.push(b"\0\xffPRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec());
    seeds
}

fn http1() -> Seeds {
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

const REQUESTS: [(Method, &str); 7] = [
    (Method::Range, r#"{"key":"YQ==","range_end":"Yg==","limit":1e1,"sortOrder":"DESCEND"}"#),
    (Method::Put, r#"{"key":"YQ==","value":"dg","lease":"7","x":[null,{"\ud83d\ude00":-1.5}]}"#),
    (Method::DeleteRange, r#"{"key":"YQ==","range_end":"AA==","prev_kv":true}"#),
    (Method::LeaseGrant, r#"{"TTL":5,"ID":"-1"}"#),
    (Method::MemberAdd, r#"{"peerURLs":["http://h:1"],"isLearner":false}"#),
    (Method::Watch, r#"{"create_request":{"key":"YQ==","filters":["NOPUT",1]}} {}"#),
    (
        Method::Txn,
        r#"{"compare":[{"key":"YQ==","target":"MOD","result":"LESS","mod_revision":3}],
        "success":[{"request_put":{"key":"YQ=="}},{"request_range":{"key":"YQ=="}},
        {"request_txn":{"success":[{"request_put":{"key":"Yg=="}}],
        "failure":[{"request_delete_range":{"key":"Yg==","range_end":"Yw=="}}]}}]}"#,
    ),
];

fn protobuf() -> Seeds {
    let translate = |(method, text): (Method, &str)| {
        let mut message = Vec::new();
        json::next_request(method, text.as_bytes(), &mut message).expect("a valid request");
        message
    };
    REQUESTS.map(translate).into()
}

fn gateway_json() -> Seeds {
    let mut seeds = Vec::new();
    for ((method, text), message) in REQUESTS.into_iter().zip(protobuf()) {
        let selector = Method::ALL.iter().position(|it| *it == method).expect("listed") as u8;
        seeds.extend([text.as_bytes(), &message].map(|body| [&[selector], body].concat()));
    }
    seeds
}

fn binary_protocol() -> Seeds {
    let frame =
        |bytes: &[u8]| [vec![bytes[20], bytes[21], bytes[24]], field(&bytes[32..])].concat();
    let mut seeds = Vec::new();
    for text in [
        include_str!("../../../api/testdata/wire-v1.txt"),
        include_str!("../../../api/testdata/wire-v1-versions.txt"),
        include_str!("../../../api/testdata/wire-v1-keyspaces.txt"),
    ] {
        // Each frame follows the hello of its direction, both alone and in the whole exchange.
        let (mut hello, mut exchange) = (Vec::new(), Vec::new());
        for (name, bytes) in golden(text) {
            if name.starts_with("Hello") {
                hello = [vec![5], frame(&bytes)].concat();
                exchange.clone_from(&hello);
            } else {
                exchange.extend(frame(&bytes));
                seeds.extend([[hello.clone(), frame(&bytes)].concat(), exchange.clone()]);
            }
        }
    }
    seeds
}

fn peer_protocol() -> Seeds {
    let mut seeds = Vec::new();
    for text in [
        include_str!("../../../net/testdata/peer-v1.txt"),
        include_str!("../../../net/testdata/peer-v2.txt"),
        include_str!("../../../net/testdata/peer-v3.txt"),
        include_str!("../../../net/testdata/peer-v4.txt"),
    ] {
        let mut hello = Vec::new();
        for (name, mut bytes) in golden(text) {
            match name {
                "hello" => {
                    // Swap the two member ids: the golden messages travel the other way.
                    bytes[64..80].rotate_left(8);
                    hello = [vec![5, 1, 1, 0], field(&bytes[40..])].concat();
                }
                "refusal" => seeds.push([vec![5, 0, 2, 0], field(&bytes[40..])].concat()),
                "frame" => seeds.push([hello.clone(), vec![255, 0], field(&bytes)].concat()),
                _ => seeds.push([hello.clone(), vec![3, 1], field(&bytes)].concat()),
            }
        }
    }
    seeds
}

fn wal_recovery() -> Seeds {
    let mut segment = vec![0; 16 << 10];
    for line in include_str!("../../../engine/testdata/wal-1.hex").lines() {
        let (offset, row) = line.split_once(": ").expect("an offset and a row");
        let offset = usize::from_str_radix(offset, 16).expect("a hexadecimal offset");
        segment[offset..offset + 16].copy_from_slice(&hex(&row.replace(' ', "")));
    }
    let mut seeds = vec![[&[0], &segment[..]].concat()];
    // No corruption; a corrupt payload; both copies of the header corrupt.
    for edits in [&[][..], &[0, 2, 1], &[0, 0, 1, 0xff, 0x0f, 1]] {
        let mut seed = vec![1];
        for (number, frame) in segment.chunks(4096).cycle().take(6).enumerate() {
            let size = |at: usize| usize::from(u16::from_le_bytes([frame[at], frame[at + 1]]));
            seed.extend([frame[14], 1]);
            seed.extend(field(&frame[96..][..size(92) * 112]));
            seed.extend(field(&frame[size(84)..][..size(88)]));
            seed.extend(field(if number == 2 { edits } else { &[] }));
        }
        seeds.push(seed);
    }
    seeds
}

fn backup_file() -> Seeds {
    let write = |plan| {
        let mut file = Vec::new();
        let mut writer = Writer::new(plan, &mut file);
        // The last value overflows its page, which also makes the bucket's root a branch.
        for (main, padding) in [(1, 0), (2, 0), (3, 5000)] {
            let mut value = b"\x0a\x01k\x10\x02".to_vec();
            value.resize(value.len() + padding, 0);
            writer.put(&record::RevisionKey { main, sub: 0 }.encode(), &value, &mut file);
        }
        writer.end_bucket(record::KEYS, &mut file);
        let (key, value) = record::encode_lease(7, 60);
        writer.put(&key, &value, &mut file);
        writer.end_bucket(record::LEASES, &mut file);
        writer.end_bucket(record::META, &mut file);
        (writer.finish(&mut file), file)
    };
    let (_, file) = write(Some(write(None).0));
    let mut pages = vec![1];
    for (number, page) in file.chunks(4096).enumerate() {
        // The second meta page stays empty, so that the reader uses the first.
        let used = page.iter().rposition(|byte| *byte != 0).filter(|_| number != 1);
        pages.extend(field(&page[..used.map_or(0, |last| last + 1)]));
    }
    vec![pages, [vec![0], file].concat()]
}

/// Parses a golden file whose lines are a name and hexadecimal bytes.
fn golden(text: &str) -> impl Iterator<Item = (&str, Vec<u8>)> {
    text.lines().filter_map(|line| line.split_once(' ')).map(|(name, bytes)| (name, hex(bytes)))
}

/// Parses hexadecimal bytes, in which the golden files abbreviate a page of zeros.
fn hex(text: &str) -> Vec<u8> {
    let text = text.replace("(4096 zeros)", &"00".repeat(4096));
    let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).expect("hexadecimal digits");
    (0..text.len()).step_by(2).map(byte).collect()
}
