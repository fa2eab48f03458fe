//! Detects the protocol of a new connection from its first bytes, and words the refusal for a client
//! that has connected to the wrong port.
//!
//! Invariants:
//! - On the client and binary ports, a valid binary hello is detected as such however its bytes are split.
//! - A refusal is in the protocol that the client speaks, so that the client can show its text.

use api::status::{Code, Status};
use api::wire::{self, FrameHeader};
use net::http1;

use super::Context;
use crate::ids::ConnectionId;
use crate::input::ListenerKind;

/// The offset of the highest byte of a binary frame's size. It is zero in a hello, and never in the
/// head of an HTTP request.
const SIZE_HIGH_OFFSET: usize = 19;

/// What a client speaks or asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    /// HTTP/2, and so usually gRPC.
    Grpc,
    Http,
    Binary,
    /// corestone's peer protocol.
    Peer,
    /// An HTTP request of etcd's peer protocol.
    EtcdPeer,
    /// The HTTP request for the member list that a joining member makes.
    Join,
    /// An HTTP request to the JSON gateway.
    Gateway,
    Unknown,
}

/// Detects the protocol. `None` means that more bytes are needed.
pub(super) fn detect(port: ListenerKind, bytes: &[u8]) -> Option<Protocol> {
    if net::peer::MAGIC.starts_with(&bytes[..bytes.len().min(net::peer::MAGIC.len())]) {
        return (net::peer::MAGIC.len() <= bytes.len()).then_some(Protocol::Peer);
    }
    let body = bytes.get(size_of::<FrameHeader>()..).unwrap_or_default();
    if body.starts_with(&wire::MAGIC.to_le_bytes()) && bytes[SIZE_HIGH_OFFSET] == 0 {
        return Some(Protocol::Binary);
    }
    let protocol = match http1::sniff(bytes) {
        http1::Protocol::NeedMore => return None,
        http1::Protocol::Http2 => return Some(Protocol::Grpc),
        http1::Protocol::Http1 => Protocol::Http,
        http1::Protocol::Unknown => Protocol::Unknown,
    };
    // A binary frame starts with checksums, which can look like the start of anything.
    match (bytes.get(SIZE_HIGH_OFFSET), port) {
        (_, ListenerKind::Metrics | ListenerKind::Peer) => Some(protocol),
        (None, _) => {
            let has_head = bytes.ends_with(b"\r\n\r\n") || bytes.ends_with(b"\n\n");
            (protocol == Protocol::Http && has_head).then_some(protocol)
        }
        (Some(1..), _) if protocol == Protocol::Http => Some(protocol),
        (Some(_), ListenerKind::Binary) => Some(Protocol::Binary),
        // This may be a hello whose magic number has not arrived yet.
        (Some(0), ListenerKind::Client) if body.len() < size_of_val(&wire::MAGIC) => None,
        (Some(_), ListenerKind::Client) => Some(protocol),
    }
}

/// Logs that a client used `protocol` on a port that does not serve it. Returns the error for the
/// client, whose code makes gRPC clients give up instead of retrying.
#[cold]
pub(super) fn refuse(
    (connection, port): (ConnectionId, ListenerKind),
    protocol: Protocol,
    context: &mut Context,
) -> Status {
    let reason = reason(port, protocol);
    let message = "refused a client that speaks the wrong protocol for the port; correct its URL";
    context.log.on_refused(connection, (message, &reason), Vec::new(), context.now_us);
    Status::new(Code::FailedPrecondition, format!("corestone: {reason}"))
}

/// Like [`refuse`], but returns the only bytes that the connection is to send.
pub(super) fn refuse_connection(
    (connection, port): (ConnectionId, ListenerKind),
    protocol: Protocol,
    context: &mut Context,
) -> Vec<u8> {
    let status = refuse((connection, port), protocol, context);
    if protocol == Protocol::Binary {
        return wire::refusal(&status);
    }
    let head = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\n";
    let (text, size_bytes) = (&status.message, status.message.len() + 1);
    format!("{head}Content-Length: {size_bytes}\r\nConnection: close\r\n\r\n{text}\n").into_bytes()
}

fn reason(port: ListenerKind, protocol: Protocol) -> String {
    let port = match port {
        ListenerKind::Client => "client",
        ListenerKind::Binary => "binary",
        ListenerKind::Metrics => "metrics",
        ListenerKind::Peer => "peer",
    };
    let (what, advice) = match protocol {
        Protocol::Grpc => ("gRPC or HTTP/2", "use a URL from --listen-client-urls"),
        Protocol::Http => ("HTTP requests", "use a URL from --listen-client-urls"),
        Protocol::Gateway => ("the JSON gateway", "use a URL from --listen-client-urls"),
        Protocol::Binary => ("the binary protocol", "use a URL from --listen-client-urls"),
        Protocol::Peer | Protocol::Join => ("other members", "use a URL from --listen-peer-urls"),
        Protocol::EtcdPeer => (
            "etcd's peer protocol",
            "etcd and corestone members cannot form one cluster, so move the data with a backup",
        ),
        Protocol::Unknown => {
            ("this unrecognized protocol", "check the port and whether the URL has TLS")
        }
    };
    format!("this is the {port} port, which does not serve {what}; {advice}")
}

#[cfg(test)]
mod tests {
    use api::wire::{ClientHello, ClientSession};

    use super::*;

    /// The first verdict when `bytes` arrive one by one.
    fn detect_slowly(port: ListenerKind, bytes: &[u8]) -> Option<Protocol> {
        (1..=bytes.len()).find_map(|size| detect(port, &bytes[..size]))
    }

    #[test]
    fn a_binary_hello_is_detected_whatever_its_checksums_look_like() {
        let hello = ClientSession::new(&ClientHello::default()).output().to_vec();
        for start in [&b""[..], b"GET / HTTP/1.1\r\n", b"PRI * HTTP/2.0\r\n", b"\x16\x03", b"core"]
        {
            let hello = [start, &hello[start.len()..]].concat();
            assert_eq!(detect_slowly(ListenerKind::Binary, &hello), Some(Protocol::Binary));
            assert_eq!(detect_slowly(ListenerKind::Client, &hello), Some(Protocol::Binary));
        }
    }

    #[test]
    fn an_http_request_may_have_the_magic_number_where_a_hello_has_it() {
        let request = [format!("{:a<32}", "GET /").as_bytes(), &wire::MAGIC.to_le_bytes()].concat();
        assert_eq!(detect(ListenerKind::Client, &request), Some(Protocol::Http));
    }

    #[test]
    fn other_protocols_are_detected_on_every_port() {
        for port in [ListenerKind::Client, ListenerKind::Binary, ListenerKind::Metrics] {
            for (bytes, protocol) in [
                (&b"GET / HTTP/1.0\r\n\r\n"[..], Protocol::Http),
                (b"POST /v3/kv/range HTTP/1.1\r\n", Protocol::Http),
                (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", Protocol::Grpc),
                (b"corepeer", Protocol::Peer),
            ] {
                assert_eq!(detect_slowly(port, bytes), Some(protocol), "{port:?}");
            }
        }
    }
}
