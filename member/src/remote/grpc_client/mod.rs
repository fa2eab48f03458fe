//! A client for etcd's gRPC API, which works with etcd and with corestone. It needs a Tokio runtime
//! with I/O and timers.
//!
//! A [`Connection`] talks to one endpoint. The caller chooses among endpoints, sets deadlines and
//! retries.
//!
//! Invariants:
//! - An endpoint that requires TLS never falls back to plaintext.
//! - Passwords and tokens appear in no error and no debug output.

mod raw_codec;
mod srv;
mod ticket;
mod transport;

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

pub use api::endpoint::{Endpoint, InvalidEndpoint};
use bytes::Bytes;
use http::uri::PathAndQuery;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use prost::Message;
use raw_codec::RawCodec;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
pub use srv::srv_targets;
pub use ticket::Ticket;
use tokio_stream::Stream;
use tonic::client::Grpc;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

/// How to connect.
#[derive(Clone, Debug)]
pub struct Options {
    /// The TLS configuration. Without one, an endpoint that requires TLS trusts the system's CAs.
    pub tls: Option<Arc<ClientConfig>>,
    /// The name that the server's certificate must have, if not the endpoint's host.
    pub server_name: Option<ServerName<'static>>,
    /// The time limit for resolving, connecting and the TLS handshake together.
    pub dial_timeout: Duration,
    /// How long a call may be silent before the client sends a ping. Zero disables pings. Other
    /// values are raised to ten seconds, because etcd disconnects clients that ping too often.
    pub keepalive_time: Duration,
    /// How long to wait for the response to a ping. Zero means twenty seconds.
    pub keepalive_timeout: Duration,
    /// The size of the largest response message that is accepted.
    pub response_bytes_max: usize,
    /// Whether the next call after a failure connects again. Otherwise all later calls fail.
    pub reconnects: bool,
}

/// A connection to one endpoint. Clones share it.
#[derive(Clone, Debug)]
pub struct Connection {
    grpc: Grpc<Channel>,
    token: Option<AsciiMetadataValue>,
    keyspace: Option<AsciiMetadataValue>,
    requires_leader: bool,
    request_bytes_max: usize,
    received_bytes: Arc<AtomicUsize>,
}

impl Connection {
    /// Connects to an endpoint.
    ///
    /// # Errors
    /// The connection failed. The status is `Unavailable`, and its message gives the cause.
    pub async fn open(endpoint: &Endpoint, options: &Options) -> Result<Connection, Status> {
        let received_bytes = Arc::default();
        let channel = transport::connect(endpoint, options, Arc::clone(&received_bytes)).await;
        let channel = channel.map_err(Status::unavailable)?;
        let grpc = Grpc::new(channel).max_decoding_message_size(options.response_bytes_max);
        Ok(Connection {
            grpc,
            token: None,
            keyspace: None,
            requires_leader: false,
            request_bytes_max: usize::MAX,
            received_bytes,
        })
    }

    /// Counts the bytes that have arrived for all calls.
    pub fn received_bytes(&self) -> Arc<AtomicUsize> {
        Arc::clone(&self.received_bytes)
    }

    /// The same connection, for calls that a member without a leader refuses at once.
    #[must_use]
    pub fn requiring_leader(&self) -> Connection {
        Connection { requires_leader: true, ..self.clone() }
    }

    /// The same connection, with other limits on the size of a unary request and of any response.
    #[must_use]
    pub fn with_limits(&self, request_bytes_max: usize, response_bytes_max: usize) -> Connection {
        let grpc = self.grpc.clone().max_decoding_message_size(response_bytes_max);
        Connection { grpc, request_bytes_max, ..self.clone() }
    }

    /// Names the keyspace of later calls. This ends the login, because each keyspace has its own
    /// users.
    ///
    /// # Errors
    /// The name is not valid in a header.
    pub fn select_keyspace(&mut self, name: Option<&str>) -> Result<(), Status> {
        let invalid = |_| Status::invalid_argument("the keyspace's name is not valid in a header");
        self.keyspace = name.map(str::parse).transpose().map_err(invalid)?;
        self.token = None;
        Ok(())
    }

    /// Logs in, so that later calls are made as this user. It also succeeds if the server has
    /// authentication disabled.
    ///
    /// # Errors
    /// The call failed, or the server refused the name or the password.
    pub async fn log_in(&mut self, name: &str, password: &str) -> Result<(), Status> {
        self.token = None;
        let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        let response: AuthenticateResponse = match self.unary(Method::Authenticate, request).await {
            Err(status) if status.message() == AUTH_NOT_ENABLED => return Ok(()),
            response => response?,
        };
        self.set_token(&response.token)
    }

    /// Makes later calls with this token.
    ///
    /// # Errors
    /// The token is not valid in a header.
    pub fn set_token(&mut self, token: &str) -> Result<(), Status> {
        let mut token = AsciiMetadataValue::try_from(token)
            .map_err(|_| Status::internal("the token is not valid in a header"))?;
        token.set_sensitive(true);
        self.token = Some(token);
        Ok(())
    }

    /// Calls a method with one request and one response.
    ///
    /// # Errors
    /// The server's status, or `Unavailable` if the connection failed.
    pub async fn unary<Q, R>(&self, method: Method, request: Q) -> Result<R, Status>
    where
        Q: Message + 'static,
        R: Message + Default + 'static,
    {
        let response = self.call_raw(method, request.encode_to_vec()).await?;
        R::decode(response).map_err(|error| Status::internal(error.to_string()))
    }

    /// Like [`Connection::unary`], with encoded messages.
    pub fn call_raw(
        &self,
        method: Method,
        request: Vec<u8>,
    ) -> Pin<Box<dyn Future<Output = Result<Bytes, Status>> + Send + '_>> {
        Box::pin(async move {
            let (size, limit) = (request.len(), self.request_bytes_max);
            if limit < size {
                let message =
                    format!("trying to send message larger than max ({size} vs. {limit})");
                return Err(Status::resource_exhausted(message));
            }
            let (mut grpc, path) = self.ready(method).await?;
            let response = grpc.unary(self.request(request), path, RawCodec).await;
            response.map(Response::into_inner).map_err(with_cause)
        })
    }

    /// Calls a method with a stream of responses. For a method that takes one request, pass
    /// `tokio_stream::once`. Dropping the result cancels the call.
    ///
    /// # Errors
    /// The server's status, or `Unavailable` if the connection failed. Pass the errors of the
    /// returned stream through [`with_cause`].
    pub async fn stream<Q, R>(
        &self,
        method: Method,
        requests: impl Stream<Item = Q> + Send + 'static,
    ) -> Result<Streaming<R>, Status>
    where
        Q: Message + 'static,
        R: Message + Default + 'static,
    {
        let (mut grpc, path) = self.ready(method).await?;
        let response = grpc.streaming(self.request(requests), path, ProstCodec::default()).await;
        response.map(Response::into_inner).map_err(with_cause)
    }

    async fn ready(&self, method: Method) -> Result<(Grpc<Channel>, PathAndQuery), Status> {
        let mut grpc = self.grpc.clone();
        grpc.ready().await.map_err(|error| Status::unavailable(root_cause(&error)))?;
        Ok((grpc, PathAndQuery::from_static(method.path())))
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        if let Some(keyspace) = &self.keyspace {
            request.metadata_mut().insert("corestone-keyspace", keyspace.clone());
        }
        if self.requires_leader {
            request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
        }
        request
    }
}

/// Turns a failure of the connection into `Unavailable`, with its cause as the message. A status
/// that the server sent is unchanged.
pub fn with_cause(status: Status) -> Status {
    match status.source() {
        Some(source) => Status::new(Code::Unavailable, root_cause(source)),
        None => status,
    }
}

/// The text of the innermost error. The outer ones only say "transport error".
fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

const AUTH_NOT_ENABLED: &str = "etcdserver: authentication is not enabled";
