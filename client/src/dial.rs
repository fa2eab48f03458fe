//! Parses endpoints and opens connections: TCP, optional TLS, the protocol handshake and optional
//! authentication.

use api::status::AUTH_NOT_ENABLED;
use api::wire::{ClientHello, ClientSession, Message, Opcode, Password, Request};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::error::{DEADLINE_EXCEEDED, Error, RESOURCE_EXHAUSTED, UNAVAILABLE};
use crate::options::{Credentials, Options};

/// The default port of the binary protocol.
const PORT_DEFAULT: u16 = 2378;

/// A parsed endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// `host:port`.
    pub(crate) address: String,
    /// Whether connections to this endpoint use TLS.
    pub(crate) uses_tls: bool,
}

impl Endpoint {
    /// Parses an endpoint. One without a scheme uses TLS if `options` has a TLS configuration.
    pub(crate) fn parse(endpoint: &str, options: &Options) -> Result<Endpoint, Error> {
        let invalid = || Error::InvalidEndpoint { endpoint: endpoint.to_owned() };
        let (is_sealed, address) = match endpoint.split_once("://") {
            None => (options.has_tls(), endpoint),
            Some(("http" | "tcp", rest)) => (false, rest),
            Some(("https", rest)) if options.has_tls() => (true, rest),
            Some(_) => return Err(invalid()),
        };
        let address = address.strip_suffix('/').unwrap_or(address);
        if address.is_empty() || address.contains(['/', ' ', '@']) {
            return Err(invalid());
        }
        let after_bracket = address.rsplit(']').next().unwrap_or(address);
        let address = match after_bracket.rsplit_once(':') {
            None => format!("{address}:{PORT_DEFAULT}"),
            Some((_, port)) if port.parse::<u16>().is_ok() => address.to_owned(),
            Some(_) => return Err(invalid()),
        };
        Ok(Endpoint { address, uses_tls: is_sealed })
    }

    fn unreachable(&self, reason: impl std::fmt::Display) -> Error {
        Error::Unreachable { reason: format!("{}: {reason}", self.address) }
    }
}

/// A byte stream, with or without TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Connects, completes the handshake, and authenticates if `options` has credentials.
pub(crate) async fn dial(
    endpoint: &Endpoint,
    options: &Options,
) -> Result<(Box<dyn Stream>, ClientSession), Error> {
    let timed_out = |_elapsed| endpoint.unreachable("timed out");
    let opened = timeout(options.connect_timeout, open(endpoint, options));
    let (mut stream, mut session) = opened.await.map_err(timed_out)??;
    if let Some(credentials) = &options.credentials {
        // Checking a password is slow and the server may have others queued, so this uses the
        // longer timeout.
        let login = log_in(&mut stream, &mut session, endpoint, credentials);
        timeout(options.request_timeout, login).await.map_err(timed_out)??;
    }
    Ok((stream, session))
}

async fn open(
    endpoint: &Endpoint,
    options: &Options,
) -> Result<(Box<dyn Stream>, ClientSession), Error> {
    let socket = connect(endpoint).await?;
    let mut stream: Box<dyn Stream> = if endpoint.uses_tls {
        start_tls(socket, endpoint, options).await?
    } else {
        Box::new(socket)
    };
    let session = exchange_hellos(&mut stream, endpoint, &options.client_name).await?;
    Ok((stream, session))
}

/// Connects and completes the handshake, without TLS or authentication.
pub(crate) async fn dial_plain(
    endpoint: &Endpoint,
    client_name: &str,
) -> Result<(TcpStream, ClientSession), Error> {
    assert!(!endpoint.uses_tls);
    let mut socket = connect(endpoint).await?;
    let session = exchange_hellos(&mut socket, endpoint, client_name).await?;
    Ok((socket, session))
}

async fn connect(endpoint: &Endpoint) -> Result<TcpStream, Error> {
    let io_error = |error: std::io::Error| endpoint.unreachable(error);
    let socket = TcpStream::connect(&endpoint.address).await.map_err(io_error)?;
    socket.set_nodelay(true).map_err(io_error)?;
    Ok(socket)
}

#[cfg(feature = "tls")]
async fn start_tls(
    socket: TcpStream,
    endpoint: &Endpoint,
    options: &Options,
) -> Result<Box<dyn Stream>, Error> {
    use tokio_rustls::rustls::pki_types::ServerName;
    let config = options.tls.as_ref().expect("a TLS endpoint needs a TLS configuration");
    let (host, _port) = endpoint.address.rsplit_once(':').expect("an address has a port");
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let name = ServerName::try_from(host).map_err(|error| endpoint.unreachable(error))?;
    let connector = tokio_rustls::TlsConnector::from(std::sync::Arc::clone(config));
    let stream = connector.connect(name, socket).await;
    Ok(Box::new(stream.map_err(|error| endpoint.unreachable(error))?))
}

#[cfg(not(feature = "tls"))]
async fn start_tls(_: TcpStream, _: &Endpoint, _: &Options) -> Result<Box<dyn Stream>, Error> {
    unreachable!("no endpoint uses TLS without the tls feature")
}

async fn exchange_hellos(
    stream: &mut impl Stream,
    endpoint: &Endpoint,
    client_name: &str,
) -> Result<ClientSession, Error> {
    let hello = ClientHello { client: client_name, ..ClientHello::default() };
    let mut session = ClientSession::new(&hello);
    let find_response = |message: &Message<'_>| matches!(message, Message::Hello(_)).then_some(());
    exchange(stream, &mut session, endpoint, find_response).await?;
    Ok(session)
}

/// Authenticates the connection. As with etcd's clients, it is not an error if the cluster has
/// authentication disabled.
async fn log_in(
    stream: &mut impl Stream,
    session: &mut ClientSession,
    endpoint: &Endpoint,
    credentials: &Credentials,
) -> Result<(), Error> {
    let Credentials { name, password } = credentials;
    let request = Request::Authenticate { name, password: Password(password) };
    let id = session.request(&request).expect("two truncated strings fit in a frame");
    let find_response = |message: &Message<'_>| match message {
        Message::Response { request_id, opcode: Opcode::AuthenticateReply, .. }
            if *request_id == id =>
        {
            Some(Ok(()))
        }
        Message::Error { request_id, message, .. }
            if *request_id == id && *message == AUTH_NOT_ENABLED.message =>
        {
            Some(Ok(()))
        }
        Message::Error { request_id, code, message } if *request_id == id => {
            Some(Err(match *code {
                DEADLINE_EXCEEDED | RESOURCE_EXHAUSTED | UNAVAILABLE => {
                    endpoint.unreachable(message)
                }
                _ => Error::LoginRefused { message: (*message).to_owned() },
            }))
        }
        _ => None,
    };
    exchange(stream, session, endpoint, find_response).await?
}

/// Sends the session's output, then reads until `find_response` recognises a message.
async fn exchange<T>(
    stream: &mut impl Stream,
    session: &mut ClientSession,
    endpoint: &Endpoint,
    find_response: impl Fn(&Message<'_>) -> Option<T>,
) -> Result<T, Error> {
    let io_error = |error: std::io::Error| endpoint.unreachable(error);
    stream.write_all(&session.take_output(Vec::new())).await.map_err(io_error)?;
    stream.flush().await.map_err(io_error)?;
    let mut buffer = [0; 4096];
    loop {
        let size = stream.read(&mut buffer).await.map_err(io_error)?;
        if size == 0 {
            return Err(endpoint.unreachable("connection closed during the handshake"));
        }
        let (mut response, mut refusal) = (None, None);
        session
            .feed(&buffer[..size], &mut |message| match message {
                Message::Error { request_id: 0, message, .. } | Message::GoAway { message, .. } => {
                    refusal = Some(message.to_owned());
                }
                // Other messages, such as an early request to reconnect, are ignored.
                message => response = response.take().or_else(|| find_response(&message)),
            })
            .map_err(|malformed| endpoint.unreachable(malformed))?;
        match (response, refusal) {
            (_, Some(refusal)) => return Err(endpoint.unreachable(refusal)),
            (Some(response), None) => return Ok(response),
            (None, None) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_hosts_with_or_without_port_and_scheme() {
        let check = |endpoint: &str| {
            let checked = Endpoint::parse(endpoint, &Options::default()).ok()?;
            assert!(!checked.uses_tls, "TLS is not configured");
            Some(checked.address)
        };
        assert_eq!(check("a:1").as_deref(), Some("a:1"));
        assert_eq!(check("http://a:1/").as_deref(), Some("a:1"));
        assert_eq!(check("a").as_deref(), Some("a:2378"));
        assert_eq!(check("[::1]").as_deref(), Some("[::1]:2378"));
        assert_eq!(check("[::1]:9").as_deref(), Some("[::1]:9"));
        for endpoint in ["", "http://", "https://a:1", "a:b", "a:70000", "a:1/path", "u@a:1"] {
            assert_eq!(check(endpoint), None, "{endpoint}");
        }
    }
}
