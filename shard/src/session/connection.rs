//! Handles what all client connections have in common: detecting the protocol from the first bytes,
//! passing output to the I/O layer, applying backpressure, and closing gracefully.
//!
//! Invariants:
//! - Output is held back while the connection's unsent bytes in the I/O layer are at or above a
//!   limit. It is also limited per step.
//! - A closing connection stays open until its output is sent or its client stops reading.

use super::Context;
use super::binary::BinarySession;
use super::directory::Binding;
use super::grpc::GrpcSession;
use super::http::HttpSession;
use super::meter::Meter;
use super::moving::Footprint;
use super::output_meter::OutputMeter;
use super::protocol::{self, Protocol};
use super::visits::Visited;
use crate::call::Claim;
use crate::effect::{Effect, Effects};
use crate::ids::ConnectionId;
use crate::input::ListenerKind;
use crate::limits::{STEP_OUTPUT_BYTES_MAX, UNSENT_BYTES_MAX, UNSENT_BYTES_MAX_LOW_MEMORY};
use crate::metrics::Scalar;
use crate::placement::Registration;
use crate::turns::KeyspaceId;

/// A closing connection is dropped if its client reads nothing for this long.
const LINGER_US_MAX: u64 = 20_000_000;

/// Replaces `LINGER_US_MAX` while the member shuts down.
const SHUTDOWN_LINGER_US_MAX: u64 = 1_000_000;

/// The driver's state of a connection, its address, and the small output that is not charged by itself.
const TRANSPORT_BYTES: usize = 2 << 10;
/// The TLS library's state of a connection, which it does not report.
const TLS_BYTES: usize = 16 << 10;

/// What is known about a connection before its first bytes.
#[derive(Clone)]
pub(crate) struct Client {
    /// The port that the client connected to.
    pub port: ListenerKind,
    pub is_tls: bool,
    /// The user named in the client's certificate.
    pub caller: Claim,
    pub keyspace: Binding,
}

/// The sessions that have been active in this step.
#[derive(Default)]
pub(super) struct Touched {
    /// They may have output to flush.
    pub all: Vec<ConnectionId>,
    /// Those of them that had made no call before this step.
    pub unsettled: Vec<ConnectionId>,
}

/// The state of one client connection.
pub(super) struct Session {
    pub client: Client,
    /// The keyspace of its latest call, whose turns it uses.
    pub keyspace: KeyspaceId,
    pub opened_us: u64,
    pub codec: Codec,
    pub unsent_bytes: usize,
    pub output: OutputMeter,
    pub meter: Meter,
    /// When the client last read output, or when output began to wait.
    pub taken_us: u64,
    /// Whether a closing connection has requested a step to learn that its output was sent.
    is_step_requested: bool,
    pub is_touched: bool,
    /// A response has been encoded, and may not have been handed to the driver.
    has_response: bool,
    /// It is in the queue of the connections that have events to send.
    pub has_events: bool,
    pub visited: Visited,
    /// It is in the queue of the connections that wait for memory.
    pub is_queued: bool,
    /// A call of the connection has been routed, so it no longer moves to another core unasked.
    pub is_settled: bool,
    /// Counts it for the group that has decided its core.
    pub registration: Option<Registration>,
    /// The number of other cores on which too many of its calls wait.
    pub pausing_cores: u16,
    pub is_paused: bool,
    pub is_closing: bool,
    pub is_close_sent: bool,
}

/// A connection's protocol, with that protocol's state.
pub(super) enum Codec {
    /// Too few bytes have arrived to detect the protocol.
    Unknown(Vec<u8>),
    /// The protocol is not served. Holds the error response to send before closing.
    Refused(Vec<u8>),
    Grpc(Box<GrpcSession>),
    Http(Box<HttpSession>),
    Binary(Box<BinarySession>),
}

impl Session {
    pub fn new(port: ListenerKind, context: &Context) -> Session {
        let now_us = context.now_us;
        Session {
            client: Client {
                port,
                is_tls: false,
                caller: Claim::Anonymous,
                keyspace: Binding::default(),
            },
            keyspace: KeyspaceId::UNKNOWN,
            opened_us: now_us,
            codec: Codec::Unknown(Vec::new()),
            unsent_bytes: 0,
            output: OutputMeter::default(),
            meter: Meter::new(&context.memory),
            taken_us: now_us,
            is_step_requested: false,
            is_touched: false,
            has_response: false,
            has_events: false,
            visited: Visited::default(),
            is_queued: false,
            is_settled: false,
            registration: None,
            pausing_cores: 0,
            is_paused: false,
            is_closing: false,
            is_close_sent: false,
        }
    }

    /// Bytes that the client has yet to read, wherever they are held.
    pub fn waiting_bytes(&self) -> usize {
        let held_bytes = match &self.codec {
            Codec::Unknown(_) | Codec::Refused(_) => 0,
            Codec::Grpc(grpc) => grpc.held_bytes(),
            Codec::Http(http) => http.held_bytes(),
            Codec::Binary(binary) => binary.held_bytes(),
        };
        self.meter.socket_output.size_bytes() + self.unsent_bytes + held_bytes
    }

    /// Charges the connection's own buffers. Lists and shared events carry their charges themselves.
    ///
    /// A buffer counts with its capacity. One that has doubled to hold 1.1 MiB takes 2 MiB, because the
    /// allocator gives it freed memory, which is resident although the buffer never writes to it.
    #[inline]
    pub fn charge_output(&mut self) {
        let buffered_bytes = match &self.codec {
            Codec::Unknown(_) | Codec::Refused(_) => 0,
            Codec::Grpc(grpc) => grpc.output_capacity_bytes(),
            Codec::Http(http) => http.output_capacity_bytes(),
            Codec::Binary(binary) => binary.output_capacity_bytes(),
        };
        let heap_bytes = self.output.size_bytes(self.unsent_bytes, buffered_bytes);
        self.meter.output.resize(heap_bytes + self.meter.socket_output.size_bytes());
    }

    /// Charges the connection's state and its buffered input.
    #[inline]
    pub fn charge_state(&mut self, context: &mut Context) {
        let codec_bytes = match &mut self.codec {
            Codec::Unknown(bytes) | Codec::Refused(bytes) => bytes.capacity(),
            Codec::Grpc(grpc) => grpc.unreserved_bytes(&mut self.meter),
            Codec::Http(http) => http.reserve(&mut self.meter, context),
            Codec::Binary(binary) => binary.reserve(&mut self.meter, context),
        };
        let tls_bytes = if self.client.is_tls { TLS_BYTES } else { 0 };
        let heap_bytes = size_of::<Session>() + TRANSPORT_BYTES + tls_bytes + codec_bytes;
        self.meter.state.resize(heap_bytes + self.meter.socket_input.size_bytes());
    }

    /// Whose turns the connection uses.
    #[inline]
    pub fn turn(&self) -> KeyspaceId {
        if self.meter.is_anonymous() { self.keyspace.strangers() } else { self.keyspace }
    }

    /// Whether a large request waits for its reservation.
    #[inline]
    pub fn awaits_memory(&self) -> bool {
        match &self.codec {
            Codec::Grpc(grpc) => grpc.awaits_memory(),
            Codec::Binary(binary) => binary.awaits_memory,
            Codec::Unknown(_) | Codec::Refused(_) | Codec::Http(_) => false,
        }
    }

    /// Lets the requests that depend on the catalog look at it, and at the time.
    pub fn review_keyspaces(&mut self, connection: ConnectionId, context: &mut Context) {
        match &mut self.codec {
            Codec::Unknown(_) | Codec::Refused(_) => {}
            Codec::Binary(binary) => binary.review_keyspace(connection, context),
            Codec::Grpc(grpc) => grpc.review_keyspaces(connection, &mut self.meter, context),
            Codec::Http(http) => http.review_keyspace(connection, context),
        }
    }

    /// Lets the requests in progress finish, and refuses new ones.
    pub fn drain(&mut self) {
        match &mut self.codec {
            Codec::Grpc(grpc) => grpc.drain(),
            Codec::Binary(binary) => binary.drain(),
            Codec::Http(http) => http.drain(),
            Codec::Unknown(_) | Codec::Refused(_) => self.is_closing = true,
        }
    }

    /// Marks the session for the next `flush`.
    pub fn touch(&mut self, connection: ConnectionId, touched: &mut Touched) {
        if !self.is_touched {
            self.is_touched = true;
            touched.all.push(connection);
            if !self.is_settled {
                touched.unsettled.push(connection);
            }
        }
    }

    /// Marks the session for the next `flush`, ahead of the sessions that have only events.
    #[inline]
    pub fn on_responded(&mut self, connection: ConnectionId, touched: &mut Touched) {
        self.has_response = true;
        self.touch(connection, touched);
    }

    /// Whether its output can wait for the turn of its events.
    #[inline]
    pub fn has_only_events(&self) -> bool {
        self.has_events && !self.has_response
    }

    /// Whether a flush could send something, close the connection, or pause or resume it.
    pub fn needs_flush(&self) -> bool {
        0 < self.waiting_bytes()
            || self.is_closing
            || self.is_paused
            || self.awaits_memory()
            || !self.codec.wants_input()
            || self.codec.is_finished()
    }

    /// Returns the number of unprocessed bytes at the end.
    pub fn feed(&mut self, connection: ConnectionId, bytes: &[u8], context: &mut Context) -> usize {
        if let Codec::Unknown(sniffed) = &mut self.codec {
            sniffed.extend_from_slice(bytes);
            let Some(protocol) = protocol::detect(self.client.port, sniffed) else { return 0 };
            let sniffed = std::mem::take(sniffed);
            self.codec = Codec::new((connection, &self.client), protocol, context);
            return self.codec.feed(connection, &sniffed, &mut self.meter, context);
        }
        self.codec.feed(connection, bytes, &mut self.meter, context)
    }

    pub fn flush(&mut self, connection: ConnectionId, context: &mut Context, fx: &mut Effects) {
        let is_low = self.meter.output.budget().is_low();
        let unsent_bytes_max = if is_low { UNSENT_BYTES_MAX_LOW_MEMORY } else { UNSENT_BYTES_MAX };
        let unsent_bytes_max = unsent_bytes_max.min(self.unsent_bytes + STEP_OUTPUT_BYTES_MAX);
        while !self.is_close_sent && self.unsent_bytes < unsent_bytes_max {
            let bytes = self.codec.take_output(connection, &mut self.meter, context);
            if bytes.is_empty() {
                self.has_response = false;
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
            self.output.on_handed_over(bytes.capacity());
            self.is_step_requested = false;
            fx.push(Effect::Transmit { connection, bytes });
        }
        self.charge_output();
        if self.codec.is_finished() {
            self.is_closing = true;
        }
        if self.is_closing {
            self.close(connection, context, fx);
        }
    }

    /// Stops or resumes reading from the client.
    #[inline]
    pub fn update_pause(&mut self, connection: ConnectionId, awaits_turn: bool, fx: &mut Effects) {
        if self.is_closing {
            return;
        }
        // Keep-alives and cancellations must be read while a large response is being sent, if they can
        // pass it.
        let has_capacity = self.unsent_bytes < UNSENT_BYTES_MAX
            || match &self.codec {
                Codec::Binary(binary) => binary.interleaves(),
                codec => matches!(codec, Codec::Grpc(_)),
            };
        let takes_input = has_capacity && self.codec.wants_input();
        let wants_input = takes_input && !awaits_turn && self.pausing_cores == 0;
        if wants_input == self.is_paused {
            self.is_paused = !wants_input;
            fx.push(match wants_input {
                true => Effect::ResumeReceive { connection },
                false => {
                    let allows_half_close = takes_input || self.codec.has_pending_probe();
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
    /// Starts serving `protocol`, or refuses it if the port does not serve it.
    fn new(
        (connection, client): (ConnectionId, &Client),
        protocol: Protocol,
        context: &mut Context,
    ) -> Codec {
        match (protocol, client.port) {
            // A port that does not serve gRPC refuses each call, which a client reports at once.
            (Protocol::Grpc, _) => Codec::Grpc(Box::new(GrpcSession::new(client.clone(), context))),
            (Protocol::Http, ListenerKind::Client | ListenerKind::Metrics | ListenerKind::Peer) => {
                Codec::Http(Box::new(HttpSession::new(client.clone(), context)))
            }
            (Protocol::Binary, ListenerKind::Client | ListenerKind::Binary) => {
                Codec::Binary(Box::new(BinarySession::new(client, context)))
            }
            (_, port) => {
                Codec::Refused(protocol::refuse_connection((connection, port), protocol, context))
            }
        }
    }

    /// Returns the number of unprocessed bytes at the end. Only gRPC leaves any.
    fn feed(
        &mut self,
        connection: ConnectionId,
        bytes: &[u8],
        meter: &mut Meter,
        context: &mut Context,
    ) -> usize {
        match self {
            Codec::Unknown(_) => unreachable!("the session detects the protocol first"),
            Codec::Refused(_) => {}
            Codec::Grpc(grpc) => return grpc.feed(connection, bytes, meter, context),
            Codec::Http(http) => http.feed(connection, bytes, context),
            Codec::Binary(binary) => {
                binary.release_completed(bytes.len(), meter);
                binary.feed(connection, bytes, context);
            }
        }
        0
    }

    /// Whether a stream may get events.
    pub fn may_watch(&self, stream: u64) -> bool {
        match self {
            Codec::Unknown(_) | Codec::Refused(_) => false,
            Codec::Binary(binary) => binary.has_watch(stream),
            Codec::Grpc(grpc) => grpc.may_watch(stream as u32),
            Codec::Http(http) => http.may_watch(),
        }
    }

    /// Whether some of the connection's streams may belong to the JSON gateway.
    #[inline]
    pub fn uses_json(&self) -> bool {
        match self {
            Codec::Unknown(_) | Codec::Refused(_) | Codec::Binary(_) => false,
            Codec::Grpc(grpc) => grpc.has_plain_streams(),
            Codec::Http(_) => true,
        }
    }

    /// What the connection counts for on its core, or `None` if it cannot leave the core now.
    pub fn footprint(&self) -> Option<Footprint> {
        match self {
            Codec::Unknown(_) | Codec::Refused(_) => None,
            Codec::Binary(binary) => Some(binary.footprint()),
            Codec::Grpc(grpc) => grpc.footprint(),
            Codec::Http(http) => http.footprint(),
        }
    }

    /// The connection has moved to another core, where it has a new ID.
    pub fn on_moved(&mut self, connection: ConnectionId) {
        match self {
            Codec::Unknown(_) | Codec::Refused(_) => {}
            Codec::Binary(binary) => binary.on_moved(connection),
            Codec::Grpc(grpc) => grpc.on_moved(connection),
            Codec::Http(http) => http.on_moved(connection),
        }
    }

    fn take_output(
        &mut self,
        connection: ConnectionId,
        meter: &mut Meter,
        context: &mut Context,
    ) -> Vec<u8> {
        match self {
            Codec::Unknown(_) => Vec::new(),
            Codec::Refused(response) => std::mem::take(response),
            Codec::Grpc(grpc) => grpc.take_output(connection, meter, context),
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
