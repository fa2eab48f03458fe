//! A fake cluster with one sharded keyspace, `jobs`. All members serve the same fake stores, one per
//! shard. Tests choose the leaders, stop members, and see where each request arrived.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use api::Member;
use api::status::{Code, Status};
use api::wire::{
    ClusterRequest, FailoverRequest, FeedOutcome, Flow, KeyspaceReply, KeyspaceRequest, Outbox,
    Request, ServerIdentity, ServerLimits, ShardMap, VersionRequest, Versions, WireApplication,
    WireResponse, WireSession,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::{App, ServerState};

pub const SHARDS: u16 = 4;
pub const NO_SUCH_KEYSPACE: Status = Status::fixed(Code::NotFound, "no such keyspace");

/// Members have the IDs 1 to 3. Member `n` has `n` cores, and runs shard `s` on core `s % n`.
#[derive(Clone)]
pub struct FakeCluster {
    pub addresses: Vec<String>,
    state: Arc<Mutex<ClusterState>>,
    shards: Vec<Arc<Mutex<ServerState>>>,
    changed: watch::Sender<()>,
    activity: watch::Sender<()>,
}

#[derive(Default)]
pub struct ClusterState {
    pub keyspace_id: u64,
    pub leaders: [u64; SHARDS as usize],
    /// Incrementing this closes all existing connections.
    pub cuts: u64,
    /// These members close every connection.
    pub stopped: BTreeSet<u64>,
    /// These members keep their connections, but read nothing.
    pub frozen: BTreeSet<u64>,
    /// Every request to a shard, except for logins and questions about the cluster.
    pub arrivals: Vec<Arrival>,
    /// The member and core of each connection that selected the keyspace.
    pub selections: Vec<(u64, u16)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arrival {
    pub member: u64,
    /// Whether the connection was on the core that runs the shard.
    pub is_on_core: bool,
}

impl FakeCluster {
    pub async fn start() -> FakeCluster {
        let mut listeners = Vec::new();
        for _ in 0..3 {
            listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
        }
        let state = ClusterState { keyspace_id: 9, leaders: [1, 2, 2, 2], ..Default::default() };
        let cluster = FakeCluster {
            addresses: listeners.iter().map(|it| it.local_addr().unwrap().to_string()).collect(),
            state: Arc::new(Mutex::new(state)),
            shards: (0..SHARDS).map(|_| Arc::default()).collect(),
            changed: watch::channel(()).0,
            activity: watch::channel(()).0,
        };
        for (listener, id) in listeners.into_iter().zip(1..) {
            let binary_urls = vec![format!("http://{}", listener.local_addr().unwrap())];
            cluster.shard(0, |it| it.members.push(Member { id, binary_urls, ..Member::default() }));
            let cluster = cluster.clone();
            tokio::spawn(async move {
                loop {
                    tokio::spawn(serve(listener.accept().await.unwrap().0, id, cluster.clone()));
                }
            });
        }
        cluster
    }

    /// Reads or changes the cluster's state, then wakes every connection.
    pub fn change<T>(&self, change: impl FnOnce(&mut ClusterState) -> T) -> T {
        self.changed.send_replace(());
        change(&mut self.state.lock().unwrap())
    }

    /// Reads or changes a shard's store, then wakes every connection.
    pub fn shard<T>(&self, shard: u16, change: impl FnOnce(&mut ServerState) -> T) -> T {
        self.changed.send_replace(());
        change(&mut self.shards[usize::from(shard)].lock().unwrap())
    }

    pub fn elect(&self, shard: u16, member: u64) {
        self.change(|state| state.leaders[usize::from(shard)] = member);
        self.shard(shard, |store| store.elections += 1);
    }

    /// Waits until a shard's store satisfies a condition.
    pub async fn until(&self, shard: u16, condition: impl Fn(&ServerState) -> bool) {
        let mut activity = self.activity.subscribe();
        while !condition(&self.shards[usize::from(shard)].lock().unwrap()) {
            activity.changed().await.unwrap();
        }
    }
}

struct Connection {
    cluster: FakeCluster,
    member: u64,
    core: u16,
    /// The shards that the connection has selected.
    apps: Vec<App>,
}

impl Connection {
    fn select(&mut self, name: &str, id: u64, home: u16) -> Option<KeyspaceReply> {
        let mut state = self.cluster.state.lock().unwrap();
        let shards = match name.strip_prefix("jobs")? {
            _ if ![0, state.keyspace_id].contains(&id) => return None,
            "" => (0..SHARDS).collect(),
            suffix => vec![suffix.strip_prefix('/')?.parse().ok()?],
        };
        let store = |shard: &u16| Arc::clone(&self.cluster.shards[usize::from(*shard)]);
        self.apps = shards.iter().map(|it| App { state: store(it), ..App::default() }).collect();
        let cores: Vec<u16> = shards.iter().map(|shard| shard % self.member as u16).collect();
        self.core = cores[usize::from(home)];
        state.selections.push((self.member, self.core));
        Some(KeyspaceReply::Select(ShardMap { id: state.keyspace_id, cores }))
    }
}

impl WireApplication for Connection {
    fn on_request(&mut self, outbox: &mut Outbox, id: u64, request: Request<'_>) -> Flow {
        let shard = match request {
            Request::WatchCancel | Request::WatchProgress => {
                self.apps.iter().position(|app| app.watches.contains_key(&id)).unwrap_or(0)
            }
            _ => usize::from(outbox.request_shard().unwrap_or(0)),
        };
        if !matches!(request, Request::Authenticate { .. }) {
            let is_on_core = shard as u64 % self.member == u64::from(self.core);
            let arrival = Arrival { member: self.member, is_on_core };
            self.cluster.state.lock().unwrap().arrivals.push(arrival);
        }
        self.apps[shard].on_request(outbox, id, request)
    }

    fn on_cluster_request(&mut self, out: &mut Outbox, id: u64, it: ClusterRequest<'_>) -> Flow {
        self.apps[0].on_cluster_request(out, id, it)
    }

    fn on_version_request(&mut self, out: &mut Outbox, id: u64, it: VersionRequest) {
        out.respond(id, 0, WireResponse::Versions(it, &Versions::new("0.2.4", 1, 14)));
    }

    fn on_failover_request(&mut self, out: &mut Outbox, id: u64, it: FailoverRequest) -> Flow {
        self.apps[usize::from(out.request_shard().unwrap_or(0))].on_failover_request(out, id, it)
    }

    fn on_keyspace_request(&mut self, out: &mut Outbox, id: u64, it: KeyspaceRequest<'_>) -> Flow {
        let shard = out.request_shard().unwrap_or(0);
        let response = match it {
            KeyspaceRequest::Select { name, id } => self.select(name, id, shard),
            KeyspaceRequest::Leader => {
                let leaders = self.cluster.state.lock().unwrap().leaders;
                Some(KeyspaceReply::Leader(leaders[usize::from(shard)]))
            }
            _ => None,
        };
        let term = self.cluster.shards[usize::from(shard)].lock().unwrap().term();
        match &response {
            Some(response) => {
                out.respond(id, term, WireResponse::Keyspace { revision: 0, reply: response })
            }
            None => out.error(id, &NO_SUCH_KEYSPACE),
        }
        Flow::Continue
    }

    fn on_watch_credit(&mut self, _: &mut Outbox, _: u64, _: i64) {}
}

async fn serve(mut socket: TcpStream, member: u64, cluster: FakeCluster) {
    let server_version = "fake".to_owned();
    let identity = ServerIdentity { cluster_id: 44, member_id: member, server_version };
    let mut session = WireSession::new(identity, ServerLimits::default()).with_failover(1);
    let mut changed = cluster.changed.subscribe();
    let mut connection = Connection { cluster: cluster.clone(), member, core: 0, apps: Vec::new() };
    let mut buffer = vec![0; 64 * 1024];
    let cuts = cluster.state.lock().unwrap().cuts;
    let is_open = |state: &ClusterState| state.cuts == cuts && !state.stopped.contains(&member);
    while is_open(&cluster.state.lock().unwrap()) {
        for app in &mut connection.apps {
            app.send_responses(session.outbox());
            app.send_events(session.outbox());
        }
        if socket.write_all(&session.outbox().take_output(Vec::new())).await.is_err() {
            return;
        }
        cluster.activity.send_replace(());
        let is_frozen = cluster.state.lock().unwrap().frozen.contains(&member);
        tokio::select! {
            biased;
            _ = changed.changed() => {}
            read = socket.read(&mut buffer), if !is_frozen => {
                let Ok(size @ 1..) = read else { return };
                assert_ne!(session.feed(&buffer[..size], &mut connection), FeedOutcome::Closed);
            }
        }
    }
}
