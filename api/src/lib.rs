//! The request and response types of corestone, and the codec of its binary protocol ([`wire`]).
//!
//! Field names and meanings follow the etcd v3 API. This crate holds everything that a client needs
//! and does no I/O.
//!
//! Invariants:
//! - Requests borrow from the bytes they were parsed from.
//! - Responses own their data, so they can be sent from one thread to another.
//! - If a replicated command fails, its response carries the reason as a [`Reject`]. Every replica
//!   computes the same reason.
#![forbid(unsafe_code)]

mod auth;
pub mod backlog;
mod blocks;
pub mod claim;
mod cluster_version;
pub mod endpoint;
pub mod extended;
mod fence;
pub mod keyspace;
mod lease_lists;
pub mod list;
mod memory;
mod packed;
pub mod policy;
pub mod protection;
pub mod random;
pub mod revision;
pub mod routing;
mod stamp;
pub mod status;
pub mod wire;

pub use auth::{Access, AuthChange, Caller, LoginKey, LoginProof};
pub use claim::ClaimRequest;
pub use cluster_version::ClusterVersion;
pub use extended::{Computation, Computed, ExtendedOp, ExtendedResponse, ExtendedTxn};
pub use fence::{FENCES_REMOVED_MAX, Fence, FenceRequest};
#[doc(hidden)]
pub use lease_lists::{LeaseIds, LeaseKeys};
pub use list::{Level, ListRequest};
pub use memory::{
    Charge, LARGE_RESPONSE_BYTES_MIN, MemoryBudget, OverBudget, PoolSize, Pools, ResponseSize,
    UNCHARGED_RESPONSE_BYTES_MAX, allocated_bytes, tree_entry_bytes, tree_root_bytes,
};
pub use packed::{EventList, EventListMark, KvList, KvQueue, varint_size_bytes};
pub use stamp::{STAMP_SIZE_BYTES, Stamp, Stamper, WRITE_WINDOW};

/// A member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The member ID, computed as etcd computes it.
    pub id: u64,
    /// The member's name. Empty until the member has started for the first time.
    pub name: String,
    /// The URLs at which the other members reach this member.
    pub peer_urls: Vec<String>,
    /// The URLs of the member's etcd API. Empty until the member has started for the first time.
    pub client_urls: Vec<String>,
    /// The URLs of the member's binary protocol, if it has any. The etcd API does not show them.
    pub binary_urls: Vec<String>,
    /// Whether the member is a learner, which receives the log but does not vote.
    pub is_learner: bool,
}

/// One version of a key with its value and metadata. It borrows from the list or buffer that holds
/// it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyValue<'a> {
    /// The key. A stored key is never empty.
    pub key: &'a [u8],
    /// The value. Empty for a deleted key.
    pub value: &'a [u8],
    /// The revision at which the key was most recently created, or 0 for a deleted key.
    pub create_revision: i64,
    /// The revision of the most recent change to the key.
    pub mod_revision: i64,
    /// The number of writes since the key was created, starting at 1, or 0 for a deleted key.
    pub version: i64,
    /// The ID of the lease that the key is attached to, or 0 if there is none.
    pub lease: i64,
}

/// The field by which the results of a [`RangeRequest`] are sorted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortTarget {
    /// The key.
    #[default]
    Key,
    /// The number of writes since the key was created.
    Version,
    /// The revision at which the key was created.
    Create,
    /// The revision at which the key was last changed.
    Mod,
    /// The value.
    Value,
}

/// The direction in which the results of a [`RangeRequest`] are sorted.
///
/// With `None`, results are in ascending order of the [`SortTarget`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortOrder {
    /// No direction is requested.
    #[default]
    None,
    /// Lowest first.
    Ascend,
    /// Highest first.
    Descend,
}

/// A request to read one key, or the keys in `[key, range_end)`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeRequest<'a> {
    /// The key to read, or the first key of the range.
    pub key: &'a [u8],
    /// The exclusive end of the range. Empty selects only `key`; a single zero byte selects every
    /// key from `key` on.
    pub range_end: &'a [u8],
    /// The maximum number of key-values to return. 0 or less means no limit.
    pub limit: i64,
    /// The revision to read at. 0 or less means the current revision.
    pub revision: i64,
    /// The direction of sorting.
    pub sort_order: SortOrder,
    /// The field to sort by.
    pub sort_target: SortTarget,
    /// Whether the member reads its local state without confirming that it is current. This needs
    /// no quorum, but the result may be stale. By default, reads are linearizable.
    pub serializable: bool,
    /// Whether to omit the values.
    pub keys_only: bool,
    /// Whether to return only the number of keys.
    pub count_only: bool,
    /// Omits keys that were last changed before this revision. 0 disables the filter.
    pub min_mod_revision: i64,
    /// Omits keys that were last changed after this revision. 0 disables the filter.
    pub max_mod_revision: i64,
    /// Omits keys that were created before this revision. 0 disables the filter.
    pub min_create_revision: i64,
    /// Omits keys that were created after this revision. 0 disables the filter.
    pub max_create_revision: i64,
}

/// A request to write one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PutRequest<'a> {
    /// The key. It must not be empty.
    pub key: &'a [u8],
    /// The new value.
    pub value: &'a [u8],
    /// The ID of the lease to attach the key to, or 0 for none.
    pub lease: i64,
    /// Whether the response includes the previous key-value.
    pub prev_kv: bool,
    /// Whether to keep the key's current value. The key must exist, and `value` must be empty.
    pub ignore_value: bool,
    /// Whether to keep the key's current lease. The key must exist, and `lease` must be 0.
    pub ignore_lease: bool,
}

/// A request to delete one key, or the keys in `[key, range_end)`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeleteRangeRequest<'a> {
    /// The key to delete, or the first key of the range.
    pub key: &'a [u8],
    /// The exclusive end of the range. Empty selects only `key`; a single zero byte selects every
    /// key from `key` on.
    pub range_end: &'a [u8],
    /// Whether the response includes the deleted key-values.
    pub prev_kv: bool,
}

/// The operator of a transaction's comparison. The key's current state is on the left and the
/// operand on the right.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CompareResult {
    /// The field equals the operand.
    #[default]
    Equal,
    /// The field is greater than the operand.
    Greater,
    /// The field is less than the operand.
    Less,
    /// The field differs from the operand.
    NotEqual,
    /// An operator that etcd does not define. As in etcd, the comparison is true.
    Unknown,
}

/// The field of a key that a transaction's comparison examines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CompareTarget {
    /// The number of writes since the key was created.
    #[default]
    Version,
    /// The revision at which the key was created.
    Create,
    /// The revision at which the key was last changed.
    Mod,
    /// The value. The comparison is false if the key does not exist.
    Value,
    /// The ID of the key's lease.
    Lease,
    /// A field that etcd does not define. As in etcd, it compares as equal.
    Unknown,
}

/// The right-hand side of a transaction's comparison. An operand whose kind differs from the
/// [`CompareTarget`] counts as 0 or empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Operand<'a> {
    /// No operand.
    #[default]
    Missing,
    /// The operand for [`CompareTarget::Version`].
    Version(i64),
    /// The operand for [`CompareTarget::Create`].
    CreateRevision(i64),
    /// The operand for [`CompareTarget::Mod`].
    ModRevision(i64),
    /// The operand for [`CompareTarget::Value`].
    Value(&'a [u8]),
    /// The operand for [`CompareTarget::Lease`].
    Lease(i64),
}

/// One comparison of a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compare<'a> {
    /// The operator.
    pub result: CompareResult,
    /// The field to compare.
    pub target: CompareTarget,
    /// The key to examine, or the first key of the range.
    pub key: &'a [u8],
    /// If not empty, the end of a range as in [`RangeRequest::range_end`]. The comparison must then
    /// be true for every key in the range.
    pub range_end: &'a [u8],
    /// The value to compare the field with.
    pub operand: Operand<'a>,
}

/// One operation in a branch of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestOp<'a> {
    /// Reads a key or a range of keys.
    Range(RangeRequest<'a>),
    /// Writes a key.
    Put(PutRequest<'a>),
    /// Deletes a key or a range of keys.
    DeleteRange(DeleteRangeRequest<'a>),
    /// Runs a nested transaction.
    Txn(TxnRequest<'a>),
}

/// An atomic transaction: it evaluates the comparisons and then runs one of two lists of
/// operations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnRequest<'a> {
    /// The comparisons. An empty list counts as true.
    pub compare: Vec<Compare<'a>>,
    /// The operations that run if all comparisons are true.
    pub success: Vec<RequestOp<'a>>,
    /// The operations that run if any comparison is false.
    pub failure: Vec<RequestOp<'a>>,
}

/// The kinds of alarm. The numbers are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum AlarmType {
    NoSpace = 1,
    Corrupt = 2,
}

/// Whether an alarm command raises or clears the alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum AlarmAction {
    Activate = 1,
    Deactivate = 2,
}

/// Why a lease is revoked. The effect is the same; only logs and metrics distinguish the causes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum RevokeCause {
    Client = 0,
    Expired = 1,
}

/// How a Raft group stores the versions of keys. The group's first log entry fixes the layout. Each
/// layout includes the changes of the earlier ones.
///
/// Source: docs/format/versions.md.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum VersionLayout {
    /// The record of an event holds a copy of the value that was put.
    FullEvents,
    /// The record of an event holds no value; the value is read from the key's versions.
    BareEvents,
    /// Compaction also removes the versions that were replaced at exactly the compaction revision.
    CompactsReplaced,
    /// Jump pointers target only a few of a key's versions, so a write rarely has to read the key's
    /// history.
    SparseJumps,
}

impl VersionLayout {
    /// The layout of newly bootstrapped groups.
    pub const NEWEST: VersionLayout = VersionLayout::SparseJumps;
}

/// The content of a log entry: one command for the state machine.
///
/// Applying a command reads only the command and the replicated state. The proposer therefore
/// resolves everything else beforehand, such as clamping a TTL or choosing an ID.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Command<'a> {
    /// The group's first entry. It fixes every setting that affects the contents of pages, so that
    /// all replicas write the same pages.
    Genesis {
        page_size_bytes: u32,
        value_inline_bytes_max: u32,
        interval_pages_max: u32,
        interval_bytes_max: u64,
        /// A deletion of at least this many keys is stored as a range tombstone. 0 disables range
        /// tombstones.
        range_tombstone_keys_min: u32,
        version_layout: VersionLayout,
    },
    Put(PutRequest<'a>),
    DeleteRange(DeleteRangeRequest<'a>),
    Txn(TxnRequest<'a>),
    /// Sets the compaction revision. Later `CompactStep` entries remove the old versions.
    Compact {
        revision: i64,
    },
    /// Removes a bounded amount of history below the compaction revision. The command names the
    /// position at which it starts, and has no effect if the store's compaction is at a different
    /// position.
    CompactStep {
        mark_main: i64,
        mark_sub: i64,
    },
    LeaseGrant {
        id: i64,
        ttl_s: i64,
    },
    LeaseRevoke {
        id: i64,
        cause: RevokeCause,
    },
    Alarm {
        action: AlarmAction,
        member_id: u64,
        alarm: AlarmType,
    },
    /// Sets the initial members of the group. It follows `Genesis`. As with `Genesis`, only the
    /// first such command has an effect.
    MembersBootstrap {
        initial_members: Vec<BootstrapMember<'a>>,
    },
    /// Publishes a member's name and its client URLs for the etcd API and the binary protocol.
    MemberPublish {
        member_id: u64,
        name: &'a str,
        client_urls: Vec<&'a str>,
        binary_urls: Vec<&'a str>,
    },
    /// Adds a member under an ID that has never been used.
    MemberAdd {
        member_id: u64,
        peer_urls: Vec<&'a str>,
        is_learner: bool,
    },
    /// Adds a learner that is *joining*: the leader promotes it once it has caught up. Since cluster version 15.
    MemberJoin {
        member_id: u64,
        peer_urls: Vec<&'a str>,
    },
    /// Removes a member. Its ID is never used again.
    MemberRemove {
        member_id: u64,
    },
    /// Promotes a learner to a voter.
    MemberPromote {
        member_id: u64,
    },
    /// Changes a member's peer URLs.
    MemberUpdate {
        member_id: u64,
        peer_urls: Vec<&'a str>,
    },
    /// Makes this member the only one, as a voter, even if it was removed before. Since cluster
    /// version 2; proposed only by `--force-new-cluster`.
    MembersReset(BootstrapMember<'a>),
    /// Makes a new group wait for the contents of a backup, and refuse other writes until it has
    /// them. Since cluster version 3.
    ImportBegin,
    /// A part of a backup, as a client encoded it. It is validated when it is applied. Since cluster
    /// version 3.
    Import {
        batch: &'a [u8],
    },
    /// A step of a standby, which only a member proposes. It is validated when it is applied. Since
    /// cluster version 4.
    Standby {
        step: &'a [u8],
    },
    /// Raises the cluster version. A version that is not higher changes nothing.
    ClusterUpgrade(ClusterVersion),
    /// Advances the lease clock. Since cluster version 2, and by at most `LEASE_TICK_MS_MAX` before version 15.
    LeaseTick {
        elapsed_ms: u32,
    },
    /// Restarts the TTL of these leases; unknown ids are skipped. Since cluster version 2.
    LeaseRenew {
        ids: Vec<i64>,
    },
    /// Gives each of these leases the milliseconds since its last renewal, or `None` if the leader renews it in
    /// memory from now on. Unknown IDs are skipped. Since cluster version 15.
    LeaseAges {
        ages_ms: Vec<(i64, Option<u64>)>,
    },
    /// Adds a keyspace to the catalog. Since cluster version 3.
    KeyspaceCreate {
        name: &'a str,
        options: keyspace::KeyspaceOptions,
    },
    /// Removes a keyspace from the catalog, so that every member deletes its data. Since cluster
    /// version 3.
    KeyspaceDrop {
        name: &'a str,
    },
    /// Changes the settings of a keyspace in the catalog. Since cluster version 6.
    KeyspaceUpdate {
        name: &'a str,
        change: keyspace::SettingsChange,
    },
    /// Changes a keyspace's policy, and creates or updates the keyspace. Since cluster version 7.
    KeyspaceConfigure(Box<policy::Configuration>),
    /// Gives root new credentials, and turns authentication on. Since cluster version 7.
    RootReset(Box<policy::Root>),
    /// Extends authentication from the default keyspace to the others. Since cluster version 15.
    Protection(Box<protection::Protection>),
    /// Packs the values of some keys that were written before cluster version 8. Since that version.
    RepackStep {
        /// The first key to examine. No key before it has such a value.
        from: &'a [u8],
    },
    /// Forgets writers. Since cluster version 11.
    TrimWriters {
        /// The size to which the table shrinks. 0 forgets those that were idle since the last such entry.
        size_bytes_max: u32,
    },
    /// Sets the key of the proofs of logins, unless the group has one. Since cluster version 11.
    LoginKey(LoginKey),
    /// A transaction with computed puts or a fence. Since cluster version 12.
    Extended(Box<ExtendedTxn<'a>>),
    /// Raises or removes fences, or prepares for that. Since cluster version 12.
    Fence(FenceRequest<'a>),
    /// Ends those of the leases that a put has made, that were never renewed and that have no key. Since
    /// cluster version 13.
    TrimLeases {
        ids: Vec<i64>,
    },
    /// Shuts out every holder of a lock so far, because the log may have lost entries. Since cluster version 13.
    ResetFences,
    /// Marks the store as one that may have lost history, so that it is not served before [`Command::RaiseRevision`].
    /// Since cluster version 15.
    RequireRaise(revision::Raise),
    /// Gives a marked store this revision, compacts it there, and removes the mark. Since cluster version 15.
    RaiseRevision {
        revision: i64,
    },
    /// Raises or ends a member's NOSPACE alarm on behalf of the members. It leaves alone an alarm that
    /// [`Command::Alarm`] has raised. Since cluster version 15.
    SpaceAlarm {
        action: AlarmAction,
        member_id: u64,
    },
    /// Ends the checkpoint interval after this entry. A member proposes it when it needs a
    /// checkpoint.
    Checkpoint,
    /// Changes users, roles or tokens.
    Auth(AuthChange<'a>),
    /// A command that runs with the permissions of an authenticated user. The inner command is
    /// never another `AsUser`.
    AsUser {
        caller: Caller<'a>,
        command: Box<Command<'a>>,
    },
}

/// One of the members with which a group is bootstrapped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct BootstrapMember<'a> {
    pub member_id: u64,
    pub name: &'a str,
    pub peer_urls: Vec<&'a str>,
}

/// Identifies a proposal. It includes the proposer's incarnation, so an entry proposed before a
/// restart is never mistaken for the result of a request made after it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub struct ProposalId {
    pub member_id: u64,
    pub incarnation: u64,
    pub counter: u64,
}

/// The reason why the state machine refused a command. Every replica arrives at the same reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Reject {
    /// The requested revision has been compacted.
    Compacted,
    /// The requested revision does not exist yet.
    FutureRevision,
    /// A put used `ignore_value` or `ignore_lease` on a key that does not exist.
    KeyNotFound,
    LeaseNotFound,
    LeaseExists,
    LeaseTtlTooLarge,
    /// The NOSPACE alarm is active, or a member has more URLs than its record can hold.
    NoSpace,
    /// The CORRUPT alarm is active.
    Corrupt,
    /// The keyspace does not have all of its backup yet.
    Restoring,
    /// The keyspace takes no import batches, or takes those of another import.
    NotRestoring,
    /// An import batch is malformed, or does not follow the previous one.
    ImportInvalid,
    /// The cluster is a standby, which takes no writes.
    Standby,
    /// The cluster is a standby that does not have its first snapshot yet.
    StandbyLoading,
    /// The cluster is not a standby.
    NotStandby,
    /// Another step of the standby came first.
    StandbyStepOutdated,
    /// A step of the standby is malformed, or does not fit the store.
    StandbyStepInvalid,
    MemberNotFound,
    MemberExists,
    /// The ID belongs to a member that was removed.
    MemberRemoved,
    PeerUrlExists,
    MemberNotLearner,
    /// Authentication is enabled and the request has no user, or a new user's name is empty.
    UserEmpty,
    UserExists,
    UserNotFound,
    RoleEmpty,
    RoleExists,
    RoleNotFound,
    RoleNotGranted,
    PermissionNotGranted,
    PermissionDenied,
    RootUserMissing,
    RootRoleMissing,
    /// The change would lock out all administrators, or a permission's key range is invalid.
    InvalidAuthManagement,
    AuthNotEnabled,
    AuthFailed,
    /// Users or roles have changed since the caller was authenticated.
    AuthOldRevision,
    /// The token is unknown or no longer valid.
    InvalidAuthToken,
    /// A password was given for a user that has none.
    NoPasswordUser,
    KeyspaceExists,
    KeyspaceNotFound,
    /// The limits of a keyspace's users do not fit in its policy.
    PolicyTooLarge,
    /// The keyspace's policy requires authentication, which is or would be off.
    AuthRequired,
    KeyspaceNameInvalid,
    /// A new keyspace has no shard, or more than `SHARDS_MAX`.
    ShardCountInvalid,
    /// A new keyspace would keep 0 seconds or 0 revisions of history.
    RetentionInvalid,
    /// With a new keyspace, the cluster would have more than `GROUPS_MAX` hosted groups.
    TooManyGroups,
    /// There are enough free slots for the shards of a new keyspace, but not in a row.
    NoAdjacentSlots,
    /// This copy of a stamped write had no effect, and the group no longer knows whether another had.
    WriteForgotten,
    /// An earlier copy of a stamped write was applied, but its key-values cannot be read again.
    ResultGone,
    /// The value of a counter is no number.
    NotANumber,
    /// A counter's sum does not fit in 64 bits.
    SumOverflows,
    /// A counter's sum is outside the bounds of its request.
    OutOfBounds,
    /// Keys that were put have taken all suffixes of this revision.
    SuffixesTaken,
    /// The fence is not this holder's, or cannot be raised for it.
    Fenced,
}

/// The result of a [`RangeRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeResponse {
    /// The store's revision at the time of the read. Inside a transaction that writes, this is the
    /// revision at which the transaction's own writes are visible.
    pub revision: i64,
    /// The matching key-values, after filtering, sorting and applying the limit.
    pub kvs: KvList,
    /// Whether the limit left out further results.
    pub more: bool,
    /// The number of keys in the range, regardless of the limit and the filters.
    pub count: i64,
}

/// The result of a [`PutRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PutResponse {
    /// The revision of the write.
    pub revision: i64,
    /// The key-value that the put replaced. Empty unless [`PutRequest::prev_kv`] was set and the
    /// key existed.
    pub prev_kv: KvList,
}

/// The result of a [`DeleteRangeRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteRangeResponse {
    /// The revision of the deletion, or the current revision if no key was deleted.
    pub revision: i64,
    /// The number of keys deleted.
    pub deleted: i64,
    /// The deleted key-values in key order. Empty unless [`DeleteRangeRequest::prev_kv`] was set.
    pub prev_kvs: KvList,
}

/// The result of a [`TxnRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnResponse {
    /// The revision of the transaction's writes, or the current revision if it changed nothing.
    pub revision: i64,
    /// Whether all comparisons were true, so that the `success` branch ran.
    pub succeeded: bool,
    /// One response per operation of the branch that ran, in order.
    pub responses: Vec<ResponseOp>,
}

/// The result of one operation in a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResponseOp {
    /// The result of a read.
    Range(RangeResponse),
    /// The result of a put.
    Put(PutResponse),
    /// The result of a deletion.
    DeleteRange(DeleteRangeResponse),
    /// The result of a nested transaction.
    Txn(TxnResponse),
}

/// The result of applying a [`Command`]. `revision` is the store's revision afterwards.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Response {
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
    Extended(Box<ExtendedResponse>),
    /// `number` is what the [`FenceRequest`] returns, or 0.
    Fence {
        revision: i64,
        number: u64,
    },
    Compact {
        revision: i64,
    },
    LeaseGrant {
        revision: i64,
        id: i64,
        ttl_s: i64,
    },
    LeaseRevoke {
        revision: i64,
    },
    /// `touched` is the alarm that was raised, or the one that was cleared if it had been active.
    Alarm {
        revision: i64,
        touched: Option<(u64, AlarmType)>,
    },
    /// The result of a command that returns no data, such as `Genesis`, `CompactStep`,
    /// `MemberPublish`, `Checkpoint` or a change to users and roles.
    Done {
        revision: i64,
    },
    /// The user's password was accepted, and the token now identifies the user.
    Authenticated {
        revision: i64,
        name: String,
        token: String,
    },
    Rejected {
        revision: i64,
        reject: Reject,
    },
}

impl Response {
    /// The result of a transaction, whether it was extended or not.
    #[inline]
    pub fn txn(&self) -> Option<&TxnResponse> {
        match self {
            Response::Txn(txn) => Some(txn),
            Response::Extended(extended) => Some(&extended.txn),
            _ => None,
        }
    }

    /// The ID and the TTL of each lease that an extended transaction has granted.
    #[inline]
    pub fn computed_leases(&self) -> impl Iterator<Item = (i64, i64)> {
        let all = if let Response::Extended(it) = self { &it.computed[..] } else { &[] };
        all.iter().filter_map(|computed| match *computed {
            Computed::Lease { id, ttl_s } => Some((id, ttl_s)),
            Computed::Sum(_) | Computed::Key(_) => None,
        })
    }
}

/// Whether a watch event is a put or a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventType {
    /// The key was created or updated.
    Put,
    /// The key was deleted, either explicitly or because its lease ended.
    Delete,
}

/// One change to one key, as reported by a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event<'a> {
    /// Whether the key was written or deleted.
    pub event_type: EventType,
    /// The key-value after the change. For a deletion, only `key` and `mod_revision` are set.
    pub kv: KeyValue<'a>,
    /// The key-value before the change, if it was requested, existed and has not been compacted.
    pub prev_kv: Option<KeyValue<'a>>,
}

/// An owned key range: the first key, and the range end as in [`RangeRequest::range_end`].
pub type KeyRange = (Vec<u8>, Vec<u8>);

/// Whether `key` lies in `[start, end)`. As in etcd, an empty `end` selects only `start`, and a
/// single zero byte selects every key from `start` on.
pub fn range_contains(start: &[u8], end: &[u8], key: &[u8]) -> bool {
    match end {
        [] => key == start,
        [0] => start <= key,
        _ => start <= key && key < end,
    }
}

/// Returns the `range_end` that selects every key starting with `prefix`.
///
/// If the prefix is empty or consists only of `0xff` bytes, the result is a single zero byte, which
/// means that the range has no end.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
        None => vec![0],
    }
}

#[cfg(test)]
mod tests {
    use super::{prefix_end, range_contains};

    #[test]
    fn prefix_end_increments_the_last_byte_below_0xff() {
        assert_eq!(prefix_end(b"ab"), b"ac");
        assert_eq!(prefix_end(b"a\xff\xff"), b"b");
        assert_eq!(prefix_end(b"\xff"), b"\0");
        assert_eq!(prefix_end(b""), b"\0");
    }

    #[test]
    fn range_ends_follow_etcd() {
        assert!(range_contains(b"a", b"", b"a"));
        assert!(!range_contains(b"a", b"", b"ab"));
        assert!(range_contains(b"a", b"\0", b"zz"));
        assert!(range_contains(b"a", b"b", b"ab"));
        assert!(!range_contains(b"a", b"b", b"b"));
    }
}
