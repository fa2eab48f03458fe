//! Fetches a running cluster's member list with `GET /members` on a peer URL.
//!
//! Invariants:
//! - The response is limited in size, and the exchange is limited in time.
//! - A returned member list has distinct, non-zero IDs.
//!
//! Source: RFC 9112 for the response's framing; the JSON body is that of etcd 3.7.

use std::fmt;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::{ClientConfig, ClientConnection, StreamOwned};
use serde::Deserialize;
use shard::config::{ADDRESS_CHECK_HEADER, EPOCH_HEADER};
use socket2::{Domain, Socket, Type};

use crate::driver::net::dialer;

/// A cluster as one of its members describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteCluster {
    /// The cluster ID.
    pub id: u64,
    /// How many times `--force-new-cluster` was used. Only members with the same epoch communicate.
    pub epoch: u64,
    /// Whether the cluster refuses peers whose certificates do not match their addresses.
    pub checks_peer_addresses: bool,
    /// All members, including those that have not started yet.
    pub members: Vec<RemoteMember>,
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
#[derive(Debug)]
pub enum FetchError {
    /// The connection failed, timed out or ended early.
    Io(io::Error),
    /// The response is not a valid member list, or the URL needs TLS that is not configured.
    Invalid(String),
}

impl fmt::Display for FetchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FetchError::Io(error) => error.fmt(f),
            FetchError::Invalid(reason) => f.write_str(reason),
        }
    }
}

impl std::error::Error for FetchError {}

impl From<io::Error> for FetchError {
    fn from(error: io::Error) -> FetchError {
        FetchError::Io(error)
    }
}

/// Fetches the member list from a peer URL. The `wait` limit cannot interrupt name resolution. An
/// https URL requires `tls`.
pub fn fetch(
    url: &str,
    wait: Duration,
    tls: Option<&Arc<ClientConfig>>,
) -> Result<RemoteCluster, FetchError> {
    let socket = connect(url, Instant::now() + wait)?;
    let mut stream: Box<dyn Stream> = match (dialer::server_name_of(url), tls) {
        (None, _) => Box::new(socket),
        (Some(name), Some(tls)) => {
            let session = ClientConnection::new(Arc::clone(tls), name).map_err(io::Error::other)?;
            Box::new(StreamOwned::new(session, socket))
        }
        (Some(_), None) => return Err(FetchError::Invalid("https needs peer TLS".to_owned())),
    };
    let host = url.split_once("://").map_or(url, |(_, host)| host).trim_end_matches('/');
    let request = format!("GET /members HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut bytes = Vec::new();
    let mut chunk = [0; 4096];
    loop {
        if let Some(body) = whole_body(&bytes)? {
            return members_of(&bytes, body);
        }
        if RESPONSE_SIZE_BYTES_MAX < bytes.len() {
            return Err(FetchError::Invalid("the answer is too long".to_owned()));
        }
        match stream.read(&mut chunk) {
            Ok(0) => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            Ok(size) => bytes.extend_from_slice(&chunk[..size]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// A plaintext or TLS connection.
trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

/// A socket whose operations all fail after a deadline. The deadline is enforced here, below TLS,
/// because a TLS write may read from the socket during the handshake.
struct TimedSocket {
    socket: Socket,
    deadline: Instant,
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

/// Connects to the first of the URL's addresses that accepts.
fn connect(url: &str, deadline: Instant) -> io::Result<TimedSocket> {
    let mut last = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for address in dialer::resolve(url) {
        let domain = Domain::from(i32::from(address.family()));
        let socket = Socket::new(domain, Type::STREAM, None)?;
        match socket.connect_timeout(&address, time_left(deadline)?) {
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

/// Where the body lies, once all of it is there.
fn whole_body(bytes: &[u8]) -> Result<Option<std::ops::Range<usize>>, FetchError> {
    let Some(head_end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") else {
        return Ok(None);
    };
    let size = field(&bytes[..head_end], "content-length")?
        .and_then(|text| text.parse::<usize>().ok())
        .filter(|size| *size <= RESPONSE_SIZE_BYTES_MAX)
        .ok_or_else(|| FetchError::Invalid("the answer has no usable length".to_owned()))?;
    let start = head_end + 4;
    Ok((start + size <= bytes.len()).then_some(start..start + size))
}

/// The value of a header field of an answer whose status is 200.
fn field<'a>(head: &'a [u8], name: &str) -> Result<Option<&'a str>, FetchError> {
    let head = std::str::from_utf8(head)
        .map_err(|_| FetchError::Invalid("the answer is not HTTP".to_owned()))?;
    let mut lines = head.split("\r\n");
    let status = lines.next().unwrap_or_default();
    let after_version = status.strip_prefix("HTTP/1.").and_then(|rest| rest.get(1..));
    let is_ok = after_version.is_some_and(|rest| rest.starts_with(" 200"));
    if !is_ok {
        let start: String = status.chars().take(STATUS_CHARS_SHOWN).collect();
        return Err(FetchError::Invalid(format!("the answer is {start:?}")));
    }
    Ok(lines
        .filter_map(|line| line.split_once(':'))
        .find(|(known, _)| known.eq_ignore_ascii_case(name))
        .map(|(_, value)| value.trim()))
}

fn members_of(bytes: &[u8], body: std::ops::Range<usize>) -> Result<RemoteCluster, FetchError> {
    let wrong = |reason: String| FetchError::Invalid(reason);
    let head = &bytes[..body.start - 4];
    let id = field(head, "x-etcd-cluster-id")?
        .and_then(|text| u64::from_str_radix(text, 16).ok())
        .ok_or_else(|| wrong("the answer names no cluster id".to_owned()))?;
    let epoch = match field(head, EPOCH_HEADER)? {
        Some(text) => text.parse().map_err(|_| wrong(format!("the answer's epoch is {text:?}")))?,
        None => 0,
    };
    let members: Vec<RemoteMember> = serde_json::from_slice(&bytes[body])
        .map_err(|error| wrong(format!("the answer is no list of members: {error}")))?;
    let mut ids: Vec<_> = members.iter().map(|member| member.id).collect();
    ids.sort_unstable();
    ids.dedup();
    if id == 0 || ids.first() == Some(&0) {
        return Err(wrong("the answer names an id 0".to_owned()));
    }
    if ids.len() != members.len() {
        return Err(wrong("the answer names a member twice".to_owned()));
    }
    let checks_peer_addresses = field(head, ADDRESS_CHECK_HEADER)? == Some("true");
    Ok(RemoteCluster { id, epoch, checks_peer_addresses, members })
}

/// Far more than any cluster's member list needs.
const RESPONSE_SIZE_BYTES_MAX: usize = 1 << 20;
const STATUS_CHARS_SHOWN: usize = 60;
