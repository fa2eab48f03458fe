//! Serves the client connections (*sessions*) of one event-loop thread. It decodes received bytes
//! into requests for the replica (this member's Raft node and store), and encodes the replica's
//! responses and watch events.
//!
//! Each protocol has a submodule: `grpc`, `binary` (corestone's own protocol) and `http`.
//!
//! Invariants:
//! - A connection's input is handled in order.
//! - A connection's unsent output is bounded, and a client that does not read it gets backpressure.
//!   A stream that is not read stops only itself.
//! - The replica is notified when a session closes, so no watch outlives its stream.

mod addresses;
mod admission;
mod binary;
mod by_connection;
mod call_record;
mod client_log;
mod closed;
mod concurrency;
mod connection;
mod context;
mod coordination;
pub(crate) mod counted;
mod deferred;
mod directory;
mod entry_arena;
mod events;
mod eviction;
mod forwarding;
mod grpc;
mod http;
mod inbox;
mod meter;
mod moving;
mod output_buffer;
mod output_meter;
mod pacing;
mod protocol;
mod route;
mod sampler;
mod sending;
mod unread;
mod visits;
mod waiting;

use std::collections::VecDeque;
use std::sync::Arc;

use api::OverBudget;
use by_connection::ByConnection;
use closed::Closed;
use connection::{Codec, Session, Touched};
pub(crate) use context::Context;
use deferred::Deferred;
use events::EventQueue;
use eviction::Evictions;
use inbox::Inbox;
use pacing::Pacing;
use sending::Senders;
use visits::Visits;

use crate::call::{CallResponse, Claim, Message, Origin, Outcome, PutAck, Unavailable, Waits};
use crate::catalog::Catalog;
use crate::core_memory::CoreMemory;
use crate::effect::{Effects, MovedSession};
use crate::ids::ConnectionId;
use crate::input::{ConnectionName, ListenerKind, SocketBytes};
use crate::limits::{MEMORY_POLL_US, SESSIONS_MAX};
use crate::metrics::Scalar;
use crate::turns::{Contention, KeyspaceId};

/// The maximum number of HTTP connections on the peer port.
const PEER_PORT_SESSIONS_MAX: usize = 32;

/// All sessions of a core.
pub(crate) struct SessionLayer {
    /// The state shared by the sessions.
    pub context: Context,
    sessions: ByConnection<Session>,
    touched: Touched,
    deferred: Deferred,
    pacing: Pacing,
    events: EventQueue,
    senders: Senders,
    visits: Visits,
    evictions: Evictions,
    closed: Closed,
    pub inbox: Inbox,
    /// Whether several keyspaces use this core, through their connections or their replicas.
    pub contention: Contention,
    /// The HTTP connections on the peer port, oldest first. Some may have closed.
    peer_port_sessions: VecDeque<ConnectionId>,
    /// The addresses of the latest connections on the peer port, which have no session yet and may
    /// never get one.
    peer_port_remotes: VecDeque<(ConnectionId, String)>,
    /// The connections that have moved to other cores since the last tick.
    departed: Vec<ConnectionId>,
    /// The connections that wait for memory for their next request, oldest first.
    awaiting_memory: Vec<ConnectionId>,
}

impl SessionLayer {
    /// Creates a session layer with no sessions.
    pub fn new(context: Context) -> SessionLayer {
        SessionLayer {
            context,
            sessions: ByConnection::default(),
            touched: Touched::default(),
            deferred: Deferred::default(),
            pacing: Pacing::default(),
            events: EventQueue::default(),
            senders: Senders::default(),
            visits: Visits::default(),
            evictions: Evictions::default(),
            closed: Closed::default(),
            inbox: Inbox::default(),
            contention: Contention::default(),
            peer_port_sessions: VecDeque::new(),
            peer_port_remotes: VecDeque::new(),
            departed: Vec::new(),
            awaiting_memory: Vec::new(),
        }
    }

    /// Creates the session for a new connection. It is closed at once if the core has too many or
    /// is stopping.
    pub fn on_accepted(&mut self, connection: ConnectionId, listener: ListenerKind) {
        let mut session = Session::new(listener, &self.context);
        let is_full = SESSIONS_MAX <= self.sessions.len();
        if is_full {
            self.context.log.on_ended(
                connection,
                "its core has 100,000 connections",
                self.context.now_us,
            );
        }
        session.is_closing = is_full || self.context.is_stopping;
        self.visits.wake(connection, &mut session.visited);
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
        if let Some((_, remote)) = self.peer_port_remotes.iter().find(|(id, _)| *id == connection) {
            self.context.log.on_described(connection, remote.as_str().into());
        }
        self.peer_port_sessions.push_back(connection);
        if PEER_PORT_SESSIONS_MAX < self.peer_port_sessions.len()
            && let Some(oldest) = self.peer_port_sessions.pop_front()
            && let Some(session) = self.sessions.get_mut(&oldest)
        {
            session.is_closing = true;
            self.touch(oldest);
        }
    }

    /// Records who is at the other end. Must be called before any bytes are received.
    pub fn on_described(&mut self, connection: ConnectionId, remote: String, is_tls: bool) {
        if let Some(session) = self.sessions.get_mut(&connection) {
            session.client.is_tls = is_tls;
            return self.context.log.on_described(connection, remote.into());
        }
        self.peer_port_remotes.push_front((connection, remote));
        self.peer_port_remotes.truncate(PEER_PORT_SESSIONS_MAX);
    }

    /// Sets the caller from the client's certificate. Must be called before any bytes are received.
    pub fn on_certified(&mut self, connection: ConnectionId, user: String) {
        if let Some(session) = self.sessions.get_mut(&connection) {
            let is_new = matches!(&session.codec, Codec::Unknown(sniffed) if sniffed.is_empty());
            assert!(is_new, "the certificate is reported before any bytes");
            session.client.caller = Claim::Certified(user.into());
            session.meter.is_certified = true;
            session.meter.on_named(session.meter.group, &self.context.memory);
        }
    }

    /// Records the keyspace that a connection's port is dedicated to, and the client's TLS server
    /// name. Must be called before any bytes are received.
    pub fn on_named(&mut self, connection: ConnectionId, name: &ConnectionName) {
        let Some(session) = self.sessions.get_mut(&connection) else { return };
        let binding = &mut session.client.keyspace;
        match name {
            ConnectionName::Port(keyspace) => binding.on_dedicated_port(keyspace),
            ConnectionName::Server(name) => binding.on_server_name(name, &self.context.config),
        }
        if let Ok(Some(route)) = self.context.directory.route(binding, None) {
            session.meter.on_named(route.group(), &self.context.memory);
        }
    }

    /// Moves the connections that belong on another core, with their calls of this step. Must be
    /// called before the calls are routed.
    #[inline]
    pub fn move_connections(&mut self, fx: &mut Effects) {
        if !self.touched.unsettled.is_empty() || !self.context.moves.is_empty() {
            let SessionLayer { context, sessions, touched, deferred, departed, .. } = self;
            moving::depart(sessions, &touched.unsettled, deferred, departed, context, fx);
        }
    }

    /// Continues a session that comes from another core, or that could not leave this one.
    pub fn on_moved(&mut self, connection: ConnectionId, moved: MovedSession, fx: &mut Effects) {
        let is_full = SESSIONS_MAX <= self.sessions.len();
        let (mut session, unread) = moved.arrive(connection, is_full, &mut self.context);
        self.visits.wake(connection, &mut session.visited);
        let known = self.sessions.insert(connection, session);
        assert!(known.is_none(), "connection IDs are never reused");
        self.touch(connection);
        unread.into_iter().for_each(|bytes| self.on_received(connection, bytes, fx));
    }

    /// Puts in force what the sessions of a fixed keyspace check of its policy.
    pub fn adopt_policies_of(&mut self, catalog: &Catalog) {
        self.context.directory.adopt_policies_of(catalog);
    }

    #[cold]
    fn on_catalog(&mut self, catalog: Arc<Catalog>) {
        self.context.memory.on_catalog(&catalog);
        self.context.directory.on_catalog(catalog);
        self.visit_all();
    }

    /// Returns the number of unprocessed bytes at the end.
    fn feed_session(&mut self, connection: ConnectionId, bytes: &[u8]) -> usize {
        let Some(session) = self.sessions.get_mut(&connection) else { return 0 };
        if session.is_closing {
            return 0;
        }
        let calls = self.context.calls.len();
        let left_bytes = session.feed(connection, bytes, &mut self.context);
        if calls < self.context.calls.len() {
            let (route, memory) = (self.context.last_route, &self.context.memory);
            let named = KeyspaceId::of(route.hosted());
            if !session.meter.is_stranger_to(route.group(), memory) {
                session.keyspace = named;
            }
            self.contention.on_use(named, self.context.now_us);
            self.pacing.on_decoded(self.context.calls.len() - calls, session.codec.uses_json());
        }
        let received = match (&session.codec, session.client.port) {
            (Codec::Binary(_), _) | (Codec::Unknown(_), ListenerKind::Binary) => {
                Scalar::BinaryReceivedBytes
            }
            _ => Scalar::GrpcReceivedBytes,
        };
        self.context.metrics.add(received, (bytes.len() - left_bytes) as u64);
        session.charge_output();
        session.touch(connection, &mut self.touched);
        left_bytes
    }

    pub fn on_transmitted(&mut self, connection: ConnectionId, size_bytes: usize) {
        let Some(session) = self.sessions.get_mut(&connection) else { return };
        assert!(size_bytes <= session.unsent_bytes);
        session.unsent_bytes -= size_bytes;
        session.taken_us = self.context.now_us;
        session.output.on_transmitted(size_bytes);
        session.charge_output();
        if let Codec::Grpc(grpc) = &mut session.codec {
            grpc.on_transmitted(&self.context);
        }
        session.touch(connection, &mut self.touched);
    }

    /// Charges what the kernel holds for a connection.
    pub fn on_buffered(&mut self, connection: ConnectionId, socket: SocketBytes) {
        let Some(session) = self.sessions.get_mut(&connection) else { return };
        let read_bytes = session.meter.socket_output.size_bytes().saturating_sub(socket.output);
        session.output.on_transmitted(read_bytes);
        session.meter.socket_output.resize(socket.output);
        session.meter.socket_input.resize(socket.input);
        session.charge_output();
        session.touch(connection, &mut self.touched);
    }

    /// Handles a message from the replica. It is borrowed to avoid a move, and only a large
    /// response or what must wait is taken out of it.
    pub fn on_message(&mut self, message: &mut Message) {
        if !self.events.is_empty()
            && let Message::Response(CallResponse { origin, .. })
            | Message::Put(PutAck { origin, .. }) = *message
            && self.holds_back(origin, message)
        {
            return;
        }
        match message {
            Message::Response(response) => self.on_response(response),
            Message::Put(response) => self.on_put(response),
            Message::Waits(origin, waits) => self.on_waits(*origin, waits),
            Message::Copy(_) => {}
            Message::Events(_) | Message::Watch(_) => self.on_watch_message(message),
            Message::Leader(state) => self.context.observe_leader(*state),
            Message::Budget(shared) => {
                self.context.memory = CoreMemory::new(self.context.memory.shared.adopt(shared));
                self.sessions
                    .values_mut()
                    .for_each(|it| it.meter.move_charges(&self.context.memory));
            }
            Message::Catalog(catalog) => self.on_catalog(Arc::clone(catalog)),
            Message::PauseInput(connection) => self.count_pause(*connection, 1),
            Message::ResumeInput(connection) => self.count_pause(*connection, -1),
            Message::PauseKeyspace(keyspace) => self.pause_keyspace(*keyspace),
            Message::ResumeKeyspace(keyspace) => self.resume_keyspace(*keyspace),
            Message::Call(..)
            | Message::UnprovenCall(_)
            | Message::ChargedCall(_)
            | Message::HostReport(..)
            | Message::GroupState(_)
            | Message::Refusals(..)
            | Message::Counted(_)
            | Message::MembersChanged { .. }
            | Message::KeyspaceMembers(..)
            | Message::LeftGroup(_)
            | Message::WalErasure(_)
            | Message::SlowCall(_)
            | Message::Samples(_)
            | Message::Relay(_)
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
        session.meter.on_proven(response.origin.group, &self.context.memory);
        match &mut session.codec {
            Codec::Unknown(_) | Codec::Refused(_) => {
                unreachable!("a session without a protocol makes no calls")
            }
            Codec::Grpc(grpc) => grpc.on_put(response, &mut self.context),
            Codec::Http(http) => {
                http.on_response(&mut CallResponse::from(*response), &mut self.context)
            }
            Codec::Binary(binary) => binary.on_put(response, &mut self.context),
        }
        session.on_responded(connection, &mut self.touched);
    }

    /// Adds to the account that a request keeps for its log line.
    #[cold]
    #[inline(never)]
    fn on_waits(&mut self, origin: Origin, waits: &Waits) {
        let codec = self.sessions.get_mut(&origin.connection).map(|session| &mut session.codec);
        let record = match codec {
            Some(Codec::Grpc(grpc)) => grpc.record(origin.stream),
            Some(Codec::Http(http)) => http.record(origin.stream),
            Some(Codec::Binary(binary)) => binary.record(origin.stream),
            Some(Codec::Unknown(_) | Codec::Refused(_)) | None => None,
        };
        if let Some(record) = record {
            record.waits.get_or_insert_default().merge(waits);
        }
    }

    fn on_response(&mut self, response: &mut CallResponse) {
        if let Outcome::LeaseTimeToLive(_) = response.outcome {
            // A key list that came from the leader has not been charged yet.
            let memory = self.context.memory.responses(response.origin.group);
            match memory.admit(&mut response.charge, response.outcome.size()) {
                Ok(()) => {}
                Err(OverBudget::TooLarge) => {
                    response.outcome = Outcome::Failed(Unavailable::ResponseTooLarge)
                }
                Err(OverBudget::Busy) => response.outcome = Outcome::Failed(Unavailable::Busy),
            }
        }
        let connection = response.origin.connection;
        let Some(session) = self.sessions.get_mut(&connection) else { return };
        self.context.raft_term = response.raft_term;
        session.meter.on_outcome(response.origin.group, &response.outcome, &self.context.memory);
        addresses::adapt(response, session, &self.context.directory);
        match &mut session.codec {
            Codec::Unknown(_) | Codec::Refused(_) => {
                unreachable!("a session without a protocol makes no calls")
            }
            Codec::Grpc(grpc) => grpc.on_response(response, &mut self.context),
            Codec::Http(http) => http.on_response(response, &mut self.context),
            Codec::Binary(binary) => binary.on_response(response, &mut self.context),
        }
        session.charge_output();
        session.on_responded(connection, &mut self.touched);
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
        session.on_responded(connection, &mut self.touched);
    }

    /// Whether this core has a connection, or one on another core still needs it.
    pub fn has_clients(&self) -> bool {
        !self.sessions.is_empty()
            || !self.closed.is_empty()
            || !self.inbox.is_empty()
            || self.context.memory.shared.census.has_clients_of(self.context.core())
    }

    /// Charges the marked sessions, and closes connections if that overdraws a pool.
    #[inline]
    fn charge_touched(&mut self, fx: &mut Effects) {
        if !self.awaiting_memory.is_empty() {
            self.grant_input();
            // Another core may free the memory without waking this one.
            fx.wake_at(self.context.now_us + MEMORY_POLL_US);
        }
        for index in 0..self.touched.all.len() {
            self.charge(self.touched.all[index]);
        }
        if !self.evictions.is_empty() {
            self.evict_overdrawn(fx);
        }
    }

    /// Charges a session that has been active, and has it visited at the next tick.
    #[inline]
    fn charge(&mut self, connection: ConnectionId) {
        let Some(session) = self.sessions.get_mut(&connection) else { return };
        self.visits.wake(connection, &mut session.visited);
        let before_bytes = session.meter.state.size_bytes();
        session.charge_state(&mut self.context);
        if session.awaits_memory() && !std::mem::replace(&mut session.is_queued, true) {
            self.awaiting_memory.push(connection);
        }
        let meter = &session.meter;
        let may_have_grown =
            before_bytes < meter.state.size_bytes() || 0 < meter.output.size_bytes();
        if may_have_grown && meter.overdrawn().is_some() {
            self.evictions.suspect(connection);
        }
    }

    /// Lets the connections that have waited for memory take it before any other.
    #[cold]
    fn grant_input(&mut self) {
        self.awaiting_memory.retain(|connection| {
            let Some(session) = self.sessions.get_mut(connection) else { return false };
            let before_bytes = session.meter.input.size_bytes();
            match &mut session.codec {
                Codec::Grpc(grpc) => {
                    grpc.reserve(*connection, &mut session.meter, &mut self.context)
                }
                _ => session.charge_state(&mut self.context),
            }
            // One that has got some memory and needs more joins the queue again when it is flushed.
            session.is_queued =
                session.awaits_memory() && session.meter.input.size_bytes() == before_bytes;
            if !session.is_queued {
                session.touch(*connection, &mut self.touched);
            }
            session.is_queued
        });
    }

    fn touch(&mut self, connection: ConnectionId) {
        let session =
            self.sessions.get_mut(&connection).expect("the caller has looked up the session");
        session.touch(connection, &mut self.touched);
    }
}
