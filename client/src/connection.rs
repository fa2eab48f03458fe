//! The state of one connection from the client to a server: its protocol state, the calls that wait
//! for a response, and the watches that it carries.
//!
//! Invariants:
//! - Waiting calls and watches are identified by the IDs of requests made on this connection.
//! - Once a request's bytes have been handed to the task that writes the socket, the server may
//!   have executed the request. Before that, it certainly has not.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::status::{AUTH_OLD_REVISION, INVALID_AUTH_TOKEN, USER_EMPTY};
use api::wire::{
    Answer, ClientRequest, ClientSession, Condition, FailoverRequest, HistoryReply, KeyspaceReply,
    Malformed, Message, Opcode, Request, ShardReport, Versions, WireResponseHeader,
    decode_extended_reply, decode_fence_reply,
};
use api::{ExtendedResponse, RangeResponse, Stamp};
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};

use crate::destination::{Destination, Target};
use crate::dial::Greeting;
use crate::error::Error;
use crate::health::Health;
use crate::logins::{Login, Logins};
use crate::range_stream::Rest;
use crate::refresh::Refresh;
use crate::response::ResponseHeader;
use crate::watch_table::{Opened, WatchTable};

/// The result of one attempt at a call.
pub(crate) type Outcome = Result<(ResponseHeader, Body), Failure>;

/// The body of a response. [`Answer`] is public and users may match it exhaustively, so newer kinds
/// of response get their own variant here.
#[derive(Debug)]
pub(crate) enum Body {
    Common(Answer),
    Versions(Versions),
    Keyspace(KeyspaceReply),
    History(HistoryReply),
    Extended(ExtendedResponse),
    Fence(u64),
    /// A chunk of a streamed range. The first one has the way to the rest.
    Chunk(RangeResponse, Option<Box<Rest>>),
}

impl Body {
    fn decode(opcode: Opcode, bytes: &[u8]) -> Result<(WireResponseHeader, Body), Malformed> {
        match opcode {
            Opcode::VersionsReply | Opcode::ClusterUpgradeReply => {
                Versions::decode(bytes).map(|(header, versions)| (header, Body::Versions(versions)))
            }
            Opcode::HistoryReply => {
                HistoryReply::decode(bytes).map(|(header, reply)| (header, Body::History(reply)))
            }
            Opcode::ExtendedTxnReply => {
                decode_extended_reply(bytes).map(|(header, it)| (header, Body::Extended(it)))
            }
            Opcode::FenceReply => {
                decode_fence_reply(bytes).map(|(header, number)| (header, Body::Fence(number)))
            }
            Opcode::KeyspaceLeaderReply
            | Opcode::KeyspaceCreateReply
            | Opcode::KeyspaceListReply
            | Opcode::KeyspaceDropReply
            | Opcode::KeyspaceImportReply => KeyspaceReply::decode(opcode, bytes)
                .map(|(header, response)| (header, Body::Keyspace(response))),
            _ => Answer::decode(opcode, bytes).map(|(header, response)| match response {
                Answer::Range(range) if opcode == Opcode::RangeChunk => {
                    (header, Body::Chunk(range, None))
                }
                response => (header, Body::Common(response)),
            }),
        }
    }
}

/// A call that waits for its outcome.
struct Waiter {
    sender: oneshot::Sender<Outcome>,
    /// It has not been cancelled yet.
    may_cancel: bool,
}

/// Why an attempt at a call failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The server returned an error. It has the shard's epoch if the write has been through the log.
    Status { code: u32, message: String, epoch: Option<u64> },
    /// The connection failed, and the request may have been executed.
    LostSent,
    /// The connection failed or is shutting down, and the request was not executed.
    LostUnsent,
    /// The response could not be decoded.
    Malformed(Malformed),
}

/// Whether a connection is still needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionState {
    Open,
    /// The connection is retired and has no calls left.
    Done,
}

/// An event that concerns the whole connection.
#[derive(Debug)]
pub(crate) enum Notice {
    /// The server asks the client to reconnect to this address, or to the same one if it is empty.
    Redirect { address: String },
    /// The server is shutting the connection down.
    GoAway,
    /// The server no longer accepts the connection's authentication.
    LoginExpired,
    /// The server has responded to the login to a shard, with an error's code and text if it failed.
    Login { shard: u16, error: Option<(u32, String)> },
    /// The server has responded to a probe.
    Report(Vec<ShardReport>),
    /// The server closes the connection with this error.
    Refused(Error),
}

pub(crate) struct Connection {
    pub(crate) generation: u64,
    pub(crate) target: Target,
    pub(crate) logins: Logins,
    pub(crate) session: ClientSession,
    /// Wakes the task that writes to the socket.
    pub(crate) outgoing: Arc<Notify>,
    pub(crate) health: Health,
    /// A retired connection accepts no new calls, and closes when its last call completes.
    pub(crate) retired: bool,
    /// The calls that wait for a response, by request ID.
    waiters: BTreeMap<u64, Waiter>,
    /// The streamed ranges that have had their first chunk, by request ID.
    streams: BTreeMap<u64, mpsc::UnboundedSender<Outcome>>,
    pub(crate) watch_keys: BTreeMap<u64, u64>,
    pub(crate) refresh: Refresh,
    opened_id_last: u64,
    taken_id_last: u64,
    cluster_id: u64,
    pub(crate) member_id: u64,
}

impl Connection {
    pub(crate) fn new(
        generation: u64,
        Greeting { target, session, member_id, reports, .. }: Greeting,
        destination: &Destination,
    ) -> Connection {
        let server = session.server().expect("dialing completes the handshake");
        Connection {
            generation,
            target,
            logins: Logins::new(destination),
            outgoing: Arc::new(Notify::new()),
            health: Health::new(&reports),
            retired: false,
            waiters: BTreeMap::new(),
            streams: BTreeMap::new(),
            watch_keys: BTreeMap::new(),
            refresh: Refresh::default(),
            opened_id_last: 0,
            taken_id_last: 0,
            cluster_id: server.identity.cluster_id,
            member_id,
            session,
        }
    }

    /// Logs in to a shard if that is necessary and not under way. `refusals` is as for
    /// [`Logins::require`].
    pub(crate) fn log_in(&mut self, shard: Option<u16>, refusals: u64) -> Login {
        let Some(shard) = shard else { return Login::Done };
        self.logins.require(shard, refusals, |request, proof| {
            let proof = self.session.has_repeats().then_some(proof.0);
            let id = self.session.request_with(Some(shard), request, proof);
            self.opened_id_last = id.expect("two truncated strings fit in a frame");
            self.outgoing.notify_one();
            self.opened_id_last
        })
    }

    /// Queues a call's request. Returns `None` if it exceeds the server's frame size.
    pub(crate) fn submit(
        &mut self,
        shard: Option<u16>,
        request: &impl ClientRequest,
        stamp: Option<Stamp>,
        sender: oneshot::Sender<Outcome>,
    ) -> Option<()> {
        assert!(!self.retired);
        let id =
            self.session.request_with(shard, request, stamp.map(|stamp| stamp.encode())).ok()?;
        self.opened_id_last = id;
        let before = self.waiters.insert(id, Waiter { sender, may_cancel: true });
        assert!(before.is_none());
        self.outgoing.notify_one();
        Some(())
    }

    /// Queues the creation of a watch, or the login that must precede it.
    fn open_watch(&mut self, shard: Option<u16>, request: &Request<'_>, key: u64) -> Opened {
        // A refusal ends the watches that wait for it, so this one is newer than any.
        let Login::Done = self.log_in(shard, u64::MAX) else { return Opened::NotYet };
        let Ok(id) = self.session.request_to(shard, request) else { return Opened::TooLarge };
        self.opened_id_last = id;
        self.watch_keys.insert(id, key);
        self.outgoing.notify_one();
        Opened::WithId(id)
    }

    /// Creates every detached watch on this connection.
    pub(crate) fn attach_watches(
        &mut self,
        watches: &mut WatchTable,
        window_bytes: i64,
        may_find_voter: bool,
    ) {
        // A learner would end them. They wait for a voter instead.
        let may_resume = self.health.condition(None) != Condition::Learner;
        if !may_resume && may_find_voter {
            return;
        }
        watches.attach_all(self.generation, window_bytes, may_resume, |shard, request, key| {
            self.open_watch(shard, request, key)
        });
    }

    /// Cancels this connection's watches, so that they can be created on another connection.
    pub(crate) fn detach_watches(&mut self, watches: &mut WatchTable) {
        for (id, key) in std::mem::take(&mut self.watch_keys) {
            self.session.watch_cancel(id);
            watches.detach(key, self.generation, id);
        }
        self.outgoing.notify_one();
    }

    /// Probes the member if that is due, and cancels the calls that their callers have given up.
    pub(crate) fn on_tick(&mut self, watches: &mut WatchTable) {
        self.refresh.on_tick();
        if self.health.on_tick() {
            self.refresh_some_watches(watches);
            let probe = self.session.request(&FailoverRequest::Conditions);
            self.opened_id_last = probe.expect("an empty request fits in a frame");
        }
        for (id, waiter) in &mut self.waiters {
            if waiter.sender.is_closed() && std::mem::take(&mut waiter.may_cancel) {
                self.session.cancel(*id);
            }
        }
        self.cancel_dropped_streams();
        self.outgoing.notify_one();
    }

    pub(crate) fn cancel_dropped_streams(&mut self) {
        self.streams.retain(|id, sender| {
            let is_dropped = sender.is_closed();
            if is_dropped {
                self.session.cancel(*id);
            }
            !is_dropped
        });
    }

    /// Takes the bytes to write. The requests in them count as sent from now on.
    pub(crate) fn take_output(&mut self, empty: Vec<u8>) -> Vec<u8> {
        self.taken_id_last = self.opened_id_last;
        self.session.take_output(empty)
    }

    pub(crate) fn is_done(&self) -> bool {
        self.retired
            && self.waiters.is_empty()
            && !self.refresh.is_pending()
            && self.streams.is_empty()
            && self.session.output().is_empty()
    }

    /// Processes received bytes. Events that concern the whole connection are added to `notices`.
    pub(crate) fn on_received(
        &mut self,
        bytes: &[u8],
        watches: &mut WatchTable,
        permits: &Semaphore,
        notices: &mut Vec<Notice>,
    ) -> Result<(), Malformed> {
        self.health.silent_ticks = 0;
        let (mut executed_id_last, unsent_bytes) = (None, self.session.output().len());
        let (generation, has_epochs) = (self.generation, self.session.has_repeats());
        let (waiters, watch_keys) = (&mut self.waiters, &mut self.watch_keys);
        let (cluster_id, member_id, logins) = (self.cluster_id, self.member_id, &mut self.logins);
        let header_of = |header: WireResponseHeader| ResponseHeader {
            cluster_id,
            member_id,
            revision: header.revision,
            raft_term: header.raft_term,
        };
        let streams = &mut self.streams;
        // Sending fails if the caller has stopped waiting.
        let mut complete = |waiters: &mut BTreeMap<u64, Waiter>, id: u64, mut outcome: Outcome| {
            if let Some(waiter) = waiters.remove(&id) {
                permits.add_permits(1);
                if let Ok((_, Body::Chunk(_, rest))) = &mut outcome {
                    let (sender, outcomes) = mpsc::unbounded_channel();
                    streams.insert(id, sender);
                    *rest = Some(Box::new(Rest { generation, request_id: id, outcomes }));
                }
                let _ = waiter.sender.send(outcome);
            } else if let Some(sender) = streams.remove(&id) {
                let has_more = matches!(outcome, Ok((_, Body::Chunk(..))));
                let _ = sender.send(outcome);
                streams.extend(has_more.then_some((id, sender)));
            }
        };
        self.session.feed(bytes, &mut |message| match message {
            Message::Hello(_) => {}
            Message::Response { opcode: Opcode::ConditionsReply, body, .. } => {
                let reports = ShardReport::decode_all(body, has_epochs);
                self.health.on_report(&reports);
                notices.push(Notice::Report(reports));
            }
            Message::Response { request_id, opcode: Opcode::AuthenticateReply, body } => {
                let shard = logins.take_shard_of(request_id);
                shard.inspect(|shard| logins.proofs.on_logged_in(*shard, body));
                notices.extend(shard.map(|shard| Notice::Login { shard, error: None }));
            }
            Message::Response { request_id, opcode, body } => {
                let outcome = Body::decode(opcode, body)
                    .map(|(header, response)| (header_of(header), response))
                    .map_err(Failure::Malformed);
                complete(waiters, request_id, outcome);
            }
            Message::Error { request_id: 0, code, message } => {
                let message = message.to_owned();
                notices.push(Notice::Refused(Error::Status { code, message }));
            }
            Message::Error { request_id, code, message } => {
                let message = message.to_owned();
                if let Some(shard) = logins.take_shard_of(request_id) {
                    return notices.push(Notice::Login { shard, error: Some((code, message)) });
                }
                match watch_keys.remove(&request_id) {
                    Some(key) => watches.on_error(key, code, message),
                    None => complete(
                        waiters,
                        request_id,
                        Err(Failure::Status { code, message, epoch: None }),
                    ),
                }
            }
            Message::Settled { request_id, epoch, code, message } => {
                let (message, epoch) = (message.to_owned(), Some(epoch));
                complete(waiters, request_id, Err(Failure::Status { code, message, epoch }));
            }
            Message::WatchCreated { watch_id, header } => {
                if let Some(key) = watch_keys.get(&watch_id) {
                    watches.on_created(*key, header_of(header));
                }
            }
            Message::WatchEvents { watch_id, header, events } => {
                if let Some(key) = watch_keys.get(&watch_id) {
                    watches.on_events(*key, header, events);
                }
            }
            Message::WatchProgressed { watch_id, header } => {
                if let Some(key) = watch_keys.get(&watch_id) {
                    watches.on_progress(*key, header);
                    self.refresh.on_progress(watch_id);
                }
            }
            Message::WatchCanceled { watch_id, canceled, .. } => {
                let Some(key) = watch_keys.remove(&watch_id) else { return };
                if logins.has_credentials() && is_login_expired(canceled.reason) {
                    watches.detach(key, generation, watch_id);
                    notices.push(Notice::LoginExpired);
                } else {
                    watches.on_canceled(key, canceled.compact_revision, canceled.reason);
                }
            }
            Message::Reconnect { endpoint } => {
                notices.push(Notice::Redirect { address: endpoint.to_owned() });
            }
            Message::GoAway { request_id_last, .. } => {
                executed_id_last = Some(request_id_last);
                notices.push(Notice::GoAway);
            }
        })?;
        if self.session.output().len() != unsent_bytes {
            self.outgoing.notify_one();
        }
        if let Some(last) = executed_id_last {
            let dropped = self.waiters.split_off(&(last.saturating_add(1)));
            fail_all(dropped, permits, |_| Failure::LostUnsent);
        }
        Ok(())
    }

    /// Fails every waiting call after the connection was lost.
    pub(crate) fn fail_waiters(&mut self, permits: &Semaphore) {
        self.streams.clear();
        let taken_id_last = self.taken_id_last;
        fail_all(std::mem::take(&mut self.waiters), permits, |id| {
            if id <= taken_id_last { Failure::LostSent } else { Failure::LostUnsent }
        });
    }
}

/// Whether an error means that the client must authenticate again. The request was then not
/// executed.
pub(crate) fn is_login_expired(message: &str) -> bool {
    let refusals = [INVALID_AUTH_TOKEN, USER_EMPTY, AUTH_OLD_REVISION];
    refusals.iter().any(|refusal| message.ends_with(&*refusal.message))
}

fn fail_all(waiters: BTreeMap<u64, Waiter>, permits: &Semaphore, failure: impl Fn(u64) -> Failure) {
    permits.add_permits(waiters.len());
    for (id, waiter) in waiters {
        // The caller may have stopped waiting.
        let _ = waiter.sender.send(Err(failure(id)));
    }
}
