//! Gives simulated clients one interface to both client protocols: gRPC and corestone's own binary
//! protocol.
//!
//! Invariants:
//! - A call is recorded for the correctness checks in the same form whichever protocol carried it.

use api::wire;
use api::wire::{
    ClientHello, ClientSession, Message, WatchCreateRequest, WatchFilter, events_cost_bytes,
};
use shard::input::ListenerKind;

use super::grpc;
use super::session::Protocol;
use crate::check::watches::WatchMessage;
use crate::model::watch::WatchSpec;
use crate::model::{Failure, Request, Response};

/// Something that a client received.
#[derive(Debug)]
pub enum Incoming {
    /// A call succeeded.
    Done {
        /// The call's ID.
        id: u64,
        /// The revision in the response header.
        revision: i64,
        /// The response.
        response: Response,
    },
    /// A call failed.
    Failed {
        /// The call's ID.
        id: u64,
        /// The error.
        failure: Failure,
    },
    /// The connection's watch received a message.
    Watch(WatchMessage),
    /// The connection is no longer usable.
    Finished,
}

/// Which protocol a client speaks.
#[derive(Clone, Debug)]
pub enum ProtocolKind {
    /// The binary protocol.
    Binary,
    /// gRPC with these options.
    Grpc(grpc::GrpcOptions),
}

impl ProtocolKind {
    /// Turns off slow reading. A watcher has to keep up with the writes of all other clients.
    pub fn without_slow_reads(mut self) -> ProtocolKind {
        if let ProtocolKind::Grpc(options) = &mut self {
            options.http2.is_slow = false;
        }
        self
    }
}

/// The protocol state of one connection.
#[derive(Debug)]
pub enum ProtocolSession {
    /// The binary protocol, and the ID of the connection's watch.
    Binary(ClientSession, Option<u64>),
    /// gRPC.
    Grpc(Box<grpc::Session>),
}

/// The reason that a removed member gives for refusing a watch.
const STOPPED: &str = "etcdserver: server stopped";
/// The initial flow-control credit of a watch in the binary protocol.
const CREDIT_BYTES: i64 = 256 << 10;

/// A new session of the binary protocol.
pub fn new_session() -> ClientSession {
    ClientSession::new(&ClientHello { client: "simulated", ..ClientHello::default() })
}

impl ProtocolSession {
    /// The state of a new connection.
    pub fn new(protocol: &ProtocolKind) -> ProtocolSession {
        match protocol {
            ProtocolKind::Binary => ProtocolSession::Binary(new_session(), None),
            ProtocolKind::Grpc(options) => {
                ProtocolSession::Grpc(Box::new(grpc::Session::new(options.clone())))
            }
        }
    }

    /// Starts a call and returns its ID. Only gRPC uses `timeout_ms`.
    pub fn call(&mut self, request: &Request, timeout_ms: Option<u64>) -> u64 {
        match self {
            ProtocolSession::Binary(session, _) => match session.request(&request.wire()) {
                Ok(id) => id,
                Err(wire::RequestTooLarge) => panic!("drawn requests fit: {request:?}"),
            },
            ProtocolSession::Grpc(session) => session.call(request, timeout_ms),
        }
    }

    /// Lets a slow reader send its window updates.
    pub fn tick(&mut self) {
        if let ProtocolSession::Grpc(session) = self {
            session.tick();
        }
    }

    /// Whether more calls may be made.
    pub fn accepts_calls(&self) -> bool {
        match self {
            ProtocolSession::Binary(..) => true,
            ProtocolSession::Grpc(session) => session.accepts_calls(),
        }
    }

    /// Cancels a call if the protocol can, and returns whether it did.
    pub fn abandon(&mut self, id: u64) -> bool {
        match self {
            ProtocolSession::Binary(..) => false,
            ProtocolSession::Grpc(session) => session.abandon(id),
        }
    }

    /// Opens the connection's watch.
    pub fn watch(&mut self, spec: &WatchSpec, start_revision: i64) {
        let (session, watch) = match self {
            ProtocolSession::Binary(session, watch) => (session, watch),
            ProtocolSession::Grpc(session) => return session.watch(spec, start_revision),
        };
        let filter = match (spec.is_without_puts, spec.is_without_deletes) {
            (false, false) => WatchFilter::All,
            (true, false) => WatchFilter::NoPut,
            (false, true) => WatchFilter::NoDelete,
            (true, true) => WatchFilter::Nothing,
        };
        let create = WatchCreateRequest {
            key: &spec.key,
            range_end: &spec.range_end,
            start_revision,
            credit_bytes: CREDIT_BYTES,
            progress_notify: true,
            prev_kv: spec.wants_previous,
            filter,
        };
        let request = wire::Request::WatchCreate(create);
        *watch = Some(session.request(&request).expect("watches are small"));
    }

    /// Requests a progress notification for the watch.
    pub fn request_progress(&mut self) {
        match self {
            ProtocolSession::Binary(session, Some(watch)) => session.watch_progress(*watch),
            ProtocolSession::Binary(_, None) => {}
            ProtocolSession::Grpc(session) => session.request_progress(),
        }
    }
}

impl Protocol for ProtocolSession {
    type Incoming<'a> = Incoming;

    fn listener(&self) -> ListenerKind {
        match self {
            ProtocolSession::Binary(..) => ListenerKind::Binary,
            ProtocolSession::Grpc(_) => ListenerKind::Client,
        }
    }

    fn is_established(&self) -> bool {
        match self {
            ProtocolSession::Binary(session, _) => Protocol::is_established(session),
            ProtocolSession::Grpc(session) => session.is_established(),
        }
    }

    fn restart(&mut self) {
        match self {
            ProtocolSession::Binary(session, watch) => {
                session.restart();
                *watch = None;
            }
            ProtocolSession::Grpc(session) => {
                **session = grpc::Session::new(session.options().clone())
            }
        }
    }

    fn take_output(&mut self) -> Vec<u8> {
        match self {
            ProtocolSession::Binary(session, _) => Protocol::take_output(session),
            ProtocolSession::Grpc(session) => session.take_output(),
        }
    }

    fn feed(&mut self, bytes: &[u8], on_incoming: &mut dyn FnMut(Incoming)) -> bool {
        match self {
            ProtocolSession::Binary(session, watch) => {
                let mut taken_bytes = 0;
                let is_valid = Protocol::feed(session, bytes, &mut |message| {
                    if let Message::WatchEvents { events, .. } = &message {
                        taken_bytes += events_cost_bytes(events);
                    }
                    translate(message, on_incoming);
                });
                if let (Some(watch), 1..) = (watch, taken_bytes) {
                    session.watch_credit(*watch, taken_bytes);
                }
                is_valid
            }
            ProtocolSession::Grpc(session) => {
                session.feed(bytes, on_incoming);
                true
            }
        }
    }
}

/// Converts a message of the binary protocol to the protocol-independent form.
fn translate(message: Message<'_>, on_incoming: &mut dyn FnMut(Incoming)) {
    match message {
        Message::Response { request_id: id, opcode, body } => {
            let (header, response) = wire::Answer::decode(opcode, body)
                .expect("a response with a valid checksum decodes");
            let response = Response::of(response).expect("only known requests are made");
            on_incoming(Incoming::Done { id, revision: header.revision, response });
        }
        Message::Error { request_id: 0, .. } | Message::GoAway { .. } => {
            on_incoming(Incoming::Finished)
        }
        Message::Error { request_id: id, code, message } => {
            on_incoming(Incoming::Failed { id, failure: Failure::new(code, message) });
        }
        Message::WatchCreated { header, .. } => {
            on_incoming(Incoming::Watch(WatchMessage::Created(header.revision)))
        }
        Message::WatchEvents { header, events, .. } => {
            on_incoming(Incoming::Watch(WatchMessage::Events(header.revision, events)));
        }
        Message::WatchProgressed { header, .. } => {
            on_incoming(Incoming::Watch(WatchMessage::Progress(header.revision)));
        }
        Message::WatchCanceled { canceled, .. } if canceled.reason == STOPPED => {
            // The watch was never created.
            on_incoming(Incoming::Finished);
        }
        Message::WatchCanceled { canceled, .. } => {
            on_incoming(Incoming::Watch(WatchMessage::Canceled(canceled.compact_revision)));
            on_incoming(Incoming::Finished);
        }
        Message::Hello(_) | Message::Reconnect { .. } => {}
    }
}
