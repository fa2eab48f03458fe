//! etcd's JSON gateway: runs an RPC for an HTTP request and returns the result as JSON.
//!
//! Invariants:
//! - The request's JSON is converted to a protobuf message and then takes the same path as a gRPC
//!   request.
//! - A unary call has one response.
//! - A streaming call responds with lines of `{"result":...}` until all its requests have been
//!   served or the client disconnects.
//! - A large response is sent in pieces. Once it has been started it is sent to its end, even if the
//!   call fails meanwhile.
//! - Watch events are flow-controlled: the store delivers more events only after the connection has
//!   taken the earlier ones from the gateway's output.
//! - Over WebSocket the first message is the request body, and later messages are further requests
//!   of a streaming RPC.
//!
//! etcd's behaviour is recorded in tests/e2e/etcd/scripts/gateway.txt.

use api::status::{Code, Status};
use api::{Charge, status};
use net::etcd::json::{self, JsonPieces};
use net::etcd::method::{Held, Kind, Method};
use net::grpc::metadata::MalformedTimeout;

use super::response_writer::{Backlog, ResponseWriter};
use crate::call::errors::{OK, error_status};
use crate::call::{Call, CallResponse, Claim, Outcome, WatchBatch, WatchDelivery, WatchNotice};
use crate::ids::ConnectionId;
use crate::session::call_record::{Api, CallRecord};
use crate::session::concurrency::{Recipe, RecipeOutput};
use crate::session::grpc::large_response::{LARGE_RESPONSE_BYTES_MIN, LargeResponse};
use crate::session::grpc::request::Action;
use crate::session::grpc::shared_events::SharedEvents;
use crate::session::grpc::{backup, request, response};
use crate::session::route::Route;
use crate::session::waiting::Destination;
use crate::session::{Context, grpc};

const JSON: &str = "application/json";
/// The maximum number of outstanding requests from one body.
const REQUESTS_MAX: usize = 1_024;
/// The allowance in a request body for field names and punctuation.
const BODY_OVERHEAD_BYTES: usize = 64 << 10;

/// Whether `path` is under the gateway's prefixes, whether or not it names a method.
pub(crate) fn is_path(path: &str) -> bool {
    ["/v3/", "/v3beta/"].iter().any(|start| path.starts_with(start))
}

/// The method, keyspace, credentials and deadline from a gateway request's headers.
pub(crate) struct GatewayRequest {
    method: Method,
    destination: Destination,
    claim: Claim,
    deadline_us: Option<u64>,
}

impl GatewayRequest {
    /// Validates a request's verb, path, timeout and keyspace.
    pub fn new(
        verb: &str,
        path: &str,
        token: &[u8],
        timeout: Option<Result<u64, MalformedTimeout>>,
        destination: Result<Destination, Status>,
        now_us: u64,
    ) -> Result<GatewayRequest, Status> {
        let method = json::method_of_path(path).ok_or(status::GATEWAY_NOT_FOUND)?;
        if verb != "POST" {
            return Err(status::GATEWAY_METHOD_NOT_ALLOWED);
        }
        let malformed =
            |timeout: MalformedTimeout| Status::new(Code::InvalidArgument, timeout.gateway_text());
        // A timeout of zero means no deadline.
        let timeout_us =
            timeout.transpose().map_err(malformed)?.filter(|timeout_us| 0 < *timeout_us);
        let deadline_us = timeout_us.map(|timeout_us| now_us.saturating_add(timeout_us));
        Ok(GatewayRequest {
            method,
            destination: destination?,
            claim: Claim::from_token(token),
            deadline_us,
        })
    }
}

/// Sends an error response. No part of another response may have been sent.
pub(crate) fn refuse(http: &mut dyn ResponseWriter, status: &Status) {
    let mut body = Vec::new();
    json::write_error(&mut body, status);
    http.respond(status.code.http_status(), JSON, &body);
}

/// The maximum size of a request body: the largest gRPC message after base64 encoding.
pub(crate) fn body_size_bytes_max(context: &Context) -> usize {
    (context.config.clients.max_request_bytes + grpc::MESSAGE_SLACK_BYTES).div_ceil(3) * 4
        + BODY_OVERHEAD_BYTES
}

/// The HTTP status and body for a request body that is too large.
pub(crate) fn too_large() -> (u16, Vec<u8>) {
    let mut body = Vec::new();
    json::write_error(&mut body, &status::REQUEST_TOO_LARGE);
    (status::REQUEST_TOO_LARGE.code.http_status(), body)
}

/// The state of one RPC made through the gateway.
pub(crate) struct GatewayCall {
    connection: ConnectionId,
    /// The request's number on its connection, which is the `stream` of its origin.
    number: u64,
    /// The caller's credentials.
    claim: Claim,
    method: Method,
    destination: Destination,
    /// The caller's deadline.
    deadline_us: Option<u64>,
    pub record: CallRecord,
    recipe: Option<Box<Recipe>>,
    /// The number of request messages that have not had a response.
    pending_responses: usize,
    /// Whether the headers of a streaming response have been sent.
    is_begun: bool,
    backlog: Backlog,
    /// The status with which the RPC ends once the backlog has been sent.
    ending: Option<Status>,
    is_over: bool,
    uncredited_bytes: usize,
    /// The next piece of a backup is to be requested once the output has been taken.
    needs_backup_piece: bool,
}

impl GatewayCall {
    /// Starts the RPC with the requests in `body`. It may finish at once.
    pub fn begin(
        request: GatewayRequest,
        body: &[u8],
        (connection, number): (ConnectionId, u64),
        http: &mut dyn ResponseWriter,
        context: &mut Context,
    ) -> GatewayCall {
        let GatewayRequest { method, destination, claim, deadline_us } = request;
        let mut call = GatewayCall {
            connection,
            number,
            claim,
            method,
            destination,
            deadline_us,
            record: CallRecord::new(Api::Gateway, connection, method, context.now_us),
            recipe: None,
            pending_responses: 0,
            is_begun: false,
            backlog: Backlog::default(),
            ending: None,
            is_over: false,
            uncredited_bytes: 0,
            needs_backup_piece: false,
        };
        context.metrics.grpc_started(method.id() as usize - 1);
        // The catalog may have changed while the body arrived.
        call.review_keyspace(http, context);
        match &mut call.destination {
            _ if call.is_over => {}
            Destination::Known(_) => call.submit_all(body, http, context),
            Destination::Awaited(waiting) => {
                if let Err(status) = waiting.hold(body) {
                    call.fail(&status, http, context);
                }
            }
        }
        call
    }

    /// Ends the RPC if its keyspace is gone, has not appeared in time or will change no more at this
    /// member, and continues it if the keyspace has appeared.
    pub fn review_keyspace(&mut self, http: &mut dyn ResponseWriter, context: &mut Context) {
        if context.withdraws_from(self.method) && !self.is_ending() {
            return self.fail(&status::STOPPED, http, context);
        }
        match self.destination.review(context) {
            Ok(bodies) => bodies.iter().flatten().for_each(|it| self.submit_all(it, http, context)),
            Err(status) => self.fail(&status, http, context),
        }
    }

    /// The memory of the RPC, without its responses.
    pub fn size_bytes(&self) -> usize {
        size_of::<GatewayCall>() + self.claim.heap_bytes()
    }

    /// The connection has moved to another core, where it has a new ID.
    pub fn on_moved(&mut self, connection: ConnectionId) {
        (self.connection, self.record.connection) = (connection, connection);
        self.recipe.iter_mut().for_each(|recipe| recipe.on_moved(connection));
    }

    fn route(&self) -> Route {
        self.destination.route().expect("an RPC makes no call before it has a route")
    }

    /// Handles a later WebSocket message. It is ignored unless the RPC takes a stream of requests.
    pub fn on_more(
        &mut self,
        message: &[u8],
        http: &mut dyn ResponseWriter,
        context: &mut Context,
    ) {
        assert!(http.is_open_ended() && self.takes_more());
        if self.method.kind() == Kind::BidiStream {
            self.submit_all(message, http, context);
        }
    }

    /// Whether little enough work is outstanding to accept another WebSocket message.
    pub fn takes_more(&self) -> bool {
        let has_route = self.destination.route().is_some();
        has_route && self.pending_responses < REQUESTS_MAX && self.backlog.is_empty()
    }

    fn submit_all(&mut self, body: &[u8], http: &mut dyn ResponseWriter, context: &mut Context) {
        let is_bidi = self.method.kind() == Kind::BidiStream;
        let (mut rest, pending_before) = (body, self.pending_responses);
        while !self.is_ending() {
            if REQUESTS_MAX <= self.pending_responses - pending_before {
                self.fail(&status::TOO_MANY_REQUESTS, http, context);
                break;
            }
            let mut message = Vec::new();
            match json::next_request(self.method, rest, &mut message) {
                Ok(Some(size_bytes)) => rest = &rest[size_bytes..],
                Ok(None) if is_bidi => break,
                // An empty body is a request with no fields set.
                Ok(None) => {}
                // Invalid JSON before the stream has started gets a plain error response.
                Err(status) if !self.is_begun => {
                    refuse(http, &status);
                    self.finish(&status, context);
                }
                Err(status) => self.fail(&status, http, context),
            }
            if !self.is_ending() {
                self.submit(&message, http, context);
            }
            if !is_bidi {
                break;
            }
        }
        if self.method == Method::Watch {
            // Not every watch request gets a response, so the limit applies to each body
            // separately.
            self.pending_responses = 0;
        }
        self.end_if_complete(http, context);
    }

    fn end_if_complete(&mut self, http: &mut dyn ResponseWriter, context: &mut Context) {
        let is_complete = self.method == Method::LeaseKeepAlive && self.pending_responses == 0;
        if is_complete && !self.is_over && !http.is_open_ended() {
            self.end_stream(http, context);
        }
    }

    /// Whether the RPC has finished.
    pub fn is_over(&self) -> bool {
        self.is_over
    }

    /// Whether the RPC has finished, or only has its backlog left to send.
    fn is_ending(&self) -> bool {
        self.is_over || self.ending.is_some()
    }

    /// Whether the caller's deadline has passed.
    pub fn is_late(&self, now_us: u64) -> bool {
        self.deadline_us.is_some_and(|at_us| at_us <= now_us)
    }

    /// Whether no tick before `until_us` can end the RPC.
    pub fn may_rest(&self, until_us: u64) -> bool {
        !self.is_late(until_us) && self.destination.route().is_some()
    }

    /// Whether the RPC may get events.
    pub fn may_watch(&self) -> bool {
        self.method == Method::Watch || self.recipe.is_some()
    }

    /// Whether this RPC is request `number` of its connection.
    pub fn is_for(&self, number: u64) -> bool {
        self.number == number
    }

    fn submit(&mut self, message: &[u8], http: &mut dyn ResponseWriter, context: &mut Context) {
        context.metrics.grpc_received(self.method.id() as usize - 1);
        self.pending_responses += 1;
        let (route, request_id) = (self.route(), (self.connection, self.number));
        self.record.group = route.group();
        match request::action_of(route, message, &mut self.record, context) {
            Ok(Action::Call(call)) => {
                context.send_as(route, request_id, &self.claim, call);
            }
            Ok(Action::Respond(message)) => self.send_message(message, http, context),
            Ok(Action::Recipe(recipe)) => {
                let recipe = self.recipe.insert(recipe);
                let output = recipe.begin(route, request_id, &self.claim, context);
                self.send_recipe_output(output, http, context);
            }
            // An empty watch request. The health service has no gateway path.
            Ok(Action::SendAndKeepOpen(_) | Action::Nothing) => {}
            Err(status) => self.fail(&status, http, context),
        }
    }

    /// Handles a response from the replica.
    pub fn on_response(
        &mut self,
        response: &mut CallResponse,
        http: &mut dyn ResponseWriter,
        context: &mut Context,
    ) {
        if self.is_ending() {
            return;
        }
        if let Some(recipe) = &mut self.recipe {
            let output = recipe.on_response(&response.outcome, context);
            return self.send_recipe_output(output, http, context);
        }
        if let Some(status) = error_status(&response.outcome) {
            return self.fail(&status, http, context);
        }
        if let Outcome::Backup(Ok(piece)) = &response.outcome {
            backup::for_each_message(piece, context, |message, context| {
                self.send_message(message.to_vec(), http, context);
            });
            self.needs_backup_piece = piece.checksum.is_none();
            if !self.needs_backup_piece {
                self.end_stream(http, context);
            }
            return;
        }
        self.record.on_outcome(&response.outcome);
        if let Some(large) = LargeResponse::take_from(self.method, response, context) {
            let (pieces, charge) = large.into_message();
            self.record.response_bytes = pieces.size_bytes();
            let json = JsonPieces::of_pieces(self.method, pieces);
            return self.send_in_pieces(json, charge, http, context);
        }
        let mut message = Vec::new();
        let responder = context.responder(response.raft_term);
        response::encode(&mut message, &responder, (self.method, &response.outcome), context);
        self.send_message(message, http, context);
        self.pending_responses = self.pending_responses.saturating_sub(1);
        self.end_if_complete(http, context);
    }

    /// Handles watch events for this RPC.
    pub fn on_events(
        &mut self,
        batch: &WatchBatch,
        delivery: &WatchDelivery,
        shared: &mut SharedEvents,
        http: &mut dyn ResponseWriter,
        context: &mut Context,
    ) {
        if self.is_ending() {
            return;
        }
        self.uncredited_bytes += delivery.size_bytes;
        if self.recipe.is_none() {
            if self.backlog.is_empty()
                && let Some(line) = shared.json(batch, delivery, context)
            {
                self.record.response_bytes = delivery.size_bytes;
                context.metrics.grpc_sent(self.method.id() as usize - 1);
                self.begin_stream(http);
                return http.send_chunk(line);
            }
            let mut message = Vec::new();
            response::encode_events(&mut message, batch, delivery, context);
            return self.send_message(message, http, context);
        }
        for event in delivery.events(batch) {
            let is_ending = self.is_ending();
            let Some(recipe) = self.recipe.as_mut().filter(|_| !is_ending) else { return };
            let output = recipe.on_event(delivery.watch_id, &event, batch.header_revision, context);
            self.send_recipe_output(output, http, context);
        }
    }

    /// Handles a watch notice for this RPC.
    pub fn on_notice(
        &mut self,
        notice: &WatchNotice,
        http: &mut dyn ResponseWriter,
        context: &mut Context,
    ) {
        if self.is_ending() || notice.kind.is_only_for_grpc() {
            return;
        }
        if let Some(recipe) = &mut self.recipe {
            let output = recipe.on_notice(notice.watch_id, notice.kind, context);
            return self.send_recipe_output(output, http, context);
        }
        let mut message = Vec::new();
        response::encode_notice(&mut message, notice, context);
        self.send_message(message, http, context);
    }

    /// Returns watch credit or requests the next backup piece, after the output has been taken.
    pub fn credit(&mut self, context: &mut Context) {
        if !self.backlog.is_empty() {
            return;
        }
        let request_id = (self.connection, self.number);
        if std::mem::take(&mut self.needs_backup_piece) && !self.is_over {
            context.send_as(self.route(), request_id, &self.claim, Call::Backup { cut: 0 });
        }
        let size_bytes = std::mem::take(&mut self.uncredited_bytes);
        if 0 < size_bytes && !self.is_over {
            context.send(self.route(), request_id, Call::WatchCredit { size_bytes });
        }
    }

    /// Cancels the RPC because the client has disconnected.
    pub fn abandon(&self, context: &mut Context) {
        if !self.is_over {
            self.end_at_replica(true, context);
            context.on_call_ended(&self.record, &self.claim, &status::CANCELED);
        }
    }

    fn send_recipe_output(
        &mut self,
        output: RecipeOutput,
        http: &mut dyn ResponseWriter,
        context: &mut Context,
    ) {
        match output {
            RecipeOutput::Pending => {}
            RecipeOutput::Message(message) | RecipeOutput::Last(message) => {
                self.send_message(message, http, context)
            }
            RecipeOutput::Failure(status) => self.fail(&status, http, context),
        }
    }

    /// Sends a protobuf message as JSON. This ends a unary RPC.
    fn send_message(
        &mut self,
        message: Vec<u8>,
        http: &mut dyn ResponseWriter,
        context: &mut Context,
    ) {
        self.record.response_bytes = message.len();
        if LARGE_RESPONSE_BYTES_MIN <= message.len() || !self.backlog.is_empty() {
            let json = JsonPieces::of_message(self.method, message);
            return self.send_in_pieces(json, Charge::default(), http, context);
        }
        context.metrics.grpc_sent(self.method.id() as usize - 1);
        let mut body = Vec::new();
        let write = match self.method.kind() {
            Kind::Unary => json::write_response,
            Kind::ServerStream | Kind::BidiStream => json::write_stream_response,
        };
        write(&mut body, self.method, &message).expect("this server encoded the message");
        if self.method.kind() == Kind::Unary {
            http.respond(200, JSON, &body);
            return self.finish(&OK, context);
        }
        self.begin_stream(http);
        http.send_chunk(&body);
    }

    /// Adds a message to the backlog, and sends as much of that as possible.
    fn send_in_pieces(
        &mut self,
        json: JsonPieces,
        charge: Charge,
        http: &mut dyn ResponseWriter,
        context: &mut Context,
    ) {
        context.metrics.grpc_sent(self.method.id() as usize - 1);
        self.begin_stream(http);
        self.backlog.push(json, charge, context.memory.responses(self.record.group));
        if self.method.kind() == Kind::Unary {
            self.ending = Some(OK);
        }
        self.resume(http, context);
    }

    /// Sends more of the backlog, after the client has read some output. This may finish the RPC.
    pub fn resume(&mut self, http: &mut dyn ResponseWriter, context: &mut Context) {
        self.backlog.send(http);
        match self.ending.take_if(|_| self.backlog.is_empty()) {
            Some(status) if status == OK => self.end_stream(http, context),
            Some(status) => self.fail(&status, http, context),
            None => {}
        }
    }

    /// Ends the RPC with an error, after its backlog.
    pub fn fail(&mut self, status: &Status, http: &mut dyn ResponseWriter, context: &mut Context) {
        if !self.backlog.is_empty() {
            self.ending.get_or_insert_with(|| status.clone());
            return;
        }
        if self.method.kind() == Kind::Unary {
            refuse(http, status);
            return self.finish(status, context);
        }
        let mut body = Vec::new();
        json::write_stream_error(&mut body, status);
        if self.is_begun {
            http.send_chunk(&body);
            http.end_chunks();
        } else {
            http.respond(status.code.http_status(), JSON, &body);
        }
        self.finish(status, context);
    }

    fn begin_stream(&mut self, http: &mut dyn ResponseWriter) {
        if !self.is_begun {
            self.is_begun = true;
            http.begin_chunks(200, JSON);
        }
    }

    fn end_stream(&mut self, http: &mut dyn ResponseWriter, context: &mut Context) {
        if !self.backlog.is_empty() {
            self.ending.get_or_insert(OK);
            return;
        }
        if !self.is_begun {
            // There were no requests, and an empty response has no content type.
            http.begin_chunks(200, "");
        }
        http.end_chunks();
        self.finish(&OK, context);
    }

    fn finish(&mut self, status: &Status, context: &mut Context) {
        self.end_at_replica(*status != OK, context);
        self.is_over = true;
        context.on_call_ended(&self.record, &self.claim, status);
    }

    /// Makes the replica release what it holds for this RPC.
    fn end_at_replica(&self, is_given_up: bool, context: &mut Context) {
        if let Some(recipe) = &self.recipe {
            return recipe.end(is_given_up, context);
        }
        let Some(route) = self.destination.route() else { return };
        let held = self.method.properties().held;
        if (is_given_up || held == Held::Watches)
            && let Some(call) = Call::releasing(held)
        {
            context.send(route, (self.connection, self.number), call);
        }
    }
}
