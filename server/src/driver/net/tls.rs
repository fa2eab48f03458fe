//! The TLS session of one connection: decrypts the bytes from the socket and encrypts the bytes for
//! it.
//!
//! Invariants:
//! - Ciphertext is sent in the order of its plaintext.
//! - The plaintext size of every ciphertext buffer is tracked, because the server's state machine
//!   counts plaintext bytes for backpressure.
//! - A TLS error closes the connection after its alert is sent.
//!
//! Source: RFC 8446.

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};

use crate::config::ConfigError;
use crate::identity::Identity;
use crate::tls::{AddressPolicy, TlsFiles, common_name_of, explaining};

/// The TLS role and settings of a connection.
#[derive(Clone, Debug)]
pub enum TlsMode {
    /// An accepted connection that must use TLS.
    Server(ServerTls),
    /// An accepted connection that may use TLS or plaintext, depending on its first byte.
    OptionalServer(ServerTls),
    /// A dialed connection, whose server must present a certificate for this name.
    Client(Arc<ClientConfig>, ServerName<'static>),
}

/// The TLS settings of a listener.
#[derive(Clone, Debug)]
pub struct ServerTls {
    /// The certificates, protocol versions and client verification.
    pub config: Arc<ServerConfig>,
    /// Whether a client certificate authenticates the user in its common name.
    pub authenticates_users: bool,
    /// Whether a certificate must match the address that its connection comes from.
    pub address_policy: AddressPolicy,
}

impl ServerTls {
    /// Loads the certificate files.
    ///
    /// Unless a flag sets the address policy, a cluster that was bootstrapped without the address
    /// check only warns about a mismatch, because its certificates may never have matched.
    ///
    /// # Errors
    /// A file is unusable. The error names the file and the problem.
    pub fn load(files: &TlsFiles, identity: &Identity) -> Result<ServerTls, ConfigError> {
        let cluster_policy = if identity.checks_peer_addresses {
            AddressPolicy::Enforce
        } else {
            AddressPolicy::Warn
        };
        Ok(ServerTls {
            config: files.load()?,
            authenticates_users: files.authenticates_users,
            address_policy: files.address_policy.unwrap_or(cluster_policy),
        })
    }

    /// Returns a copy that does not offer HTTP/2 through ALPN.
    pub fn without_http2(&self) -> ServerTls {
        let mut config = ServerConfig::clone(&self.config);
        config.alpn_protocols.retain(|name| name != b"h2");
        ServerTls { config: Arc::new(config), ..*self }
    }
}

/// Whether a connection's first byte is the record type of a TLS handshake.
pub fn is_tls_handshake(first: u8) -> bool {
    first == 0x16
}

/// The TLS state of one connection.
#[derive(Debug)]
pub struct TlsSession {
    session: Connection,
    /// The user name has yet to be taken from the client's certificate.
    is_user_pending: bool,
    /// Becomes `Skip` once the certificate has been taken for its address check.
    address_policy: AddressPolicy,
    /// The plaintext size of each ciphertext buffer that has not been sent yet.
    plain_sizes: VecDeque<usize>,
    /// Plaintext bytes given to rustls whose ciphertext has not been taken, such as those written
    /// during the handshake.
    queued_plain_bytes: usize,
}

impl TlsSession {
    /// Creates a session that has not started its handshake.
    ///
    /// # Errors
    /// rustls rejects the configuration.
    pub fn new(mode: TlsMode) -> Result<TlsSession, rustls::Error> {
        let is_user_pending = matches!(&mode, TlsMode::Server(it) if it.authenticates_users);
        let address_policy = match &mode {
            TlsMode::Server(server_tls) => server_tls.address_policy,
            TlsMode::OptionalServer(_) | TlsMode::Client(..) => AddressPolicy::Skip,
        };
        let mut session = match mode {
            TlsMode::Server(ServerTls { config, .. }) => {
                Connection::Server(ServerConnection::new(config)?)
            }
            TlsMode::OptionalServer(_) => unreachable!("the caller resolves optional TLS first"),
            TlsMode::Client(config, name) => {
                Connection::Client(ClientConnection::new(config, name)?)
            }
        };
        // The shard already limits the amount of unsent data.
        session.set_buffer_limit(None);
        let plain_sizes = VecDeque::new();
        Ok(TlsSession {
            session,
            is_user_pending,
            address_policy,
            plain_sizes,
            queued_plain_bytes: 0,
        })
    }

    /// Returns the user name in the client's certificate, once, after the handshake.
    pub fn take_user(&mut self) -> Option<String> {
        if !self.is_user_pending || self.session.is_handshaking() {
            return None;
        }
        self.is_user_pending = false;
        common_name_of(self.session.peer_certificates()?.first()?)
    }

    /// Returns the remote certificate if its address must be checked, once, after the handshake.
    pub fn take_address_check(&mut self) -> Option<(AddressPolicy, &CertificateDer<'static>)> {
        if self.address_policy == AddressPolicy::Skip || self.session.is_handshaking() {
            return None;
        }
        let policy = std::mem::replace(&mut self.address_policy, AddressPolicy::Skip);
        Some((policy, self.session.peer_certificates()?.first()?))
    }

    /// Decrypts bytes from the socket into non-empty buffers obtained from `take_buffer`.
    ///
    /// # Errors
    /// The bytes are not valid TLS, or the remote certificate is refused. The caller should send
    /// the pending alert.
    pub fn decrypt(
        &mut self,
        mut ciphertext: &[u8],
        mut take_buffer: impl FnMut() -> Vec<u8>,
        plaintext: &mut Vec<Vec<u8>>,
    ) -> Result<(), rustls::Error> {
        while !ciphertext.is_empty() {
            let before = ciphertext.len();
            let taken = self.session.read_tls(&mut ciphertext);
            taken.map_err(|error| rustls::Error::General(error.to_string()))?;
            let state = if self.session.is_handshaking() {
                explaining(|| self.session.process_new_packets())?
            } else {
                self.session.process_new_packets()?
            };
            let size_bytes = state.plaintext_bytes_to_read();
            if 0 < size_bytes {
                let mut buffer = take_buffer();
                assert!(buffer.is_empty());
                buffer.resize(size_bytes, 0);
                let read = self.session.reader().read_exact(&mut buffer);
                assert!(read.is_ok(), "rustls returns the plaintext that it announced: {read:?}");
                plaintext.push(buffer);
            }
            if ciphertext.len() == before {
                // rustls accepts no more input after `close_notify`.
                break;
            }
        }
        Ok(())
    }

    /// Whether the handshake is still in progress.
    pub fn is_handshaking(&self) -> bool {
        self.session.is_handshaking()
    }

    /// Encrypts bytes for the socket. During the handshake they may be queued instead.
    ///
    /// # Errors
    /// The keys have encrypted as many records as is safe, and TLS 1.2 cannot rotate them. The
    /// caller closes the connection, and the remote end reconnects.
    pub fn encrypt(&mut self, plain: &[u8]) -> Result<Option<Vec<u8>>, rustls::Error> {
        let written = self.session.writer().write_all(plain);
        written.map_err(|_| rustls::Error::EncryptError)?;
        self.queued_plain_bytes += plain.len();
        Ok(self.take_ciphertext())
    }

    /// Returns the `close_notify` alert. Nothing may be sent after it.
    pub fn close_notify(&mut self) -> Option<Vec<u8>> {
        self.session.send_close_notify();
        self.take_ciphertext()
    }

    /// Records that the oldest ciphertext buffer was sent, and returns its plaintext size.
    pub fn on_sent(&mut self) -> usize {
        self.plain_sizes.pop_front().expect("every buffer was counted")
    }

    /// Returns the ciphertext that is ready to send: handshake messages, alerts and application
    /// data.
    pub fn take_ciphertext(&mut self) -> Option<Vec<u8>> {
        if !self.session.wants_write() {
            return None;
        }
        let is_early = self.session.is_handshaking();
        let plain_size_bytes =
            if is_early { 0 } else { std::mem::take(&mut self.queued_plain_bytes) };
        let mut ciphertext = Vec::with_capacity(plain_size_bytes + RECORD_SLACK_BYTES);
        while self.session.wants_write() {
            let written = self.session.write_tls(&mut ciphertext);
            assert!(written.is_ok(), "a Vec grows as it is written to: {written:?}");
        }
        assert!(!ciphertext.is_empty(), "rustls announced output");
        self.plain_sizes.push_back(plain_size_bytes);
        Some(ciphertext)
    }
}

/// Extra capacity for the headers and tags of a few records.
const RECORD_SLACK_BYTES: usize = 256;
