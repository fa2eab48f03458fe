//! Tests the I/O drivers under overload: the limit on client connections, backpressure (which must
//! delay input from clients but not from peers), and the limit on TLS handshakes per pass of the
//! event loop.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use member::driver::net::fair_polling::HANDSHAKES_PER_TURN_MAX;
use member::driver::net::tls::ServerTls;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig};
use shard::effect::Effects;
use shard::input::{Input, ListenerKind};
use shard::io_policy::IoHint;

use super::running::{Driver, Running, StartOptions, TIMEOUT, echo, serve_and_stop};

on_both_drivers! {
    clients_beyond_the_limit_are_rejected_but_peers_are_not
    backpressure_delays_clients_but_not_peers
    coalescing_delays_clients_but_not_peers
    handshakes_per_turn_are_limited
}

fn start_with<F>(
    driver: Driver,
    options: StartOptions,
    make: impl FnOnce() -> F + Send + 'static,
) -> Running
where
    F: FnMut(u64, &mut Vec<Input>, &mut Effects),
{
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    Running::start_with(Arc::new(directory), driver, options, |_| make())
}

/// Whether the server echoes a byte, rather than closing the connection.
fn is_echoed(stream: &mut TcpStream) -> bool {
    let mut bytes = [0];
    let read = stream.write_all(b"x").and_then(|()| stream.read(&mut bytes));
    match read {
        Ok(size) => size == 1,
        Err(error) => {
            let gone = [ErrorKind::ConnectionReset, ErrorKind::BrokenPipe];
            assert!(gone.contains(&error.kind()), "{error}");
            false
        }
    }
}

fn clients_beyond_the_limit_are_rejected_but_peers_are_not(driver: Driver) {
    let options = StartOptions { client_slots: Some(3), ..StartOptions::default() };
    let running = start_with(driver, options, || echo(Arc::new(Mutex::default())));
    running.await_serving();
    let mut clients: Vec<_> = (0..3).map(|_| running.connect()).collect();
    assert!(clients.iter_mut().all(is_echoed));
    assert!(!is_echoed(&mut running.connect()));
    for _ in 0..5 {
        let mut peer = TcpStream::connect(running.peer_address).unwrap();
        peer.set_read_timeout(Some(TIMEOUT)).unwrap();
        assert!(is_echoed(&mut peer));
    }
    assert!(clients.iter_mut().all(is_echoed));
    clients.pop();
    let began = Instant::now();
    while !is_echoed(&mut running.connect()) {
        assert!(began.elapsed() < TIMEOUT, "closing a connection frees its slot");
    }
    running.stop().unwrap();
}

/// Under backpressure the program receives peer input but no client input, and is stepped
/// continuously.
fn backpressure_delays_clients_but_not_peers(driver: Driver) {
    let (seen, received) = channel();
    let running = start_with(driver, StartOptions::default(), move || {
        let (mut is_first, mut has_backpressure) = (true, false);
        let mut peers = Vec::new();
        move |_, inputs: &mut Vec<Input>, effects: &mut Effects| {
            serve_and_stop(&mut is_first, inputs, effects);
            for input in inputs.drain(..) {
                match input {
                    Input::Accepted { connection, listener: ListenerKind::Peer } => {
                        peers.push(connection)
                    }
                    Input::Received { connection, bytes } => {
                        // The client's first message turns backpressure on, and the peer's turns it
                        // off.
                        has_backpressure = !peers.contains(&connection) && bytes == b"one";
                        seen.send(String::from_utf8(bytes).unwrap()).unwrap();
                    }
                    _ => {}
                }
            }
            if has_backpressure {
                effects.hint = IoHint::Backpressure;
            }
        }
    });
    running.await_serving();
    let mut client = running.connect();
    let mut peer = TcpStream::connect(running.peer_address).unwrap();
    client.write_all(b"one").unwrap();
    assert_eq!(received.recv_timeout(TIMEOUT).unwrap(), "one");
    client.write_all(b"two").unwrap();
    peer.write_all(b"peer").unwrap();
    assert_eq!(received.recv_timeout(TIMEOUT).unwrap(), "peer");
    assert_eq!(received.recv_timeout(TIMEOUT).unwrap(), "two");
    running.stop().unwrap();
}

/// While the program coalesces, peer input arrives at once and client input at the given time, and
/// the core sleeps in between.
fn coalescing_delays_clients_but_not_peers(driver: Driver) {
    let (seen, received) = channel();
    let running = start_with(driver, StartOptions::default(), move || {
        let (mut is_first, mut until_us, mut steps) = (true, 0, 0);
        move |now_us, inputs: &mut Vec<Input>, effects: &mut Effects| {
            serve_and_stop(&mut is_first, inputs, effects);
            steps += 1;
            for input in inputs.drain(..) {
                let Input::Received { bytes, .. } = input else { continue };
                seen.send((bytes[0], now_us < until_us, steps)).unwrap();
                // The byte selects a wait that is longer than the test, a short one, or none.
                until_us = match bytes[0] {
                    b'l' => now_us + 2 * TIMEOUT.as_micros() as u64,
                    b's' => now_us + 50_000,
                    _ => 0,
                };
            }
            effects.hint = effects.hint.max(IoHint::Coalesce { until_us });
        }
    });
    running.await_serving();
    let next = || {
        let (byte, is_early, steps) = received.recv_timeout(TIMEOUT).unwrap();
        assert!(steps < 100, "the core does not sleep");
        (byte, is_early)
    };
    let mut client = running.connect();
    drop(TcpStream::connect(running.peer_address).unwrap());
    let mut peer = TcpStream::connect(running.peer_address).unwrap();
    peer.write_all(b"p").unwrap();
    assert_eq!(next(), (b'p', false));
    client.write_all(b"l").unwrap();
    assert_eq!(next(), (b'l', false));
    client.write_all(b"c").unwrap();
    peer.write_all(b"s").unwrap();
    assert_eq!(next(), (b's', true));
    assert_eq!(next(), (b'c', false));
    running.stop().unwrap();
}

/// Returns matching server and client TLS configurations.
fn tls_configs() -> (ServerTls, Arc<ClientConfig>) {
    let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let certificate = certified.cert.der().clone();
    let key = PrivatePkcs8KeyDer::from(certified.signing_key.serialize_der()).into();
    let provider = Arc::new(aws_lc_rs::default_provider());
    let mut trusted = RootCertStore::empty();
    trusted.add(certificate.clone()).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)
        .unwrap();
    let client = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(trusted)
        .with_no_client_auth();
    (
        ServerTls { config: Arc::new(config), authenticates_users: false, checks_addresses: false },
        Arc::new(client),
    )
}

/// Runs a client handshake up to its last flight. Returns that flight, unsent, followed by one byte
/// of data.
fn final_handshake_bytes(config: &Arc<ClientConfig>, stream: &mut TcpStream) -> Vec<u8> {
    let name = "localhost".try_into().unwrap();
    let mut client = ClientConnection::new(Arc::clone(config), name).unwrap();
    while client.is_handshaking() {
        while client.wants_write() {
            client.write_tls(stream).unwrap();
        }
        client.read_tls(stream).unwrap();
        client.process_new_packets().unwrap();
    }
    client.writer().write_all(b"x").unwrap();
    let mut flight = Vec::new();
    while client.wants_write() {
        client.write_tls(&mut flight).unwrap();
    }
    flight
}

/// Handshakes whose last flights all arrive while the program is busy complete over several turns.
fn handshakes_per_turn_are_limited(driver: Driver) {
    const CLIENTS: usize = 3 * HANDSHAKES_PER_TURN_MAX + 1;
    let (server_tls, config) = tls_configs();
    let (hold, is_held) = channel();
    let (release, released) = channel::<()>();
    let (finish, finished) = channel();
    let options = StartOptions { tls: Some(server_tls), ..StartOptions::default() };
    let running = start_with(driver, options, move || {
        let mut is_first = true;
        let mut by_step = Vec::new();
        move |_, inputs: &mut Vec<Input>, effects: &mut Effects| {
            serve_and_stop(&mut is_first, inputs, effects);
            let received = inputs.drain(..).filter_map(|input| match input {
                Input::Received { bytes, .. } => Some(bytes),
                _ => None,
            });
            let (of_clients, of_peers): (Vec<_>, Vec<_>) =
                received.partition(|bytes| bytes == b"x");
            by_step.push(of_clients.len());
            if by_step.iter().sum::<usize>() == CLIENTS {
                finish.send(std::mem::take(&mut by_step)).unwrap();
            }
            if !of_peers.is_empty() {
                hold.send(()).unwrap();
                released.recv().unwrap();
            }
        }
    });
    running.await_serving();
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| running.connect()).collect();
    let flight: Vec<_> =
        clients.iter_mut().map(|stream| final_handshake_bytes(&config, stream)).collect();
    let mut peer = TcpStream::connect(running.peer_address).unwrap();
    peer.write_all(b"hold").unwrap();
    is_held.recv_timeout(TIMEOUT).unwrap();
    for (stream, flight) in clients.iter_mut().zip(&flight) {
        stream.write_all(flight).unwrap();
    }
    release.send(()).unwrap();
    let by_step = finished.recv_timeout(TIMEOUT).unwrap();
    assert!(by_step.iter().all(|count| *count <= HANDSHAKES_PER_TURN_MAX), "{by_step:?}");
    running.stop().unwrap();
}
