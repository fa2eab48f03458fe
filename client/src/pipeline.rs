//! [`Pipeline`], a low-overhead connection for load generators. The caller submits many requests
//! and then drives the socket itself. Each request is submitted with a *token*, which comes back
//! with the request's result.
//!
//! Invariants:
//! - There is no background task, no channel and no allocation per request.
//! - Each token is returned exactly once, unless the connection fails.
//! - The methods wait only for the socket to become ready, so dropping one of their futures loses
//!   no request or result.

use std::collections::VecDeque;
use std::io::ErrorKind;

use api::keyspace::SHARDS_MAX;
use api::wire::{Answer, ClientSession, Message, Opcode, Request, ServerHello, ShardMap};
use tokio::io::Interest;
use tokio::net::TcpStream;

use crate::dial::{dial_plain, select};
use crate::endpoint::{Endpoint, check_named};
use crate::error::{Error, invalid_argument};
use crate::options::Options;
use crate::response::ResponseHeader;

/// The outcome of one request in a [`Pipeline`].
#[derive(Clone, Copy, Debug)]
pub struct Completion<'a> {
    /// The token that was passed to [`Pipeline::submit`].
    pub token: u64,
    outcome: Result<(Opcode, &'a [u8]), (u32, &'a str)>,
    ids: (u64, u64),
}

/// Why [`Pipeline::submit`] refused a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubmitError {
    /// Too many requests or bytes are outstanding. Call [`Pipeline::drive`] and try again.
    Full,
    /// The request exceeds the server's maximum frame size.
    TooLarge,
}

/// A single connection that the caller drives, for load generators and bulk loading.
///
/// Queue requests with [`Pipeline::submit`], then call [`Pipeline::drive`] to send them and receive
/// their [`Completion`]s. Unlike [`Client`](crate::Client), a pipeline has no timeouts, retries,
/// reconnection, watches or TLS.
///
/// There is no background task and no allocation per request. Completions may arrive in any order,
/// so each carries the token that its request was submitted with.
///
/// ```
/// use corestone_client::{Completion, Error, Pipeline, PutRequest, Request, SubmitError};
///
/// /// Writes `count` keys and returns the number of puts that failed.
/// async fn load(count: u64) -> Result<u64, Error> {
///     let mut pipeline = Pipeline::connect("127.0.0.1:2379").await?;
///     let (mut next, mut failed) = (0, 0);
///     while next < count || pipeline.in_flight() > 0 {
///         while next < count {
///             let key = format!("bulk/{next}");
///             let put = PutRequest { key: key.as_bytes(), value: b"x", ..Default::default() };
///             match pipeline.submit(&Request::Put(put), next) {
///                 Ok(()) => next += 1,
///                 Err(SubmitError::Full) => break,
///                 Err(SubmitError::TooLarge) => unreachable!("the put is small"),
///             }
///         }
///         let mut on_completion = |done: Completion<'_>| failed += u64::from(!done.is_ok());
///         pipeline.drive(&mut on_completion).await?;
///     }
///     Ok(failed)
/// }
/// ```
pub struct Pipeline {
    socket: TcpStream,
    session: ClientSession,
    /// Element `i` is the token of request `oldest_id + i`, or `None` once that request has
    /// completed.
    tokens: VecDeque<Option<u64>>,
    oldest_id: u64,
    in_flight: usize,
    in_flight_max: usize,
    /// The buffer being written to the socket. The first `written_size_bytes` have been written.
    writing: Vec<u8>,
    written_size_bytes: usize,
    read_buffer: Vec<u8>,
}

impl Completion<'_> {
    /// Whether the request succeeded. This does not decode the response.
    pub fn is_ok(&self) -> bool {
        self.outcome.is_ok()
    }

    /// Decodes the response.
    ///
    /// # Errors
    /// [`Error::Status`] if the server returned an error, or [`Error::Protocol`] if the response is
    /// invalid.
    pub fn answer(&self) -> Result<(ResponseHeader, Answer), Error> {
        match self.outcome {
            Ok((opcode, body)) => {
                let (header, response) = Answer::decode(opcode, body).map_err(Error::Protocol)?;
                let (cluster_id, member_id) = self.ids;
                let (revision, raft_term) = (header.revision, header.raft_term);
                Ok((ResponseHeader { cluster_id, member_id, revision, raft_term }, response))
            }
            Err((code, message)) => Err(Error::Status { code, message: message.to_owned() }),
        }
    }
}

impl Pipeline {
    /// Connects to one TCP endpoint without TLS.
    ///
    /// If the cluster has authentication enabled, submit a [`Request::Authenticate`] and wait for
    /// its completion before other requests.
    ///
    /// # Errors
    /// [`Error::InvalidEndpoint`] or [`Error::Unreachable`].
    pub async fn connect(endpoint: &str) -> Result<Pipeline, Error> {
        let parsed = Endpoint::parse(endpoint, &Options::default())?;
        if parsed.is_unix {
            return Err(Error::InvalidEndpoint { endpoint: endpoint.to_owned() });
        }
        let (socket, session) =
            dial_plain(&parsed, CLIENT_NAME).await.map_err(|failure| failure.error)?;
        let server = session.server().expect("dialing completes the handshake");
        let in_flight_max = server.limits.requests_in_flight_max as usize;
        Ok(Pipeline {
            socket,
            session,
            tokens: VecDeque::new(),
            oldest_id: 2,
            in_flight: 0,
            in_flight_max,
            writing: Vec::new(),
            written_size_bytes: 0,
            read_buffer: vec![0; READ_SIZE_BYTES],
        })
    }

    /// Like [`Pipeline::connect`], but selects a keyspace, and moves the connection to the core that
    /// runs its shard `shard`. The shard map shows which other shards that core runs.
    ///
    /// A pipeline does no routing. The caller chooses the member, and names the shard of each
    /// request in [`Pipeline::submit_to`].
    ///
    /// # Errors
    /// [`Error::Status`] if the keyspace or the shard does not exist. See also
    /// [`Pipeline::connect`].
    pub async fn connect_to_shard(
        endpoint: &str,
        keyspace: &str,
        shard: u16,
    ) -> Result<(Pipeline, ShardMap), Error> {
        if SHARDS_MAX <= shard {
            return Err(invalid_argument(format!("no keyspace has a shard {shard}")));
        }
        check_named(keyspace)?;
        let parsed = Endpoint::parse(endpoint, &Options::default())?;
        let mut pipeline = Pipeline::connect(endpoint).await?;
        let Pipeline { socket, session, .. } = &mut pipeline;
        let selected = select(socket, session, &parsed, keyspace, 0, Some(shard)).await;
        pipeline.oldest_id += 1;
        Ok((pipeline, selected.map_err(|failure| failure.error)?))
    }

    /// The server's identity and limits, from the handshake.
    pub fn server(&self) -> &ServerHello {
        self.session.server().expect("dialing completes the handshake")
    }

    /// Queues a request for the next [`Pipeline::drive`]. Its [`Completion`] will carry `token`.
    ///
    /// # Errors
    /// [`SubmitError`] if the request was not queued.
    ///
    /// # Panics
    /// If `request` is one of the watch requests.
    pub fn submit(&mut self, request: &Request<'_>, token: u64) -> Result<(), SubmitError> {
        self.submit_to(None, request, token)
    }

    /// Like [`Pipeline::submit`], for one shard of the keyspace that
    /// [`Pipeline::connect_to_shard`] selected. Each shard needs its own [`Request::Authenticate`].
    ///
    /// # Errors
    /// [`SubmitError`] if the request was not queued.
    ///
    /// # Panics
    /// If `request` is one of the watch requests, or no keyspace can have the shard.
    pub fn submit_to(
        &mut self,
        shard: Option<u16>,
        request: &Request<'_>,
        token: u64,
    ) -> Result<(), SubmitError> {
        assert!(request.opcode().opens_request() && request.opcode() != Opcode::WatchCreate);
        let full = self.in_flight_max <= self.in_flight
            || WINDOW_MAX <= self.tokens.len()
            || OUTPUT_BYTES_MAX <= self.session.output().len();
        if full {
            return Err(SubmitError::Full);
        }
        let id = self.session.request_to(shard, request).map_err(|_large| SubmitError::TooLarge)?;
        assert_eq!(id, self.oldest_id + self.tokens.len() as u64);
        self.tokens.push_back(Some(token));
        self.in_flight += 1;
        Ok(())
    }

    /// The number of submitted requests that have not completed.
    pub fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Sends the queued requests and calls `on_completion` for each response that has arrived.
    ///
    /// Waits for at least one response unless nothing is in flight, and returns the number of
    /// completions. This method is cancel safe.
    ///
    /// # Errors
    /// [`Error::Disconnected`], [`Error::Protocol`], or the [`Error::Status`] with which the server
    /// closed the connection. The pipeline is then unusable, and requests in flight may or may not
    /// have taken effect.
    pub async fn drive(
        &mut self,
        on_completion: &mut impl FnMut(Completion<'_>),
    ) -> Result<usize, Error> {
        loop {
            let all_sent = self.maybe_write()?;
            let completed = self.maybe_read(on_completion)?;
            if 0 < completed || (all_sent && self.in_flight == 0) {
                return Ok(completed);
            }
            let interest =
                if all_sent { Interest::READABLE } else { Interest::READABLE | Interest::WRITABLE };
            self.socket.ready(interest).await.map_err(|_io_error| Error::Disconnected)?;
        }
    }

    /// Writes as much as the socket accepts. Returns whether everything was written.
    fn maybe_write(&mut self) -> Result<bool, Error> {
        loop {
            if self.written_size_bytes == self.writing.len() {
                self.writing.clear();
                self.written_size_bytes = 0;
                if self.session.output().is_empty() {
                    return Ok(true);
                }
                self.writing = self.session.take_output(std::mem::take(&mut self.writing));
            }
            match self.socket.try_write(&self.writing[self.written_size_bytes..]) {
                Ok(size) => self.written_size_bytes += size,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(_io_error) => return Err(Error::Disconnected),
            }
        }
    }

    /// Reads the available bytes and returns the number of requests that they complete.
    fn maybe_read(
        &mut self,
        on_completion: &mut impl FnMut(Completion<'_>),
    ) -> Result<usize, Error> {
        let size = match self.socket.try_read(&mut self.read_buffer) {
            Ok(0) => return Err(Error::Disconnected),
            Ok(size) => size,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(0),
            Err(_io_error) => return Err(Error::Disconnected),
        };
        let identity = &self.server().identity;
        let ids = (identity.cluster_id, identity.member_id);
        let mut completed = 0;
        let mut refusal = None;
        let (tokens, oldest_id) = (&mut self.tokens, &mut self.oldest_id);
        let mut complete = |id: u64, outcome: Result<(Opcode, &[u8]), (u32, &str)>| {
            let slot = id.checked_sub(*oldest_id).and_then(|slot| usize::try_from(slot).ok());
            let Some(token) = slot.and_then(|slot| tokens.get_mut(slot)?.take()) else {
                return;
            };
            while let Some(None) = tokens.front() {
                tokens.pop_front();
                *oldest_id += 1;
            }
            completed += 1;
            on_completion(Completion { token, outcome, ids });
        };
        let fed = self.session.feed(&self.read_buffer[..size], &mut |message| match message {
            Message::Response { request_id, opcode, body } => {
                complete(request_id, Ok((opcode, body)))
            }
            Message::Error { request_id: 0, code, message } => {
                refusal = Some(Error::Status { code, message: message.to_owned() });
            }
            Message::Error { request_id, code, message } => {
                complete(request_id, Err((code, message)));
            }
            // `Reconnect` and `GoAway` are ignored. The caller sees an error if the connection
            // closes.
            _ => {}
        });
        self.in_flight -= completed;
        fed.map_err(Error::Protocol)?;
        match refusal {
            Some(error) => Err(error),
            None => Ok(completed),
        }
    }
}

const CLIENT_NAME: &str = concat!("corestone-pipeline/", env!("CARGO_PKG_VERSION"));

/// The size of the read buffer.
const READ_SIZE_BYTES: usize = 256 * 1024;

/// The maximum distance between the oldest incomplete request and the newest.
const WINDOW_MAX: usize = 1 << 20;

/// The maximum number of bytes queued for the socket.
const OUTPUT_BYTES_MAX: usize = 8 * 1024 * 1024;
