//! Tests one simulated member's HTTP/1 endpoints (health probes, version and metrics), and its
//! timeout for connections that send too little.

use shard::input::ListenerKind;
use sim::member::{SimMember, Storage, config};

/// Sends a request in pieces of `piece_size_bytes` and returns the response.
fn send_in_pieces(member: &mut SimMember, request: &str, piece_size_bytes: usize) -> String {
    let connection = member.connect(ListenerKind::Client);
    member.settle();
    for piece in request.as_bytes().chunks(piece_size_bytes) {
        member.receive(connection, piece.to_vec());
        member.settle();
    }
    let response = String::from_utf8(member.take_sent(connection)).expect("text");
    member.disconnect(connection);
    member.settle();
    response
}

#[test]
fn probes_are_served_however_their_bytes_are_split() {
    let mut member =
        SimMember::start(config(), Storage::default(), 1_000_000).expect("the member starts");
    for piece_size_bytes in [1, 3, 1000] {
        for (path, body) in [
            ("/version", r#"{"etcdserver":"3.7.1","etcdcluster":"3.7.0","storage":"3.7.0","#),
            ("/version", r#","clusterVersion":15,"clusterVersionMax":15}}"#),
            ("/health", r#"{"health":"true","reason":""}"#),
            ("/livez", "ok\n"),
            ("/readyz?verbose", "[+]linearizable_read ok\n"),
            ("/metrics", "metrics\n"),
        ] {
            let request = format!("GET {path} HTTP/1.1\r\nHost: sim\r\n\r\n");
            let response = send_in_pieces(&mut member, &request, piece_size_bytes);
            assert!(response.starts_with("HTTP/1.1 200 "), "{path}: {response}");
            assert!(response.contains(body), "{path}: {response}");
        }
    }
    let response = send_in_pieces(&mut member, "GET /nothing HTTP/1.1\r\nHost: sim\r\n\r\n", 1000);
    assert!(response.starts_with("HTTP/1.1 404 "), "{response}");
    let response =
        send_in_pieces(&mut member, "\u{16}\u{3}\u{1}garbage, as long as a frame header", 1000);
    assert!(response.starts_with("HTTP/1.1 400 "), "{response}");
}

#[test]
fn a_connection_that_sends_too_little_to_show_its_protocol_is_closed() {
    let mut member =
        SimMember::start(config(), Storage::default(), 1_000_000).expect("the member starts");
    for listener in [ListenerKind::Client, ListenerKind::Binary] {
        let (silent, short) = (member.connect(listener), member.connect(listener));
        member.settle();
        member.receive(short, b"SSH-2.0-x\r\n".to_vec());
        member.settle();
        member.advance(19_000_000);
        assert!(member.is_connected(silent));
        for _ in 0..20 {
            member.advance(100_000);
        }
        assert!(!member.is_connected(silent), "{listener:?}");
        assert!(!member.is_connected(short), "{listener:?}");
    }
}
