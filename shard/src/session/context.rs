//! What all sessions of a core share while a step runs: the time, the calls they make, the figures
//! they count, the memory they may still take.
//!
//! Invariant: what is reserved of the input budget is given back exactly once.

use api::MemoryBudget;
use api::random::Random;
use net::etcd::encode::Ids;
use net::etcd::method::Method;

use super::entry_arena::EntryArena;
use super::slow_calls::SlowCalls;
use crate::call::{Call, Claim, LeaderState, Origin};
use crate::config::Config;
use crate::effect::{Effect, Effects};
use crate::input::{ConnectionId, CoreId};
use crate::limits::{STEP_CALLS_MAX, STEP_INFLATED_BYTES_MAX};
use crate::metrics::Metrics;

/// Input that unfinished requests of a core may hold, bytes.
pub(crate) const INPUT_BUDGET_BYTES: usize = 64 << 20;

/// Shared by the sessions of a core.
pub(crate) struct Context {
    /// Configuration of the shard.
    pub config: Config,
    /// Those of the configuration, for headers.
    pub ids: Ids,
    /// Now, microseconds.
    pub now_us: u64,
    /// Where entries are laid out.
    pub entries: EntryArena,
    /// Calls made in this step, to be routed.
    pub calls: Vec<(Origin, Call)>,
    /// Bytes that compressed messages became in this step.
    pub inflated_bytes: usize,
    /// Metrics requests made in this step: tokens.
    pub metrics_reads: Vec<u64>,
    /// The core's figures.
    pub metrics: Metrics,
    /// Calls that the log is to hear of.
    pub slow_calls: SlowCalls,
    /// This member is a learner.
    pub is_learner: bool,
    /// The cluster version of this core's keyspace.
    pub cluster_version: api::ClusterVersion,
    /// Store revision last heard of, for answers that need no replica.
    pub revision: i64,
    /// Since when none is.
    leaderless_since_us: Option<u64>,
    /// The member is stopping: nothing new is taken.
    pub is_stopping: bool,
    /// Raft term last heard of, for answers that need no replica.
    pub raft_term: u64,
    /// What all output counts against.
    pub memory: MemoryBudget,
    input_reserved_bytes: usize,
    random: Random,
}

impl Context {
    /// A context with nothing in it.
    pub fn new(config: Config, methods: usize) -> Context {
        let random = Random::new(config.seed ^ u64::from(config.core.0).rotate_left(32));
        let ids = Ids::new(config.cluster_id, config.member_id);
        Context {
            memory: config.memory_budget(),
            config,
            ids,
            now_us: 0,
            entries: EntryArena::default(),
            calls: Vec::new(),
            inflated_bytes: 0,
            metrics_reads: Vec::new(),
            metrics: Metrics::new(methods),
            slow_calls: SlowCalls::default(),
            is_learner: false,
            cluster_version: Default::default(),
            revision: 0,
            leaderless_since_us: Some(0),
            is_stopping: false,
            raft_term: 0,
            input_reserved_bytes: 0,
            random,
        }
    }

    /// Calls the owner of the keyspace that this core serves.
    #[inline]
    pub fn call(&mut self, connection: ConnectionId, stream: u64, call: Call) {
        let origin = Origin { core: self.core(), connection, stream };
        self.calls.push((origin, call));
    }

    /// The same for somebody who says who it is.
    pub fn call_as(&mut self, connection: ConnectionId, stream: u64, claim: &Claim, call: Call) {
        let call = match claim {
            Claim::Anonymous => call,
            claim => Call::Claimed(claim.clone(), Box::new(call)),
        };
        self.call(connection, stream, call);
    }

    /// Whether no more input is to be taken in this step.
    pub fn is_step_full(&self) -> bool {
        STEP_CALLS_MAX <= self.calls.len() || STEP_INFLATED_BYTES_MAX <= self.inflated_bytes
    }

    /// What the owner of the keyspace knows of the leader.
    pub fn observe_leader(&mut self, news: LeaderState) {
        let LeaderState { has_leader, raft_term, revision, cluster_version, is_learner } = news;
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

    /// Whether a call that needs a leader is refused. One that hands over is gone for some milliseconds
    /// only, and a client whose watch is refused for that reads everything anew.
    pub fn lacks_leader(&self) -> bool {
        self.is_leaderless_for(self.config.raft.election_timeout_us)
    }

    /// Whether streams that need a leader are to be cut: etcd waits three election timeouts.
    pub fn is_leader_lost(&self) -> bool {
        self.is_leaderless_for(3 * self.config.raft.election_timeout_us)
    }

    fn is_leaderless_for(&self, bound_us: u64) -> bool {
        self.leaderless_since_us.is_some_and(|since_us| since_us + bound_us <= self.now_us)
    }

    /// Whether a list that a write returns would probably find no memory.
    pub fn is_response_memory_low(&self) -> bool {
        self.memory.is_low()
    }

    /// This core.
    pub fn core(&self) -> CoreId {
        self.config.core
    }

    /// A positive id that nobody will have chosen before.
    pub fn random_lease_id(&mut self) -> i64 {
        let id = (self.random.bits() >> 1) as i64;
        if id == 0 { 1 } else { id }
    }

    /// A call that began at `since_us` has ended with a status: counts it, and notes it if it was slow.
    pub fn on_call_ended(&mut self, method: Method, code: u32, since_us: u64) {
        let spent_us = self.now_us.saturating_sub(since_us);
        self.metrics.grpc_handled(method.id() as usize - 1, code, spent_us);
        if self.config.clients.slow_call_us <= spent_us {
            self.slow_calls.on_end(method, code, spent_us, self.now_us);
        }
    }

    /// What the step found for the log and for readers of metrics.
    pub fn flush_effects(&mut self, fx: &mut Effects) {
        if !self.slow_calls.is_empty() {
            self.slow_calls.flush(fx);
        }
        if !self.metrics_reads.is_empty() {
            for token in self.metrics_reads.drain(..) {
                fx.push(Effect::ReadMetrics { token });
            }
        }
    }

    /// Takes from the input budget; refused when it is used up.
    pub fn reserve_input(&mut self, size_bytes: usize) -> bool {
        if INPUT_BUDGET_BYTES - self.input_reserved_bytes < size_bytes {
            return false;
        }
        self.input_reserved_bytes += size_bytes;
        true
    }

    /// Gives back what was taken.
    pub fn release_input(&mut self, size_bytes: usize) {
        assert!(size_bytes <= self.input_reserved_bytes);
        self.input_reserved_bytes -= size_bytes;
    }
}
