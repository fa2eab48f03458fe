//! Opens watches whose clients stop reading, as paused processes do.

use std::io::Write;
use std::net::TcpStream;

use api::wire::Opcode;
use net::etcd::proto::etcdserverpb as pb;
use prost::Message;
use serde_json::json;

use super::clients::allow_many_files;
use super::http2::Http2;
use super::link::{exchange, greet, http2_head};
use super::opcodes;
use crate::host::{Host, base64};

/// Watches the key `k` on `count` connections, of all protocols. Their flow control allows any amount.
pub fn stalled_watchers(host: &Host, count: usize) -> Vec<TcpStream> {
    allow_many_files();
    let json = json!({"create_request": {"key": base64("k")}});
    let requests = [grpc_watch(), host.tenant("default").request("watch", &json).into_bytes()];
    let open = |number: usize| match requests.get(number % 3) {
        Some(request) => {
            let mut socket = TcpStream::connect(host.address()).unwrap();
            socket.write_all(request).unwrap();
            socket.peek(&mut [0]).unwrap();
            socket
        }
        None => {
            let mut socket = TcpStream::connect(host.member().binary_address()).unwrap();
            greet(&mut socket, "default").unwrap();
            let watch = opcodes::frame(Opcode::WatchCreate, 2, &opcodes::watch(b"k", b"", 0));
            exchange(&mut socket, &watch).unwrap();
            socket
        }
    };
    (0..count).map(open).collect()
}

fn grpc_watch() -> Vec<u8> {
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let message = pb::WatchRequest { request_union }.encode_to_vec();
    let mut output = Vec::new();
    let mut session = Http2::new(true, &mut output);
    session.open(&http2_head("/etcdserverpb.Watch/Watch", &[], true), &mut output);
    session.send([&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat(), false);
    session.transmit(&mut output);
    output
}
