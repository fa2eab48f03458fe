//! What a core counts, and how it is shown: one list of names, from which everything else follows.
//!
//! Invariants: plain integers, written by the core alone; who renders copies the cells of all cores
//! without asking any. Names, labels and buckets are etcd's
//! (fact sheet of operations, section 4), so that its dashboards and alerts work.

pub(crate) mod client;
pub mod counters;
pub(crate) mod histogram;
pub mod method;
pub mod peer;

use std::fmt::Write;

use crate::metrics::counters::Counters;
use crate::metrics::method::{MethodCounters, MethodLabels, PER_METHOD, Tally};
use crate::metrics::peer::{PeerHistogram, PeerScalar, PeerTable};

/// How the figures of several cores become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Rises only; summed.
    Counter,
    /// Summed.
    Gauge,
    /// Known to the owner of the keyspace alone; the largest counts.
    OwnerGauge,
}

macro_rules! scalars {
    ($($variant:ident, $kind:ident, $name:literal, $help:expr;)*) => {
        /// The plain figures. A name may end in labels; those of a family stand together.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs)]
        pub enum Scalar { $($variant),* }
        const SCALARS: &[(Kind, &str, &str)] = &[$((Kind::$kind, $name, $help)),*];
    };
}

const IO_STEPS: &str = "Steps, by what the core did next: wait for input, continue at once, \
    start a WAL write before applying, or stop reading from clients.";
const THRIFTY_TIMEOUTS: &str =
    "Times that a leader sent commit notices or entries because it had held them back long enough.";
const PROMOTE_FAILURES: &str = "Promotions that were refused.";

scalars! {
    HasLeader, OwnerGauge, "etcd_server_has_leader", "Whether a leader is known, 1 or 0.";
    IsLeader, OwnerGauge, "etcd_server_is_leader", "Whether this member leads, 1 or 0.";
    IsLearner, OwnerGauge, "etcd_server_is_learner", "Whether this member is a learner.";
    ClusterVersion, OwnerGauge, "corestone_cluster_version", "The cluster version in effect.";
    ClusterVersionMax, OwnerGauge, "corestone_cluster_version_max",
        "The highest cluster version that this member supports.";
    RollbackRecovery, OwnerGauge, "corestone_rollback_recovery_in_progress",
        "Whether this member is recovering from an old copy of its data directory, 1 or 0.";
    LeaderChanges, Counter, "etcd_server_leader_changes_seen_total", "Leader changes seen.";
    ProposalsCommitted, OwnerGauge, "etcd_server_proposals_committed_total", "Commit index.";
    ProposalsApplied, OwnerGauge, "etcd_server_proposals_applied_total", "Applied index.";
    ProposalsPending, OwnerGauge, "etcd_server_proposals_pending", "Proposals in flight.";
    ProposalsFailed, Counter, "etcd_server_proposals_failed_total", "Proposals that failed.";
    QuotaBytes, OwnerGauge, "etcd_server_quota_backend_bytes", "Quota of the page file.";
    HealthSuccess, Counter, "etcd_server_health_success", "Good answers of /health.";
    HealthFailures, Counter, "etcd_server_health_failures", "Bad answers of /health.";
    SlowApply, Counter, "etcd_server_slow_apply_total", "Entries that needed more than a slice.";
    SlowReadIndexes, Counter, "etcd_server_slow_read_indexes_total", "Slow read-index rounds.";
    ReadIndexesFailed, Counter, "etcd_server_read_indexes_failed_total", "Failed rounds.";
    HeartbeatFailures, Counter, "etcd_server_heartbeat_send_failures_total", "Late heartbeats.";
    SnapshotApplying, OwnerGauge, "etcd_server_snapshot_apply_in_progress_total",
        "Whether a received state takes the place of the own one.";
    Promotions, Counter, "etcd_server_learner_promote_successes", "Learners that became voters.";
    PromotionsNotReady, Counter, "etcd_server_learner_promote_failures{Reason=\"etcdserver: \
        can only promote a learner member which is in sync with leader\"}", PROMOTE_FAILURES;
    PromotionsNotLearner, Counter, "etcd_server_learner_promote_failures{Reason=\"membership: \
        can only promote a learner member\"}", PROMOTE_FAILURES;
    PromotionsUnknown, Counter, "etcd_server_learner_promote_failures{Reason=\"membership: \
        ID not found\"}", PROMOTE_FAILURES;
    PromotionsNotEnoughStarted, Counter, "etcd_server_learner_promote_failures{Reason=\"\
        etcdserver: re-configuration failed due to not enough started members\"}",
        PROMOTE_FAILURES;
    PromotionsTimedOut, Counter, "etcd_server_learner_promote_failures{Reason=\"etcdserver: \
        request timed out\"}", PROMOTE_FAILURES;
    DbSize, OwnerGauge, "etcd_mvcc_db_total_size_in_bytes", "Allocated size of the page file.";
    DbSizeInUse, OwnerGauge, "etcd_mvcc_db_total_size_in_use_in_bytes", "Size in use.";
    Puts, Counter, "etcd_mvcc_put_total", "Puts applied.";
    Deletes, Counter, "etcd_mvcc_delete_total", "Deletions applied.";
    Txns, Counter, "etcd_mvcc_txn_total", "Transactions applied or read.";
    Ranges, Counter, "etcd_mvcc_range_total", "Ranges read.";
    Keys, OwnerGauge, "etcd_debugging_mvcc_keys_total", "Live keys.";
    Revision, OwnerGauge, "etcd_debugging_mvcc_current_revision", "Current revision.";
    CompactRevision, OwnerGauge, "etcd_debugging_mvcc_compact_revision", "Compact revision.";
    AuthRevision, OwnerGauge, "etcd_debugging_auth_revision", "Revision of users and roles.";
    Events, Counter, "etcd_debugging_mvcc_events_total", "Events sent to watches.";
    PendingEvents, Gauge, "etcd_debugging_mvcc_pending_events_total",
        "Events kept for slow watches: none, they are read again.";
    WatchStreams, Gauge, "etcd_debugging_mvcc_watch_stream_total", "Open watch streams.";
    Watchers, OwnerGauge, "etcd_debugging_mvcc_watcher_total", "Watches.";
    SlowWatchers, OwnerGauge, "etcd_debugging_mvcc_slow_watcher_total", "Unsynced watches.";
    LeasesGranted, Counter, "etcd_debugging_lease_granted_total", "Leases granted.";
    LeasesRevoked, Counter, "etcd_debugging_lease_revoked_total", "Leases revoked.";
    LeasesRenewed, Counter, "etcd_debugging_lease_renewed_total", "Leases renewed.";
    LeasesExpired, Counter, "etcd_debugging_server_lease_expired_total", "Leases expired.";
    WalWriteBytes, OwnerGauge, "etcd_disk_wal_write_bytes_total", "Bytes written to the WAL.";
    GrpcReceivedBytes, Counter, "etcd_network_client_grpc_received_bytes_total", "From clients.";
    GrpcSentBytes, Counter, "etcd_network_client_grpc_sent_bytes_total", "To clients.";
    BinaryReceivedBytes, Counter, "corestone_binary_received_bytes_total", "Binary protocol, in.";
    BinarySentBytes, Counter, "corestone_binary_sent_bytes_total", "Binary protocol, out.";
    Connections, Gauge, "corestone_connections", "Open client connections.";
    Steps, Counter, "corestone_steps_total", "Steps of the shard loop.";
    IoWait, Counter, "corestone_io_steps_total{mode=\"wait\"}", IO_STEPS;
    IoContinue, Counter, "corestone_io_steps_total{mode=\"continue\"}", IO_STEPS;
    IoWriteFirst, Counter, "corestone_io_steps_total{mode=\"write_first\"}", IO_STEPS;
    IoBackpressure, Counter, "corestone_io_steps_total{mode=\"backpressure\"}", IO_STEPS;
    ThriftyNoticeTimeouts, Counter, "corestone_thrifty_timeouts_total{held=\"commit_notice\"}",
        THRIFTY_TIMEOUTS;
    ThriftyQuorumTimeouts, Counter, "corestone_thrifty_timeouts_total{held=\"entries\"}",
        THRIFTY_TIMEOUTS;
    WalWrites, Counter, "corestone_wal_writes_total", "WAL writes, each with its sync.";
    Checkpoints, Counter, "corestone_checkpoints_total", "Checkpoints made durable.";
    ApplyWaits, Counter, "corestone_apply_waits_total", "Steps that waited for a checkpoint.";
    PagesCorrupt, Counter, "corestone_pages_broken_total", "Broken pages found.";
    PagesRepaired, Counter, "corestone_pages_repaired_total", "Pages repaired from other members.";
    StoreCorrupt, Gauge, "corestone_store_corrupt", "Keyspaces whose store on this member is corrupt.";
    Reseeds, Counter, "corestone_store_reseeds_total", "Times the store was given up and fetched again.";
}

/// The histograms, in microseconds, shown in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Histogram {
    /// Time of a WAL write with its sync.
    WalSync,
    /// Time from a checkpoint's boundary until it is durable.
    BackendCommit,
    /// Time of a step.
    Step,
}

struct Buckets {
    name: &'static str,
    help: &'static str,
    start_us: u64,
    count: usize,
}

const HISTOGRAMS: &[Buckets] = &[
    Buckets {
        name: "etcd_disk_wal_fsync_duration_seconds",
        help: "Time of a WAL write with its sync.",
        start_us: 1000,
        count: 14,
    },
    Buckets {
        name: "etcd_disk_backend_commit_duration_seconds",
        help: "Time from a checkpoint's boundary until it is durable.",
        start_us: 1000,
        count: 14,
    },
    Buckets {
        name: "corestone_step_duration_seconds",
        help: "Time of a step of the shard loop.",
        start_us: 16,
        count: 16,
    },
];

/// The figures of one core.
#[derive(Debug)]
pub struct Metrics {
    counters: Counters,
    /// The last calls.
    tally: Tally,
}

fn histogram_start(histogram: usize) -> usize {
    SCALARS.len() + HISTOGRAMS[..histogram].iter().map(|h| h.count + 2).sum::<usize>()
}

fn peers_start() -> usize {
    histogram_start(HISTOGRAMS.len())
}

fn clients_start() -> usize {
    peers_start() + peer::COUNTERS
}

fn methods_start() -> usize {
    clients_start() + client::COUNTERS
}

impl Metrics {
    /// All zero, for this many gRPC methods.
    pub fn new(methods: usize) -> Metrics {
        let cells = Counters::new(methods_start() + methods * PER_METHOD);
        Metrics { counters: cells, tally: Tally::default() }
    }

    /// The raw figures, to be read by others.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// One more.
    pub fn add(&mut self, scalar: Scalar, n: u64) {
        self.counters.add(scalar as usize, n);
    }

    /// One less, of a gauge.
    pub fn subtract(&mut self, scalar: Scalar, n: u64) {
        assert!(SCALARS[scalar as usize].0 != Kind::Counter);
        let value = self.value(scalar);
        assert!(n <= value);
        self.counters.set(scalar as usize, value - n);
    }

    /// Sets a gauge.
    pub fn set(&mut self, scalar: Scalar, value: u64) {
        assert!(SCALARS[scalar as usize].0 != Kind::Counter);
        self.counters.set(scalar as usize, value);
    }

    /// The value now.
    pub fn value(&self, scalar: Scalar) -> u64 {
        self.counters.get(scalar as usize)
    }

    /// Counts these other members, ascending by id, and no others.
    pub fn set_peers(&mut self, members: &[u64]) {
        self.peers().set_members(members);
    }

    /// More of a figure about another member.
    pub fn add_for_peer(&mut self, member: u64, scalar: PeerScalar, n: u64) {
        self.peers().add(member, scalar, n);
    }

    /// Sets a gauge about another member.
    pub fn set_for_peer(&mut self, member: u64, scalar: PeerScalar, value: u64) {
        self.peers().set(member, scalar, value);
    }

    /// Adds how long something with another member took.
    pub fn observe_for_peer_us(&mut self, member: u64, histogram: PeerHistogram, us: u64) {
        self.peers().observe_us(member, histogram, us);
    }

    fn peers(&mut self) -> PeerTable<'_> {
        PeerTable::new(&self.counters, peers_start())
    }

    /// Adds an observation.
    pub fn observe_us(&mut self, histogram: Histogram, us: u64) {
        let slot = histogram as usize;
        let buckets = &HISTOGRAMS[slot];
        let start = histogram_start(slot);
        let bounds_us = histogram::exponential_bounds(buckets.start_us, buckets.count);
        histogram::observe(&self.counters, start, bounds_us, us);
    }

    /// A gRPC client began a call; it may have said which minor version of etcd's it is made for.
    pub fn client_request(&mut self, is_unary: bool, minor: Option<u8>) {
        client::count(&self.counters, clients_start(), is_unary, minor);
    }

    /// What is counted about the gRPC method `slot`.
    fn method(&self, slot: usize) -> MethodCounters<'_> {
        MethodCounters::new(&self.counters, methods_start(), slot)
    }

    /// Where calls of the method `slot` are counted at first.
    #[inline]
    fn tally(&mut self, slot: usize) -> &mut Tally {
        if self.tally.slot != slot {
            self.flush_tally();
            self.tally.slot = slot;
        }
        &mut self.tally
    }

    /// Shows all that was counted of gRPC methods: until then it may be missing in the raw figures. A step ends
    /// with it.
    pub fn flush_tally(&mut self) {
        if !self.tally.is_empty() {
            let tally = std::mem::take(&mut self.tally);
            self.method(tally.slot).add_tally(&tally);
        }
    }

    /// A call of method `slot` began.
    pub fn grpc_started(&mut self, slot: usize) {
        self.tally(slot).started += 1;
    }

    /// A message of it came in.
    pub fn grpc_received(&mut self, slot: usize) {
        self.tally(slot).received += 1;
    }

    /// A message of it went out.
    pub fn grpc_sent(&mut self, slot: usize) {
        self.tally(slot).sent += 1;
    }

    /// A call of it ended with a code after so long.
    pub fn grpc_handled(&mut self, slot: usize, code: u32, spent_us: u64) {
        self.method(slot).handled(code, spent_us);
    }
}

/// What is the same for all figures of a member.
#[derive(Clone, Debug)]
pub struct Identity<'a> {
    /// Member id.
    pub member_id: u64,
    /// Version served.
    pub server_version: &'a str,
    /// The gRPC methods, in the order of their slots.
    pub methods: &'a [MethodLabels],
    /// Further lines, rendered: figures of the process.
    pub process: &'a str,
}

/// Prometheus text of the copies of all cores' `cells`.
pub fn render(cores: &[Vec<u64>], identity: &Identity<'_>) -> String {
    assert!(!cores.is_empty());
    let mut text = String::with_capacity(64 * 1024);
    for (slot, (kind, name, help)) in SCALARS.iter().enumerate() {
        let values = cores.iter().map(|cells| cells[slot]);
        let (value, type_name) = match kind {
            Kind::Counter => (values.sum::<u64>(), "counter"),
            Kind::Gauge => (values.sum(), "gauge"),
            Kind::OwnerGauge => (values.max().unwrap_or(0), "gauge"),
        };
        let family = family_of(name);
        if slot == 0 || family_of(SCALARS[slot - 1].1) != family {
            let _ = write!(text, "# HELP {family} {help}\n# TYPE {family} {type_name}\n");
        }
        // A quota that is none is -1.
        let _ = match kind {
            Kind::OwnerGauge => writeln!(text, "{name} {}", value as i64),
            Kind::Counter | Kind::Gauge => writeln!(text, "{name} {value}"),
        };
    }
    for slot in 0..HISTOGRAMS.len() {
        render_histogram(&mut text, slot, cores);
    }
    // The keyspace's owner comes first, and has the peers' connections.
    let peers = &cores[0][peers_start()..clients_start()];
    peer::render(&mut text, peers, identity.member_id);
    let clients: Vec<_> =
        cores.iter().map(|cells| &cells[clients_start()..methods_start()]).collect();
    client::render(&mut text, &clients);
    let methods: Vec<_> = cores.iter().map(|cells| &cells[methods_start()..]).collect();
    method::render(&mut text, &methods, identity.methods);
    let (id, version) = (identity.member_id, identity.server_version);
    let (cluster_version, release) = (minor_version(version), crate::config::RELEASE);
    let _ = write!(
        text,
        "# TYPE etcd_server_id gauge\netcd_server_id{{server_id=\"{id:x}\"}} 1\n\
         # TYPE etcd_server_version gauge\netcd_server_version{{server_version=\"{version}\"}} 1\n\
         # TYPE corestone_build_info gauge\ncorestone_build_info{{release=\"{release}\"}} 1\n\
         # TYPE etcd_cluster_version gauge\n\
         etcd_cluster_version{{cluster_version=\"{cluster_version}\"}} 1\n"
    );
    text.push_str(identity.process);
    text
}

/// A figure's name without its labels.
fn family_of(name: &str) -> &str {
    name.split_once('{').map_or(name, |(family, _)| family)
}

/// The cluster version of a server version: its patch level is left out.
pub fn cluster_version(server_version: &str) -> String {
    format!("{}.0", minor_version(server_version))
}

/// What is in front of the patch level.
fn minor_version(version: &str) -> &str {
    version.rsplit_once('.').map_or(version, |(minor, _)| minor)
}

fn render_histogram(text: &mut String, slot: usize, cores: &[Vec<u64>]) {
    let Buckets { name, help, start_us, count } = &HISTOGRAMS[slot];
    let start = histogram_start(slot);
    let cell = |offset: usize| cores.iter().map(|cells| cells[start + offset]).sum::<u64>();
    let _ = write!(text, "# HELP {name} {help}\n# TYPE {name} histogram\n");
    histogram::render(text, name, "", histogram::exponential_bounds(*start_us, *count), cell);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histograms_are_cumulative_and_end_in_infinity() {
        let mut metrics = Metrics::new(0);
        metrics.observe_us(Histogram::WalSync, 900);
        metrics.observe_us(Histogram::WalSync, 1500);
        metrics.observe_us(Histogram::WalSync, 60_000_000);
        let identity =
            Identity { member_id: 1, server_version: "3.7.0", methods: &[], process: "" };
        let text = render(&[metrics.counters().snapshot()], &identity);
        let name = "etcd_disk_wal_fsync_duration_seconds";
        assert!(text.contains(&format!("{name}_bucket{{le=\"0.001\"}} 1\n")));
        assert!(text.contains(&format!("{name}_bucket{{le=\"0.002\"}} 2\n")));
        assert!(text.contains(&format!("{name}_bucket{{le=\"8.192\"}} 2\n")));
        assert!(text.contains(&format!("{name}_bucket{{le=\"+Inf\"}} 3\n{name}_sum 60.0024\n")));
    }

    #[test]
    fn a_family_has_one_header_and_all_its_labels() {
        let mut metrics = Metrics::new(0);
        metrics.add(Scalar::PromotionsNotReady, 3);
        let identity =
            Identity { member_id: 1, server_version: "3.7.0", methods: &[], process: "" };
        let text = render(&[metrics.counters().snapshot()], &identity);
        let name = "etcd_server_learner_promote_failures";
        assert_eq!(text.matches(&format!("# TYPE {name} counter\n")).count(), 1);
        assert_eq!(text.matches(&format!("\n{name}{{Reason=\"")).count(), 5);
        assert!(text.contains("which is in sync with leader\"} 3\n"), "{text}");
        // The text format allows a family once: no name heads two.
        let mut heads: Vec<_> = text.lines().filter(|line| line.starts_with("# TYPE ")).collect();
        let count = heads.len();
        heads.sort_unstable();
        heads.dedup();
        assert_eq!(heads.len(), count);
    }

    #[test]
    fn counters_of_cores_add_up_and_owner_gauges_do_not() {
        let mut cores = [Metrics::new(1), Metrics::new(1)];
        for metrics in &mut cores {
            metrics.add(Scalar::Puts, 2);
            metrics.set(Scalar::Revision, 7);
            metrics.grpc_started(0);
            metrics.grpc_handled(0, 5, 10);
            metrics.flush_tally();
            metrics.set(Scalar::QuotaBytes, u64::MAX);
        }
        let methods = [MethodLabels { grpc_type: "unary", service: "s", method: "m" }];
        let identity =
            Identity { member_id: 1, server_version: "3.7.1", methods: &methods, process: "" };
        let cells: Vec<_> = cores.iter().map(|m| m.counters().snapshot()).collect();
        let text = render(&cells, &identity);
        assert!(text.contains("\netcd_mvcc_put_total 4\n"));
        assert!(text.contains("\netcd_server_quota_backend_bytes -1\n"));
        assert!(text.contains("\netcd_debugging_mvcc_current_revision 7\n"));
        assert!(text.contains("grpc_code=\"NotFound\",grpc_method=\"m\""));
        assert!(text.contains("cluster_version=\"3.7\""));
    }
}
