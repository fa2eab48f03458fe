//! Opens connections: the socket, optional TLS, the protocol handshake, the choice of a keyspace and
//! optional authentication.
//!
//! Invariants:
//! - A connection sends nothing but its hello to another cluster, or to another member than the one that
//!   it is meant for.
//! - A client that has reached a keyspace never reaches a newer one of the same name.
//! - No call goes to a member of a release before 0.2.4.

use std::io;

use api::RangeRequest;
use api::status::{AUTH_NOT_ENABLED, RESTORING};
use api::wire::{
    ClientHello, ClientSession, FEATURE_CLAIMS, FEATURE_COORDINATION, FEATURE_FAILOVER,
    FEATURE_REPEATS, FEATURE_STREAMS, FEATURE_VERSIONS, FEATURES, FailoverRequest, KeyspaceReply,
    KeyspaceRequest, Malformed, Message, Opcode, Password, Request, ShardMap, ShardReport,
    VersionRequest, Versions,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio::time::timeout;

use crate::adapter::ADAPTER;
use crate::destination::{Cluster, Destination, Purpose, Target};
use crate::endpoint::Endpoint;
use crate::error::{Error, FAILED_PRECONDITION, NOT_FOUND, UNAVAILABLE, is_temporary};
use crate::health::Trouble;
use crate::logins::Proofs;
use crate::options::{Credentials, Options};

/// The highest cluster version of release 0.2.4, by which the client recognises an older member.
const CLUSTER_VERSION_MIN: u16 = 14;
const TOO_OLD: &str =
    "this member runs a release before 0.2.4; upgrade the member, or use a client of its release";

/// A connection that has its keyspace.
pub(crate) struct Dialed {
    pub(crate) stream: Box<dyn Stream>,
    pub(crate) greeting: Greeting,
}

/// What the client has learned while it opened a connection.
pub(crate) struct Greeting {
    pub(crate) target: Target,
    pub(crate) session: ClientSession,
    pub(crate) member_id: u64,
    /// Set if the connection has selected a keyspace.
    pub(crate) shard_map: Option<ShardMap>,
    pub(crate) reports: Vec<ShardReport>,
}

impl Greeting {
    pub(crate) fn trouble(&self) -> Trouble {
        Trouble::of(&self.reports)
    }
}

/// A failed attempt to connect.
pub(crate) struct DialError {
    pub(crate) error: Error,
    /// The endpoint responded, but it is the wrong port, its TLS settings do not match, or its member is too
    /// old. Waiting does not help.
    pub(crate) is_mismatch: bool,
    /// The other cluster that responded.
    pub(crate) stranger: Option<Cluster>,
}

impl DialError {
    fn mismatch(endpoint: &Endpoint, reason: impl std::fmt::Display) -> DialError {
        DialError { is_mismatch: true, ..endpoint.unreachable(reason).into() }
    }

    /// Converts an error of the stream. rustls reports its refusals as invalid data.
    fn of_stream(endpoint: &Endpoint, error: &io::Error) -> DialError {
        let is_mismatch = error.kind() == io::ErrorKind::InvalidData;
        #[cfg(feature = "tls")]
        if let Some(reason) = explain_tls(error) {
            return DialError { error: endpoint.unreachable(reason), is_mismatch, stranger: None };
        }
        DialError { error: endpoint.unreachable(error), is_mismatch, stranger: None }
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
        DialError { error, is_mismatch: false, stranger: None }
    }
}

/// A byte stream, with or without TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Connects, completes the handshake, selects the keyspace, and asks whether the member can serve it.
pub(crate) async fn dial(target: Target, destination: &Destination) -> Result<Dialed, DialError> {
    let (endpoint, Destination { options, purpose, .. }) = (&target.endpoint, destination);
    let timed_out = |_elapsed| endpoint.unreachable("timed out");
    let opened = timeout(options.connect_timeout, open(&target, options));
    let (mut stream, mut session) = opened.await.map_err(timed_out)??;
    let cluster = Cluster::of(&session);
    if destination.cluster.is_some_and(|own| !own.matches(cluster)) {
        let reason = format!(
            "this is another cluster than before, with the ID {:x}; the client moves there once most \
             of its endpoints lead to it",
            cluster.id
        );
        return Err(DialError { stranger: Some(cluster), ..endpoint.unreachable(reason).into() });
    }
    let member_id = session.server().map_or(0, |server| server.identity.member_id);
    let home = match *purpose {
        Purpose::Core { member_id: wanted, shard } if wanted == member_id => Some(shard),
        Purpose::Core { .. } => {
            return Err(DialError::mismatch(endpoint, "this is another member"));
        }
        Purpose::Unsharded | Purpose::AnyShard => None,
    };
    ask_for_release(&mut session, endpoint)?;
    let mut shard_map = None;
    if options.keyspace.is_some() || *purpose != Purpose::Unsharded {
        let (name, known) =
            (options.keyspace.as_deref().unwrap_or_default(), destination.shard_map.as_ref());
        let selected =
            select(&mut stream, &mut session, endpoint, name, known.map_or(0, |map| map.id), home);
        let map = timeout(options.request_timeout, selected).await.map_err(timed_out)??;
        if *purpose == Purpose::Unsharded && 1 < map.shards() {
            return Err(sharded(name, map.shards()).into());
        }
        if known.is_some_and(|known| known.shards() != map.shards()) {
            let message = format!(
                "the keyspace {name} now has another number of shards; create a new client"
            );
            return Err(Error::Status { code: FAILED_PRECONDITION, message }.into());
        }
        shard_map = Some(map);
    }
    let greeting = Greeting { target, session, member_id, shard_map, reports: Vec::new() };
    let mut dialed = Dialed { stream, greeting };
    dialed.probe(options).await.map(|()| dialed)
}

impl Dialed {
    /// Asks whether the member can serve the keyspace.
    pub(crate) async fn probe(&mut self, options: &Options) -> Result<(), DialError> {
        let Greeting { session, target: Target { endpoint, .. }, reports, .. } = &mut self.greeting;
        session.request(&FailoverRequest::Conditions).expect("an empty request fits in a frame");
        let has_epochs = session.has_repeats();
        let find_response = |message: &Message<'_>| match message {
            Message::Response { opcode: Opcode::ConditionsReply, body, .. } => {
                Some(ShardReport::decode_all(body, has_epochs))
            }
            _ => None,
        };
        let probed = timeout(
            options.connect_timeout,
            exchange(&mut self.stream, session, endpoint, find_response),
        );
        *reports = probed.await.map_err(|_elapsed| endpoint.unreachable("timed out"))??;
        Ok(())
    }

    /// Fails while any shard is missing or is still being filled. A member checks that before the login.
    pub(crate) async fn check_readable(&mut self, options: &Options) -> Result<(), DialError> {
        let Greeting { session, target: Target { endpoint, .. }, shard_map, .. } =
            &mut self.greeting;
        let read = Request::Range(RangeRequest {
            key: b"health",
            serializable: true,
            count_only: true,
            ..RangeRequest::default()
        });
        let find_response = |message: &Message<'_>| match *message {
            Message::Error { code, message, .. }
                if matches!(code, NOT_FOUND | UNAVAILABLE) || message == RESTORING.message =>
            {
                Some(Err(endpoint.unreachable(message)))
            }
            Message::Error { .. } | Message::Response { .. } => Some(Ok(())),
            _ => None,
        };
        for shard in 0..shard_map.as_ref().map_or(1, ShardMap::shards) {
            session
                .request_to(shard_map.is_some().then_some(shard), &read)
                .expect("a short key fits in a frame");
            let reading = exchange(&mut self.stream, session, endpoint, find_response);
            let outcome = timeout(options.connect_timeout, reading).await;
            outcome.unwrap_or_else(|_elapsed| Err(endpoint.unreachable("timed out").into()))??;
        }
        Ok(())
    }

    /// Authenticates an unsharded connection. The others do so for each shard when they first use it.
    pub(crate) async fn log_in(&mut self, destination: &Destination) -> Result<(), DialError> {
        let Destination { options, purpose, proofs, .. } = destination;
        let (Some(credentials), Purpose::Unsharded) = (&options.credentials, purpose) else {
            return Ok(());
        };
        let Greeting { session, target: Target { endpoint, .. }, .. } = &mut self.greeting;
        // Checking a password is slow and the server may have others queued, so this uses the longer
        // timeout.
        let login = log_in(&mut self.stream, session, endpoint, credentials, proofs);
        timeout(options.request_timeout, login)
            .await
            .map_err(|_elapsed| endpoint.unreachable("timed out"))?
    }
}

/// Queues a request that costs no round trip of its own. The next [`exchange`] fails if the member is too old.
fn ask_for_release(session: &mut ClientSession, endpoint: &Endpoint) -> Result<(), DialError> {
    if session.server().is_none_or(|server| server.features & FEATURE_VERSIONS == 0) {
        return Err(DialError::mismatch(endpoint, TOO_OLD));
    }
    session.request(&VersionRequest::Get).expect("an empty request fits in a frame");
    Ok(())
}

fn is_too_old(reply: &[u8]) -> bool {
    // The adapter for gRPC reports no release.
    Versions::decode(reply)
        .is_ok_and(|(_, it)| !it.release.is_empty() && it.cluster_version_max < CLUSTER_VERSION_MIN)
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
    Target { endpoint, address }: &Target,
    options: &Options,
) -> Result<(Box<dyn Stream>, ClientSession), DialError> {
    let greet = |stream| greet(stream, endpoint, options);
    if let Some(adapter) = ADAPTER.get().filter(|adapter| adapter.is_required()) {
        let adapted = adapter.open(endpoint.url(), options, false).await;
        return greet(Box::new(adapted.map_err(|reason| endpoint.unreachable(reason))?)).await;
    }
    let mut stream: Box<dyn Stream> = match address {
        None => connect_unix(endpoint).await?,
        Some(address) => Box::new(connect(endpoint, address).await?),
    };
    if endpoint.uses_tls {
        stream = start_tls(stream, endpoint, options).await?;
    }
    let (failure, adapter) = match (greet(stream).await, ADAPTER.get()) {
        (Err(failure), Some(adapter)) => (failure, adapter),
        (outcome, _) => return outcome,
    };
    // etcd closes the connection without a response, but so does a member that is restarting.
    match adapter.open(endpoint.url(), options, !failure.is_mismatch).await {
        Ok(adapted) => greet(Box::new(adapted)).await,
        Err(_) => Err(failure),
    }
}

async fn greet(
    mut stream: Box<dyn Stream>,
    endpoint: &Endpoint,
    options: &Options,
) -> Result<(Box<dyn Stream>, ClientSession), DialError> {
    let features = FEATURES
        | FEATURE_FAILOVER
        | FEATURE_STREAMS
        | FEATURE_REPEATS
        | FEATURE_COORDINATION
        | FEATURE_CLAIMS;
    let session = exchange_hellos(&mut stream, endpoint, &options.client_name, features).await?;
    Ok((stream, session))
}

/// Connects over TCP and completes the handshake, without TLS or authentication. That takes the request ID 1.
pub(crate) async fn dial_plain(
    endpoint: &Endpoint,
    client_name: &str,
) -> Result<(TcpStream, ClientSession), DialError> {
    assert!(!endpoint.uses_tls && !endpoint.is_unix);
    let mut socket = connect(endpoint, &endpoint.address).await?;
    let mut session = exchange_hellos(&mut socket, endpoint, client_name, FEATURES).await?;
    ask_for_release(&mut session, endpoint)?;
    let find_response = |message: &Message<'_>| {
        matches!(message, Message::Response { .. } | Message::Error { .. }).then_some(())
    };
    exchange(&mut socket, &mut session, endpoint, find_response).await?;
    Ok((socket, session))
}

async fn connect(endpoint: &Endpoint, address: impl ToSocketAddrs) -> Result<TcpStream, Error> {
    let io_error = |error: io::Error| endpoint.unreachable(error);
    let socket = TcpStream::connect(address).await.map_err(io_error)?;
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
    let mut config = std::sync::Arc::clone(config);
    // A configuration that is shared with a gRPC client would announce HTTP/2.
    if !config.alpn_protocols.is_empty() {
        std::sync::Arc::make_mut(&mut config).alpn_protocols.clear();
    }
    let connector = tokio_rustls::TlsConnector::from(config);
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
    features: u64,
) -> Result<ClientSession, DialError> {
    // The TLS server name is not enough, because a proxy may end TLS.
    let host = if endpoint.is_unix && !endpoint.uses_tls { "" } else { endpoint.host() };
    let mut hello = ClientHello { client: client_name, host, features, ..ClientHello::default() };
    // etcd and other HTTP servers stay silent until a line ends. With this byte, they refuse at once.
    hello.frame_size_bytes_max |= u32::from(b'\n');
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
    proofs: &Proofs,
) -> Result<(), DialError> {
    let Credentials { name, password } = credentials;
    let request = Request::Authenticate { name, password: Password(password) };
    let proof = session.has_repeats().then(|| proofs.of(0).0);
    let id =
        session.request_with(None, &request, proof).expect("two truncated strings fit in a frame");
    let find_response = |message: &Message<'_>| match message {
        Message::Response { request_id, opcode: Opcode::AuthenticateReply, body }
            if *request_id == id =>
        {
            proofs.on_logged_in(0, body);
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
                _ if refusal.is_some() => {}
                Message::Response { opcode: Opcode::VersionsReply, body, .. }
                    if is_too_old(body) =>
                {
                    refusal = Some(DialError::mismatch(endpoint, TOO_OLD));
                }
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
            "this port serves only HTTP or gRPC, as etcd and proxies do; use a corestone member's own \
             client URL, and upgrade a member of a release before 0.2.4",
        ),
        _ => None,
    }
}
