//! The requests and answers of the store in etcd's vocabulary: plain data, no serialization. Only how large it
//! will be as a message a list of key-values knows, since to measure a long one is a long step.
//!
//! Requests borrow from the bytes they were parsed from; answers own what they carry, packed, so
//! that they can cross from one core to another. A replicated outcome is data: a [`Reject`] is part
//! of the answer and the same on every replica.
//! Source: fact sheet of the etcd v3 API; field names and meanings are etcd's.
#![forbid(unsafe_code)]

mod auth;
mod cluster_version;
mod memory;
mod packed;
pub mod random;
pub mod status;
pub mod wire;

pub use auth::{Access, AuthChange, Caller};
pub use cluster_version::ClusterVersion;
pub use memory::{
    Charge, LARGE_RESPONSE_BYTES_MIN, MemoryBudget, OverBudget, ResponseSize,
    UNCHARGED_RESPONSE_BYTES_MAX,
};
pub use packed::{EventList, EventListMark, KvList, varint_size_bytes};

/// A member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The member ID, as etcd computes it.
    pub id: u64,
    /// The member's name. Empty until its first start.
    pub name: String,
    /// The URLs at which other members reach it.
    pub peer_urls: Vec<String>,
    /// The URLs of its etcd API. Empty until its first start.
    pub client_urls: Vec<String>,
    /// The URLs of its binary protocol, if it has any. The etcd API does not show them.
    pub binary_urls: Vec<String>,
    /// Whether it receives the log without voting.
    pub is_learner: bool,
}

/// One key's state, borrowed from a page, an entry or a packed list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyValue<'a> {
    /// The key; never empty in a stored version.
    pub key: &'a [u8],
    /// The value; empty in a tombstone.
    pub value: &'a [u8],
    /// Revision that created the key's current life; 0 in a tombstone.
    pub create_revision: i64,
    /// Main revision of the last change.
    pub mod_revision: i64,
    /// Changes since creation, from 1; 0 in a tombstone.
    pub version: i64,
    /// The lease attached, or 0.
    pub lease: i64,
}

/// Column by which a range answer is sorted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum SortTarget {
    #[default]
    Key,
    Version,
    Create,
    Mod,
    Value,
}

/// Direction of sorting; `None` with a target other than the key means ascending.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum SortOrder {
    #[default]
    None,
    Ascend,
    Descend,
}

/// A read of `[key, range_end)`. An empty `range_end` is the single key, one zero byte is "from key".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct RangeRequest<'a> {
    pub key: &'a [u8],
    pub range_end: &'a [u8],
    /// Most kvs returned; 0 or less is unlimited.
    pub limit: i64,
    /// 0 or less is the newest.
    pub revision: i64,
    pub sort_order: SortOrder,
    pub sort_target: SortTarget,
    pub serializable: bool,
    pub keys_only: bool,
    pub count_only: bool,
    pub min_mod_revision: i64,
    pub max_mod_revision: i64,
    pub min_create_revision: i64,
    pub max_create_revision: i64,
}

/// A write of one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct PutRequest<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    pub lease: i64,
    pub prev_kv: bool,
    pub ignore_value: bool,
    pub ignore_lease: bool,
}

/// A deletion of `[key, range_end)`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct DeleteRangeRequest<'a> {
    pub key: &'a [u8],
    pub range_end: &'a [u8],
    pub prev_kv: bool,
}

/// Relation of a guard: current OP given.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum CompareResult {
    #[default]
    Equal,
    Greater,
    Less,
    NotEqual,
    /// A number etcd does not know: such a guard holds.
    Unknown,
}

/// Column that a guard looks at.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum CompareTarget {
    #[default]
    Version,
    Create,
    Mod,
    Value,
    Lease,
    /// A number etcd does not know: such a guard compares as equal.
    Unknown,
}

/// What a guard compares with. A kind other than the target's counts as 0 or empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Operand<'a> {
    #[default]
    Missing,
    Version(i64),
    CreateRevision(i64),
    ModRevision(i64),
    Value(&'a [u8]),
    Lease(i64),
}

/// One guard of a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Compare<'a> {
    pub result: CompareResult,
    pub target: CompareTarget,
    pub key: &'a [u8],
    pub range_end: &'a [u8],
    pub operand: Operand<'a>,
}

/// One operation of a transaction's branch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum RequestOp<'a> {
    Range(RangeRequest<'a>),
    Put(PutRequest<'a>),
    DeleteRange(DeleteRangeRequest<'a>),
    Txn(TxnRequest<'a>),
}

/// Guards, then one of two branches, atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct TxnRequest<'a> {
    pub compare: Vec<Compare<'a>>,
    pub success: Vec<RequestOp<'a>>,
    pub failure: Vec<RequestOp<'a>>,
}

/// The alarms of etcd, with its numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum AlarmType {
    NoSpace = 1,
    Corrupt = 2,
}

/// What a replicated alarm entry does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum AlarmAction {
    Activate = 1,
    Deactivate = 2,
}

/// Why a lease is revoked; the outcome is the same, logs and metrics tell them apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum RevokeCause {
    Client = 0,
    Expired = 1,
}

/// How a group keeps versions, fixed by its first entry. Each has what those before it brought.
/// Source: `docs/format/versions.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum VersionLayout {
    /// An event repeats the value that was put.
    FullEvents,
    /// An event leaves that to the key's versions.
    BareEvents,
    /// Compaction takes away what events at its revision replaced.
    CompactsReplaced,
    /// Jumps lead to few of a key's versions, so that a change seldom reads history.
    SparseJumps,
}

impl VersionLayout {
    /// That of groups which are founded now.
    pub const NEWEST: VersionLayout = VersionLayout::SparseJumps;
}

/// What a log entry asks of the state machine. Apply reads the command and the replicated state,
/// nothing else: whoever proposes puts clamped TTLs, chosen ids and the like into it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Command<'a> {
    /// The group's first entry: what shapes pages is part of the log.
    Genesis {
        page_size_bytes: u32,
        value_inline_bytes_max: u32,
        interval_pages_max: u32,
        interval_bytes_max: u64,
        /// A deletion of so many keys and more takes them away as a tree; 0 for none.
        range_tombstone_keys_min: u32,
        version_layout: VersionLayout,
    },
    Put(PutRequest<'a>),
    DeleteRange(DeleteRangeRequest<'a>),
    Txn(TxnRequest<'a>),
    /// Sets the compact revision; removal follows by `CompactStep` entries.
    Compact {
        revision: i64,
    },
    /// One bounded step of removal behind the compact revision, from the tree's own mark. It names
    /// the mark it starts from; at any other mark it changes nothing.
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
    /// The members that the group begins with; behind `Genesis`; the first of
    /// either counts.
    MembersBootstrap {
        initial_members: Vec<BootstrapMember<'a>>,
    },
    /// A member tells its name, and where clients reach it: those of etcd's API and those of the
    /// binary protocol.
    MemberPublish {
        member_id: u64,
        name: &'a str,
        client_urls: Vec<&'a str>,
        binary_urls: Vec<&'a str>,
    },
    /// A member more. Its id was never used before.
    MemberAdd {
        member_id: u64,
        peer_urls: Vec<&'a str>,
        is_learner: bool,
    },
    /// A member less; its id is never used again.
    MemberRemove {
        member_id: u64,
    },
    /// A learner becomes a voter.
    MemberPromote {
        member_id: u64,
    },
    /// A member is reached elsewhere.
    MemberUpdate {
        member_id: u64,
        peer_urls: Vec<&'a str>,
    },
    /// Makes this member the only one, as a voter, even if it was removed before. Since cluster
    /// version 2; proposed only by `--force-new-cluster`.
    MembersReset(BootstrapMember<'a>),
    /// Raises the cluster version. A version that is not higher changes nothing.
    ClusterUpgrade(ClusterVersion),
    /// Advances the lease clock, by at most `LEASE_TICK_MS_MAX`. Since cluster version 2.
    LeaseTick {
        elapsed_ms: u32,
    },
    /// Restarts the TTL of these leases; unknown ids are skipped. Since cluster version 2.
    LeaseRenew {
        ids: Vec<i64>,
    },
    /// Ends the checkpoint interval after this entry: who wants a checkpoint proposes it.
    Checkpoint,
    /// Who may do what.
    Auth(AuthChange<'a>),
    /// A command of a caller who said who it is; never one of these again.
    AsUser {
        caller: Caller<'a>,
        command: Box<Command<'a>>,
    },
}

/// A member that a group begins with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct BootstrapMember<'a> {
    pub member_id: u64,
    pub name: &'a str,
    pub peer_urls: Vec<&'a str>,
}

/// Who proposed an entry: an entry of an earlier life never answers a request of this one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub struct ProposalId {
    pub member_id: u64,
    pub incarnation: u64,
    pub counter: u64,
}

/// A refusal that every replica agrees on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Reject {
    /// The revision asked for has been compacted.
    Compacted,
    /// The revision asked for is not there yet.
    FutureRevision,
    /// `ignore_value` or `ignore_lease` on a key that does not exist.
    KeyNotFound,
    LeaseNotFound,
    LeaseExists,
    LeaseTtlTooLarge,
    /// The NOSPACE alarm is up, or a member has more URLs than its record could hold.
    NoSpace,
    /// The CORRUPT alarm is up.
    Corrupt,
    MemberNotFound,
    MemberExists,
    /// The id belonged to a member that was removed.
    MemberRemoved,
    PeerUrlExists,
    MemberNotLearner,
    /// Authentication is on, and nobody said who calls; or a user is to have no name.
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
    /// What would lock everybody out, or a range that is none.
    InvalidAuthManagement,
    AuthNotEnabled,
    AuthFailed,
    /// Users or roles changed since the caller was known.
    AuthOldRevision,
    /// The token is unknown, or no longer valid.
    InvalidAuthToken,
    /// The user has none, so it cannot be right.
    NoPasswordUser,
}

/// The answer of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeResponse {
    /// The store's revision at the time of the read (in a write transaction: the revision its own
    /// writes are visible at).
    pub revision: i64,
    /// What was asked for, filtered, sorted, cut to the limit.
    pub kvs: KvList,
    /// Whether the limit cut something off.
    pub more: bool,
    /// Keys in the range at that revision, whatever limit and filters say.
    pub count: i64,
}

/// The answer of a put.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PutResponse {
    /// The new revision.
    pub revision: i64,
    /// What was there before, if asked for; at most one.
    pub prev_kv: KvList,
}

/// The answer of a deletion.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteRangeResponse {
    /// The new revision, or the current one if nothing was deleted.
    pub revision: i64,
    /// Keys deleted.
    pub deleted: i64,
    /// What was there before, in key order, if asked for.
    pub prev_kvs: KvList,
}

/// The answer of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnResponse {
    /// The new revision, or the current one if nothing changed.
    pub revision: i64,
    /// Which branch ran.
    pub succeeded: bool,
    /// One answer an operation, in order.
    pub responses: Vec<ResponseOp>,
}

/// The answer of one operation in a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum ResponseOp {
    Range(RangeResponse),
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
}

/// The answer of an applied command. `revision` is the store's revision after it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Response {
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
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
    /// The alarm touched, if it was there (deactivate) or is now (activate).
    Alarm {
        revision: i64,
        touched: Option<(u64, AlarmType)>,
    },
    /// Genesis, steps in the background, publications, checkpoints, changes of users and roles.
    Done {
        revision: i64,
    },
    /// A user has shown its password; the token speaks for it from now on.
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

/// Kind of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum EventType {
    Put,
    Delete,
}

/// One change of one key, as a watcher sees it. A delete's `kv` has only key and mod_revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Event<'a> {
    pub event_type: EventType,
    pub kv: KeyValue<'a>,
    /// The state before, when there was one and it is still known.
    pub prev_kv: Option<KeyValue<'a>>,
}

/// A range of keys that outlives its request: the key, and etcd's range end.
pub type KeyRange = (Vec<u8>, Vec<u8>);

/// Whether `key` lies in `[start, end)` by etcd's rules for `end`: empty is the single key, one
/// zero byte is open.
pub fn range_contains(start: &[u8], end: &[u8], key: &[u8]) -> bool {
    match end {
        [] => key == start,
        [0] => start <= key,
        _ => start <= key && key < end,
    }
}

#[cfg(test)]
mod tests {
    use super::range_contains;

    #[test]
    fn range_ends_follow_etcd() {
        assert!(range_contains(b"a", b"", b"a"));
        assert!(!range_contains(b"a", b"", b"ab"));
        assert!(range_contains(b"a", b"\0", b"zz"));
        assert!(range_contains(b"a", b"b", b"ab"));
        assert!(!range_contains(b"a", b"b", b"b"));
    }
}
