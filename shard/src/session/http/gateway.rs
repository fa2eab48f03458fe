//! etcd's JSON gateway: runs an RPC for an HTTP request and returns the result as JSON.
//!
//! Invariants:
//! - The request's JSON is converted to a protobuf message and then takes the same path as a gRPC
//!   request.
//! - A unary call has one response.
//! - A streaming call responds with lines of `{"result":...}` until all its requests have been
//!   served or the client disconnects.
//! - Watch events are flow-controlled: the store delivers more events only after the connection has
//!   taken the earlier ones from the gateway's output.
//! - Over WebSocket the first message is the request body, and later messages are further requests
//!   of a streaming RPC.
//!
//! etcd's behaviour is recorded in tests/e2e/etcd/scripts/gateway.txt.

use api::status;
use api::status::{Code, Status};
use net::etcd::json;
use net::etcd::method::{Kind, Method};
use net::grpc::metadata::MalformedTimeout;
use net::http1::Http1;

use crate::call::{
    Call, CallResponse, Claim, Outcome, Unavailable, WatchBatch, WatchDelivery, WatchNotice,
};
use crate::input::ConnectionId;
use crate::limits::GATEWAY_LIST_BYTES_MAX;
use crate::session::concurrency::{Recipe, RecipeOutput};
use crate::session::errors::{OK, error_status, status_of};
use crate::session::grpc::request::Action;
use crate::session::grpc::{backup, request, response};
use crate::session::method::{Held, properties};
use crate::session::{Context, grpc};

const JSON: &str = "application/json";
/// The maximum number of outstanding requests from one body.
const REQUESTS_MAX: usize = 1_024;
/// The allowance in a request body for field names and punctuation.
const BODY_OVERHEAD_BYTES: usize = 64 << 10;
/// Converting a list to JSON takes about this many times its size in memory.
const JSON_COPIES: usize = 4;

/// Writes the HTTP response of a gateway call, over HTTP/1 or an HTTP/2 stream.
pub(crate) trait ResponseWriter {
    /// Sends a complete response.
    fn respond(&mut self, status: u16, content_type: &str, body: &[u8]);
    /// Starts a response of unknown length.
    fn begin_chunks(&mut self, status: u16, content_type: &str);
    /// Sends a chunk of the response.
    fn send_chunk(&mut self, bytes: &[u8]);
    /// Ends the chunked response.
    fn end_chunks(&mut self);
    /// Whether so much output is waiting that no large response may be added.
    fn is_full(&self) -> bool;
    /// Whether more requests may follow those of the body.
    fn is_open_ended(&self) -> bool {
        false
    }
}

impl ResponseWriter for Http1 {
    fn respond(&mut self, status: u16, content_type: &str, body: &[u8]) {
        Http1::respond(self, status, content_type, body);
    }

    fn begin_chunks(&mut self, status: u16, content_type: &str) {
        Http1::begin_chunks(self, status, content_type);
    }

    fn send_chunk(&mut self, bytes: &[u8]) {
        Http1::send_chunk(self, bytes);
    }

    fn end_chunks(&mut self) {
        Http1::end_chunks(self);
    }

    fn is_full(&self) -> bool {
        // HTTP/1 handles one request at a time, so responses cannot pile up.
        false
    }

    fn is_open_ended(&self) -> bool {
        self.is_upgraded()
    }
}

/// Whether `path` is under the gateway's prefixes, whether or not it names a method.
pub(crate) fn is_path(path: &str) -> bool {
    ["/v3/", "/v3beta/"].iter().any(|start| path.starts_with(start))
}

/// The method, credentials and deadline from a gateway request's headers.
pub(crate) struct GatewayRequest {
    method: Method,
    claim: Claim,
    deadline_us: Option<u64>,
}

impl GatewayRequest {
    /// Validates a request's verb, path and timeout.
    pub fn new(
        verb: &str,
        path: &str,
        token: &[u8],
        timeout: Option<Result<u64, MalformedTimeout>>,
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
        Ok(GatewayRequest { method, claim: Claim::from_token(token), deadline_us })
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

/// The error to return if an outcome is too large to convert to JSON. A list that cannot be
/// paginated may be as large as memory allows, and a single value is not limited here.
fn too_large_for_json(outcome: &Outcome, context: &Context) -> Option<Unavailable> {
    let size = outcome.size();
    // Anything that one request can write can be read back.
    let request_bytes = context.config.clients.max_request_bytes + grpc::MESSAGE_SLACK_BYTES;
    if !size.is_large_list() || size.bytes <= GATEWAY_LIST_BYTES_MAX.max(request_bytes) {
        return None;
    }
    if is_key_read(outcome) {
        Some(Unavailable::ResponseTooLarge)
    } else if size.bytes <= context.memory.limit_bytes() / JSON_COPIES {
        None
    } else if let Outcome::Applied(response) = outcome {
        Some(Unavailable::for_lost_response(response))
    } else {
        Some(Unavailable::ResponseTooLarge)
    }
}

/// Whether this is the result of a read of keys, which the client can repeat or paginate.
fn is_key_read(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Range(_) | Outcome::ReadTxn(_) => true,
        Outcome::Applied(_)
        | Outcome::LeaseKeepAlive { .. }
        | Outcome::LeaseTimeToLive(_)
        | Outcome::LeaseLeases { .. }
        | Outcome::Status(_)
        | Outcome::Auth(_)
        | Outcome::Refused(_)
        | Outcome::Hash { .. }
        | Outcome::HashKv(_)
        | Outcome::Backup(_)
        | Outcome::AlarmList { .. }
        | Outcome::MemberList(_)
        | Outcome::MembersChanged { .. }
        | Outcome::Done
        | Outcome::Upgraded(_)
        | Outcome::NoDowngrade
        | Outcome::Health(_)
        | Outcome::Failed(_) => false,
    }
}

/// The state of one RPC made through the gateway.
pub(crate) struct GatewayCall {
    connection: ConnectionId,
    /// The request's number on its connection, which is the `stream` of its origin.
    number: u64,
    /// The caller's credentials.
    claim: Claim,
    method: Method,
    /// The caller's deadline.
    deadline_us: Option<u64>,
    begun_us: u64,
    recipe: Option<Box<Recipe>>,
    /// The number of request messages that have not had a response.
    pending_responses: usize,
    /// Whether the headers of a streaming response have been sent.
    is_begun: bool,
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
        let GatewayRequest { method, claim, deadline_us } = request;
        let mut call = GatewayCall {
            connection,
            number,
            claim,
            method,
            deadline_us,
            begun_us: context.now_us,
            recipe: None,
            pending_responses: 0,
            is_begun: false,
            is_over: false,
            uncredited_bytes: 0,
            needs_backup_piece: false,
        };
        context.metrics.grpc_started(method.id() as usize - 1);
        call.submit_all(body, http, context);
        call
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

    /// Whether few enough requests are outstanding to accept another WebSocket message.
    pub fn takes_more(&self) -> bool {
        self.pending_responses < REQUESTS_MAX
    }

    fn submit_all(&mut self, body: &[u8], http: &mut dyn ResponseWriter, context: &mut Context) {
        let is_bidi = self.method.kind() == Kind::BidiStream;
        let (mut rest, pending_before) = (body, self.pending_responses);
        while !self.is_over {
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
            if !self.is_over {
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

    /// Whether the caller's deadline has passed.
    pub fn is_late(&self, now_us: u64) -> bool {
        self.deadline_us.is_some_and(|at_us| at_us <= now_us)
    }

    /// Whether this RPC is request `number` of its connection.
    pub fn is_for(&self, number: u64) -> bool {
        self.number == number
    }

    fn submit(&mut self, message: &[u8], http: &mut dyn ResponseWriter, context: &mut Context) {
        context.metrics.grpc_received(self.method.id() as usize - 1);
        self.pending_responses += 1;
        match request::action_of(self.method, message, context) {
            Ok(Action::Call(call)) => {
                context.call_as(self.connection, self.number, &self.claim, call);
            }
            Ok(Action::Respond(message)) => self.send_message(&message, http, context),
            Ok(Action::Recipe(recipe)) => {
                let recipe = self.recipe.insert(recipe);
                let request_id = (self.connection, self.number);
                let output = recipe.begin(request_id, &self.claim, context);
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
        response: &CallResponse,
        http: &mut dyn ResponseWriter,
        context: &mut Context,
    ) {
        if let Some(recipe) = &mut self.recipe {
            let output = recipe.on_response(&response.outcome, context);
            return self.send_recipe_output(output, http, context);
        }
        if let Some(status) = error_status(&response.outcome) {
            return self.fail(&status, http, context);
        }
        if let Outcome::Backup(Ok(piece)) = &response.outcome {
            backup::for_each_message(piece, context, |message, context| {
                self.send_message(message, http, context);
            });
            self.needs_backup_piece = piece.checksum.is_none();
            if !self.needs_backup_piece {
                self.end_stream(http, context);
            }
            return;
        }
        if let Some(why) = too_large_for_json(&response.outcome, context) {
            return self.fail(&status_of(why), http, context);
        }
        if is_key_read(&response.outcome) && http.is_full() {
            return self.fail(&status::TOO_MANY_REQUESTS, http, context);
        }
        let mut message = Vec::new();
        let responder = context.responder(response.raft_term);
        response::encode(&mut message, &responder, &response.outcome, context);
        self.send_message(&message, http, context);
        self.pending_responses = self.pending_responses.saturating_sub(1);
        self.end_if_complete(http, context);
    }

    /// Handles watch events for this RPC.
    pub fn on_events(
        &mut self,
        batch: &WatchBatch,
        delivery: &WatchDelivery,
        http: &mut dyn ResponseWriter,
        context: &mut Context,
    ) {
        self.uncredited_bytes += delivery.size_bytes;
        if self.recipe.is_none() {
            let mut message = Vec::new();
            response::encode_events(&mut message, batch, delivery, context);
            return self.send_message(&message, http, context);
        }
        for event in delivery.events(batch) {
            let Some(recipe) = self.recipe.as_mut().filter(|_| !self.is_over) else { return };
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
        if let Some(recipe) = &mut self.recipe {
            let output = recipe.on_notice(notice.watch_id, notice.kind, context);
            return self.send_recipe_output(output, http, context);
        }
        let mut message = Vec::new();
        response::encode_notice(&mut message, notice, context);
        self.send_message(&message, http, context);
    }

    /// Returns watch credit or requests the next backup piece, after the output has been taken.
    pub fn credit(&mut self, context: &mut Context) {
        if std::mem::take(&mut self.needs_backup_piece) && !self.is_over {
            context.call_as(self.connection, self.number, &self.claim, Call::Backup);
        }
        let size_bytes = std::mem::take(&mut self.uncredited_bytes);
        if 0 < size_bytes && !self.is_over {
            context.call(self.connection, self.number, Call::WatchCredit { size_bytes });
        }
    }

    /// Cancels the RPC because the client has disconnected.
    pub fn abandon(&self, context: &mut Context) {
        if !self.is_over {
            self.end_at_replica(true, context);
            context.on_call_ended(self.method, Code::Canceled as u32, self.begun_us);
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
                self.send_message(&message, http, context)
            }
            RecipeOutput::Failure(status) => self.fail(&status, http, context),
        }
    }

    /// Sends a protobuf message as JSON. This finishes a unary RPC.
    fn send_message(
        &mut self,
        message: &[u8],
        http: &mut dyn ResponseWriter,
        context: &mut Context,
    ) {
        context.metrics.grpc_sent(self.method.id() as usize - 1);
        let mut body = Vec::new();
        let write = match self.method.kind() {
            Kind::Unary => json::write_response,
            Kind::ServerStream | Kind::BidiStream => json::write_stream_response,
        };
        write(&mut body, self.method, message).expect("this server encoded the message");
        if self.method.kind() == Kind::Unary {
            http.respond(200, JSON, &body);
            return self.finish(&OK, context);
        }
        self.begin_stream(http);
        http.send_chunk(&body);
    }

    /// Ends the RPC with an error.
    pub fn fail(&mut self, status: &Status, http: &mut dyn ResponseWriter, context: &mut Context) {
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
        context.on_call_ended(self.method, status.code as u32, self.begun_us);
    }

    /// Makes the replica release what it holds for this RPC.
    fn end_at_replica(&self, is_given_up: bool, context: &mut Context) {
        if let Some(recipe) = &self.recipe {
            return recipe.end(is_given_up, context);
        }
        let held = properties(self.method).held;
        let is_finished_read = held == Held::Read && !is_given_up;
        if !is_finished_read && let Some(call) = held.release() {
            context.call(self.connection, self.number, call);
        }
    }
}
