//! Serves one HTTP/2 client connection: turns gRPC streams into calls, and sends responses and
//! watch events back on them.
//!
//! Invariants:
//! - A unary stream gets exactly one response.
//! - Responses on a lease keep-alive stream are in request order, except for leases that are
//!   expiring.
//! - Credit for watch events returns to the replica only when the stream is not congested.
//! - The replica is notified when a stream ends for which it holds state.

pub(crate) mod auth;
pub(crate) mod backup;
pub(crate) mod large_response;
pub(crate) mod request;
pub(crate) mod response;
pub(crate) mod shared_events;

use api::status;
use api::status::{Code, Status};
use large_response::LargeResponse;
use net::etcd::encode::{Responder, encode_header_only};
use net::etcd::method::{Kind, Method};
use net::grpc::Metadata;
use net::http2::{
    Application, Connection, HttpRequest, InputPurpose, Limits, StreamId, StreamMap, Transmit, Work,
};
use shared_events::SharedEvents;

use super::Context;
use super::concurrency::{Recipe, RecipeOutput};
use super::context::INPUT_BUDGET_BYTES;
use super::http::CORS_FIELDS;
use super::http::http2_streams::PlainStreams;
use crate::call::{
    Call, CallResponse, Claim, PutAck, WatchBatch, WatchDelivery, WatchNotice, WatchNoticeKind,
};
use crate::input::ConnectionId;
use crate::metrics::Scalar;

/// Watch credit is returned in portions of at least this many bytes.
const CREDIT_PORTION_BYTES: usize = 32 << 10;

/// The state of one HTTP/2 connection.
pub(super) struct GrpcSession {
    connection: Connection,
    /// The connection's credentials, used for calls without a token.
    caller: Claim,
    streams: Streams,
    plain: PlainStreams,
}

/// The active gRPC streams. The map has no defined order, so iterate with [`ids_where`].
type Streams = StreamMap<Stream>;

/// The IDs of the streams that match `is_wanted`, in ascending order.
fn ids_where(streams: &Streams, is_wanted: impl Fn(&Stream) -> bool) -> Vec<u32> {
    let wanted = streams.iter().filter(|(_, stream)| is_wanted(stream));
    let mut ids: Vec<u32> = wanted.map(|(id, _)| id).collect();
    ids.sort_unstable();
    ids
}

/// The state of one active RPC.
pub(super) struct Stream {
    pub method: Method,
    /// The caller's credentials.
    pub claim: Claim,
    begun_us: u64,
    /// The caller's deadline.
    deadline_us: Option<u64>,
    /// Whether the client set etcd's "require leader" metadata.
    requires_leader: bool,
    /// The number of request messages that have not had a response.
    pub pending_responses: u32,
    is_half_closed: bool,
    /// Bytes of events sent for which no credit has been returned yet.
    pub uncredited_bytes: usize,
    /// The number of watches that were requested and have not ended.
    watches: u32,
    /// The unsent part of a large response.
    pub large_response: Option<Box<LargeResponse>>,
    /// The next piece of a backup is to be requested once the stream is writable.
    pub needs_backup_piece: bool,
    /// The state of a Lock or Election RPC.
    recipe: Option<Box<Recipe>>,
    /// The client reset the stream, which is kept until its response arrives.
    is_reset: bool,
}

impl Stream {
    fn new(method: Method, claim: Claim, metadata: &Metadata<'_>, now_us: u64) -> Stream {
        Stream {
            method,
            claim,
            begun_us: now_us,
            deadline_us: metadata.timeout_us.map(|timeout_us| now_us.saturating_add(timeout_us)),
            requires_leader: metadata.has_leader,
            pending_responses: 0,
            is_half_closed: false,
            uncredited_bytes: 0,
            watches: 0,
            large_response: None,
            needs_backup_piece: false,
            recipe: None,
            is_reset: false,
        }
    }
}

impl Stream {
    /// Whether the caller's deadline has passed.
    fn is_late(&self, now_us: u64) -> bool {
        self.large_response.is_none() && self.deadline_us.is_some_and(|at_us| at_us <= now_us)
    }

    /// Whether the RPC ends when the leader is lost. A unary call is checked only at its start,
    /// because its write may be in the log by now.
    fn ends_without_leader(&self) -> bool {
        self.requires_leader && self.large_response.is_none() && self.method.kind() != Kind::Unary
    }

    /// Whether this is a watch stream with no watches left whose client has half-closed, so that
    /// nothing more can be sent on it. etcd keeps such a stream open forever.
    fn is_exhausted_watch(&self) -> bool {
        self.method == Method::Watch && self.is_half_closed && self.watches == 0
    }
}

impl GrpcSession {
    pub fn new(caller: Claim, context: &Context) -> GrpcSession {
        let limits = Limits {
            message_size_bytes_max: context.config.clients.max_request_bytes + MESSAGE_SLACK_BYTES,
            ..context.config.clients.http2.clone()
        };
        let mut connection = Connection::new(limits);
        connection.transmit().set_plain_fields(CORS_FIELDS);
        let (streams, plain) = (Streams::default(), PlainStreams::default());
        GrpcSession { connection, caller, streams, plain }
    }

    /// Processes received bytes. Returns how many at the end are left for the next step.
    pub fn feed(&mut self, connection: ConnectionId, bytes: &[u8], context: &mut Context) -> usize {
        let GrpcSession { connection: http2, caller, streams, plain } = self;
        http2.set_time(context.now_us / 1_000);
        http2.transmit().set_memory_low(context.memory.is_low());
        http2.feed(bytes, &mut Handler { connection, caller, streams, plain, context })
    }

    /// Takes the bytes to send, which lets the connection produce more.
    pub fn take_output(&mut self, connection: ConnectionId, context: &mut Context) -> Vec<u8> {
        let output = self.connection.output();
        if output.is_empty() {
            return Vec::new();
        }
        let next_buffer = super::next_output_buffer(output);
        let bytes = std::mem::replace(output, next_buffer);
        let GrpcSession { connection: http2, caller, streams, plain } = self;
        http2.transmit().set_memory_low(context.memory.is_low());
        http2.flushed(&mut Handler { connection, caller, streams, plain, context });
        bytes
    }

    pub fn tick(&mut self, connection: ConnectionId, context: &mut Context) {
        let now_ms = context.now_us / 1_000;
        let GrpcSession { connection: http2, caller, streams, plain } = self;
        http2.tick(now_ms, &mut Handler { connection, caller, streams, plain, context });
        self.plain.tick(self.connection.transmit(), context);
        for id in ids_where(&self.streams, |stream| stream.is_late(context.now_us)) {
            self.end_stream(connection, id, &DEADLINE_EXCEEDED, context);
        }
        if context.is_leader_lost() {
            for id in ids_where(&self.streams, Stream::ends_without_leader) {
                self.end_stream(connection, id, &status::NO_LEADER, context);
            }
        }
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
        let large_responses =
            self.streams.iter().filter_map(|(_, stream)| stream.large_response.as_ref());
        self.connection.unsent_bytes()
            + large_responses.map(|large| large.size_bytes()).sum::<usize>()
    }

    /// The part of `held_bytes` that is encoded in the connection's own buffers.
    pub fn buffered_bytes(&self) -> usize {
        self.connection.buffered_bytes()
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

    pub fn on_closed(&mut self, connection: ConnectionId, context: &mut Context) {
        let GrpcSession { connection: http2, caller, streams, plain } = self;
        http2.closed(&mut Handler { connection, caller, streams, plain, context });
        plain.forget_all(context);
        for id in ids_where(streams, |_| true) {
            let stream = streams.remove(id).expect("the key was listed above");
            end_at_replica(connection, id, &stream, context);
        }
    }

    /// The fast path for a put's response. If another RPC made the put, the general path is used.
    pub fn on_put(&mut self, response: &PutAck, context: &mut Context) {
        let id = response.origin.stream as u32;
        match self.streams.get(id) {
            Some(stream) if stream.method == Method::Put => {
                let header = responder(context, response.raft_term).at(response.revision);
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

    pub fn on_events(
        &mut self,
        id: u64,
        batch: &WatchBatch,
        delivery: &WatchDelivery,
        shared: &mut SharedEvents,
        context: &mut Context,
    ) {
        let transmit = self.connection.transmit();
        match self.streams.get(id as u32) {
            None => {
                return self.plain.on_events(transmit, id as u32, (batch, delivery), context);
            }
            Some(stream) if stream.recipe.is_none() => {
                response::send_events(transmit, id as u32, batch, delivery, shared, context);
            }
            Some(_) => {
                feed_recipe(transmit, &mut self.streams, id as u32, batch, delivery, context)
            }
        }
        let Some(stream) = self.streams.get_mut(id as u32) else { return };
        stream.uncredited_bytes += delivery.size_bytes;
        let is_congested = transmit.congested(StreamId(id as u32));
        if !is_congested && CREDIT_PORTION_BYTES <= stream.uncredited_bytes {
            credit(delivery.origin.connection, id as u32, stream, context);
        }
    }

    pub fn on_notice(&mut self, notice: &WatchNotice, context: &mut Context) {
        let id = notice.origin.stream as u32;
        let transmit = self.connection.transmit();
        let Some(stream) = self.streams.get_mut(id) else {
            return self.plain.on_notice(transmit, notice, context);
        };
        let Some(recipe) = &mut stream.recipe else {
            response::send_notice(transmit, id, notice, context);
            let is_end = !matches!(
                notice.kind,
                WatchNoticeKind::Created
                    | WatchNoticeKind::Progress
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

/// The message size limit is the request size limit plus this, as in etcd.
pub(super) const MESSAGE_SLACK_BYTES: usize = 512 << 10;
pub(super) const OK: Status = Status::fixed(Code::Ok, "");
pub(super) const DEADLINE_EXCEEDED: Status =
    Status::fixed(Code::DeadlineExceeded, "context deadline exceeded");

fn is_keep_alive(stream: &Stream) -> bool {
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
    context.on_call_ended(stream.method, status.code as u32, stream.begun_us);
    transmit.finish(StreamId(id), status.code as u32, &status.message);
}

/// Sends a unary RPC's response message, ends the RPC and records its metrics.
pub(super) fn respond(
    transmit: &mut Transmit,
    id: u32,
    stream: &Stream,
    context: &mut Context,
    encode: impl FnOnce(&mut Vec<u8>, &Context),
) {
    context.metrics.grpc_sent(stream.method.id() as usize - 1);
    context.on_call_ended(stream.method, Code::Ok as u32, stream.begun_us);
    transmit.send_unary(StreamId(id), |out| encode(out, context));
}

/// The cluster ID, member ID and term for response headers.
pub(super) fn responder(context: &Context, raft_term: u64) -> Responder {
    Responder { ids: context.ids, raft_term }
}

fn credit(connection: ConnectionId, id: u32, stream: &mut Stream, context: &mut Context) {
    let size_bytes = std::mem::take(&mut stream.uncredited_bytes);
    if 0 < size_bytes {
        context.call(connection, u64::from(id), Call::WatchCredit { size_bytes });
    }
}

/// Sends a recipe's output, and ends the stream if the recipe is finished.
fn send_recipe_output(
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
    let stream = streams.get(id).expect("a recipe has its stream");
    if let Some(message) = message {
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
fn feed_recipe(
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

/// Makes the replica release what it holds for a stream that has ended.
fn end_at_replica(connection: ConnectionId, id: u32, stream: &Stream, context: &mut Context) {
    if let Some(recipe) = &stream.recipe {
        return recipe.end(true, context);
    }
    if stream.method == Method::Watch {
        context.metrics.subtract(Scalar::WatchStreams, 1);
    }
    if let Some(call) = request::cancellation_of(stream.method) {
        context.call(connection, u64::from(id), call);
    }
}

/// Receives the HTTP/2 connection's callbacks. It borrows the session for one call into the
/// connection.
struct Handler<'a> {
    connection: ConnectionId,
    caller: &'a Claim,
    streams: &'a mut Streams,
    plain: &'a mut PlainStreams,
    context: &'a mut Context,
}

impl Handler<'_> {
    /// Ends an RPC at once.
    fn refuse(&mut self, transmit: &mut Transmit, id: StreamId, status: &Status) {
        if let Some(stream) = self.streams.remove(id.0) {
            end_at_replica(self.connection, id.0, &stream, self.context);
            finish(transmit, id.0, &stream, status, self.context);
        }
    }
}

impl Application for Handler<'_> {
    fn route(&mut self, path: &[u8]) -> u32 {
        Method::from_path(path).map_or(0, Method::id)
    }

    fn has_service(&mut self, service: &[u8]) -> bool {
        Method::ALL.iter().any(|method| method.service().as_bytes() == service)
    }

    fn open(
        &mut self,
        transmit: &mut Transmit,
        id: StreamId,
        method: u32,
        metadata: &Metadata<'_>,
    ) {
        let method = Method::from_id(method).expect("route returned this method ID");
        self.context.metrics.grpc_started(method.id() as usize - 1);
        let is_unary = method.kind() == Kind::Unary;
        self.context.metrics.client_request(is_unary, metadata.client_minor);
        // A token takes precedence over the certificate, even if the token is invalid.
        let claim = match Claim::from_token(metadata.token) {
            Claim::Anonymous => self.caller.clone(),
            claim => claim,
        };
        let stream = Stream::new(method, claim, metadata, self.context.now_us);
        self.streams.insert(id.0, stream);
        if method == Method::Watch {
            self.context.metrics.add(Scalar::WatchStreams, 1);
        }
        if metadata.has_leader && self.context.lacks_leader() {
            self.refuse(transmit, id, &status::NO_LEADER);
        }
    }

    fn message(&mut self, transmit: &mut Transmit, id: StreamId, method: u32, body: &[u8]) {
        let method = Method::from_id(method).expect("route returned this method ID");
        self.context.metrics.grpc_received(method.id() as usize - 1);
        let Some(stream) =
            self.streams.get_mut(id.0).filter(|stream| stream.large_response.is_none())
        else {
            return;
        };
        if method.kind() != Kind::BidiStream && 0 < stream.pending_responses {
            return self.refuse(transmit, id, &SECOND_MESSAGE);
        }
        stream.pending_responses += 1;
        // Most requests are puts, so they have a fast path.
        if method == Method::Put && stream.claim.is_anonymous() && !self.context.is_learner {
            let request_id = (self.connection, u64::from(id.0));
            if let Err(status) = request::call_put(request_id, body, self.context) {
                self.refuse(transmit, id, &status);
            }
            return;
        }
        let action = request::action_of(method, body, self.context);
        match action {
            Ok(request::Action::Call(mut call)) => {
                if let Call::WatchCreate(create) = &mut call {
                    stream.watches += 1;
                    create.shares_events = !create.fragment;
                }
                self.context.call_as(self.connection, u64::from(id.0), &stream.claim, call);
            }
            Ok(request::Action::Respond(bytes)) => {
                let Some(stream) = self.streams.remove(id.0) else { return };
                let encode = |out: &mut Vec<u8>, _: &Context| out.extend_from_slice(&bytes);
                respond(transmit, id.0, &stream, self.context, encode);
            }
            Ok(request::Action::SendAndKeepOpen(bytes)) => {
                self.context.metrics.grpc_sent(method.id() as usize - 1);
                transmit.send(id, |out| out.extend_from_slice(&bytes));
            }
            Ok(request::Action::Recipe(recipe)) => {
                let recipe = stream.recipe.insert(recipe);
                let request_id = (self.connection, u64::from(id.0));
                let output = recipe.begin(request_id, &stream.claim, self.context);
                send_recipe_output(transmit, self.streams, id.0, output, self.context);
            }
            Ok(request::Action::Nothing) => {}
            Err(status) => self.refuse(transmit, id, &status),
        }
    }

    fn half_close(&mut self, transmit: &mut Transmit, id: StreamId, _method: u32) {
        let Some(stream) = self.streams.get_mut(id.0) else { return };
        stream.is_half_closed = true;
        if stream.large_response.is_some() {
            return;
        }
        if stream.is_exhausted_watch() {
            self.refuse(transmit, id, &OK);
        } else if stream.pending_responses == 0 && stream.method != Method::Watch {
            let status = if is_keep_alive(stream) { OK } else { NO_MESSAGE };
            self.refuse(transmit, id, &status);
        }
    }

    fn aborted(&mut self, id: StreamId, _method: u32) -> Work {
        let Some(stream) = self.streams.get_mut(id.0) else {
            self.plain.forget(id.0, self.context);
            return Work::Cancelled;
        };
        let is_write = matches!(
            stream.method,
            Method::Put | Method::DeleteRange | Method::Txn | Method::Compact
        );
        if is_write && 0 < stream.pending_responses {
            stream.is_reset = true;
            return Work::Lingers;
        }
        let stream = self.streams.remove(id.0).expect("the stream was found above");
        end_at_replica(self.connection, id.0, &stream, self.context);
        self.context.on_call_ended(stream.method, Code::Canceled as u32, stream.begun_us);
        Work::Cancelled
    }

    fn writable(&mut self, transmit: &mut Transmit, id: StreamId, _method: u32) {
        let Some(stream) = self.streams.get_mut(id.0) else {
            return self.plain.on_writable(id.0, self.context);
        };
        credit(self.connection, id.0, stream, self.context);
        backup::request_next_piece((self.connection, id.0), stream, self.context);
        if stream.large_response.is_some()
            && large_response::resume(transmit, id.0, stream, self.context)
        {
            self.streams.forget(id.0);
        }
    }

    fn http_request(&mut self, transmit: &mut Transmit, id: StreamId, request: &HttpRequest<'_>) {
        self.plain.begin(transmit, (self.connection, id), request, self.context);
    }

    fn http_body(&mut self, transmit: &mut Transmit, id: StreamId, piece: &[u8], ends: bool) {
        self.plain.on_body(transmit, (self.connection, id), (piece, ends), self.context);
    }

    fn reserve_input(&mut self, size_bytes: usize, purpose: InputPurpose) -> bool {
        // Half of the budget is reserved for messages, however many windows and streams there are.
        let left_bytes = match purpose {
            InputPurpose::Message => 0,
            InputPurpose::Window | InputPurpose::Stream => INPUT_BUDGET_BYTES / 2,
        };
        let has_capacity = self.context.reserve_input(size_bytes + left_bytes);
        if has_capacity {
            self.context.release_input(left_bytes);
        }
        has_capacity
    }

    fn release_input(&mut self, size_bytes: usize) {
        self.context.release_input(size_bytes);
    }

    fn inflated(&mut self, size_bytes: usize) -> bool {
        self.context.inflated_bytes += size_bytes;
        self.context.is_step_full()
    }
}

const SECOND_MESSAGE: Status = Status::fixed(
    Code::Internal,
    "grpc: received a second request message for a method that takes one",
);
const NO_MESSAGE: Status = Status::fixed(Code::Internal, "grpc: the request message is missing");
