//! The [`Application`] trait: the callbacks through which an HTTP/2 connection delivers requests
//! and reserves memory.
//!
//! Invariants:
//! - The callbacks of a gRPC stream come in the order `open`, any number of `message`,
//!   `half_close`. `aborted` can end the sequence at any point.
//! - Once the application has called `finish`, `send_unary` or `respond` for a stream, it gets no
//!   more callbacks for that stream.
//! - Callbacks never nest.
//!
//! Source: RFC 9113, section 5.1.

use super::flow_control::InputPurpose;
use super::frame::StreamId;
use super::transmit::Transmit;
use crate::forwarded::ForwardedHosts;
use crate::grpc::Metadata;
use crate::grpc::metadata::MalformedTimeout;

/// Whether the application is still working for a stream that has been aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// No work is left, so the stream is removed at once.
    Cancelled,
    /// Work continues, such as a proposal in the log. The stream counts against
    /// [`super::Limits::streams_max`] until the application calls `finish` for it.
    Lingers,
}

/// The head of a request that is not gRPC.
#[derive(Clone, Copy, Debug)]
pub struct HttpRequest<'a> {
    /// The `:method` header.
    pub verb: &'a [u8],
    /// The `:path` header, including the query string.
    pub path: &'a [u8],
    /// The `:authority` header, or else `host`; empty if there is neither.
    pub host: &'a [u8],
    /// The host names of keyspaces in its other headers.
    pub forwarded: &'a ForwardedHosts,
    /// The `origin` header; empty if there is none.
    pub origin: &'a [u8],
    /// The caller's auth token; empty if there is none.
    pub token: &'a [u8],
    /// The `grpc-timeout` header in microseconds, if present.
    pub timeout: Option<Result<u64, MalformedTimeout>>,
    /// As [`Metadata::keyspace`].
    pub keyspace: Option<&'a [u8]>,
}

/// The request handler of a connection.
pub trait Application {
    /// Returns the ID of the method at `path`, or 0 if there is none. The result must depend only
    /// on `path`, because the connection caches it in its HPACK tables.
    fn route(&mut self, path: &[u8]) -> u32;

    /// Whether a service of this name exists. This selects between grpc-go's two error texts for an
    /// unknown path.
    fn has_service(&mut self, service: &[u8]) -> bool;

    /// Why this connection does not serve a call for `host` that names `keyspace`, if it does not. The
    /// call then gets HTTP status 421.
    fn misdirected(&mut self, _host: &[u8], _keyspace: Option<&[u8]>) -> Option<&'static str> {
        None
    }

    /// A call has started. The application may end it at once with `finish`.
    fn open(
        &mut self,
        transmit: &mut Transmit,
        stream: StreamId,
        method: u32,
        metadata: &Metadata<'_>,
    );

    /// A complete request message has arrived. `body` is decompressed and has no prefix.
    fn message(&mut self, transmit: &mut Transmit, stream: StreamId, method: u32, body: &[u8]);

    /// The client has sent its last message.
    fn half_close(&mut self, transmit: &mut Transmit, stream: StreamId, method: u32);

    /// The stream ended before the application finished it, because of a reset, a malformed message
    /// or the end of the connection. Nothing more can be sent on it.
    fn aborted(&mut self, stream: StreamId, method: u32) -> Work;

    /// The stream can accept output again after [`Transmit::congested`] returned true.
    fn writable(&mut self, transmit: &mut Transmit, stream: StreamId, method: u32);

    /// A request that is not gRPC has arrived, such as `GET /version`. The application responds,
    /// now or later, with [`Transmit::respond`] or [`Transmit::begin_body`]. If the stream ends
    /// first, `aborted` is called with method 0.
    fn http_request(
        &mut self,
        transmit: &mut Transmit,
        stream: StreamId,
        request: &HttpRequest<'_>,
    );

    /// Part of the body of a non-gRPC request has arrived. This is called until the response ends.
    /// There is always a final call with `ends` set, whose `piece` may be empty.
    fn http_body(&mut self, transmit: &mut Transmit, stream: StreamId, piece: &[u8], ends: bool);

    /// Reserves `size_bytes` of the core's input budget. The connection retries a refused
    /// reservation later.
    fn reserve_input(&mut self, size_bytes: usize, purpose: InputPurpose) -> bool;

    /// Releases a reservation.
    fn release_input(&mut self, size_bytes: usize);

    /// The server is ending the connection, because of what the client has done or failed to do.
    fn ended(&mut self, _reason: &'static str) {}

    /// The server is resetting some streams for such a reason, and keeps the connection.
    fn reset(&mut self, _reason: &'static str) {}

    /// A compressed message was inflated to `size_bytes`, which takes far longer than receiving it.
    /// Returning true makes [`super::Connection::feed`] stop early and leave the rest of its input.
    fn inflated(&mut self, _size_bytes: usize) -> bool {
        false
    }
}
