//! The session layer: a core's client connections. It decodes received bytes into calls for the
//! replica, and encodes the replica's responses and watch events.
//!
//! Each protocol has a submodule: `grpc`, `binary` and `http`.
//!
//! Invariants:
//! - A connection's input is handled in order.
//! - A connection's unsent output is bounded, and a client that does not read it gets backpressure.
//! - The replica is notified when a session closes, so no watch outlives its stream.

mod admission;
mod binary;
mod by_connection;
mod concurrency;
mod context;
mod entry_arena;
mod grpc;
mod http;
mod output_meter;
mod slow_calls;

use std::collections::VecDeque;

use api::status::{Code, Status};
use api::{OverBudget, status};
use binary::BinarySession;
use by_connection::{ByConnection, connections_of};
pub(crate) use context::Context;
use grpc::GrpcSession;
use grpc::shared_events::SharedEvents;
use http::HttpSession;
use net::http1::{self, Protocol};
use output_meter::OutputMeter;
use serde_json::json;

use crate::call::{
    CallResponse, Claim, Message, Origin, Outcome, PutAck, Unavailable, WatchBatch, WatchNotice,
};
use crate::effect::{Effect, Effects};
use crate::input::{ConnectionId, ListenerKind};
use crate::limits::{SESSIONS_MAX, UNSENT_BYTES_MAX, UNSENT_BYTES_MAX_LOW_MEMORY};
use crate::metrics::Scalar;

/// A connection is closed if its protocol is still unknown after this long. The TLS handshake
/// happens earlier and does not count.
const SILENCE_US_MAX: u64 = 1_000 * net::http2::limits::PREFACE_MS_MAX;
/// The maximum number of HTTP connections on the peer port.
const PEER_PORT_SESSIONS_MAX: usize = 32;
/// The response to bytes that match no protocol of the port, typically a TLS hello on a plaintext
/// port.
const UNKNOWN_PROTOCOL_RESPONSE: &[u8] = b"HTTP/1.1 400 Bad Request\r\n\
    Content-Type: text/plain; charset=utf-8\r\nContent-Length: 66\r\nConnection: close\r\n\r\n\
    unrecognized protocol; check the port and whether the URL has TLS\n";
/// A closing connection is dropped if its client reads nothing for this long.
const LINGER_US_MAX: u64 = 20_000_000;
/// Replaces `LINGER_US_MAX` while the member shuts down.
const SHUTDOWN_LINGER_US_MAX: u64 = 1_000_000;
/// How often sessions check their timeouts.
const SESSION_TICK_US: u64 = 250_000;

/// All sessions of a core.
pub(crate) struct SessionLayer {
    /// The state shared by the sessions.
    pub context: Context,
    sessions: ByConnection<Session>,
    /// Sessions that may have output to flush.
    touched: Vec<ConnectionId>,
    /// Input that exceeded a step's limit and waits for the next step.
    deferred: VecDeque<(ConnectionId, Vec<u8>)>,
    /// The HTTP connections on the peer port, oldest first. Some may have closed.
    peer_port_sessions: VecDeque<ConnectionId>,
    next_tick_us: u64,
    /// At the last tick, at least half of the memory for responses was in use.
    was_memory_short: bool,
}

struct Session {
    listener: ListenerKind,
    /// The user named in the client's certificate.
    caller: Claim,
    opened_us: u64,
    codec: Codec,
    unsent_bytes: usize,
    output: OutputMeter,
    /// When the client last read output, or when output began to wait.
    taken_us: u64,
    /// Whether a closing connection has requested a step to learn that its output was sent.
    is_step_requested: bool,
    is_touched: bool,
    is_paused: bool,
    is_closing: bool,
    is_close_sent: bool,
}

/// A connection's protocol, with that protocol's state.
enum Codec {
    /// Too few bytes have arrived to detect the protocol.
    Unknown(Vec<u8>),
    /// The protocol is not served. Holds the error response to send before closing.
    Refused(Vec<u8>),
    Grpc(Box<GrpcSession>),
    Http(Box<HttpSession>),
    Binary(Box<BinarySession>),
}

impl SessionLayer {
    /// Creates a session layer with no sessions.
    pub fn new(context: Context) -> SessionLayer {
        SessionLayer {
            context,
            sessions: ByConnection::default(),
            touched: Vec::new(),
            deferred: VecDeque::new(),
            peer_port_sessions: VecDeque::new(),
            next_tick_us: 0,
            was_memory_short: false,
        }
    }

    /// Creates the session for a new connection. It is closed at once if the core has too many or
    /// is stopping.
    pub fn on_accepted(&mut self, connection: ConnectionId, listener: ListenerKind) {
        let codec = match listener {
            ListenerKind::Binary => Codec::Binary(Box::new(BinarySession::new(&self.context))),
            ListenerKind::Client | ListenerKind::Metrics | ListenerKind::Peer => {
                Codec::Unknown(Vec::new())
            }
        };
        let session = Session {
            listener,
            caller: Claim::Anonymous,
            opened_us: self.context.now_us,
            codec,
            unsent_bytes: 0,
            output: OutputMeter::default(),
            taken_us: self.context.now_us,
            is_step_requested: false,
            is_touched: false,
            is_paused: false,
            is_closing: SESSIONS_MAX <= self.sessions.len() || self.context.is_stopping,
            is_close_sent: false,
        };
        let known = self.sessions.insert(connection, session);
        assert!(known.is_none(), "connection IDs are never reused");
        self.context.metrics.add(Scalar::Connections, 1);
        self.touch(connection);
    }

    /// Takes over a connection on the peer port that does not use the peer protocol. Such
    /// connections use file descriptors but do not count against the client limit, so the oldest is
    /// closed when there are too many.
    pub fn on_peer_port_accepted(&mut self, connection: ConnectionId) {
        self.on_accepted(connection, ListenerKind::Peer);
        self.peer_port_sessions.push_back(connection);
        if PEER_PORT_SESSIONS_MAX < self.peer_port_sessions.len()
            && let Some(oldest) = self.peer_port_sessions.pop_front()
            && let Some(session) = self.sessions.get_mut(&oldest)
        {
            session.is_closing = true;
            self.touch(oldest);
        }
    }

    /// Sets the caller from the client's certificate. Must be called before any bytes are received.
    pub fn on_certified(&mut self, connection: ConnectionId, user: String) {
        if let Some(session) = self.sessions.get_mut(&connection) {
            let caller = Claim::Certified(user.into());
            match &mut session.codec {
                Codec::Unknown(sniffed) if sniffed.is_empty() => session.caller = caller,
                Codec::Binary(binary) => binary.on_certified(caller),
                _ => unreachable!("the certificate is reported before any bytes"),
            }
        }
    }

    /// Handles received bytes, or defers them if the step has reached its input limit.
    pub fn on_received(&mut self, connection: ConnectionId, bytes: Vec<u8>, fx: &mut Effects) {
        if self.context.is_step_full() || !self.deferred.is_empty() {
            self.deferred.push_back((connection, bytes));
            fx.step_again();
            return;
        }
        self.feed(connection, bytes, fx);
    }

    /// Whether input waits for the next step.
    pub fn has_deferred_input(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Processes the input that earlier steps deferred.
    pub fn run_deferred(&mut self, fx: &mut Effects) {
        self.context.inflated_bytes = 0;
        while !self.context.is_step_full() {
            let Some((connection, bytes)) = self.deferred.pop_front() else { return };
            self.feed(connection, bytes, fx);
        }
        if !self.deferred.is_empty() {
            fx.step_again();
        }
    }

    /// Passes bytes to their session. Any that it leaves are processed first in the next step.
    fn feed(&mut self, connection: ConnectionId, mut bytes: Vec<u8>, fx: &mut Effects) {
        let left_bytes = self.feed_session(connection, &bytes);
        if left_bytes == 0 {
            return fx.spent_inputs.push(bytes);
        }
        bytes.drain(..bytes.len() - left_bytes);
        self.deferred.push_front((connection, bytes));
        fx.step_again();
    }

    /// Returns the number of unprocessed bytes at the end.
    fn feed_session(&mut self, connection: ConnectionId, bytes: &[u8]) -> usize {
        let Some(session) = self.sessions.get_mut(&connection) else { return 0 };
        if session.is_closing {
            return 0;
        }
        let received = match session.codec {
            Codec::Binary(_) => Scalar::BinaryReceivedBytes,
            _ => Scalar::GrpcReceivedBytes,
        };
        let left_bytes = session.feed(connection, bytes, &mut self.context);
        self.context.metrics.add(received, (bytes.len() - left_bytes) as u64);
        session.charge_output(&self.context);
        session.touch(connection, &mut self.touched);
        left_bytes
    }

    pub fn on_transmitted(&mut self, connection: ConnectionId, size_bytes: usize) {
        let Some(session) = self.sessions.get_mut(&connection) else { return };
        assert!(size_bytes <= session.unsent_bytes);
        session.unsent_bytes -= size_bytes;
        session.taken_us = self.context.now_us;
        session.output.on_transmitted(size_bytes);
        session.charge_output(&self.context);
        if let Codec::Grpc(grpc) = &mut session.codec {
            grpc.on_transmitted(&self.context);
        }
        session.touch(connection, &mut self.touched);
    }

    pub fn on_closed(&mut self, connection: ConnectionId) {
        let Some(mut session) = self.sessions.remove(&connection) else { return };
        self.context.metrics.subtract(Scalar::Connections, 1);
        match &mut session.codec {
            Codec::Unknown(_) | Codec::Refused(_) => {}
            Codec::Grpc(grpc) => grpc.on_closed(connection, &mut self.context),
            Codec::Http(http) => http.on_closed(&mut self.context),
            Codec::Binary(binary) => binary.on_closed(connection, &mut self.context),
        }
    }

    /// Handles a message from the replica. It is borrowed to avoid a move, and only a large
    /// response is taken out of it.
    pub fn on_message(&mut self, message: &mut Message) {
        match message {
            Message::Response(response) => self.on_response(response),
            Message::Put(response) => self.on_put(response),
            Message::Events(batch) => self.on_events(batch),
            Message::Watch(notice) => self.on_notice(notice),
            Message::Leader(state) => self.context.observe_leader(*state),
            Message::Budget(memory) => self.context.memory = memory.clone(),
            Message::Call(..)
            | Message::MembersChanged { .. }
            | Message::DefaultAuth { .. }
            | Message::KeyspaceMembers(..)
            | Message::LeftGroup(_)
            | Message::Stopped => {
                unreachable!("the shard routes this message to the replica")
            }
        }
    }

    /// The fast path for a put's response, which is too small to need charging to the memory
    /// budget.
    fn on_put(&mut self, response: &PutAck) {
        let connection = response.origin.connection;
        let Some(session) = self.sessions.get_mut(&connection) else { return };
        self.context.raft_term = response.raft_term;
        match &mut session.codec {
            Codec::Unknown(_) | Codec::Refused(_) => {
                unreachable!("a session without a protocol makes no calls")
            }
            Codec::Grpc(grpc) => grpc.on_put(response, &mut self.context),
            Codec::Http(http) => {
                http.on_response(&CallResponse::from(*response), &mut self.context)
            }
            Codec::Binary(binary) => binary.on_put(response),
        }
        session.touch(connection, &mut self.touched);
    }

    fn on_response(&mut self, response: &mut CallResponse) {
        if let Outcome::LeaseTimeToLive(_) = response.outcome {
            // A key list that came from the leader has not been charged yet.
            match self.context.memory.admit(&mut response.charge, response.outcome.size()) {
                Ok(()) => {}
                Err(OverBudget::TooLarge) => {
                    response.outcome = Outcome::Failed(Unavailable::ResponseTooLarge)
                }
                Err(OverBudget::Busy) => {
                    response.outcome = Outcome::Failed(Unavailable::TooManyRequests)
                }
            }
        }
        let connection = response.origin.connection;
        let Some(session) = self.sessions.get_mut(&connection) else { return };
        self.context.raft_term = response.raft_term;
        match &mut session.codec {
            Codec::Unknown(_) | Codec::Refused(_) => {
                unreachable!("a session without a protocol makes no calls")
            }
            Codec::Grpc(grpc) => grpc.on_response(response, &mut self.context),
            Codec::Http(http) => http.on_response(response, &mut self.context),
            Codec::Binary(binary) => binary.on_response(response, &mut self.context),
        }
        session.charge_output(&self.context);
        session.touch(connection, &mut self.touched);
    }

    #[inline(never)]
    fn on_events(&mut self, batch: &WatchBatch) {
        let mut shared = SharedEvents::default();
        for delivery in &batch.deliveries {
            let Origin { connection, stream, .. } = delivery.origin;
            let Some(session) = self.sessions.get_mut(&connection) else { continue };
            self.context.metrics.add(Scalar::Events, u64::from(delivery.slots_count));
            match &mut session.codec {
                Codec::Grpc(grpc) => {
                    grpc.on_events(stream, batch, delivery, &mut shared, &mut self.context)
                }
                Codec::Binary(binary) => {
                    let events = shared.packed(batch, delivery);
                    binary.on_events(batch, delivery, events, &mut self.context);
                }
                Codec::Http(http) => http.on_events(batch, delivery, &mut self.context),
                Codec::Unknown(_) | Codec::Refused(_) => {
                    unreachable!("a session without a protocol has no watches")
                }
            }
            // Charge before the batch releases its own charge, because another core may take the
            // freed budget at once.
            session.charge_output(&self.context);
            self.touch(connection);
        }
    }

    #[inline(never)]
    fn on_notice(&mut self, notice: &WatchNotice) {
        let connection = notice.origin.connection;
        let Some(session) = self.sessions.get_mut(&connection) else { return };
        match &mut session.codec {
            Codec::Grpc(grpc) => grpc.on_notice(notice, &mut self.context),
            Codec::Binary(binary) => binary.on_notice(notice, &mut self.context),
            Codec::Http(http) => http.on_notice(notice, &mut self.context),
            Codec::Unknown(_) | Codec::Refused(_) => {
                unreachable!("a session without a protocol has no watches")
            }
        }
        self.touch(connection);
    }

    /// Delivers rendered metrics. The token is the ID of the connection that requested them.
    pub fn on_metrics(&mut self, token: u64, text: Vec<u8>) {
        let connection = ConnectionId(token);
        let Some(session) = self.sessions.get_mut(&connection) else { return };
        match &mut session.codec {
            Codec::Http(http) => http.on_metrics(connection, text, &mut self.context),
            Codec::Grpc(grpc) => grpc.on_metrics(text),
            Codec::Unknown(_) | Codec::Refused(_) | Codec::Binary(_) => {
                unreachable!("only HTTP sessions request metrics")
            }
        }
        self.touch(connection);
    }

    /// Runs the sessions' timeout checks if they are due.
    pub fn tick(&mut self, fx: &mut Effects) {
        if self.next_tick_us <= self.context.now_us {
            self.tick_sessions();
            self.close_stalled(fx);
        }
        if !self.sessions.is_empty() {
            fx.wake_at(self.next_tick_us);
        }
    }

    #[inline(never)]
    fn tick_sessions(&mut self) {
        let now_us = self.context.now_us;
        self.next_tick_us = now_us + SESSION_TICK_US;
        for connection in connections_of(&self.sessions) {
            let session = self.sessions.get_mut(&connection).expect("the key was listed above");
            match &mut session.codec {
                Codec::Grpc(grpc) => grpc.tick(connection, &mut self.context),
                Codec::Http(http) => http.tick(connection, &mut self.context),
                Codec::Binary(_) | Codec::Unknown(_) | Codec::Refused(_) => {}
            }
            let is_silent = match &session.codec {
                Codec::Unknown(_) => true,
                Codec::Binary(binary) => !binary.is_open(),
                Codec::Grpc(_) | Codec::Http(_) | Codec::Refused(_) => false,
            };
            if is_silent && session.opened_us + SILENCE_US_MAX <= now_us {
                session.is_closing = true;
            } else if let Codec::Binary(_) | Codec::Unknown(_) = session.codec
                && !session.is_closing
            {
                continue;
            }
            self.touch(connection);
        }
    }

    /// While memory for responses is short, closes the connections whose clients hold it without reading.
    #[inline(never)]
    fn close_stalled(&mut self, fx: &mut Effects) {
        let Context { memory, now_us, .. } = &self.context;
        let is_short = memory.limit_bytes() / 2 <= memory.used_bytes();
        if !is_short && !self.was_memory_short {
            return;
        }
        self.was_memory_short = is_short;
        let mut closed = 0;
        for connection in connections_of(&self.sessions) {
            let session = self.sessions.get_mut(&connection).expect("the key was listed above");
            let waiting_bytes = if is_short { session.waiting_bytes() } else { 0 };
            if session.output.is_stalled(waiting_bytes, *now_us) && !session.is_close_sent {
                (session.is_closing, session.is_close_sent) = (true, true);
                fx.push(Effect::Close { connection });
                closed += 1;
            }
        }
        if 0 < closed {
            let message = "closed connections whose clients stopped reading while response memory \
                           was low; fix the clients or raise --response-memory-bytes";
            fx.warn(message, vec![("connections", json!(closed))]);
        }
    }

    /// Starts a graceful shutdown: requests in progress finish, and new ones are refused.
    pub fn on_shutdown(&mut self) {
        self.context.is_stopping = true;
        for connection in connections_of(&self.sessions) {
            let session = self.sessions.get_mut(&connection).expect("the key was listed above");
            match &mut session.codec {
                Codec::Grpc(grpc) => grpc.drain(),
                Codec::Binary(binary) => binary.drain(),
                Codec::Http(http) => http.drain(),
                Codec::Unknown(_) | Codec::Refused(_) => session.is_closing = true,
            }
            self.touch(connection);
        }
    }

    /// Ends every stream with etcd's error for a stopping member.
    pub fn end_streams(&mut self) {
        for connection in connections_of(&self.sessions) {
            let session = self.sessions.get_mut(&connection).expect("the key was listed above");
            match &mut session.codec {
                Codec::Grpc(grpc) => grpc.end_streams(&mut self.context),
                Codec::Http(http) => http.end_call(connection, &mut self.context),
                Codec::Binary(_) | Codec::Unknown(_) | Codec::Refused(_) => {}
            }
            session.is_closing = true;
            self.touch(connection);
        }
    }

    /// The number of open sessions.
    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    /// Hands the output of marked sessions to the driver, up to each connection's limit.
    pub fn flush(&mut self, fx: &mut Effects) {
        for connection in self.touched.drain(..) {
            let Some(session) = self.sessions.get_mut(&connection) else { continue };
            session.is_touched = false;
            session.flush(connection, &mut self.context, fx);
        }
    }

    fn touch(&mut self, connection: ConnectionId) {
        let session =
            self.sessions.get_mut(&connection).expect("the caller has looked up the session");
        session.touch(connection, &mut self.touched);
    }
}

impl Session {
    /// Bytes that the client has yet to read, wherever they are held.
    fn waiting_bytes(&self) -> usize {
        let held_bytes = match &self.codec {
            Codec::Unknown(_) | Codec::Refused(_) => 0,
            Codec::Grpc(grpc) => grpc.held_bytes(),
            Codec::Http(http) => http.held_bytes(),
            Codec::Binary(binary) => binary.held_bytes(),
        };
        self.unsent_bytes + held_bytes
    }

    /// Charges the connection's own buffers. Lists and shared events carry their charges themselves.
    #[inline]
    fn charge_output(&mut self, context: &Context) {
        let buffered_bytes = match &self.codec {
            Codec::Unknown(_) | Codec::Refused(_) => 0,
            Codec::Grpc(grpc) => grpc.buffered_bytes(),
            Codec::Http(http) => http.held_bytes(),
            Codec::Binary(binary) => binary.buffered_bytes(),
        };
        self.output.update(&context.memory, self.unsent_bytes, buffered_bytes);
    }

    /// Marks the session for the next `flush`.
    fn touch(&mut self, connection: ConnectionId, touched: &mut Vec<ConnectionId>) {
        if !self.is_touched {
            self.is_touched = true;
            touched.push(connection);
        }
    }

    /// Returns the number of unprocessed bytes at the end.
    fn feed(&mut self, connection: ConnectionId, bytes: &[u8], context: &mut Context) -> usize {
        if let Codec::Unknown(sniffed) = &mut self.codec {
            sniffed.extend_from_slice(bytes);
            let sniffed = std::mem::take(sniffed);
            self.codec = match http1::sniff(&sniffed) {
                Protocol::NeedMore => {
                    self.codec = Codec::Unknown(sniffed);
                    return 0;
                }
                Protocol::Http2 if self.listener == ListenerKind::Client => {
                    Codec::Grpc(Box::new(GrpcSession::new(self.caller.clone(), context)))
                }
                Protocol::Http1 => Codec::Http(Box::new(HttpSession::new(self.listener, context))),
                Protocol::Http2 | Protocol::Unknown => {
                    self.codec = Codec::Refused(UNKNOWN_PROTOCOL_RESPONSE.to_vec());
                    return 0;
                }
            };
            return self.codec.feed(connection, &sniffed, context);
        }
        self.codec.feed(connection, bytes, context)
    }

    fn flush(&mut self, connection: ConnectionId, context: &mut Context, fx: &mut Effects) {
        let unsent_bytes_max =
            if context.memory.is_low() { UNSENT_BYTES_MAX_LOW_MEMORY } else { UNSENT_BYTES_MAX };
        while !self.is_close_sent && self.unsent_bytes < unsent_bytes_max {
            let bytes = self.codec.take_output(connection, context);
            if bytes.is_empty() {
                break;
            }
            let sent = match self.codec {
                Codec::Binary(_) => Scalar::BinarySentBytes,
                _ => Scalar::GrpcSentBytes,
            };
            context.metrics.add(sent, bytes.len() as u64);
            if self.unsent_bytes == 0 {
                self.taken_us = context.now_us;
            }
            self.unsent_bytes += bytes.len();
            self.output.on_handed_over(bytes.len());
            self.is_step_requested = false;
            fx.push(Effect::Transmit { connection, bytes });
        }
        self.charge_output(context);
        if self.codec.is_finished() {
            self.is_closing = true;
        }
        if self.is_closing {
            return self.close(connection, context, fx);
        }
        // gRPC multiplexes streams, so keep-alives must still be read while a large response is
        // being sent.
        let is_shared = matches!(self.codec, Codec::Grpc(_));
        let has_capacity = is_shared || self.unsent_bytes < UNSENT_BYTES_MAX;
        let wants_input = has_capacity && self.codec.wants_input();
        if wants_input == self.is_paused {
            self.is_paused = !wants_input;
            fx.push(match wants_input {
                true => Effect::ResumeReceive { connection },
                false => {
                    let allows_half_close = self.codec.has_pending_probe();
                    Effect::PauseReceive { connection, allows_half_close }
                }
            });
        }
    }

    /// Closes the connection once the driver has sent everything. Closing earlier would give the
    /// driver only a second to finish, and would lose the output that is still in the codec.
    fn close(&mut self, connection: ConnectionId, context: &Context, fx: &mut Effects) {
        let linger_us = match context.is_stopping {
            true => SHUTDOWN_LINGER_US_MAX,
            false => LINGER_US_MAX,
        };
        if 0 < self.unsent_bytes && context.now_us < self.taken_us + linger_us {
            // The driver does not run a step just to report a small send that completed at once.
            if !std::mem::replace(&mut self.is_step_requested, true) {
                fx.step_again();
            }
        } else if !self.is_close_sent {
            self.is_close_sent = true;
            fx.push(Effect::Close { connection });
        }
    }
}

impl Codec {
    /// Returns the number of unprocessed bytes at the end. Only gRPC leaves any.
    fn feed(&mut self, connection: ConnectionId, bytes: &[u8], context: &mut Context) -> usize {
        match self {
            Codec::Unknown(_) => unreachable!("the session detects the protocol first"),
            Codec::Refused(_) => {}
            Codec::Grpc(grpc) => return grpc.feed(connection, bytes, context),
            Codec::Http(http) => http.feed(connection, bytes, context),
            Codec::Binary(binary) => binary.feed(connection, bytes, context),
        }
        0
    }

    fn take_output(&mut self, connection: ConnectionId, context: &mut Context) -> Vec<u8> {
        match self {
            Codec::Unknown(_) => Vec::new(),
            Codec::Refused(response) => std::mem::take(response),
            Codec::Grpc(grpc) => grpc.take_output(connection, context),
            Codec::Http(http) => http.take_output(connection, context),
            Codec::Binary(binary) => binary.take_output(connection, context),
        }
    }

    fn is_finished(&self) -> bool {
        match self {
            Codec::Unknown(_) => false,
            Codec::Refused(_) => true,
            Codec::Grpc(grpc) => grpc.is_finished(),
            Codec::Http(http) => http.is_finished(),
            Codec::Binary(binary) => binary.is_finished(),
        }
    }

    /// Whether a probe is waiting for its response. Some probing clients half-close after their
    /// request.
    fn has_pending_probe(&self) -> bool {
        matches!(self, Codec::Http(http) if http.has_pending_probe())
    }

    fn wants_input(&self) -> bool {
        match self {
            Codec::Unknown(_) => true,
            Codec::Refused(_) => false,
            Codec::Grpc(grpc) => grpc.wants_input(),
            Codec::Http(http) => http.wants_input(),
            Codec::Binary(binary) => binary.wants_input(),
        }
    }
}

/// Allocates the next output buffer. It will probably be as long as `output`, so this avoids
/// growing it repeatedly.
fn next_output_buffer(output: &[u8]) -> Vec<u8> {
    Vec::with_capacity((output.len() + OUTPUT_SPARE_BYTES).min(OUTPUT_CAPACITY_BYTES_MAX))
}

/// Encoders reserve more than they finally use. Without this spare capacity, the last response in
/// each buffer would cause a reallocation.
const OUTPUT_SPARE_BYTES: usize = 128;

/// Bounds the buffer that an idle connection keeps.
const OUTPUT_CAPACITY_BYTES_MAX: usize = 4 << 10;

const RESPONSE_TOO_LARGE: Status = Status::fixed(
    Code::ResourceExhausted,
    "corestone: the response exceeds the response memory limit; set a limit and read the range in \
     pages",
);

/// An applied write cannot be undone because its response is too large.
const RESPONSE_LOST: Status = Status::fixed(
    Code::Unavailable,
    "corestone: the transaction was applied, but its results do not fit in response memory; do not \
     retry it, and read the keys in pages",
);

const PREV_KV_LOST: Status = Status::fixed(
    Code::Unavailable,
    "corestone: the write was applied, but the previous key-values do not fit in response memory; \
     do not retry it, and use prev_kv only on smaller ranges",
);

/// etcd has no such limit.
const TOO_MANY_MEMBERS: Status =
    Status::fixed(Code::FailedPrecondition, "etcdserver: too many members in cluster");

const NOT_DEFAULT_KEYSPACE: Status = Status::fixed(
    Code::FailedPrecondition,
    "corestone: only the default keyspace can change the members or the cluster version; send the \
     request there, and this keyspace will follow",
);

const CLUSTER_VERSION_TOO_OLD: Status = Status::fixed(
    Code::FailedPrecondition,
    "corestone: the request needs a newer cluster version; upgrade every member, then run \
     `corestone ctl cluster upgrade`",
);

fn upgrade_refused(member_id: u64, why: &str) -> Status {
    let message =
        format!("corestone: cannot raise the cluster version: member {member_id:x} {why}");
    Status { code: Code::FailedPrecondition, message: message.into() }
}

/// The gRPC status for a failed call, with etcd's text where etcd has the same error.
pub(super) fn status_of(why: Unavailable) -> Status {
    match why {
        Unavailable::TooManyRequests => status::TOO_MANY_REQUESTS,
        Unavailable::TimedOut => status::TIMEOUT,
        Unavailable::PasswordTooLong => status::PASSWORD_TOO_LONG,
        Unavailable::TokensReadOnly => status::TOKENS_READ_ONLY,
        Unavailable::NoLeader => status::NO_LEADER,
        Unavailable::LeaderChanged => status::LEADER_CHANGED,
        Unavailable::Stopped => status::STOPPED,
        Unavailable::NoSpace => status::NO_SPACE,
        Unavailable::Corrupt => status::CORRUPT_CLUSTER,
        Unavailable::ResponseTooLarge => RESPONSE_TOO_LARGE,
        Unavailable::ResponseLost => RESPONSE_LOST,
        Unavailable::PrevKvLost => PREV_KV_LOST,
        Unavailable::LeaderFailed => status::TIMEOUT_DUE_TO_LEADER_FAIL,
        Unavailable::NotLeader => status::NOT_LEADER,
        Unavailable::BadTransferee => status::BAD_LEADER_TRANSFEREE,
        Unavailable::TransferTimedOut => status::TIMEOUT_LEADER_TRANSFER,
        Unavailable::NotEnoughStarted => status::MEMBER_NOT_ENOUGH_STARTED,
        Unavailable::Unhealthy => status::UNHEALTHY,
        Unavailable::TooManyLearners => status::TOO_MANY_LEARNERS,
        Unavailable::PeerUrlExists => status::PEER_URL_EXISTS,
        Unavailable::TooManyMembers => TOO_MANY_MEMBERS,
        Unavailable::MemberNotFound => status::MEMBER_NOT_FOUND,
        Unavailable::LearnerNotReady => status::LEARNER_NOT_READY,
        Unavailable::Learner => status::NOT_SUPPORTED_FOR_LEARNER,
        Unavailable::NotDefaultKeyspace => NOT_DEFAULT_KEYSPACE,
        Unavailable::ClusterVersionTooOld => CLUSTER_VERSION_TOO_OLD,
        Unavailable::UpgradeMemberUnreachable { member_id } => {
            upgrade_refused(member_id, "is not connected; start it or remove it")
        }
        Unavailable::UpgradeMemberTooOld { member_id } => {
            upgrade_refused(member_id, "runs an older release; upgrade it first")
        }
        Unavailable::BadDowngradeVersion => status::WRONG_DOWNGRADE_VERSION_FORMAT,
        Unavailable::BadDowngradeTarget => status::INVALID_DOWNGRADE_TARGET_VERSION,
    }
}
