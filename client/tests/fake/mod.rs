//! A fake server for the client's tests: the real protocol session on a loopback socket, backed by
//! a minimal in-memory store.
//!
//! Tests can hold back or reorder its responses and cut its connections.

pub mod cluster;
pub mod coordination;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use api::status::{
    AUTH_FAILED, AUTH_NOT_ENABLED, INVALID_AUTH_TOKEN, KEYSPACE_NOT_FOUND, LEASE_NOT_FOUND,
    MEMBER_NOT_FOUND, STOPPED, Status, USER_EMPTY,
};
use api::wire::{
    ClusterRequest, Condition, CoordinationRequest, Delivery, FailoverRequest, FeedOutcome, Flow,
    HistoryReply, KeyspaceReply, KeyspaceRequest, LeaseTimeToLive, MemberStatus, Outbox, Request,
    ServerIdentity, ServerLimits, ShardMap, ShardReport, VersionRequest, Versions, WatchCanceled,
    WireApplication, WireResponse, WireResponseHeader, WireSession,
};
use api::{
    DeleteRangeResponse, Event, EventList, EventType, ExtendedResponse, KeyValue, Member,
    PutResponse, RangeResponse, TxnResponse, range_contains,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};

/// The server's state, which tests inspect and change.
#[derive(Default)]
pub struct ServerState {
    /// Every put in order. The first has revision 2.
    pub history: Vec<(Vec<u8>, Vec<u8>)>,
    pub compact_revision: i64,
    /// The Raft term is 7 plus this.
    pub elections: u64,
    /// Every request that would change the store fails with this status.
    pub write_error: Option<Status>,
    /// Requests are executed, but their responses are held back.
    pub hold: bool,
    /// Each batch of responses is sent in reverse order.
    pub reverse: bool,
    /// Bytes to send once, ahead of the next responses.
    pub garbage: Option<Vec<u8>>,
    /// Incrementing this closes all existing connections.
    pub cuts: u64,
    /// An endpoint that each connection is asked to move to, once.
    pub hint: Option<String>,
    pub going_away: bool,
    /// The members of the cluster.
    pub members: Vec<Member>,
    /// The TTL of each lease. Renewing any other lease returns 0.
    pub leases: BTreeMap<i64, i64>,
    /// If set, authentication is enabled and every user has this password.
    pub password: Option<String>,
    /// The number of authentication attempts.
    pub logins: usize,
    /// The most requests that arrived in one read.
    pub batch_max: usize,
    pub connections: usize,
    pub requests: usize,
    /// How often a watch had events but no credit.
    pub no_credit: usize,
    /// The server says that it runs release 0.2.3.
    pub is_too_old: bool,
    /// What the server reports. Without it, it counts as serving.
    pub condition: Option<Condition>,
    pub probes: usize,
    /// If set, new connections support coordination.
    pub coordination: Option<coordination::Coordination>,
}

pub struct FakeServer {
    pub address: String,
    state: Arc<Mutex<ServerState>>,
    changed: watch::Sender<u64>,
    /// Signalled whenever a connection has processed something.
    activity: Arc<Notify>,
}

impl FakeServer {
    pub async fn start(member_id: u64) -> FakeServer {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let state = Arc::new(Mutex::new(ServerState::default()));
        let (changed, _) = watch::channel(0);
        let server = FakeServer { address, state, changed, activity: Arc::default() };
        let (state, changed) = (Arc::clone(&server.state), server.changed.clone());
        let activity = Arc::clone(&server.activity);
        tokio::spawn(async move {
            loop {
                let (socket, _) = listener.accept().await.unwrap();
                let (state, activity) = (Arc::clone(&state), Arc::clone(&activity));
                tokio::spawn(serve(socket, member_id, state, changed.subscribe(), activity));
            }
        });
        server
    }

    /// Changes the state, then wakes every connection.
    pub fn change<T>(&self, change: impl FnOnce(&mut ServerState) -> T) -> T {
        let result = change(&mut self.state.lock().unwrap());
        self.changed.send_modify(|version| *version += 1);
        result
    }

    pub fn inspect<T>(&self, inspect: impl FnOnce(&ServerState) -> T) -> T {
        inspect(&self.state.lock().unwrap())
    }

    /// Waits until the state satisfies a condition.
    pub async fn until(&self, mut condition: impl FnMut(&ServerState) -> bool) {
        loop {
            let mut activity = std::pin::pin!(self.activity.notified());
            activity.as_mut().enable();
            if self.inspect(&mut condition) {
                return;
            }
            activity.await;
        }
    }
}

impl ServerState {
    pub fn revision(&self) -> i64 {
        1 + self.history.len() as i64
    }

    pub fn term(&self) -> u64 {
        7 + self.elections
    }

    pub fn put(&mut self, key: &[u8], value: &[u8]) -> i64 {
        self.history.push((key.to_vec(), value.to_vec()));
        self.revision()
    }
}

struct Watched {
    key: Vec<u8>,
    range_end: Vec<u8>,
    next_revision: i64,
}

enum PendingResponse {
    LoggedIn,
    Range(RangeResponse),
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
    Extended(ExtendedResponse),
    Fence(u64),
    Compact(i64),
    Grant(i64, i64),
    Revoke(i64),
    KeepAlive(i64, i64),
    TimeToLive(LeaseTimeToLive),
    Leases(Vec<i64>),
    Status(Box<MemberStatus>),
    MemberList(Vec<Member>),
    MemberAdd(u64, Vec<Member>),
    MemberRemove(Vec<Member>),
    MemberUpdate(Vec<Member>),
    MemberPromote(Vec<Member>),
    MoveLeader,
    Failed(Status),
}

#[derive(Default)]
struct App {
    state: Arc<Mutex<ServerState>>,
    /// The password with which this connection authenticated.
    password: Option<String>,
    watches: BTreeMap<u64, Watched>,
    responses: Vec<(u64, PendingResponse)>,
    batch: usize,
}

impl WireApplication for App {
    fn on_request(&mut self, outbox: &mut Outbox, request_id: u64, request: Request<'_>) -> Flow {
        let state = Arc::clone(&self.state);
        let mut state = state.lock().unwrap();
        self.batch += 1;
        state.requests += 1;
        state.batch_max = state.batch_max.max(self.batch);
        let header = WireResponseHeader { revision: state.revision(), raft_term: state.term() };
        let is_known = state.password.is_none() || state.password == self.password;
        match request {
            Request::Authenticate { password, .. } => {
                state.logins += 1;
                let response = match &state.password {
                    None => PendingResponse::Failed(AUTH_NOT_ENABLED),
                    Some(wanted) if wanted == password.0 => {
                        self.password = Some(wanted.clone());
                        PendingResponse::LoggedIn
                    }
                    Some(_) => PendingResponse::Failed(AUTH_FAILED),
                };
                self.responses.push((request_id, response));
            }
            Request::WatchCreate(_) if !is_known => {
                let reason = &USER_EMPTY.to_string();
                outbox.watch_canceled(
                    request_id,
                    header,
                    WatchCanceled { compact_revision: 0, reason },
                );
            }
            Request::WatchCreate(create) => {
                if create.start_revision != 0 && create.start_revision < state.compact_revision {
                    let compact_revision = state.compact_revision;
                    outbox.watch_created(request_id, header);
                    let canceled = WatchCanceled { compact_revision, reason: "" };
                    outbox.watch_canceled(request_id, header, canceled);
                } else if create.key == b"refused" {
                    let canceled = WatchCanceled { compact_revision: 0, reason: "refused" };
                    outbox.watch_canceled(request_id, header, canceled);
                } else {
                    outbox.watch_created(request_id, header);
                    let next_revision = match create.start_revision {
                        0 => state.revision() + 1,
                        start => start,
                    };
                    let watched = Watched {
                        key: create.key.to_vec(),
                        range_end: create.range_end.to_vec(),
                        next_revision,
                    };
                    self.watches.insert(request_id, watched);
                }
            }
            Request::WatchCancel => {
                self.watches.remove(&request_id);
                let canceled = WatchCanceled { compact_revision: 0, reason: "" };
                outbox.watch_canceled(request_id, header, canceled);
            }
            Request::WatchProgress => outbox.watch_progress(request_id, header),
            _ if !is_known => {
                let refusal = if self.password.is_none() { USER_EMPTY } else { INVALID_AUTH_TOKEN };
                self.responses.push((request_id, PendingResponse::Failed(refusal)));
            }
            request => self.responses.push((request_id, execute(&mut state, request))),
        }
        Flow::Continue
    }

    fn on_cluster_request(
        &mut self,
        _: &mut Outbox,
        request_id: u64,
        request: ClusterRequest<'_>,
    ) -> Flow {
        let mut state = self.state.lock().unwrap();
        state.requests += 1;
        let response = execute_cluster_request(&mut state.members, request);
        self.responses.push((request_id, response));
        Flow::Continue
    }

    fn on_version_request(&mut self, outbox: &mut Outbox, id: u64, it: VersionRequest) {
        let versions = match self.state.lock().unwrap().is_too_old {
            true => Versions::new("0.2.3", 1, 13),
            false => Versions::new("0.2.4", 1, 14),
        };
        outbox.respond(id, 0, WireResponse::Versions(it, &versions));
    }

    fn on_failover_request(&mut self, outbox: &mut Outbox, id: u64, it: FailoverRequest) -> Flow {
        let mut state = self.state.lock().unwrap();
        if it != FailoverRequest::Conditions {
            let header = WireResponseHeader { revision: state.revision(), raft_term: state.term() };
            let unknown = HistoryReply { next_term: state.term(), ..HistoryReply::default() };
            outbox.respond_with_history(id, header, unknown);
            return Flow::Continue;
        }
        state.probes += 1;
        let report = state.condition.map(|condition| ShardReport { condition, epoch: 0 });
        outbox.respond_with_conditions(id, report.into_iter());
        Flow::Continue
    }

    /// Only a server with coordination has keyspaces, each with one shard.
    fn on_keyspace_request(&mut self, out: &mut Outbox, id: u64, it: KeyspaceRequest<'_>) -> Flow {
        let reply = &KeyspaceReply::Select(ShardMap { id: 1, cores: vec![0] });
        let has_keyspaces = self.state.lock().unwrap().coordination.is_some();
        match it {
            KeyspaceRequest::Select { .. } if has_keyspaces => {
                out.respond(id, 0, WireResponse::Keyspace { revision: 0, reply })
            }
            _ => out.error(id, &KEYSPACE_NOT_FOUND),
        }
        Flow::Continue
    }

    fn on_coordination_request(
        &mut self,
        _: &mut Outbox,
        id: u64,
        it: CoordinationRequest<'_>,
    ) -> Flow {
        let mut state = self.state.lock().unwrap();
        self.responses.push((id, coordination::execute(state.coordination.as_mut().unwrap(), it)));
        Flow::Continue
    }

    fn on_watch_credit(&mut self, _: &mut Outbox, _: u64, _: i64) {}
}

fn execute_cluster_request(
    members: &mut Vec<Member>,
    request: ClusterRequest<'_>,
) -> PendingResponse {
    let mut change = |id, change: &dyn Fn(&mut Member)| {
        let found = members.iter_mut().find(|member| member.id == id);
        let is_found = found.map(change).is_some();
        is_found.then(|| members.clone())
    };
    let owned = |urls: Vec<&str>| urls.into_iter().map(str::to_owned).collect::<Vec<String>>();
    let response = match request {
        ClusterRequest::MemberList { .. } => Some(PendingResponse::MemberList(members.clone())),
        ClusterRequest::MemberAdd { is_learner, peer_urls } => {
            let id = 0x100 + members.len() as u64;
            let peer_urls = owned(peer_urls);
            members.push(Member { id, peer_urls, is_learner, ..Member::default() });
            Some(PendingResponse::MemberAdd(id, members.clone()))
        }
        ClusterRequest::MemberRemove { id } => {
            let count = members.len();
            members.retain(|member| member.id != id);
            (members.len() < count).then(|| PendingResponse::MemberRemove(members.clone()))
        }
        ClusterRequest::MemberUpdate { id, peer_urls } => {
            let peer_urls = owned(peer_urls);
            change(id, &|member| member.peer_urls = peer_urls.clone())
                .map(PendingResponse::MemberUpdate)
        }
        ClusterRequest::MemberPromote { id } => {
            change(id, &|member| member.is_learner = false).map(PendingResponse::MemberPromote)
        }
        ClusterRequest::MoveLeader { target_id } => {
            change(target_id, &|_target| {}).map(|_members| PendingResponse::MoveLeader)
        }
    };
    response.unwrap_or(PendingResponse::Failed(MEMBER_NOT_FOUND))
}

fn execute(state: &mut ServerState, request: Request<'_>) -> PendingResponse {
    if let Some(status) = state.write_error.clone().filter(|_| request.is_write()) {
        return PendingResponse::Failed(status);
    }
    match request {
        Request::Put(put) if put.key == b"fail" => PendingResponse::Failed(STOPPED),
        Request::Put(put) => {
            let revision = state.put(put.key, put.value);
            PendingResponse::Put(PutResponse { revision, ..PutResponse::default() })
        }
        Request::Range(range) => {
            let newest: BTreeMap<_, _> = state.history.iter().cloned().collect();
            let rows =
                newest.iter().map(|(key, value)| KeyValue { key, value, ..KeyValue::default() });
            let mut rows = Vec::from_iter(
                rows.filter(|kv| range_contains(range.key, range.range_end, kv.key)),
            );
            if range.sort_order == api::SortOrder::Descend {
                rows.reverse();
            }
            let count = rows.len() as i64;
            let more = (1..count).contains(&range.limit);
            rows.truncate(if more { range.limit } else { count } as usize);
            let kvs = rows.into_iter().collect();
            PendingResponse::Range(RangeResponse { revision: state.revision(), kvs, more, count })
        }
        Request::DeleteRange(_) => PendingResponse::DeleteRange(DeleteRangeResponse {
            revision: state.revision(),
            deleted: 3,
            ..DeleteRangeResponse::default()
        }),
        Request::Txn(txn) if state.coordination.is_some() => coordination::take_lock(state, &txn),
        Request::Txn(txn) => PendingResponse::Txn(TxnResponse {
            revision: state.revision(),
            succeeded: txn.compare.is_empty(),
            responses: Vec::new(),
        }),
        Request::Compact { revision, .. } => {
            state.compact_revision = revision;
            PendingResponse::Compact(state.revision())
        }
        Request::LeaseGrant { id, ttl_s } => {
            let id = if id == 0 { 1000 + state.leases.len() as i64 } else { id };
            state.leases.insert(id, ttl_s);
            PendingResponse::Grant(id, ttl_s)
        }
        Request::LeaseRevoke { id } => match state.leases.remove(&id) {
            Some(_) => PendingResponse::Revoke(state.revision()),
            None => PendingResponse::Failed(LEASE_NOT_FOUND),
        },
        Request::LeaseKeepAlive { id } => {
            PendingResponse::KeepAlive(id, state.leases.get(&id).copied().unwrap_or(0))
        }
        Request::LeaseTimeToLive { id, keys } => PendingResponse::TimeToLive(LeaseTimeToLive {
            id,
            ttl_s: state.leases.get(&id).copied().unwrap_or(-1),
            granted_ttl_s: state.leases.get(&id).copied().unwrap_or(0),
            keys: if keys { vec![b"attached".to_vec()] } else { Vec::new() },
        }),
        Request::Leases => PendingResponse::Leases(state.leases.keys().copied().collect()),
        Request::Status => PendingResponse::Status(Box::new(MemberStatus {
            version: "9.9.9".to_owned(),
            leader: 5,
            ..MemberStatus::default()
        })),
        Request::Authenticate { .. }
        | Request::WatchCreate(_)
        | Request::WatchCancel
        | Request::WatchProgress => {
            unreachable!("authentication and watches are handled by the connection")
        }
    }
}

impl App {
    fn send_responses(&mut self, outbox: &mut Outbox) {
        let state = self.state.lock().unwrap();
        self.batch = 0;
        if state.hold {
            return;
        }
        let revision = state.revision();
        let mut responses = std::mem::take(&mut self.responses);
        if state.reverse {
            responses.reverse();
        }
        for (id, response) in &responses {
            let reply = match response {
                PendingResponse::LoggedIn => WireResponse::Authenticate { revision },
                PendingResponse::Range(range) => WireResponse::Range(range),
                PendingResponse::Put(put) => WireResponse::Put(put),
                PendingResponse::DeleteRange(delete) => WireResponse::DeleteRange(delete),
                PendingResponse::Txn(txn) => WireResponse::Txn(txn),
                PendingResponse::Extended(extended) => WireResponse::Extended(extended),
                &PendingResponse::Fence(number) => WireResponse::Fence { revision, number },
                PendingResponse::Compact(revision) => WireResponse::Compact { revision: *revision },
                PendingResponse::Grant(id, ttl_s) => {
                    WireResponse::LeaseGrant { revision, id: *id, ttl_s: *ttl_s }
                }
                PendingResponse::Revoke(revision) => {
                    WireResponse::LeaseRevoke { revision: *revision }
                }
                PendingResponse::KeepAlive(id, ttl_s) => {
                    WireResponse::LeaseKeepAlive { revision, id: *id, ttl_s: *ttl_s }
                }
                PendingResponse::TimeToLive(lease) => {
                    WireResponse::LeaseTimeToLive { revision, lease }
                }
                PendingResponse::Leases(ids) => WireResponse::Leases { revision, ids },
                PendingResponse::Status(status) => WireResponse::Status { revision, status },
                PendingResponse::MemberList(members) => WireResponse::MemberList { members },
                PendingResponse::MemberAdd(id, members) => {
                    WireResponse::MemberAdd { id: *id, members }
                }
                PendingResponse::MemberRemove(members) => WireResponse::MemberRemove { members },
                PendingResponse::MemberUpdate(members) => WireResponse::MemberUpdate { members },
                PendingResponse::MemberPromote(members) => WireResponse::MemberPromote { members },
                PendingResponse::MoveLeader => WireResponse::MoveLeader,
                PendingResponse::Failed(status) => {
                    outbox.error(*id, status);
                    continue;
                }
            };
            outbox.respond(*id, state.term(), reply);
        }
    }

    /// Sends each watch its pending events, one revision per message, while it has credit.
    fn send_events(&mut self, outbox: &mut Outbox) {
        let mut state = self.state.lock().unwrap();
        let revision = state.revision();
        let header = WireResponseHeader { revision, raft_term: state.term() };
        let mut no_credit = 0;
        for (id, watched) in &mut self.watches {
            while watched.next_revision <= revision {
                let mod_revision = watched.next_revision;
                let (key, value) = &state.history[mod_revision as usize - 2];
                if range_contains(&watched.key, &watched.range_end, key) {
                    let mut events = EventList::default();
                    let kv = KeyValue { key, value, mod_revision, ..KeyValue::default() };
                    events.push(Event { event_type: EventType::Put, kv, prev_kv: None });
                    let delivery =
                        outbox.watch_events(*id, &api::wire::EventsMessage::new(header, &events));
                    if !matches!(delivery, Delivery::Sent { .. }) {
                        no_credit += 1;
                        break;
                    }
                }
                watched.next_revision += 1;
            }
        }
        state.no_credit += no_credit;
    }
}

async fn serve(
    mut socket: TcpStream,
    member_id: u64,
    state: Arc<Mutex<ServerState>>,
    mut changed: watch::Receiver<u64>,
    activity: Arc<Notify>,
) {
    let identity = ServerIdentity { cluster_id: 44, member_id, server_version: "fake".to_owned() };
    let mut session = WireSession::new(identity, ServerLimits::default()).with_failover(1);
    let mut app = App { state: Arc::clone(&state), ..App::default() };
    let cuts = {
        let mut state = state.lock().unwrap();
        state.connections += 1;
        if state.coordination.is_some() {
            session = session.with_coordination();
        }
        state.cuts
    };
    let mut hinted = false;
    let mut buffer = vec![0; 64 * 1024];
    loop {
        activity.notify_waiters();
        tokio::select! {
            read = socket.read(&mut buffer) => {
                let Ok(size @ 1..) = read else { return };
                if session.feed(&buffer[..size], &mut app) == FeedOutcome::Closed {
                    let _ = socket.write_all(session.outbox().output()).await;
                    return;
                }
            }
            changed = changed.changed() => if changed.is_err() { return },
        }
        if state.lock().unwrap().cuts != cuts {
            return;
        }
        let garbage = state.lock().unwrap().garbage.take();
        if let Some(garbage) = garbage {
            let _ = socket.write_all(&garbage).await;
            continue;
        }
        let (hint, going_away) = {
            let state = state.lock().unwrap();
            (state.hint.clone(), state.going_away)
        };
        if session.is_open()
            && !hinted
            && let Some(hint) = hint
        {
            session.outbox().reconnect(&hint);
            hinted = true;
        }
        if session.is_open() && going_away {
            session.outbox().go_away(&STOPPED);
        }
        app.send_responses(session.outbox());
        app.send_events(session.outbox());
        let output = session.outbox().take_output(Vec::new());
        if socket.write_all(&output).await.is_err() {
            return;
        }
    }
}
