//! Serves one client connection of corestone's own binary protocol, the alternative to gRPC. It
//! passes requests to the replica (this member's Raft node and store) and encodes the responses.
//!
//! Watches are flow-controlled by *credit*: the number of bytes of events that a receiver is
//! willing to take. The client grants credit to this connection, and this connection grants credit
//! to the replica.
//!
//! Invariants:
//! - Every request gets exactly one response.
//! - When a watch has used up the client's credit, its events wait here in order. The credit
//!   granted to the replica bounds that backlog.
//! - A watch's cancellation is sent after all its events.
//!
//! Source: docs/format/wire.md.

mod in_flight;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::status::Status;
use api::wire::{
    ClusterRequest, FeedOutcome, Flow, LeaseTimeToLive, MemberStatus, Outbox, Request,
    ServerIdentity, ServerLimits, VersionRequest, Versions, WatchCreateRequest, WatchFilter,
    WireApplication, WireResponse, WireResponseHeader, WireSession,
};
use api::{ClusterVersion, EventList, Reject, status};
use in_flight::InFlight;
use net::etcd::method::Method;
use watch::{Backlog, Watch, WatchState};

use super::call_record::{Api, CallRecord};
use super::errors::{OK, error_status, status_of};
use super::output_buffer::next_output_buffer;
use super::{Context, admission};
use crate::call::{
    AuthCall, AuthResponse, Call, CallResponse, Claim, MemberChange, MemberChangeKind, Outcome,
    PutAck, WatchBatch, WatchCreate, WatchDelivery, WatchNotice,
};
use crate::input::ConnectionId;
use crate::metrics::Scalar;

/// The state of one binary-protocol connection.
pub(super) struct BinarySession {
    session: WireSession,
    /// The user from the client's certificate, or from its most recent login.
    caller: Claim,
    in_flight: InFlight,
    watches: Watches,
    /// Watches that wait for client credit or output capacity.
    backlogged: BTreeSet<u64>,
    /// Decoding stopped before the end of the input, and resumes when the output drains.
    is_input_paused: bool,
}

type Watches = BTreeMap<u64, Watch>;

impl BinarySession {
    pub fn new(caller: Claim, context: &Context) -> BinarySession {
        let identity = ServerIdentity {
            cluster_id: context.config.cluster_id,
            member_id: context.config.member_id,
            server_version: context.config.server_version.clone(),
        };
        let limits = ServerLimits {
            request_size_bytes_max: u32::try_from(context.config.clients.max_request_bytes)
                .unwrap_or(u32::MAX),
            txn_ops_max: u32::try_from(context.config.clients.max_txn_ops).unwrap_or(u32::MAX),
            ..ServerLimits::default()
        };
        BinarySession {
            session: WireSession::new(identity, limits),
            caller,
            in_flight: InFlight::default(),
            watches: Watches::new(),
            backlogged: BTreeSet::new(),
            is_input_paused: false,
        }
    }

    pub fn feed(&mut self, connection: ConnectionId, bytes: &[u8], context: &mut Context) {
        let (session, mut handler) = self.handler(connection, context);
        let outcome = session.feed(bytes, &mut handler);
        self.is_input_paused = outcome == FeedOutcome::Paused;
    }

    /// Splits the session into the protocol state and the handler for its requests.
    fn handler<'a>(
        &'a mut self,
        connection: ConnectionId,
        context: &'a mut Context,
    ) -> (&'a mut WireSession, Handler<'a>) {
        let BinarySession { session, caller, in_flight, watches, backlogged, .. } = self;
        (session, Handler { connection, caller, in_flight, watches, backlogged, context })
    }

    /// Takes the bytes to send, then resumes the watches and input that waited for output capacity.
    pub fn take_output(&mut self, connection: ConnectionId, context: &mut Context) -> Vec<u8> {
        let outbox = self.session.outbox();
        let bytes = match outbox.output() {
            [] => Vec::new(),
            output => {
                let next_buffer = next_output_buffer(output);
                outbox.take_output(next_buffer)
            }
        };
        if !self.backlogged.is_empty() {
            self.drain_backlogged(connection, context);
        }
        if self.is_input_paused && !self.session.congested() {
            self.feed(connection, &[], context);
        }
        bytes
    }

    #[inline(never)]
    fn drain_backlogged(&mut self, connection: ConnectionId, context: &mut Context) {
        let backlogged: Vec<_> = self.backlogged.iter().copied().collect();
        for id in backlogged {
            let (session, mut handler) = self.handler(connection, context);
            handler.drain(id, session.outbox());
        }
    }

    /// The bytes of responses and events that wait here for the client.
    pub fn held_bytes(&self) -> usize {
        let backlogged = self.backlogged.iter().filter_map(|id| self.watches.get(id));
        self.buffered_bytes() + backlogged.map(Watch::backlog_bytes).sum::<usize>()
    }

    /// The part of `held_bytes` that is encoded in the connection's own buffer.
    pub fn buffered_bytes(&self) -> usize {
        self.session.unsent_bytes()
    }

    pub fn wants_input(&self) -> bool {
        !self.is_input_paused && !self.session.congested()
    }

    /// Whether the hello exchange is complete.
    pub fn is_open(&self) -> bool {
        self.session.is_open()
    }

    pub fn is_finished(&self) -> bool {
        self.session.is_closed()
    }

    pub fn drain(&mut self) {
        self.session.outbox().go_away(&status::STOPPED);
    }

    pub fn tick(&mut self) {
        self.in_flight.shrink();
    }

    pub fn on_closed(&mut self, connection: ConnectionId, context: &mut Context) {
        for id in self.watches.keys() {
            context.metrics.subtract(Scalar::WatchStreams, 1);
            context.call(connection, *id, Call::WatchStreamClosed);
        }
        self.watches.clear();
        for record in self.in_flight.iter() {
            context.log_call(record, &self.caller, &status::CANCELED);
        }
        if 0 < self.session.outbox().in_flight() {
            context.call(connection, 0, Call::AbandonAll);
        }
    }

    pub fn on_put(&mut self, response: &PutAck, context: &mut Context) {
        let PutAck { origin, raft_term, revision } = *response;
        let header = WireResponseHeader { revision, raft_term };
        let unsent_bytes = self.session.unsent_bytes();
        self.session.outbox().respond_to_put(origin.stream, header);
        self.in_flight.end(origin.stream, |record| {
            record.response_bytes = self.session.unsent_bytes() - unsent_bytes;
            context.log_call(record, &self.caller, &OK);
        });
    }

    pub fn on_response(&mut self, response: &mut CallResponse, context: &mut Context) {
        let (id, term) = (response.origin.stream, response.raft_term);
        let unsent_bytes = self.session.unsent_bytes();
        match &response.outcome {
            Outcome::Applied(response) => {
                self.session.outbox().respond_with_applied(id, term, response)
            }
            _ => self.on_other_response(response, context),
        }
        self.in_flight.end(id, |record| {
            record.on_outcome(&response.outcome);
            record.response_bytes = self.session.unsent_bytes() - unsent_bytes;
            context.log_call(record, &self.caller, &error_status(&response.outcome).unwrap_or(OK));
        });
    }

    /// Encodes every outcome other than an applied command.
    #[inline(never)]
    fn on_other_response(&mut self, response: &mut CallResponse, context: &mut Context) {
        let id = response.origin.stream;
        let outbox = self.session.outbox();
        let term = response.raft_term;
        match &mut response.outcome {
            Outcome::Applied(_) => unreachable!("on_response handles applied commands"),
            Outcome::Range(Ok(range)) => outbox.respond(id, term, WireResponse::Range(range)),
            Outcome::ReadTxn(Ok(txn)) => outbox.respond(id, term, WireResponse::Txn(txn)),
            Outcome::Range(Err(reject))
            | Outcome::ReadTxn(Err(reject))
            | Outcome::HashKv(Err(reject)) => outbox.error(id, &status::from_reject(*reject)),
            Outcome::LeaseKeepAlive { revision, id: lease, ttl_s } => {
                let (revision, ttl_s) = (*revision, *ttl_s);
                outbox.respond(
                    id,
                    term,
                    WireResponse::LeaseKeepAlive { revision, id: *lease, ttl_s },
                );
            }
            Outcome::LeaseTimeToLive(lease) => {
                let time_to_live = LeaseTimeToLive {
                    id: lease.id,
                    ttl_s: lease.ttl_s,
                    granted_ttl_s: lease.granted_ttl_s,
                    keys: std::mem::take(&mut lease.keys),
                };
                let revision = lease.revision;
                outbox.respond(
                    id,
                    term,
                    WireResponse::LeaseTimeToLive { revision, lease: &time_to_live },
                );
            }
            Outcome::LeaseLeases { revision, ids } => {
                outbox.respond(id, term, WireResponse::Leases { revision: *revision, ids });
            }
            Outcome::Status(status) => {
                let revision = status.revision;
                let status = member_status(status, context);
                outbox.respond(id, term, WireResponse::Status { revision, status: &status });
            }
            Outcome::Failed(why) => outbox.error(id, &status_of(*why)),
            Outcome::MemberList(members) => {
                outbox.respond(id, term, WireResponse::MemberList { members });
            }
            Outcome::MembersChanged { kind, members } => {
                let members = &members[..];
                let changed = match *kind {
                    MemberChangeKind::Added { id } => WireResponse::MemberAdd { id, members },
                    MemberChangeKind::Removed => WireResponse::MemberRemove { members },
                    MemberChangeKind::Updated => WireResponse::MemberUpdate { members },
                    MemberChangeKind::Promoted => WireResponse::MemberPromote { members },
                };
                outbox.respond(id, term, changed);
            }
            Outcome::Upgraded(version) => {
                outbox.respond(
                    id,
                    term,
                    WireResponse::Versions(VersionRequest::Upgrade, &versions(*version)),
                );
            }
            Outcome::Done => outbox.respond(id, term, WireResponse::MoveLeader),
            Outcome::Refused(reject) => {
                if *reject == Reject::AuthNotEnabled {
                    // The client tried to log in. If authentication is enabled later, it must not
                    // act as its certificate's user.
                    self.caller = Claim::Anonymous;
                }
                outbox.error(id, &status::from_reject(*reject));
            }
            Outcome::Auth(AuthResponse::LoggedIn { revision, login }) => {
                self.caller = Claim::LoggedIn(Arc::clone(login));
                outbox.respond(id, term, WireResponse::Authenticate { revision: *revision });
            }
            _ => unreachable!("the binary protocol has no request with this outcome"),
        }
    }

    pub fn on_events(
        &mut self,
        batch: &WatchBatch,
        delivery: &WatchDelivery,
        events: Arc<EventList>,
        context: &mut Context,
    ) {
        let (connection, id) = (delivery.origin.connection, delivery.origin.stream);
        let Some(watch) = self.watches.get_mut(&id) else { return };
        watch.backlog.push_back(Backlog::Events {
            header: WireResponseHeader {
                revision: batch.header_revision,
                raft_term: batch.raft_term,
            },
            events,
            credit_bytes: delivery.size_bytes,
            _charge: context.memory.charge(delivery.size_bytes),
        });
        let (session, mut handler) = self.handler(connection, context);
        handler.drain(id, session.outbox());
    }

    pub fn on_notice(&mut self, notice: &WatchNotice, context: &mut Context) {
        let id = notice.origin.stream;
        let connection = notice.origin.connection;
        let Some(item) = Backlog::from_notice(notice) else {
            let header =
                WireResponseHeader { revision: notice.revision, raft_term: notice.raft_term };
            return self.session.outbox().watch_created(id, header);
        };
        let Some(watch) = self.watches.get_mut(&id) else { return };
        watch.enqueue(item);
        let (session, mut handler) = self.handler(connection, context);
        handler.drain(id, session.outbox());
    }
}

struct Handler<'a> {
    connection: ConnectionId,
    caller: &'a Claim,
    in_flight: &'a mut InFlight,
    watches: &'a mut Watches,
    backlogged: &'a mut BTreeSet<u64>,
    context: &'a mut Context,
}

impl WireApplication for Handler<'_> {
    fn on_request(&mut self, outbox: &mut Outbox, id: u64, request: Request<'_>) -> Flow {
        // Most requests are puts, so they have a fast path.
        let takes_puts =
            !self.context.is_learner && !self.context.is_stopping && self.caller.is_anonymous();
        let called = match request {
            Request::Put(put) if takes_puts => {
                admission::call_put(self.context, (self.connection, id), &put).map(|()| {
                    let mut record = self.record(Method::Put);
                    record.on_put(&put);
                    self.begin(id, record, outbox);
                })
            }
            request => self.call(id, request, outbox),
        };
        if let Err(status) = called {
            outbox.error(id, &status);
        }
        if self.context.calls.len() < crate::limits::STEP_CALLS_MAX {
            Flow::Continue
        } else {
            Flow::Pause
        }
    }

    fn on_cluster_request(
        &mut self,
        outbox: &mut Outbox,
        id: u64,
        request: ClusterRequest<'_>,
    ) -> Flow {
        if self.context.is_stopping {
            outbox.error(id, &status::STOPPED);
            return Flow::Continue;
        }
        let method = in_flight::method_of(&request);
        match cluster_call(request) {
            Ok(call) => {
                self.context.call_as(self.connection, id, self.caller, call);
                self.begin(id, self.record(method), outbox);
            }
            Err(status) => outbox.error(id, &status),
        }
        Flow::Continue
    }

    fn on_version_request(&mut self, outbox: &mut Outbox, id: u64, request: VersionRequest) {
        match request {
            VersionRequest::Get => {
                let versions = versions(self.context.cluster_version);
                outbox.respond(
                    id,
                    self.context.raft_term,
                    WireResponse::Versions(request, &versions),
                );
            }
            VersionRequest::Upgrade if self.context.is_stopping => {
                outbox.error(id, &status::STOPPED)
            }
            VersionRequest::Upgrade => {
                self.context.call_as(self.connection, id, self.caller, Call::ClusterUpgrade);
            }
        }
    }

    fn on_watch_credit(&mut self, outbox: &mut Outbox, id: u64, _credit_bytes: i64) {
        self.drain(id, outbox);
    }
}

impl Handler<'_> {
    /// Sends as much of a watch's backlog as possible, and records whether any remains.
    fn drain(&mut self, id: u64, outbox: &mut Outbox) {
        let Some(watch) = self.watches.get_mut(&id) else { return };
        let state = watch.drain(self.connection, id, outbox, self.context);
        match state {
            WatchState::Backlogged => self.backlogged.insert(id),
            WatchState::Drained | WatchState::Ended => self.backlogged.remove(&id),
        };
        if state == WatchState::Ended {
            self.watches.remove(&id);
        }
    }

    /// Drops a watch that was refused before it reached the replica.
    fn forget_watch(&mut self, id: u64) {
        if self.watches.remove(&id).is_some() {
            self.context.metrics.subtract(Scalar::WatchStreams, 1);
        }
    }

    #[inline]
    fn record(&self, method: Method) -> CallRecord {
        CallRecord::new(Api::Binary, self.connection, method, self.context.now_us)
    }

    /// Keeps the record of the request that has just been queued.
    #[inline]
    fn begin(&mut self, id: u64, mut record: CallRecord, outbox: &Outbox) {
        record.request_bytes = outbox.request_size_bytes();
        self.in_flight.begin(id, record);
    }

    /// Converts a request to a call and queues it.
    fn call(&mut self, id: u64, request: Request<'_>, outbox: &Outbox) -> Result<(), Status> {
        let record = in_flight::record_of(&request, self.connection, self.context.now_us);
        let call = self.call_of(id, request)?;
        if self.context.is_learner && !call.is_served_by_learners() {
            self.forget_watch(id);
            return Err(status::NOT_SUPPORTED_FOR_LEARNER);
        }
        self.context.call_as(self.connection, id, self.caller, call);
        if let Some(record) = record {
            self.begin(id, record, outbox);
        }
        Ok(())
    }

    fn call_of(&mut self, id: u64, request: Request<'_>) -> Result<Call, Status> {
        if self.context.is_stopping && !is_served_while_stopping(&request) {
            return Err(status::STOPPED);
        }
        match request {
            Request::Range(range) => admission::range(&range),
            Request::Authenticate { name, password } => {
                let (name, password) = (name.to_owned(), password.0.to_owned());
                Ok(Call::Auth(AuthCall::Login { name, password }))
            }
            Request::Put(put) => admission::put(self.context, &put),
            Request::DeleteRange(delete) => admission::delete_range(self.context, &delete),
            Request::Txn(txn) => admission::txn(self.context, txn),
            Request::Compact { revision, physical } => {
                admission::compact(self.context, revision, physical)
            }
            Request::LeaseGrant { id, ttl_s } => admission::lease_grant(self.context, id, ttl_s),
            Request::LeaseRevoke { id } => admission::lease_revoke(self.context, id),
            Request::LeaseKeepAlive { id } => Ok(Call::LeaseKeepAlive { id }),
            Request::LeaseTimeToLive { id, keys } => Ok(Call::LeaseTimeToLive { id, keys }),
            Request::Leases => Ok(Call::LeaseLeases),
            Request::Status => Ok(Call::Status),
            Request::WatchCancel => Ok(Call::WatchCancel { watch_id: 0 }),
            Request::WatchProgress => Ok(Call::WatchProgress { waits: true }),
            Request::WatchCreate(create) => Ok(self.watch(id, &create)),
        }
    }

    #[inline(never)]
    fn watch(&mut self, id: u64, create: &WatchCreateRequest<'_>) -> Call {
        let known = self.watches.insert(id, Watch::default());
        assert!(known.is_none(), "request IDs are never reused");
        self.context.metrics.add(Scalar::WatchStreams, 1);
        let key = if create.key.is_empty() { vec![0] } else { create.key.to_vec() };
        Call::WatchCreate(WatchCreate {
            key,
            range_end: create.range_end.to_vec(),
            start_revision: create.start_revision,
            watch_id: 0,
            progress_notify: create.progress_notify,
            no_put: matches!(create.filter, WatchFilter::NoPut | WatchFilter::Nothing),
            no_delete: matches!(create.filter, WatchFilter::NoDelete | WatchFilter::Nothing),
            prev_kv: create.prev_kv,
            fragment: false,
            shares_events: false,
        })
    }
}

/// Whether a request is accepted during shutdown. Those about an existing watch are, because the
/// replica may be about to confirm the watch's creation.
fn is_served_while_stopping(request: &Request<'_>) -> bool {
    match request {
        Request::WatchCancel | Request::WatchProgress => true,
        Request::Authenticate { .. }
        | Request::Range(_)
        | Request::Put(_)
        | Request::DeleteRange(_)
        | Request::Txn(_)
        | Request::Compact { .. }
        | Request::WatchCreate(_)
        | Request::LeaseGrant { .. }
        | Request::LeaseRevoke { .. }
        | Request::LeaseKeepAlive { .. }
        | Request::LeaseTimeToLive { .. }
        | Request::Leases
        | Request::Status => false,
    }
}

fn versions(in_effect: ClusterVersion) -> Versions {
    Versions::new(crate::config::RELEASE, in_effect.number(), ClusterVersion::NEWEST.number())
}

fn cluster_call(request: ClusterRequest<'_>) -> Result<Call, Status> {
    let owned = |urls: Vec<&str>| {
        super::grpc::request::check_urls(urls.into_iter().map(str::to_string).collect())
    };
    Ok(Call::MemberChange(match request {
        ClusterRequest::MemberList { is_linearizable } => {
            return Ok(Call::MemberList { serializable: !is_linearizable });
        }
        ClusterRequest::MoveLeader { target_id } => {
            return Ok(Call::MoveLeader { target: target_id });
        }
        ClusterRequest::MemberAdd { is_learner, peer_urls } => {
            MemberChange::Add { peer_urls: owned(peer_urls)?, is_learner }
        }
        ClusterRequest::MemberRemove { id } => MemberChange::Remove { id },
        ClusterRequest::MemberUpdate { id, peer_urls } => {
            MemberChange::Update { id, peer_urls: owned(peer_urls)? }
        }
        ClusterRequest::MemberPromote { id } => MemberChange::Promote { id },
    }))
}

fn member_status(status: &crate::call::Status, context: &Context) -> MemberStatus {
    let mut errors = Vec::new();
    if status.leader == 0 {
        errors.push(status::NO_LEADER.message.to_string());
    }
    MemberStatus {
        version: context.config.server_version.clone(),
        storage_version: crate::metrics::cluster_version(&context.config.server_version),
        db_size_bytes: status.db_size_bytes,
        db_size_in_use_bytes: status.db_size_in_use_bytes,
        db_size_quota_bytes: status.db_size_quota_bytes,
        leader: status.leader,
        raft_index: status.raft_index,
        raft_applied_index: status.raft_applied_index,
        is_learner: status.is_learner,
        errors,
    }
}
