//! Handles what a client sends on an HTTP/2 connection: opens gRPC streams, dispatches their
//! messages, and cleans up after resets. Requests that are not gRPC go to the HTTP code.
//!
//! Invariants:
//! - Only a bidirectional stream may carry more than one request message.

use api::status;
use api::status::{Code, Status};
use net::etcd::method::{Kind, Method};
use net::grpc::Metadata;
use net::http2::{Application, HttpRequest, InputPurpose, StreamId, Transmit, Work};

use super::stream::{
    Stream, Streams, credit, end_at_replica, finish, is_keep_alive, respond, send_recipe_output,
};
use super::{backup, large_response, range_stream, request};
use crate::call::errors::OK;
use crate::call::{Call, Claim};
use crate::ids::ConnectionId;
use crate::input::ListenerKind;
use crate::metrics::Scalar;
use crate::session::Context;
use crate::session::connection::Client;
use crate::session::http::http2_streams::PlainStreams;
use crate::session::meter::Meter;
use crate::session::protocol::{self, Protocol};
use crate::session::route::Route;
use crate::session::waiting::Destination;

const SECOND_MESSAGE: Status = Status::fixed(
    Code::Internal,
    "grpc: received a second request message for a method that takes one",
);

const NO_MESSAGE: Status = Status::fixed(Code::Internal, "grpc: the request message is missing");

/// Receives the HTTP/2 connection's callbacks. It borrows the session for one call into the
/// connection.
pub(super) struct Handler<'a> {
    pub connection: ConnectionId,
    pub client: &'a Client,
    pub streams: &'a mut Streams,
    pub plain: &'a mut PlainStreams,
    pub meter: &'a mut Meter,
    pub context: &'a mut Context,
}

impl Handler<'_> {
    /// Ends an RPC at once.
    fn refuse(&mut self, transmit: &mut Transmit, id: StreamId, status: &Status) {
        if let Some(stream) = self.streams.remove(id.0) {
            end_at_replica(self.connection, id.0, &stream, self.context);
            finish(transmit, id.0, &stream, status, self.context);
        }
    }

    /// Ends a call that names no usable keyspace. Inlined, its second `Stream` makes every call build the
    /// first one byte by byte.
    #[cold]
    #[inline(never)]
    fn refuse_unrouted(
        &mut self,
        transmit: &mut Transmit,
        id: StreamId,
        (method, claim, metadata): (Method, Claim, &Metadata<'_>),
        status: &Status,
    ) {
        let (own, now_us) = (Destination::Known(Route::OWN), self.context.now_us);
        let stream = Stream::new(self.connection, method, own, claim, metadata, now_us);
        finish(transmit, id.0, &stream, status, self.context);
    }

    /// Ends a stream whose keyspace is gone, or continues one whose keyspace has appeared.
    pub fn review(&mut self, transmit: &mut Transmit, id: StreamId) {
        let Some(stream) = self.streams.get_mut(id.0) else { return };
        let (method, is_half_closed) = (stream.method, stream.is_half_closed);
        match stream.destination.review(self.context) {
            Ok(None) => {}
            Ok(Some(messages)) => {
                messages.iter().for_each(|body| self.on_message(transmit, id, method, body));
                if is_half_closed {
                    self.half_close(transmit, id, method.id());
                }
            }
            Err(status) => self.refuse(transmit, id, &status),
        }
    }

    #[inline(always)]
    fn on_message(&mut self, transmit: &mut Transmit, id: StreamId, method: Method, body: &[u8]) {
        let Some(stream) =
            self.streams.get_mut(id.0).filter(|stream| stream.large_response.is_none())
        else {
            return;
        };
        let route = match &mut stream.destination {
            Destination::Known(route) => *route,
            Destination::Awaited(waiting) => {
                if let Err(status) = waiting.hold(body) {
                    self.refuse(transmit, id, &status);
                }
                return;
            }
        };
        stream.record.group = route.group();
        let request_id = (self.connection, u64::from(id.0));
        if method.kind() != Kind::BidiStream && 0 < stream.pending_responses {
            return self.refuse(transmit, id, &SECOND_MESSAGE);
        }
        stream.pending_responses += 1;
        // Most requests are puts, so they have a fast path.
        if method == Method::Put && stream.claim.is_anonymous() && !self.context.is_learner {
            if let Err(status) =
                request::call_put(route, request_id, body, &mut stream.record, self.context)
            {
                self.refuse(transmit, id, &status);
            }
            return;
        }
        let action = request::action_of(route, body, &mut stream.record, self.context);
        match action {
            Ok(request::Action::Call(mut call)) => {
                if let Call::WatchCreate(create) = &mut call {
                    stream.watches += 1;
                    create.shares_events = !create.fragment;
                }
                self.context.send_as(route, request_id, &stream.claim, call);
            }
            Ok(request::Action::Respond(bytes)) => {
                let Some(mut stream) = self.streams.remove(id.0) else { return };
                let encode = |out: &mut Vec<u8>, _: &Context| out.extend_from_slice(&bytes);
                respond(transmit, id.0, &mut stream, self.context, encode);
            }
            Ok(request::Action::SendAndKeepOpen(bytes)) => {
                self.context.metrics.grpc_sent(method.id() as usize - 1);
                transmit.send(id, |out| out.extend_from_slice(&bytes));
            }
            Ok(request::Action::Recipe(recipe)) => {
                let recipe = stream.recipe.insert(recipe);
                let output = recipe.begin(route, request_id, &stream.claim, self.context);
                send_recipe_output(transmit, self.streams, id.0, output, self.context);
            }
            Ok(request::Action::Nothing) => {}
            Err(status) => self.refuse(transmit, id, &status),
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

    #[inline]
    fn misdirected(&mut self, host: &[u8], keyspace: Option<&[u8]>) -> Option<&'static str> {
        self.client.keyspace.misdirected(host, keyspace, self.context)
    }

    fn open(
        &mut self,
        transmit: &mut Transmit,
        id: StreamId,
        method: u32,
        metadata: &Metadata<'_>,
    ) {
        if let port @ (ListenerKind::Metrics | ListenerKind::Peer) = self.client.port {
            let status = protocol::refuse((self.connection, port), Protocol::Grpc, self.context);
            return transmit.finish(id, status.code, &status.message);
        }
        let method = Method::from_id(method).expect("route returned this method ID");
        self.context.metrics.grpc_started(method.id() as usize - 1);
        let is_unary = method.kind() == Kind::Unary;
        self.context.metrics.client_request(is_unary, metadata.client_minor);
        // A token takes precedence over the certificate, even if the token is invalid.
        let claim = match Claim::from_token(metadata.token) {
            Claim::Anonymous => self.client.caller.clone(),
            claim => claim,
        };
        let (connection, now_us) = (self.connection, self.context.now_us);
        let destination =
            match Destination::of(&self.client.keyspace, metadata.keyspace, self.context) {
                Ok(destination) => destination,
                Err(status) => {
                    return self.refuse_unrouted(transmit, id, (method, claim, metadata), &status);
                }
            };
        if let Some(route) = destination.route() {
            self.meter.on_named(route.group(), &self.context.memory);
        }
        self.streams
            .insert(id.0, Stream::new(connection, method, destination, claim, metadata, now_us));
        if method == Method::Watch {
            self.context.metrics.add(Scalar::WatchStreams, 1);
        }
        if metadata.has_leader && self.context.lacks_leader() {
            self.refuse(transmit, id, &status::NO_LEADER);
        } else if metadata.has_leader
            && !is_unary
            && let Some(status) = self.streams.get(id.0).and_then(|it| it.dismissal(self.context))
        {
            self.refuse(transmit, id, &status);
        }
    }

    fn message(&mut self, transmit: &mut Transmit, id: StreamId, method: u32, body: &[u8]) {
        let method = Method::from_id(method).expect("route returned this method ID");
        self.context.metrics.grpc_received(method.id() as usize - 1);
        self.on_message(transmit, id, method, body);
    }

    fn half_close(&mut self, transmit: &mut Transmit, id: StreamId, _method: u32) {
        let Some(stream) = self.streams.get_mut(id.0) else { return };
        stream.is_half_closed = true;
        if stream.large_response.is_some() || stream.destination.route().is_none() {
            return;
        }
        if stream.is_exhausted_watch() {
            self.refuse(transmit, id, &OK);
        } else if stream.pending_responses == 0 && stream.method != Method::Watch {
            let status = if is_keep_alive(stream) { OK } else { NO_MESSAGE };
            self.refuse(transmit, id, &status);
        }
    }

    fn ended(&mut self, reason: &'static str) {
        self.context.log.on_ended(self.connection, reason, self.context.now_us);
    }

    fn reset(&mut self, reason: &'static str) {
        let message = "ended a client's requests; check the client at the remote address";
        let now_us = self.context.now_us;
        self.context.log.on_refused(self.connection, (message, reason), Vec::new(), now_us);
    }

    fn aborted(&mut self, id: StreamId, _method: u32) -> Work {
        let Some(stream) = self.streams.get_mut(id.0) else {
            self.plain.forget(id.0, self.context);
            return Work::Cancelled;
        };
        if stream.method.properties().outlives_reset && 0 < stream.pending_responses {
            if let Some(route) = stream.destination.route() {
                self.context.send(route, (self.connection, u64::from(id.0)), Call::Withdraw);
            }
            return Work::Lingers;
        }
        let stream = self.streams.remove(id.0).expect("the stream was found above");
        end_at_replica(self.connection, id.0, &stream, self.context);
        self.context.on_call_ended(&stream.record, &stream.claim, &status::CANCELED);
        Work::Cancelled
    }

    fn writable(&mut self, transmit: &mut Transmit, id: StreamId, _method: u32) {
        let Some(stream) = self.streams.get_mut(id.0) else {
            return self.plain.on_writable(transmit, id.0, self.context);
        };
        credit(self.connection, id.0, stream, self.context);
        range_stream::request_next_chunk((self.connection, id.0), stream, self.context);
        backup::request_next_piece((self.connection, id.0), stream, self.context);
        if stream.large_response.is_some()
            && large_response::resume(transmit, id.0, stream, self.context)
        {
            self.streams.forget(id.0);
        }
    }

    fn http_request(&mut self, transmit: &mut Transmit, id: StreamId, request: &HttpRequest<'_>) {
        self.plain.begin(
            transmit,
            (self.connection, self.client),
            id,
            request,
            self.meter,
            self.context,
        );
    }

    fn http_body(&mut self, transmit: &mut Transmit, id: StreamId, piece: &[u8], ends: bool) {
        self.plain.on_body(transmit, (self.connection, id), (piece, ends), self.context);
    }

    fn reserve_input(&mut self, size_bytes: usize, purpose: InputPurpose) -> bool {
        self.meter.reserve(size_bytes, purpose)
    }

    fn release_input(&mut self, size_bytes: usize) {
        self.meter.release(size_bytes);
    }

    fn inflated(&mut self, size_bytes: usize) -> bool {
        self.context.inflated_bytes += size_bytes;
        self.context.is_step_full()
    }
}
