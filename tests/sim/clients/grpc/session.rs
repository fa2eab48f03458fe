//! A simulated client's gRPC connection, which carries unary calls, streamed ranges, lease renewals
//! and one watch.
//!
//! Its request and response types come from `model`, the reference model of etcd that the tests
//! use.
//!
//! Invariants:
//! - Each call gets at most one result.
//! - Renewals on one stream complete in the order in which they were sent.
//!
//! Source: "gRPC over HTTP2", section "Responses".

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use api::EventList;
use net::etcd::method::Method;
use net::grpc::framing::{PREFIX_SIZE_BYTES, decode_prefix, message_prefix};

use super::http2::{Event, Http2, Http2Options};
use super::{request, response};
use crate::check::watches::WatchMessage;
use crate::clients::protocol::Incoming;
use crate::model::watch::WatchSpec;
use crate::model::{Failure, Request};
use crate::random::Random;

/// How a client uses gRPC.
#[derive(Clone, Debug)]
pub struct GrpcOptions {
    /// How the client uses HTTP/2.
    pub http2: Http2Options,
    /// Calls carry the `hasleader` metadata.
    pub requires_leader: bool,
    /// Each renewal has a stream of its own.
    pub has_stream_per_renewal: bool,
    /// The keyspace that calls name in their metadata.
    pub keyspace: Option<String>,
}

impl GrpcOptions {
    /// Draws random options. A client that receives much data (`is_vast`) gets large windows,
    /// because a read of all keys takes one round trip per window.
    pub fn draw(random: &mut Random, is_vast: bool) -> GrpcOptions {
        let windows: &[(u32, i64)] = match is_vast {
            true => &[(1 << 20, 4 << 20), (4 << 20, 200_000)],
            false => &[(65_535, 65_535), (65_535, 65_535), (4_096, 65_535), (1 << 20, 65_535)],
        };
        let (window_bytes, connection_window_bytes) = *random.pick(windows);
        GrpcOptions {
            http2: Http2Options {
                uses_table: random.chance(500),
                allows_table: random.chance(700),
                window_bytes,
                connection_window_bytes,
                is_slow: !is_vast && random.chance(300),
            },
            requires_leader: random.chance(300),
            has_stream_per_renewal: random.chance(300),
            keyspace: None,
        }
    }
}

/// What a stream is used for.
#[derive(Debug)]
enum Purpose {
    Call {
        id: u64,
        method: Method,
    },
    /// A `RangeStream`, with its messages so far. Protobuf merges messages that are concatenated.
    Chunks {
        id: u64,
        merged: Vec<u8>,
    },
    /// The IDs of the outstanding renewals, oldest first.
    Renewals(VecDeque<u64>),
    Watch,
}

#[derive(Debug)]
struct Stream {
    purpose: Purpose,
    /// The bytes of an incomplete message.
    partial: Vec<u8>,
    responses: usize,
}

/// The client side of one gRPC connection.
pub struct Session {
    options: GrpcOptions,
    http2: Http2,
    streams: BTreeMap<u32, Stream>,
    /// The stream that renewals share, once there is one.
    renewals: Option<u32>,
    /// The stream of the watch.
    watch: Option<u32>,
    next_id: u64,
    is_over: bool,
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("streams", &self.streams).finish_non_exhaustive()
    }
}

/// The ID that the client chooses for its only watch.
const WATCH_ID: i64 = 7;

impl Session {
    /// A new connection.
    pub fn new(options: GrpcOptions) -> Session {
        Session {
            http2: Http2::new(options.http2.clone()),
            options,
            streams: BTreeMap::new(),
            renewals: None,
            watch: None,
            next_id: 1,
            is_over: false,
        }
    }

    /// Whether the handshake is complete, so that requests may be sent.
    pub fn is_established(&self) -> bool {
        self.http2.is_established()
    }

    /// The options of this connection.
    pub fn options(&self) -> &GrpcOptions {
        &self.options
    }

    /// Whether the member accepts more calls.
    pub fn accepts_calls(&self) -> bool {
        !self.is_over
    }

    /// Sends the window updates that are due.
    pub fn tick(&mut self) {
        self.http2.tick();
    }

    /// Takes the bytes to send.
    pub fn take_output(&mut self) -> Vec<u8> {
        self.http2.take_output()
    }

    /// Starts a call, optionally with a deadline, and returns its ID.
    pub fn call(&mut self, request: &Request, timeout_ms: Option<u64>) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        let (method, message) = request::message_of(request);
        if id.is_multiple_of(2) && request::may_be_streamed(request) {
            let purpose = Purpose::Chunks { id, merged: Vec::new() };
            let stream = self.open(Method::RangeStream, purpose, timeout_ms);
            self.send(stream, &message, true);
        } else if method != Method::LeaseKeepAlive {
            let stream = self.open(method, Purpose::Call { id, method }, timeout_ms);
            self.send(stream, &message, true);
        } else if self.options.has_stream_per_renewal {
            let only = Purpose::Renewals(VecDeque::from([id]));
            let stream = self.open(method, only, timeout_ms);
            self.send(stream, &message, true);
        } else {
            let stream = match self.renewals {
                Some(stream) => stream,
                None => self.open(method, Purpose::Renewals(VecDeque::new()), None),
            };
            self.renewals = Some(stream);
            match &mut self.streams.get_mut(&stream).expect("it is open").purpose {
                Purpose::Renewals(ids) => ids.push_back(id),
                other => unreachable!("renewals on the stream of {other:?}"),
            }
            self.send(stream, &message, false);
        }
        id
    }

    /// Cancels a call, which then gets no result. Returns false if the call is a renewal or has
    /// ended.
    pub fn abandon(&mut self, id: u64) -> bool {
        let is_it = |purpose: &Purpose| match purpose {
            Purpose::Call { id: of, .. } | Purpose::Chunks { id: of, .. } => *of == id,
            Purpose::Renewals(_) | Purpose::Watch => false,
        };
        let mut found = self.streams.iter().filter(|(_, stream)| is_it(&stream.purpose));
        let Some(stream) = found.next().map(|(id, _)| *id) else { return false };
        self.streams.remove(&stream);
        self.http2.reset(stream);
        true
    }

    /// Opens the watch.
    pub fn watch(&mut self, spec: &WatchSpec, start_revision: i64) {
        assert_eq!(self.watch, None, "one on a connection");
        let stream = self.open(Method::Watch, Purpose::Watch, None);
        self.watch = Some(stream);
        self.send(stream, &request::watch(spec, start_revision, WATCH_ID), false);
    }

    /// Requests a progress notification for the watch.
    pub fn request_progress(&mut self) {
        if let Some(stream) = self.watch {
            self.send(stream, &request::progress(), false);
        }
    }

    fn open(&mut self, method: Method, purpose: Purpose, timeout_ms: Option<u64>) -> u32 {
        let mut metadata = Vec::new();
        if self.options.requires_leader {
            metadata.push(("hasleader", "true".to_string()));
        }
        metadata.extend(self.options.keyspace.clone().map(|name| ("corestone-keyspace", name)));
        if let Some(timeout_ms) = timeout_ms {
            metadata.push(("grpc-timeout", format!("{timeout_ms}m")));
        }
        let id = self.http2.open(method.path(), &metadata);
        self.streams.insert(id, Stream { purpose, partial: Vec::new(), responses: 0 });
        id
    }

    fn send(&mut self, stream: u32, message: &[u8], is_last: bool) {
        let mut bytes = message_prefix(message.len()).to_vec();
        bytes.extend_from_slice(message);
        self.http2.send(stream, &bytes, is_last);
    }

    /// Processes bytes received from the member.
    pub fn feed(&mut self, bytes: &[u8], on_incoming: &mut dyn FnMut(Incoming)) {
        let mut events = Vec::new();
        self.http2.feed(bytes, &mut |event| events.push(event));
        for event in events {
            match event {
                Event::Data(id, bytes) => self.on_data(id, &bytes, on_incoming),
                Event::Fields(id, fields, is_last) => {
                    self.on_fields(id, &fields, is_last, on_incoming)
                }
                Event::Reset(id, code) => {
                    let failure = Failure::new(UNAVAILABLE, &format!("reset, code {code}"));
                    self.end(id, Some(failure), on_incoming);
                }
                Event::GoAway => self.is_over = true,
            }
        }
        // After GOAWAY the member still completes the calls in flight.
        if self.is_over && self.streams.is_empty() {
            on_incoming(Incoming::Finished);
        }
    }

    fn on_data(&mut self, id: u32, bytes: &[u8], on_incoming: &mut dyn FnMut(Incoming)) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.partial.extend_from_slice(bytes);
        while let Some(stream) = self.streams.get_mut(&id) {
            let Some(prefix) = decode_prefix(&stream.partial) else { return };
            assert_eq!(prefix.flag, 0, "compression was not requested");
            let end = PREFIX_SIZE_BYTES + prefix.size_bytes;
            if stream.partial.len() < end {
                return;
            }
            let message: Vec<u8> = stream.partial.drain(..end).skip(PREFIX_SIZE_BYTES).collect();
            stream.responses += 1;
            match &mut stream.purpose {
                Purpose::Call { id, method } => {
                    assert_eq!(stream.responses, 1, "a unary call has one response");
                    let (revision, response) = response::response_of(*method, &message);
                    on_incoming(Incoming::Done { id: *id, revision, response });
                }
                Purpose::Renewals(ids) => {
                    let (revision, response) =
                        response::response_of(Method::LeaseKeepAlive, &message);
                    let id = ids.pop_front().expect("each response has a renewal");
                    on_incoming(Incoming::Done { id, revision, response });
                }
                Purpose::Chunks { merged, .. } => merged.extend(message),
                Purpose::Watch => self.on_watch(&message, on_incoming),
            }
        }
    }

    fn on_watch(&mut self, message: &[u8], on_incoming: &mut dyn FnMut(Incoming)) {
        let decoded = response::watch(message);
        let revision = response::revision(&decoded.header);
        let is_for_all = decoded.watch_id == -1 && !decoded.created && !decoded.canceled;
        if decoded.watch_id == -1 && decoded.created && decoded.canceled {
            // The watch was refused, so there is nothing to check.
            return on_incoming(Incoming::Finished);
        }
        assert!(
            decoded.watch_id == WATCH_ID || is_for_all,
            "a message for another watch: {decoded:?}"
        );
        assert!(!decoded.fragment, "fragments were not requested");
        let events: EventList = decoded.events.iter().map(response::event).collect();
        if decoded.created {
            assert!(events.is_empty(), "a watch begins with nothing");
            on_incoming(Incoming::Watch(WatchMessage::Created(revision)));
        }
        if decoded.canceled {
            assert!(events.is_empty(), "a watch ends with nothing");
            on_incoming(Incoming::Watch(WatchMessage::Canceled(decoded.compact_revision)));
            return on_incoming(Incoming::Finished);
        }
        if decoded.created {
            return;
        }
        on_incoming(Incoming::Watch(match events.is_empty() {
            true => WatchMessage::Progress(revision),
            false => WatchMessage::Events(revision, events),
        }));
    }

    fn on_fields(
        &mut self,
        id: u32,
        fields: &[(String, String)],
        is_last: bool,
        on_incoming: &mut dyn FnMut(Incoming),
    ) {
        let field = |name: &str| fields.iter().find(|field| field.0 == name).map(|field| &*field.1);
        if !is_last {
            assert_eq!(field(":status"), Some("200"));
            assert_eq!(field("content-type"), Some("application/grpc"));
            return;
        }
        let code = field("grpc-status").expect("trailers have a status");
        let code: u32 = code.parse().expect("a status is a number");
        let message = decode_percents(field("grpc-message").unwrap_or_default());
        let failure = (code != 0).then(|| Failure::new(code, &message));
        self.end(id, failure, on_incoming);
    }

    /// Handles the end of a stream.
    fn end(&mut self, id: u32, failure: Option<Failure>, on_incoming: &mut dyn FnMut(Incoming)) {
        let Some(stream) = self.streams.remove(&id) else { return };
        assert!(failure.is_some() || stream.partial.is_empty(), "a response was truncated");
        match stream.purpose {
            Purpose::Call { id, .. } => match failure {
                None => assert_eq!(stream.responses, 1, "an OK status without a response"),
                // A member never sends an error status after a response.
                Some(failure) => {
                    assert_eq!(stream.responses, 0, "a response, then {failure:?}");
                    on_incoming(Incoming::Failed { id, failure });
                }
            },
            Purpose::Renewals(ids) => {
                if self.renewals == Some(id) {
                    self.renewals = None;
                }
                assert!(failure.is_some() || ids.is_empty(), "renewals without a response");
                for id in ids {
                    let failure = failure.clone().expect("checked above");
                    on_incoming(Incoming::Failed { id, failure });
                }
            }
            Purpose::Chunks { id, merged } => on_incoming(match failure {
                Some(failure) => Incoming::Failed { id, failure },
                None => {
                    let (revision, response) = response::response_of(Method::RangeStream, &merged);
                    Incoming::Done { id, revision, response }
                }
            }),
            Purpose::Watch => on_incoming(Incoming::Finished),
        }
    }
}

pub(super) fn decode_percents(text: &str) -> String {
    let mut bytes = Vec::new();
    let mut rest = text.as_bytes();
    while let Some((&first, behind)) = rest.split_first() {
        let digits = behind.first_chunk::<2>().filter(|_| first == b'%');
        let digits = digits.and_then(|pair| std::str::from_utf8(pair).ok());
        match digits.and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) => {
                bytes.push(byte);
                rest = &behind[2..];
            }
            None => {
                bytes.push(first);
                rest = behind;
            }
        }
    }
    String::from_utf8(bytes).expect("a status message is text")
}

/// The gRPC status code that the client reports when a stream is reset.
const UNAVAILABLE: u32 = 14;

#[cfg(test)]
#[path = "session_test.rs"]
mod tests;
