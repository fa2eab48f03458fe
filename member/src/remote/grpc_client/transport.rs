//! Opens the HTTP/2 connection under a gRPC client: TCP or a Unix socket, with or without TLS.
//!
//! TLS is set up here instead of in tonic, so that certificates are verified as everywhere else in
//! the program.
//!
//! Invariants:
//! - Every attempt to connect, including tonic's later ones, ends within the dial timeout.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use api::endpoint::Address;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_util::io::InspectReader;
use tonic::transport::Channel;

use super::{Endpoint, Options, root_cause};
use crate::tls::client_config;

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

type Tls = (TlsConnector, ServerName<'static>);

/// Connects to an endpoint, and counts what it receives. The error gives the cause.
pub(super) async fn connect(
    endpoint: &Endpoint,
    options: &Options,
    received_bytes: Arc<AtomicUsize>,
) -> Result<Channel, String> {
    let uses_tls = endpoint.uses_tls(options.tls.is_some());
    let tls = uses_tls.then(|| tls_for(endpoint, options)).transpose()?;
    let uri = |scheme: &str| {
        let uri = match &endpoint.address {
            Address::Unix(_) => format!("{scheme}://localhost"),
            tcp => format!("{scheme}://{tcp}"),
        };
        uri.parse::<http::Uri>().map_err(|error| error.to_string())
    };
    let origin = uri(if uses_tls { "https" } else { "http" })?;
    let mut builder = Channel::builder(uri("http")?).origin(origin);
    builder = builder.initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    if !options.keepalive_time.is_zero() {
        builder = builder.http2_keep_alive_interval(options.keepalive_time.max(KEEPALIVE_TIME_MIN));
    }
    if !options.keepalive_timeout.is_zero() {
        builder = builder.keep_alive_timeout(options.keepalive_timeout);
    }
    let (address, wait) = (endpoint.address.clone(), options.dial_timeout);
    let (reconnects, mut may_dial) = (options.reconnects, true);
    let connector = tower::service_fn(move |_: http::Uri| {
        let is_allowed = std::mem::replace(&mut may_dial, reconnects);
        let dialing = tokio::time::timeout(wait, dial(address.clone(), tls.clone()));
        let received_bytes = Arc::clone(&received_bytes);
        let count =
            move |bytes: &[u8]| _ = received_bytes.fetch_add(bytes.len(), Ordering::Relaxed);
        async move {
            if !is_allowed {
                return Err(io::Error::new(io::ErrorKind::NotConnected, "the connection was lost"));
            }
            let text = format!("no connection within {wait:?}");
            let socket = dialing.await.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, text));
            socket?.map(|socket| TokioIo::new(InspectReader::new(socket, count)))
        }
    });
    builder.connect_with_connector(connector).await.map_err(|error| root_cause(&error))
}

fn tls_for(endpoint: &Endpoint, options: &Options) -> Result<Tls, String> {
    let config = match &options.tls {
        Some(config) => Arc::clone(config),
        None => client_config(None, None, false).map_err(|error| error.to_string())?,
    };
    let mut config = ClientConfig::clone(&config);
    config.alpn_protocols = vec![b"h2".to_vec()];
    let host = endpoint.host();
    let name = match &options.server_name {
        Some(name) => name.clone(),
        None => ServerName::try_from(host.to_owned())
            .map_err(|_| format!("no certificate can match {host:?}: it is not a host name"))?,
    };
    Ok((TlsConnector::from(Arc::new(config)), name))
}

async fn dial(address: Address, tls: Option<Tls>) -> io::Result<Box<dyn Socket>> {
    let socket: Box<dyn Socket> = match address {
        Address::Unix(path) => Box::new(UnixStream::connect(path).await?),
        Address::Tcp(host, port) => {
            let socket = TcpStream::connect((host, port)).await?;
            socket.set_nodelay(true)?;
            Box::new(socket)
        }
    };
    match tls {
        Some((connector, name)) => {
            Ok(Box::new(connector.connect(name, socket).await.map_err(explain_handshake)?))
        }
        None => Ok(socket),
    }
}

/// Recognises a TLS handshake that failed because the server responded in another protocol.
fn explain_handshake(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidMessage(_)) => {
            io::Error::other("this port does not use TLS; connect with http://")
        }
        _ => error,
    }
}

/// The lower limit that Go's gRPC client has too.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);
/// Enough for 32 streams whose windows of 2 MiB are full, so that streams which are not being read do
/// not block the others.
const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;
