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
use std::io::{BufRead, Write};
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};

use crate::base::config_error::ConfigError;
use crate::tls::{TlsFiles, common_name_of, explaining};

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
    pub checks_addresses: bool,
}

impl ServerTls {
    /// Loads the certificate files.
    ///
    /// # Errors
    /// A file is unusable. The error names the file and the problem.
    pub fn load(files: &TlsFiles) -> Result<ServerTls, ConfigError> {
        Ok(ServerTls {
            config: files.load()?,
            authenticates_users: files.authenticates_users,
            checks_addresses: files.checks_addresses.unwrap_or(true),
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
    /// The server name has yet to be taken from the client's handshake.
    is_server_name_pending: bool,
    /// The certificate has yet to be taken for its address check.
    is_address_pending: bool,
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
        let is_address_pending = matches!(&mode, TlsMode::Server(it) if it.checks_addresses);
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
            is_server_name_pending: true,
            is_address_pending,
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

    /// Returns the server name that the client has asked for, in lower case, once. Call it after the
    /// first plaintext has arrived.
    pub fn take_server_name(&mut self) -> Option<String> {
        match &self.session {
            Connection::Server(server) if std::mem::take(&mut self.is_server_name_pending) => {
                server.server_name().map(str::to_ascii_lowercase)
            }
            Connection::Server(_) | Connection::Client(_) => None,
        }
    }

    /// Returns the remote certificate if its address must be checked, once, after the handshake.
    pub fn take_address_check(&mut self) -> Option<&CertificateDer<'static>> {
        if !self.is_address_pending || self.session.is_handshaking() {
            return None;
        }
        self.is_address_pending = false;
        self.session.peer_certificates()?.first()
    }

    /// Decrypts bytes from the socket into non-empty buffers obtained from `take_buffer`. Records
    /// share a buffer while they fit in its capacity.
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
            self.read_plaintext(state.plaintext_bytes_to_read(), &mut take_buffer, plaintext);
            if ciphertext.len() == before {
                // rustls accepts no more input after `close_notify`.
                break;
            }
        }
        Ok(())
    }

    fn read_plaintext(
        &mut self,
        mut size_bytes: usize,
        mut take_buffer: impl FnMut() -> Vec<u8>,
        plaintext: &mut Vec<Vec<u8>>,
    ) {
        let mut reader = self.session.reader();
        while 0 < size_bytes {
            let record = reader.fill_buf().expect("rustls has the plaintext that it announced");
            let record_bytes = record.len();
            assert!(0 < record_bytes);
            if plaintext.last().is_none_or(|last| last.capacity() - last.len() < record_bytes) {
                let buffer = take_buffer();
                assert!(buffer.is_empty());
                plaintext.push(buffer);
            }
            plaintext.last_mut().expect("checked above").extend_from_slice(record);
            reader.consume(record_bytes);
            size_bytes -= record_bytes;
        }
    }

    /// Whether the handshake is still in progress.
    pub fn is_handshaking(&self) -> bool {
        self.session.is_handshaking()
    }

    /// Encrypts `bytes` and appends the ciphertext to `unsent`. During the handshake they may be
    /// queued instead.
    ///
    /// Each record overwrites plaintext that rustls has already read, so a large message needs no
    /// second buffer and stays in the CPU's cache. Only what exceeds the capacity gets a new one.
    ///
    /// # Errors
    /// The keys have encrypted as many records as is safe, and TLS 1.2 cannot rotate them. The
    /// caller closes the connection, and the remote end reconnects.
    pub fn encrypt(
        &mut self,
        mut bytes: Vec<u8>,
        unsent: &mut VecDeque<Vec<u8>>,
    ) -> Result<(), rustls::Error> {
        let (mut read, mut written, mut result) = (0, 0, Ok(()));
        while read < bytes.len() && result.is_ok() {
            let end = bytes.len().min(read + RECORD_BYTES_MAX);
            result = self.session.writer().write_all(&bytes[read..end]);
            read = end;
            written += self.move_ciphertext(&mut bytes[written..read]);
        }
        self.queued_plain_bytes += if result.is_ok() { read } else { 0 };
        let overhead_bytes = read.div_ceil(RECORD_BYTES_MAX) * RECORD_OVERHEAD_BYTES_MAX;
        bytes.resize(bytes.capacity().min(read + overhead_bytes), 0);
        written += self.move_ciphertext(&mut bytes[written..]);
        // Whatever follows the ciphertext may be plaintext.
        bytes.truncate(written);
        if !bytes.is_empty() {
            self.count_buffer();
            unsent.push_back(bytes);
        }
        unsent.extend(self.take_ciphertext());
        result.map_err(|_| rustls::Error::EncryptError)
    }

    /// Moves as much waiting ciphertext as fits to the start of `out`, and returns its size.
    fn move_ciphertext(&mut self, mut out: &mut [u8]) -> usize {
        self.session.write_tls(&mut out).expect("writing to a slice cannot fail")
    }

    /// Records a new ciphertext buffer. Plaintext counts towards the buffer that completes it.
    fn count_buffer(&mut self) {
        let is_complete = !self.session.is_handshaking() && !self.session.wants_write();
        let size_bytes = if is_complete { std::mem::take(&mut self.queued_plain_bytes) } else { 0 };
        self.plain_sizes.push_back(size_bytes);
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
        let mut ciphertext = Vec::new();
        while self.session.wants_write() {
            let written = self.session.write_tls(&mut ciphertext);
            assert!(written.is_ok(), "a Vec grows as it is written to: {written:?}");
        }
        assert!(!ciphertext.is_empty(), "rustls announced output");
        self.count_buffer();
        Some(ciphertext)
    }
}

/// The most plaintext in one record.
const RECORD_BYTES_MAX: usize = 16 << 10;
/// What a record adds to its plaintext: the header, TLS 1.2's explicit nonce, and the tag.
const RECORD_OVERHEAD_BYTES_MAX: usize = 5 + 8 + 16;

#[cfg(test)]
#[path = "tls_test.rs"]
mod tests;
