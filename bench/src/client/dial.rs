//! Opens a TCP or TLS socket to an endpoint, and turns each way in which that fails into a reason
//! with a remedy.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError};
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;

use super::endpoint::{Endpoint, Protocol};
use super::error::printable;
use super::security::Security;

/// The time allowed for name resolution and the TCP, TLS and protocol handshakes together.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// rustls reads 4 KiB at a time. A buffer below it saves most of those system calls.
const TLS_READ_SIZE_BYTES: usize = 64 * 1024;

pub(super) trait Socket: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Socket for T {}

/// How a connection is made, which decides the likely cause of a failure.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transport {
    pub uses_tls: bool,
    has_client_certificate: bool,
    /// `None` for HTTP/1.
    protocol: Option<Protocol>,
}

/// Connects, and completes the TLS handshake if there is one. The error is a reason with a remedy.
pub(super) async fn dial(
    endpoint: &Endpoint,
    security: &Security,
    transport: Transport,
    deadline: Instant,
) -> Result<Box<dyn Socket>, String> {
    let lookup = tokio::net::lookup_host((endpoint.host(), endpoint.port()));
    let addresses: Vec<SocketAddr> =
        within(deadline, lookup).await.map_err(|error| explain_lookup(&error))?.collect();
    let socket = within(deadline, TcpStream::connect(&addresses[..]))
        .await
        .and_then(|socket| socket.set_nodelay(true).map(|()| socket))
        .map_err(|error| explain_connect(&error))?;
    if !transport.uses_tls {
        return Ok(Box::new(socket));
    }
    let connector = TlsConnector::from(security.tls_config(transport.protocol)?);
    let socket = BufReader::with_capacity(TLS_READ_SIZE_BYTES, socket);
    match within(deadline, connector.connect(server_name(endpoint)?, socket)).await {
        Ok(socket) => Ok(Box::new(socket)),
        Err(error) => Err(transport.explain_tls_handshake(&error)),
    }
}

async fn within<T>(deadline: Instant, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout_at(deadline, step).await.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))
}

fn server_name(endpoint: &Endpoint) -> Result<ServerName<'static>, String> {
    let without_zone = endpoint.host().split('%').next().unwrap_or_default();
    ServerName::try_from(without_zone.to_owned())
        .map_err(|_| "TLS needs a valid DNS name or IP address as the host".to_owned())
}

pub(super) fn explain_lookup(error: &io::Error) -> String {
    format!("the host name does not resolve ({error}); check its spelling, or use an IP address")
}

pub(super) fn explain_connect(error: &io::Error) -> String {
    if error.raw_os_error() == Some(rustix::io::Errno::MFILE.raw_os_error()) {
        return "too many open files; raise `ulimit -n`, or use fewer connections".to_owned();
    }
    match error.kind() {
        ErrorKind::ConnectionRefused => {
            "connection refused; check that the server is running and listens on this port".into()
        }
        ErrorKind::TimedOut => "timed out; check the address, the route and any firewall".into(),
        _ => format!("{error}; check the address and the route"),
    }
}

fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock)
}

impl Transport {
    pub fn new(endpoint: &Endpoint, security: &Security, protocol: Option<Protocol>) -> Transport {
        let has_client_certificate = security.has_client_certificate();
        Transport { uses_tls: endpoint.uses_tls(security), has_client_certificate, protocol }
    }

    /// Explains an error on a connection that had been working.
    pub fn explain_loss(error: &io::Error) -> String {
        match error.kind() {
            ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset => {
                "the server closed the connection".to_owned()
            }
            _ if is_timeout(error) => "the server did not respond in time".to_owned(),
            _ => printable(&error.to_string()),
        }
    }

    /// Explains an error during the TLS handshake.
    pub fn explain_tls_handshake(self, error: &io::Error) -> String {
        let remedy = "if this port does not serve TLS, use http://";
        match tls_error(error) {
            Some(rustls::Error::InvalidMessage(_)) => {
                format!("the server's response is not TLS; {remedy}")
            }
            Some(error) => self.explain_tls(error),
            None => format!("{} during the TLS handshake; {remedy}", Self::explain_loss(error)),
        }
    }

    /// Explains an error before the server's first message. With TLS 1.3, this is when a client
    /// learns that its certificate was refused.
    pub fn explain_handshake(self, error: &io::Error) -> String {
        if let Some(error) = tls_error(error) {
            return self.explain_tls(error);
        }
        let reason = Self::explain_loss(error);
        if self.uses_tls && !is_timeout(error) && self.protocol != Some(Protocol::Binary) {
            return format!("{reason} after the TLS handshake; {}", self.certificate_remedy());
        }
        format!("{reason}; {}", self.mismatch_remedy())
    }

    /// What to check if the server does not respond in the expected protocol.
    pub fn mismatch_remedy(self) -> String {
        let port = match self.protocol {
            Some(Protocol::Binary) => "check that the port serves corestone's binary protocol",
            _ => "check that this is a client port",
        };
        let tls = if self.uses_tls { "" } else { ", and use https:// if it serves TLS" };
        format!("{port}{tls}")
    }

    fn certificate_remedy(self) -> &'static str {
        if self.has_client_certificate {
            "check that --cert has not expired and is signed by a CA that the server trusts"
        } else {
            "pass a client certificate with --cert and --key"
        }
    }

    fn explain_tls(self, error: &rustls::Error) -> String {
        use AlertDescription as Alert;
        let detail = printable(&error.to_string());
        match error {
            rustls::Error::InvalidCertificate(CertificateError::Other(refusal)) => format!(
                "{}; pass the server's CA with --cacert and connect by a name that its certificate lists, or \
                 pass --insecure-skip-tls-verify",
                printable(&refusal.to_string())
            ),
            rustls::Error::AlertReceived(
                alert @ (Alert::CertificateRequired
                | Alert::BadCertificate
                | Alert::UnknownCA
                | Alert::CertificateUnknown
                | Alert::CertificateExpired
                | Alert::CertificateRevoked
                | Alert::UnsupportedCertificate
                | Alert::DecryptError
                | Alert::AccessDenied),
            ) => {
                let verb = if self.has_client_certificate { "refused the" } else { "requires a" };
                let remedy = self.certificate_remedy();
                format!("the server {verb} client certificate (TLS alert {alert:?}); {remedy}")
            }
            _ => format!("the TLS handshake failed ({detail}); check --cacert, --cert and --key"),
        }
    }
}
