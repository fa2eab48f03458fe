//! Serves one client connection of corestone's own binary protocol, the alternative to gRPC. It
//! passes requests to the replica (this member's Raft node and store) and encodes the responses.
//!
//! A connection is bound to one keyspace (`selection`), and each request goes to one of its shards
//! (`handler`).
//!
//! Watches are flow-controlled by *credit*: the number of bytes of events that a receiver is
//! willing to take. The client grants credit to this connection, and this connection grants credit
//! to the replica.
//!
//! Invariants:
//! - Every request gets exactly one response. One that arrives after a drop or the client has ended
//!   its request is discarded.
//! - When a watch has used up the client's credit, its events wait here in order. The credit
//!   granted to the replica bounds that backlog.
//! - A watch's cancellation is sent after all its events, unless the client has asked for it.
//!
//! Source: docs/format/wire.md.

mod handler;
mod history;
mod in_flight;
mod range_streams;
mod response;
mod selection;
mod watch;

use std::collections::BTreeSet;
use std::sync::Arc;

use api::status::{Code, Status};
use api::wire::{
    FeedOutcome, Opcode, ServerIdentity, ServerLimits, WireResponseHeader, WireSession,
};
use api::{RangeResponse, Reject, status, tree_entry_bytes};
use handler::{Calls, Handler};
use in_flight::Kind;
use net::http1::REQUEST_MS_MAX;
use selection::Selection;
use watch::{Backlog, Backlogged, Watch};

use super::Context;
use super::connection::Client;
use super::grpc::shared_events::SharedEvents;
use super::meter::Meter;
use super::moving::Footprint;
use super::output_buffer::next_output_buffer;
use super::output_meter::Unread;
use crate::call::errors::{OK, error_status};
use crate::call::{
    AuthResponse, Call, CallResponse, Claim, Outcome, PutAck, RangeChunk, WatchBatch,
    WatchDelivery, WatchNotice, WatchNoticeKind,
};
use crate::ids::ConnectionId;
use crate::session::call_record::CallRecord;

/// A larger request needs a reservation.
const UNRESERVED_BYTES_MAX: usize = 64 << 10;
/// While a request is arriving, its client gets a sign of life this often. Its probes wait behind the request.
const RECEIVING_INTERVAL_US: u64 = 250_000;
/// A watch here and in the outbox, and the smallest queue for its backlog.
const WATCH_BYTES: usize = tree_entry_bytes::<(u64, Watch, [u64; 3])>() + size_of::<Backlog>();

/// Clients resume a watch that ends with this code.
const UNREAD: Status = Status::fixed(
    Code::Unavailable,
    "corestone: the watch was not read while memory for responses was low; resume it",
);

/// The state of one binary-protocol connection.
pub(super) struct BinarySession {
    session: WireSession,
    calls: Calls,
    /// Decoding stopped before the end of the input, and resumes when the output drains.
    is_input_paused: bool,
    /// The rest of a large request is not read until it has a reservation.
    pub awaits_memory: bool,
    /// When the current reservation was made.
    reserved_us: u64,
    /// Set while a request is incomplete.
    receiving_due_us: Option<u64>,
}

impl BinarySession {
    pub fn new(client: &Client, context: &Context) -> BinarySession {
        let identity = ServerIdentity {
            cluster_id: context.config.cluster_id,
            member_id: context.config.member_id,
            server_version: context.config.server_version.clone(),
        };
        let limits = ServerLimits {
            request_size_bytes_max: u32::try_from(context.config.clients.max_request_bytes)
                .unwrap_or(u32::MAX),
            txn_ops_max: u32::try_from(context.config.clients.max_txn_ops).unwrap_or(u32::MAX),
            ..ServerLimits::default()
        };
        let selection = Selection::new(client.keyspace.clone(), client.caller.clone(), context);
        let mut session = WireSession::new(identity, limits)
            .with_failover(context.identity)
            .with_streams()
            .with_repeats()
            .with_coordination();
        session.outbox().hold_input(selection.is_waiting());
        let (in_flight, streams, watches, backlogged) = Default::default();
        let calls = Calls { selection, in_flight, streams, watches, backlogged };
        BinarySession {
            session,
            calls,
            is_input_paused: false,
            awaits_memory: false,
            reserved_us: 0,
            receiving_due_us: None,
        }
    }

    pub fn feed(&mut self, connection: ConnectionId, bytes: &[u8], context: &mut Context) {
        let (session, mut handler) = self.handler(connection, context);
        let was_closed = session.is_closed();
        let outcome = session.feed(bytes, &mut handler);
        self.is_input_paused = outcome == FeedOutcome::Paused;
        if outcome != FeedOutcome::Drained || !self.session.has_pending_input() {
            self.receiving_due_us = None;
        } else if self.receiving_due_us.is_none_or(|due_us| due_us <= context.now_us)
            && self.receiving_due_us.replace(context.now_us + RECEIVING_INTERVAL_US).is_some()
        {
            self.session.outbox().note_receiving();
        }
        if outcome == FeedOutcome::Closed && !was_closed {
            let reason = "its input broke a rule or a bound of the binary protocol, which the client's error names";
            context.log.on_ended(connection, reason, context.now_us);
        }
    }

    /// Ends the reservation of a request that `received_bytes` complete, so that a connection with one
    /// large request after another takes turns with those that wait.
    #[inline]
    pub fn release_completed(&self, received_bytes: usize, meter: &mut Meter) {
        if self
            .session
            .incomplete_frame_bytes()
            .is_some_and(|(_, missing)| missing <= received_bytes)
        {
            meter.input.resize(0);
        }
    }

    /// Reserves memory for a large request that is arriving. Returns the memory that has no reservation.
    #[inline]
    pub fn reserve(&mut self, meter: &mut Meter, context: &Context) -> usize {
        if !meter.is_proven()
            && let Ok(target) = self.calls.selection.target(0)
        {
            meter.on_named(target.route.group(), &context.memory);
        }
        let frame_bytes = self.session.incomplete_frame_bytes().map_or(0, |(size, _)| size);
        let wanted_bytes =
            if UNRESERVED_BYTES_MAX < frame_bytes { frame_bytes + UNRESERVED_BYTES_MAX } else { 0 };
        if meter.input.size_bytes() == 0 {
            self.reserved_us = context.now_us;
        }
        self.awaits_memory = !meter.input.try_resize(wanted_bytes);
        let reserved_bytes = meter.input.size_bytes();
        let suitable = reserved_bytes..=reserved_bytes + 4 * UNRESERVED_BYTES_MAX;
        if !self.is_input_paused && !suitable.contains(&self.session.input_capacity_bytes()) {
            self.session.set_input_capacity(reserved_bytes);
        }
        if meter.state.budget().is_low() {
            self.tick();
        }
        let Calls { selection, in_flight, streams, watches, .. } = &self.calls;
        size_of::<BinarySession>()
            + self.session.input_capacity_bytes().saturating_sub(reserved_bytes)
            + selection.heap_bytes()
            + in_flight.heap_bytes()
            + streams.heap_bytes()
            + watches.len() * WATCH_BYTES
    }

    /// Whether a request has held its reservation for too long, while others may need it.
    pub fn is_overdue(&self, meter: &Meter, now_us: u64) -> bool {
        let size_bytes = meter.input.size_bytes();
        0 < size_bytes
            && self.reserved_us + 1_000 * REQUEST_MS_MAX <= now_us
            && meter.input.budget().is_low()
    }

    /// Splits the session into the protocol state and the handler for its requests.
    fn handler<'a>(
        &'a mut self,
        connection: ConnectionId,
        context: &'a mut Context,
    ) -> (&'a mut WireSession, Handler<'a>) {
        (&mut self.session, Handler { connection, calls: &mut self.calls, context })
    }

    /// Takes the bytes to send, then resumes what has waited for output capacity.
    pub fn take_output(&mut self, connection: ConnectionId, context: &mut Context) -> Vec<u8> {
        let outbox = self.session.outbox();
        let bytes = match outbox.output() {
            _ if !outbox.has_output() => Vec::new(),
            output => {
                let next_buffer = next_output_buffer(output);
                outbox.take_output(next_buffer)
            }
        };
        if !self.calls.backlogged.congested.is_empty() {
            self.drain_backlogged(connection, context);
        }
        if self.is_input_paused && !self.session.congested() {
            self.feed(connection, &[], context);
        }
        self.calls.streams.resume(connection, context);
        bytes
    }

    #[inline(never)]
    fn drain_backlogged(&mut self, connection: ConnectionId, context: &mut Context) {
        let backlogged: Vec<_> = self.calls.backlogged.congested.iter().copied().collect();
        for id in backlogged {
            let (session, mut handler) = self.handler(connection, context);
            handler.drain(id, session.outbox());
        }
    }

    /// The bytes of responses and events that wait here for the client.
    pub fn held_bytes(&self) -> usize {
        let Backlogged { congested, unread } = &self.calls.backlogged;
        let backlogged = congested.iter().chain(unread).filter_map(|id| self.calls.watches.get(id));
        self.session.unsent_bytes() + backlogged.map(Watch::backlog_bytes).sum::<usize>()
    }

    /// The watches whose events wait for their client's credit.
    pub fn unread_watches(&self) -> Vec<Unread> {
        let measure = |&id| {
            let watch = self.calls.watches.get(&id)?;
            let (held_bytes, read_bytes) = (watch.backlog_bytes(), watch.drained_bytes);
            Some(Unread { id, held_bytes, read_bytes, is_read: false })
        };
        self.calls.backlogged.unread.iter().filter_map(measure).collect()
    }

    pub fn end_unread(
        &mut self,
        unread: &[Unread],
        connection: ConnectionId,
        context: &mut Context,
    ) {
        for &Unread { id, .. } in unread {
            let Some(watch) = self.calls.watches.remove(&id) else { continue };
            self.calls.backlogged.remove(id);
            self.session.outbox().error(id, &UNREAD);
            watch.end((connection, id), context);
        }
    }

    /// The memory of the connection's own buffers for output.
    pub fn output_capacity_bytes(&self) -> usize {
        self.session.output_capacity_bytes()
    }

    /// Whether other messages pass between the frames of a long response.
    pub fn interleaves(&self) -> bool {
        self.session.has_failover()
    }

    pub fn wants_input(&self) -> bool {
        !self.is_input_paused && !self.session.congested() && !self.awaits_memory
    }

    /// Whether the hello exchange is complete.
    pub fn is_open(&self) -> bool {
        self.session.is_open()
    }

    pub fn is_finished(&self) -> bool {
        self.session.is_closed()
    }

    pub fn drain(&mut self) {
        self.session.outbox().go_away(&status::STOPPED);
    }

    pub fn tick(&mut self) {
        self.calls.in_flight.shrink();
        if !self.session.has_pending_input() {
            self.session.set_input_capacity(0);
        }
    }

    /// Whether ticks would change nothing.
    pub fn may_rest(&self, meter: &Meter) -> bool {
        self.is_open() && !self.calls.selection.is_waiting() && meter.input.size_bytes() == 0
    }

    pub fn has_watch(&self, id: u64) -> bool {
        self.calls.watches.contains_key(&id)
    }

    /// Ends what a dropped keyspace leaves behind, and resumes input that waited for a keyspace.
    pub fn review_keyspace(&mut self, connection: ConnectionId, context: &mut Context) {
        let was_waiting = self.calls.selection.is_waiting();
        let (session, mut handler) = self.handler(connection, context);
        handler.review(session.outbox());
        if was_waiting && !self.session.congested() {
            self.feed(connection, &[], context);
        }
    }

    /// What the connection counts for on its core.
    pub fn footprint(&self) -> Footprint {
        Footprint { watch_streams: self.calls.watches.len() as u64 }
    }

    /// The connection has moved to another core, where it has a new ID.
    pub fn on_moved(&mut self, connection: ConnectionId) {
        self.calls.in_flight.on_moved(connection);
    }

    /// Ends up to `count_max` watches of a connection that has closed, and returns their number.
    pub fn close_watches(
        &mut self,
        count_max: usize,
        connection: ConnectionId,
        context: &mut Context,
    ) -> usize {
        let count = count_max.min(self.calls.watches.len());
        for (id, watch) in std::iter::from_fn(|| self.calls.watches.pop_first()).take(count) {
            watch.end((connection, id), context);
        }
        count
    }

    pub fn on_closed(&mut self, connection: ConnectionId, context: &mut Context) {
        self.close_watches(usize::MAX, connection, context);
        let Calls { selection, in_flight, .. } = &mut self.calls;
        let mut busy_shards = BTreeSet::new();
        for (_, pending) in in_flight.take_all() {
            let target = selection.in_use(pending.shard);
            if let Kind::Logged(record) = &pending.kind {
                context.log_call(record, &target.caller, &status::CANCELED);
            }
            if busy_shards.insert(pending.shard) {
                context.send(target.route, (connection, 0), Call::AbandonAll);
            }
        }
    }

    pub fn on_put(&mut self, response: &PutAck, context: &mut Context) {
        let PutAck { origin, raft_term, revision } = *response;
        let (session, Calls { selection, in_flight, .. }) = (&mut self.session, &mut self.calls);
        in_flight.end(origin.stream, |pending| {
            let unsent_bytes = session.unsent_bytes();
            let header = WireResponseHeader { revision, raft_term };
            session.outbox().respond_to_put(origin.stream, header);
            if let Kind::Logged(record) = &mut pending.kind {
                record.response_bytes = session.unsent_bytes() - unsent_bytes;
                context.log_call(record, &selection.in_use(pending.shard).caller, &OK);
            }
        });
    }

    /// The record of a request that is in progress.
    pub fn record(&mut self, stream: u64) -> Option<&mut CallRecord> {
        self.calls.in_flight.record(stream)
    }

    /// Moves a chunk out of `response`, and sends it unless its stream has ended.
    #[inline(never)]
    fn on_chunk(&mut self, response: &mut CallResponse) {
        let (id, outcome) =
            (response.origin.stream, std::mem::replace(&mut response.outcome, Outcome::Done));
        let (Outcome::RangeChunk(chunk), Some(record)) = (outcome, self.calls.in_flight.record(id))
        else {
            return;
        };
        let RangeChunk { revision, kvs, cursor } = *chunk;
        record.response_bytes += kvs.size_bytes();
        self.calls.streams.on_chunk(id, kvs.size_bytes(), cursor);
        let range = &mut RangeResponse { revision, kvs, more: true, count: 0 };
        self.session.outbox().send_range((Opcode::RangeChunk, id), response.raft_term, range);
    }

    pub fn on_response(&mut self, response: &mut CallResponse, context: &mut Context) {
        if let Outcome::RangeChunk(_) = response.outcome {
            return self.on_chunk(response);
        }
        self.calls.streams.end(response.origin.stream);
        let (session, Calls { selection, in_flight, .. }) = (&mut self.session, &mut self.calls);
        in_flight.end(response.origin.stream, |pending| {
            match &response.outcome {
                Outcome::Auth(AuthResponse::LoggedIn { login, .. }) => {
                    selection.set_caller(pending.shard, Claim::LoggedIn(Arc::clone(login)));
                }
                // The client tried to log in. If authentication is enabled later, it must not act as
                // its certificate's user.
                Outcome::Refused(Reject::AuthNotEnabled) => {
                    selection.set_caller(pending.shard, Claim::Anonymous);
                }
                _ => {}
            }
            let unsent_bytes = session.unsent_bytes();
            response::send(response, &pending.kind, session.outbox(), context);
            if let Kind::Logged(record) = &mut pending.kind {
                record.on_outcome(&response.outcome);
                record.response_bytes += session.unsent_bytes() - unsent_bytes;
                let status = error_status(&response.outcome).unwrap_or(OK);
                context.log_call(record, &selection.in_use(pending.shard).caller, &status);
            }
        });
    }

    pub fn on_events(
        &mut self,
        batch: &WatchBatch,
        deliveries: &[WatchDelivery],
        shared: &mut SharedEvents,
        context: &mut Context,
    ) {
        let outbox = self.session.outbox();
        for delivery in deliveries {
            let (id, credit_bytes) = (delivery.origin.stream, delivery.size_bytes);
            let Some(watch) = self.calls.watches.get_mut(&id) else { continue };
            let (origin, message) =
                ((delivery.origin.connection, id), shared.binary(batch, delivery));
            if watch.backlog.is_empty() && watch::try_send(outbox, id, message) {
                watch.on_sent(origin, credit_bytes, context);
                continue;
            }
            let _charge = context.memory.responses(delivery.origin.group).charge(credit_bytes);
            watch.enqueue(Backlog::Events { message: Arc::clone(message), credit_bytes, _charge });
            self.calls.backlogged.insert(id, outbox);
        }
    }

    pub fn on_notice(&mut self, notice: &WatchNotice, context: &mut Context) {
        if notice.kind.is_only_for_grpc() {
            return;
        }
        let id = notice.origin.stream;
        let connection = notice.origin.connection;
        let Some(watch) = self.calls.watches.get_mut(&id) else { return };
        if matches!(notice.kind, WatchNoticeKind::Canceled | WatchNoticeKind::CanceledCompacted) {
            // A client grants no credit to a watch that it has canceled.
            watch.backlog.clear();
        }
        if let Some(item) = Backlog::from_notice(notice) {
            watch.enqueue(item);
        } else {
            let header =
                WireResponseHeader { revision: notice.revision, raft_term: notice.raft_term };
            self.session.outbox().watch_created(id, header);
            watch.is_created = true;
        }
        let (session, mut handler) = self.handler(connection, context);
        handler.drain(id, session.outbox());
    }
}
