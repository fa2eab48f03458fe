//! Fetches a running cluster's member list, or a member's time of day, with `GET /members` on a peer URL.
//! This is not left to `reqwest`, which hides a response that is not HTTP. Those bytes show an operator whether a
//! wrong URL leads to a TLS port or to another program.
//!
//! Invariants:
//! - The response is limited in size, and the exchange is limited in time.
//! - A returned member list has distinct, non-zero IDs, and comes from a corestone member.
//!
//! Source: RFC 9112 for the response's framing; the JSON body is that of etcd 3.7.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use net::url::Url;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use serde::Deserialize;
use shard::config::{
    ADDRESS_CHECK_HEADER, EPOCH_HEADER, FIXED_KEYSPACES_HEADER, HAS_LEADER_HEADER,
    KEYSPACES_HEADER, KEYSPACES_UNKNOWN, TIME_HEADER,
};
use shard::keyspace::is_valid_name;
use socket2::{Domain, SockAddr, Socket, Type};

use crate::base::error::MIGRATION;
use crate::config::initial_cluster::{Unresolved, addresses_of};
use crate::driver::net::dialer;

/// A cluster as one of its members describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteCluster {
    /// The cluster ID.
    pub id: u64,
    /// See [`shard::epoch`].
    pub epoch: u64,
    /// Whether the cluster refuses peers whose certificates do not match their addresses.
    pub checks_peer_addresses: bool,
    /// Whether the member has a leader. Release 0.2.4 does not report that.
    pub has_leader: Option<bool>,
    /// The keyspaces, or `None` if the member does not know them yet.
    pub keyspaces: Option<RemoteKeyspaces>,
    /// All members, including those that have not started yet.
    pub members: Vec<RemoteMember>,
}

/// The names of the keyspaces of a [`RemoteCluster`], without the default one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteKeyspaces {
    /// Those that were created at run time.
    pub created: Vec<String>,
    /// The fixed ones that the member runs. Release 0.2.4 does not report them.
    pub fixed: Option<Vec<String>>,
}

/// One member of a [`RemoteCluster`].
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct RemoteMember {
    /// The member ID.
    pub id: u64,
    /// The advertised peer URLs.
    #[serde(rename = "peerURLs", default)]
    pub peer_urls: Vec<String>,
    /// The name; empty until the member has started.
    #[serde(default)]
    pub name: String,
    /// The advertised client URLs; empty until the member has started.
    #[serde(rename = "clientURLs", default)]
    pub client_urls: Vec<String>,
    /// Whether the member is a learner, which does not vote.
    #[serde(rename = "isLearner", default)]
    pub is_learner: bool,
}

/// Why the member list could not be fetched.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The connection failed, timed out or ended early.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The URL's host has no address.
    #[error(transparent)]
    Unresolved(#[from] Unresolved),
    /// The response is not a valid member list, or the URL needs TLS that is not configured.
    #[error("{0}")]
    Invalid(String),
    /// The URL leads to etcd's peer port.
    #[error(
        "it is an etcd member, and corestone cannot join an etcd cluster. {MIGRATION} on each \
         member"
    )]
    Etcd,
    /// The member waits for its peers to import etcd's data too. This is its report.
    #[error("it is importing etcd's data, and waits for the other members")]
    Importing(String),
    /// The URL leads to a client port of etcd or corestone.
    #[error("it is a client port, not a peer port; list each member by its peer URL")]
    ClientPort,
    /// The URL leads to another kind of server.
    #[error("it is not a peer port ({0}); check the URL's scheme and port")]
    NotPeerPort(String),
}

impl FetchError {
    /// Whether the URL leads to a server that is not a corestone peer, so that a retry is useless.
    pub fn is_wrong_server(&self) -> bool {
        matches!(self, FetchError::Etcd | FetchError::ClientPort | FetchError::NotPeerPort(_))
    }
}

/// Fetches the member list from a peer URL. The `wait` limit applies to each request, after name
/// resolution. An https or unixs URL requires `tls`.
pub fn fetch(
    url: &str,
    wait: Duration,
    tls: Option<&Arc<ClientConfig>>,
) -> Result<RemoteCluster, FetchError> {
    let serves_version = || {
        let has_version = |bytes: &[u8]| String::from_utf8_lossy(bytes).contains("\"etcdserver\"");
        let sent = Sent::get(url, "/version", wait, tls);
        sent.and_then(|it| it.receive(|bytes| Ok(has_version(bytes).then_some(())))).is_ok()
    };
    match Sent::get(url, "/members", wait, tls).and_then(|sent| sent.receive(parse_response)) {
        Err(FetchError::NotPeerPort(_)) if serves_version() => Err(FetchError::ClientPort),
        result => result,
    }
}

/// A request that has been sent on a new connection, after any TLS handshake.
pub(crate) struct Sent {
    stream: Box<dyn Stream>,
    pub uses_tls: bool,
}

impl Sent {
    /// Connects, and sends a request for `path`. The `wait` limit includes the response.
    pub fn get(
        url: &str,
        path: &str,
        wait: Duration,
        tls: Option<&Arc<ClientConfig>>,
    ) -> Result<Sent, FetchError> {
        let parsed = Url::parse_allowing_slash(url).map_err(|error| invalid(error.to_string()))?;
        let mut addresses: Vec<_> = addresses_of(url)?.into_iter().map(SockAddr::from).collect();
        if addresses.is_empty() {
            addresses = dialer::resolve(url);
        }
        let socket = connect(&addresses, Instant::now() + wait)?;
        let mut stream: Box<dyn Stream> = if parsed.uses_tls() {
            let tls = tls.ok_or_else(|| invalid("the URL requires the peer TLS flags"))?;
            let name = dialer::server_name_of(url)
                .ok_or_else(|| invalid("no certificate can have the URL's host as its name"))?;
            let session = ClientConnection::new(Arc::clone(tls), name).map_err(io::Error::other)?;
            Box::new(StreamOwned::new(session, socket))
        } else {
            Box::new(socket)
        };
        let host = parsed.authority();
        let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).map_err(explain_handshake)?;
        Ok(Sent { stream, uses_tls: parsed.uses_tls() })
    }

    /// Reads a response to `/members`, and returns the member's time of day if it has that.
    pub fn receive_time_us(self) -> Result<Option<u64>, FetchError> {
        self.receive(|bytes| {
            let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
            let mut response = httparse::Response::new(&mut headers);
            let status = response.parse(bytes).map_err(|error| not_peer_port(error.to_string()))?;
            // To close the connection before the whole response has arrived would reset it.
            let is_complete = status.is_complete() && !matches!(parse_response(bytes), Ok(None));
            Ok(is_complete.then(|| header(&response, TIME_HEADER)?.parse().ok()))
        })
    }

    /// Reads until `parse` finds the bytes received so far complete or invalid.
    fn receive<T>(
        mut self,
        parse: impl Fn(&[u8]) -> Result<Option<T>, FetchError>,
    ) -> Result<T, FetchError> {
        let mut bytes = Vec::new();
        let mut chunk = [0; 4096];
        loop {
            if let Some(parsed) = parse(&bytes)? {
                return Ok(parsed);
            }
            if RESPONSE_SIZE_BYTES_MAX < bytes.len() {
                return Err(invalid("the response is too long"));
            }
            match self.stream.read(&mut chunk) {
                Ok(0) => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                Ok(size) => bytes.extend_from_slice(&chunk[..size]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(explain_handshake(error)),
            }
        }
    }
}

/// Recognises a TLS handshake that failed because the server responded in another protocol.
fn explain_handshake(error: io::Error) -> FetchError {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidMessage(_)) => not_peer_port("it does not use TLS"),
        _ => error.into(),
    }
}

/// A plaintext or TLS connection.
trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

/// A socket whose operations all fail after a deadline. The deadline is enforced here, below TLS,
/// because a TLS write may read from the socket during the handshake.
pub(crate) struct TimedSocket {
    pub socket: Socket,
    pub deadline: Instant,
}

impl Read for TimedSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.socket.set_read_timeout(Some(time_left(self.deadline)?))?;
        self.socket.read(buffer).map_err(timed_out)
    }
}

impl Write for TimedSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.set_write_timeout(Some(time_left(self.deadline)?))?;
        self.socket.write(bytes).map_err(timed_out)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Converts `WouldBlock`, which is how the kernel reports a socket timeout, to `TimedOut`.
fn timed_out(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::WouldBlock => io::ErrorKind::TimedOut.into(),
        _ => error,
    }
}

/// Connects to the first address that accepts.
fn connect(addresses: &[SockAddr], deadline: Instant) -> io::Result<TimedSocket> {
    let mut last = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for address in addresses {
        let domain = Domain::from(i32::from(address.family()));
        let socket = Socket::new(domain, Type::STREAM, None)?;
        match socket.connect_timeout(address, time_left(deadline)?) {
            Ok(()) => return Ok(TimedSocket { socket, deadline }),
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn time_left(deadline: Instant) -> io::Result<Duration> {
    match deadline.saturating_duration_since(Instant::now()) {
        Duration::ZERO => Err(io::ErrorKind::TimedOut.into()),
        left => Ok(left),
    }
}

/// Parses the bytes received so far. Returns `None` if the response is not complete yet.
fn parse_response(bytes: &[u8]) -> Result<Option<RemoteCluster>, FetchError> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    let head_size = match response.parse(bytes) {
        Ok(httparse::Status::Complete(size)) => size,
        Ok(httparse::Status::Partial) => return Ok(None),
        Err(_) if bytes.first() == Some(&TLS_ALERT) => {
            return Err(not_peer_port("it requires TLS"));
        }
        Err(error) => {
            let start = first_line(bytes);
            return Err(not_peer_port(format!("the response is not HTTP/1 ({error}): {start:?}")));
        }
    };
    if let Some(report) = header(&response, IMPORT_HEADER) {
        return Err(FetchError::Importing(report.into_owned()));
    }
    let status = || format!("the response is {:?}", first_line(bytes));
    match response.code {
        Some(200) => {}
        // A member or a proxy that is starting or overloaded responds like this.
        Some(408 | 429 | 500..) => return Err(invalid(status())),
        _ => return Err(not_peer_port(status())),
    }
    if header(&response, CLUSTER_ID_HEADER).is_none() {
        return Err(not_peer_port("the response has no cluster ID"));
    }
    let Some(epoch) = header(&response, EPOCH_HEADER) else { return Err(FetchError::Etcd) };
    let epoch = epoch.parse().map_err(|_| invalid(format!("invalid epoch {epoch:?}")))?;
    let body_size = header(&response, "content-length")
        .and_then(|text| text.parse::<usize>().ok())
        .filter(|size| *size <= RESPONSE_SIZE_BYTES_MAX)
        .ok_or_else(|| invalid("the response has no valid content length"))?;
    let body = bytes[head_size..].get(..body_size);
    body.map(|body| parse_cluster(&response, epoch, body)).transpose()
}

fn parse_cluster(
    response: &httparse::Response<'_, '_>,
    epoch: u64,
    body: &[u8],
) -> Result<RemoteCluster, FetchError> {
    let id = header(response, CLUSTER_ID_HEADER)
        .and_then(|text| u64::from_str_radix(&text, 16).ok())
        .ok_or_else(|| invalid("the response has no valid cluster ID"))?;
    let members: Vec<RemoteMember> = serde_json::from_slice(body)
        .map_err(|error| invalid(format!("the response is not a member list: {error}")))?;
    let ids: BTreeSet<_> = members.iter().map(|member| member.id).collect();
    if id == 0 || ids.contains(&0) {
        return Err(invalid("the response has a cluster or member ID of 0"));
    }
    if ids.len() != members.len() {
        return Err(invalid("the response lists a member twice"));
    }
    let checks_peer_addresses = header(response, ADDRESS_CHECK_HEADER).as_deref() == Some("true");
    let keyspaces = parse_keyspaces(response)?;
    let has_leader = header(response, HAS_LEADER_HEADER).and_then(|text| text.parse().ok());
    Ok(RemoteCluster { id, epoch, checks_peer_addresses, has_leader, keyspaces, members })
}

fn parse_keyspaces(
    response: &httparse::Response<'_, '_>,
) -> Result<Option<RemoteKeyspaces>, FetchError> {
    let lists = [KEYSPACES_HEADER, FIXED_KEYSPACES_HEADER].map(|name| header(response, name));
    if lists.iter().flatten().any(|list| list == KEYSPACES_UNKNOWN) {
        return Ok(None);
    }
    let [created, fixed]: [Option<Vec<String>>; 2] =
        lists.map(|list| Some(list?.split_terminator(',').map(str::to_owned).collect()));
    // Each of these names gets a core, and becomes part of a path.
    let is_valid = |names: &Vec<String>| {
        names.len() <= FIXED_KEYSPACES_MAX && names.iter().all(|name| is_valid_name(name))
    };
    if !fixed.as_ref().is_none_or(is_valid) {
        return Err(invalid("the response has an invalid list of fixed keyspaces"));
    }
    Ok(Some(RemoteKeyspaces { created: created.unwrap_or_default(), fixed }))
}

fn header<'a>(response: &httparse::Response<'_, 'a>, name: &str) -> Option<Cow<'a, str>> {
    let header = response.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name))?;
    Some(String::from_utf8_lossy(header.value))
}

/// Returns the beginning of the response's first line, for an error message.
fn first_line(bytes: &[u8]) -> String {
    let start = String::from_utf8_lossy(&bytes[..bytes.len().min(STATUS_BYTES_SHOWN)]);
    start.lines().next().unwrap_or_default().to_owned()
}

fn invalid(reason: impl Into<String>) -> FetchError {
    FetchError::Invalid(reason.into())
}

fn not_peer_port(reason: impl Into<String>) -> FetchError {
    FetchError::NotPeerPort(reason.into())
}

/// The header with the report of a member that is importing etcd's data.
pub(crate) const IMPORT_HEADER: &str = "X-Corestone-Import";
const CLUSTER_ID_HEADER: &str = "x-etcd-cluster-id";
/// The first byte of a TLS alert record.
const TLS_ALERT: u8 = 21;
/// Far more than any cluster's member list needs.
const RESPONSE_SIZE_BYTES_MAX: usize = 1 << 20;
/// Far more than a member has cores for.
const FIXED_KEYSPACES_MAX: usize = 256;
const HEADERS_MAX: usize = 256;
const STATUS_BYTES_SHOWN: usize = 60;
