//! The configuration of a shard, the state machine that runs on one of a member's event-loop
//! threads. The server builds it from the command-line flags and the member's stored identity.

use engine::wal::writer::SegmentSizes;
use net::http2::Limits;

use crate::ids::CoreId;
use crate::keyspace::Keyspace;
use crate::limits::REQUEST_TIMEOUT_BASE_US;
use api::Member;
use api::keyspace::{GroupKey, KeyspaceRecord, Retention, host_of};
use api::random::Random;
use std::sync::Arc;

/// The core that owns the default keyspace and listens on the peer port.
pub const DEFAULT_OWNER: CoreId = CoreId(0);

/// The release number of this build.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The HTTP header of `/members` that gives the cluster's epoch to a joining member.
pub const EPOCH_HEADER: &str = "X-Corestone-Epoch";
/// The HTTP header of `/members` that says whether the member has a leader. Release 0.2.4 lacks it.
pub const HAS_LEADER_HEADER: &str = "X-Corestone-Has-Leader";
/// The HTTP header of `/members` with the member's time, in microseconds since the Unix epoch. Release 0.2.4 lacks it.
pub const TIME_HEADER: &str = "X-Corestone-Time";
/// The HTTP header of `/members` that is present if the cluster checks peer addresses.
pub const ADDRESS_CHECK_HEADER: &str = "X-Corestone-Peer-Address-Check";
/// The HTTP header of `/members` that lists the catalog's names, with commas, unless it is empty.
pub const KEYSPACES_HEADER: &str = "X-Corestone-Keyspaces";
/// The HTTP header of `/members` that lists the fixed keyspaces, with commas. Release 0.2.4 lacks it.
pub const FIXED_KEYSPACES_HEADER: &str = "X-Corestone-Fixed-Keyspaces";
/// The value of either header while the member does not know the list yet.
pub const KEYSPACES_UNKNOWN: &str = "*";

/// The automatic compaction mode, as in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// No automatic compaction.
    Off,
    /// Keep the history of a fixed period.
    Periodic {
        /// The period, in microseconds.
        retention_us: u64,
    },
    /// Keep a fixed number of revisions.
    Revision {
        /// The number of revisions.
        retention: i64,
    },
}

/// A member listed in `--initial-cluster`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InitialMember {
    /// The member ID, derived as etcd derives it.
    pub id: u64,
    /// The member's name.
    pub name: String,
    /// The member's peer URLs.
    pub peer_urls: Vec<String>,
}

/// How this member entered its cluster. It is decided at the first start and stored with the
/// member's identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberOrigin {
    /// The member bootstrapped the cluster together with the other initial members.
    Initial {
        /// All initial members, including this one, sorted by ID.
        members: Vec<InitialMember>,
    },
    /// The member was added to a running cluster.
    Joined {
        /// The other members listed in `--initial-cluster`, which it contacts first.
        members: Vec<InitialMember>,
    },
}

/// The configuration of one shard. The cores of a member differ only in the fields that
/// [`Config::on_core`] sets and in their client URLs.
#[derive(Clone, Debug)]
pub struct Config {
    /// This core.
    pub core: CoreId,
    /// The number of cores of this member, at least one per keyspace.
    pub cores: u16,
    /// This member's keyspaces, indexed by the core that owns each. Core 0 owns the default
    /// keyspace.
    pub keyspaces: Vec<Keyspace>,
    /// The keyspaces that this member creates if it leads the bootstrap of a new cluster.
    pub first_keyspaces: Vec<String>,
    /// Raft group of the keyspace that this core serves.
    pub group: u64,
    /// Set in the configuration of a hosted group, which [`Config::for_hosted`] derives.
    pub hosted: Option<HostedShard>,
    /// The cluster ID of the keyspace that this core serves.
    pub cluster_id: u64,
    /// This member's ID.
    pub member_id: u64,
    /// The data-directory ID, chosen at random when the directory was created. It distinguishes two
    /// data directories with the same member ID.
    pub birth_id: u64,
    /// Incremented by each `--force-new-cluster`. Members with different epochs refuse each other.
    pub epoch: u64,
    /// The cluster refuses peers whose certificates do not match their addresses; new members inherit this.
    pub checks_peer_addresses: bool,
    /// How this member entered its cluster.
    pub origin: MemberOrigin,
    /// Member name.
    pub name: String,
    /// Advertised peer URLs.
    pub peer_urls: Vec<String>,
    /// Advertised client URLs.
    pub client_urls: Vec<String>,
    /// Advertised URLs of the binary protocol. Empty if it is not served.
    pub binary_urls: Vec<String>,
    /// The seed for all randomness, such as lease IDs and timeouts. It differs with each start, and
    /// peers distinguish processes by it.
    pub seed: u64,
    /// When the shard's clock showed 0, in microseconds since the Unix epoch. It only chooses a raised revision.
    pub clock_origin_us: u64,
    /// etcd version whose API is served, as in `3.7.0`.
    pub server_version: String,
    /// Elections and membership changes.
    pub raft: RaftOptions,
    /// Limits and features of the client API.
    pub clients: ClientOptions,
    /// The store, its checkpoints and the WAL.
    pub storage: StorageOptions,
}

/// Which shard of which keyspace a hosted group is.
#[derive(Clone, Debug)]
pub struct HostedShard {
    /// The keyspace.
    pub keyspace: Arc<KeyspaceRecord>,
    /// The shard's number.
    pub shard: u16,
}

/// Elections and membership changes.
#[derive(Clone, Debug)]
pub struct RaftOptions {
    /// The maximum number of learners (`--max-learners`). The member that handles the add request
    /// applies its own value.
    pub learners_max: usize,
    /// The leader's heartbeat interval, which is also the length of a Raft tick.
    pub heartbeat_interval_us: u64,
    /// Election timeout.
    pub election_timeout_us: u64,
    /// Refuse membership changes that would lose the quorum (`--strict-reconfig-check`).
    pub is_strict_reconfig: bool,
    /// Use Raft's PreVote phase (`--pre-vote`).
    pub is_pre_vote: bool,
    /// Leadership moves to the members with the highest value (`--leader-priority`).
    pub leader_priority: u16,
    /// Restart the group with this member as its only voter (`--force-new-cluster`).
    pub is_force_new_cluster: bool,
    /// The operator has named the advertised peer URLs, so such a start also stores them.
    pub forces_peer_urls: bool,
    /// The server has a source thread, and a group that this member bootstraps becomes a standby.
    pub has_source: bool,
    /// The operator has opened the peer port (`--listen-peer-urls`). The default port of a member without peers
    /// admits no peer before `member add`.
    pub is_peer_port_named: bool,
}

/// The longest Raft tick.
const TICK_US_MAX: u64 = 10_000;
/// The shortest Raft tick, unless the heartbeat interval is shorter.
const TICK_US_MIN: u64 = 1_000;
const TICKS_PER_ELECTION_MIN: u64 = 50;

impl RaftOptions {
    /// The length of a Raft tick: at most 10 ms and one heartbeat interval, and short enough that
    /// randomized election timeouts have many possible values.
    pub(crate) fn tick_us(&self) -> u64 {
        let of_election_us = (self.election_timeout_us / TICKS_PER_ELECTION_MIN).max(TICK_US_MIN);
        self.heartbeat_interval_us.min(of_election_us).min(TICK_US_MAX)
    }

    /// How long a request may wait: five seconds and two election timeouts, as in etcd. No defence gives
    /// up on a connection or refuses a call sooner.
    pub fn request_timeout_us(&self) -> u64 {
        REQUEST_TIMEOUT_BASE_US + 2 * self.election_timeout_us
    }

    /// How often a member checks its connections, and shows on them that it works. Its peers judge it
    /// by their own timeouts, so a long heartbeat interval must not apply.
    pub fn peer_check_interval_us(&self) -> u64 {
        self.heartbeat_interval_us.min(200_000)
    }

    /// For how long a member waits for the target of a transfer, and lags before it reports that.
    pub fn patience_us(&self) -> u64 {
        3 * self.election_timeout_us.max(1_000_000)
    }
}

/// Limits and features of the client API.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The maximum number of operations in one branch of a transaction.
    pub max_txn_ops: usize,
    /// The maximum size of a replicated request.
    pub max_request_bytes: usize,
    /// How long a token stays valid after its last use (`--auth-token-ttl`).
    pub auth_token_ttl_us: u64,
    /// Tokens are signed JWTs that name their user (`--auth-token=jwt`).
    pub has_signed_tokens: bool,
    /// Limits for clients' HTTP/2 connections. The message size limit comes from
    /// `max_request_bytes` instead.
    pub http2: Limits,
    /// Unary calls that take at least this long are logged (`--warning-unary-request-duration`).
    pub slow_call_us: u64,
    /// Serve the JSON gateway (`--enable-grpc-gateway`).
    pub has_gateway: bool,
    /// The name and the content of each file of the web console; none without `--enable-console`.
    pub console_files: &'static [(&'static str, &'static [u8])],
    /// Emit lines for the audit log (`--audit-log`).
    pub is_audited: bool,
    /// The origins whose pages may call the member (`--cors`). `*` stands for all.
    pub cors_origins: Vec<String>,
    /// The `Host` headers that plaintext HTTP requests may have (`--host-whitelist`). Empty means
    /// any.
    pub allowed_hosts: Vec<String>,
    /// The interval between watch progress notifications.
    pub watch_progress_interval_us: u64,
    /// The most effort for each kind of work on watches in a step, below the step's own limits. It lets
    /// tests make every loop pause.
    pub watch_points_max: u32,
    /// Memory for responses and watch events, per core. The cores of a keyspace pool theirs.
    pub response_memory_bytes: usize,
    /// The connections of a created keyspace that its core takes before other cores get any.
    pub owner_connections_first: u32,
}

/// The store, its checkpoints and the WAL.
#[derive(Clone, Debug)]
pub struct StorageOptions {
    /// The storage quota. 0 means 2 GiB, and a negative value disables it.
    pub quota_backend_bytes: i64,
    /// This keyspace's share of the memory budget, without what it borrows from other keyspaces.
    pub memory_budget_bytes: u64,
    /// Resident pages get at least this much memory, even if that exceeds the budget.
    pub resident_bytes_min: u64,
    /// The most memory in which one backup sorts keys, however large the budget is.
    pub backup_window_bytes_max: u64,
    /// The rate of the continuous scrub, for all keyspaces together. 0 turns it off.
    pub scrub_bytes_per_s: u64,
    /// Its limit on disk requests, likewise. Without one, only the bytes set its pace.
    pub scrub_requests_per_s: Option<u64>,
    /// The shortest time between the beginnings of two passes of the continuous scrub.
    pub scrub_interval_us: u64,
    /// Automatic compaction.
    pub auto_compaction: AutoCompaction,
    /// Compare the store with those of the reachable members before serving clients (the
    /// `InitialCorruptCheck` feature gate).
    pub has_initial_corrupt_check: bool,
    /// Keep every log entry since the first start, for checkers (`--log-retention=all`). Only the
    /// WAL's maximum size then bounds disk use.
    pub is_log_retained: bool,
    /// The usual size of the member's space reserve, or 0 if it has none.
    pub space_reserve_bytes: u64,
    /// A checkpoint interval ends after this many bytes of log entries.
    pub interval_bytes_max: u64,
    /// A checkpoint interval ends after this many dirty pages.
    pub interval_pages_max: u32,
    /// The most work units in a slice of sealing, below the step's own limits. It lets tests spread a small
    /// interval over many steps.
    pub seal_units_max: u32,
    /// A deletion of at least this many keys becomes a range tombstone, and 0 disables that. Used
    /// only if this member bootstraps the group.
    pub range_tombstone_keys_min: u32,
    /// The number of applied entries kept in memory for lagging followers
    /// (`--snapshot-catchup-entries`). A follower that lags further receives a snapshot.
    pub log_tail_entries: u64,
    /// How long the clients that stamp their writes are remembered.
    pub writer_retention: WriterRetention,
    /// The sizes of WAL segments. The member refuses to start on files of another size.
    pub wal_segment_sizes: SegmentSizes,
}

/// When a leader trims the table of writers. Only tests depart from the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriterRetention {
    /// A writer is remembered for at least this long after its last write, unless space is short.
    pub idle_us: u64,
    /// No trim is worth a log entry for a smaller table, and none for lack of memory goes below it.
    pub size_bytes_min: usize,
}

impl Default for WriterRetention {
    fn default() -> WriterRetention {
        WriterRetention { idle_us: 600_000_000, size_bytes_min: 16 << 10 }
    }
}

/// Bounds on the uses of memory that grow with the load. Each is a fraction of the keyspace's share
/// of the budget, but large enough to work with. The groups that divide a share also divide its
/// bounds on checkpoints and retained logs.
impl StorageOptions {
    /// The quota, or `None` if there is none.
    #[inline]
    pub fn quota_bytes(&self) -> Option<u64> {
        match self.quota_backend_bytes {
            0 => Some(crate::limits::QUOTA_DEFAULT_BYTES),
            quota => u64::try_from(quota).ok(),
        }
    }

    /// Beyond this size, the log is kept only from the newest checkpoint on.
    pub fn retained_log_bytes_max(&self) -> usize {
        self.fraction(6, 16 << 20, 128 << 20) as usize
    }

    /// The same bound for the logs of all groups that divide this share.
    pub fn retained_logs_bytes_max(&self) -> u64 {
        self.fraction(6, 16 << 20, u64::MAX)
    }

    /// Up to this size, the log is kept for a follower that is fetching a snapshot.
    pub fn snapshot_log_bytes_max(&self) -> usize {
        self.fraction(5, 24 << 20, 256 << 20) as usize * 2
    }

    /// The most bytes of entries that a leader has not committed yet.
    pub fn uncommitted_bytes_max(&self) -> usize {
        self.fraction(9, 16 << 20, 64 << 20) as usize
    }

    /// The most bytes of entries that wait to be applied.
    pub fn unapplied_bytes_max(&self) -> usize {
        self.fraction(6, 32 << 20, 256 << 20) as usize
    }

    /// The most bytes of page buffers that are kept for reuse.
    pub fn spare_bytes_max(&self) -> u64 {
        self.fraction(6, 4 << 20, 128 << 20)
    }

    /// A leader proposes a checkpoint at this many bytes of dirty pages, unless the interval has
    /// ended before.
    pub fn checkpoint_dirty_bytes(&self) -> u64 {
        self.fraction(6, 16 << 20, u64::MAX)
    }

    /// It also proposes one at this many bytes of entries.
    pub fn checkpoint_log_bytes(&self) -> u64 {
        self.fraction(9, 12 << 20, u64::MAX)
    }

    #[inline]
    fn fraction(&self, divisor: u64, min_bytes: u64, max_bytes: u64) -> u64 {
        (self.memory_budget_bytes / divisor).clamp(min_bytes, max_bytes)
    }
}

impl Config {
    /// Returns this configuration for another core. A core serves the keyspace that it owns, or the
    /// default keyspace if it owns none.
    #[must_use]
    pub fn on_core(self, core: CoreId) -> Config {
        assert!(core.0 < self.cores);
        let served = self.keyspaces.get(usize::from(core.0)).unwrap_or(&self.keyspaces[0]);
        let Keyspace { group, cluster_id, .. } = *served;
        Config { core, group, cluster_id, ..self }
    }

    /// The cores that serve this core's keyspace. The owner comes first. For the default keyspace,
    /// the cores that own no keyspace follow.
    pub fn serving_cores(&self) -> Vec<CoreId> {
        if self.follows_default() {
            return vec![self.core];
        }
        self.hosting_cores()
    }

    /// The cores that run hosted groups, which are those that serve the default keyspace.
    pub fn hosting_cores(&self) -> Vec<CoreId> {
        let helpers = (self.keyspaces.len() as u16..self.cores).map(CoreId);
        std::iter::once(DEFAULT_OWNER).chain(helpers).collect()
    }

    /// Distinguishes this run of the process, all of whose cores have one seed.
    pub fn process_id(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&self.seed.to_le_bytes()).max(1)
    }

    /// The core that runs the hosted group with this key.
    #[inline]
    pub fn core_of(&self, key: GroupKey) -> CoreId {
        let own_cores = self.keyspaces.len() as u16 - 1;
        match host_of(key.slot(), self.cores - own_cores) {
            0 => DEFAULT_OWNER,
            host => CoreId(own_cores + host),
        }
    }

    /// Derives the configuration of a hosted group from that of its core. `members` are the
    /// cluster's current members.
    #[must_use]
    pub fn for_hosted(&self, hosted: HostedShard, members: &[Member]) -> Config {
        let (keyspace, mut config) = (&hosted.keyspace, self.clone());
        let known = |id: u64| match members.iter().find(|member| member.id == id) {
            Some(Member { name, peer_urls, .. }) => {
                InitialMember { id, name: name.clone(), peer_urls: peer_urls.clone() }
            }
            None => InitialMember { id, ..InitialMember::default() },
        };
        config.origin = if keyspace.initial_members.contains(&self.member_id) {
            let members = keyspace.initial_members.iter().copied().map(known).collect();
            MemberOrigin::Initial { members }
        } else {
            let others = members.iter().map(|member| member.id).filter(|id| *id != self.member_id);
            MemberOrigin::Joined { members: others.map(known).collect() }
        };
        config.group = keyspace.group(hosted.shard).group();
        config.seed = Random::new(self.seed ^ config.group).bits();
        if keyspace.options.quota_bytes != 0 {
            config.storage.quota_backend_bytes = keyspace.options.quota_bytes;
        }
        config.storage.auto_compaction = match keyspace.options.retention {
            Retention::Inherited => self.storage.auto_compaction,
            Retention::Unlimited => AutoCompaction::Off,
            Retention::Seconds(seconds) => {
                AutoCompaction::Periodic { retention_us: seconds.min(u32::MAX.into()) * 1_000_000 }
            }
            Retention::Revisions(count) => {
                AutoCompaction::Revision { retention: count.try_into().unwrap_or(i64::MAX) }
            }
        };
        Config { hosted: Some(hosted), ..config }
    }

    /// The name of the keyspace that `group` belongs to.
    pub(crate) fn keyspace_name(&self) -> &str {
        let own = || self.keyspaces.iter().find(|it| it.group == self.group).map(|it| &it.name);
        let hosted = self.hosted.as_ref().map(|hosted| &hosted.keyspace.name);
        hosted.or_else(own).expect("a group is hosted, or the identity names it")
    }

    /// Whether this core owns a keyspace, and so runs a replica.
    pub fn is_owner(&self) -> bool {
        usize::from(self.core.0) < self.keyspaces.len()
    }

    /// Whether this is the configuration of a named keyspace, whose membership mirrors that of the
    /// default keyspace.
    pub fn follows_default(&self) -> bool {
        self.group != crate::keyspace::DEFAULT_GROUP
    }
}
