//! The responses that a replica sends to calls, and the reasons for which a call fails.

use api::wire::HistoryPoint;
use api::{AlarmType, Charge, ClusterVersion, Member, ResponseSize};
use bytes::Bytes;
use engine::history_ids::HistoryIds;
use net::etcd::backup::CHECKSUM_SIZE_BYTES;

use super::{
    AdminResponse, AuthResponse, InsightResponse, KeyspaceResponse, MemberChangeKind, Origin,
    RangeChunk, StandbyResponse,
};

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
    /// A part of a streamed range, other than its last.
    RangeChunk(Box<RangeChunk>),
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
    LeaseTimeToLive(Box<LeaseTimeToLive>),
    /// This member's status.
    Status(Box<Status>),
    /// The result of an [`AuthCall`](super::AuthCall).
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
    Backup(Result<Box<BackupPiece>, PinLoss>),
    /// The result of an [`AdminRead`](super::AdminRead).
    Admin(AdminResponse),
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
    /// The result of a [`KeyspaceCall`](super::KeyspaceCall).
    Keyspace(KeyspaceResponse),
    /// The response to a call about a standby.
    Standby(Box<StandbyResponse>),
    /// The result of an [`InsightCall`](super::InsightCall).
    Insight(Box<InsightResponse>),
    /// The result of a [`CutCall`](super::CutCall).
    Cut(Box<super::CutOutcome>),
    /// No downgrade is in progress.
    NoDowngrade,
    /// The result of a health check.
    Health(Box<HealthReport>),
    /// The call failed for a reason other than the store's contents.
    Failed(Unavailable),
}

impl Outcome {
    /// The memory used by the parts that grow with the stored data.
    pub fn size(&self) -> ResponseSize {
        match self {
            Outcome::Range(Ok(range)) => range.kvs.size(),
            Outcome::RangeChunk(chunk) => chunk.kvs.size(),
            Outcome::ReadTxn(Ok(txn)) => txn.size(),
            Outcome::Applied(response) => response.size(),
            Outcome::LeaseTimeToLive(lease) => lease.keys.size(),
            Outcome::Admin(response) => response.size(),
            Outcome::Range(Err(_))
            | Outcome::ReadTxn(Err(_))
            | Outcome::LeaseKeepAlive { .. }
            | Outcome::Status(_)
            | Outcome::Auth(_)
            | Outcome::Refused(_)
            | Outcome::Hash { .. }
            | Outcome::HashKv(_)
            | Outcome::Backup(_)
            | Outcome::MembersChanged { .. }
            | Outcome::Done
            | Outcome::Upgraded(_)
            | Outcome::Keyspace(_)
            | Outcome::Standby(_)
            | Outcome::Insight(_)
            | Outcome::Cut(_)
            | Outcome::NoDowngrade
            | Outcome::Health(_)
            | Outcome::Failed(_) => ResponseSize::default(),
        }
    }
}

impl Unavailable {
    /// The refusal of a call that the member has no memory to hold.
    pub(crate) fn for_lack_of_memory(call: &super::Call) -> Unavailable {
        match call.properties().read {
            Some(_) => Unavailable::Busy,
            None => Unavailable::TooManyRequests,
        }
    }

    /// Whether a change that failed for this reason may have been made, or may still be.
    pub(crate) fn may_have_effect(self) -> bool {
        use Unavailable::{Corrupt, PrevKvLost, ResponseLost, Stopped, TimedOut, TransferTimedOut};
        matches!(self, TimedOut | Stopped | Corrupt | ResponseLost | PrevKvLost | TransferTimedOut)
    }

    /// The error for a write that was applied but whose response does not fit in the memory budget.
    pub fn for_lost_response(response: &api::Response) -> Unavailable {
        match response {
            api::Response::Txn(_) | api::Response::Extended(_) => Unavailable::ResponseLost,
            _ => Unavailable::PrevKvLost,
        }
    }
}

/// Why a call failed, or why its result is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unavailable {
    /// A write cannot be held, or a call is beyond a bound. It had no effect.
    TooManyRequests,
    /// The call is beyond a limit that the operator has set, such as the quota. It had no effect.
    Limited,
    /// A read or a login cannot be held, or has waited too long for memory.
    Busy,
    /// The call timed out. A write may still be applied.
    TimedOut,
    /// No leader is known.
    NoLeader,
    /// This member is behind its leader. The call had no effect.
    Behind,
    /// The client left before the call was sent or appended. It had no effect.
    Canceled,
    /// The leader changed while a read waited.
    LeaderChanged,
    /// The member is stopping.
    Stopped,
    /// The storage quota is exhausted.
    NoSpace,
    /// An append is refused, because the store is near its quota.
    BacklogNearQuota {
        /// Whether the store compacts automatically, so that finishing jobs is enough to free space.
        compacts: bool,
    },
    /// An append is refused, because the keyspace or the user is near its limit on keys.
    BacklogNearKeyLimit,
    /// A consumer's write is refused, because there are over twice as many keys as that limit allows.
    FarBeyondKeyLimit,
    /// This member's machine cannot hold a new keyspace.
    Shortage(crate::resource_plan::Shortage),
    /// A lone member cannot take the space reserve that a member with peers needs.
    NoReserveForPeers {
        /// The disk space that it lacks.
        lacking_bytes: u64,
    },
    /// A defragmentation cannot remove the compacted values now.
    NotDefragmented(super::Obstacle),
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
    /// The target of a leadership transfer does not work, or does not reach another voter.
    TransfereeCutOff,
    /// The leadership transfer timed out.
    TransferTimedOut,
    /// The membership change would leave too few started members for a quorum.
    NotEnoughStarted,
    /// The membership change would leave too few reachable members for a quorum.
    Unhealthy,
    /// The cluster has the maximum number of learners.
    TooManyLearners,
    /// The cluster has yet to promote the member that was added last.
    OtherMemberJoins {
        /// That member.
        member_id: u64,
    },
    /// Another member already has one of these peer URLs.
    PeerUrlExists,
    /// The cluster has the maximum number of members.
    TooManyMembers,
    /// No member advertises a URL that chooses the keyspace as the client's connection does.
    NoKeyspaceUrl,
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
    /// The default keyspace and the fixed ones take their settings from the members' flags.
    SettingsFromFlags,
    /// This member's files were deleted or replaced, and it has no peer. The call had no effect.
    FilesLost,
    /// This member could not open the keyspace's files.
    KeyspaceFailed,
    /// The call needs the source of a standby, and this member has not been given its address.
    NoSource,
    /// The password is too long for bcrypt.
    PasswordTooLong,
    /// The operating system gave no random bytes for a salt or a token. The call had no effect.
    NoRandomness,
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
    pub keys: api::LeaseKeys,
}

impl LeaseTimeToLive {
    /// The response without its keys, for etcd's protocol.
    pub(crate) fn times(&self) -> net::etcd::encode::LeaseTimeToLive {
        let LeaseTimeToLive { id, ttl_s, granted_ttl_s, .. } = *self;
        net::etcd::encode::LeaseTimeToLive { id, ttl_s, granted_ttl_s }
    }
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
    /// Why the member is unfit for clients until its operator acts.
    pub unfitness: Option<&'static str>,
    /// `None` while the store is not open.
    pub history: Option<HistoryIds>,
    /// In a store that is or was a standby: the last revision that it copied.
    pub copied: Option<HistoryPoint>,
}

impl Status {
    /// A missing leader and the alarms, in etcd's words, and why the member is unfit.
    pub(crate) fn errors(&self) -> Vec<String> {
        let no_leader = (self.leader == 0).then(|| api::status::NO_LEADER.message.to_string());
        let alarms = self.alarms.iter().map(|(member_id, alarm)| {
            let name = match alarm {
                AlarmType::NoSpace => "NOSPACE",
                AlarmType::Corrupt => "CORRUPT",
            };
            format!("memberID:{member_id} alarm:{name}")
        });
        no_leader.into_iter().chain(alarms).chain(self.unfitness.map(str::to_owned)).collect()
    }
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
    pub bytes: Bytes,
    /// The number of bytes that follow this piece.
    pub remaining_bytes: u64,
    /// The checksum of the entire file. Only the last piece has it.
    pub checksum: Option<[u8; CHECKSUM_SIZE_BYTES]>,
    /// No quorum confirmed that the member's store was current.
    pub may_be_behind: bool,
    /// The ID of the cut at which the backup was taken, or 0.
    pub cut: u64,
}

/// Why compaction removed the revision that a backup was reading, in spite of its pin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PinLoss {
    /// The client stopped reading.
    Stalled,
    /// The backup took too long.
    TooOld,
    /// The store grew too much.
    StoreGrew,
    /// A member was short of space.
    NoSpace,
    /// The leader did not receive the pin in time.
    UnknownToLeader,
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
    /// Why this member is unfit for clients until its operator acts.
    pub unfitness: Option<&'static str>,
    /// Present in a standby.
    pub standby: Option<super::StandbyHealth>,
    /// The number of other groups that are in their first catch-up, if the member has other groups.
    pub first_catch_ups: Option<usize>,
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
