//! Serves HTTP/2 requests that are not gRPC: plain endpoints such as `/health` and `/metrics`, and
//! calls to etcd's JSON gateway. curl and browsers send these on ports that use TLS.
//!
//! Invariants:
//! - A gateway call starts only when its body is complete. Until then the body counts against the
//!   memory for input.
//! - A request that the server gives up on gets an error response.

use std::collections::BTreeMap;

use api::{Charge, status};
use net::http1::REQUEST_MS_MAX;
use net::http2::{HttpFields, HttpRequest, StreamId, Transmit};

use super::gateway::{self, GatewayCall, GatewayRequest};
use super::origins::{self, Source, Verdict};
use super::probe::{self, HttpResponse, Probe};
use super::response_writer::{ResponseWriter, StreamWriter};
use super::{access, console};
use crate::call::errors::DEADLINE_EXCEEDED;
use crate::call::{CallResponse, Unavailable, WatchBatch, WatchDelivery, WatchNotice};
use crate::ids::ConnectionId;
use crate::session::Context;
use crate::session::connection::Client;
use crate::session::grpc::shared_events::SharedEvents;
use crate::session::meter::Meter;
use crate::session::route::Route;
use crate::session::waiting::Destination;

/// The non-gRPC requests of one connection, by stream ID, each with its CORS headers.
#[derive(Default)]
pub(crate) struct PlainStreams(BTreeMap<u32, (Pending, HttpFields)>);

/// What a stream is waiting for.
enum Pending {
    /// The data for a probe's response.
    Probe(Probe, Route),
    /// The rest of a gateway request's body.
    Body(Body),
    /// The result of a gateway call.
    Call(Box<GatewayCall>),
}

struct Body {
    request: GatewayRequest,
    bytes: Vec<u8>,
    charge: Charge,
    deadline_us: u64,
}

impl PlainStreams {
    /// Handles a request's headers. The response may be sent at once.
    pub fn begin(
        &mut self,
        transmit: &mut Transmit,
        client: (ConnectionId, &Client),
        id: StreamId,
        request: &HttpRequest<'_>,
        meter: &mut Meter,
        context: &mut Context,
    ) {
        let [verb, target, host, origin] =
            [request.verb, request.path, request.host, request.origin].map(String::from_utf8_lossy);
        let path = target.split_once('?').map_or(&*target, |(path, _query)| path);
        let refusal = access::check_http2(client, context).or_else(|| {
            access::check_host(client, &host, (request.keyspace, request.forwarded), context)
        });
        let none = &HttpFields::default();
        if let Some(refusal) = refusal {
            return respond(&mut StreamWriter { transmit, id, fields: none }, &refusal);
        }
        if let Some((file, fields)) = &console::serve(client.1, (&verb, path), context) {
            return respond(&mut StreamWriter { transmit, id, fields }, file);
        }
        // Browsers use HTTP/2 only with TLS.
        let source = Source { origin: &origin, host: &host, may_be_plain_form: false };
        let fields = match origins::judge(client, source, path, context) {
            Verdict::Served => context.cors.fields_for(request.origin),
            Verdict::OtherConsole(fields) => fields,
            Verdict::Refused(refusal) => {
                return respond(&mut StreamWriter { transmit, id, fields: none }, &refusal);
            }
        };
        let writer = &mut StreamWriter { transmit, id, fields: &fields };
        let pending = if verb == "OPTIONS" {
            // A CORS preflight request, whose response needs nothing but the CORS headers.
            return writer.respond(200, "", b"");
        } else if let Some(refusal) = access::check_path(client, path, context) {
            return respond(writer, &refusal);
        } else if gateway::is_path(path) && context.config.clients.has_gateway {
            let HttpRequest { token, timeout, keyspace, .. } = *request;
            let to = Destination::of(&client.1.keyspace, keyspace, context);
            if let Ok(Destination::Known(route)) = to {
                meter.on_named(route.group(), &context.memory);
            }
            let now_us = context.now_us;
            let request = match GatewayRequest::new(&verb, path, token, timeout, to, now_us) {
                Ok(request) => request,
                Err(status) => return gateway::refuse(writer, &status),
            };
            let deadline_us = now_us + REQUEST_MS_MAX * 1_000;
            let charge = meter.input.budget().charge(0);
            Pending::Body(Body { request, bytes: Vec::new(), charge, deadline_us })
        } else {
            let probe = probe::parse(request.verb, request.path);
            let keyspace = (&client.1.keyspace, request.keyspace);
            match probe.start((client.0, u64::from(id.0)), keyspace, context) {
                Ok(route) => Pending::Probe(probe, route),
                Err(response) => return respond(writer, &response),
            }
        };
        self.0.insert(id.0, (pending, fields));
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
        let Some((Pending::Body(body), fields)) = self.0.get_mut(&id.0) else { return };
        let fields = fields.clone();
        let writer = &mut StreamWriter { transmit, id, fields: &fields };
        if gateway::body_size_bytes_max(context) < body.bytes.len() + piece.len() {
            self.forget(id.0, context);
            return gateway::refuse(writer, &status::REQUEST_TOO_LARGE);
        }
        if !ends && !body.charge.try_resize(body.bytes.len() + piece.len()) {
            self.forget(id.0, context);
            return writer.respond(503, "", b"");
        }
        body.bytes.extend_from_slice(piece);
        if !ends {
            return;
        }
        let Some((Pending::Body(body), _)) = self.0.remove(&id.0) else {
            unreachable!("the body was found above")
        };
        let request_id = (connection, u64::from(id.0));
        let call = GatewayCall::begin(body.request, &body.bytes, request_id, writer, context);
        if !call.is_over() {
            self.0.insert(id.0, (Pending::Call(Box::new(call)), fields));
        }
    }

    /// Handles a response from the replica. It is dropped if its stream has closed.
    pub fn on_response(
        &mut self,
        transmit: &mut Transmit,
        response: &mut CallResponse,
        context: &mut Context,
    ) {
        let id = response.origin.stream as u32;
        if let Some((Pending::Probe(probe, _), fields)) = self.0.get(&id) {
            let writer = &mut StreamWriter { transmit, id: StreamId(id), fields };
            respond(writer, &probe.response_from(response, context));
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
        shared: &mut SharedEvents,
        context: &mut Context,
    ) {
        self.with_call(transmit, id, context, |call, writer, context| {
            call.on_events(batch, delivery, shared, writer, context);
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
    pub fn on_writable(&mut self, transmit: &mut Transmit, id: u32, context: &mut Context) {
        self.with_call(transmit, id, context, GatewayCall::resume);
    }

    /// Sends the rendered metrics on the streams that requested them, until the copies would fill the
    /// connection.
    pub fn on_metrics(&mut self, transmit: &mut Transmit, text: Vec<u8>) {
        let mut free_bytes = transmit.free_bytes();
        self.0.retain(|id, (pending, fields)| {
            let Pending::Probe(Probe::Metrics { keyspace }, _) = pending else { return true };
            let is_full = free_bytes == 0;
            free_bytes = free_bytes.saturating_sub(text.len());
            let writer = &mut StreamWriter { transmit, id: StreamId(*id), fields };
            if is_full {
                writer.respond(503, "", b"");
            } else {
                respond(writer, &probe::metrics_response(text.clone(), keyspace.as_deref()));
            }
            false
        });
    }

    /// Times out incomplete bodies and calls whose deadline has passed.
    pub fn tick(&mut self, transmit: &mut Transmit, context: &mut Context) {
        self.0.retain(|id, (pending, fields)| {
            let writer = &mut StreamWriter { transmit, id: StreamId(*id), fields };
            match pending {
                Pending::Body(body) if body.deadline_us <= context.now_us => {
                    gateway::refuse(writer, &DEADLINE_EXCEEDED);
                    false
                }
                Pending::Call(call) if call.is_late(context.now_us) => {
                    call.fail(&DEADLINE_EXCEEDED, writer, context);
                    !call.is_over()
                }
                Pending::Body(_) | Pending::Call(_) | Pending::Probe(..) => true,
            }
        });
    }

    /// Ends the requests whose keyspace is gone or has not appeared in time, and continues those
    /// whose keyspace has appeared.
    pub fn review_keyspaces(&mut self, transmit: &mut Transmit, context: &mut Context) {
        self.0.retain(|id, (pending, fields)| {
            let writer = &mut StreamWriter { transmit, id: StreamId(*id), fields };
            match pending {
                Pending::Probe(_, route) if context.directory.is_dropped(*route) => {
                    respond(writer, &probe::dropped_response());
                    false
                }
                Pending::Call(call) => {
                    call.review_keyspace(writer, context);
                    !call.is_over()
                }
                Pending::Body(_) | Pending::Probe(..) => true,
            }
        });
    }

    #[inline]
    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub fn ids(&self) -> impl Iterator<Item = u32> {
        self.0.keys().copied()
    }

    /// Whether the ticks before `until_us` would change nothing.
    pub fn may_rest(&self, until_us: u64) -> bool {
        self.0.values().all(|(pending, _)| match pending {
            Pending::Probe(..) => true,
            Pending::Body(_) => false,
            Pending::Call(call) => call.may_rest(until_us),
        })
    }

    /// Whether a request may get events.
    pub fn may_watch(&self, id: u32) -> bool {
        matches!(self.0.get(&id), Some((Pending::Call(call), _)) if call.may_watch())
    }

    /// Whether no request awaits this core's rendering of the metrics.
    pub fn is_movable(&self) -> bool {
        !self
            .0
            .values()
            .any(|(pending, _)| matches!(pending, Pending::Probe(Probe::Metrics { .. }, _)))
    }

    /// The connection has moved to another core, where it has a new ID.
    pub fn on_moved(&mut self, connection: ConnectionId) {
        for (pending, _) in self.0.values_mut() {
            if let Pending::Call(call) = pending {
                call.on_moved(connection);
            }
        }
    }

    /// Fails all requests because the member is shutting down.
    pub fn end_all(&mut self, transmit: &mut Transmit, context: &mut Context) {
        for (id, (pending, fields)) in std::mem::take(&mut self.0) {
            let writer = &mut StreamWriter { transmit, id: StreamId(id), fields: &fields };
            match pending {
                Pending::Probe(..) => {
                    respond(writer, &probe::failed_response(Unavailable::Stopped))
                }
                Pending::Body(_) => gateway::refuse(writer, &status::STOPPED),
                Pending::Call(mut call) => {
                    call.fail(&status::STOPPED, writer, context);
                    // A call in the middle of a large response ends with the connection.
                    call.abandon(context);
                }
            }
        }
    }

    /// Drops a request that the client canceled or the server refused.
    pub fn forget(&mut self, id: u32, context: &mut Context) {
        if let Some((Pending::Call(call), _)) = self.0.remove(&id) {
            call.abandon(context);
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
        let Some((Pending::Call(call), fields)) = self.0.get_mut(&id) else { return };
        work(call, &mut StreamWriter { transmit, id: StreamId(id), fields }, context);
        if call.is_over() {
            self.0.remove(&id);
        } else if !transmit.congested(StreamId(id)) {
            call.credit(context);
        }
    }
}

fn respond(writer: &mut StreamWriter<'_>, response: &HttpResponse) {
    writer.respond(response.status, response.content_type, &response.body);
}
