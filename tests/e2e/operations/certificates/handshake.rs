//! A TLS client and server that present any certificate and check none, to see what the other end
//! accepts.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use kit::wait::TIMEOUT;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::aws_lc_rs::{default_provider, sign};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, Error, ServerConfig, ServerConnection,
    SignatureScheme, StreamOwned, SupportedProtocolVersion,
};

/// Loads `NAME.pem` and `NAME.key`, which need not match.
fn identity(name: &Path) -> Arc<SingleCertAndKey> {
    let chain = CertificateDer::pem_file_iter(name.with_extension("pem")).unwrap();
    let key = PrivateKeyDer::from_pem_file(name.with_extension("key")).unwrap();
    let key = sign::any_supported_type(&key).unwrap();
    Arc::new(CertifiedKey::new(chain.map(Result::unwrap).collect(), key).into())
}

/// Makes a request at `url` with the certificate `name`. Returns the server's certificate.
pub fn request(
    url: &str,
    name: Option<&Path>,
    version: &'static SupportedProtocolVersion,
) -> io::Result<CertificateDer<'static>> {
    let config = ClientConfig::builder_with_provider(Arc::new(default_provider()));
    let config = config.with_protocol_versions(&[version]).unwrap().dangerous();
    let config = config.with_custom_certificate_verifier(Arc::new(Unchecked));
    let config = match name {
        Some(name) => config.with_client_cert_resolver(identity(name)),
        None => config.with_no_client_auth(),
    };
    let session = ClientConnection::new(Arc::new(config), "127.0.0.1".try_into().unwrap());
    let socket = TcpStream::connect(url.split_once("://").unwrap().1).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.set_nodelay(true).unwrap();
    let mut stream = StreamOwned::new(session.unwrap(), socket);
    stream.write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    let mut status = [0; 5];
    stream.read_exact(&mut status)?;
    assert_eq!(&status, b"HTTP/");
    Ok(stream.conn.peer_certificates().unwrap()[0].clone())
}

/// Whether the server at `url` serves a client with the certificate `name`.
pub fn admits(url: &str, name: &Path) -> bool {
    request(url, Some(name), &rustls::version::TLS13).is_ok()
}

/// Presents the certificate `name` to the client of `socket`. Succeeds if the client accepts it.
pub fn serve(mut socket: TcpStream, name: &Path) -> io::Result<()> {
    let config = ServerConfig::builder_with_provider(Arc::new(default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let mut config = config.with_cert_resolver(identity(name));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    config.send_tls13_tickets = 0;
    let mut session = ServerConnection::new(Arc::new(config)).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    while session.is_handshaking() {
        session.complete_io(&mut socket)?;
    }
    Ok(())
}

#[derive(Debug)]
struct Unchecked;

impl ServerCertVerifier for Unchecked {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        default_provider().signature_verification_algorithms.supported_schemes()
    }
}
