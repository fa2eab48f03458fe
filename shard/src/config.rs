//! What a shard is told at its start; the server maps flags to it one to one.

use api::MemoryBudget;
use engine::wal::writer::SegmentSizes;
use net::http2::Limits;

use crate::input::CoreId;
use crate::keyspace::Keyspace;

/// The core that has the default keyspace, and with it the peers' door.
pub const DEFAULT_OWNER: CoreId = CoreId(0);

/// The release of corestone that this is.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// Tells a cluster's epoch to who is about to join, beside the list of members.
pub const EPOCH_HEADER: &str = "X-Corestone-Epoch";
/// Sent beside it if [`Config::checks_peer_addresses`] is set.
pub const ADDRESS_CHECK_HEADER: &str = "X-Corestone-Peer-Address-Check";

/// Automatic compaction, as etcd's two modes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// None.
    Off,
    /// Keep this much time.
    Periodic {
        /// Microseconds.
        retention_us: u64,
    },
    /// Keep this many revisions.
    Revision {
        /// How many.
        retention: i64,
    },
}

/// A member that a new cluster begins with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InitialMember {
    /// Its id, by etcd's rule.
    pub id: u64,
    /// Its name in --initial-cluster.
    pub name: String,
    /// Its peer URLs there.
    pub peer_urls: Vec<String>,
}

/// How this member came into its cluster, decided once at its birth and kept in its identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberOrigin {
    /// One of those the cluster began with.
    Initial {
        /// All of them, this one too, ascending by id.
        members: Vec<InitialMember>,
    },
    /// Added to a cluster that lived already: whom to ask, as named by --initial-cluster.
    Joined {
        /// The other members.
        members: Vec<InitialMember>,
    },
}

/// Configuration of one shard. The cores of a member get the same but for what
/// [`Config::on_core`] says, and their own addresses for clients.
#[derive(Clone, Debug)]
pub struct Config {
    /// This core.
    pub core: CoreId,
    /// Cores of this member, at least as many as keyspaces.
    pub cores: u16,
    /// The keyspaces of this member, each owned by the core of its place: core 0 has the default one.
    pub keyspaces: Vec<Keyspace>,
    /// Raft group of the keyspace that this core serves.
    pub group: u64,
    /// Cluster id of that keyspace.
    pub cluster_id: u64,
    /// Member id.
    pub member_id: u64,
    /// Random, drawn when the data directory was made: tells a member from another that was given
    /// its id.
    pub birth_id: u64,
    /// Raised by each forced new cluster; members of different epochs do not talk.
    pub epoch: u64,
    /// The cluster refuses peers whose certificates do not match their addresses; new members inherit this.
    pub checks_peer_addresses: bool,
    /// How the member was born.
    pub origin: MemberOrigin,
    /// Member name.
    pub name: String,
    /// Advertised peer URLs.
    pub peer_urls: Vec<String>,
    /// Advertised client URLs.
    pub client_urls: Vec<String>,
    /// Advertised URLs of the binary protocol; none when it is not served.
    pub binary_urls: Vec<String>,
    /// Seed of everything that looks random (lease ids, timeouts).
    pub seed: u64,
    /// etcd version whose API is served, as in `3.7.0`.
    pub server_version: String,
    /// Elections and membership changes.
    pub raft: RaftOptions,
    /// Limits and features of the client API.
    pub clients: ClientOptions,
    /// The store, its checkpoints and the WAL.
    pub storage: StorageOptions,
}

/// Elections and membership changes.
#[derive(Clone, Debug)]
pub struct RaftOptions {
    /// Learners of the cluster at one time (etcd's --max-learners); counts where one is added.
    pub learners_max: usize,
    /// Leader heartbeat, which is also the length of a tick.
    pub heartbeat_interval_us: u64,
    /// Election timeout.
    pub election_timeout_us: u64,
    /// Refuse changes of members that would lose the quorum (etcd's --strict-reconfig-check).
    pub is_strict_reconfig: bool,
    /// Ask for an election before raising the term (etcd's --pre-vote).
    pub is_pre_vote: bool,
    /// Hand the group on with this member as its only voter (etcd's --force-new-cluster).
    pub is_force_new_cluster: bool,
}

/// Limits and features of the client API.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// Operations of one transaction list.
    pub max_txn_ops: usize,
    /// Largest replicated request.
    pub max_request_bytes: usize,
    /// How long a token is good after its last use (etcd's --auth-token-ttl).
    pub auth_token_ttl_us: u64,
    /// Tokens are signed and say by themselves whom they speak for (etcd's --auth-token=jwt).
    pub has_signed_tokens: bool,
    /// What clients' HTTP/2 connections are held to, but for the size of messages.
    pub http2: Limits,
    /// The log hears of unary calls that take as long (etcd's --warning-unary-request-duration).
    pub slow_call_us: u64,
    /// Serve the JSON gateway (etcd's --enable-grpc-gateway).
    pub has_gateway: bool,
    /// Period of watch progress notices.
    pub watch_progress_interval_us: u64,
    /// Memory for responses and watch events, per core. The cores of a keyspace pool theirs.
    pub response_memory_bytes: usize,
}

/// The store, its checkpoints and the WAL.
#[derive(Clone, Debug)]
pub struct StorageOptions {
    /// Quota; 0 is 2 GiB, negative is none.
    pub quota_backend_bytes: i64,
    /// Automatic compaction.
    pub auto_compaction: AutoCompaction,
    /// Serve nobody before the store was compared with those of the members that can be reached (etcd's
    /// feature gate InitialCorruptCheck).
    pub has_initial_corrupt_check: bool,
    /// Keep every entry since the first start (--log-retention=all), for checkers: disk use then
    /// has no bound but that of the WAL.
    pub is_log_retained: bool,
    /// Bytes of the page file that may be in use by pages of two intervals (see engine limits).
    pub interval_bytes_max: u64,
    /// Dirty pages after which a checkpoint interval ends.
    pub interval_pages_max: u32,
    /// Deletions of so many keys and more take them away as a tree, if this member founds the group; 0
    /// for none.
    pub range_tombstone_keys_min: u32,
    /// Applied entries kept in memory for followers that lag (etcd's --snapshot-catchup-entries);
    /// who lags more is sent pages.
    pub log_tail_entries: u64,
    /// Sizes of WAL segments; files of another size are not started on.
    pub wal_segment_sizes: SegmentSizes,
}

impl Config {
    /// The same for another core: it serves the keyspace that it owns, or helps the owner of the
    /// default one.
    #[must_use]
    pub fn on_core(self, core: CoreId) -> Config {
        assert!(core.0 < self.cores);
        let served = self.keyspaces.get(usize::from(core.0)).unwrap_or(&self.keyspaces[0]);
        let Keyspace { group, cluster_id, .. } = *served;
        Config { core, group, cluster_id, ..self }
    }

    /// The cores that serve the keyspace which this one serves: its owner, then, for the default one, those
    /// that own none.
    pub fn serving_cores(&self) -> Vec<CoreId> {
        if self.follows_default() {
            return vec![self.core];
        }
        let helpers = (self.keyspaces.len() as u16..self.cores).map(CoreId);
        std::iter::once(DEFAULT_OWNER).chain(helpers).collect()
    }

    /// A new budget for the responses of the keyspace that this core serves. Its reserve has room for
    /// small responses beside the copies of one value of the largest size.
    pub fn memory_budget(&self) -> MemoryBudget {
        let limit_bytes =
            self.clients.response_memory_bytes.saturating_mul(self.serving_cores().len());
        MemoryBudget::new(limit_bytes, limit_bytes / 4 + 3 * self.clients.max_request_bytes)
    }

    /// Whether this core has a group.
    pub fn is_owner(&self) -> bool {
        usize::from(self.core.0) < self.keyspaces.len()
    }

    /// Whether the members of this core's group are those of the default keyspace, which another core
    /// has (replication.md, Membership 3).
    pub fn follows_default(&self) -> bool {
        self.is_owner() && self.core != DEFAULT_OWNER
    }
}
