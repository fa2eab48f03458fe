//! Tests that a client at the wrong port is refused at once, in its own protocol and with a text
//! that names the port, and that the member logs it.

use std::io::Read;

use api::wire::{ClientHello, ClientSession, Opcode, check_frame};
use kit::process::Member;
use kit::runtime::block_on_within;
use kit::tool::binary_endpoint;
use kit::wait::TIMEOUT;
use net::etcd::proto::etcdserverpb::StatusRequest;

use super::clients::{CORESTONE, Http1, Http2, address_of, body_of, free_address, log_line};

/// Starts a member, and returns it with the name and address of each of its ports.
fn start() -> (Member, [(&'static str, String); 4]) {
    let metrics = free_address();
    let member = Member::start(&CORESTONE, &[&format!("--listen-metrics-urls=http://{metrics}")]);
    let (client, peer) = (address_of(&member.client_url()), address_of(&member.peer_url()));
    let binary = binary_endpoint(&member);
    (member, [("client", client), ("binary", binary), ("metrics", metrics), ("peer", peer)])
}

/// Asserts that `text` and a log line say that `port` does not serve `what`. Returns the address
/// in that line.
fn assert_refused(member: &Member, text: &str, port: &str, what: &str) -> String {
    let reason = format!("this is the {port} port, which does not serve {what}");
    assert!(text.contains(&reason), "{text:?} lacks {reason:?}");
    log_line(member, &reason)["remote"].as_str().unwrap().to_owned()
}

#[test]
fn the_first_bytes_of_another_protocol_are_refused() {
    let (member, ports) = start();
    let hello = ClientSession::new(&ClientHello::default()).output().to_vec();
    for (bytes, what, served_on) in [
        (&hello[..], "the binary protocol", &["client", "binary"][..]),
        (&net::peer::MAGIC, "other members", &["peer"]),
    ] {
        for (port, address) in ports.iter().filter(|(port, _)| !served_on.contains(port)) {
            let mut socket = Http1::connect(address);
            socket.write(bytes);
            let mut response = Vec::new();
            socket.0.read_to_end(&mut response).unwrap();
            let remote = assert_refused(&member, &String::from_utf8_lossy(&response), port, what);
            assert_eq!(remote, socket.local_address());
            if bytes == hello {
                let (frame, _) = check_frame(&response, response.len()).unwrap().unwrap();
                assert_eq!((frame.opcode, frame.request_id), (Opcode::Error, 0));
            }
        }
    }
}

#[test]
fn http_requests_for_another_port_are_refused() {
    let (member, [client, binary, metrics, peer]) = start();
    for ((port, address), start, status, what) in [
        (&binary, "GET /health", 400, "HTTP requests"),
        (&client, "GET /raft/stream/message/1", 412, "etcd's peer protocol"),
        (&metrics, "GET /raft/probing", 412, "etcd's peer protocol"),
        (&peer, "POST /raft", 412, "etcd's peer protocol"),
        (&client, "GET /members", 404, "other members"),
        (&metrics, "POST /v3/kv/put", 404, "the JSON gateway"),
        (&peer, "POST /v3/kv/put", 404, "the JSON gateway"),
    ] {
        let mut http = Http1::connect(address);
        let (head, body) = http.exchange(start, &["Host: member"], "");
        assert_eq!(head.status(), status, "{start} at the {port} port");
        assert_eq!(assert_refused(&member, &body, port, what), http.local_address());
    }
}

#[test]
fn grpc_is_served_on_the_client_and_binary_ports_only() {
    let (member, [client, binary, metrics, peer]) = start();
    block_on_within(TIMEOUT, async {
        let status = async |address: &str| {
            Http2::connect(address).await.grpc("Maintenance/Status", "", &StatusRequest {}).await
        };
        for (_, address) in [&client, &binary] {
            status(address).await.unwrap();
        }
        for (port, address) in [&metrics, &peer] {
            let error = status(address).await.unwrap_err();
            assert!(error.starts_with("9 "), "clients do not retry FailedPrecondition: {error}");
            assert_refused(&member, &error, port, "gRPC");
        }
        for (port, address) in [&binary, &metrics, &peer] {
            let put = http::Request::post("http://member/v3/kv/put");
            let response = Http2::connect(address).await.send(put, r#"{"key":"YQ=="}"#).await;
            assert_eq!(response.status(), 400);
            assert_refused(&member, &String::from_utf8(body_of(response).await).unwrap(), port, "");
        }
    });
}
