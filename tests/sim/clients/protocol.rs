//! Gives simulated clients one interface to both client protocols: gRPC and corestone's own binary
//! protocol.
//!
//! Invariants:
//! - A call is recorded for the correctness checks in the same form whichever protocol carried it.

use api::wire::{
    ClientHello, ClientRequest, ClientSession, FEATURE_COORDINATION, FEATURE_FAILOVER,
    FEATURE_REPEATS, FEATURES, FailoverRequest, KeyspaceRequest, Message, Opcode, Password,
    ShardReport, WatchCreateRequest, WatchFilter, events_cost_bytes,
};
use api::{Stamp, wire};
use shard::input::ListenerKind;

use super::grpc;
use super::session::Protocol;
use crate::check::watches::WatchMessage;
use crate::model::watch::WatchSpec;
use crate::model::{Failure, Request, Response};
use crate::plan::Plan;
use crate::random::Random;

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
    /// A write failed in the log, so that no other copy will fare differently.
    Settled {
        /// The call's ID.
        id: u64,
        /// The group's epoch.
        epoch: u64,
        /// The error.
        failure: Failure,
    },
    /// The member has reported the group's epoch.
    Epoch(u64),
    /// The connection's watch received a message.
    Watch(WatchMessage),
    /// The connection is no longer usable.
    Finished,
}

/// Which protocol a client speaks.
#[derive(Clone, Debug)]
pub enum ProtocolKind {
    /// The binary protocol, in the default keyspace or in a selected one.
    Binary(Option<Selection>),
    /// gRPC with these options.
    Grpc(grpc::GrpcOptions),
}

/// The group that a client of the binary protocol selects.
#[derive(Clone, Debug)]
pub struct Selection {
    /// The keyspace's name.
    pub name: String,
    /// The shard, if the keyspace has several.
    pub shard: Option<u16>,
    /// The client logs in as root.
    pub logs_in: bool,
}

impl Selection {
    /// Requests the group and the login, and returns the number of responses to wait for.
    pub fn request(&self, session: &mut ClientSession) -> usize {
        let select = KeyspaceRequest::Select { name: &self.name, id: 0 };
        session.request_to(self.shard, &select).expect("it is small");
        if self.logs_in {
            session.request_to(self.shard, &LOGIN).expect("it is small");
        }
        1 + usize::from(self.logs_in)
    }
}

impl ProtocolKind {
    /// Draws the protocol of a client of the default keyspace.
    pub fn draw(plan: &Plan, random: &mut Random) -> ProtocolKind {
        let is_vast = 300 < plan.value_size_bytes_max || 1_000 < plan.conditions.latency_us;
        match random.chance(plan.grpc_permille) {
            true => ProtocolKind::Grpc(grpc::GrpcOptions::draw(random, is_vast)),
            false => ProtocolKind::Binary(None),
        }
    }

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
    /// The binary protocol.
    Binary(Box<BinarySession>),
    /// gRPC.
    Grpc(Box<grpc::Session>),
}

/// The state of a connection in the binary protocol.
#[derive(Debug)]
pub struct BinarySession {
    session: ClientSession,
    selection: Option<Selection>,
    /// The responses that the selection and the login still wait for.
    awaited: usize,
    /// The ID of the connection's watch.
    watch: Option<u64>,
    /// The client stamps its writes.
    repeats: bool,
}

impl BinarySession {
    fn new(selection: Option<Selection>, repeats: bool) -> BinarySession {
        let features = FEATURES
            | if repeats { FEATURE_FAILOVER | FEATURE_REPEATS | FEATURE_COORDINATION } else { 0 };
        let hello = ClientHello { client: "simulated", features, ..ClientHello::default() };
        let mut session = ClientSession::new(&hello);
        let mut awaited = selection.as_ref().map_or(0, |it| it.request(&mut session));
        if repeats {
            session.request(&FailoverRequest::Conditions).expect("it is small");
            awaited += 1;
        }
        BinarySession { session, selection, awaited, watch: None, repeats }
    }

    fn shard(&self) -> Option<u16> {
        self.selection.as_ref().and_then(|selection| selection.shard)
    }

    fn request(&mut self, request: &impl ClientRequest, stamp: Option<&Stamp>) -> u64 {
        self.session
            .request_with(self.shard(), request, stamp.map(Stamp::encode))
            .expect("drawn requests fit")
    }

    fn feed(&mut self, bytes: &[u8], on_incoming: &mut dyn FnMut(Incoming)) -> bool {
        let shard = usize::from(self.shard().unwrap_or(0));
        let (mut taken_bytes, awaited) = (0, &mut self.awaited);
        let is_valid = Protocol::feed(&mut self.session, bytes, &mut |message| match message {
            Message::Response { opcode: Opcode::ConditionsReply, body, .. } => {
                *awaited -= 1;
                let reports = ShardReport::decode_all(body, true);
                on_incoming(Incoming::Epoch(reports.get(shard).map_or(0, |report| report.epoch)));
            }
            Message::Response { .. } if 0 < *awaited => *awaited -= 1,
            Message::Error { .. } if 0 < *awaited => on_incoming(Incoming::Finished),
            message => {
                if let Message::WatchEvents { events, .. } = &message {
                    taken_bytes += events_cost_bytes(events);
                }
                translate(message, on_incoming);
            }
        });
        if let (Some(watch), 1..) = (self.watch, taken_bytes) {
            self.session.watch_credit(watch, taken_bytes);
        }
        is_valid
    }
}

/// The name of the only user.
pub const USER: &str = "root";
/// That user's password.
pub const PASSWORD: &str = "simulated";
const LOGIN: wire::Request<'_> =
    wire::Request::Authenticate { name: USER, password: Password(PASSWORD) };

/// Asks to run a connection's later requests as that user.
pub fn log_in(session: &mut ClientSession) {
    session.request(&LOGIN).expect("it is small");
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
            ProtocolKind::Binary(selection) => {
                ProtocolSession::Binary(Box::new(BinarySession::new(selection.clone(), false)))
            }
            ProtocolKind::Grpc(options) => {
                ProtocolSession::Grpc(Box::new(grpc::Session::new(options.clone())))
            }
        }
    }

    /// Has later connections ask for the epoch, if the protocol has stamps.
    pub fn allow_stamps(&mut self) {
        if let ProtocolSession::Binary(binary) = self {
            binary.repeats = true;
        }
    }

    /// Starts a call and returns its ID. Only gRPC uses `timeout_ms`.
    pub fn call(
        &mut self,
        request: &Request,
        stamp: Option<&Stamp>,
        timeout_ms: Option<u64>,
    ) -> u64 {
        match self {
            ProtocolSession::Binary(binary) => binary.request(&request.wire(), stamp),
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
        let binary = match self {
            ProtocolSession::Binary(binary) => binary,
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
        binary.watch = Some(binary.request(&wire::Request::WatchCreate(create), None));
    }

    /// Requests a progress notification for the watch.
    pub fn request_progress(&mut self) {
        match self {
            ProtocolSession::Binary(binary) => {
                binary.watch.into_iter().for_each(|watch| binary.session.watch_progress(watch))
            }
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
            ProtocolSession::Binary(binary) => {
                Protocol::is_established(&binary.session) && binary.awaited == 0
            }
            ProtocolSession::Grpc(session) => session.is_established(),
        }
    }

    fn restart(&mut self) {
        match self {
            ProtocolSession::Binary(binary) => {
                **binary = BinarySession::new(binary.selection.take(), binary.repeats)
            }
            ProtocolSession::Grpc(session) => {
                **session = grpc::Session::new(session.options().clone())
            }
        }
    }

    fn take_output(&mut self) -> Vec<u8> {
        match self {
            ProtocolSession::Binary(binary) => Protocol::take_output(&mut binary.session),
            ProtocolSession::Grpc(session) => session.take_output(),
        }
    }

    fn feed(&mut self, bytes: &[u8], on_incoming: &mut dyn FnMut(Incoming)) -> bool {
        match self {
            ProtocolSession::Binary(binary) => binary.feed(bytes, on_incoming),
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
            let decoded = match opcode {
                Opcode::ExtendedTxnReply => wire::decode_extended_reply(body)
                    .map(|(header, response)| (header, Some(Response::of_extended(response)))),
                Opcode::FenceReply => wire::decode_fence_reply(body)
                    .map(|(header, number)| (header, Some(Response::Fence { number }))),
                _ => wire::Answer::decode(opcode, body)
                    .map(|(header, response)| (header, Response::of(response))),
            };
            let (header, response) = decoded.expect("a response with a valid checksum decodes");
            let response = response.expect("only known requests are made");
            on_incoming(Incoming::Done { id, revision: header.revision, response });
        }
        Message::Error { request_id: 0, .. } | Message::GoAway { .. } => {
            on_incoming(Incoming::Finished)
        }
        Message::Error { request_id: id, code, message } => {
            on_incoming(Incoming::Failed { id, failure: Failure::new(code, message) });
        }
        Message::Settled { request_id: id, epoch, code, message } => {
            on_incoming(Incoming::Settled { id, epoch, failure: Failure::new(code, message) });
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
