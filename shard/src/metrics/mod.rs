//! Defines the metrics, stores their values separately for each event-loop thread, and renders the
//! text of `/metrics`.
//!
//! Each metric is defined once, as a row of a table in this folder's source files. docs/reference/metrics.md
//! is generated from those tables. The text is not left to `prometheus-client`, whose OpenMetrics format would rename
//! those of etcd's counters that do not end in `_total`.
//!
//! Invariants:
//! - Values are plain integers that only their own thread writes.
//! - Rendering reads every thread's values directly. It sends no message to those threads, so a
//!   busy thread cannot delay it.
//! - Names, labels and buckets are etcd's wherever etcd has the metric, so that its dashboards and
//!   alerts work.

pub mod checkup;
pub(crate) mod client;
pub mod cores;
pub mod counters;
mod distribution;
mod health;
pub(crate) mod histogram;
pub mod hosted;
pub mod method;
pub mod peer;
pub mod process;
pub mod refusals;
pub mod states;
mod step_work;

use std::fmt::Write;

use api::AlarmType;

use crate::metrics::counters::Counters;
pub use crate::metrics::distribution::{Histogram, Series};
use crate::metrics::method::{MethodCounters, MethodLabels, PER_METHOD, Tally};
use crate::metrics::peer::{PeerHistogram, PeerScalar, PeerTable};
use crate::metrics::step_work::{Group, StepWork};

/// A metric's type, and how the values of several cores are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A counter, summed over all cores.
    Counter,
    /// A counter of microseconds, summed over all cores. It is reported in seconds.
    Seconds,
    /// A gauge, summed over all cores.
    Gauge,
    /// A gauge that only the core that owns the keyspace sets. The largest value is reported.
    OwnerGauge,
    /// A duration in microseconds that the keyspace's owner sets. It is reported as a gauge of seconds.
    Duration,
    /// A time on the shard's clock that the keyspace's owner sets, or 0. It is reported as a gauge
    /// of seconds since the Unix epoch.
    Time,
}

macro_rules! scalars {
    ($($variant:ident, $kind:ident, $name:literal, $help:expr;)*) => {
        /// The counters and gauges. A name may end in labels. Entries with the same name must be
        /// adjacent.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs)]
        pub enum Scalar { $($variant),* }
        const SCALARS: &[(Kind, &str, &str)] = &[$((Kind::$kind, $name, $help)),*];
    };
}

const MEMORY_USED: &str = "The memory that counts against the budget, by use. Resident pages get \
    what the other uses leave.";
const CHECKPOINTS_DUE: &str = "Checkpoints that this member proposed, by reason. Every member also \
    counts the intervals that ended because they were full.";
const IO_STEPS: &str = "Steps, by what the core did next: wait for input, wait for a larger \
    batch of writes, continue at once, start a WAL write before applying, or stop reading from \
    clients.";
const THRIFTY_TIMEOUTS: &str = "Times that the leader sent commit notices, entries or a read's \
    heartbeats that it had held back, because their delay ran out.";
const REQUEST_WAIT: &str = "The time that requests have spent in their keyspace, by the resource \
    that they waited for and the work that had it.";
const PROMOTE_FAILURES: &str = "Learner promotions that failed, by reason.";

scalars! {
    HasLeader, OwnerGauge, "etcd_server_has_leader",
        "1 if this member knows of a leader, otherwise 0.";
    IsLeader, OwnerGauge, "etcd_server_is_leader", "1 if this member is the leader, otherwise 0.";
    IsLearner, OwnerGauge, "etcd_server_is_learner", "1 if this member is a learner, otherwise 0.";
    ClusterVersion, OwnerGauge, "corestone_cluster_version",
        "The corestone cluster version in effect.";
    ClusterVersionMax, OwnerGauge, "corestone_cluster_version_max",
        "The highest corestone cluster version that this member supports.";
    InitialCorruptCheck, OwnerGauge,
        "etcd_server_feature_enabled{name=\"InitialCorruptCheck\",stage=\"ALPHA\"}",
        "1 if a feature gate is on, otherwise 0. Only InitialCorruptCheck is shown, because the \
         other gates have no effect.";
    RollbackRecovery, OwnerGauge, "corestone_rollback_recovery_in_progress",
        "1 while this member recovers from an old copy of its data directory, otherwise 0.";
    SyncsSkipped, OwnerGauge, "corestone_syncs_skipped",
        "1 while --unsafe-no-fsync is in effect, otherwise 0.";
    IsStandby, OwnerGauge, "corestone_is_standby",
        "1 while the cluster is a read-only standby of another one, otherwise 0.";
    StandbyLag, Duration, "corestone_standby_lag_seconds",
        "How long this member of a standby takes to reach a revision of its source. It grows while \
         the source cannot be read.";
    LeaderChanges, Counter, "etcd_server_leader_changes_seen_total",
        "Leader changes that this member has seen.";
    ProposalsCommitted, OwnerGauge, "etcd_server_proposals_committed_total",
        "The index of the last committed Raft entry.";
    ProposalsApplied, OwnerGauge, "etcd_server_proposals_applied_total",
        "The index of the last applied Raft entry.";
    ProposalsPending, OwnerGauge, "etcd_server_proposals_pending",
        "Proposals made through this member that are waiting to be applied.";
    ProposalsFailed, Counter, "etcd_server_proposals_failed_total",
        "Client proposals that failed without being applied here, such as by a timeout.";
    QuotaBytes, OwnerGauge, "etcd_server_quota_backend_bytes",
        "The storage quota in bytes, or -1 if it is disabled.";
    HealthSuccess, Counter, "etcd_server_health_success",
        "Requests to /health that reported a healthy member.";
    HealthFailures, Counter, "etcd_server_health_failures",
        "Requests to /health that reported an unhealthy member.";
    SlowApply, Counter, "etcd_server_slow_apply_total",
        "Log entries that were too expensive to apply in one slice of work.";
    SlowReadIndexes, Counter, "etcd_server_slow_read_indexes_total",
        "Times that reads timed out in the queue, usually waiting for the leader's read index.";
    ReadIndexesFailed, Counter, "etcd_server_read_indexes_failed_total",
        "Read-index requests that could not be started.";
    HeartbeatFailures, Counter, "etcd_server_heartbeat_send_failures_total",
        "Heartbeats that the leader sent more than two intervals after the previous one.";
    SnapshotApplying, OwnerGauge, "etcd_server_snapshot_apply_in_progress_total",
        "1 while this member installs a snapshot, otherwise 0.";
    Promotions, Counter, "etcd_server_learner_promote_successes",
        "Learners promoted to voters at this member's request.";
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
    DbSize, OwnerGauge, "etcd_mvcc_db_total_size_in_bytes",
        "The size of the page file in bytes, including free pages.";
    DbSizeInUse, OwnerGauge, "etcd_mvcc_db_total_size_in_use_in_bytes",
        "The size in bytes of the pages in use.";
    Puts, Counter, "etcd_mvcc_put_total",
        "Puts applied, including those in transactions.";
    WritesRepeated, Counter, "corestone_writes_repeated_total",
        "Copies of a write that got the first copy's result instead of being applied again.";
    WritesForgotten, Counter, "corestone_writes_forgotten_total",
        "Copies of a write that were refused because its writer was forgotten. Clients send a first \
        copy again, and report the outcome of any other as unknown.";
    PutBytes, OwnerGauge, "etcd_debugging_mvcc_total_put_size_in_bytes",
        "The bytes of keys and values that were put since this member started.";
    Deletes, Counter, "etcd_mvcc_delete_total",
        "Deletes applied, including those in transactions.";
    Txns, Counter, "etcd_mvcc_txn_total", "Transactions run, including read-only ones.";
    Ranges, Counter, "etcd_mvcc_range_total",
        "Ranges run, including those in transactions.";
    OpenReads, OwnerGauge, "etcd_mvcc_db_open_read_transactions",
        "Reads and backups that have begun and need further steps.";
    Keys, OwnerGauge, "etcd_debugging_mvcc_keys_total",
        "The number of keys at the current revision.";
    Revision, OwnerGauge, "etcd_debugging_mvcc_current_revision", "The store's current revision.";
    CompactRevision, OwnerGauge, "etcd_debugging_mvcc_compact_revision",
        "The revision of the last compaction, or 0 if there has been none.";
    CompactedEvents, Counter, "etcd_debugging_mvcc_db_compaction_keys_total",
        "Changes to keys that compaction has removed from the history. A large deletion is stored \
         differently and is not counted.";
    LastCompaction, Time, "etcd_debugging_mvcc_db_compaction_last",
        "When a compaction last finished, in seconds since the Unix epoch, or 0 if none has since \
         this member started.";
    AuthRevision, OwnerGauge, "etcd_debugging_auth_revision",
        "The revision of the users and roles.";
    Events, Counter, "etcd_debugging_mvcc_events_total", "Events delivered to watches.";
    PendingEvents, Gauge, "etcd_debugging_mvcc_pending_events_total",
        "Always 0, because a slow watch rereads its events from history instead of queueing \
         them.";
    WatchStreams, Gauge, "etcd_debugging_mvcc_watch_stream_total",
        "Open watch streams. Each watch of the binary protocol counts as one.";
    Watchers, OwnerGauge, "etcd_debugging_mvcc_watcher_total", "Active watches.";
    SlowWatchers, OwnerGauge, "etcd_debugging_mvcc_slow_watcher_total",
        "Watches that are catching up from history.";
    LeasesGranted, Counter, "etcd_debugging_lease_granted_total", "Leases granted.";
    LeasesRevoked, Counter, "etcd_debugging_lease_revoked_total",
        "Leases revoked, including those that expired.";
    LeasesRenewed, Counter, "etcd_debugging_lease_renewed_total", "Lease renewals.";
    LeasesExpired, Counter, "etcd_debugging_server_lease_expired_total",
        "Leases revoked because their TTL ran out.";
    WalWriteBytes, Gauge, "etcd_disk_wal_write_bytes_total",
        "Bytes written to the WAL since this member started.";
    Defragmenting, OwnerGauge, "etcd_disk_defrag_inflight",
        "1 while a defragmentation runs, otherwise 0. Requests are served meanwhile.";
    GrpcReceivedBytes, Counter, "etcd_network_client_grpc_received_bytes_total",
        "Bytes received from gRPC and HTTP clients.";
    GrpcSentBytes, Counter, "etcd_network_client_grpc_sent_bytes_total",
        "Bytes sent to gRPC and HTTP clients.";
    BinaryReceivedBytes, Counter, "corestone_binary_received_bytes_total",
        "Bytes received from clients of the binary protocol.";
    BinarySentBytes, Counter, "corestone_binary_sent_bytes_total",
        "Bytes sent to clients of the binary protocol.";
    Connections, Gauge, "corestone_connections", "Open client connections.";
    MovedConnections, Counter, "corestone_connections_moved_total",
        "Client connections that moved to another core once they named a keyspace or shard.";
    CrossCoreCalls, Counter, "corestone_cross_core_calls_total",
        "Requests, and messages about watches, that the core of a client's connection forwarded to \
         another core.";
    Steps, Counter, "corestone_steps_total", "Iterations of the cores' event loops.";
    IoWait, Counter, "corestone_io_steps_total{mode=\"wait\"}", IO_STEPS;
    IoCoalesce, Counter, "corestone_io_steps_total{mode=\"coalesce\"}", IO_STEPS;
    IoContinue, Counter, "corestone_io_steps_total{mode=\"continue\"}", IO_STEPS;
    IoWriteFirst, Counter, "corestone_io_steps_total{mode=\"write_first\"}", IO_STEPS;
    IoBackpressure, Counter, "corestone_io_steps_total{mode=\"backpressure\"}", IO_STEPS;
    ThriftyNoticeTimeouts, Counter, "corestone_thrifty_timeouts_total{held=\"commit_notice\"}",
        THRIFTY_TIMEOUTS;
    ThriftyQuorumTimeouts, Counter, "corestone_thrifty_timeouts_total{held=\"entries\"}",
        THRIFTY_TIMEOUTS;
    ThriftyRoundTimeouts, Counter, "corestone_thrifty_timeouts_total{held=\"read_round\"}",
        THRIFTY_TIMEOUTS;
    WaitRequests, Seconds,
        "corestone_request_wait_seconds_total{resource=\"core\",work=\"requests\"}",
        REQUEST_WAIT;
    WaitSealing, Seconds,
        "corestone_request_wait_seconds_total{resource=\"core\",work=\"checkpoint\"}",
        REQUEST_WAIT;
    WaitBackup, Seconds,
        "corestone_request_wait_seconds_total{resource=\"core\",work=\"backup\"}",
        REQUEST_WAIT;
    WaitHash, Seconds,
        "corestone_request_wait_seconds_total{resource=\"core\",work=\"hash\"}",
        REQUEST_WAIT;
    WaitUsage, Seconds,
        "corestone_request_wait_seconds_total{resource=\"core\",work=\"usage\"}",
        REQUEST_WAIT;
    WaitCompaction, Seconds,
        "corestone_request_wait_seconds_total{resource=\"core\",work=\"compaction\"}",
        REQUEST_WAIT;
    WaitScrub, Seconds,
        "corestone_request_wait_seconds_total{resource=\"core\",work=\"scrub\"}",
        REQUEST_WAIT;
    WaitSnapshotSend, Seconds,
        "corestone_request_wait_seconds_total{resource=\"core\",work=\"snapshot\"}",
        REQUEST_WAIT;
    WaitRelease, Seconds,
        "corestone_request_wait_seconds_total{resource=\"core\",work=\"release\"}",
        REQUEST_WAIT;
    WaitWatches, Seconds,
        "corestone_request_wait_seconds_total{resource=\"core\",work=\"watches\"}",
        REQUEST_WAIT;
    WaitWal, Seconds,
        "corestone_request_wait_seconds_total{resource=\"disk\",work=\"wal\"}",
        REQUEST_WAIT;
    WaitCheckpoint, Seconds,
        "corestone_request_wait_seconds_total{resource=\"disk\",work=\"checkpoint\"}",
        REQUEST_WAIT;
    WaitSnapshotReceive, Seconds,
        "corestone_request_wait_seconds_total{resource=\"disk\",work=\"snapshot\"}",
        REQUEST_WAIT;
    WaitQuorum, Seconds,
        "corestone_request_wait_seconds_total{resource=\"quorum\",work=\"requests\"}",
        REQUEST_WAIT;
    WaitFetch, Seconds,
        "corestone_request_wait_seconds_total{resource=\"page\",work=\"fetch\"}",
        REQUEST_WAIT;
    WaitRepair, Seconds,
        "corestone_request_wait_seconds_total{resource=\"page\",work=\"repair\"}",
        REQUEST_WAIT;
    WalWrites, Counter, "corestone_wal_writes_total",
        "WAL writes. Each one is synced and may hold many entries.";
    Checkpoints, Counter, "corestone_checkpoints_total", "Checkpoints completed.";
    DueFull, Counter, "corestone_checkpoints_due_total{reason=\"full\"}", CHECKPOINTS_DUE;
    DueIdle, Counter, "corestone_checkpoints_due_total{reason=\"idle\"}", CHECKPOINTS_DUE;
    DueFreedSpace, Counter, "corestone_checkpoints_due_total{reason=\"freed_space\"}", CHECKPOINTS_DUE;
    DueMemory, Counter, "corestone_checkpoints_due_total{reason=\"memory\"}", CHECKPOINTS_DUE;
    DueDiskSpace, Counter, "corestone_checkpoints_due_total{reason=\"disk_space\"}", CHECKPOINTS_DUE;
    DueWal, Counter, "corestone_checkpoints_due_total{reason=\"wal\"}", CHECKPOINTS_DUE;
    DueLightLoad, Counter, "corestone_checkpoints_due_total{reason=\"light_load\"}", CHECKPOINTS_DUE;
    DueMember, Counter, "corestone_checkpoints_due_total{reason=\"member\"}", CHECKPOINTS_DUE;
    PagesWrittenEarly, Counter, "corestone_pages_written_early_total",
        "Modified pages that were written before their checkpoint, for lack of memory or disk space.";
    ApplyWaits, Counter, "corestone_apply_waits_total",
        "Steps in which writes waited for a checkpoint, before or after they were committed.";
    EarlyCompactions, Counter, "corestone_early_compactions_total",
        "Automatic compactions that this member proposed before the retention had passed, because \
         a store was near its quota.";
    AppendsRefused, Counter, "corestone_appends_refused_total",
        "Appends that this member refused, because a store was nearly full or near a limit on keys.";
    AlarmsEnded, Counter, "corestone_alarms_ended_total",
        "NOSPACE alarms that this member has ended by itself: its own, and those of removed members.";
    DiskStalled, OwnerGauge, "corestone_disk_stalled",
        "1 while a WAL write, a page fetch or a checkpoint is so overdue that /health and /readyz \
         fail, otherwise 0.";
    MemoryBudget, OwnerGauge, "corestone_memory_budget_bytes",
        "This keyspace's share of the memory budget, including what it borrows from the others.";
    MemoryResidentPages, OwnerGauge, "corestone_memory_used_bytes{kind=\"resident_pages\"}",
        MEMORY_USED;
    MemoryDirtyPages, OwnerGauge, "corestone_memory_used_bytes{kind=\"dirty_pages\"}",
        MEMORY_USED;
    MemoryCheckpoint, OwnerGauge, "corestone_memory_used_bytes{kind=\"checkpoint\"}",
        MEMORY_USED;
    MemoryLog, OwnerGauge, "corestone_memory_used_bytes{kind=\"log\"}", MEMORY_USED;
    MemoryRequests, OwnerGauge, "corestone_memory_used_bytes{kind=\"requests\"}", MEMORY_USED;
    MemoryResponses, OwnerGauge, "corestone_memory_used_bytes{kind=\"responses\"}", MEMORY_USED;
    MemoryBuffers, OwnerGauge, "corestone_memory_used_bytes{kind=\"buffers\"}", MEMORY_USED;
    MemoryHostedBuffers, Gauge, "corestone_memory_used_bytes{kind=\"shared_buffers\"}",
        MEMORY_USED;
    MemoryClients, OwnerGauge, "corestone_memory_used_bytes{kind=\"clients\"}", MEMORY_USED;
    MemoryPageTables, OwnerGauge, "corestone_memory_used_bytes{kind=\"page_tables\"}",
        MEMORY_USED;
    MemoryKernel, OwnerGauge, "corestone_memory_used_bytes{kind=\"kernel\"}", MEMORY_USED;
    MemorySockets, OwnerGauge, "corestone_memory_used_bytes{kind=\"sockets\"}", MEMORY_USED;
    MemoryFreed, OwnerGauge, "corestone_memory_used_bytes{kind=\"freed\"}", MEMORY_USED;
    MemoryBase, OwnerGauge, "corestone_memory_used_bytes{kind=\"base\"}", MEMORY_USED;
    PageHits, Counter, "corestone_page_cache_hits_total",
        "Reads of a durable page, or of a long value, that found it in memory.";
    PageMisses, Counter, "corestone_page_cache_misses_total",
        "Reads that did not find their page in memory, and were parked while it was fetched.";
    PageStalls, Counter, "corestone_page_cache_stalls_total",
        "Reads of a page that was known not to be in memory, for which the core waited.";
    PageFaults, Counter, "corestone_page_cache_major_faults_total",
        "Page faults in which the core waited for the disk. They rise if the kernel drops resident \
         pages, which means that the memory budget is too large for the host.";
    PagesFetched, Counter, "corestone_page_cache_fetched_pages_total",
        "Pages fetched from the disk into memory, including read-ahead.";
    PagesEvicted, Counter, "corestone_page_cache_evicted_pages_total",
        "Pages evicted to stay within the memory budget.";
    PagesCorrupt, Counter, "corestone_pages_broken_total",
        "Corrupt pages detected in the page file.";
    PagesRepaired, Counter, "corestone_pages_repaired_total",
        "Corrupt pages repaired with a copy from memory or from another member.";
    PagesScrubbed, Counter, "corestone_pages_scrubbed_total",
        "Pages that the scrub has read from the disk and found intact.";
    ScrubPasses, Counter, "corestone_store_scrubs_total",
        "Passes of the scrub that left every page in use intact.";
    LastScrub, Time, "corestone_store_last_scrub_timestamp_seconds",
        "When the scrub last completed a pass, in seconds since the Unix epoch, or 0 if none \
         has since this member started.";
    StoreCorrupt, Gauge, "corestone_store_corrupt",
        "1 if this member's store for the keyspace, or for a hosted group, is corrupt, otherwise 0.";
    Reseeds, Counter, "corestone_store_reseeds_total",
        "Times that this member discarded its store to fetch a snapshot from another member.";
}

/// The metrics of one core, or of one of its hosted groups.
#[derive(Debug)]
pub struct Metrics {
    /// The core's values.
    counters: Counters,
    /// The scalars that describe one store. They are the core's, except in a hosted group.
    of_store: Counters,
    /// Buffered counts for the most recently used gRPC method.
    tally: Tally,
    step_work: StepWork,
}

/// Where each table begins in a core's counters. The scalars come first.
const LAST_STEP_AT: usize = SCALARS.len();
const BUSY_AT: usize = LAST_STEP_AT + 1;
const HISTOGRAMS_AT: usize = BUSY_AT + 1;
const HEALTH_AT: usize = HISTOGRAMS_AT + distribution::COUNTERS;
const PEERS_AT: usize = HEALTH_AT + health::COUNTERS;
const CLIENTS_AT: usize = PEERS_AT + peer::COUNTERS;
const METHODS_AT: usize = CLIENTS_AT + client::COUNTERS;

impl Metrics {
    /// Creates zeroed metrics for `methods` gRPC methods.
    pub fn new(methods: usize) -> Metrics {
        let counters = Counters::new(METHODS_AT + methods * PER_METHOD);
        let (of_store, tally, step_work) =
            (counters.clone(), Tally::default(), StepWork::default());
        Metrics { counters, of_store, tally, step_work }
    }

    /// Creates the metrics of a hosted group on this core. Its histograms and its counts of work for
    /// the member go straight to the core's.
    pub(crate) fn for_hosted(&self) -> Metrics {
        let (counters, of_store) = (self.counters.clone(), Counters::new(hosted::COUNTERS));
        Metrics { counters, of_store, tally: Tally::default(), step_work: StepWork::default() }
    }

    fn is_hosted(&self) -> bool {
        self.of_store.count() == hosted::COUNTERS
    }

    /// The array that holds `scalar`.
    #[inline(always)]
    fn home_of(&self, scalar: Scalar) -> &Counters {
        if hosted::is_counted_for_member(scalar) { &self.counters } else { &self.of_store }
    }

    /// Takes over the work that a hosted group has finished in this step.
    #[inline]
    pub(crate) fn take_work_of(&mut self, hosted: &mut Metrics) {
        for Group { series, earlier_us, count } in hosted.step_work.drain() {
            if !self.step_work.add(series, earlier_us, count) {
                series.observe(&self.counters, HISTOGRAMS_AT, earlier_us, count);
            }
        }
    }

    /// The raw values, for other threads to read.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Adds `n` to a counter or gauge.
    #[inline]
    pub fn add(&mut self, scalar: Scalar, n: u64) {
        self.home_of(scalar).add(scalar as usize, n);
    }

    /// Subtracts `n` from a gauge.
    pub fn subtract(&mut self, scalar: Scalar, n: u64) {
        assert!(SCALARS[scalar as usize].0 != Kind::Counter);
        let value = self.value(scalar);
        assert!(n <= value);
        self.of_store.set(scalar as usize, value - n);
    }

    /// Sets a gauge.
    pub fn set(&mut self, scalar: Scalar, value: u64) {
        assert!(SCALARS[scalar as usize].0 != Kind::Counter);
        self.of_store.set(scalar as usize, value);
    }

    /// The current value of a counter or gauge.
    #[inline]
    pub fn value(&self, scalar: Scalar) -> u64 {
        self.home_of(scalar).get(scalar as usize)
    }

    /// Sets the peers for which metrics are kept. `members` must be sorted.
    pub fn set_peers(&mut self, members: &[u64]) {
        self.peers().set_members(members);
    }

    /// Adds `n` to a peer's metric.
    pub fn add_for_peer(&mut self, member: u64, scalar: PeerScalar, n: u64) {
        self.peers().add(member, scalar, n);
    }

    /// Sets a peer's gauge. Those describe the core's own keyspace only.
    pub fn set_for_peer(&mut self, member: u64, scalar: PeerScalar, value: u64) {
        if !self.is_hosted() {
            self.peers().set(member, scalar, value);
        }
    }

    /// Records a duration in a peer's histogram.
    pub fn observe_for_peer_us(&mut self, member: u64, histogram: PeerHistogram, us: u64) {
        self.peers().observe_us(member, histogram, us);
    }

    fn peers(&mut self) -> PeerTable<'_> {
        PeerTable::new(&self.counters, PEERS_AT)
    }

    /// Records a value in a histogram without labels. A duration is in microseconds.
    pub fn observe(&self, histogram: Histogram, value: u64) {
        Series::from(histogram).observe(&self.counters, HISTOGRAMS_AT, value, 1);
    }

    /// Records work that finishes in this step, and whose first step began `earlier_us` before this
    /// one. [`Metrics::end_step`] adds the duration of this step.
    #[inline]
    pub fn observe_work(&mut self, series: Series, earlier_us: u64) {
        if !self.step_work.add(series, earlier_us, 1) {
            series.observe(&self.counters, HISTOGRAMS_AT, earlier_us, 1);
        }
    }

    /// Records that a step has ended and took `us`.
    pub fn end_step(&mut self, us: u64) {
        self.add(Scalar::Steps, 1);
        self.observe(Histogram::Step, us);
        self.counters.set(LAST_STEP_AT, us);
        for Group { series, earlier_us, count } in self.step_work.drain() {
            series.observe(&self.counters, HISTOGRAMS_AT, earlier_us + us, count);
        }
    }

    /// Adds to the time in which the core was not waiting for work.
    pub(crate) fn add_busy_us(&mut self, us: u64) {
        self.counters.add(BUSY_AT, us);
    }

    /// The duration of the core's last step.
    pub(crate) fn last_step_us(&self) -> u64 {
        self.counters.get(LAST_STEP_AT)
    }

    /// Adds to a counter of the whole member that is not known at compile time.
    #[inline]
    pub(crate) fn add_for_member(&self, scalar: Scalar, n: u64) {
        self.counters.add(scalar as usize, n);
    }

    /// Records the result of the check `name` of the endpoint `livez` or `readyz`.
    pub fn health_check(&mut self, endpoint: &str, name: &str, is_success: bool, now_us: u64) {
        health::count_check(&self.counters, HEALTH_AT, (endpoint, name), is_success, now_us);
    }

    /// Sets the active alarms, each with the member that raised it.
    pub fn set_alarms(&mut self, alarms: &[(u64, AlarmType)]) {
        match self.is_hosted() {
            true => hosted::set_alarms(&self.of_store, alarms),
            false => health::set_alarms(&self.counters, HEALTH_AT, alarms),
        }
    }

    /// Counts a gRPC call. `minor` is the minor version of the etcd API that the client reported.
    pub fn client_request(&mut self, is_unary: bool, minor: Option<u8>) {
        client::count(&self.counters, CLIENTS_AT, is_unary, minor);
    }

    /// The counters of the gRPC method `slot`.
    fn method(&self, slot: usize) -> MethodCounters<'_> {
        MethodCounters::new(&self.counters, METHODS_AT, slot)
    }

    /// The buffered counts of method `slot`. Counts buffered for another method are flushed first.
    #[inline]
    fn tally(&mut self, slot: usize) -> &mut Tally {
        if self.tally.slot != slot {
            self.flush_tally();
            self.tally.slot = slot;
        }
        &mut self.tally
    }

    /// Makes the buffered gRPC counts visible to readers. Every step ends with this.
    pub fn flush_tally(&mut self) {
        if !self.tally.is_empty() {
            let tally = std::mem::take(&mut self.tally);
            self.method(tally.slot).add_tally(&tally);
        }
    }

    /// Counts a started call of method `slot`.
    pub fn grpc_started(&mut self, slot: usize) {
        self.tally(slot).started += 1;
    }

    /// Counts a message received for method `slot`.
    pub fn grpc_received(&mut self, slot: usize) {
        self.tally(slot).received += 1;
    }

    /// Counts a message sent for method `slot`.
    pub fn grpc_sent(&mut self, slot: usize) {
        self.tally(slot).sent += 1;
    }

    /// Records that a call of method `slot` ended with `code` after `spent_us`.
    pub fn grpc_handled(&mut self, slot: usize, code: u32, spent_us: u64) {
        self.method(slot).handled(code, spent_us);
    }
}

/// What [`render`] needs besides the counters.
#[derive(Clone, Debug)]
pub struct Identity<'a> {
    /// This member's ID.
    pub member_id: u64,
    /// The etcd version whose API is served.
    pub server_version: &'a str,
    /// The gRPC methods, in the order of their slots.
    pub methods: &'a [MethodLabels],
    /// The metrics of the process, from [`process::ProcessUsage::render`].
    pub process: &'a str,
    /// The time at which the shard's clock showed 0, in seconds since the Unix epoch.
    pub clock_origin_s: f64,
}

/// Renders the Prometheus text from a copy of each core's counters. The keyspace's owner must be
/// first.
pub fn render(cores: &[Vec<u64>], identity: &Identity<'_>) -> String {
    assert!(!cores.is_empty());
    let mut text = String::with_capacity(64 * 1024);
    for (slot, (kind, name, help)) in SCALARS.iter().enumerate() {
        let values = cores.iter().map(|counters| counters[slot]);
        let (value, type_name) = match kind {
            Kind::Counter | Kind::Seconds => (values.sum::<u64>(), "counter"),
            Kind::Gauge => (values.sum(), "gauge"),
            Kind::OwnerGauge | Kind::Duration | Kind::Time => (values.max().unwrap_or(0), "gauge"),
        };
        let family = family_of(name);
        if slot == 0 || family_of(SCALARS[slot - 1].1) != family {
            begin_family(&mut text, family, type_name, help);
        }
        // Signed, so that a disabled quota is shown as -1.
        let _ = match kind {
            Kind::OwnerGauge => writeln!(text, "{name} {}", value as i64),
            Kind::Duration | Kind::Seconds => writeln!(text, "{name} {}", value as f64 / 1e6),
            Kind::Time if value != 0 => {
                writeln!(text, "{name} {}", (identity.clock_origin_s + value as f64 / 1e6) as u64)
            }
            Kind::Counter | Kind::Gauge | Kind::Time => writeln!(text, "{name} {value}"),
        };
    }
    let tables = |at: usize| cores.iter().map(|counters| &counters[at..]).collect::<Vec<_>>();
    distribution::render(&mut text, &tables(HISTOGRAMS_AT));
    health::render(&mut text, &tables(HEALTH_AT));
    peer::render(&mut text, &peer::sum(&tables(PEERS_AT)), identity.member_id);
    client::render(&mut text, &tables(CLIENTS_AT));
    method::render(&mut text, &tables(METHODS_AT), identity.methods);
    render_identity(&mut text, identity);
    text.push_str(identity.process);
    text
}

/// Renders the gauges that are always 1 and carry their information in a label.
fn render_identity(text: &mut String, identity: &Identity<'_>) {
    let (id, version) = (format!("{:x}", identity.member_id), identity.server_version);
    for (name, label, value, meaning) in [
        ("etcd_server_id", "server_id", id.as_str(), "this member's ID in hexadecimal"),
        ("etcd_server_version", "server_version", version, "the etcd version whose API is served"),
        ("corestone_build_info", "release", crate::config::RELEASE, "the corestone release"),
        (
            "etcd_cluster_version",
            "cluster_version",
            minor_version(version),
            "the etcd version whose API is served, without its patch level",
        ),
    ] {
        begin_family(text, name, "gauge", &format!("Always 1. The label is {meaning}."));
        let _ = writeln!(text, "{name}{{{label}=\"{value}\"}} 1");
    }
}

/// Appends the lines that precede a metric's samples in the Prometheus text format.
pub fn begin_family(text: &mut String, name: &str, kind: &str, help: &str) {
    let _ = write!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
}

/// A metric's name without its labels.
fn family_of(name: &str) -> &str {
    name.split_once('{').map_or(name, |(family, _)| family)
}

/// The etcd cluster version for a server version: the patch level is set to 0.
pub fn cluster_version(server_version: &str) -> String {
    format!("{}.0", minor_version(server_version))
}

/// The version without its patch level.
fn minor_version(version: &str) -> &str {
    version.rsplit_once('.').map_or(version, |(minor, _)| minor)
}

/// Renders the metrics of a single core without gRPC methods.
#[cfg(test)]
pub(crate) fn render_one(metrics: &Metrics) -> String {
    let (server_version, clock_origin_s) = ("3.7.0", 1e9);
    let identity =
        Identity { member_id: 1, server_version, methods: &[], process: "", clock_origin_s };
    render(&[metrics.counters().snapshot()], &identity)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histograms_are_cumulative_and_end_in_infinity() {
        let metrics = Metrics::new(0);
        metrics.observe(Histogram::WalSync, 900);
        metrics.observe(Histogram::WalSync, 1500);
        metrics.observe(Histogram::WalSync, 60_000_000);
        let text = render_one(&metrics);
        let name = "etcd_disk_wal_fsync_duration_seconds";
        assert!(text.contains(&format!("{name}_bucket{{le=\"0.001\"}} 1\n")));
        assert!(text.contains(&format!("{name}_bucket{{le=\"0.002\"}} 2\n")));
        assert!(text.contains(&format!("{name}_bucket{{le=\"8.192\"}} 2\n")));
        assert!(text.contains(&format!("{name}_bucket{{le=\"+Inf\"}} 3\n{name}_sum 60.0024\n")));
    }

    #[test]
    fn work_is_timed_to_the_end_of_its_last_step() {
        let mut metrics = Metrics::new(0);
        for earlier_us in [0, 0, 5_000] {
            metrics.observe_work(Series::range(true), earlier_us);
        }
        metrics.end_step(300);
        metrics.end_step(1_000_000);
        let (text, name) = (render_one(&metrics), "etcd_server_range_duration_seconds");
        assert!(text.contains(&format!("{name}_bucket{{success=\"true\",le=\"0.0004\"}} 2\n")));
        assert!(text.contains(&format!("{name}_sum{{success=\"true\"}} 0.0059\n")), "{text}");
        // Work that a step cannot hold is still counted.
        (0..1_000).for_each(|earlier_us| metrics.observe_work(Series::range(false), earlier_us));
        metrics.end_step(300);
        assert!(
            render_one(&metrics).contains(&format!("{name}_count{{success=\"false\"}} 1000\n"))
        );
    }

    #[test]
    fn a_time_is_zero_until_it_is_set() {
        let (mut metrics, name) = (Metrics::new(0), "\netcd_debugging_mvcc_db_compaction_last");
        assert!(render_one(&metrics).contains(&format!("{name} 0\n")));
        metrics.set(Scalar::LastCompaction, 7_200_000);
        assert!(render_one(&metrics).contains(&format!("{name} 1000000007\n")));
    }

    #[test]
    fn a_family_has_one_header_and_all_its_labels() {
        let mut metrics = Metrics::new(0);
        metrics.add(Scalar::PromotionsNotReady, 3);
        let text = render_one(&metrics);
        let name = "etcd_server_learner_promote_failures";
        assert_eq!(text.matches(&format!("# TYPE {name} counter\n")).count(), 1);
        assert_eq!(text.matches(&format!("\n{name}{{Reason=\"")).count(), 5);
        assert!(text.contains("which is in sync with leader\"} 3\n"), "{text}");
        // The text format allows only one header per metric name.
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
        let identity = Identity {
            member_id: 1,
            server_version: "3.7.1",
            methods: &methods,
            process: "",
            clock_origin_s: 0.0,
        };
        let counters: Vec<_> = cores.iter().map(|m| m.counters().snapshot()).collect();
        let text = render(&counters, &identity);
        assert!(text.contains("\netcd_mvcc_put_total 4\n"));
        assert!(text.contains("\netcd_server_quota_backend_bytes -1\n"));
        assert!(text.contains("\netcd_debugging_mvcc_current_revision 7\n"));
        assert!(text.contains("grpc_code=\"NotFound\",grpc_method=\"m\""));
        assert!(text.contains("cluster_version=\"3.7\""));
    }
}
