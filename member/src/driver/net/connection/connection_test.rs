//! Tests the event loop's connection handling over a Unix socket pair:
//! - Send buffers are reused.
//! - Connections close gracefully.
//! - A TLS 1.2 connection closes when it has encrypted as many records as its cipher allows for one
//!   key.

use std::io::Read as _;
use std::sync::Arc;

use rustix::event::epoll::CreateFlags;
use rustls::crypto::aws_lc_rs::cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::version::TLS12;
use rustls::{
    CipherSuiteCommon, ClientConfig, ClientConnection, RootCertStore, ServerConfig,
    SupportedCipherSuite, Tls12CipherSuite,
};
use shard::input::ListenerKind;
use socket2::{Domain, Type};

use super::close::{CLOSE_WAIT_US_MAX, DEADLINES_PER_TURN_MAX};
use super::send::{SENT_BUFFER_BYTES_MAX, SENT_BUFFERS_MAX};
use super::*;

/// Returns a newly accepted client connection and the client's end of its socket.
fn accepted() -> (OwnedFd, Connections, ConnectionId, Socket) {
    let epoll = epoll::create(CreateFlags::CLOEXEC).unwrap();
    let mut connections = Connections::default();
    let (socket, peer) = Socket::pair(Domain::UNIX, Type::STREAM, None).unwrap();
    let arrival = Arrival {
        keyspace: None,
        socket,
        listener: ListenerKind::Client,
        is_placed: false,
        tls: None,
        client_slot: None,
    };
    connections.accept(&epoll, arrival).unwrap();
    let mut inputs = Vec::new();
    connections.take_inputs(&mut inputs);
    let [Input::Accepted { connection, .. }] = inputs[..] else { panic!("{inputs:?}") };
    (epoll, connections, connection, peer)
}

#[test]
fn sent_buffers_are_recycled_within_count_and_size_limits() {
    let (epoll, mut connections, connection, mut peer) = accepted();

    let mut recycled = Vec::new();
    let mut sent = Vec::new();
    for number in 0..2 * SENT_BUFFERS_MAX {
        let bytes = vec![number as u8; 10];
        sent.extend_from_slice(&bytes);
        connections.transmit(&epoll, connection, bytes, 0);
    }
    let large = vec![7; SENT_BUFFER_BYTES_MAX + 1];
    sent.extend_from_slice(&large);
    connections.transmit(&epoll, connection, large, 0);
    connections.take_sent_buffers(&mut recycled);
    assert!(recycled.is_empty(), "nothing has been sent yet");
    connections.flush(&epoll);
    for _ in 0..2 {
        connections.take_sent_buffers(&mut recycled);
        assert_eq!(recycled.len(), SENT_BUFFERS_MAX);
    }
    let is_fit = |buffer: &Vec<u8>| {
        buffer.is_empty() && (1..=SENT_BUFFER_BYTES_MAX).contains(&buffer.capacity())
    };
    assert!(recycled.iter().all(is_fit));
    let mut read = vec![0; sent.len()];
    io::Read::read_exact(&mut peer, &mut read).unwrap();
    assert_eq!(read, sent);
}

/// Returns a TLS 1.2 server and client whose keys may encrypt only `records_max` records, instead
/// of the usual sixteen million.
fn tls_pair_with_record_limit(records_max: u64) -> (ServerTls, ClientConnection) {
    let SupportedCipherSuite::Tls12(strong) = TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256 else {
        panic!("the suite is for TLS 1.2");
    };
    let common = CipherSuiteCommon {
        suite: strong.common.suite,
        hash_provider: strong.common.hash_provider,
        confidentiality_limit: records_max,
    };
    let (prf_provider, kx) = (strong.prf_provider, strong.kx);
    let (sign, aead_alg) = (strong.sign, strong.aead_alg);
    let weak = Tls12CipherSuite { common, prf_provider, kx, sign, aead_alg };
    let cipher_suites = vec![SupportedCipherSuite::Tls12(Box::leak(Box::new(weak)))];
    let provider = Arc::new(CryptoProvider { cipher_suites, ..aws_lc_rs::default_provider() });

    let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let certificate = certified.cert.der().clone();
    let key = PrivatePkcs8KeyDer::from(certified.signing_key.serialize_der()).into();
    let mut trusted = RootCertStore::empty();
    trusted.add(certificate.clone()).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&TLS12])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)
        .unwrap();
    let client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS12])
        .unwrap()
        .with_root_certificates(trusted)
        .with_no_client_auth();
    let name = "localhost".try_into().unwrap();
    let server_tls =
        ServerTls { config: Arc::new(config), authenticates_users: false, checks_addresses: false };
    (server_tls, ClientConnection::new(Arc::new(client), name).unwrap())
}

/// Reads everything that has arrived. Returns whether the server has sent `close_notify`.
fn read_close_notify(client: &mut ClientConnection, peer: &mut Socket) -> bool {
    while client.read_tls(peer).is_ok_and(|size| 0 < size) {
        client.process_new_packets().unwrap();
    }
    client.process_new_packets().unwrap().peer_has_closed()
}

#[test]
fn reaching_the_tls_record_limit_sends_close_notify_and_closes() {
    const RECORDS_MAX: u64 = 8;
    let epoll = epoll::create(CreateFlags::CLOEXEC).unwrap();
    let mut connections = Connections::default();
    let (socket, mut peer) = Socket::pair(Domain::UNIX, Type::STREAM, None).unwrap();
    peer.set_nonblocking(true).unwrap();
    let (server_tls, mut client) = tls_pair_with_record_limit(RECORDS_MAX);
    let tls = Some(TlsMode::Server(server_tls));
    let arrival = Arrival {
        keyspace: None,
        socket,
        listener: ListenerKind::Client,
        is_placed: false,
        tls,
        client_slot: None,
    };
    connections.accept(&epoll, arrival).unwrap();
    let mut inputs = Vec::new();
    connections.take_inputs(&mut inputs);
    let [Input::Accepted { connection, .. }] = inputs[..] else { panic!("{inputs:?}") };
    while client.is_handshaking() {
        assert!(connections.is_handshaking(connection));
        while client.wants_write() {
            client.write_tls(&mut peer).unwrap();
        }
        connections.on_ready(&epoll, connection, EventFlags::IN, &mut inputs);
        connections.flush(&epoll);
        assert!(!read_close_notify(&mut client, &mut peer));
    }
    assert!(!connections.is_handshaking(connection));

    // The handshake used one record. What the shard sends after the limit is reached is dropped.
    for number in 0..RECORDS_MAX as u8 + 3 {
        connections.transmit(&epoll, connection, vec![number], 0);
        connections.flush(&epoll);
    }
    assert!(read_close_notify(&mut client, &mut peer), "the server sent close_notify");
    let mut read = Vec::new();
    client.reader().read_to_end(&mut read).unwrap();
    assert_eq!(read, [0, 1, 2, 3, 4, 5, 6]);
    inputs.clear();
    drop(peer);
    connections.on_ready(&epoll, connection, EventFlags::IN, &mut inputs);
    assert!(matches!(inputs[..], [Input::Closed { .. }]), "{inputs:?}");
}

#[test]
fn a_closing_connection_lingers_while_the_remote_end_keeps_sending() {
    let (epoll, mut connections, connection, mut peer) = accepted();
    let mut inputs = Vec::new();

    connections.close(&epoll, connection, 0);
    connections.flush(&epoll);
    io::Write::write_all(&mut peer, b"more input").unwrap();
    connections.on_ready(&epoll, connection, EventFlags::IN, &mut inputs);
    connections.on_deadline(&epoll, CLOSE_WAIT_US_MAX, &mut inputs);
    assert!(inputs.is_empty(), "closed while the client was still active: {inputs:?}");
    connections.on_deadline(&epoll, 2 * CLOSE_WAIT_US_MAX, &mut inputs);
    assert!(matches!(inputs[..], [Input::Closed { .. }]), "{inputs:?}");
}

#[test]
fn peers_are_sent_to_before_clients() {
    let (epoll, mut connections, client, _client_end) = accepted();
    let (socket, _peer_end) = Socket::pair(Domain::UNIX, Type::STREAM, None).unwrap();
    let peer = connections.add(&epoll, socket, None, false, None, None).unwrap();
    connections.transmit(&epoll, client, b"event".to_vec(), 0);
    connections.transmit(&epoll, peer, b"heartbeat".to_vec(), 0);
    connections.flush(&epoll);
    let mut inputs = Vec::new();
    connections.take_inputs(&mut inputs);
    let [Input::Transmitted { connection: first, .. }, Input::Transmitted { .. }] = inputs[..]
    else {
        panic!("{inputs:?}")
    };
    assert_eq!(first, peer);
}

#[test]
fn a_turn_ends_a_bounded_number_of_closing_connections() {
    let (epoll, mut connections, ..) = accepted();
    for _ in 0..=DEADLINES_PER_TURN_MAX {
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None).unwrap();
        let id = connections.add(&epoll, socket, None, false, None, None).unwrap();
        connections.close(&epoll, id, 0);
    }
    for count in [DEADLINES_PER_TURN_MAX, 1] {
        assert_eq!(connections.deadline_us(), Some(CLOSE_WAIT_US_MAX));
        let mut inputs = Vec::new();
        connections.on_deadline(&epoll, CLOSE_WAIT_US_MAX, &mut inputs);
        assert_eq!(inputs.len(), count);
    }
}
