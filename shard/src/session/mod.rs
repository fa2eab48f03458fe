//! Serves the client connections (*sessions*) of one event-loop thread. It decodes received bytes
//! into requests for the replica (this member's Raft node and store), and encodes the replica's
//! responses and watch events.
//!
//! Each protocol has a submodule: `grpc`, `binary` (corestone's own protocol) and `http`.
//!
//! Invariants:
//! - A connection's input is handled in order.
//! - A connection's unsent output is bounded, and a client that does not read it gets backpressure.
//! - The replica is notified when a session closes, so no watch outlives its stream.

mod addresses;
mod admission;
mod binary;
mod by_connection;
mod call_record;
mod client_log;
mod concurrency;
mod connection;
mod context;
mod coordination;
pub(crate) mod counted;
mod deferred;
mod directory;
mod entry_arena;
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
mod waiting;

use std::collections::VecDeque;
use std::sync::Arc;

use api::OverBudget;
use by_connection::{ByConnection, connections_of};
use connection::{Codec, Session, Touched};
pub(crate) use context::Context;
use deferred::Deferred;
use grpc::shared_events::SharedEvents;
use inbox::Inbox;
use pacing::Pacing;

use crate::call::{
    CallResponse, Claim, Message, Origin, Outcome, PutAck, Unavailable, Waits, WatchBatch,
    WatchNotice, WatchNoticeKind,
};
use crate::catalog::Catalog;
use crate::core_memory::CoreMemory;
use crate::effect::{Effects, MovedSession};
use crate::ids::ConnectionId;
use crate::input::{ConnectionName, ListenerKind, SocketBytes};
use crate::limits::{MEMORY_POLL_US, SESSIONS_MAX};
use crate::metrics::Scalar;
use crate::turns::{Contention, KeyspaceId};

/// A connection is closed if its protocol is still unknown after this long. The TLS handshake
/// happens earlier and does not count.
const SILENCE_US_MAX: u64 = 1_000 * net::http2::limits::PREFACE_MS_MAX;
/// The maximum number of HTTP connections on the peer port.
const PEER_PORT_SESSIONS_MAX: usize = 32;
/// How often sessions check their timeouts.
const SESSION_TICK_US: u64 = 250_000;

/// All sessions of a core.
pub(crate) struct SessionLayer {
    /// The state shared by the sessions.
    pub context: Context,
    sessions: ByConnection<Session>,
    touched: Touched,
    deferred: Deferred,
    pacing: Pacing,
    pub inbox: Inbox,
    /// Whether several keyspaces use this core, through their connections or their replicas.
    pub contention: Contention,
    /// The HTTP connections on the peer port, oldest first. Some may have closed.
    peer_port_sessions: VecDeque<ConnectionId>,
    /// The addresses of the latest connections on the peer port, which have no session yet and may
    /// never get one.
    peer_port_remotes: VecDeque<(ConnectionId, String)>,
    next_tick_us: u64,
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
            inbox: Inbox::default(),
            contention: Contention::default(),
            peer_port_sessions: VecDeque::new(),
            peer_port_remotes: VecDeque::new(),
            next_tick_us: 0,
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
            let SessionLayer { context, sessions, touched, deferred, .. } = self;
            moving::depart(sessions, &touched.unsettled, deferred, context, fx);
        }
    }

    /// Continues a session that comes from another core, or that could not leave this one.
    pub fn on_moved(&mut self, connection: ConnectionId, moved: MovedSession, fx: &mut Effects) {
        let is_full = SESSIONS_MAX <= self.sessions.len();
        let (session, unread) = moved.arrive(connection, is_full, &mut self.context);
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
        for connection in connections_of(&self.sessions) {
            let session = self.sessions.get_mut(&connection).expect("the key was listed above");
            if !session.is_closing {
                session.review_keyspaces(connection, &mut self.context);
                session.touch(connection, &mut self.touched);
            }
        }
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

    pub fn on_closed(&mut self, connection: ConnectionId) {
        let Some(mut session) = self.sessions.remove(&connection) else { return };
        self.context.metrics.subtract(Scalar::Connections, 1);
        match &mut session.codec {
            Codec::Unknown(_) | Codec::Refused(_) => {}
            Codec::Grpc(grpc) => grpc.on_closed(connection, &mut session.meter, &mut self.context),
            Codec::Http(http) => http.on_closed(&mut self.context),
            Codec::Binary(binary) => binary.on_closed(connection, &mut self.context),
        }
        self.context.log.on_closed(connection);
    }

    /// Handles a message from the replica. It is borrowed to avoid a move, and only a large
    /// response is taken out of it.
    pub fn on_message(&mut self, message: &mut Message) {
        match message {
            Message::Response(response) => self.on_response(response),
            Message::Put(response) => self.on_put(response),
            Message::Waits(origin, waits) => self.on_waits(*origin, waits),
            Message::Copy(_) => {}
            Message::Events(batch) => self.on_events(batch),
            Message::Watch(notice) => self.on_notice(notice),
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
            | Message::DefaultAuth { .. }
            | Message::KeyspaceMembers(..)
            | Message::LeftGroup(_)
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
        session.touch(connection, &mut self.touched);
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
        session.touch(connection, &mut self.touched);
    }

    #[inline(never)]
    fn on_events(&mut self, batch: &WatchBatch) {
        self.context.raft_term = batch.raft_term;
        let mut shared = SharedEvents::default();
        for deliveries in
            batch.deliveries.chunk_by(|a, b| a.origin.connection == b.origin.connection)
        {
            let connection = deliveries[0].origin.connection;
            let Some(session) = self.sessions.get_mut(&connection) else { continue };
            let events = deliveries.iter().map(|delivery| u64::from(delivery.slots_count));
            self.context.metrics.add(Scalar::Events, events.sum());
            match &mut session.codec {
                Codec::Grpc(grpc) => {
                    for of_stream in deliveries.chunk_by(|a, b| a.origin.stream == b.origin.stream)
                    {
                        grpc.on_events(batch, of_stream, &mut shared, &mut self.context);
                    }
                }
                Codec::Binary(binary) => {
                    binary.on_events(batch, deliveries, &mut shared, &mut self.context);
                }
                Codec::Http(http) => {
                    for delivery in deliveries {
                        http.on_events(batch, delivery, &mut self.context);
                    }
                }
                Codec::Unknown(_) | Codec::Refused(_) => {
                    unreachable!("a session without a protocol has no watches")
                }
            }
            // Charge before the batch releases its own charge, because another core may take the
            // freed budget at once.
            session.charge_output();
            session.touch(connection, &mut self.touched);
        }
    }

    #[inline(never)]
    fn on_notice(&mut self, notice: &WatchNotice) {
        let connection = notice.origin.connection;
        let Some(session) = self.sessions.get_mut(&connection) else { return };
        if notice.kind == WatchNoticeKind::Created {
            session.meter.on_proven(notice.origin.group, &self.context.memory);
        }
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

    /// Runs the sessions' timeout checks if they are due, and returns whether they were.
    pub fn tick(&mut self, fx: &mut Effects) -> bool {
        let is_due = self.next_tick_us <= self.context.now_us;
        if is_due {
            self.tick_sessions();
            self.close_stalled(fx);
        }
        if !self.sessions.is_empty() || !self.context.sampler.is_empty() {
            fx.wake_at(self.next_tick_us);
        }
        is_due
    }

    #[inline(never)]
    fn tick_sessions(&mut self) {
        let now_us = self.context.now_us;
        self.next_tick_us = now_us + SESSION_TICK_US;
        for connection in connections_of(&self.sessions) {
            let session = self.sessions.get_mut(&connection).expect("the key was listed above");
            if !session.is_closing {
                session.review_keyspaces(connection, &mut self.context);
            }
            match &mut session.codec {
                Codec::Grpc(grpc) => grpc.tick(connection, &mut session.meter, &mut self.context),
                Codec::Http(http) => http.tick(connection, &mut self.context),
                Codec::Binary(binary) => binary.tick(),
                Codec::Unknown(_) | Codec::Refused(_) => {}
            }
            let is_silent = match &session.codec {
                Codec::Unknown(_) => true,
                Codec::Binary(binary) => !binary.is_open(),
                Codec::Grpc(_) | Codec::Http(_) | Codec::Refused(_) => false,
            };
            if is_silent && session.opened_us + SILENCE_US_MAX <= now_us {
                if !std::mem::replace(&mut session.is_closing, true) {
                    self.context.log.on_ended(
                        connection,
                        "it has begun no protocol in 20 s",
                        now_us,
                    );
                }
            } else if let Codec::Binary(_) | Codec::Unknown(_) = session.codec
                && !session.is_closing
                // A session that waited for its keyspace may have output now.
                && !session.is_paused
            {
                session.charge_state(&mut self.context);
                continue;
            }
            self.touch(connection);
        }
    }

    /// Starts a graceful shutdown: requests in progress finish, and new ones are refused.
    pub fn on_shutdown(&mut self) {
        self.context.is_stopping = true;
        for connection in connections_of(&self.sessions) {
            let session = self.sessions.get_mut(&connection).expect("the key was listed above");
            session.drain();
            if let Codec::Grpc(grpc) = &session.codec {
                grpc.request_positions(connection, &mut self.context);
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

    /// Whether this core has a connection, or one on another core still needs it.
    pub fn has_clients(&self) -> bool {
        !self.sessions.is_empty()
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
        let mut overdrawn = Vec::new();
        for &connection in &self.touched.all {
            let Some(session) = self.sessions.get_mut(&connection) else { continue };
            let before_bytes = session.meter.state.size_bytes();
            session.charge_state(&mut self.context);
            if session.awaits_memory() && !std::mem::replace(&mut session.is_queued, true) {
                self.awaiting_memory.push(connection);
            }
            let meter = &session.meter;
            let may_have_grown =
                before_bytes < meter.state.size_bytes() || 0 < meter.output.size_bytes();
            if may_have_grown && meter.overdrawn().is_some() {
                overdrawn.push(connection);
            }
        }
        if !overdrawn.is_empty() {
            self.evict_overdrawn(&overdrawn, fx);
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
