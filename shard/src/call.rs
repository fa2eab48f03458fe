//! Defines the internal messages between the session layer, which serves client connections, and
//! the replica, which runs Raft and the store.
//!
//! A *call* is a decoded client request. It addresses one keyspace (an independent store). A member
//! has several event-loop threads, called cores, and each keyspace's replica runs on one core.
//! Calls travel from the connection's core to the replica's core, and responses and watch events
//! travel back. The I/O layer carries these messages without interpreting them.
//!
//! Invariants:
//! - Every call carries the [`Origin`] to which its response is sent.
//! - Every call gets exactly one response, except the calls that manage watches or abandon other
//!   calls.
//! - A watch's events and progress notifications share one queue, so a notification never overtakes
//!   the events that it covers.

mod auth;
mod insight;
mod keyspace;
mod properties;
mod standby;

use std::sync::Arc;

use api::{
    AlarmType, Charge, ClusterVersion, Event, EventList, Member, MemoryBudget, ResponseSize,
};
pub use auth::{AuthCall, AuthResponse, Claim, Login};
use bytes::BytesMut;
pub use insight::{InsightCall, InsightResponse, TopQuery};
pub use keyspace::{KeyspaceCall, KeyspaceResponse};
use net::etcd::backup::CHECKSUM_SIZE_BYTES;
pub(crate) use properties::{Consistency, Credentials, Need};
pub use standby::{SOURCE_THREAD, StandbyCall, StandbyResponse, StandbyState};

use crate::catalog::{Catalog, HostReport};
use crate::config::Config;
use crate::input::{ConnectionId, CoreId};
use crate::observer::{ObservedCall, Sample};
pub use crate::session::errors::error_status;
use api::keyspace::{GroupKey, HostedId};

/// A message between a session layer and a replica, or between two cores.
#[derive(Debug)]
pub enum Message {
    /// A request to the core that owns the keyspace.
    Call(Origin, Call),
    /// The response to a call.
    Response(CallResponse),
    /// The compact response to a put that returns only its revision.
    Put(PutAck),
    /// Watch events for a session layer.
    Events(Box<WatchBatch>),
    /// A watch notification other than events, for a session layer.
    Watch(WatchNotice),
    /// The leader state has changed. The owner sends this to the other cores of its keyspace.
    Leader(LeaderState),
    /// The keyspace's shared memory budget. The owner sends this once to the other cores of its
    /// keyspace.
    Budget(MemoryBudget),
    /// The default keyspace's members may have changed. Its owner sends this to the owners of the
    /// named keyspaces.
    MembersChanged {
        /// Whether this member was removed.
        is_removed: bool,
        /// The default keyspace's cluster version.
        cluster_version: ClusterVersion,
    },
    /// Authentication was turned on or off in the default keyspace. Its owner sends this to the
    /// owners of the named keyspaces.
    DefaultAuth {
        /// Whether authentication is now on.
        is_enabled: bool,
    },
    /// A named keyspace's core and member IDs, sent to the owner of the default keyspace.
    KeyspaceMembers(CoreId, Vec<u64>),
    /// The catalog or the cluster's members have changed. Core 0 sends this to the other cores that
    /// run hosted groups.
    Catalog(Arc<Catalog>),
    /// The state of a core's hosted groups, sent to core 0 whenever it changes.
    HostReport(CoreId, Box<HostReport>),
    /// The named keyspace on this core no longer needs this removed member. Sent to the owner of
    /// the default keyspace.
    LeftGroup(CoreId),
    /// A core without a keyspace has stopped and will make no more calls. Sent to the owner of the
    /// default keyspace.
    Stopped,
    /// A core without a keyspace asks the owner of the default keyspace to log a slow call, because
    /// only the owner knows the user of a token.
    SlowCall(Box<SlowCall>),
    /// Samples of finished requests, for the core that runs their groups.
    Samples(Vec<Sample>),
    /// The source thread's response to a client. The default keyspace's owner passes it on, because its
    /// observer waits for it.
    Relay(Box<CallResponse>),
}

/// The log line of a slow call, without its user.
#[derive(Debug)]
pub struct SlowCall {
    /// The caller's credentials.
    pub claim: Claim,
    /// The line's other fields.
    pub fields: Vec<(&'static str, serde_json::Value)>,
}

impl Message {
    /// Builds the response message for `outcome`, in the compact form if possible.
    #[inline]
    pub fn response(origin: Origin, raft_term: u64, outcome: Outcome) -> Message {
        match outcome {
            Outcome::Applied(api::Response::Put(put)) if put.prev_kv.is_empty() => {
                Message::Put(PutAck { origin, raft_term, revision: put.revision })
            }
            outcome => Message::Response(CallResponse {
                origin,
                raft_term,
                outcome,
                charge: Charge::default(),
            }),
        }
    }
}

/// A message is moved several times on its way. Above this size each move would call `memcpy`.
const MESSAGE_SIZE_BYTES_MAX: usize = 128;
const _: () = assert!(size_of::<Message>() <= MESSAGE_SIZE_BYTES_MAX);

/// What the keyspace's owner knows about the leader and the replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaderState {
    /// Whether a leader is known.
    pub has_leader: bool,
    /// The Raft term.
    pub raft_term: u64,
    /// The store's revision when this was sent.
    pub revision: i64,
    /// The keyspace's cluster version.
    pub cluster_version: ClusterVersion,
    /// Whether this member is a learner, which serves only a few kinds of calls.
    pub is_learner: bool,
}

/// Identifies the request that a response belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    /// The core that holds the connection.
    pub core: CoreId,
    /// The group that the request is for.
    pub group: GroupKey,
    /// The connection.
    pub connection: ConnectionId,
    /// The HTTP/2 stream ID, or the request ID in the binary protocol or HTTP/1.
    pub stream: u64,
}

/// A request from the session layer to a replica.
#[derive(Debug)]
pub enum Call {
    /// Replicate and apply a command. The replica fills in its proposal ID.
    Propose {
        /// The command in `engine::command` encoding, with an empty proposal ID.
        command: BytesMut,
        /// Determines the quota check and when the response is sent.
        class: ProposalClass,
    },
    /// Read a range of keys.
    Range(OwnedRange),
    /// Run a read-only transaction.
    ReadTxn {
        /// A `Txn` command in `engine::command` encoding.
        command: Vec<u8>,
        /// Whether all its ranges are serializable.
        serializable: bool,
    },
    /// Renew a lease.
    LeaseKeepAlive {
        /// The lease.
        id: i64,
    },
    /// Get a lease's remaining time.
    LeaseTimeToLive {
        /// The lease.
        id: i64,
        /// Whether to list the attached keys.
        keys: bool,
    },
    /// List all leases.
    LeaseLeases,
    /// Get this member's status.
    Status,
    /// Return all free space to the file system. There is nothing else to defragment.
    Defragment,
    /// etcd's `Downgrade`. The session layer has already determined the result, and the replica
    /// only authorizes the caller.
    Downgrade(Result<(), Unavailable>),
    /// Read users or roles, or perform an operation that involves a password. Other auth changes
    /// are proposals.
    Auth(AuthCall),
    /// A call together with the caller's credentials.
    Claimed(Claim, Box<Call>),
    /// Hash the entire store.
    Hash,
    /// Hash the key-value history up to a revision.
    HashKv {
        /// The revision, or 0 for the latest.
        revision: i64,
    },
    /// Get the first or next piece of a backup.
    Backup,
    /// List the active alarms.
    AlarmList {
        /// The type to list, or `None` for all types.
        alarm: Option<AlarmType>,
    },
    /// List the members.
    MemberList {
        /// Whether a local, possibly stale list is acceptable.
        serializable: bool,
    },
    /// Change the cluster's membership.
    MemberChange(MemberChange),
    /// Switch to the newest cluster version.
    ClusterUpgrade,
    /// Create, drop or list keyspaces.
    Keyspace(KeyspaceCall),
    /// A call about a standby.
    Standby(Box<StandbyCall>),
    /// Show what fills the keyspace or loads this member.
    Insight(Box<InsightCall>),
    /// A call that the observer of the replica's core must see. The replica gets the inner call.
    Observed(Box<ObservedCall>),
    /// Transfer leadership. Only the leader accepts this.
    MoveLeader {
        /// The ID of the new leader.
        target: u64,
    },
    /// Check this member's health: its alarms, whether it has a leader, and whether a read
    /// succeeds.
    Health {
        /// Whether a local read is enough, so that no leader is needed.
        serializable: bool,
        /// If set, the read is skipped when one of these alarms is active or a needed leader is
        /// missing. If `None`, the read is always tried.
        skip_read_on: Option<Vec<AlarmType>>,
    },
    /// Create a watch. The result is a [`WatchNotice`]: `Created` or one of the refusals.
    WatchCreate(WatchCreate),
    /// Cancel a watch. If it exists, the result is a `Canceled` notice.
    WatchCancel {
        /// The watch's ID within its stream.
        watch_id: i64,
    },
    /// Request a progress notice for the stream, which is sent if all its watches are synced.
    WatchProgress {
        /// Whether to send the notice later if they are not. Otherwise the client must request it
        /// again.
        waits: bool,
    },
    /// Flow control: the stream has consumed events and may be sent as many bytes again.
    WatchCredit {
        /// The number of bytes consumed.
        size_bytes: usize,
    },
    /// The stream has closed, so all its watches end.
    WatchStreamClosed,
    /// The caller no longer wants its response. This is a hint, and the response may still be sent.
    Abandon,
    /// Abandon all calls of the connection.
    AbandonAll,
}

impl Call {
    /// Lets a read of keys be served from what this member has applied.
    pub fn make_serializable(&mut self) {
        match self {
            Call::Claimed(_, call) => call.make_serializable(),
            Call::Range(range) => range.options.serializable = true,
            Call::ReadTxn { serializable, .. } => *serializable = true,
            _ => {}
        }
    }

    /// Separates the caller's credentials from the call.
    pub fn split_claim(self) -> (Claim, Call) {
        match self {
            Call::Claimed(claim, call) => (claim, *call),
            call => (Claim::Anonymous, call),
        }
    }
}

/// A membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Add a member.
    Add {
        /// The new member's peer URLs.
        peer_urls: Vec<String>,
        /// Whether it joins as a learner.
        is_learner: bool,
    },
    /// Remove a member.
    Remove {
        /// The member's ID.
        id: u64,
    },
    /// Change a member's peer URLs.
    Update {
        /// The member's ID.
        id: u64,
        /// The new URLs.
        peer_urls: Vec<String>,
    },
    /// Promote a learner to a voter.
    Promote {
        /// The learner's ID.
        id: u64,
    },
}

/// The kind of membership change that a response reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum MemberChangeKind {
    /// A member was added, with the ID that this member chose for it.
    Added {
        id: u64,
    },
    Removed,
    Updated,
    Promoted,
}

/// The properties of a proposal that decide whether it is admitted and how its response is built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalClass {
    /// A write that grows the store. It is refused if it would exceed the quota.
    Write {
        /// The expected growth, estimated as etcd does.
        cost_bytes: u64,
    },
    /// Any other command. The quota does not apply.
    Other,
    /// A compaction whose response waits until the old versions are removed.
    PhysicalCompaction,
    /// A membership change. Its outcome is `MembersChanged`.
    Members(MemberChangeKind),
    /// A cluster version upgrade. Its outcome is `Upgraded`.
    ClusterUpgrade,
    /// The creation or drop of a keyspace. Its outcome is `Keyspace`.
    Keyspace,
}

/// A range request that owns its keys.
#[derive(Clone, Debug, Default)]
pub struct OwnedRange {
    /// The key followed by the range end.
    keys: Vec<u8>,
    key_size_bytes: usize,
    options: RangeOptions,
}

/// The fields of [`api::RangeRequest`] other than its keys.
#[derive(Clone, Copy, Debug, Default)]
struct RangeOptions {
    limit: i64,
    revision: i64,
    sort_order: api::SortOrder,
    sort_target: api::SortTarget,
    serializable: bool,
    keys_only: bool,
    count_only: bool,
    min_mod_revision: i64,
    max_mod_revision: i64,
    min_create_revision: i64,
    max_create_revision: i64,
}

impl OwnedRange {
    /// Copies the keys of a request.
    pub fn new(request: &api::RangeRequest<'_>) -> OwnedRange {
        let mut keys = Vec::with_capacity(request.key.len() + request.range_end.len());
        keys.extend_from_slice(request.key);
        keys.extend_from_slice(request.range_end);
        let options = RangeOptions {
            limit: request.limit,
            revision: request.revision,
            sort_order: request.sort_order,
            sort_target: request.sort_target,
            serializable: request.serializable,
            keys_only: request.keys_only,
            count_only: request.count_only,
            min_mod_revision: request.min_mod_revision,
            max_mod_revision: request.max_mod_revision,
            min_create_revision: request.min_create_revision,
            max_create_revision: request.max_create_revision,
        };
        OwnedRange { keys, key_size_bytes: request.key.len(), options }
    }

    /// Borrows the request.
    pub fn request(&self) -> api::RangeRequest<'_> {
        let (key, range_end) = self.keys.split_at(self.key_size_bytes);
        api::RangeRequest {
            key,
            range_end,
            limit: self.options.limit,
            revision: self.options.revision,
            sort_order: self.options.sort_order,
            sort_target: self.options.sort_target,
            serializable: self.options.serializable,
            keys_only: self.options.keys_only,
            count_only: self.options.count_only,
            min_mod_revision: self.options.min_mod_revision,
            max_mod_revision: self.options.max_mod_revision,
            min_create_revision: self.options.min_create_revision,
            max_create_revision: self.options.max_create_revision,
        }
    }

    /// Whether a local, possibly stale read is acceptable.
    pub fn is_serializable(&self) -> bool {
        self.options.serializable
    }
}

/// The parameters of a new watch.
#[derive(Clone, Debug, Default)]
pub struct WatchCreate {
    /// The first key, never empty.
    pub key: Vec<u8>,
    /// The end of the range, with etcd's conventions.
    pub range_end: Vec<u8>,
    /// The first revision to report, or 0 to start at the next one.
    pub start_revision: i64,
    /// The watch's ID within its stream, or 0 to let the replica choose.
    pub watch_id: i64,
    /// Whether to send periodic progress notices while the watch is idle.
    pub progress_notify: bool,
    /// Whether to filter out put events.
    pub no_put: bool,
    /// Whether to filter out delete events.
    pub no_delete: bool,
    /// Whether events include the previous key-value.
    pub prev_kv: bool,
    /// Whether large responses are split into fragments.
    pub fragment: bool,
    /// Whether the stream can send events that were encoded once for many watches.
    pub shares_events: bool,
    /// The client's address.
    pub client: Option<Arc<str>>,
}

/// The `core` in the origin of a call forwarded by another member. The origin's `connection` is
/// then the peer connection, and its `stream` is that member's request number.
pub const REMOTE_CORE: CoreId = CoreId(u16::MAX);

/// Set in the `connection` of a call that a replica itself makes to the default keyspace. The low
/// bits are the replica's slot.
const REPLICA_BIT: u64 = 1 << 63;

impl Origin {
    /// The origin of a call that the replica with this configuration makes to the default keyspace.
    pub(crate) fn of_replica(config: &Config, stream: u64) -> Origin {
        let slot = HostedId::from_group(config.group).map_or(0, HostedId::slot);
        let connection = ConnectionId(REPLICA_BIT | u64::from(slot));
        Origin { core: config.core, group: GroupKey::OWN, connection, stream }
    }

    /// If a replica made the call, its slot, which is 0 unless its group is hosted.
    #[inline]
    pub(crate) fn replica_slot(self) -> Option<u16> {
        (self.connection.0 & REPLICA_BIT != 0).then_some(self.connection.0 as u16)
    }
}

/// The response to a call.
#[derive(Debug)]
pub struct CallResponse {
    /// The request that this responds to.
    pub origin: Origin,
    /// The responding member's Raft term.
    pub raft_term: u64,
    /// The result.
    pub outcome: Outcome,
    /// The memory budget held for `outcome`.
    pub charge: Charge,
}

/// The response to a put that returns no previous key-value. It is the most common response, so it
/// is small and needs no destructor.
#[derive(Clone, Copy, Debug)]
pub struct PutAck {
    /// The request that this responds to.
    pub origin: Origin,
    /// The responding member's Raft term.
    pub raft_term: u64,
    /// The revision of the put.
    pub revision: i64,
}

impl From<PutAck> for CallResponse {
    /// Converts to the general form, for code without a fast path for puts.
    fn from(ack: PutAck) -> CallResponse {
        let PutAck { origin, raft_term, revision } = ack;
        let put = api::PutResponse { revision, ..api::PutResponse::default() };
        let outcome = Outcome::Applied(api::Response::Put(put));
        CallResponse { origin, raft_term, outcome, charge: Charge::default() }
    }
}

/// The result of a call.
#[derive(Debug)]
pub enum Outcome {
    /// A command was applied.
    Applied(api::Response),
    /// The result of a range read.
    Range(Result<api::RangeResponse, api::Reject>),
    /// The result of a read-only transaction.
    ReadTxn(Result<api::TxnResponse, api::Reject>),
    /// The result of a lease renewal.
    LeaseKeepAlive {
        /// Store revision before the renewal.
        revision: i64,
        /// The lease.
        id: i64,
        /// The new TTL in seconds, or 0 if the lease does not exist.
        ttl_s: i64,
    },
    /// Remaining time of a lease.
    LeaseTimeToLive(LeaseTimeToLive),
    /// All leases.
    LeaseLeases {
        /// Store revision.
        revision: i64,
        /// The lease IDs.
        ids: Vec<i64>,
    },
    /// This member's status.
    Status(Box<Status>),
    /// The result of an [`AuthCall`].
    Auth(AuthResponse),
    /// Authentication or authorization failed.
    Refused(api::Reject),
    /// The hash of the entire store.
    Hash {
        /// Store revision.
        revision: i64,
        /// The hash.
        hash: u32,
    },
    /// The hash of the key-value history.
    HashKv(Result<HashKv, api::Reject>),
    /// A piece of a backup.
    Backup(Result<BackupPiece, api::Reject>),
    /// The active alarms.
    AlarmList {
        /// Store revision.
        revision: i64,
        /// Pairs of member ID and alarm type.
        alarms: Vec<(u64, AlarmType)>,
    },
    /// The member list.
    MemberList(Vec<Member>),
    /// A membership change was applied.
    MembersChanged {
        /// The kind of change.
        kind: MemberChangeKind,
        /// All members after the change.
        members: Vec<Member>,
    },
    /// The call succeeded and returns nothing.
    Done,
    /// The cluster was upgraded to this version.
    Upgraded(ClusterVersion),
    /// The result of a [`KeyspaceCall`].
    Keyspace(KeyspaceResponse),
    /// The response to a call about a standby.
    Standby(Box<StandbyResponse>),
    /// The result of an [`InsightCall`].
    Insight(Box<InsightResponse>),
    /// No downgrade is in progress.
    NoDowngrade,
    /// The result of a health check.
    Health(HealthReport),
    /// The call failed for a reason other than the store's contents.
    Failed(Unavailable),
}

impl Outcome {
    /// The memory used by the parts that grow with the stored data.
    pub fn size(&self) -> ResponseSize {
        match self {
            Outcome::Range(Ok(range)) => range.kvs.size(),
            Outcome::ReadTxn(Ok(txn)) => txn.size(),
            Outcome::Applied(response) => response.size(),
            Outcome::LeaseTimeToLive(lease) => {
                let sizes = lease.keys.iter().map(|key| LeaseTimeToLive::key_size(key));
                sizes.fold(ResponseSize::default(), |sum, size| sum + size)
            }
            Outcome::LeaseLeases { ids, .. } => {
                ResponseSize { bytes: ids.len() * LISTED_LEASE_SIZE_BYTES, items: ids.len() }
            }
            Outcome::Range(Err(_))
            | Outcome::ReadTxn(Err(_))
            | Outcome::LeaseKeepAlive { .. }
            | Outcome::Status(_)
            | Outcome::Auth(_)
            | Outcome::Refused(_)
            | Outcome::Hash { .. }
            | Outcome::HashKv(_)
            | Outcome::Backup(_)
            | Outcome::AlarmList { .. }
            | Outcome::MemberList(_)
            | Outcome::MembersChanged { .. }
            | Outcome::Done
            | Outcome::Upgraded(_)
            | Outcome::Keyspace(_)
            | Outcome::Standby(_)
            | Outcome::Insight(_)
            | Outcome::NoDowngrade
            | Outcome::Health(_)
            | Outcome::Failed(_) => ResponseSize::default(),
        }
    }
}

/// The memory charged per lease in a list of all leases.
const LISTED_LEASE_SIZE_BYTES: usize = 12;
/// The memory charged per key in a lease's key list, besides the key itself: its `Vec` and the
/// allocator's overhead.
const LISTED_KEY_OVERHEAD_BYTES: usize = 48;

impl LeaseTimeToLive {
    /// What one key adds to the response.
    pub fn key_size(key: &[u8]) -> ResponseSize {
        ResponseSize { bytes: key.len() + LISTED_KEY_OVERHEAD_BYTES, items: 1 }
    }
}

impl Unavailable {
    /// Whether a change that failed for this reason may have been made, or may still be.
    pub(crate) fn may_have_effect(self) -> bool {
        use Unavailable::{Corrupt, PrevKvLost, ResponseLost, Stopped, TimedOut, TransferTimedOut};
        matches!(self, TimedOut | Stopped | Corrupt | ResponseLost | PrevKvLost | TransferTimedOut)
    }

    /// The error for a write that was applied but whose response does not fit in the memory budget.
    pub fn for_lost_response(response: &api::Response) -> Unavailable {
        match response {
            api::Response::Txn(_) => Unavailable::ResponseLost,
            _ => Unavailable::PrevKvLost,
        }
    }
}

/// Why a call failed, or why its result is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unavailable {
    /// Too many calls are in flight. This one had no effect.
    TooManyRequests,
    /// The call timed out. A write may still be applied.
    TimedOut,
    /// No leader is known.
    NoLeader,
    /// The leader changed while a read waited.
    LeaderChanged,
    /// The member is stopping.
    Stopped,
    /// The storage quota is exhausted.
    NoSpace,
    /// The call needs a page that is corrupt.
    Corrupt,
    /// The response is larger than the memory budget for responses.
    ResponseTooLarge,
    /// A transaction was applied, but there is no memory for what it read.
    ResponseLost,
    /// A put or delete was applied, but there is no memory for the previous key-values.
    PrevKvLost,
    /// The leader that accepted the proposal lost leadership, and the new leader does not have it.
    LeaderFailed,
    /// Only the leader serves this call.
    NotLeader,
    /// The target of a leadership transfer is not a voter.
    BadTransferee,
    /// The leadership transfer timed out.
    TransferTimedOut,
    /// The membership change would leave too few started members for a quorum.
    NotEnoughStarted,
    /// The membership change would leave too few reachable members for a quorum.
    Unhealthy,
    /// The cluster has the maximum number of learners.
    TooManyLearners,
    /// Another member already has one of these peer URLs.
    PeerUrlExists,
    /// The cluster has the maximum number of members.
    TooManyMembers,
    /// No member has this ID.
    MemberNotFound,
    /// A learner to be promoted has not caught up.
    LearnerNotReady,
    /// A learner does not serve this call.
    Learner,
    /// Only the default keyspace serves this call. The named keyspaces mirror its membership.
    NotDefaultKeyspace,
    /// Only the default keyspace creates, drops and lists keyspaces.
    KeyspacesOfDefaultOnly,
    /// The default keyspace cannot be dropped.
    DropOfDefaultKeyspace,
    /// A keyspace that a flag created at bootstrap cannot be dropped.
    DropOfFixedKeyspace,
    /// This member could not open the keyspace's files.
    KeyspaceFailed,
    /// The call needs the source of a standby, and this member has not been given its address.
    NoSource,
    /// The password is too long for bcrypt.
    PasswordTooLong,
    /// This member can verify signed tokens but has no key to sign them.
    TokensReadOnly,
    /// The downgrade target is not a version number.
    BadDowngradeVersion,
    /// The downgrade target could not read this member's data.
    BadDowngradeTarget,
    /// The request needs a cluster version that the cluster has not switched to.
    ClusterVersionTooOld,
    /// The cluster version cannot be raised while a member is disconnected.
    UpgradeMemberUnreachable {
        /// The disconnected member.
        member_id: u64,
    },
    /// The cluster version cannot be raised while a member runs an older release.
    UpgradeMemberTooOld {
        /// The member with the older release.
        member_id: u64,
    },
}

/// Remaining time of a lease; `ttl_s` is -1 for an unknown one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct LeaseTimeToLive {
    pub revision: i64,
    pub id: i64,
    pub ttl_s: i64,
    pub granted_ttl_s: i64,
    pub keys: Vec<Vec<u8>>,
}

/// This member's status, as in etcd's `Status` response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Status {
    pub revision: i64,
    pub db_size_bytes: i64,
    pub db_size_in_use_bytes: i64,
    pub db_size_quota_bytes: i64,
    pub leader: u64,
    pub raft_index: u64,
    pub raft_applied_index: u64,
    pub alarms: Vec<(u64, AlarmType)>,
    pub is_learner: bool,
}

/// The hash of the key-value history, as in etcd's `HashKV` response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct HashKv {
    pub revision: i64,
    pub hash: u32,
    pub compact_revision: i64,
    pub hash_revision: i64,
}

/// A piece of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupPiece {
    /// The next bytes of the backup file.
    pub bytes: Vec<u8>,
    /// The number of bytes that follow this piece.
    pub remaining_bytes: u64,
    /// The checksum of the entire file. Only the last piece has it.
    pub checksum: Option<[u8; CHECKSUM_SIZE_BYTES]>,
}

/// A member's health, for `/health`, `/livez` and `/readyz`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthReport {
    /// The active alarms, ordered by their numbers in etcd.
    pub alarms: Vec<AlarmType>,
    /// Whether a leader is known.
    pub has_leader: bool,
    /// Whether this member is a learner.
    pub is_learner: bool,
    /// Why the test read failed, if it did.
    pub read_failure: Option<Unavailable>,
    /// What this member is waiting for, if its disk has stalled.
    pub disk_stall: Option<DiskStall>,
}

/// The disk operation that is far overdue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskStall {
    /// A write of the WAL.
    WalWrite,
    /// A read of a page of the store.
    PageFetch,
    /// A checkpoint that committed entries are waiting for.
    Checkpoint,
}

impl DiskStall {
    /// The operation, as health checks and log lines name it.
    pub fn operation(self) -> &'static str {
        match self {
            DiskStall::WalWrite => "WAL write",
            DiskStall::PageFetch => "page fetch",
            DiskStall::Checkpoint => "checkpoint",
        }
    }
}

/// Events for the watches on one core. Each event is sent once, with a list of the watches that
/// receive it.
#[derive(Debug, Default)]
pub struct WatchBatch {
    /// The Raft term for response headers.
    pub raft_term: u64,
    /// The revision for response headers, which is the store's revision when the events were read.
    pub header_revision: i64,
    /// The events, shared with the batches of other cores.
    pub events: Arc<EventList>,
    /// The memory budget held for the events and for the copies that the deliveries will make.
    pub charge: Charge,
    /// Indexes into `events`. Adjacent deliveries with the same events share one run of indexes.
    pub slots: Vec<u32>,
    /// The events that each watch receives.
    pub deliveries: Vec<WatchDelivery>,
}

/// One watch's share of a batch.
#[derive(Clone, Copy, Debug)]
pub struct WatchDelivery {
    /// The watch's stream.
    pub origin: Origin,
    /// The watch's ID within its stream.
    pub watch_id: i64,
    /// The start of this delivery's run in [`WatchBatch::slots`].
    pub slots_start: u32,
    /// The length of the run.
    pub slots_count: u32,
    /// The stream credit that this delivery uses. `WatchCredit` returns it.
    pub size_bytes: usize,
    /// Whether events include the previous key-value.
    pub prev_kv: bool,
    /// Whether a large response is split into fragments.
    pub fragment: bool,
    /// The stream must send the shared encoding of the events, because no private copy is charged.
    pub is_shared: bool,
}

impl WatchDelivery {
    /// This watch's events of the batch, in order.
    pub fn events<'a>(&self, batch: &'a WatchBatch) -> impl Iterator<Item = Event<'a>> + use<'a> {
        let start = self.slots_start as usize;
        let slots = &batch.slots[start..start + self.slots_count as usize];
        slots.iter().map(|slot| batch.events.event(*slot as usize))
    }
}

/// A notification on a watch stream, other than events.
#[derive(Debug)]
pub struct WatchNotice {
    /// The stream.
    pub origin: Origin,
    /// The watch's ID within its stream, or -1 for the entire stream or a refused watch.
    pub watch_id: i64,
    /// The Raft term for the response header.
    pub raft_term: u64,
    /// The revision for the response header.
    pub revision: i64,
    /// What happened.
    pub kind: WatchNoticeKind,
}

/// The kinds of notices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchNoticeKind {
    /// The watch was created. This precedes all its events.
    Created,
    /// Not created: the id is taken.
    RefusedDuplicateId,
    /// Not created: the start revision is negative.
    RefusedNegativeStart,
    /// Not created: the range holds no key.
    RefusedEmptyRange,
    /// The client canceled the watch.
    Canceled,
    /// The client canceled a watch that a compaction had already ended.
    CanceledCompacted,
    /// The watch ended because its next revision was compacted.
    Compacted {
        /// The oldest revision that can still be watched.
        compact_revision: i64,
        /// Set if the revision was not compacted, but its events exceed the memory budget.
        is_too_large: bool,
    },
    /// Everything up to the header's revision was delivered.
    Progress,
    /// Not created: the member or the stream has too many watches.
    RefusedTooMany,
    /// Not created: this member was removed and receives no more changes.
    RefusedStopped,
    /// Not created: the caller may not read the range.
    RefusedAuth(api::Reject),
}
