//! Tests that what clients leave in the kernel's socket buffers stays within the member's memory limit,
//! as a cgroup would count it.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use kit::wait::Wait;
use serde_json::json;

use crate::flood::{Call, Clients, Condition, Flood, Shape, stalled_watchers};
use crate::host::{Host, base64, limit_bytes};
use crate::{MIB, TIMEOUT};

#[track_caller]
fn assert_within_limit(host: &Host) {
    let (heap_bytes, socket_bytes) = (host.heap_bytes(), host.socket_bytes());
    let (heap, sockets) = (heap_bytes / MIB, socket_bytes / MIB);
    assert!(heap_bytes + socket_bytes <= limit_bytes(), "heap {heap} MiB, sockets {sockets} MiB");
}

#[test]
fn two_thousand_watchers_that_stop_reading_leave_the_others_served() {
    let host = Host::start(1, &[]);
    let tenant = host.tenant("default");
    let _stalled = stalled_watchers(&host, 2_000);
    let mut reader = TcpStream::connect(host.address()).unwrap();
    reader.set_read_timeout(Some(TIMEOUT)).unwrap();
    let watch = json!({"create_request": {"key": base64("k")}});
    reader.write_all(tenant.request("watch", &watch).as_bytes()).unwrap();
    let mut receive = |text: &str| {
        let (mut received, mut buffer) = (String::new(), vec![0; MIB]);
        while !received.contains(text) {
            let size = reader.read(&mut buffer).unwrap();
            assert!(0 < size, "the member closed the connection of the client that reads");
            received += &String::from_utf8_lossy(&buffer[..size]);
        }
    };
    receive("\"created\":true");
    // Each put waits for the watchers, so that their events reach the sockets.
    for version in 1..=100 {
        tenant.put("k", 20_000).unwrap();
        receive(&format!("\"version\":\"{version}\""));
        assert_within_limit(&host);
    }
}

#[test]
fn input_that_waits_in_sockets_counts() {
    let host = Host::start(1, &[]);
    let calls = vec![Call::Binary(api::wire::Opcode::Put, 1); 20];
    let flood = Flood { calls, shape: Shape::Large, condition: Condition::Withheld };
    let _clients = Clients::flood(&host, &["default"], &flood);
    let is_counted = || {
        let (held, counted) = (host.socket_bytes(), host.counted_socket_bytes());
        (MIB < held && held <= counted / 4 * 5).then_some(()).ok_or((held, counted))
    };
    Wait::up_to(TIMEOUT).poll(is_counted).unwrap();
    assert_within_limit(&host);
}

/// The member ends each of these connections when the kernel has taken the response.
#[test]
fn responses_that_outlast_their_connections_count_and_arrive() {
    let host = Host::start(1, &[]);
    let tenant = host.tenant("default");
    tenant.put("k", 60_000).unwrap();
    let request = tenant.request("kv/range", &json!({"key": base64("k")}));
    let send = |_| {
        let socket = rustix::net::socket(
            rustix::net::AddressFamily::INET,
            rustix::net::SocketType::STREAM,
            None,
        )
        .unwrap();
        rustix::net::sockopt::set_socket_recv_buffer_size(&socket, 4 << 10).unwrap();
        rustix::net::connect(&socket, &host.address().parse::<std::net::SocketAddr>().unwrap())
            .unwrap();
        let mut socket = TcpStream::from(socket);
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.write_all(request.as_bytes()).unwrap();
        socket.peek(&mut [0]).unwrap();
        socket.shutdown(Shutdown::Write).unwrap();
        socket
    };
    let sockets: Vec<_> = (0..100).map(send).collect();
    let counted = |is_expected: fn(usize) -> bool| {
        let size_bytes = host.counted_socket_bytes();
        is_expected(size_bytes).then_some(()).ok_or(size_bytes)
    };
    Wait::up_to(TIMEOUT).poll(|| counted(|size_bytes| 5 * MIB < size_bytes)).unwrap();
    for mut socket in sockets {
        let mut response = String::new();
        socket.read_to_string(&mut response).unwrap();
        assert!(80_000 < response.len(), "the response has only {} bytes", response.len());
    }
    Wait::up_to(TIMEOUT).poll(|| counted(|size_bytes| size_bytes == 0)).unwrap();
}
