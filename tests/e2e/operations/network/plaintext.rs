//! Tests the warnings about plaintext listeners, and connections on which only one end uses TLS.

use super::*;

/// The beginning of a TLS handshake.
pub const TLS_HELLO: &[u8] = b"\x16\x03\x01\x02\x00\x01";

#[test]
fn each_listener_that_bypasses_certificates_is_named_at_startup() {
    let ca = authority(&["127.0.0.1"]);
    let [secure, secure_peer, client, metrics, keyspace] = [(); 5].map(|()| free_address());
    let socket = format!("unix://{}", ca.path("socket").display());
    let mut member =
        member(&CORESTONE, "m", &[tls_flags(&ca, ""), tls_flags(&ca, "peer-")].concat());
    let peer = member.peer_url();
    member.add_flag(&format!("--listen-client-urls=https://{secure},http://{client},{socket}"));
    member.add_flag(&format!("--listen-peer-urls=https://{secure_peer},{peer}"));
    member.add_flag(&format!("--listen-metrics-urls=http://{metrics}"));
    member.add_flag(&format!("--listen-keyspace-urls=events=http://{keyspace}"));
    member.restart();
    let log = member.log().tail(usize::MAX);
    let warnings: Vec<_> =
        log.lines().filter(|line| line.contains("ignoring client cert auth")).collect();
    let expected = [
        ("peer-url", peer),
        ("client-url", format!("http://{client}")),
        ("client-url", socket),
        ("metrics-url", format!("http://{metrics}")),
        ("binary-url", format!("http://127.0.0.1:{}", member.binary_address().1)),
        ("client-url", format!("http://{keyspace}")),
    ];
    assert_eq!(warnings.len(), expected.len(), "{log}");
    for (line, (field, url)) in warnings.iter().zip(expected) {
        assert_eq!(serde_json::from_str::<Value>(line).unwrap()[field], url);
    }
}

/// Sends `first`, checks that the member closes the connection, and returns its reply and log line.
fn rejection(member: &Member, address: &str, first: &[u8]) -> (Vec<u8>, String) {
    let mut stream = connect(address);
    stream.write_all(first).unwrap();
    let mut reply = Vec::new();
    stream.read_to_end(&mut reply).unwrap();
    (reply, logged(member, &format!(r#""remote-addr":"{}""#, stream.local_addr().unwrap())))
}

#[test]
fn the_wrong_kind_of_connection_is_closed_and_logged_on_every_port() {
    let ca = authority(&["127.0.0.1"]);
    let (secure, metrics) = (free_address(), free_address());
    let mut member = member(&CORESTONE, "m", &tls_flags(&ca, ""));
    let (client, peer) = (member.client_url(), member.peer_url());
    member.add_flag(&format!("--listen-client-urls={client},https://{secure}"));
    member.add_flag(&format!("--listen-metrics-urls=http://{metrics}"));
    member.restart();
    let binary = format!("127.0.0.1:{}", member.binary_address().1);
    for address in [address_of(&client), address_of(&peer), &metrics, &binary] {
        let (reply, line) = rejection(&member, address, TLS_HELLO);
        assert!(reply.starts_with(b"HTTP/1.1 400 "), "{reply:?}");
        assert!(line.contains("this port does not use TLS"), "{line}");
    }
    let (reply, line) = rejection(&member, &secure, b"GET /health HTTP/1.1\r\n\r\n");
    assert!(reply.ends_with(b"Client sent an HTTP request to an HTTPS server.\n"), "{reply:?}");
    assert!(line.contains("first record does not look like a TLS handshake"), "{line}");
    let (_, line) = rejection(&member, &secure, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
    assert!(line.contains("this port requires TLS"), "{line}");
}

#[test]
fn both_members_log_a_peer_url_with_the_wrong_scheme() {
    let ca = authority(&["127.0.0.1"]);
    let (plain, secure) = (free_address(), free_address());
    let cluster = format!("plain=https://{plain},secure=http://{secure}");
    let start = |name: &str, listened: String, advertised: String| {
        let mut member = member(&CORESTONE, name, &tls_flags(&ca, "peer-"));
        member.add_flag("--peer-client-cert-auth=false");
        member.add_flag(&format!("--listen-peer-urls={listened}"));
        member.add_flag(&format!("--initial-advertise-peer-urls={advertised}"));
        member.set_initial_cluster(&cluster, false);
        member.spawn();
        member
    };
    let plain = start("plain", format!("http://{plain}"), format!("https://{plain}"));
    let secure = start("secure", format!("https://{secure}"), format!("http://{secure}"));
    logged(&plain, "this port does not use TLS");
    logged(&plain, "the peer's port requires TLS");
    logged(&secure, "this port requires TLS");
    logged(&secure, "the peer's port does not use TLS");
}
