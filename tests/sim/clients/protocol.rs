//! How a client speaks with its member: one of two protocols, the same words.
//!
//! Invariant: whichever it is, checkers are told the same facts of the same calls.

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

/// What a client is told.
#[derive(Debug)]
pub enum Incoming {
    /// A call was answered.
    Done {
        /// The call.
        id: u64,
        /// The header's revision.
        revision: i64,
        /// The answer.
        response: Response,
    },
    /// A call failed.
    Failed {
        /// The call.
        id: u64,
        /// Why.
        failure: Failure,
    },
    /// The watch was told something.
    Watch(WatchMessage),
    /// The connection is of no more use.
    Finished,
}

/// Which protocol a client speaks.
#[derive(Clone, Debug)]
pub enum ProtocolKind {
    /// The binary protocol.
    Binary,
    /// gRPC, in its own way.
    Grpc(grpc::GrpcOptions),
}

impl ProtocolKind {
    /// The same for a watch, which has to keep up with what others write.
    pub fn without_slow_reads(mut self) -> ProtocolKind {
        if let ProtocolKind::Grpc(habits) = &mut self {
            habits.http2.is_slow = false;
        }
        self
    }
}

/// A connection in either protocol.
#[derive(Debug)]
pub enum ProtocolSession {
    /// The binary protocol, and its watch.
    Binary(ClientSession, Option<u64>),
    /// gRPC.
    Grpc(Box<grpc::Session>),
}

/// Why a removed member creates no watch.
const STOPPED: &str = "etcdserver: server stopped";
/// Credit of a watch of the binary protocol.
const CREDIT_BYTES: i64 = 256 << 10;

/// A session of the binary protocol at its beginning.
pub fn new_session() -> ClientSession {
    ClientSession::new(&ClientHello { client: "simulated", ..ClientHello::default() })
}

impl ProtocolSession {
    /// A connection at its beginning.
    pub fn new(tongue: &ProtocolKind) -> ProtocolSession {
        match tongue {
            ProtocolKind::Binary => ProtocolSession::Binary(new_session(), None),
            ProtocolKind::Grpc(habits) => {
                ProtocolSession::Grpc(Box::new(grpc::Session::new(habits.clone())))
            }
        }
    }

    /// Makes a call; `timeout_ms` holds where the protocol has time limits.
    pub fn call(&mut self, request: &Request, timeout_ms: Option<u64>) -> u64 {
        match self {
            ProtocolSession::Binary(session, _) => match session.request(&request.wire()) {
                Ok(id) => id,
                Err(wire::RequestTooLarge) => panic!("drawn requests fit: {request:?}"),
            },
            ProtocolSession::Grpc(session) => session.call(request, timeout_ms),
        }
    }

    /// Time has passed: slow readers make room.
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

    /// Gives a call up, where the protocol can.
    pub fn abandon(&mut self, id: u64) -> bool {
        match self {
            ProtocolSession::Binary(..) => false,
            ProtocolSession::Grpc(session) => session.abandon(id),
        }
    }

    /// Opens the connection's watch.
    pub fn watch(&mut self, interest: &WatchSpec, start_revision: i64) {
        let (session, watch) = match self {
            ProtocolSession::Binary(session, watch) => (session, watch),
            ProtocolSession::Grpc(session) => return session.watch(interest, start_revision),
        };
        let filter = match (interest.is_without_puts, interest.is_without_deletes) {
            (false, false) => WatchFilter::All,
            (true, false) => WatchFilter::NoPut,
            (false, true) => WatchFilter::NoDelete,
            (true, true) => WatchFilter::Nothing,
        };
        let create = WatchCreateRequest {
            key: &interest.key,
            range_end: &interest.range_end,
            start_revision,
            credit_bytes: CREDIT_BYTES,
            progress_notify: true,
            prev_kv: interest.wants_previous,
            filter,
        };
        let request = wire::Request::WatchCreate(create);
        *watch = Some(session.request(&request).expect("watches are small"));
    }

    /// Asks the watch how far it is.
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

    fn feed(&mut self, bytes: &[u8], on_said: &mut dyn FnMut(Incoming)) -> bool {
        match self {
            ProtocolSession::Binary(session, watch) => {
                let mut taken_bytes = 0;
                let is_right = Protocol::feed(session, bytes, &mut |message| {
                    if let Message::WatchEvents { events, .. } = &message {
                        taken_bytes += events_cost_bytes(events);
                    }
                    translate(message, on_said);
                });
                if let (Some(watch), 1..) = (watch, taken_bytes) {
                    session.watch_credit(*watch, taken_bytes);
                }
                is_right
            }
            ProtocolSession::Grpc(session) => {
                session.feed(bytes, on_said);
                true
            }
        }
    }
}

/// A message of the binary protocol in common words.
fn translate(message: Message<'_>, on_said: &mut dyn FnMut(Incoming)) {
    match message {
        Message::Response { request_id: id, opcode, body } => {
            let (header, answer) =
                wire::Answer::decode(opcode, body).expect("answers that verify decode");
            let answer = Response::of(answer).expect("only known requests are made");
            on_said(Incoming::Done { id, revision: header.revision, response: answer });
        }
        Message::Error { request_id: 0, .. } | Message::GoAway { .. } => {
            on_said(Incoming::Finished)
        }
        Message::Error { request_id: id, code, message } => {
            on_said(Incoming::Failed { id, failure: Failure::new(code, message) });
        }
        Message::WatchCreated { header, .. } => {
            on_said(Incoming::Watch(WatchMessage::Created(header.revision)))
        }
        Message::WatchEvents { header, events, .. } => {
            on_said(Incoming::Watch(WatchMessage::Events(header.revision, events)));
        }
        Message::WatchProgressed { header, .. } => {
            on_said(Incoming::Watch(WatchMessage::Progress(header.revision)));
        }
        Message::WatchCanceled { canceled, .. } if canceled.reason == STOPPED => {
            // It was not created.
            on_said(Incoming::Finished);
        }
        Message::WatchCanceled { canceled, .. } => {
            on_said(Incoming::Watch(WatchMessage::Canceled(canceled.compact_revision)));
            on_said(Incoming::Finished);
        }
        Message::Hello(_) | Message::Reconnect { .. } => {}
    }
}
