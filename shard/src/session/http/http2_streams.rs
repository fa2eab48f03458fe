//! Serves HTTP/2 requests that are not gRPC: plain endpoints such as `/health` and `/metrics`, and
//! calls to etcd's JSON gateway. curl and browsers send these on ports that use TLS.
//!
//! Invariants:
//! - A gateway call starts only when its body is complete. Until then the body counts against the
//!   memory limit for incomplete requests, which the connections of a thread share.
//! - A request that the server gives up on gets an error response.

use std::collections::BTreeMap;

use api::status;
use api::status::Status;
use net::http1::REQUEST_MS_MAX;
use net::http2::{HttpRequest, StreamId, Transmit};

use super::gateway::{self, GatewayCall, GatewayRequest, ResponseWriter};
use super::probe::{self, HttpResponse, Probe};
use crate::call::{CallResponse, Unavailable, WatchBatch, WatchDelivery, WatchNotice};
use crate::input::ConnectionId;
use crate::session::Context;
use crate::session::errors::DEADLINE_EXCEEDED;

/// The non-gRPC requests of one connection, by stream ID.
#[derive(Default)]
pub(crate) struct PlainStreams(BTreeMap<u32, Pending>);

/// What a stream is waiting for.
enum Pending {
    /// The data for a probe's response.
    Probe(Probe),
    /// The rest of a gateway request's body.
    Body(Body),
    /// The result of a gateway call.
    Call(Box<GatewayCall>),
}

struct Body {
    request: GatewayRequest,
    bytes: Vec<u8>,
    deadline_us: u64,
}

impl PlainStreams {
    /// Handles a request's headers. The response may be sent at once.
    pub fn begin(
        &mut self,
        transmit: &mut Transmit,
        (connection, id): (ConnectionId, StreamId),
        request: &HttpRequest<'_>,
        context: &mut Context,
    ) {
        let [verb, target] = [request.verb, request.path].map(String::from_utf8_lossy);
        let path = target.split_once('?').map_or(&*target, |(path, _query)| path);
        if verb == "OPTIONS" {
            // A CORS preflight request. Every response carries the CORS headers.
            return transmit.respond(id, 200, "", b"");
        }
        if gateway::is_path(path) && context.config.clients.has_gateway {
            let HttpRequest { token, timeout, .. } = *request;
            let now_us = context.now_us;
            let request = match GatewayRequest::new(&verb, path, token, timeout, now_us) {
                Ok(request) => request,
                Err(status) => return refuse(transmit, id, &status),
            };
            let deadline_us = now_us + REQUEST_MS_MAX * 1_000;
            let body = Body { request, bytes: Vec::new(), deadline_us };
            self.0.insert(id.0, Pending::Body(body));
            return;
        }
        let probe = probe::parse(request.verb, request.path).on_client_port();
        match probe.start((connection, u64::from(id.0)), context) {
            Some(response) => respond(transmit, id, &response),
            None => drop(self.0.insert(id.0, Pending::Probe(probe))),
        }
    }

    /// Handles a piece of a request body. The last piece starts the call.
    pub fn on_body(
        &mut self,
        transmit: &mut Transmit,
        (connection, id): (ConnectionId, StreamId),
        (piece, ends): (&[u8], bool),
        context: &mut Context,
    ) {
        // A probe's body is ignored.
        let Some(Pending::Body(body)) = self.0.get_mut(&id.0) else { return };
        if gateway::body_size_bytes_max(context) < body.bytes.len() + piece.len() {
            self.forget(id.0, context);
            return refuse(transmit, id, &status::REQUEST_TOO_LARGE);
        }
        if !context.reserve_input(piece.len()) {
            self.forget(id.0, context);
            return transmit.respond(id, 503, "", b"");
        }
        body.bytes.extend_from_slice(piece);
        if !ends {
            return;
        }
        let Some(Pending::Body(body)) = self.0.remove(&id.0) else {
            unreachable!("the body was found above")
        };
        context.release_input(body.bytes.len());
        let request_id = (connection, u64::from(id.0));
        let writer = &mut StreamWriter { transmit, id };
        let call = GatewayCall::begin(body.request, &body.bytes, request_id, writer, context);
        if !call.is_over() {
            self.0.insert(id.0, Pending::Call(Box::new(call)));
        }
    }

    /// Handles a response from the replica. It is dropped if its stream has closed.
    pub fn on_response(
        &mut self,
        transmit: &mut Transmit,
        response: &CallResponse,
        context: &mut Context,
    ) {
        let id = response.origin.stream as u32;
        if let Some(Pending::Probe(probe)) = self.0.get(&id) {
            respond(transmit, StreamId(id), &probe.response_from(response, context));
            self.0.remove(&id);
            return;
        }
        self.with_call(transmit, id, context, |call, writer, context| {
            call.on_response(response, writer, context);
        });
    }

    /// Handles watch events for a gateway call.
    pub fn on_events(
        &mut self,
        transmit: &mut Transmit,
        id: u32,
        (batch, delivery): (&WatchBatch, &WatchDelivery),
        context: &mut Context,
    ) {
        self.with_call(transmit, id, context, |call, writer, context| {
            call.on_events(batch, delivery, writer, context);
        });
    }

    /// Handles a watch notice for a gateway call.
    pub fn on_notice(
        &mut self,
        transmit: &mut Transmit,
        notice: &WatchNotice,
        context: &mut Context,
    ) {
        let id = notice.origin.stream as u32;
        self.with_call(transmit, id, context, |call, writer, context| {
            call.on_notice(notice, writer, context);
        });
    }

    /// Resumes a gateway call whose stream is no longer congested.
    pub fn on_writable(&mut self, id: u32, context: &mut Context) {
        if let Some(Pending::Call(call)) = self.0.get_mut(&id) {
            call.credit(context);
        }
    }

    /// Sends the rendered metrics on every stream that requested them.
    pub fn on_metrics(&mut self, transmit: &mut Transmit, text: Vec<u8>) {
        let response = probe::metrics_response(text);
        self.0.retain(|id, pending| {
            let wants_metrics = matches!(pending, Pending::Probe(Probe::Metrics));
            if wants_metrics && transmit.is_full() {
                transmit.respond(StreamId(*id), 503, "", b"");
            } else if wants_metrics {
                respond(transmit, StreamId(*id), &response);
            }
            !wants_metrics
        });
    }

    /// Times out incomplete bodies and calls whose deadline has passed.
    pub fn tick(&mut self, transmit: &mut Transmit, context: &mut Context) {
        let now_us = context.now_us;
        let is_late = |pending: &Pending| matches!(pending, Pending::Body(body) if body.deadline_us <= now_us);
        let late = self.0.iter().filter(|(_, pending)| is_late(pending));
        for id in late.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.forget(id, context);
            refuse(transmit, StreamId(id), &DEADLINE_EXCEEDED);
        }
        let is_late =
            |pending: &Pending| matches!(pending, Pending::Call(call) if call.is_late(now_us));
        let late = self.0.iter().filter(|(_, pending)| is_late(pending));
        for id in late.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.with_call(transmit, id, context, |call, writer, context| {
                call.fail(&DEADLINE_EXCEEDED, writer, context);
            });
        }
    }

    /// Fails all requests because the member is shutting down.
    pub fn end_all(&mut self, transmit: &mut Transmit, context: &mut Context) {
        for (id, pending) in std::mem::take(&mut self.0) {
            let id = StreamId(id);
            match pending {
                Pending::Probe(_) => {
                    respond(transmit, id, &probe::failed_response(Unavailable::Stopped));
                }
                Pending::Body(body) => {
                    context.release_input(body.bytes.len());
                    refuse(transmit, id, &status::STOPPED);
                }
                Pending::Call(mut call) => {
                    call.fail(&status::STOPPED, &mut StreamWriter { transmit, id }, context);
                }
            }
        }
    }

    /// Drops a request that the client canceled or the server refused.
    pub fn forget(&mut self, id: u32, context: &mut Context) {
        match self.0.remove(&id) {
            Some(Pending::Body(body)) => context.release_input(body.bytes.len()),
            Some(Pending::Call(call)) => call.abandon(context),
            Some(Pending::Probe(_)) | None => {}
        }
    }

    /// Drops all requests because the connection has closed.
    pub fn forget_all(&mut self, context: &mut Context) {
        while let Some((id, _)) = self.0.first_key_value() {
            self.forget(*id, context);
        }
    }

    /// Runs `work` on the stream's gateway call, if it has one.
    fn with_call(
        &mut self,
        transmit: &mut Transmit,
        id: u32,
        context: &mut Context,
        work: impl FnOnce(&mut GatewayCall, &mut dyn ResponseWriter, &mut Context),
    ) {
        let Some(Pending::Call(call)) = self.0.get_mut(&id) else { return };
        work(call, &mut StreamWriter { transmit, id: StreamId(id) }, context);
        if call.is_over() {
            self.0.remove(&id);
        } else if !transmit.congested(StreamId(id)) {
            call.credit(context);
        }
    }
}

fn respond(transmit: &mut Transmit, id: StreamId, response: &HttpResponse) {
    transmit.respond(id, response.status, response.content_type, &response.body);
}

/// Sends an error for a gateway request whose call has not started.
fn refuse(transmit: &mut Transmit, id: StreamId, status: &Status) {
    gateway::refuse(&mut StreamWriter { transmit, id }, status);
}

/// Writes the response on one HTTP/2 stream.
struct StreamWriter<'a> {
    transmit: &'a mut Transmit,
    id: StreamId,
}

impl ResponseWriter for StreamWriter<'_> {
    fn respond(&mut self, status: u16, content_type: &str, body: &[u8]) {
        self.transmit.respond(self.id, status, content_type, body);
    }

    fn begin_chunks(&mut self, status: u16, content_type: &str) {
        self.transmit.begin_body(self.id, status, content_type);
    }

    fn send_chunk(&mut self, bytes: &[u8]) {
        self.transmit.send_body(self.id, bytes);
    }

    fn end_chunks(&mut self) {
        self.transmit.end_body(self.id);
    }

    fn is_full(&self) -> bool {
        self.transmit.is_full()
    }
}
