//! Serves one HTTP/1 connection: health probes, metrics, version information and etcd's JSON
//! gateway. A gateway request may upgrade the connection to a WebSocket.
//!
//! Invariants:
//! - Requests are handled one at a time, so responses are in request order.
//! - A WebSocket carries one RPC. It closes when the RPC ends, and closing it ends the RPC.

mod access;
mod console;
pub(crate) mod gateway;
pub(crate) mod http2_streams;
mod origins;
pub(crate) mod probe;
mod response_writer;

use api::status::{STOPPED, Status};
use gateway::{GatewayCall, GatewayRequest};
use net::grpc::metadata::{decode_timeout, strip_bearer};
use net::http1::{BodyLimit, Http1, Request};
use net::http2::HttpFields;
use origins::{Source, Verdict};
use probe::{HttpResponse, Probe};
use response_writer::ResponseWriter;

use super::Context;
use super::connection::Client;
use super::grpc::shared_events::SharedEvents;
use super::meter::Meter;
use super::moving::Footprint;
use super::route::Route;
use super::waiting::Destination;
use crate::call::errors::DEADLINE_EXCEEDED;
use crate::call::{CallResponse, WatchBatch, WatchDelivery, WatchNotice};
use crate::config::{
    ADDRESS_CHECK_HEADER, EPOCH_HEADER, FIXED_KEYSPACES_HEADER, HAS_LEADER_HEADER,
    KEYSPACES_HEADER, KEYSPACES_UNKNOWN, TIME_HEADER,
};
use crate::ids::ConnectionId;
use crate::input::ListenerKind;
use crate::session::call_record::CallRecord;

/// The memory that a request may hold without a reservation.
const UNRESERVED_BYTES_MAX: usize = 8 << 10;

/// The state of one HTTP/1 connection.
pub(super) struct HttpSession {
    http: Http1,
    client: Client,
    /// The request in progress.
    pending: Option<Pending>,
    /// The number of the latest request. Responses to earlier requests are dropped.
    number: u64,
}

/// The kind of request in progress.
enum Pending {
    Probe(Probe, Route),
    /// A WebSocket RPC that is waiting for its first message.
    Upgraded(GatewayRequest),
    Gateway(Box<GatewayCall>),
}

impl HttpSession {
    pub fn new(client: Client, context: &Context) -> HttpSession {
        let mut http = Http1::new();
        if client.port == ListenerKind::Client {
            http = Http1::with_cors(context.cors.clone());
            let size_bytes_max = gateway::body_size_bytes_max(context);
            http.set_body_limit(BodyLimit { size_bytes_max, refusal: gateway::too_large() });
        }
        HttpSession { http, client, pending: None, number: 0 }
    }

    pub fn feed(&mut self, connection: ConnectionId, bytes: &[u8], context: &mut Context) {
        self.http.feed(bytes);
        self.run(connection, context);
    }

    /// Reserves memory for the buffered input, or refuses the request. Returns the memory that has no
    /// reservation. Small requests need none, so a probe succeeds even when the pool is full.
    #[inline(never)]
    pub fn reserve(&mut self, meter: &mut Meter, context: &mut Context) -> usize {
        if !meter.is_proven()
            && let Ok(Some(route)) =
                context.directory.route(&self.client.keyspace, self.http.keyspace())
        {
            meter.on_named(route.group(), &context.memory);
        }
        // A request that has begun gets its response. Backpressure bounds the input behind it.
        let is_refusable =
            !self.http.is_finished() && (self.pending.is_none() || self.http.is_upgraded());
        let wanted_bytes = self.http.held_size_bytes().saturating_sub(UNRESERVED_BYTES_MAX);
        if !meter.input.try_resize(wanted_bytes) && is_refusable {
            self.http.refuse(503);
            self.on_closed(context);
            meter.input.resize(0);
        }
        let call_bytes = match &self.pending {
            Some(Pending::Gateway(call)) => call.size_bytes(),
            _ => 0,
        };
        let input_bytes = self.http.held_size_bytes() - meter.input.size_bytes();
        size_of::<HttpSession>() + self.http.overhead_bytes() + input_bytes + call_bytes
    }

    /// Processes as much buffered input as possible.
    fn run(&mut self, connection: ConnectionId, context: &mut Context) {
        self.take_requests(connection, context);
        if self.http.is_upgraded() {
            self.take_messages(connection, context);
        }
    }

    fn take_messages(&mut self, connection: ConnectionId, context: &mut Context) {
        while !matches!(&self.pending, Some(Pending::Gateway(call)) if !call.takes_more())
            && let Some(message) = self.http.next_message()
        {
            match self.pending.take() {
                Some(Pending::Upgraded(request)) => {
                    self.call(Ok(request), &message, connection, context)
                }
                Some(Pending::Gateway(mut call)) => {
                    call.on_more(&message, &mut self.http, context);
                    self.pending = (!call.is_over()).then_some(Pending::Gateway(call));
                }
                Some(Pending::Probe(..)) | None => unreachable!("a WebSocket ends with its call"),
            }
        }
        if self.http.is_finished() {
            self.on_closed(context);
        }
    }

    /// Handles buffered requests until one has to wait.
    fn take_requests(&mut self, connection: ConnectionId, context: &mut Context) {
        while self.pending.is_none() {
            let Some(request) = self.http.next_request() else { return };
            self.number += 1;
            let client = (connection, &self.client);
            let (line, Request { origin, host, .. }) = ((request.verb, request.path), request);
            let may_be_plain_form = request.verb == "POST" && !request.has_fetch_site;
            let names = (request.keyspace, request.forwarded);
            if let Some(refusal) = access::check_host(client, host, names, context) {
                self.http.omit_cors();
                self.respond(&refusal);
                continue;
            } else if let Some((file, fields)) = console::serve(&self.client, line, context) {
                self.http.omit_cors();
                self.set_headers(&fields);
                self.respond(&file);
                continue;
            }
            let source = Source { origin, host, may_be_plain_form };
            let fields = match origins::judge(client, source, line.1, context) {
                Verdict::Served => HttpFields::default(),
                Verdict::OtherConsole(fields) => fields,
                Verdict::Refused(refusal) => {
                    self.respond(&refusal);
                    continue;
                }
            };
            if request.verb == "OPTIONS" && self.client.port == ListenerKind::Client {
                // A CORS preflight request, whose response needs nothing but the CORS headers.
                self.set_headers(&fields);
                self.http.respond(200, "", b"");
                continue;
            } else if let Some(refusal) = access::check_path(client, request.path, context) {
                self.respond(&refusal);
                continue;
            } else if gateway::is_path(request.path) && context.config.clients.has_gateway {
                let timeout =
                    Some(request.timeout.as_bytes()).filter(|timeout| !timeout.is_empty());
                let parsed = GatewayRequest::new(
                    if request.wants_websocket { "POST" } else { request.verb },
                    request.path,
                    strip_bearer(request.authorization.as_bytes()),
                    timeout.map(decode_timeout),
                    Destination::of(&self.client.keyspace, request.keyspace, context),
                    context.now_us,
                );
                if request.wants_websocket {
                    return self.upgrade(parsed);
                }
                let body = self.http.take_body();
                self.set_headers(&fields);
                self.call(parsed, &body, connection, context);
                continue;
            }
            let target = match request.query {
                "" => request.path.to_string(),
                query => format!("{}?{query}", request.path),
            };
            let probe = probe::parse(request.verb.as_bytes(), target.as_bytes());
            let is_peer_port = self.client.port == ListenerKind::Peer;
            let probe = if is_peer_port { probe.on_peer_port() } else { probe };
            let keyspace = (&self.client.keyspace, request.keyspace);
            match probe.start((connection, self.number), keyspace, context) {
                Ok(route) => self.pending = Some(Pending::Probe(probe, route)),
                Err(http_response) => self.respond(&http_response),
            }
        }
    }

    /// Upgrades to WebSocket. As in etcd, an error is sent as a message after the upgrade, because
    /// a web page cannot read the response to a failed handshake.
    fn upgrade(&mut self, parsed: Result<GatewayRequest, Status>) {
        if self.http.upgrade() {
            match parsed {
                Ok(request) => self.pending = Some(Pending::Upgraded(request)),
                Err(status) => gateway::refuse(&mut self.http, &status),
            }
        }
    }

    /// Starts a gateway call.
    fn call(
        &mut self,
        parsed: Result<GatewayRequest, Status>,
        body: &[u8],
        connection: ConnectionId,
        context: &mut Context,
    ) {
        let request_id = (connection, self.number);
        match parsed {
            Ok(request) => {
                let call = GatewayCall::begin(request, body, request_id, &mut self.http, context);
                self.pending = (!call.is_over()).then(|| Pending::Gateway(Box::new(call)));
            }
            Err(status) => gateway::refuse(&mut self.http, &status),
        }
    }

    /// Runs `work` on the gateway call if it is request `number`. If that finishes the call, the
    /// next request starts.
    fn with_call(
        &mut self,
        (connection, number): (ConnectionId, u64),
        context: &mut Context,
        work: impl FnOnce(&mut GatewayCall, &mut dyn ResponseWriter, &mut Context),
    ) {
        let Some(Pending::Gateway(call)) = &mut self.pending else { return };
        if !call.is_for(number) {
            return;
        }
        work(call, &mut self.http, context);
        if call.is_over() {
            self.pending = None;
            self.run(connection, context);
        }
    }

    pub fn on_events(
        &mut self,
        batch: &WatchBatch,
        delivery: &WatchDelivery,
        shared: &mut SharedEvents,
        context: &mut Context,
    ) {
        let request_id = (delivery.origin.connection, delivery.origin.stream);
        self.with_call(request_id, context, |call, http, context| {
            call.on_events(batch, delivery, shared, http, context);
        });
        if let Some(Pending::Gateway(call)) = &mut self.pending
            && self.http.output().is_empty()
        {
            // There is no output whose removal would return the credit later.
            call.credit(context);
        }
    }

    pub fn on_notice(&mut self, notice: &WatchNotice, context: &mut Context) {
        let request_id = (notice.origin.connection, notice.origin.stream);
        self.with_call(request_id, context, |call, http, context| {
            call.on_notice(notice, http, context)
        });
    }

    /// Releases the request in progress, because the connection has closed or is being refused.
    pub fn on_closed(&mut self, context: &mut Context) {
        if let Some(Pending::Gateway(call)) = self.pending.take() {
            call.abandon(context);
        }
    }

    #[inline(never)]
    pub fn on_response(&mut self, response: &mut CallResponse, context: &mut Context) {
        if response.origin.stream != self.number {
            return;
        }
        let Some(Pending::Probe(probe, _)) = &self.pending else {
            let request_id = (response.origin.connection, response.origin.stream);
            return self.with_call(request_id, context, |call, http, context| {
                call.on_response(response, http, context);
            });
        };
        let http_response = probe.response_from(response, context);
        if let Probe::Members = probe {
            let cluster_id = format!("{:x}", context.config.cluster_id);
            self.http.set_header("X-Etcd-Cluster-Id", cluster_id);
            // A joining member must use the same epoch.
            self.http.set_header(EPOCH_HEADER, context.config.epoch.to_string());
            if context.config.checks_peer_addresses {
                self.http.set_header(ADDRESS_CHECK_HEADER, "true".to_owned());
            }
            // A joining member must not take a name in the catalog for that of a fixed keyspace.
            let names = context.directory.catalog().map_or(KEYSPACES_UNKNOWN.to_owned(), |it| {
                Vec::from_iter(it.keyspaces.iter().map(|record| record.name.as_str())).join(",")
            });
            if self.client.port == ListenerKind::Peer && !names.is_empty() {
                self.http.set_header(KEYSPACES_HEADER, names);
            }
            // No log entry records these, so a joining member learns of them here.
            if self.client.port == ListenerKind::Peer {
                let fixed = context.directory.existing_fixed(&context.config);
                let names = fixed.map_or(KEYSPACES_UNKNOWN.to_owned(), |names| names.join(","));
                self.http.set_header(FIXED_KEYSPACES_HEADER, names);
                // A forced start asks whether the cluster still serves.
                self.http.set_header(HAS_LEADER_HEADER, context.has_leader().to_string());
                // A checkup compares the clocks.
                if let Some(time_us) = context.memory.shared.member.unix_us(context.now_us) {
                    self.http.set_header(TIME_HEADER, time_us.to_string());
                }
            }
        }
        self.pending = None;
        self.respond(&http_response);
        self.run(response.origin.connection, context);
    }

    /// The record of a request that is in progress.
    pub fn record(&mut self, stream: u64) -> Option<&mut CallRecord> {
        match &mut self.pending {
            Some(Pending::Gateway(call)) if stream == self.number => Some(&mut call.record),
            _ => None,
        }
    }

    pub fn on_metrics(&mut self, connection: ConnectionId, text: Vec<u8>, context: &mut Context) {
        if let Some(Pending::Probe(Probe::Metrics { keyspace }, _)) = &self.pending {
            let response = probe::metrics_response(text, keyspace.as_deref());
            self.pending = None;
            self.respond(&response);
            self.run(connection, context);
        }
    }

    #[inline(never)]
    pub fn take_output(&mut self, connection: ConnectionId, context: &mut Context) -> Vec<u8> {
        if let Some(status) = self.http.take_refusal() {
            let reason = format!("its request was refused with HTTP status {status}");
            context.log.on_ended(connection, &reason, context.now_us);
        }
        let bytes = std::mem::take(self.http.output());
        if !bytes.is_empty() {
            self.with_call((connection, self.number), context, |call, http, context| {
                call.resume(http, context);
                call.credit(context);
            });
            // Pipelined requests may have been waiting for the output to drain.
            self.run(connection, context);
        }
        bytes
    }

    pub fn tick(&mut self, connection: ConnectionId, context: &mut Context) {
        self.http.tick(context.now_us / 1_000);
        self.with_call((connection, self.number), context, |call, http, context| {
            if call.is_late(context.now_us) {
                call.fail(&DEADLINE_EXCEEDED, http, context);
            }
        });
        if self.http.is_upgraded() {
            // If the client does not read, `take_output` never runs, so its input must be released
            // here.
            self.take_messages(connection, context);
        }
    }

    /// Whether the ticks before `until_us` would change nothing.
    pub fn may_rest(&self, until_us: u64) -> bool {
        !self.http.has_timer()
            && !matches!(&self.pending, Some(Pending::Gateway(call)) if !call.may_rest(until_us))
    }

    /// Whether the request in progress may get events.
    pub fn may_watch(&self) -> bool {
        matches!(&self.pending, Some(Pending::Gateway(call)) if call.may_watch())
    }

    /// Ends the request if its keyspace is gone or has not appeared in time, and continues it if the
    /// keyspace has appeared.
    pub fn review_keyspace(&mut self, connection: ConnectionId, context: &mut Context) {
        match &mut self.pending {
            Some(Pending::Probe(_, route)) if context.directory.is_dropped(*route) => {
                self.pending = None;
                self.respond(&probe::dropped_response());
            }
            Some(Pending::Gateway(call)) => {
                call.review_keyspace(&mut self.http, context);
                if call.is_over() {
                    self.pending = None;
                }
            }
            _ => return,
        }
        self.run(connection, context);
    }

    /// What the session counts for on its core, or `None` if it cannot leave the core now.
    pub fn footprint(&self) -> Option<Footprint> {
        (!matches!(self.pending, Some(Pending::Probe(Probe::Metrics { .. }, _))))
            .then(Footprint::default)
    }

    /// The connection has moved to another core, where it has a new ID.
    pub fn on_moved(&mut self, connection: ConnectionId) {
        if let Some(Pending::Gateway(call)) = &mut self.pending {
            call.on_moved(connection);
        }
    }

    /// Stops accepting new requests.
    pub fn drain(&mut self) {
        self.http.drain();
        if self.pending.take_if(|pending| matches!(pending, Pending::Upgraded(_))).is_some() {
            gateway::refuse(&mut self.http, &STOPPED);
        }
    }

    /// Fails the gateway call in progress because the member is shutting down.
    pub fn end_call(&mut self, connection: ConnectionId, context: &mut Context) {
        self.with_call((connection, self.number), context, |call, http, context| {
            call.fail(&STOPPED, http, context);
        });
    }

    pub fn is_finished(&self) -> bool {
        self.pending.is_none() && self.http.is_finished()
    }

    /// The bytes of responses that wait here for the client.
    pub fn held_bytes(&self) -> usize {
        self.http.unsent_bytes()
    }

    /// The memory of the connection's own buffer for output.
    pub fn output_capacity_bytes(&self) -> usize {
        self.http.output_capacity_bytes()
    }

    /// Whether a probe is waiting for its response.
    pub fn has_pending_probe(&self) -> bool {
        matches!(self.pending, Some(Pending::Probe(..)))
    }

    pub fn wants_input(&self) -> bool {
        !self.has_pending_probe() && self.http.wants_input()
    }

    /// Adds headers to the next response.
    fn set_headers(&mut self, fields: &HttpFields) {
        fields.iter().for_each(|(name, value)| self.http.set_header(name, value.clone()));
    }

    fn respond(&mut self, http_response: &HttpResponse) {
        if http_response.status == 405 {
            self.http.set_header("Allow", "GET".to_string());
        }
        self.http.respond(http_response.status, http_response.content_type, &http_response.body);
    }
}
