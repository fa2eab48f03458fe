//! Opens connections: the socket, optional TLS, the protocol handshake, the choice of a keyspace and
//! optional authentication.
//!
//! Invariants:
//! - A connection that is meant for one member sends nothing but its hello to any other.
//! - A client that has reached a keyspace never reaches a newer one of the same name.

use std::io;

use api::status::AUTH_NOT_ENABLED;
use api::wire::{
    ClientHello, ClientSession, FEATURE_KEYSPACES, KeyspaceReply, KeyspaceRequest, Malformed,
    Message, Opcode, Password, Request, ShardMap,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::endpoint::Endpoint;
use crate::error::{Error, FAILED_PRECONDITION, is_temporary};
use crate::options::{Credentials, Options, ScopedOptions};

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The requests of an ordinary client, which name no shard.
    Unsharded,
    /// Requests to any shard, through any member.
    AnyShard,
    /// Requests to the shards that one member runs on the same core as `shard`.
    Core { cluster_id: u64, member_id: u64, keyspace_id: u64, shard: u16 },
}

/// A connection that is ready for requests.
pub(crate) struct Dialed {
    pub(crate) stream: Box<dyn Stream>,
    pub(crate) session: ClientSession,
    /// Set if the connection has selected a keyspace.
    pub(crate) shard_map: Option<ShardMap>,
}

/// A failed attempt to connect.
pub(crate) struct DialError {
    pub(crate) error: Error,
    /// The endpoint responded, but it is the wrong port or its TLS settings do not match. Waiting
    /// does not help.
    pub(crate) is_mismatch: bool,
}

impl DialError {
    fn mismatch(endpoint: &Endpoint, reason: impl std::fmt::Display) -> DialError {
        DialError { error: endpoint.unreachable(reason), is_mismatch: true }
    }

    /// Converts an error of the stream. rustls reports its refusals as invalid data.
    fn of_stream(endpoint: &Endpoint, error: &io::Error) -> DialError {
        let is_mismatch = error.kind() == io::ErrorKind::InvalidData;
        #[cfg(feature = "tls")]
        if let Some(reason) = explain_tls(error) {
            return DialError { error: endpoint.unreachable(reason), is_mismatch };
        }
        DialError { error: endpoint.unreachable(error), is_mismatch }
    }
}

/// Describes the TLS errors whose own text is hard to read.
#[cfg(feature = "tls")]
fn explain_tls(error: &io::Error) -> Option<String> {
    use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};
    match error.get_ref()?.downcast_ref()? {
        Error::InvalidCertificate(CertificateError::Other(cause)) => Some(cause.to_string()),
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            Some("the member requires a client certificate (CertificateRequired)".to_owned())
        }
        _ => None,
    }
}

impl From<Error> for DialError {
    fn from(error: Error) -> DialError {
        DialError { error, is_mismatch: false }
    }
}

/// A byte stream, with or without TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Connects, completes the handshake, and selects the keyspace, which must have the ID `keyspace_id`
/// unless that is 0. An unsharded connection also authenticates if `options` has credentials; the
/// others do so for each shard when they first use it.
pub(crate) async fn dial(
    endpoint: &Endpoint,
    options: &ScopedOptions,
    purpose: Purpose,
    keyspace_id: u64,
) -> Result<Dialed, DialError> {
    let timed_out = |_elapsed| endpoint.unreachable("timed out");
    let opened = timeout(options.connect_timeout, open(endpoint, options));
    let (mut stream, mut session) = opened.await.map_err(timed_out)??;
    let (mut id, mut home, mut shard_map) = (keyspace_id, None, None);
    if let Purpose::Core { cluster_id, member_id, keyspace_id, shard } = purpose {
        let found = session.server().map(|it| (it.identity.cluster_id, it.identity.member_id));
        if found != Some((cluster_id, member_id)) {
            return Err(DialError::mismatch(endpoint, "this is another member"));
        }
        (id, home) = (keyspace_id, Some(shard));
    }
    if options.keyspace.is_some() || purpose != Purpose::Unsharded {
        let name = options.keyspace.as_deref().unwrap_or_default();
        let selected = select(&mut stream, &mut session, endpoint, name, id, home);
        let map = timeout(options.request_timeout, selected).await.map_err(timed_out)??;
        if purpose == Purpose::Unsharded && 1 < map.shards() {
            return Err(sharded(name, map.shards()).into());
        }
        shard_map = Some(map);
    }
    if let (Some(credentials), Purpose::Unsharded) = (&options.credentials, purpose) {
        // Checking a password is slow and the server may have others queued, so this uses the
        // longer timeout.
        let login = log_in(&mut stream, &mut session, endpoint, credentials);
        timeout(options.request_timeout, login).await.map_err(timed_out)??;
    }
    Ok(Dialed { stream, session, shard_map })
}

fn sharded(name: &str, shards: u16) -> Error {
    let message = format!(
        "the keyspace {name} has {shards} shards; name one of them, from {name}/0 to {name}/{}, or \
         use a ShardedClient",
        shards - 1
    );
    Error::Status { code: FAILED_PRECONDITION, message }
}

/// Binds the connection to a keyspace, and moves it to the core that runs the shard `home`.
pub(crate) async fn select(
    stream: &mut impl Stream,
    session: &mut ClientSession,
    endpoint: &Endpoint,
    name: &str,
    id: u64,
    home: Option<u16>,
) -> Result<ShardMap, DialError> {
    if session.server().is_none_or(|server| server.features & FEATURE_KEYSPACES == 0) {
        let reason = "this member runs an older release, which cannot select a keyspace";
        return Err(DialError::mismatch(endpoint, reason));
    }
    let request = KeyspaceRequest::Select { name, id };
    let sent_id = session.request_to(home, &request).expect("a truncated string fits in a frame");
    let find_response = |message: &Message<'_>| match *message {
        Message::Response { request_id, opcode, body } if request_id == sent_id => {
            Some(match KeyspaceReply::decode(opcode, body) {
                Ok((_, KeyspaceReply::Select(map))) => Ok(map),
                Ok(_) => Err(endpoint.unreachable(Malformed::Opcode)),
                Err(malformed) => Err(endpoint.unreachable(malformed)),
            })
        }
        Message::Error { request_id, code, message } if request_id == sent_id => {
            Some(Err(match is_temporary(code) {
                true => endpoint.unreachable(message),
                false => Error::Status { code, message: message.to_owned() },
            }))
        }
        _ => None,
    };
    Ok(exchange(stream, session, endpoint, find_response).await??)
}

async fn open(
    endpoint: &Endpoint,
    options: &Options,
) -> Result<(Box<dyn Stream>, ClientSession), DialError> {
    let mut stream: Box<dyn Stream> = match endpoint.is_unix {
        true => connect_unix(endpoint).await?,
        false => Box::new(connect(endpoint).await?),
    };
    if endpoint.uses_tls {
        stream = start_tls(stream, endpoint, options).await?;
    }
    let session = exchange_hellos(&mut stream, endpoint, &options.client_name).await?;
    Ok((stream, session))
}

/// Connects over TCP and completes the handshake, without TLS or authentication.
pub(crate) async fn dial_plain(
    endpoint: &Endpoint,
    client_name: &str,
) -> Result<(TcpStream, ClientSession), Error> {
    assert!(!endpoint.uses_tls && !endpoint.is_unix);
    let mut socket = connect(endpoint).await?;
    let session = exchange_hellos(&mut socket, endpoint, client_name).await;
    Ok((socket, session.map_err(|failure| failure.error)?))
}

async fn connect(endpoint: &Endpoint) -> Result<TcpStream, Error> {
    let io_error = |error: io::Error| endpoint.unreachable(error);
    let socket = TcpStream::connect(&endpoint.address).await.map_err(io_error)?;
    socket.set_nodelay(true).map_err(io_error)?;
    Ok(socket)
}

#[cfg(unix)]
async fn connect_unix(endpoint: &Endpoint) -> Result<Box<dyn Stream>, Error> {
    let socket = tokio::net::UnixStream::connect(&endpoint.address).await;
    Ok(Box::new(socket.map_err(|error| endpoint.unreachable(error))?))
}

#[cfg(not(unix))]
async fn connect_unix(endpoint: &Endpoint) -> Result<Box<dyn Stream>, Error> {
    Err(endpoint.unreachable("this system has no Unix sockets"))
}

#[cfg(feature = "tls")]
async fn start_tls(
    socket: Box<dyn Stream>,
    endpoint: &Endpoint,
    options: &Options,
) -> Result<Box<dyn Stream>, DialError> {
    use tokio_rustls::rustls::Error::InvalidMessage;
    use tokio_rustls::rustls::pki_types::ServerName;
    let config = options.tls.as_ref().expect("a TLS endpoint needs a TLS configuration");
    let name = ServerName::try_from(endpoint.host().to_owned());
    let name = name.map_err(|error| DialError::mismatch(endpoint, error))?;
    let connector = tokio_rustls::TlsConnector::from(std::sync::Arc::clone(config));
    match connector.connect(name, socket).await {
        Ok(stream) => Ok(Box::new(stream)),
        Err(error) => Err(match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(InvalidMessage(_)) => {
                DialError::mismatch(endpoint, "this port does not use TLS; connect with http://")
            }
            _ => DialError::of_stream(endpoint, &error),
        }),
    }
}

#[cfg(not(feature = "tls"))]
async fn start_tls(
    _: Box<dyn Stream>,
    _: &Endpoint,
    _: &Options,
) -> Result<Box<dyn Stream>, DialError> {
    unreachable!("no endpoint uses TLS without the tls feature")
}

async fn exchange_hellos(
    stream: &mut impl Stream,
    endpoint: &Endpoint,
    client_name: &str,
) -> Result<ClientSession, DialError> {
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
) -> Result<(), DialError> {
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
            Some(Err(match is_temporary(*code) {
                true => endpoint.unreachable(message),
                false => Error::LoginRefused { message: (*message).to_owned() },
            }))
        }
        _ => None,
    };
    Ok(exchange(stream, session, endpoint, find_response).await??)
}

/// Sends the session's output, then reads until `find_response` recognises a message.
async fn exchange<T>(
    stream: &mut impl Stream,
    session: &mut ClientSession,
    endpoint: &Endpoint,
    find_response: impl Fn(&Message<'_>) -> Option<T>,
) -> Result<T, DialError> {
    let io_error = |error: io::Error| DialError::of_stream(endpoint, &error);
    stream.write_all(&session.take_output(Vec::new())).await.map_err(io_error)?;
    stream.flush().await.map_err(io_error)?;
    let mut buffer = [0; 4096];
    loop {
        let size = stream.read(&mut buffer).await.map_err(io_error)?;
        if size == 0 {
            return Err(endpoint.unreachable("connection closed during the handshake").into());
        }
        if session.server().is_none()
            && let Some(reason) = other_protocol(&buffer[..size])
        {
            return Err(DialError::mismatch(endpoint, reason));
        }
        let (mut response, mut refusal) = (None, None);
        session
            .feed(&buffer[..size], &mut |message| match message {
                Message::Error { request_id: 0, code: FAILED_PRECONDITION, message } => {
                    refusal = Some(DialError::mismatch(endpoint, message));
                }
                Message::Error { request_id: 0, message, .. } | Message::GoAway { message, .. } => {
                    refusal = Some(endpoint.unreachable(message).into());
                }
                // Other messages, such as an early request to reconnect, are ignored.
                message => response = response.take().or_else(|| find_response(&message)),
            })
            .map_err(|malformed| endpoint.unreachable(malformed))?;
        match (response, refusal) {
            (_, Some(refusal)) => return Err(refusal),
            (Some(response), None) => return Ok(response),
            (None, None) => {}
        }
    }
}

/// Recognises how servers of other protocols respond to a hello, and says what to change.
fn other_protocol(response: &[u8]) -> Option<&'static str> {
    match response {
        // A TLS record of two bytes with an alert.
        [21, 3, _, 0, 2, _, _] => Some("this port requires TLS; connect with https://"),
        // An HTTP/1 status line, or the header of an HTTP/2 SETTINGS frame.
        [b'H', b'T', b'T', b'P', b'/', b'1', b'.', ..] | [0, 0, _, 4, 0, 0, 0, 0, 0, ..] => Some(
            "this port serves HTTP or gRPC, not corestone's binary protocol; use the port in the \
             member's --listen-binary-urls, which is 2378 by default",
        ),
        _ => None,
    }
}
