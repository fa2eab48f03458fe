//! Tests that a member keeps serving despite half-open connections, thousands of connections, and
//! clients that do not read.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use api::wire::{ClientHello, ClientSession, Message, Request, WatchCreateRequest};
use kit::process::{Member, Program};
use kit::skip;
use kit::tool::binary_endpoint;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::witness::Witness;
use crate::{TIMEOUT, client_endpoint, dial};

/// Clients send part of a handshake and stop. The server closes half-closed connections at once and
/// silent ones after a timeout, and other clients are unaffected.
pub fn half_open(program: &Program) {
    let mut member = Member::start(program, &[]);
    let mut witness = Witness::start(&member);
    let hello = ClientSession::new(&ClientHello::default()).output().to_vec();
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    let listeners = [
        (client_endpoint(&member), [preface[..9].to_vec(), b"GET /hea".to_vec(), Vec::new()]),
        (binary_endpoint(&member), [hello[..9].to_vec(), hello[..40].to_vec(), Vec::new()]),
    ];
    let mut silent = Vec::new();
    for (endpoint, beginnings) in &listeners {
        for beginning in beginnings {
            for _ in 0..HALF_OPEN_EACH {
                let mut ended = dial(endpoint);
                ended.write_all(beginning).unwrap();
                ended.shutdown(Shutdown::Write).unwrap();
                assert!(is_closed_in(&mut ended, TIMEOUT), "{endpoint} keeps {beginning:?}");
                let mut abandoned = dial(endpoint);
                abandoned.write_all(beginning).unwrap();
                silent.push((endpoint, beginning, abandoned));
            }
        }
        // A connection that is half-closed after a complete hello or preface is closed too.
        let handshake = if endpoint == &listeners[0].0 { &preface } else { &hello };
        let mut idle = dial(endpoint);
        idle.write_all(handshake).unwrap();
        idle.shutdown(Shutdown::Write).unwrap();
        assert!(is_closed_in(&mut idle, TIMEOUT), "{endpoint} keeps a half-closed connection");
    }
    witness.check(&mut member);
    for (endpoint, beginning, mut socket) in silent {
        let text = beginning.escape_ascii();
        assert!(is_closed_in(&mut socket, TIMEOUT), "{endpoint} never times out after {text}");
    }
    witness.check(&mut member);
}

fn is_closed_in(socket: &mut TcpStream, timeout: Duration) -> bool {
    let deadline = Instant::now() + timeout;
    let mut chunk = [0; 4096];
    while Instant::now() < deadline {
        socket.set_read_timeout(Some(deadline - Instant::now())).unwrap();
        match socket.read(&mut chunk) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return true,
            Err(_) => {}
        }
    }
    false
}

/// Opens 10,000 connections, or as many as the open-file limit allows. Each must get a handshake.
pub fn thousands(program: &Program) {
    // Run for one driver at a time, because both together would exceed the open-file limit.
    static ALONE: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let _alone = ALONE.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let count = CONNECTIONS.min(files_allowed().saturating_sub(FILES_RESERVED));
    if count < CONNECTIONS {
        skip("the limit of open files is too low");
    }
    let mut member = Member::start(program, &[]);
    let mut witness = Witness::start(&member);
    let hello = ClientSession::new(&ClientHello::default()).output().to_vec();
    let (binary, client) = (binary_endpoint(&member), client_endpoint(&member));
    let mut sockets = Vec::with_capacity(count);
    for slot in 0..count {
        let (endpoint, bytes) = if slot % 2 == 0 {
            (&binary, hello.as_slice())
        } else {
            (&client, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".as_slice())
        };
        let mut socket = dial(endpoint);
        socket.write_all(bytes).unwrap();
        sockets.push(socket);
    }
    for (slot, socket) in sockets.iter_mut().enumerate() {
        let mut first = [0; 16];
        let size = socket.read(&mut first).unwrap_or_else(|error| panic!("{slot}: {error}"));
        assert!(0 < size, "connection {slot} was closed");
    }
    witness.check(&mut member);
    drop(sockets);
    witness.check(&mut member);
}

/// HTTP connections to the peer port use file descriptors but do not count as clients. The member
/// keeps only the newest ones, and still serves new ones.
pub fn http_clients_on_the_peer_port(program: &Program) {
    let mut member = Member::start(program, &[]);
    let mut witness = Witness::start(&member);
    let peers = member.peer_url().replace("http://", "");
    let greet = |socket: &mut TcpStream| {
        let request = format!("GET /version HTTP/1.1\r\nHost: {peers}\r\n\r\n");
        socket.write_all(request.as_bytes()).unwrap();
        let mut first = [0; 12];
        socket.read_exact(&mut first).unwrap();
        assert_eq!(&first, b"HTTP/1.1 200");
    };
    let mut idle: Vec<TcpStream> = (0..PEER_PORT_CLIENTS)
        .map(|_| {
            let mut socket = dial(&peers);
            greet(&mut socket);
            socket
        })
        .collect();
    let kept = idle.split_off(PEER_PORT_CLIENTS - PEER_PORT_CLIENTS_KEPT);
    for mut socket in idle {
        assert!(is_closed_in(&mut socket, TIMEOUT), "an old connection was not closed");
    }
    assert_eq!(kept.len(), PEER_PORT_CLIENTS_KEPT);
    greet(&mut dial(&peers));
    witness.check(&mut member);
}

/// Raises the limit of open files as far as it goes.
fn files_allowed() -> usize {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    let current = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        Err(_) => limit.current,
    };
    current.map_or(usize::MAX, |files| usize::try_from(files).unwrap())
}

/// A client opens a watch with maximum credit and stops reading during heavy writes. The member's
/// memory stays bounded, other clients are served, and the watch later delivers every event.
pub fn slow_reader(program: &Program) {
    let mut member = Member::start(program, &[]);
    let mut witness = Witness::start(&member);
    let mut session = ClientSession::new(&ClientHello::default());
    let mut socket = dial(&binary_endpoint(&member));
    send(&mut socket, &mut session);
    receive(&mut socket, &mut session, |_| {});
    let watch = Request::WatchCreate(WatchCreateRequest {
        key: b"witness/",
        range_end: b"witness0",
        credit_bytes: 64 << 20,
        ..WatchCreateRequest::default()
    });
    session.request(&watch).unwrap();
    send(&mut socket, &mut session);
    let mut is_created = false;
    while !is_created {
        receive(&mut socket, &mut session, |message| {
            is_created |= matches!(message, Message::WatchCreated { .. });
        });
    }
    let before = resident_bytes(&member);
    witness.write(&member, BIG_EVENTS, BIG_EVENT_BYTES);
    witness.check_reads(&member);
    let grown = resident_bytes(&member).saturating_sub(before);
    // Allow for two copies of the data, plus the connection's output queue.
    let expected = 2 * BIG_EVENTS * BIG_EVENT_BYTES + QUEUED_BYTES_MAX;
    assert!(grown < expected, "{grown} bytes more for {} written", BIG_EVENTS * BIG_EVENT_BYTES);
    let mut revisions = Vec::new();
    while revisions.len() < BIG_EVENTS {
        receive(&mut socket, &mut session, |message| {
            if let Message::WatchEvents { events, .. } = message {
                revisions.extend(events.iter().map(|event| event.kv.mod_revision));
            }
        });
    }
    assert!(revisions.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{revisions:?}");
    witness.check(&mut member);
}

fn send(socket: &mut TcpStream, session: &mut ClientSession) {
    socket.write_all(&session.take_output(Vec::new())).unwrap();
}

/// Does one blocking read and passes each complete message to `on_message`.
fn receive(
    socket: &mut TcpStream,
    session: &mut ClientSession,
    mut on_message: impl FnMut(&Message<'_>),
) {
    let mut chunk = vec![0; 64 << 10];
    let size = socket.read(&mut chunk).unwrap();
    assert!(0 < size, "the server ended the connection");
    session.feed(&chunk[..size], &mut |message| on_message(&message)).unwrap();
}

fn resident_bytes(member: &Member) -> usize {
    let path = format!("/proc/{}/status", member.process_id());
    let status = std::fs::read_to_string(path).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.split_whitespace().next().unwrap().parse::<usize>().unwrap() * 1024
}

const HALF_OPEN_EACH: usize = 20;
const CONNECTIONS: usize = 10_000;
const PEER_PORT_CLIENTS: usize = 100;
const PEER_PORT_CLIENTS_KEPT: usize = 32;
const FILES_RESERVED: usize = 1500;
const BIG_EVENTS: usize = 300;
const BIG_EVENT_BYTES: usize = 100_000;
const QUEUED_BYTES_MAX: usize = 64 << 20;
