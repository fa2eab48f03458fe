//! A call through the JSON gateway: an HTTP request that makes the calls a gRPC client would make.
//!
//! Invariants: the request's JSON becomes the bytes of a gRPC message and takes its way from there on;
//! a unary call has one answer; a stream is lines of `{"result":...}`, and lasts until its requests
//! are answered, or the client goes; what a watch was sent is credited once the output was taken.
//! Over WebSocket the first message is the body, and a stream of requests goes on in the later ones.
//! Source: fact sheet of the etcd v3 API, section 1; tests/e2e/etcd/scripts/gateway.txt.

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
use crate::session::grpc::request::Action;
use crate::session::grpc::{backup, request, response};
use crate::session::{Context, grpc, status_of};

const JSON: &str = "application/json";
const OK: Status = Status::fixed(Code::Ok, "");
/// Requests of one body that are not answered yet.
const REQUESTS_MAX: usize = 1_024;
/// Of a body, for the names of fields.
const BODY_OVERHEAD_BYTES: usize = 64 << 10;
/// Making JSON of a list takes about so many times its size.
const JSON_COPIES: usize = 4;

/// Where a call's answer goes: a request of HTTP/1, or a stream of HTTP/2.
pub(crate) trait ResponseWriter {
    /// The answer in full.
    fn respond(&mut self, status: u16, content_type: &str, body: &[u8]);
    /// The beginning of an answer whose size is not known.
    fn begin_chunks(&mut self, status: u16, content_type: &str);
    /// A piece of it.
    fn send_chunk(&mut self, bytes: &[u8]);
    /// Its end.
    fn end_chunks(&mut self);
    /// Whether so much waits for the client already that nothing large is to be added.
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
        // One request after the other.
        false
    }

    fn is_open_ended(&self) -> bool {
        self.is_upgraded()
    }
}

/// Whether a path is one of the gateway's, known or not.
pub(crate) fn is_path(path: &str) -> bool {
    ["/v3/", "/v3beta/"].iter().any(|start| path.starts_with(start))
}

/// What the head of a request says: who asks for what, and for how long he waits.
pub(crate) struct GatewayRequest {
    method: Method,
    claim: Claim,
    deadline_us: Option<u64>,
}

impl GatewayRequest {
    /// The request, or its refusal.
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
        // None at all is no deadline.
        let timeout_us =
            timeout.transpose().map_err(malformed)?.filter(|timeout_us| 0 < *timeout_us);
        let deadline_us = timeout_us.map(|timeout_us| now_us.saturating_add(timeout_us));
        Ok(GatewayRequest { method, claim: Claim::from_token(token), deadline_us })
    }
}

/// Answers a request of which no call is made, or that has no answer yet, with an error.
pub(crate) fn refuse(http: &mut dyn ResponseWriter, status: &Status) {
    let mut body = Vec::new();
    json::write_error(&mut body, status);
    http.respond(status.code.http_status(), JSON, &body);
}

/// Largest body of a request: any message that gRPC would take, as JSON writes its bytes.
pub(crate) fn body_size_bytes_max(context: &Context) -> usize {
    (context.config.clients.max_request_bytes + grpc::MESSAGE_SLACK_BYTES).div_ceil(3) * 4
        + BODY_OVERHEAD_BYTES
}

/// What answers a larger one.
pub(crate) fn too_large() -> (u16, Vec<u8>) {
    let mut body = Vec::new();
    json::write_error(&mut body, &status::REQUEST_TOO_LARGE);
    (status::REQUEST_TOO_LARGE.code.http_status(), body)
}

/// Why a response is not converted to JSON. Lists that cannot be read page by page may be as large as the
/// memory allows, and a single value has no bound here.
fn too_large_for_json(outcome: &Outcome, context: &Context) -> Option<Unavailable> {
    let size = outcome.size();
    // Whatever one request may write can be read back.
    let request_bytes = context.config.clients.max_request_bytes + grpc::MESSAGE_SLACK_BYTES;
    if !size.is_large_list() || size.bytes <= GATEWAY_LIST_BYTES_MAX.max(request_bytes) {
        return None;
    }
    match outcome {
        Outcome::Range(_) | Outcome::ReadTxn(_) => Some(Unavailable::ResponseTooLarge),
        _ if size.bytes <= context.memory.limit_bytes() / JSON_COPIES => None,
        Outcome::Applied(response) => Some(Unavailable::for_lost_response(response)),
        _ => Some(Unavailable::ResponseTooLarge),
    }
}

/// A call on its way.
pub(crate) struct GatewayCall {
    connection: ConnectionId,
    /// Of the request on its connection: where its answers come to.
    number: u64,
    /// Who calls.
    claim: Claim,
    method: Method,
    /// The caller waits until then.
    deadline_us: Option<u64>,
    begun_us: u64,
    recipe: Option<Box<Recipe>>,
    /// Requests of a stream that are not answered yet.
    pending_responses: usize,
    /// The head of a stream's answer was sent.
    is_begun: bool,
    is_over: bool,
    uncredited_bytes: usize,
    /// The next piece of a backup is asked for once the output was taken.
    needs_backup_piece: bool,
}

impl GatewayCall {
    /// Makes the calls of a request; it may be over at once.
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

    /// A later message of an open-ended call. To one that has a single request it means nothing.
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

    /// Whether there is room for such a message; answers make it.
    pub fn takes_more(&self) -> bool {
        self.pending_responses < REQUESTS_MAX
    }

    fn submit_all(&mut self, body: &[u8], http: &mut dyn ResponseWriter, context: &mut Context) {
        let is_bidi = self.method.kind() == Kind::BidiStream;
        let (mut rest, owed_before) = (body, self.pending_responses);
        while !self.is_over {
            if REQUESTS_MAX <= self.pending_responses - owed_before {
                self.fail(&status::TOO_MANY_REQUESTS, http, context);
                break;
            }
            let mut message = Vec::new();
            match json::next_request(self.method, rest, &mut message) {
                Ok(Some(size_bytes)) => rest = &rest[size_bytes..],
                Ok(None) if is_bidi => break,
                // A request without fields.
                Ok(None) => {}
                // Of a body that says nothing no stream begins.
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
            // Not each of its requests has an answer: they are counted body by body.
            self.pending_responses = 0;
        }
        self.end_if_complete(http, context);
    }

    fn end_if_complete(&mut self, http: &mut dyn ResponseWriter, context: &mut Context) {
        let is_answered = self.method == Method::LeaseKeepAlive && self.pending_responses == 0;
        if is_answered && !self.is_over && !http.is_open_ended() {
            self.end_stream(http, context);
        }
    }

    /// Whether nothing more is to be said.
    pub fn is_over(&self) -> bool {
        self.is_over
    }

    /// Whether its caller waits no longer.
    pub fn is_late(&self, now_us: u64) -> bool {
        self.deadline_us.is_some_and(|at_us| at_us <= now_us)
    }

    /// Whether an answer to request `number` of the connection is this call's.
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
                let place = (self.connection, self.number);
                let said = recipe.begin(place, &self.claim, context);
                self.send_recipe_output(said, http, context);
            }
            // An empty watch request; health has no path here.
            Ok(Action::SendAndKeepOpen(_) | Action::Nothing) => {}
            Err(status) => self.fail(&status, http, context),
        }
    }

    /// A call is answered.
    pub fn on_response(
        &mut self,
        answer: &CallResponse,
        http: &mut dyn ResponseWriter,
        context: &mut Context,
    ) {
        if let Some(recipe) = &mut self.recipe {
            let said = recipe.on_response(&answer.outcome, context);
            return self.send_recipe_output(said, http, context);
        }
        if let Some(status) = response::error_status(&answer.outcome) {
            return self.fail(&status, http, context);
        }
        if let Outcome::Backup(Ok(piece)) = &answer.outcome {
            backup::for_each_message(piece, context, |message, context| {
                self.send_message(message, http, context);
            });
            self.needs_backup_piece = piece.checksum.is_none();
            if !self.needs_backup_piece {
                self.end_stream(http, context);
            }
            return;
        }
        if let Some(why) = too_large_for_json(&answer.outcome, context) {
            return self.fail(&status_of(why), http, context);
        }
        let is_read = matches!(answer.outcome, Outcome::Range(_) | Outcome::ReadTxn(_));
        if is_read && http.is_full() {
            return self.fail(&status::TOO_MANY_REQUESTS, http, context);
        }
        let mut message = Vec::new();
        let responder = grpc::responder(context, answer.raft_term);
        response::encode(&mut message, &responder, &answer.outcome, context);
        self.send_message(&message, http, context);
        self.pending_responses = self.pending_responses.saturating_sub(1);
        self.end_if_complete(http, context);
    }

    /// Events of a watch of this call.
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
            let said = recipe.on_event(delivery.watch_id, &event, batch.header_revision, context);
            self.send_recipe_output(said, http, context);
        }
    }

    /// Something else about a watch of this call.
    pub fn on_notice(
        &mut self,
        notice: &WatchNotice,
        http: &mut dyn ResponseWriter,
        context: &mut Context,
    ) {
        if let Some(recipe) = &mut self.recipe {
            let said = recipe.on_notice(notice.watch_id, notice.kind, context);
            return self.send_recipe_output(said, http, context);
        }
        let mut message = Vec::new();
        response::encode_notice(&mut message, notice, context);
        self.send_message(&message, http, context);
    }

    /// The output was taken: there is room for more.
    pub fn credit(&mut self, context: &mut Context) {
        if std::mem::take(&mut self.needs_backup_piece) && !self.is_over {
            context.call_as(self.connection, self.number, &self.claim, Call::Backup);
        }
        let size_bytes = std::mem::take(&mut self.uncredited_bytes);
        if 0 < size_bytes && !self.is_over {
            context.call(self.connection, self.number, Call::WatchCredit { size_bytes });
        }
    }

    /// The client is gone.
    pub fn abandon(&self, context: &mut Context) {
        if !self.is_over {
            self.end_at_replica(true, context);
            context.on_call_ended(self.method, Code::Canceled as u32, self.begun_us);
        }
    }

    fn send_recipe_output(
        &mut self,
        said: RecipeOutput,
        http: &mut dyn ResponseWriter,
        context: &mut Context,
    ) {
        match said {
            RecipeOutput::Pending => {}
            RecipeOutput::Message(message) | RecipeOutput::Last(message) => {
                self.send_message(&message, http, context)
            }
            RecipeOutput::Failure(status) => self.fail(&status, http, context),
        }
    }

    /// A message for the client; of a unary call the only one.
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
        write(&mut body, self.method, message).expect("the message was written here");
        if self.method.kind() == Kind::Unary {
            http.respond(200, JSON, &body);
            return self.finish(&OK, context);
        }
        self.begin_stream(http);
        http.send_chunk(&body);
    }

    /// Ends it with a status.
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
            // Nothing was asked: an empty answer is of no type.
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

    /// What the replica holds for this call goes.
    fn end_at_replica(&self, is_given_up: bool, context: &mut Context) {
        if let Some(recipe) = &self.recipe {
            return recipe.end(is_given_up, context);
        }
        match request::cancellation_of(self.method) {
            Some(Call::Abandon) if !is_given_up => {}
            farewell => {
                let call = |call| context.call(self.connection, self.number, call);
                farewell.into_iter().for_each(call);
            }
        }
    }
}
