//! The description of a load, its validation, and its division among threads and workers.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::time::Duration;

use super::control::Job;
use super::data::DataSet;
use super::pacing::Pacing;
use super::running::Running;
use super::workloads::{fill, watch};
use crate::affinity::run_on;
use crate::client::{Endpoint, Protocol, Security};
use crate::error::{BenchError, io_error};

/// What one call does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Writes one key.
    Put,
    /// Writes keys until the server refuses one for lack of space.
    RefusedPut,
    /// Reads one key, linearizably.
    Get,
    /// Reads one key from the member's own state.
    SerializableGet,
    /// Compare-and-swap. Each worker has its own key, so there are no conflicts.
    Swap,
    /// A linearizable get or a put.
    Mixed {
        /// The share of gets.
        get_percent: u8,
    },
    /// Lists the whole data set at one revision.
    List {
        /// The keys per response; `None` lists them all in one.
        page_keys: Option<u32>,
    },
    /// A put that every watcher receives. The watchers use the plan's connections, and the puts one
    /// more. Latencies are those of the events, from the time their put was due.
    Watch {
        /// The number of watchers.
        watchers: usize,
    },
    /// Grants a lease, puts a key with it, keeps it alive and revokes it.
    Lease,
    /// Renews one of a fixed set of leases, in turn.
    KeepAlive {
        /// The number of leases.
        leases: usize,
    },
    /// Presents the password of the plan's user.
    Login,
    /// Acquires a lock that other workers want too, puts a key and releases the lock.
    Lock {
        /// The number of locks.
        locks: usize,
    },
    /// Adds 1 to a key that all workers share.
    Counter {
        /// Whether to use corestone's Add. The compare-and-swap loop needs gRPC.
        is_computed: bool,
    },
    /// Adds an item to a queue, and waits until one of eight consumers has claimed it.
    Queue {
        /// Whether to use corestone's Append. etcd's recipe needs gRPC.
        is_computed: bool,
    },
    /// Adds a job to a queue with a backlog, takes the oldest and finishes it. Needs gRPC.
    Jobs {
        /// Whether to use corestone's Claim, or else etcd's recipe.
        is_computed: bool,
    },
    /// One request of a fixed mix that resembles those of Kubernetes' API server.
    Kubernetes {
        /// The time between compactions; `None` never compacts.
        compact_every: Option<Duration>,
    },
}

impl Operation {
    /// Whether the operation reads keys that [`Plan::fill`] must have written.
    pub fn needs_fill(self) -> bool {
        use Operation::{Get, Kubernetes, List, Mixed, SerializableGet};
        matches!(self, Get | SerializableGet | Mixed { .. } | List { .. } | Kubernetes { .. })
    }

    /// Whether `protocol` has the operation's calls.
    pub fn runs_over(self, protocol: Protocol) -> bool {
        protocol == Protocol::Grpc
            || !matches!(self, Operation::Lock { .. } | Operation::Jobs { .. })
    }
}

/// The description of a load.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The members to load. Connections are assigned round-robin, and move on when they break.
    pub endpoints: Vec<Endpoint>,
    /// TLS and the user.
    pub security: Security,
    /// The protocol that the endpoints speak.
    pub protocol: Protocol,
    /// What one call does.
    pub operation: Operation,
    /// Keys and values. Everything that the plan writes is under this data set's prefix.
    pub data: DataSet,
    /// The number of connections.
    pub connections: usize,
    /// When calls are made.
    pub pacing: Pacing,
    /// If set, an open loop sends the calls of each such time together, and their latencies count from then.
    pub tick: Option<Duration>,
    /// The most generator threads to use. They inherit the CPU affinity of the caller.
    pub threads: usize,
    /// The number of calls to make. `None` runs until stopped.
    pub calls: Option<u64>,
    /// The IDs that leases may have.
    pub lease_ids: Range<i64>,
    /// Replaces `security` for compactions, which need the root role.
    pub admin_security: Option<Security>,
}

impl Plan {
    /// A closed loop of 256 calls over 16 plain gRPC connections, on one thread.
    pub fn new(endpoints: Vec<Endpoint>, operation: Operation, data: DataSet) -> Plan {
        let lease_id_first = (RandomState::new().hash_one(0) >> 2) as i64 + 1;
        Plan {
            endpoints,
            security: Security::default(),
            protocol: Protocol::Grpc,
            operation,
            data,
            connections: 16,
            pacing: Pacing::Closed { outstanding: 256 },
            tick: None,
            threads: 1,
            calls: None,
            lease_ids: lease_id_first..lease_id_first + (1 << 32),
            admin_security: None,
        }
    }

    /// Writes every key of the data set once, where the operation looks for it.
    ///
    /// # Errors
    /// If the plan is invalid, a write fails, or the process is interrupted.
    pub fn fill(&self) -> Result<(), BenchError> {
        self.check()?;
        Running::start(fill::plan_for(self), Job::Fill)?.join().map(drop)
    }

    /// Like [`Plan::fill`], but on one connection, so that the keys arrive in order and leave full
    /// pages.
    ///
    /// # Errors
    /// As for [`Plan::fill`].
    pub fn fill_in_order(&self) -> Result<(), BenchError> {
        self.check()?;
        Running::start(Plan { connections: 1, ..fill::plan_for(self) }, Job::Fill)?.join().map(drop)
    }

    /// Like [`Plan::fill`], but in pseudo-random order, as updates leave a store after long use.
    ///
    /// # Errors
    /// As for [`Plan::fill`].
    pub fn overwrite(&self) -> Result<(), BenchError> {
        self.check()?;
        Running::start(fill::plan_for(self), Job::Overwrite)?.join().map(drop)
    }

    /// Starts the load, and returns once its connections and watches are set up.
    ///
    /// # Errors
    /// If the plan is invalid or the setup fails.
    pub fn start(self) -> Result<Running, BenchError> {
        self.check()?;
        Running::start(self, Job::Operation)
    }

    /// Like [`Plan::start`], on the CPUs `cpus` and with the lowest priority. Another load may share
    /// those CPUs, and must not wait for this one.
    pub(crate) fn start_as_noise(self, cpus: &[usize]) -> Result<Running, BenchError> {
        run_on(cpus, || {
            rustix::process::nice(19).map_err(io_error("lowering the priority of the noise"))?;
            self.start()
        })
    }

    /// Makes `calls` calls.
    ///
    /// # Errors
    /// If the plan is invalid, a call fails, or the process is interrupted.
    pub fn complete(self, calls: u64) -> Result<(), BenchError> {
        Plan { calls: Some(calls), ..self }.start()?.join()?.check()
    }

    /// Checks that the plan can run.
    ///
    /// # Errors
    /// A usage error that says what to change.
    pub fn check(&self) -> Result<(), BenchError> {
        let defect = self.data.defect().or_else(|| self.defect().map(str::to_owned));
        defect.map_or(Ok(()), |defect| Err(BenchError::Usage(defect)))
    }

    /// The number of generator threads.
    pub(super) fn thread_count(&self) -> usize {
        // Their workers share leases, or their checks need the results of all workers.
        if matches!(
            self.operation,
            Operation::KeepAlive { .. }
                | Operation::Counter { .. }
                | Operation::Queue { .. }
                | Operation::Jobs { .. }
        ) {
            return 1;
        }
        self.threads.min(self.connections).min(self.workers().max(self.watchers()))
    }

    /// The most calls in flight, over all threads.
    pub(super) fn workers(&self) -> usize {
        match (self.pacing, self.operation) {
            (Pacing::Closed { outstanding }, _) => outstanding,
            // The server holds a whole response in memory for each list.
            (Pacing::Open { .. }, Operation::List { .. }) => self.connections.max(16),
            (Pacing::Open { .. }, Operation::Lock { .. }) => self.connections.max(256),
            (Pacing::Open { .. }, Operation::Kubernetes { .. }) => {
                self.data.keys().min(self.connections.max(1024) as u64) as usize
            }
            (Pacing::Open { .. }, _) => self.connections.max(4096),
        }
    }

    /// The number of watchers whose events are timed.
    pub(super) fn watchers(&self) -> usize {
        if let Operation::Watch { watchers } = self.operation { watchers } else { 0 }
    }

    fn defect(&self) -> Option<&'static str> {
        let is_count = |count: usize| (1..=1_000_000).contains(&count);
        let has_idle_connections = match self.pacing {
            Pacing::Closed { outstanding } => outstanding < self.connections,
            Pacing::Open { .. } => false,
        };
        Some(match self.operation {
            _ if self.endpoints.is_empty() => "the load has no endpoint for its protocol",
            _ if !is_count(self.connections) => "the connections must number 1 to 1,000,000",
            _ if !is_count(self.workers()) => "the clients must number 1 to 1,000,000",
            _ if !(1..=1024).contains(&self.threads) => "the threads must number 1 to 1,024",
            _ if matches!(self.pacing, Pacing::Open { per_s: 0 | 10_000_001.. }) => {
                "the rate must be 1 to 10,000,000 calls a second"
            }
            _ if self.lease_ids.is_empty() || self.lease_ids.start < 1 => {
                "the range of lease IDs must hold only positive numbers, and at least one"
            }
            operation if !operation.runs_over(self.protocol) => {
                "the binary protocol has no locks; use gRPC"
            }
            Operation::Watch { watchers } if !is_count(watchers) => {
                "the watchers must number 1 to 1,000,000"
            }
            Operation::Watch { .. }
                if *self.data.value_sizes_bytes().start() < watch::STAMP_BYTES =>
            {
                "watches need values of at least 16 bytes, which carry the time of the put"
            }
            Operation::Watch { .. } => return None,
            _ if has_idle_connections => "the clients must be at least as many as the connections",
            Operation::Mixed { get_percent: 101.. } => "the share of gets must be 0 to 100 percent",
            Operation::Login if self.security.user().is_none() => "logins need a user",
            Operation::List { page_keys: Some(0) } => "a page must hold at least one key",
            Operation::KeepAlive { leases } if !is_count(leases) => {
                "the leases must number 1 to 1,000,000"
            }
            Operation::Lock { locks } if !is_count(locks) => "the locks must number 1 to 1,000,000",
            Operation::Kubernetes { compact_every: Some(Duration::ZERO) } => {
                "the time between compactions must not be zero"
            }
            Operation::Kubernetes { .. }
                if !(self.workers() as u64..=100_000_000).contains(&self.data.keys()) =>
            {
                "the Kubernetes mix needs at least one key per client, and at most 100,000,000"
            }
            _ => return None,
        })
    }
}
