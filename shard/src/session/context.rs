//! The state that all client connections of one event-loop thread share.
//!
//! It holds the time, the metrics, the memory limits and what is known about the leader. It also
//! queues the clients' requests for the replica, which is this member's Raft node and store.

use api::keyspace::GroupKey;
use api::random::Random;
use api::status::{Code, Status};
use net::etcd::encode::{Ids, Responder};
use net::etcd::method::{Kind, Method};
use net::http1::Cors;

use super::call_record::CallRecord;
use super::client_log::ClientLog;
use super::directory::Directory;
use super::entry_arena::EntryArena;
use super::route::Route;
use super::sampler::Sampler;
use crate::call::{Call, Claim, InsightCall, LeaderState, ObservedCall, Origin, Sample};
use crate::config::Config;
use crate::core_memory::CoreMemory;
use crate::cross_core::CrossCore;
use crate::effect::{Effect, Effects};
use crate::ids::{ConnectionId, CoreId};
use crate::limits::{STEP_CALLS_MAX, STEP_INFLATED_BYTES_MAX};
use crate::metrics::Metrics;
use crate::observer::is_audited;

const CATALOG_UNAVAILABLE: Status = Status::fixed(
    Code::Unavailable,
    "corestone: this member does not know the keyspace, but its list may be out of date because it \
     is starting or has no leader; retry, or use another member",
);

const PORT_WITHOUT_KEYSPACE: Status = Status::fixed(
    Code::NotFound,
    "corestone: the keyspace of this port does not exist; at the member's main client port, run \
     `corestone ctl keyspace restore` to bring it back from a backup, or `corestone ctl keyspace create`",
);

/// The state shared by the sessions of a core.
pub(crate) struct Context {
    /// The shard's configuration.
    pub config: Config,
    /// The cluster and member IDs, for response headers.
    pub ids: Ids,
    /// The time of the current step, in microseconds.
    pub now_us: u64,
    /// Allocates the buffers for proposed commands.
    pub entries: EntryArena,
    /// The calls made in this step, which the shard routes to the replica.
    pub calls: Vec<(Origin, Call)>,
    /// The route of the latest call.
    pub last_route: Route,
    /// The bytes decompressed in this step.
    pub inflated_bytes: usize,
    /// The tokens of the `/metrics` requests made in this step.
    pub metrics_reads: Vec<u64>,
    /// This core's metrics.
    pub metrics: Metrics,
    /// The log lines about clients.
    pub log: ClientLog,
    /// The sample of the latest requests.
    pub sampler: Sampler,
    /// The keyspaces that clients may name.
    pub directory: Directory,
    /// The connections that have asked in this step to move, each with its group.
    pub moves: Vec<(ConnectionId, GroupKey)>,
    /// The origins that web pages may call from.
    pub cors: Cors,
    /// Whether this member is a learner.
    pub is_learner: bool,
    /// The random identity of the history of this core's keyspace, or 0.
    pub identity: u64,
    /// The cluster version of this core's keyspace.
    pub cluster_version: api::ClusterVersion,
    /// The last known store revision, for responses that do not involve the replica.
    pub revision: i64,
    /// Since when no leader has been known.
    leaderless_since_us: Option<u64>,
    /// Whether the member is shutting down and refuses new requests.
    pub is_stopping: bool,
    /// The last known Raft term, for responses that do not involve the replica.
    pub raft_term: u64,
    /// Each keyspace's budgets.
    pub memory: CoreMemory,
    random: Random,
}

impl Context {
    /// Creates the context, with metrics for `methods` gRPC methods.
    pub fn new(config: Config, shared: CrossCore, methods: usize) -> Context {
        let random = Random::new(config.seed ^ u64::from(config.core.0).rotate_left(32));
        let ids = Ids::new(config.cluster_id, config.member_id);
        Context {
            memory: CoreMemory::new(shared),
            cors: match config.clients.console_files {
                [] => Cors::new(&config.clients.cors_origins),
                _ => Cors::for_console(&config.clients.cors_origins),
            },
            directory: Directory::new(&config),
            moves: Vec::new(),
            sampler: Sampler::new(config.seed ^ u64::from(config.core.0), config.cores),
            config,
            ids,
            now_us: 0,
            entries: EntryArena::default(),
            calls: Vec::new(),
            last_route: Route::OWN,
            inflated_bytes: 0,
            metrics_reads: Vec::new(),
            metrics: Metrics::new(methods),
            log: ClientLog::default(),
            is_learner: false,
            identity: 0,
            cluster_version: Default::default(),
            revision: 0,
            leaderless_since_us: Some(0),
            is_stopping: false,
            raft_term: 0,
            random,
        }
    }

    /// Queues a call to the group of `route`.
    #[inline]
    pub fn send(&mut self, route: Route, (connection, stream): (ConnectionId, u64), call: Call) {
        let origin = Origin { core: self.core(), group: route.group(), connection, stream };
        self.calls.push((origin, call));
        self.last_route = route;
        if self.config.clients.is_audited && self.calls.last().is_some_and(|it| is_audited(&it.1)) {
            self.observe_last_call();
        }
    }

    /// Lets the call that was just queued pass through the observer of its replica's core.
    #[cold]
    #[inline(never)]
    fn observe_last_call(&mut self) {
        let (origin, call) = self.calls.pop().expect("a call was just queued");
        let observed = ObservedCall { client: self.log.remote(origin.connection), call };
        self.calls.push((origin, Call::Observed(Box::new(observed))));
    }

    /// Queues a call with the caller's credentials.
    pub fn send_as(
        &mut self,
        route: Route,
        id: (ConnectionId, u64),
        claim: &Claim,
        mut call: Call,
    ) {
        match &mut call {
            Call::WatchCreate(create) => create.client = self.log.remote(id.0),
            Call::Auth(call) => call.trim_password(),
            _ => {}
        }
        let needs_samples =
            matches!(&call, Call::Insight(it) if matches!(**it, InsightCall::Top(_)));
        let call = match claim {
            Claim::Anonymous => call,
            claim => Call::Claimed(claim.clone(), Box::new(call)),
        };
        self.send(route, id, call);
        if needs_samples {
            self.observe_last_call();
        }
    }

    /// Asks for a connection to move to a core that suits the group of `route`. It must have no
    /// call outstanding from an earlier step. It may stay, and its calls are then forwarded.
    pub fn move_to(&mut self, connection: ConnectionId, route: Route) {
        if route != Route::OWN {
            self.moves.push((connection, route.group()));
        }
    }

    /// The error for a keyspace that has not appeared in the catalog.
    pub fn missing_keyspace(&self, has_dedicated_port: bool) -> Status {
        match self.directory.catalog().filter(|_| !self.lacks_leader()) {
            Some(_) if has_dedicated_port => PORT_WITHOUT_KEYSPACE,
            Some(_) => api::status::KEYSPACE_NOT_FOUND,
            None => CATALOG_UNAVAILABLE,
        }
    }

    /// Whether this step has reached its input limit.
    pub fn is_step_full(&self) -> bool {
        STEP_CALLS_MAX <= self.calls.len() || STEP_INFLATED_BYTES_MAX <= self.inflated_bytes
    }

    /// Records the leader state that the keyspace's owner reported.
    pub fn observe_leader(&mut self, state: LeaderState) {
        let LeaderState { has_leader, raft_term, revision, cluster_version, is_learner, identity } =
            state;
        self.identity = identity;
        self.cluster_version = cluster_version;
        self.is_learner = is_learner;
        self.revision = revision;
        self.raft_term = raft_term;
        self.leaderless_since_us = match self.leaderless_since_us {
            _ if has_leader => None,
            None => Some(self.now_us),
            since => since,
        };
    }

    pub fn has_leader(&self) -> bool {
        self.leaderless_since_us.is_none()
    }

    /// Whether to refuse a new call that requires a leader. A leadership transfer leaves a gap of
    /// only milliseconds. That gap is tolerated, because a client whose watch is refused rereads
    /// all its data.
    pub fn lacks_leader(&self) -> bool {
        self.is_leaderless_for(self.config.raft.election_timeout_us)
    }

    /// Whether to end the streams that require a leader. etcd waits three election timeouts.
    pub fn is_leader_lost(&self) -> bool {
        self.is_leaderless_for(3 * self.config.raft.election_timeout_us)
    }

    fn is_leaderless_for(&self, bound_us: u64) -> bool {
        self.leaderless_since_us.is_some_and(|since_us| since_us + bound_us <= self.now_us)
    }

    /// Whether a list returned by a write would probably not fit in the memory budget.
    pub fn is_response_memory_low(&self, route: Route) -> bool {
        self.memory.responses(route.group()).is_low()
    }

    /// The most operations in each list of a transaction.
    #[inline]
    pub fn txn_ops_max(&self, route: Route) -> usize {
        self.directory.txn_ops_max(route).unwrap_or(self.config.clients.max_txn_ops)
    }

    /// The cluster ID, member ID and term for response headers.
    #[inline]
    pub fn responder(&self, raft_term: u64) -> Responder {
        Responder { ids: self.ids, raft_term }
    }

    /// This core.
    pub fn core(&self) -> CoreId {
        self.config.core
    }

    /// A random positive lease ID.
    pub fn random_lease_id(&mut self) -> i64 {
        let id = (self.random.bits() >> 1) as i64;
        if id == 0 { 1 } else { id }
    }

    /// Counts a finished RPC in the gRPC metrics, and logs it if necessary.
    #[inline]
    pub fn on_call_ended(&mut self, call: &CallRecord, claim: &Claim, status: &Status) {
        let spent_us = self.now_us - call.begun_us;
        self.metrics.grpc_handled(call.method.id() as usize - 1, status.code as u32, spent_us);
        self.log_call(call, claim, status);
    }

    /// Samples a finished request, and queues a log line if it was slow, refused or a failed login.
    #[inline]
    pub fn log_call(&mut self, call: &CallRecord, claim: &Claim, status: &Status) {
        let latency_us = self.now_us - call.begun_us;
        if let Some(priority) =
            self.sampler.draw(call.request_bytes + call.response_bytes, latency_us)
        {
            self.sample(call, claim, status, Some(priority));
        }
        if self.config.clients.slow_call_us <= latency_us {
            self.sample(call, claim, status, None);
            self.log.on_slow_call(call, claim, status, self.directory.catalog(), self.now_us);
        }
        if status.code != Code::Ok {
            self.log.on_failed_call(
                (call, call.group),
                status,
                self.directory.catalog(),
                self.now_us,
            );
        }
    }

    /// Queues a log line, if one is due, about a request for `route` that was refused before it was sent.
    pub fn log_failure(&mut self, call: &CallRecord, route: Route, status: &Status) {
        self.log.on_failed_call(
            (call, route.group()),
            status,
            self.directory.catalog(),
            self.now_us,
        );
    }

    /// Keeps a request with this priority, or else as a slow one. A stream's duration is no latency, and
    /// the calls that monitor the member are not counted as load.
    #[cold]
    #[inline(never)]
    fn sample(&mut self, call: &CallRecord, claim: &Claim, status: &Status, priority: Option<f64>) {
        let is_request = call.method.kind() == Kind::Unary || call.method == Method::RangeStream;
        if !is_request
            || call.method.properties().may_block
            || call.method.properties().is_monitoring
        {
            return;
        }
        let sample = Sample {
            group: call.group,
            method: call.method,
            key: call.key().into(),
            client: self.log.remote(call.connection),
            claim: claim.clone(),
            ended_us: self.now_us,
            latency_us: self.now_us - call.begun_us,
            request_bytes: call.request_bytes,
            response_bytes: call.response_bytes,
            code: status.code as u32,
            weight: 0.0,
        };
        match priority {
            Some(priority) => self.sampler.keep(priority, sample),
            None => self.sampler.keep_slow(sample),
        }
    }

    /// Emits the step's metrics requests.
    pub fn flush_effects(&mut self, fx: &mut Effects) {
        if !self.metrics_reads.is_empty() {
            for token in self.metrics_reads.drain(..) {
                fx.push(Effect::ReadMetrics { token });
            }
        }
    }
}
