//! One cluster under test, with what the benchmark has done to it: which data sets it holds, and
//! how much more it may store.
//!
//! Invariant: after [`Contender::settle`], the cluster has finished the work that earlier calls
//! caused, unless that takes longer than `SETTLE_TIME_MAX` or the run is `--quick`. Only a few writes also need
//! [`Contender::await_late_checkpoint`].

use std::time::{Duration, Instant};

use super::Arguments;
use super::catalog::{Data, Method, Workload};
use super::schedule::Job;
use crate::client::{BlockingClient, Endpoint, Protocol};
use crate::cluster::cgroup::Cgroup;
use crate::cluster::{Cluster, Kind};
use crate::error::BenchError;
use crate::interrupt;
use crate::load::{DataSet, Distribution, Operation, Pacing, Plan, Running};
use crate::results::Setup;

/// corestone begins a checkpoint one second after the last write, or much later if there were only a few.
const IDLE_CHECKPOINT_DELAY: Duration = Duration::from_millis(1020);
const LATE_CHECKPOINT_DELAY: Duration = Duration::from_secs(30);
/// etcd commits its store every 100 ms, so a longer span without work shows that it has finished.
const QUIET_AFTER_WRITES: Duration = Duration::from_millis(110);
const QUIET_AFTER_READS: Duration = Duration::from_millis(30);
/// A member is quiet below this share of a core. Heartbeats take less.
const QUIET_CPU_SHARE: f64 = 0.04;
const QUIET_WRITTEN_BYTES: u64 = 64 * 1024;
const SETTLE_TIME_MAX: Duration = Duration::from_secs(10);
const LIMITED_SETTLE_TIME_MAX: Duration = Duration::from_secs(300);
/// A remote cluster gets a fixed time instead: it may have other clients, and each look at its
/// metrics costs it CPU.
const REMOTE_SETTLE_TIME: Duration = Duration::from_millis(400);

/// Six segments, or fewer if the rounds are too short to fill one.
const WAL_BYTES_PER_ROUND_S: f64 = (384 << 20) as f64;
const WAL_VALUE_BYTES: usize = 256 << 10;
/// Each pass makes half as many puts as there are keys. After four, 86 % of the keys have been overwritten.
const AGING_PASSES: u16 = 4;

/// A cluster under test.
pub(super) struct Contender<'a> {
    pub cluster: Cluster,
    /// Those that limit its members' disks. They are dropped after the members have ended.
    pub cgroups: Vec<Cgroup>,
    pub setup: Setup,
    arguments: &'a Arguments,
    generator_threads: usize,
    /// Set if the other protocol is measured on another cluster of the same server.
    only_protocol: Option<Protocol>,
    filled: Vec<Data>,
    /// The share of the remaining space that one window may use.
    window_space_share: f64,
    /// Space that windows leave for data sets that are not written yet.
    reserved_bytes: u64,
    /// The space that a remote cluster had before the run.
    initial_space_bytes: Option<u64>,
}

impl<'a> Contender<'a> {
    pub fn new(cluster: Cluster, setup: Setup, arguments: &'a Arguments, threads: usize) -> Self {
        let initial_space_bytes = (!cluster.is_local()).then(|| cluster.space_left_bytes().ok());
        Contender {
            initial_space_bytes: initial_space_bytes.flatten(),
            cluster,
            cgroups: Vec::new(),
            setup,
            arguments,
            generator_threads: threads,
            only_protocol: None,
            filled: Vec::new(),
            window_space_share: 0.5,
            reserved_bytes: 0,
        }
    }

    pub fn within(self, cgroups: Vec<Cgroup>) -> Self {
        Contender { cgroups, ..self }
    }

    pub fn limited_to(self, only_protocol: Option<Protocol>) -> Self {
        Contender { only_protocol, ..self }
    }

    pub fn name(&self) -> &str {
        &self.cluster.description().name
    }

    /// Those of a job's protocols that this cluster serves, or else gRPC.
    pub fn protocols(&self, wanted: &[Protocol]) -> Vec<Protocol> {
        let is_served = |protocol: &Protocol| {
            self.only_protocol.is_none_or(|only| only == *protocol)
                && !self.cluster.endpoints(*protocol).is_empty()
        };
        let served: Vec<_> = wanted.iter().copied().filter(is_served).collect();
        if served.is_empty() { vec![Protocol::Grpc] } else { served }
    }

    /// The endpoints with the leader's first, so that a single connection goes to the leader.
    pub fn endpoints(&self, protocol: Protocol) -> Result<Vec<Endpoint>, BenchError> {
        let mut endpoints = self.cluster.endpoints(protocol).to_vec();
        if 1 < endpoints.len() {
            endpoints.rotate_left(self.cluster.leader()?.unwrap_or(0));
        }
        Ok(endpoints)
    }

    /// The load of `workload` on this cluster, limited to the calls that it has space for.
    pub fn plan(&self, workload: &Workload, protocol: Protocol) -> Result<Plan, BenchError> {
        let data = workload.data.under(self.cluster.prefix(), self.arguments);
        let operation = workload.operation(self.cluster.description().kind, self.arguments);
        let mut calls = None;
        if workload.writes() {
            let left = self.cluster.space_left_bytes()?;
            let usable = left.saturating_sub(self.reserved_bytes).max(left / 4);
            let space = usable as f64 * self.window_space_share;
            let version_bytes = workload.data.version_bytes(self.arguments) as f64;
            calls = Some(((space / version_bytes / workload.writes_per_operation()) as u64).max(1));
        }
        Ok(Plan {
            security: self.cluster.security().clone(),
            admin_security: Some(self.cluster.admin_security().clone()),
            lease_ids: self.cluster.lease_ids(),
            protocol,
            connections: workload.connections,
            pacing: workload.pacing(self.arguments),
            tick: workload.tick(self.arguments),
            threads: self.generator_threads,
            calls,
            ..Plan::new(self.endpoints(protocol)?, operation, data)
        })
    }

    /// Divides the remaining space between `jobs`, for a cluster that serves them all.
    pub fn ration_space(&mut self, jobs: &[Job]) {
        let (mut windows, mut unwritten) = (2, Vec::new());
        for job in jobs.iter().filter(|job| job.setup == self.setup) {
            let (workload, data) = (&job.workload, job.workload.data);
            if workload.writes_in_bulk() {
                let rounds = match workload.method {
                    Method::Sweep => 8,
                    Method::Steady(..) => 1 + self.arguments.rounds(),
                    _ => self.arguments.rounds(),
                };
                windows += rounds * self.protocols(&job.protocols).len();
            }
            if data.needs_fill() && !self.holds(data) && !unwritten.contains(&data) {
                unwritten.push(data);
            }
        }
        self.window_space_share = 1.0 / windows as f64;
        self.reserved_bytes = unwritten.iter().map(|data| data.stored_bytes(self.arguments)).sum();
    }

    /// Says how much a remote cluster has grown, and how to undo that. Deleting keys frees nothing.
    pub fn growth_notice(&self) -> Option<String> {
        let before = self.initial_space_bytes?;
        let grown_mib = before.saturating_sub(self.cluster.space_left_bytes().ok()?) >> 20;
        let defragment = match self.cluster.description().kind {
            Kind::Etcd => ", then `etcdctl defrag` on one member at a time",
            Kind::Corestone => "",
        };
        (0 < grown_mib).then(|| format!(
            "{}: the store has grown by about {grown_mib} MiB, which counts against its quota. To \
             regain the space, run `etcdctl compact REVISION` with the current revision{defragment}.",
            self.name()
        ))
    }

    pub fn holds(&self, data: Data) -> bool {
        self.filled.contains(&data)
    }

    /// Writes every key of the workload's data set.
    pub fn fill(&mut self, workload: &Workload) -> Result<(), BenchError> {
        let plan = self.plan(workload, Protocol::Grpc)?;
        let filled = match workload.data {
            Data::History | Data::Versions => {
                write_history(plan, workload.data.keys(self.arguments))
            }
            Data::Used => plan.fill().and_then(|()| plan.overwrite()).and_then(|()| self.compact()),
            Data::Aged | Data::AgedMix => {
                self.age(Plan { calls: None, pacing: workload.pacing, ..plan })
            }
            _ => Plan { calls: None, ..plan }.fill(),
        };
        filled.map_err(|error| self.cluster.explain(error))?;
        interrupt::check()?;
        self.filled.push(workload.data);
        Ok(())
    }

    /// Writes every key, and then puts random ones with compactions in between. Old and new values then
    /// lie side by side, as after long use, so a compaction frees parts of pages and not whole ones.
    fn age(&self, plan: Plan) -> Result<(), BenchError> {
        plan.fill()?;
        for pass in 0..AGING_PASSES {
            // The rounds take the sequences from 0 upward.
            let data = plan.data.reseeded(u16::MAX - pass);
            let calls = data.keys().div_ceil(2);
            Plan { data, ..plan.clone() }.complete(calls)?;
            self.compact()?;
        }
        Ok(())
    }

    /// Writes until corestone's WAL reuses its segments. Each new one is first filled with zeros, which
    /// would double what a short run is charged for. etcd allocates its segments without writing them.
    pub fn fill_wal(&self, workload: &Workload) -> Result<(), BenchError> {
        let bytes = (WAL_BYTES_PER_ROUND_S * self.arguments.round().as_secs_f64().min(1.0)) as u64;
        if self.cluster.description().kind != Kind::Corestone
            || self.cluster.space_left_bytes()? < 2 * bytes
        {
            return Ok(());
        }
        let prefix = format!("{}z/", self.cluster.prefix());
        let plan = Plan {
            operation: Operation::Put,
            data: DataSet::new(
                &prefix,
                1,
                [self.arguments.key_bytes, WAL_VALUE_BYTES],
                self.arguments.distribution,
            ),
            connections: 1,
            pacing: Pacing::Closed { outstanding: 16 },
            calls: Some(bytes.div_ceil(WAL_VALUE_BYTES as u64)),
            ..self.plan(workload, Protocol::Grpc)?
        };
        plan.start().and_then(Running::join).map_err(|error| self.cluster.explain(error))?;
        self.compact()?;
        self.settle(Some(Instant::now()))
    }

    /// Discards all history, and waits until that is done.
    pub fn compact(&self) -> Result<(), BenchError> {
        let endpoint = &self.cluster.endpoints(Protocol::Grpc)[0];
        let mut client = BlockingClient::open(endpoint, self.cluster.admin_security())?;
        client.run(async |connection| {
            match connection.compact(connection.status().await?.revision, true).await {
                Err(error) if error.is_compacted() => Ok(()),
                result => result,
            }
        })
    }

    /// Waits until the cluster is idle. `written_at` is when it received its last write, if any.
    pub fn settle(&self, written_at: Option<Instant>) -> Result<(), BenchError> {
        self.wait_until_idle(written_at, self.arguments.quick)
    }

    /// Like [`Contender::settle`], but a quick run waits too: the checkpoint of a whole data set
    /// would dominate a short round.
    pub fn settle_after_fill(&self, written_at: Instant) -> Result<(), BenchError> {
        self.wait_until_idle(Some(written_at), false)
    }

    /// Waits for the checkpoint of a few writes, after [`Contender::settle`]. Returns the CPU time in which
    /// the members wrote nothing, which is no cost of those writes.
    pub fn await_late_checkpoint(&self) -> Result<Duration, BenchError> {
        let (begun, mut idle_cpu) = (Instant::now(), Duration::ZERO);
        if self.arguments.quick {
            return Ok(idle_cpu);
        }
        if !self.cluster.is_local() {
            interrupt::sleep(LATE_CHECKPOINT_DELAY)?;
        }
        let is_corestone = self.cluster.description().kind == Kind::Corestone;
        while is_corestone && begun.elapsed() < LATE_CHECKPOINT_DELAY {
            let before = self.cluster.usage();
            interrupt::sleep(QUIET_AFTER_WRITES)?;
            let used = self.cluster.usage().since(&before);
            if used.written_bytes.unwrap_or(0) == 0 {
                idle_cpu += used.cpu.unwrap_or_default();
            }
        }
        Ok(idle_cpu)
    }

    fn wait_until_idle(
        &self,
        written_at: Option<Instant>,
        is_hasty: bool,
    ) -> Result<(), BenchError> {
        let description = self.cluster.description();
        // Every remote cluster waits equally long, because its idle CPU time is charged too.
        let (is_local, is_corestone) =
            (self.cluster.is_local(), description.kind == Kind::Corestone);
        let checkpoint_after = written_at.filter(|_| !is_hasty && (is_corestone || !is_local));
        if let Some(written_at) = checkpoint_after {
            interrupt::sleep(IDLE_CHECKPOINT_DELAY.saturating_sub(written_at.elapsed()))?;
        }
        let span = if written_at.is_some() { QUIET_AFTER_WRITES } else { QUIET_AFTER_READS };
        if !is_local {
            return interrupt::sleep(checkpoint_after.map_or(span, |_| REMOTE_SETTLE_TIME));
        }
        let quiet_cpu = span.mul_f64(QUIET_CPU_SHARE * description.members as f64);
        let time_max =
            if self.cgroups.is_empty() { SETTLE_TIME_MAX } else { LIMITED_SETTLE_TIME_MAX };
        let deadline = Instant::now() + if is_hasty { 3 * span } else { time_max };
        loop {
            let before = self.cluster.usage();
            interrupt::sleep(span)?;
            let used = self.cluster.usage().since(&before);
            let is_quiet = used.cpu.unwrap_or_default() < quiet_cpu
                && used.written_bytes.unwrap_or(0) < QUIET_WRITTEN_BYTES;
            if is_quiet || deadline <= Instant::now() {
                return Ok(());
            }
        }
    }
}

/// Writes the keys of the plan's data set in turn, each in a revision of its own.
fn write_history(plan: Plan, revisions: u64) -> Result<(), BenchError> {
    let data = plan.data.ordered(Distribution::Ascending);
    Plan { data, connections: 16, ..plan }.complete(revisions)
}
