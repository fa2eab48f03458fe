//! The state of one gRPC stream, and the operations on it, such as sending a response and ending
//! the stream.
//!
//! For flow control, a watch stream reports to the replica how many bytes of events it has sent.
//! This *credit* allows the replica to deliver more events.
//!
//! Invariants:
//! - Every gRPC status that is sent is also counted in the metrics of the stream's method.

use api::keyspace::GroupKey;
use api::status;
use api::status::Status;
use net::etcd::method::{Kind, Method};
use net::grpc::Metadata;
use net::http2::{StreamId, StreamMap, Transmit};

use super::large_response::LargeResponse;
use crate::call::errors::{BEHIND, OK};
use crate::call::{
    Call, Claim, Positions, ProgressRequest, RangeCursor, WatchBatch, WatchDelivery,
};
use crate::cross_core::Standing;
use crate::ids::ConnectionId;
use crate::metrics::Scalar;
use crate::session::Context;
use crate::session::call_record::{Api, CallRecord};
use crate::session::concurrency::{Recipe, RecipeOutput};
use crate::session::route::Route;
use crate::session::waiting::Destination;

/// The active gRPC streams. The map has no defined order, so iterate with [`ids_where`].
pub(super) type Streams = StreamMap<Stream>;

/// The IDs of the streams that match `is_wanted`, in ascending order.
pub(super) fn ids_where(streams: &Streams, is_wanted: impl Fn(&Stream) -> bool) -> Vec<u32> {
    let wanted = streams.iter().filter(|(_, stream)| is_wanted(stream));
    let mut ids: Vec<u32> = wanted.map(|(id, _)| id).collect();
    ids.sort_unstable();
    ids
}

/// The state of one active RPC.
pub(super) struct Stream {
    pub method: Method,
    pub destination: Destination,
    /// The caller's credentials.
    pub claim: Claim,
    pub record: CallRecord,
    /// The caller's deadline.
    deadline_us: Option<u64>,
    /// Whether the client set etcd's "require leader" metadata.
    requires_leader: bool,
    /// The number of request messages that have not had a response.
    pub pending_responses: u32,
    pub is_half_closed: bool,
    /// The member was behind, and has asked for the positions of the watches.
    pub is_dismissed: bool,
    /// Bytes of events sent for which no credit has been returned yet.
    pub uncredited_bytes: usize,
    /// The number of watches that were requested and have not ended.
    pub watches: u32,
    /// The unsent part of a large response.
    pub large_response: Option<Box<LargeResponse>>,
    /// The next piece of a backup is to be requested once the stream is writable.
    pub needs_backup_piece: bool,
    /// Where a `RangeStream` continues once the stream is writable.
    pub range_cursor: Option<Box<RangeCursor>>,
    /// The state of a Lock or Election RPC.
    pub recipe: Option<Box<Recipe>>,
}

impl Stream {
    #[inline]
    pub fn new(
        connection: ConnectionId,
        method: Method,
        destination: Destination,
        claim: Claim,
        metadata: &Metadata<'_>,
        now_us: u64,
    ) -> Stream {
        Stream {
            method,
            destination,
            claim,
            record: CallRecord::new(Api::Grpc, connection, method, now_us),
            deadline_us: metadata.timeout_us.map(|timeout_us| now_us.saturating_add(timeout_us)),
            requires_leader: metadata.has_leader,
            pending_responses: 0,
            is_half_closed: false,
            is_dismissed: false,
            uncredited_bytes: 0,
            watches: 0,
            large_response: None,
            needs_backup_piece: false,
            range_cursor: None,
            recipe: None,
        }
    }

    /// The route of a stream that has made a call.
    pub fn route(&self) -> Route {
        self.destination.route().expect("a stream makes no call before it has a route")
    }

    /// The memory for responses that the stream holds until its client reads on.
    pub fn held_bytes(&self) -> usize {
        self.large_response.as_ref().map_or(0, |large| large.held_bytes())
            + self.range_cursor.as_ref().map_or(0, |cursor| cursor.charge.size_bytes())
    }

    /// Whether the caller's deadline has passed.
    pub fn is_late(&self, now_us: u64) -> bool {
        self.large_response.is_none() && self.deadline_us.is_some_and(|at_us| at_us <= now_us)
    }

    /// Whether no tick before `until_us` can end the stream, if its group `allows` it to stay.
    pub fn may_rest(&self, until_us: u64, allows: impl FnOnce(GroupKey) -> bool) -> bool {
        let Some(route) = self.destination.route() else { return false };
        !self.is_late(until_us)
            && !self.is_dismissed
            && (!self.requires_leader || allows(route.group()))
    }

    /// The status that ends a stream which requires a leader, if the member no longer follows one. A unary
    /// call is checked only at its start, because its write may be in the log by now.
    pub fn dismissal(&self, context: &Context) -> Option<Status> {
        if context.withdraws_from(self.method) && self.large_response.is_none() {
            return Some(status::STOPPED);
        }
        if !self.requires_leader
            || self.large_response.is_some()
            || self.method.kind() == Kind::Unary
        {
            return None;
        }
        let standing = self
            .destination
            .route()
            .map(|route| context.memory.shared.flags(route.group()).standing());
        if context.is_leader_lost() || standing == Some(Standing::Leaderless) {
            return Some(status::NO_LEADER);
        }
        let needs_events = matches!(self.method, Method::Watch | Method::Observe);
        let is_behind = self.is_dismissed || standing == Some(Standing::Behind);
        (needs_events && is_behind).then_some(BEHIND)
    }

    pub fn request_positions(
        &self,
        connection: ConnectionId,
        id: u32,
        which: Positions,
        context: &mut Context,
    ) {
        if let Some(route) = self.destination.route() {
            context.send(
                route,
                (connection, id.into()),
                Call::WatchProgress(ProgressRequest::Positions(which)),
            );
        }
    }

    /// Whether this is a watch stream with no watches left whose client has half-closed, so that
    /// nothing more can be sent on it. etcd keeps such a stream open forever.
    pub fn is_exhausted_watch(&self) -> bool {
        self.method == Method::Watch && self.is_half_closed && self.watches == 0
    }
}

pub(super) fn is_keep_alive(stream: &Stream) -> bool {
    stream.method == Method::LeaseKeepAlive
}

/// Ends an RPC with a status and records its metrics.
pub(super) fn finish(
    transmit: &mut Transmit,
    id: u32,
    stream: &Stream,
    status: &Status,
    context: &mut Context,
) {
    context.on_call_ended(&stream.record, &stream.claim, status);
    // etcd's Go client logs in for each watch stream, and gives the watch up on any of etcd's texts.
    if stream.method == Method::Authenticate
        && status.code == status::Code::Unavailable
        && let Some(cause) = status.message.strip_prefix("etcdserver: ")
    {
        return transmit.finish(
            StreamId(id),
            status.code,
            &format!("corestone: try the login again: {cause}"),
        );
    }
    transmit.finish(StreamId(id), status.code, &status.message);
}

/// Sends an RPC's only or last message, ends the RPC and records its metrics.
pub(super) fn respond(
    transmit: &mut Transmit,
    id: u32,
    stream: &mut Stream,
    context: &mut Context,
    encode: impl FnOnce(&mut Vec<u8>, &Context),
) {
    context.metrics.grpc_sent(stream.method.id() as usize - 1);
    transmit.send_unary(StreamId(id), |out| {
        let begin = out.len();
        encode(out, context);
        stream.record.response_bytes += out.len() - begin;
    });
    context.on_call_ended(&stream.record, &stream.claim, &OK);
}

pub(super) fn credit(
    connection: ConnectionId,
    id: u32,
    stream: &mut Stream,
    context: &mut Context,
) {
    let size_bytes = std::mem::take(&mut stream.uncredited_bytes);
    if 0 < size_bytes {
        context.send(stream.route(), (connection, u64::from(id)), Call::WatchCredit { size_bytes });
    }
}

/// Sends a recipe's output, and ends the stream if the recipe is finished.
pub(super) fn send_recipe_output(
    transmit: &mut Transmit,
    streams: &mut Streams,
    id: u32,
    output: RecipeOutput,
    context: &mut Context,
) {
    let (message, status) = match output {
        RecipeOutput::Pending => return,
        RecipeOutput::Message(message) => (Some(message), None),
        RecipeOutput::Last(message) => (Some(message), Some(OK)),
        RecipeOutput::Failure(status) => (None, Some(status)),
    };
    let stream = streams.get_mut(id).expect("a recipe has its stream");
    if let Some(message) = message {
        stream.record.response_bytes = message.len();
        context.metrics.grpc_sent(stream.method.id() as usize - 1);
        transmit.send(StreamId(id), |out| out.extend_from_slice(&message));
    }
    if let Some(status) = status {
        if let Some(recipe) = &stream.recipe {
            recipe.end(status != OK, context);
        }
        finish(transmit, id, stream, &status, context);
        streams.forget(id);
    }
}

/// Passes events to a recipe, which may finish before the last one.
pub(super) fn feed_recipe(
    transmit: &mut Transmit,
    streams: &mut Streams,
    id: u32,
    batch: &WatchBatch,
    delivery: &WatchDelivery,
    context: &mut Context,
) {
    for event in delivery.events(batch) {
        let stream = streams.get_mut(id);
        let Some(recipe) = stream.and_then(|stream| stream.recipe.as_mut()) else { return };
        let output = recipe.on_event(delivery.watch_id, &event, batch.header_revision, context);
        send_recipe_output(transmit, streams, id, output, context);
    }
}

/// Drops a stream that has outlived its reset, because its connection has closed.
pub(super) fn abandon(
    streams: &mut Streams,
    connection: ConnectionId,
    id: u32,
    context: &mut Context,
) {
    if let Some(stream) = streams.remove(id) {
        end_at_replica(connection, id, &stream, context);
        context.log_call(&stream.record, &stream.claim, &status::CANCELED);
    }
}

/// Makes the replica release what it holds for a stream that has ended.
pub(super) fn end_at_replica(
    connection: ConnectionId,
    id: u32,
    stream: &Stream,
    context: &mut Context,
) {
    if let Some(recipe) = &stream.recipe {
        return recipe.end(true, context);
    }
    if stream.method == Method::Watch {
        context.metrics.subtract(Scalar::WatchStreams, 1);
    }
    if let Some((route, call)) =
        stream.destination.route().zip(Call::releasing(stream.method.properties().held))
    {
        context.send(route, (connection, u64::from(id)), call);
    }
}
