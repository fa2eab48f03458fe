//! A client with which a test sends requests to a single simulated member ([`SimMember`]). It
//! speaks corestone's own binary protocol, using the production codec and no sockets.

use api::LoginProof;
use api::wire::{
    Answer, ClientHello, ClientRequest, ClientSession, Message, Opcode, Request, ShardReport,
    Versions, WireResponseHeader,
};
use shard::input::{ConnectionId, ListenerKind};

use crate::member::SimMember;

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The gRPC status code.
    pub code: u32,
    /// The message, in etcd's wording.
    pub message: String,
}

/// The result of a request.
pub type Outcome = Result<(WireResponseHeader, Answer), Failure>;

/// A message received by a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchUpdate {
    /// The watch was created at this revision.
    Created(i64),
    /// (is delete, key, mod revision) of each event.
    Events(Vec<(bool, Vec<u8>, i64)>),
    /// All events up to this revision have been delivered.
    Progress(i64),
    /// The watch was canceled. Holds the compact revision and the reason.
    Canceled(i64, String),
}

/// One connection and the responses received on it.
pub struct SimClient {
    /// The state of the protocol.
    pub session: ClientSession,
    /// The connection's ID at the member.
    pub connection: ConnectionId,
    /// The results received, each with its request ID.
    pub outcomes: Vec<(u64, Outcome)>,
    /// The watch messages received, each with its watch ID.
    pub watch_updates: Vec<(u64, WatchUpdate)>,
    /// Responses to version requests, in order of arrival.
    pub versions: Vec<Versions>,
    /// The epoch in the last report of conditions.
    pub epoch: u64,
    /// The proof of the last login.
    pub proof: LoginProof,
}

impl SimClient {
    /// Connects and completes the handshake.
    pub fn connect(member: &mut SimMember) -> SimClient {
        SimClient::connect_with(member, api::wire::FEATURES)
    }

    /// Like [`SimClient::connect`], with these feature bits.
    pub fn connect_with(member: &mut SimMember, features: u64) -> SimClient {
        let connection = member.connect(ListenerKind::Binary);
        let session =
            ClientSession::new(&ClientHello { client: "sim", features, ..ClientHello::default() });
        let (outcomes, watch_updates, versions, epoch, proof) = Default::default();
        let mut client =
            SimClient { session, connection, outcomes, watch_updates, versions, epoch, proof };
        client.exchange(member);
        assert!(client.session.server().is_some(), "the handshake completed");
        client
    }

    /// Queues a request and returns its ID. `exchange` sends it and receives the response.
    pub fn send(&mut self, request: &impl ClientRequest) -> u64 {
        self.session.request(request).expect("test requests fit")
    }

    /// Sends the queued requests, runs the member until it is idle, and reads what it sent.
    pub fn exchange(&mut self, member: &mut SimMember) {
        self.flush(member);
        member.settle();
        self.fetch(member);
    }

    /// Sends the queued requests without running the member.
    pub fn flush(&mut self, member: &mut SimMember) {
        let bytes = self.session.take_output(Vec::new());
        member.receive(self.connection, bytes);
    }

    /// Reads what the member sent.
    pub fn fetch(&mut self, member: &mut SimMember) {
        let bytes = member.take_sent(self.connection);
        let (outcomes, watch_updates) = (&mut self.outcomes, &mut self.watch_updates);
        let fed = self.session.feed(&bytes, &mut |message| match message {
            Message::Hello(_) | Message::Reconnect { .. } | Message::GoAway { .. } => {}
            Message::Response {
                opcode: Opcode::VersionsReply | Opcode::ClusterUpgradeReply,
                body,
                ..
            } => {
                self.versions
                    .push(Versions::decode(body).expect("the server's responses decode").1);
            }
            Message::Response { opcode: Opcode::ConditionsReply, body, .. } => {
                self.epoch = ShardReport::decode_all(body, true)[0].epoch;
            }
            Message::Response { request_id, opcode: Opcode::ExtendedTxnReply, body } => {
                let (header, response) =
                    api::wire::decode_extended_reply(body).expect("the server's responses decode");
                outcomes.push((request_id, Ok((header, Answer::Txn(response.txn)))));
            }
            Message::Response { request_id, opcode, mut body } => {
                if let (Opcode::AuthenticateReply, Some((header, proof))) =
                    (opcode, body.split_last_chunk())
                {
                    (body, self.proof) = (header, LoginProof(*proof));
                }
                let response = Answer::decode(opcode, body).expect("the server's responses decode");
                outcomes.push((request_id, Ok(response)));
            }
            Message::Error { request_id, code, message }
            | Message::Settled { request_id, code, message, .. } => {
                let message = message.to_string();
                outcomes.push((request_id, Err(Failure { code, message })));
            }
            Message::WatchCreated { watch_id, header } => {
                watch_updates.push((watch_id, WatchUpdate::Created(header.revision)));
            }
            Message::WatchEvents { watch_id, events, .. } => {
                let changes = events.iter().map(|event| {
                    let is_delete = event.event_type == api::EventType::Delete;
                    (is_delete, event.kv.key.to_vec(), event.kv.mod_revision)
                });
                watch_updates.push((watch_id, WatchUpdate::Events(changes.collect())));
            }
            Message::WatchProgressed { watch_id, header } => {
                watch_updates.push((watch_id, WatchUpdate::Progress(header.revision)));
            }
            Message::WatchCanceled { watch_id, canceled, .. } => {
                let reason = canceled.reason.to_string();
                watch_updates
                    .push((watch_id, WatchUpdate::Canceled(canceled.compact_revision, reason)));
            }
        });
        fed.expect("the server's bytes are well-formed");
    }

    /// Sends one request and returns its result.
    pub fn call(&mut self, member: &mut SimMember, request: &Request<'_>) -> Outcome {
        let id = self.send(request);
        self.exchange(member);
        self.outcome(id).expect("the member responded")
    }

    /// Grants a watch more flow-control credit.
    pub fn credit(&mut self, watch: u64, credit_bytes: i64) {
        self.session.watch_credit(watch, credit_bytes);
    }

    /// Cancels a watch.
    pub fn cancel(&mut self, watch: u64) {
        self.session.watch_cancel(watch);
    }

    /// Requests a progress notification for a watch.
    pub fn progress(&mut self, watch: u64) {
        self.session.watch_progress(watch);
    }

    /// Removes and returns the result of a request, if it has arrived.
    pub fn outcome(&mut self, id: u64) -> Option<Outcome> {
        let slot = self.outcomes.iter().position(|(known, _)| *known == id)?;
        Some(self.outcomes.remove(slot).1)
    }
}
