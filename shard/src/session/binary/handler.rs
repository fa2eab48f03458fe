//! Turns the requests of a binary-protocol connection into calls to the replicas of its keyspace, and
//! ends them if the keyspace is dropped.
//!
//! Invariants:
//! - Every call that awaits a response is in `in_flight` or in `watches`, and its shard is in the
//!   selection.
//! - No request is decoded while the selection waits for its keyspace.
//! - Every call about a watch goes to the shard that it was created on.
//!
//! Source: docs/format/wire.md.

use std::collections::BTreeMap;

use api::status::KEYSPACE_NOT_FOUND;
use api::status::{self, Status};
use api::wire::{
    ClusterRequest, Condition, CoordinationRequest, FailoverRequest, Flow, KeyspaceReply,
    KeyspaceRequest, Outbox, RangeStreamRequest, Request, ShardReport, VersionRequest,
    WatchCreateRequest, WatchFilter, WireApplication, WireResponse,
};
use api::{PutRequest, RangeRequest};
use net::etcd::check::check_range;
use net::etcd::method::Method;

use super::in_flight::{self, InFlight, Kind};
use super::range_streams::RangeStreams;
use super::response::versions;
use super::selection::{Bound, Choice, Selection};
use super::watch::{Backlogged, Watch, WatchState};
use crate::call::{
    AdminRead, AuthCall, Call, Claim, KeyspaceCall, LeaseQuery, MemberChange, OwnedRange,
    ProgressRequest, WatchCreate,
};
use crate::ids::ConnectionId;
use crate::metrics::Scalar;
use crate::session::call_record::{Api, CallRecord};
use crate::session::route::Route;
use crate::session::{Context, admission, coordination};

/// What a connection has asked of its keyspace.
pub(super) struct Calls {
    pub selection: Selection,
    pub in_flight: InFlight,
    /// The further state of those requests in flight that are streamed ranges.
    pub streams: RangeStreams,
    pub watches: BTreeMap<u64, Watch>,
    /// Watches that wait for client credit or output capacity.
    pub backlogged: Backlogged,
}

/// Handles the requests of one connection during one step.
pub(super) struct Handler<'a> {
    pub connection: ConnectionId,
    pub calls: &'a mut Calls,
    pub context: &'a mut Context,
}

impl WireApplication for Handler<'_> {
    #[inline]
    fn on_request(&mut self, outbox: &mut Outbox, id: u64, request: Request<'_>) -> Flow {
        let called = match request {
            Request::Put(put) => self.put(id, &put, outbox),
            Request::Range(range) => self.range(id, &range, None, outbox),
            request => self.call(id, request, outbox),
        };
        self.finish(id, called, outbox)
    }

    fn on_dialed_host(&mut self, host: &str) {
        self.calls.selection.on_dialed_host(host);
    }

    fn on_cluster_request(
        &mut self,
        outbox: &mut Outbox,
        id: u64,
        request: ClusterRequest<'_>,
    ) -> Flow {
        let called = self.call_cluster(id, request, outbox);
        self.finish(id, called, outbox)
    }

    fn on_version_request(&mut self, outbox: &mut Outbox, id: u64, request: VersionRequest) {
        match request {
            VersionRequest::Get => {
                let versions = versions(self.context.cluster_version);
                let response = WireResponse::Versions(request, &versions);
                outbox.respond(id, self.context.raft_term, response);
            }
            VersionRequest::Upgrade => {
                let shard = outbox.request_shard().unwrap_or(0);
                let called = (self.check_running())
                    .and_then(|()| self.send(id, shard, Call::ClusterUpgrade, Kind::Unlogged));
                self.finish(id, called, outbox);
            }
        }
    }

    fn on_keyspace_request(
        &mut self,
        outbox: &mut Outbox,
        id: u64,
        request: KeyspaceRequest<'_>,
    ) -> Flow {
        let called = self.call_keyspace(id, request, outbox);
        self.finish(id, called, outbox)
    }

    fn on_failover_request(
        &mut self,
        outbox: &mut Outbox,
        id: u64,
        request: FailoverRequest,
    ) -> Flow {
        let called = match request {
            FailoverRequest::Conditions => {
                let reports = self.calls.selection.routes().map(|route| {
                    let flags = self.context.memory.shared.flags(route.group());
                    let condition = if self.context.is_learner {
                        Condition::Learner
                    } else {
                        flags.condition()
                    };
                    ShardReport { condition, epoch: flags.epoch() }
                });
                outbox.respond_with_conditions(id, reports);
                Ok(())
            }
            FailoverRequest::History(point) => self
                .check_running()
                .and_then(|()| {
                    self.calls.selection.number_for_data(outbox.request_shard(), self.context)
                })
                .and_then(|shard| self.send(id, shard, Call::Status, Kind::History(point))),
        };
        self.finish(id, called, outbox)
    }

    fn on_range_stream(
        &mut self,
        outbox: &mut Outbox,
        id: u64,
        request: RangeStreamRequest<'_>,
    ) -> Flow {
        let called = self.range(id, &request.range, Some(request.credit_bytes), outbox);
        self.finish(id, called, outbox)
    }

    fn on_coordination_request(
        &mut self,
        outbox: &mut Outbox,
        id: u64,
        request: CoordinationRequest<'_>,
    ) -> Flow {
        let called = self.call_coordination(id, request, outbox);
        self.finish(id, called, outbox)
    }

    fn on_range_credit(&mut self, id: u64, granted_bytes: i64) {
        self.calls.streams.on_credit(id, granted_bytes);
    }

    fn on_cancel(&mut self, outbox: &mut Outbox, id: u64) {
        let Calls { selection, in_flight, streams, .. } = self.calls;
        if !in_flight.may_cancel(id) {
            return;
        }
        streams.end(id);
        in_flight.end(id, |pending| {
            let target = selection.in_use(pending.shard);
            outbox.error(id, &status::CANCELED);
            self.context.send(target.route, (self.connection, id), Call::Abandon);
            if let Kind::Logged(record) = &pending.kind {
                self.context.log_call(record, &target.caller, &status::CANCELED);
            }
        });
    }

    fn on_watch_credit(&mut self, outbox: &mut Outbox, id: u64, _credit_bytes: i64) {
        self.drain(id, outbox);
    }
}

impl Handler<'_> {
    /// Sends as much of a watch's backlog as possible, and records whether any remains.
    pub fn drain(&mut self, id: u64, outbox: &mut Outbox) {
        let Calls { watches, backlogged, .. } = self.calls;
        let Some(watch) = watches.get_mut(&id) else { return };
        let state = watch.drain(self.connection, id, outbox, self.context);
        match state {
            WatchState::Backlogged => backlogged.insert(id, outbox),
            WatchState::Drained | WatchState::Ended => backlogged.remove(id),
        }
        if state == WatchState::Ended {
            watches.remove(&id);
        }
    }

    /// Brings the selection up to date with the catalog and the time.
    pub fn review(&mut self, outbox: &mut Outbox) {
        if self.calls.selection.is_dropped(self.context) {
            self.on_dropped(outbox);
        }
        match self.calls.selection.settle(self.context) {
            Some((id, Ok(bound))) => self.on_selected(id, bound, outbox),
            Some((id, Err(refusal))) => outbox.error(id, &refusal),
            None => {}
        }
        outbox.hold_input(self.calls.selection.is_waiting());
    }

    fn on_selected(&mut self, id: u64, Bound { map, home }: Bound, outbox: &mut Outbox) {
        outbox.set_shards(map.shards());
        let reply = &KeyspaceReply::Select(map);
        outbox.respond(id, 0, WireResponse::Keyspace { revision: 0, reply });
        // A queued call closes a watch, which its replica knows by this core and connection.
        if !self.context.calls.iter().any(|(origin, _)| origin.connection == self.connection) {
            self.context.move_to(self.connection, home);
        }
    }

    /// Ends all requests and watches, because the groups of a dropped keyspace respond to nothing.
    #[cold]
    fn on_dropped(&mut self, outbox: &mut Outbox) {
        let Calls { selection, in_flight, streams, watches, backlogged } = self.calls;
        *streams = RangeStreams::default();
        for (id, pending) in in_flight.take_all() {
            outbox.error(id, &KEYSPACE_NOT_FOUND);
            if let Kind::Logged(record) = &pending.kind {
                let caller = &selection.in_use(pending.shard).caller;
                self.context.log_call(record, caller, &KEYSPACE_NOT_FOUND);
            }
        }
        *backlogged = Backlogged::default();
        for id in std::mem::take(watches).into_keys() {
            self.context.metrics.subtract(Scalar::WatchStreams, 1);
            outbox.error(id, &KEYSPACE_NOT_FOUND);
        }
        selection.leave(KEYSPACE_NOT_FOUND);
    }

    /// Sends the error of a request that was refused, and decides whether the step can take more.
    #[inline]
    fn finish(&mut self, id: u64, called: Result<(), Status>, outbox: &mut Outbox) -> Flow {
        if let Err(status) = called {
            outbox.error(id, &status);
        }
        if self.context.calls.len() < crate::limits::STEP_CALLS_MAX {
            Flow::Continue
        } else {
            Flow::Pause
        }
    }

    fn check_running(&self) -> Result<(), Status> {
        if self.context.is_stopping { Err(status::STOPPED) } else { Ok(()) }
    }

    fn check_learner(&self, call: &Call) -> Result<(), Status> {
        let is_refused = self.context.is_learner && !call.is_served_by_learners();
        if is_refused { Err(status::NOT_SUPPORTED_FOR_LEARNER) } else { Ok(()) }
    }

    /// The record of the request that is being handled.
    #[inline]
    fn record(&self, method: Method, outbox: &Outbox) -> CallRecord {
        let mut record = CallRecord::new(Api::Binary, self.connection, method, self.context.now_us);
        record.request_bytes = outbox.request_size_bytes();
        record
    }

    /// Queues a call that gets one response, as the user of its shard.
    #[inline]
    fn send(&mut self, id: u64, shard: u16, call: Call, mut kind: Kind) -> Result<(), Status> {
        let target = self.calls.selection.target(shard)?;
        if let Kind::Logged(record) = &mut kind {
            record.group = target.route.group();
        }
        let caller = if matches!(kind, Kind::Leader) { &Claim::Member } else { &target.caller };
        self.context.send_as(target.route, (self.connection, id), caller, call);
        self.calls.in_flight.begin(id, shard, kind);
        Ok(())
    }

    /// Most requests are anonymous puts, so they have a fast path.
    #[inline]
    fn put(&mut self, id: u64, put: &PutRequest<'_>, outbox: &Outbox) -> Result<(), Status> {
        let shard = self.calls.selection.number_for_data(outbox.request_shard(), self.context)?;
        let target = self.calls.selection.target(shard)?;
        if self.context.is_learner || self.context.is_stopping || !target.caller.is_anonymous() {
            return self.call(id, Request::Put(*put), outbox);
        }
        admission::send_put(
            self.context,
            target.route,
            (self.connection, id),
            put,
            outbox.request_stamp(),
        )?;
        let (group, record) = (target.route.group(), self.record(Method::Put, outbox));
        let record = self.calls.in_flight.begin_logged(id, shard, record);
        record.on_put(put);
        record.group = group;
        Ok(())
    }

    /// Queues a range, which is streamed if it has credit.
    fn range(
        &mut self,
        id: u64,
        range: &RangeRequest<'_>,
        credit_bytes: Option<i64>,
        outbox: &Outbox,
    ) -> Result<(), Status> {
        let shard = self.calls.selection.number_for_data(outbox.request_shard(), self.context)?;
        self.check_running()?;
        let target = self.calls.selection.target(shard)?;
        target.route.check_key(range.key, range.range_end)?;
        check_range(range)?;
        let (method, call) = match credit_bytes {
            None => (Method::Range, Call::Range(OwnedRange::new(range))),
            Some(_) => (Method::RangeStream, Call::Range(OwnedRange::streamed(range))),
        };
        self.check_learner(&call)?;
        if let Some(credit_bytes) = credit_bytes {
            self.calls.streams.begin(id, target.route, credit_bytes)?;
        }
        self.context.send_as(target.route, (self.connection, id), &target.caller, call);
        let (group, record) = (target.route.group(), self.record(method, outbox));
        let record = self.calls.in_flight.begin_logged(id, shard, record);
        record.on_keys(range.key, range.range_end);
        record.group = group;
        Ok(())
    }

    /// Converts a request to a call and queues it.
    fn call(&mut self, id: u64, request: Request<'_>, outbox: &Outbox) -> Result<(), Status> {
        let shard = match request {
            // These are served during a shutdown too, because the replica may be about to confirm
            // the watch's creation.
            Request::WatchCancel => return self.call_watch(id, Call::WatchCancel { watch_id: 0 }),
            Request::WatchProgress => {
                return self.call_watch(id, Call::WatchProgress(ProgressRequest::OnceSynced));
            }
            Request::Status => outbox.request_shard().unwrap_or(0),
            _ => self.calls.selection.number_for_data(outbox.request_shard(), self.context)?,
        };
        self.check_running()?;
        let route = self.calls.selection.target(shard)?.route;
        let record = in_flight::record_of(&request, self.connection, self.context.now_us);
        let called = call_of(request, route, outbox, self.context);
        let mut call = called.inspect_err(|why| self.log_refusal(record.as_ref(), route, why))?;
        if let Some(stamp) = outbox.request_stamp() {
            admission::add_stamp(self.context, &mut call, stamp);
        }
        self.check_learner(&call)?;
        let kind = match record {
            Some(mut record) => {
                record.request_bytes = outbox.request_size_bytes();
                Kind::Logged(record)
            }
            None if call.has_response() => Kind::Unlogged,
            None => {
                self.begin_watch(id, shard, call);
                return Ok(());
            }
        };
        self.send(id, shard, call, kind)
    }

    /// Logs a request that is refused before it becomes a call, as gRPC does.
    #[cold]
    fn log_refusal(&mut self, record: Option<&CallRecord>, route: Route, why: &Status) {
        if let Some(record) = record {
            self.context.log_failure(record, route, why);
        }
    }

    fn call_coordination(
        &mut self,
        id: u64,
        request: CoordinationRequest<'_>,
        outbox: &Outbox,
    ) -> Result<(), Status> {
        let shard = self.calls.selection.number_for_data(outbox.request_shard(), self.context)?;
        self.check_running()?;
        let route = self.calls.selection.target(shard)?.route;
        let is_list = matches!(request, CoordinationRequest::List(_));
        let mut record =
            self.record(if is_list { Method::List } else { Method::ExtendedTxn }, outbox);
        let called = match request {
            CoordinationRequest::Txn(extended) => {
                record.on_txn(extended.placeholders());
                coordination::txn(self.context, route, extended)
            }
            CoordinationRequest::List(list) => {
                record.on_keys(list.prefix, b"");
                coordination::list(&list)
            }
            CoordinationRequest::Fence(step) => {
                record.on_keys(step.subject(), b"");
                coordination::fence(self.context, route, step)
            }
        };
        let mut call = called.inspect_err(|why| self.log_refusal(Some(&record), route, why))?;
        if let Some(stamp) = outbox.request_stamp() {
            admission::add_stamp(self.context, &mut call, stamp);
        }
        self.check_learner(&call)?;
        self.send(id, shard, call, Kind::Logged(record))
    }

    #[inline(never)]
    fn begin_watch(&mut self, id: u64, shard: u16, create: Call) {
        let target = self.calls.selection.in_use(shard);
        let lacks_credit = matches!(&create, Call::WatchCreate(it) if it.lacks_credit);
        let known = self.calls.watches.insert(id, Watch::new(target.route, lacks_credit));
        assert!(known.is_none(), "request IDs are never reused");
        self.context.metrics.add(Scalar::WatchStreams, 1);
        self.context.send_as(target.route, (self.connection, id), &target.caller, create);
    }

    /// Queues a call about an open watch. Such a call needs no credentials.
    fn call_watch(&mut self, id: u64, call: Call) -> Result<(), Status> {
        if let Some(watch) = self.calls.watches.get(&id) {
            self.context.send(watch.route, (self.connection, id), call);
        }
        Ok(())
    }

    fn call_cluster(
        &mut self,
        id: u64,
        request: ClusterRequest<'_>,
        outbox: &Outbox,
    ) -> Result<(), Status> {
        self.check_running()?;
        let named = outbox.request_shard();
        let shard = match request {
            ClusterRequest::MoveLeader { .. } => {
                self.calls.selection.number_for_data(named, self.context)?
            }
            _ => named.unwrap_or(0),
        };
        let record = self.record(in_flight::method_of(&request), outbox);
        self.send(id, shard, cluster_call(request)?, Kind::Logged(record))
    }

    fn call_keyspace(
        &mut self,
        id: u64,
        request: KeyspaceRequest<'_>,
        outbox: &mut Outbox,
    ) -> Result<(), Status> {
        self.check_running()?;
        let shard = outbox.request_shard().unwrap_or(0);
        let administer = |call| (Call::Keyspace(call), Kind::Unlogged);
        let (call, kind) = match request {
            KeyspaceRequest::Select { name, id: keyspace_id } => {
                let name = (!name.is_empty()).then(|| name.into());
                let choice = Choice { request_id: Some(id), name, id: keyspace_id, shard };
                self.calls.selection.choose(choice, self.context.now_us);
                self.review(outbox);
                return Ok(());
            }
            KeyspaceRequest::Leader => (Call::Status, Kind::Leader),
            KeyspaceRequest::Create { name, options } => {
                administer(KeyspaceCall::Create { name: name.to_owned(), options })
            }
            KeyspaceRequest::List => administer(KeyspaceCall::List),
            KeyspaceRequest::Drop { name } => {
                administer(KeyspaceCall::Drop { name: name.to_owned() })
            }
            KeyspaceRequest::Import { batch } => {
                self.calls.selection.number_for_data(outbox.request_shard(), self.context)?;
                (admission::import(self.context, batch)?, Kind::Import)
            }
        };
        self.check_learner(&call)?;
        self.send(id, shard, call, kind)
    }
}

/// Validates a request for the shard of `route`.
fn call_of(
    request: Request<'_>,
    route: Route,
    outbox: &Outbox,
    context: &mut Context,
) -> Result<Call, Status> {
    match request {
        Request::Range(_) => unreachable!("a range has its own path"),
        Request::Put(put) => {
            route.check_key(put.key, b"")?;
            admission::put(context, &put)
        }
        Request::DeleteRange(delete) => {
            route.check_key(delete.key, delete.range_end)?;
            admission::delete_range(context, route, &delete)
        }
        Request::Txn(txn) => {
            route.check_txn(&txn)?;
            admission::txn(context, route, txn)
        }
        Request::WatchCreate(create) => {
            route.check_key(create.key, create.range_end)?;
            Ok(watch_call(&create, outbox.has_repeats()))
        }
        Request::Authenticate { name, password } => {
            let (name, password) = (name.to_owned(), password.0.to_owned());
            Ok(Call::Auth(AuthCall::Login {
                name,
                password,
                proof: outbox.request_proof().map(Box::new),
            }))
        }
        Request::Compact { revision, physical } => admission::compact(context, revision, physical),
        Request::LeaseGrant { id, ttl_s } => admission::lease_grant(context, id, ttl_s),
        Request::LeaseRevoke { id } => admission::lease_revoke(context, id),
        Request::LeaseKeepAlive { id } => Ok(Call::LeaseKeepAlive { id }),
        Request::LeaseTimeToLive { id, keys } => Ok(Call::LeaseTimeToLive { id, keys }),
        Request::Leases => Ok(Call::Admin(AdminRead::Leases(LeaseQuery::Ids))),
        Request::Status => Ok(Call::Status),
        Request::WatchCancel | Request::WatchProgress => {
            unreachable!("a message about a watch goes to the watch's own shard")
        }
    }
}

#[inline(never)]
fn watch_call(create: &WatchCreateRequest<'_>, fragment: bool) -> Call {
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
        fragment,
        shares_events: false,
        lacks_credit: create.credit_bytes <= 0,
        client: None,
        recipe_key: None,
    })
}

fn cluster_call(request: ClusterRequest<'_>) -> Result<Call, Status> {
    let owned = |urls: Vec<&str>| {
        crate::session::grpc::request::check_urls(urls.into_iter().map(str::to_string).collect())
    };
    Ok(Call::MemberChange(match request {
        ClusterRequest::MemberList { is_linearizable } => {
            return Ok(Call::Admin(AdminRead::Members { serializable: !is_linearizable }));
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
