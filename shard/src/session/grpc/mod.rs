//! Serves gRPC on one HTTP/2 client connection. It passes requests to the replica (this member's
//! Raft node and store), and sends the responses and watch events back on their streams.
//!
//! Invariants:
//! - A unary stream gets exactly one response.
//! - On a lease keep-alive stream, responses for unexpired leases are in request order. A response
//!   for an expired lease may come later, because it waits for the attempt to revoke that lease.
//! - Each watch stream has a *credit*: the bytes of events that the replica may still send to it.
//!   The credit is renewed only while the stream's unsent output is below a size limit.
//! - When a stream ends, the replica is notified if it holds state for that stream, such as
//!   watches.

pub(crate) mod auth;
pub(crate) mod backup;
mod handler;
pub(crate) mod large_response;
mod range_stream;
pub(crate) mod request;
pub(crate) mod response;
pub(crate) mod shared_events;
mod stream;
mod unread;

use api::keyspace::GroupKey;
use api::status;
use api::status::Status;
use handler::Handler;
use net::etcd::encode::encode_header_only;
use net::etcd::method::Method;
use net::http2::{Application, Connection, Limits, StreamId};
use shared_events::SharedEvents;
use stream::{
    Stream, Streams, abandon, credit, end_at_replica, feed_recipe, finish, ids_where,
    is_keep_alive, respond, send_recipe_output,
};

use super::Context;
use super::connection::Client;
use super::http::http2_streams::PlainStreams;
use super::meter::Meter;
use super::moving::Footprint;
use super::output_buffer::next_output_buffer;
use crate::call::errors::{BEHIND, DEADLINE_EXCEEDED, OK, all_revoked};
use crate::call::{
    CallResponse, Origin, Positions, PutAck, WatchBatch, WatchDelivery, WatchNotice,
    WatchNoticeKind,
};
use crate::ids::ConnectionId;
use crate::limits::CREDIT_PORTION_BYTES;
use crate::session::call_record::CallRecord;

/// The message size limit is the request size limit plus this, as in etcd.
pub(super) const MESSAGE_SLACK_BYTES: usize = 512 << 10;

/// The state of one HTTP/2 connection.
pub(super) struct GrpcSession {
    connection: Connection,
    client: Client,
    streams: Streams,
    plain: PlainStreams,
}

impl GrpcSession {
    pub fn new(client: Client, context: &Context) -> GrpcSession {
        let configured = &context.config.clients.http2;
        // etcd serves TLS through Go's HTTP server, which has no rule for pings.
        let ping_ms_min = if client.is_tls { 0 } else { configured.client_ping_interval_ms_min };
        let limits = Limits {
            message_size_bytes_max: context.config.clients.max_request_bytes + MESSAGE_SLACK_BYTES,
            client_ping_interval_ms_min: ping_ms_min,
            ..configured.clone()
        };
        let connection = Connection::new(limits);
        let (streams, plain) = (Streams::default(), PlainStreams::default());
        GrpcSession { connection, client, streams, plain }
    }

    /// Processes received bytes. Returns how many at the end are left for the next step.
    pub fn feed(
        &mut self,
        connection: ConnectionId,
        bytes: &[u8],
        meter: &mut Meter,
        context: &mut Context,
    ) -> usize {
        let GrpcSession { connection: http2, client, streams, plain } = self;
        http2.set_time(context.now_us / 1_000);
        http2.transmit().set_memory_low(meter.output.budget().is_low());
        http2.feed(bytes, &mut Handler { connection, client, streams, plain, meter, context })
    }

    /// Takes the bytes to send, which lets the connection produce more.
    pub fn take_output(
        &mut self,
        connection: ConnectionId,
        meter: &mut Meter,
        context: &mut Context,
    ) -> Vec<u8> {
        let output = self.connection.output();
        if output.is_empty() {
            return Vec::new();
        }
        let next_buffer = next_output_buffer(output);
        let bytes = std::mem::replace(output, next_buffer);
        let GrpcSession { connection: http2, client, streams, plain } = self;
        http2.transmit().set_memory_low(meter.output.budget().is_low());
        http2.flushed(&mut Handler { connection, client, streams, plain, meter, context });
        bytes
    }

    pub fn tick(&mut self, connection: ConnectionId, meter: &mut Meter, context: &mut Context) {
        let now_ms = context.now_us / 1_000;
        let GrpcSession { connection: http2, client, streams, plain } = self;
        http2.tick(now_ms, &mut Handler { connection, client, streams, plain, meter, context });
        if meter.state.budget().is_low()
            && self.streams.iter().next().is_none()
            && self.connection.free_idle_slots()
        {
            self.streams = Streams::default();
        }
        self.plain.tick(self.connection.transmit(), context);
    }

    /// Ends up to `count_max` streams that are late or have lost their leader. Returns whether that was
    /// all of them.
    pub fn end_due_streams(
        &mut self,
        count_max: usize,
        connection: ConnectionId,
        context: &mut Context,
    ) -> bool {
        let (mut ending, mut behind) = (Vec::new(), Vec::new());
        for (id, stream) in self.streams.iter() {
            let is_late = stream.is_late(context.now_us);
            match is_late.then_some(DEADLINE_EXCEEDED).or_else(|| stream.dismissal(context)) {
                Some(status) if status == BEHIND && 0 < stream.watches && !stream.is_dismissed => {
                    behind.push(id);
                }
                Some(status) => ending.push((id, status)),
                None => {}
            }
            if count_max < ending.len() {
                break;
            }
        }
        for (id, status) in ending.iter().take(count_max) {
            self.end_stream(connection, *id, status, context);
        }
        if count_max < ending.len() {
            return false;
        }
        // The replica responds before the next tick. After any other status, no client resumes.
        for id in behind {
            let stream = self.streams.get_mut(id).expect("the key was listed above");
            stream.is_dismissed = true;
            stream.request_positions(connection, id, Positions::All, context);
        }
        true
    }

    /// Returns whether the ticks before `until_us` may be left out. The group of each stream that
    /// requires a leader must allow that too.
    pub fn try_rest(&mut self, until_us: u64, mut allows: impl FnMut(GroupKey) -> bool) -> bool {
        self.streams.iter().all(|(_, stream)| stream.may_rest(until_us, &mut allows))
            && self.plain.may_rest(until_us)
            && self.connection.try_rest(until_us / 1_000)
    }

    pub fn stream_count(&self) -> usize {
        self.streams.count() + self.plain.count()
    }

    /// Whether the connection has requests that are not gRPC.
    #[inline]
    pub fn has_plain_streams(&self) -> bool {
        0 < self.plain.count()
    }

    /// Whether a stream may get events.
    pub fn may_watch(&self, id: u32) -> bool {
        self.streams.get(id).map_or_else(
            || self.plain.may_watch(id),
            |stream| stream.method == Method::Watch || stream.recipe.is_some(),
        )
    }

    /// Ends the requests whose keyspace is gone or has not appeared in time, and continues those
    /// whose keyspace has appeared. A large response is complete already, and is still sent.
    pub fn review_keyspaces(
        &mut self,
        connection: ConnectionId,
        meter: &mut Meter,
        context: &mut Context,
    ) {
        let GrpcSession { connection: http2, client, streams, plain } = self;
        plain.review_keyspaces(http2.transmit(), context);
        let is_due =
            |it: &Stream| it.large_response.is_none() && it.destination.needs_review(context);
        let ids = ids_where(streams, is_due);
        let mut handler = Handler { connection, client, streams, plain, meter, context };
        ids.into_iter().for_each(|id| handler.review(http2.transmit(), StreamId(id)));
    }

    /// What the session counts for on its core, or `None` if it cannot leave the core now.
    pub fn footprint(&self) -> Option<Footprint> {
        let watch_streams =
            self.streams.iter().filter(|(_, it)| it.method == Method::Watch).count() as u64;
        self.plain.is_movable().then_some(Footprint { watch_streams })
    }

    /// The connection has moved to another core, where it has a new ID.
    pub fn on_moved(&mut self, connection: ConnectionId) {
        self.plain.on_moved(connection);
        for id in ids_where(&self.streams, |_| true) {
            let stream = self.streams.get_mut(id).expect("the key was listed above");
            stream.record.connection = connection;
            stream.recipe.iter_mut().for_each(|recipe| recipe.on_moved(connection));
        }
    }

    /// Reports the enlarged window to `meter`, and returns the memory that has no reservation.
    #[inline]
    pub fn unreserved_bytes(&self, meter: &mut Meter) -> usize {
        meter.window.resize(self.connection.window_reserved_bytes());
        size_of::<GrpcSession>() + self.streams.spare_bytes() + self.connection.unreserved_bytes()
    }

    #[inline]
    pub fn awaits_memory(&self) -> bool {
        self.connection.awaits_grant()
    }

    /// Tries again to reserve memory for the large messages that wait.
    pub fn reserve(&mut self, connection: ConnectionId, meter: &mut Meter, context: &mut Context) {
        let GrpcSession { connection: http2, client, streams, plain } = self;
        http2.request_grants(&mut Handler { connection, client, streams, plain, meter, context });
    }

    /// Ends a stream from the server's side.
    fn end_stream(
        &mut self,
        connection: ConnectionId,
        id: u32,
        status: &Status,
        context: &mut Context,
    ) {
        let Some(stream) = self.streams.remove(id) else { return };
        end_at_replica(connection, id, &stream, context);
        finish(self.connection.transmit(), id, &stream, status, context);
    }

    /// Records that the client has read some output.
    pub fn on_transmitted(&mut self, context: &Context) {
        self.connection.set_time(context.now_us / 1_000);
        self.connection.on_transmitted();
    }

    /// The bytes of responses that wait here for the client.
    pub fn held_bytes(&self) -> usize {
        self.connection.unsent_bytes()
            + self.streams.iter().map(|(_, stream)| stream.held_bytes()).sum::<usize>()
    }

    /// The memory of the connection's own buffers for output.
    pub fn output_capacity_bytes(&self) -> usize {
        self.connection.output_capacity_bytes()
    }

    pub fn wants_input(&self) -> bool {
        self.connection.wants_input()
    }

    pub fn is_finished(&self) -> bool {
        self.connection.is_finished() || self.connection.is_aborted()
    }

    pub fn drain(&mut self) {
        self.connection.drain();
    }

    /// Lets the watches learn where to resume, some time before [`GrpcSession::end_streams`].
    pub fn request_positions(&self, connection: ConnectionId, context: &mut Context) {
        for id in ids_where(&self.streams, |stream| 0 < stream.watches) {
            let stream = self.streams.get(id).expect("the key was listed above");
            stream.request_positions(connection, id, Positions::Needed, context);
        }
    }

    /// Ends all active streams with the status for a stopping member.
    pub fn end_streams(&mut self, context: &mut Context) {
        self.plain.end_all(self.connection.transmit(), context);
        let mut streams = std::mem::take(&mut self.streams);
        // A status cannot be sent in the middle of a message, so large responses end with the
        // connection.
        for id in ids_where(&streams, |stream| stream.large_response.is_none()) {
            let stream = streams.remove(id).expect("the key was listed above");
            // No cancellation is sent for watches, because a client would not resume them on
            // another member.
            finish(self.connection.transmit(), id, &stream, &status::STOPPED, context);
        }
    }

    /// Ends `count` streams of a connection that has closed, if it has more. Returns their number.
    pub fn close_streams(
        &mut self,
        count: usize,
        connection: ConnectionId,
        meter: &mut Meter,
        context: &mut Context,
    ) -> usize {
        if self.stream_count() <= count {
            return 0;
        }
        let GrpcSession { client, streams, plain, .. } = self;
        let ids = streams.iter().map(|(id, _)| id).chain(plain.ids()).take(count);
        for id in ids.collect::<Vec<_>>() {
            Handler { connection, client, streams, plain, meter, context }.aborted(StreamId(id), 0);
            abandon(streams, connection, id, context);
        }
        count
    }

    pub fn on_closed(
        &mut self,
        connection: ConnectionId,
        meter: &mut Meter,
        context: &mut Context,
    ) {
        let GrpcSession { connection: http2, client, streams, plain } = self;
        http2.closed(&mut Handler { connection, client, streams, plain, meter, context });
        plain.forget_all(context);
        for id in ids_where(streams, |_| true) {
            abandon(streams, connection, id, context);
        }
    }

    /// The record of a request that is in progress.
    pub fn record(&mut self, stream: u64) -> Option<&mut CallRecord> {
        self.streams.get_mut(stream as u32).map(|stream| &mut stream.record)
    }

    /// The fast path for a put's response. If another RPC made the put, the general path is used.
    pub fn on_put(&mut self, response: &PutAck, context: &mut Context) {
        let id = response.origin.stream as u32;
        match self.streams.get_mut(id) {
            Some(stream) if stream.method == Method::Put => {
                let header = context.responder(response.raft_term).at(response.revision);
                let encode = |out: &mut Vec<u8>, _: &Context| {
                    encode_header_only(out, Some(&header));
                };
                respond(self.connection.transmit(), id, stream, context, encode);
                self.streams.forget(id);
            }
            _ => self.on_response(&mut CallResponse::from(*response), context),
        }
    }

    #[inline(never)]
    pub fn on_response(&mut self, response: &mut CallResponse, context: &mut Context) {
        let id = response.origin.stream as u32;
        let transmit = self.connection.transmit();
        let Some(stream) = self.streams.get_mut(id) else {
            return self.plain.on_response(transmit, response, context);
        };
        if let Some(recipe) = &mut stream.recipe {
            let output = recipe.on_response(&response.outcome, context);
            return send_recipe_output(transmit, &mut self.streams, id, output, context);
        }
        let mut is_over = response::send(transmit, id, stream, response, context);
        if !is_over
            && stream.is_half_closed
            && stream.pending_responses == 0
            && is_keep_alive(stream)
        {
            finish(transmit, id, stream, &OK, context);
            is_over = true;
        }
        if is_over {
            self.streams.forget(id);
        }
    }

    /// Sends deliveries of `batch` that are all for one stream.
    pub fn on_events(
        &mut self,
        batch: &WatchBatch,
        deliveries: &[WatchDelivery],
        shared: &mut SharedEvents,
        context: &mut Context,
    ) {
        let Origin { connection, stream: id, .. } = deliveries[0].origin;
        let (id, transmit) = (id as u32, self.connection.transmit());
        match self.streams.get(id).map(|stream| stream.recipe.is_some()) {
            None => {
                for delivery in deliveries {
                    self.plain.on_events(transmit, id, (batch, delivery), shared, context);
                }
            }
            Some(false) => {
                for delivery in deliveries {
                    response::send_events(transmit, id, batch, delivery, shared, context);
                }
            }
            Some(true) => {
                for delivery in deliveries {
                    feed_recipe(transmit, &mut self.streams, id, batch, delivery, context);
                }
            }
        }
        let Some(stream) = self.streams.get_mut(id) else { return };
        stream.uncredited_bytes += deliveries.iter().map(|it| it.size_bytes).sum::<usize>();
        let is_congested = transmit.congested(StreamId(id));
        if !is_congested && CREDIT_PORTION_BYTES <= stream.uncredited_bytes {
            credit(connection, id, stream, context);
        }
    }

    pub fn on_notice(&mut self, notice: &WatchNotice, context: &mut Context) {
        let id = notice.origin.stream as u32;
        let transmit = self.connection.transmit();
        let Some(stream) = self.streams.get_mut(id) else {
            return self.plain.on_notice(transmit, notice, context);
        };
        let Some(recipe) = &mut stream.recipe else {
            if let WatchNoticeKind::AllRevoked(reject) = notice.kind {
                return self.end_stream(
                    notice.origin.connection,
                    id,
                    &all_revoked(reject),
                    context,
                );
            }
            response::send_notice(transmit, id, notice, context);
            let is_end = !matches!(
                notice.kind,
                WatchNoticeKind::Created
                    | WatchNoticeKind::Progress
                    | WatchNoticeKind::Position
                    | WatchNoticeKind::CanceledCompacted
            );
            stream.watches -= u32::from(is_end);
            if stream.is_exhausted_watch() {
                self.end_stream(notice.origin.connection, id, &OK, context);
            }
            return;
        };
        let output = recipe.on_notice(notice.watch_id, notice.kind, context);
        send_recipe_output(transmit, &mut self.streams, id, output, context);
    }

    pub fn on_metrics(&mut self, text: Vec<u8>) {
        self.plain.on_metrics(self.connection.transmit(), text);
    }
}
