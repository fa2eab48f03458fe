//! Tests of outgoing connections on both I/O drivers (portable and io_uring): successful, refused
//! and timed-out dials.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use shard::effect::{Effect, Effects};
use shard::input::{ConnectionId, DialFailure, DialId, Input};
use shard::limits::DIAL_TIMEOUT_US;

use super::running::{Driver, Running, TIMEOUT, serve_and_stop};

/// A dial's ID, outcome and duration.
type Dialed = (DialId, Result<ConnectionId, DialFailure>, Duration);

/// Dials all URLs at once, and sends "hello" on each connection that succeeds.
fn dial(driver: Driver, urls: Vec<String>) -> (Running, Receiver<Dialed>) {
    let (ended, outcomes) = channel();
    let running = Running::start(driver, move |_| {
        let mut is_first = true;
        let mut started = None;
        move |now_us: u64, inputs: &mut Vec<Input>, effects: &mut Effects| {
            serve_and_stop(&mut is_first, inputs, effects);
            let started = *started.get_or_insert_with(|| {
                for (n, url) in urls.iter().enumerate() {
                    effects.push(Effect::Dial { dial: DialId(n as u64), url: url.clone() });
                }
                now_us
            });
            for input in inputs.drain(..) {
                let (dial, outcome) = match input {
                    Input::Dialed { dial, connection } => {
                        let bytes = b"hello".to_vec();
                        effects.push(Effect::Transmit { connection, bytes });
                        (dial, Ok(connection))
                    }
                    Input::DialFailed { dial, failure } => (dial, Err(failure)),
                    Input::Received { connection, bytes } => {
                        effects.push(Effect::Transmit { connection, bytes });
                        continue;
                    }
                    _ => continue,
                };
                // The test may already have dropped the receiver.
                let _ = ended.send((dial, outcome, Duration::from_micros(now_us - started)));
            }
        }
    });
    (running, outcomes)
}

/// A dialed connection carries data, whether its URL has an IP address, `localhost` or a socket
/// path.
fn dialed_connections_carry_bytes(driver: Driver) {
    fn check(mut stream: impl Read + Write) {
        let mut bytes = [0; 5];
        stream.read_exact(&mut bytes).unwrap();
        assert_eq!(&bytes, b"hello");
        stream.write_all(b"world").unwrap();
        stream.read_exact(&mut bytes).unwrap();
        assert_eq!(&bytes, b"world");
    }
    let four = TcpListener::bind("127.0.0.1:0").unwrap();
    let by_name = TcpListener::bind("127.0.0.1:0").unwrap();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("peer");
    let unix = std::os::unix::net::UnixListener::bind(&path).unwrap();
    let mut urls = vec![
        format!("http://{}", four.local_addr().unwrap()),
        format!("http://localhost:{}", by_name.local_addr().unwrap().port()),
        format!("unix://{}", path.display()),
    ];
    // Nothing listens on the IPv4 address of this port, so the dial falls back to IPv6.
    let six = TcpListener::bind("[::1]:0").ok();
    urls.extend(
        six.iter()
            .map(|listener| format!("http://localhost:{}", listener.local_addr().unwrap().port())),
    );
    let count = urls.len();
    let (running, outcomes) = dial(driver, urls);
    check(four.accept().unwrap().0);
    check(by_name.accept().unwrap().0);
    check(unix.accept().unwrap().0);
    six.iter().for_each(|listener| check(listener.accept().unwrap().0));
    let mut connections: Vec<_> = (0..count)
        .map(|_| outcomes.recv_timeout(TIMEOUT).unwrap().1.expect("the address has a listener"))
        .collect();
    connections.sort();
    connections.dedup();
    assert_eq!(connections.len(), count, "connection IDs are unique");
    running.stop().unwrap();
}

/// An address without a listener gives `Refused`, and an https URL without TLS settings gives
/// `Unreachable`. Neither waits for the timeout.
fn refused_and_unreachable_dials_are_distinguished(driver: Driver) {
    let gone = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let urls = vec![
        format!("http://{gone}"),
        format!("http://localhost:{}", gone.port()),
        "unix:///nowhere/at/all".to_owned(),
        "https://127.0.0.1:1".to_owned(),
    ];
    let (running, outcomes) = dial(driver, urls);
    let mut failures: Vec<_> = (0..4)
        .map(|_| {
            let (dial, outcome, took) = outcomes.recv_timeout(TIMEOUT).unwrap();
            assert!(took < Duration::from_micros(DIAL_TIMEOUT_US), "{dial:?} took {took:?}");
            (dial.0, outcome.expect_err("the address has no listener"))
        })
        .collect();
    failures.sort_by_key(|(dial, _)| *dial);
    use DialFailure::{Refused, Unreachable};
    assert_eq!(failures, [(0, Refused), (1, Refused), (2, Refused), (3, Unreachable)]);
    running.stop().unwrap();
}

/// A dial to an unresponsive address or an unresolvable name fails by the timeout.
fn an_unresponsive_dial_times_out(driver: Driver) {
    // The kernel drops connection requests to a listener whose backlog is full.
    let silent = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    let any: SocketAddr = (Ipv4Addr::LOCALHOST, 0).into();
    silent.bind(&any.into()).unwrap();
    silent.listen(0).unwrap();
    let address = silent.local_addr().unwrap();
    let _queue: Vec<_> = (0..4)
        .map(|_| {
            let socket =
                socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
            socket.set_nonblocking(true).unwrap();
            // Starting the connection is enough to fill the backlog.
            let _ = socket.connect(&address);
            socket
        })
        .collect();
    let url = format!("http://{}", address.as_socket().unwrap());
    let (running, outcomes) = dial(driver, vec![url, "http://missing.invalid:1".to_owned()]);
    for _ in 0..2 {
        let (dial, outcome, took) = outcomes.recv_timeout(TIMEOUT).unwrap();
        assert_eq!(outcome, Err(DialFailure::Unreachable));
        if dial == DialId(0) {
            assert!(Duration::from_micros(DIAL_TIMEOUT_US) <= took, "{took:?}");
        }
    }
    running.stop().unwrap();
}

on_both_drivers! {
    dialed_connections_carry_bytes
    refused_and_unreachable_dials_are_distinguished
    an_unresponsive_dial_times_out
}
