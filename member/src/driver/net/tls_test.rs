//! Tests of a TLS session against another one in memory: the bytes that arrive, the buffers that
//! they take, and the plaintext sizes that are reported as sent.

use rustls::pki_types::PrivateKeyDer;
use rustls::version::{TLS12, TLS13};
use rustls::{RootCertStore, SupportedProtocolVersion};

use super::*;

const BUFFER_BYTES: usize = 64 << 10;

/// A client and a server, before their handshake.
fn pair(version: &'static SupportedProtocolVersion) -> (TlsSession, TlsSession) {
    let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let certificate = certified.cert.der().clone();
    let key = PrivateKeyDer::Pkcs8(certified.signing_key.serialize_der().into());
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let client = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[version])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)
        .unwrap();
    let client = TlsMode::Client(Arc::new(client), "localhost".try_into().unwrap());
    let server = TlsMode::Server(ServerTls {
        config: Arc::new(server),
        authenticates_users: false,
        checks_addresses: false,
    });
    (TlsSession::new(client).unwrap(), TlsSession::new(server).unwrap())
}

/// Delivers `unsent` in one read. Returns the plaintext buffers, and the size that the sender
/// reports for each ciphertext buffer.
fn deliver(
    from: &mut TlsSession,
    unsent: impl IntoIterator<Item = Vec<u8>>,
    to: &mut TlsSession,
) -> (Vec<Vec<u8>>, Vec<usize>) {
    let unsent: Vec<_> = unsent.into_iter().chain(from.take_ciphertext()).collect();
    let mut plaintext = Vec::new();
    to.decrypt(&unsent.concat(), || Vec::with_capacity(BUFFER_BYTES), &mut plaintext).unwrap();
    (plaintext, unsent.iter().map(|_| from.on_sent()).collect())
}

fn connected(version: &'static SupportedProtocolVersion) -> (TlsSession, TlsSession) {
    let (mut client, mut server) = pair(version);
    for _ in 0..2 {
        deliver(&mut client, [], &mut server);
        deliver(&mut server, [], &mut client);
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    (client, server)
}

fn message(size_bytes: usize, spare_bytes: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(size_bytes + spare_bytes);
    bytes.extend((0..size_bytes).map(|at| (at % 251) as u8));
    bytes
}

#[test]
fn a_message_is_encrypted_in_its_own_buffer_whatever_its_size_and_capacity() {
    for version in [&TLS12, &TLS13] {
        let (mut client, mut server) = connected(version);
        for size_bytes in [1, 300, RECORD_BYTES_MAX, RECORD_BYTES_MAX + 1, 100_000] {
            for spare_bytes in [0, 7, 1_000] {
                let (bytes, mut unsent) = (message(size_bytes, spare_bytes), VecDeque::new());
                let address = bytes.as_ptr();
                server.encrypt(bytes, &mut unsent).unwrap();
                assert_eq!(unsent[0].as_ptr(), address);
                assert!(unsent.iter().skip(1).all(|rest| rest.capacity() < 1_000));

                let (plaintext, sent) = deliver(&mut server, unsent, &mut client);
                assert!(plaintext.concat() == message(size_bytes, 0), "{size_bytes} bytes");
                let wanted =
                    if spare_bytes == 1_000 { &[size_bytes][..] } else { &[0, size_bytes] };
                assert_eq!(sent, wanted);
            }
        }
    }
}

#[test]
fn records_share_a_buffer_without_growing_it() {
    let (mut client, mut server) = connected(&TLS13);
    let mut unsent = VecDeque::new();
    for _ in 0..10 {
        client.encrypt(message(10_000, 0), &mut unsent).unwrap();
    }
    let (plaintext, _) = deliver(&mut client, unsent, &mut server);
    let sizes: Vec<_> = plaintext.iter().map(|buffer| (buffer.len(), buffer.capacity())).collect();
    assert_eq!(sizes, [(60_000, BUFFER_BYTES), (40_000, BUFFER_BYTES)]);
}

#[test]
fn a_message_from_before_the_handshake_leaves_after_it() {
    for version in [&TLS12, &TLS13] {
        // One is shorter than the client's hello, and one is longer.
        for size_bytes in [20, 40_000] {
            let (mut client, mut server) = pair(version);
            let mut unsent = VecDeque::new();
            client.encrypt(message(size_bytes, 0), &mut unsent).unwrap();
            assert!(unsent.iter().map(Vec::len).sum::<usize>() < 4_000, "only the hello leaves");
            let (mut received, mut sent_bytes) = (Vec::new(), 0);
            for _ in 0..3 {
                let (plaintext, sent) = deliver(&mut client, unsent.drain(..), &mut server);
                received.extend(plaintext.concat());
                sent_bytes += sent.iter().sum::<usize>();
                assert_eq!(sent_bytes, received.len());
                deliver(&mut server, [], &mut client);
            }
            assert!(received == message(size_bytes, 0));
        }
    }
}
