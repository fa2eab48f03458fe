//! TLS on a connection: what the socket takes and gives is sealed, what the shard sees is not.
//!
//! Invariants: sealed bytes leave in the order of the plain ones; of every sealed buffer it is known
//! how many plain bytes are gone with it, since that is what the shard counts; an error ends the
//! connection after its alert. Certificates come as a configuration, which looks at its files in each handshake.
//! Source: RFC 8446; etcd's flags, fact sheet of operations, section 1.

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};

use crate::config::ConfigError;
use crate::identity::Identity;
use crate::tls::{AddressPolicy, TlsFiles, common_name_of};

/// What a connection is sealed with, and which end of it this is.
#[derive(Clone, Debug)]
pub enum TlsMode {
    /// It was accepted.
    Server(ServerTls),
    /// It was accepted, and may be plain: the first byte tells.
    OptionalServer(ServerTls),
    /// It was dialed, and who answers is to prove this name.
    Client(Arc<ClientConfig>, ServerName<'static>),
}

/// How connections are accepted.
#[derive(Clone, Debug)]
pub struct ServerTls {
    /// Certificates and all that.
    pub config: Arc<ServerConfig>,
    /// Whether a certificate stands for the user that it names.
    pub authenticates_users: bool,
    /// Whether a certificate must match the address that its connection comes from.
    pub address_policy: AddressPolicy,
}

impl ServerTls {
    /// Reads the files. Unless a flag decides, a cluster that was founded without the address check
    /// only warns, because its certificates may never have matched.
    ///
    /// # Errors
    /// With the file and what is wrong with it.
    pub fn load(files: &TlsFiles, identity: &Identity) -> Result<ServerTls, ConfigError> {
        let of_cluster = if identity.checks_peer_addresses {
            AddressPolicy::Enforce
        } else {
            AddressPolicy::Warn
        };
        Ok(ServerTls {
            config: files.load()?,
            authenticates_users: files.authenticates_users,
            address_policy: files.address_policy.unwrap_or(of_cluster),
        })
    }

    /// The same for a door where HTTP/2 is not spoken.
    pub fn without_http2(&self) -> ServerTls {
        let mut config = ServerConfig::clone(&self.config);
        config.alpn_protocols.retain(|name| name != b"h2");
        ServerTls { config: Arc::new(config), ..*self }
    }
}

/// Whether a connection's first byte is one of TLS: the record type of a handshake.
pub fn is_tls_handshake(first: u8) -> bool {
    first == 0x16
}

/// The TLS side of one connection.
#[derive(Debug)]
pub struct TlsSession {
    session: Connection,
    /// The other end's certificate is still to be asked for a user.
    is_user_pending: bool,
    /// `Skip` once the certificate was handed out for its check.
    address_policy: AddressPolicy,
    /// Plain bytes in each sealed buffer that is not sent yet.
    plain_sizes: VecDeque<usize>,
    /// Plain bytes that wait for the end of the handshake.
    queued_plain_bytes: usize,
}

impl TlsSession {
    /// Before the first words of either end.
    ///
    /// # Errors
    /// The configuration does not fit.
    pub fn new(seal: TlsMode) -> Result<TlsSession, rustls::Error> {
        let is_user_awaited = matches!(&seal, TlsMode::Server(it) if it.authenticates_users);
        let address_policy = match &seal {
            TlsMode::Server(acceptance) => acceptance.address_policy,
            TlsMode::OptionalServer(_) | TlsMode::Client(..) => AddressPolicy::Skip,
        };
        let mut session = match seal {
            TlsMode::Server(ServerTls { config, .. }) => {
                Connection::Server(ServerConnection::new(config)?)
            }
            TlsMode::OptionalServer(_) => unreachable!("its first byte is looked at before"),
            TlsMode::Client(config, name) => {
                Connection::Client(ClientConnection::new(config, name)?)
            }
        };
        // The shard bounds what is unsent.
        session.set_buffer_limit(None);
        let plain_sizes = VecDeque::new();
        Ok(TlsSession {
            session,
            is_user_pending: is_user_awaited,
            address_policy,
            plain_sizes,
            queued_plain_bytes: 0,
        })
    }

    /// Whom the other end's certificate names, once, before its first plain bytes.
    pub fn take_user(&mut self) -> Option<String> {
        if !self.is_user_pending || self.session.is_handshaking() {
            return None;
        }
        self.is_user_pending = false;
        common_name_of(self.session.peer_certificates()?.first()?)
    }

    /// The other end's certificate if its address is to be checked: once, when the handshake is complete.
    pub fn take_address_check(&mut self) -> Option<(AddressPolicy, &CertificateDer<'static>)> {
        if self.address_policy == AddressPolicy::Skip || self.session.is_handshaking() {
            return None;
        }
        let policy = std::mem::replace(&mut self.address_policy, AddressPolicy::Skip);
        Some((policy, self.session.peer_certificates()?.first()?))
    }

    /// Opens bytes of the socket into buffers of `take_buffer`, none of them empty.
    ///
    /// # Errors
    /// They are no TLS, or of somebody who may not come in; an alert is to be sent.
    pub fn decrypt(
        &mut self,
        mut sealed: &[u8],
        mut take_buffer: impl FnMut() -> Vec<u8>,
        opened: &mut Vec<Vec<u8>>,
    ) -> Result<(), rustls::Error> {
        while !sealed.is_empty() {
            let before = sealed.len();
            let taken = self.session.read_tls(&mut sealed);
            taken.map_err(|error| rustls::Error::General(error.to_string()))?;
            let state = self.session.process_new_packets()?;
            let size_bytes = state.plaintext_bytes_to_read();
            if 0 < size_bytes {
                let mut buffer = take_buffer();
                assert!(buffer.is_empty());
                buffer.resize(size_bytes, 0);
                let read = self.session.reader().read_exact(&mut buffer);
                assert!(read.is_ok(), "as much is there as was said: {read:?}");
                opened.push(buffer);
            }
            if sealed.len() == before {
                // It takes no more: the client has said goodbye.
                break;
            }
        }
        Ok(())
    }

    /// Whether either end still has to say something before plain bytes can come.
    pub fn is_handshaking(&self) -> bool {
        self.session.is_handshaking()
    }

    /// Seals bytes for the socket; before the end of the handshake they may have to wait for it.
    ///
    /// # Errors
    /// The keys have sealed as much as is safe, and TLS 1.2 cannot change them: the connection ends after
    /// its goodbye, and the other end makes a new one.
    pub fn encrypt(&mut self, plain: &[u8]) -> Result<Option<Vec<u8>>, rustls::Error> {
        let written = self.session.writer().write_all(plain);
        written.map_err(|_| rustls::Error::EncryptError)?;
        self.queued_plain_bytes += plain.len();
        Ok(self.take_ciphertext())
    }

    /// The last words: nothing follows.
    pub fn close_notify(&mut self) -> Option<Vec<u8>> {
        self.session.send_close_notify();
        self.take_ciphertext()
    }

    /// A sealed buffer is gone: so many plain bytes were in it.
    pub fn on_sent(&mut self) -> usize {
        self.plain_sizes.pop_front().expect("every buffer was counted")
    }

    /// What there is to be sent: the handshake's words, and what was sealed.
    pub fn take_ciphertext(&mut self) -> Option<Vec<u8>> {
        if !self.session.wants_write() {
            return None;
        }
        let is_early = self.session.is_handshaking();
        let plain_size_bytes =
            if is_early { 0 } else { std::mem::take(&mut self.queued_plain_bytes) };
        let mut sealed = Vec::with_capacity(plain_size_bytes + RECORD_SLACK_BYTES);
        while self.session.wants_write() {
            let written = self.session.write_tls(&mut sealed);
            assert!(written.is_ok(), "a Vec grows as it is written to: {written:?}");
        }
        assert!(!sealed.is_empty(), "it wanted to write");
        self.plain_sizes.push_back(plain_size_bytes);
        Some(sealed)
    }
}

/// Headers and tags of a few records.
const RECORD_SLACK_BYTES: usize = 256;
