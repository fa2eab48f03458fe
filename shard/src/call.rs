//! What cores of one member say to each other, and the front of a core to its own replica: calls
//! to the owner of a group, answers and watch events back. To the driver a message is opaque.
//!
//! Invariants: a call names where its answer goes; every call but the watch and stream notices gets
//! exactly one answer; progress travels behind the events it covers, in the same queue.

mod auth;

use std::sync::Arc;

use api::{
    AlarmType, Charge, ClusterVersion, Event, EventList, Member, MemoryBudget, ResponseSize,
};
pub use auth::{AuthCall, AuthResponse, Claim, Login};
use bytes::BytesMut;
use net::etcd::backup::CHECKSUM_SIZE_BYTES;

use crate::input::{ConnectionId, CoreId};

/// One message between a front and a replica.
#[derive(Debug)]
pub enum Message {
    /// To the owner of the group: do something.
    Call(Origin, Call),
    /// Back to the front: what came of it.
    Response(CallResponse),
    /// The same of a put that has nothing to tell but its revision.
    Put(PutAck),
    /// Back to the front: events of watches.
    Events(Box<WatchBatch>),
    /// Back to the front: something about a watch that is not an event.
    Watch(WatchNotice),
    /// To every other front: what is known of the leader has changed.
    Leader(LeaderState),
    /// To the same fronts, once: the budget that they share with the owner of their keyspace.
    Budget(MemoryBudget),
    /// From the owner of the default keyspace to those of the others: its members may be others now.
    MembersChanged {
        /// This one is none of them any more.
        is_removed: bool,
        /// The default keyspace's cluster version.
        cluster_version: ClusterVersion,
    },
    /// From the owner of the default keyspace to those of the others: authentication was turned on or off.
    DefaultAuth {
        /// It is on.
        is_enabled: bool,
    },
    /// Back to the owner of the default keyspace: the members of another one, by its core.
    KeyspaceMembers(CoreId, Vec<u64>),
    /// The same way: this member is no longer needed by that group either.
    LeftGroup(CoreId),
    /// The same way, the last word of a core without a keyspace: it asks for nothing more.
    Stopped,
}

impl Message {
    /// An answer on its way to the front.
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

/// A message is copied a few times on its way; a larger one would take a call for each.
const MESSAGE_SIZE_BYTES_MAX: usize = 128;
const _: () = assert!(size_of::<Message>() <= MESSAGE_SIZE_BYTES_MAX);

/// What the owner of the keyspace knows of the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaderState {
    /// Whether one is known.
    pub has_leader: bool,
    /// Raft term.
    pub raft_term: u64,
    /// Store revision at the time.
    pub revision: i64,
    /// The keyspace's cluster version.
    pub cluster_version: ClusterVersion,
    /// This member is a learner: it answers little.
    pub is_learner: bool,
}

/// Where an answer goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    /// The core that holds the connection.
    pub core: CoreId,
    /// The connection.
    pub connection: ConnectionId,
    /// HTTP/2 stream, or request id of the binary protocol.
    pub stream: u64,
}

/// What a front asks of a replica.
#[derive(Debug)]
pub enum Call {
    /// Replicate this encoded command; its proposal id is stamped by the replica.
    Propose {
        /// Bytes of `engine::command`, with an empty proposal id.
        command: BytesMut,
        /// What the proposal is, for quota and waiting rules.
        class: ProposalClass,
    },
    /// A range read.
    Range(OwnedRange),
    /// A transaction without writes: an encoded `Txn` command, read only.
    ReadTxn {
        /// Bytes of `engine::command`.
        command: Vec<u8>,
        /// All its ranges are serializable.
        serializable: bool,
    },
    /// A keep-alive of a lease.
    LeaseKeepAlive {
        /// The lease.
        id: i64,
    },
    /// Remaining time of a lease.
    LeaseTimeToLive {
        /// The lease.
        id: i64,
        /// List its keys.
        keys: bool,
    },
    /// All leases.
    LeaseLeases,
    /// Status of this member.
    Status,
    /// Give free space back. Freed pages are reused and free runs given back as it goes, so that nothing is to
    /// be done.
    Defragment,
    /// About older versions of the whole cluster: what it comes to, for who may ask.
    Downgrade(Result<(), Unavailable>),
    /// Something about users and roles, other than changes without a password.
    Auth(AuthCall),
    /// A call of somebody who says who it is.
    Claimed(Claim, Box<Call>),
    /// Hash of the whole state.
    Hash,
    /// Hash of the key-value history up to a revision; 0 is the newest.
    HashKv {
        /// Main revision.
        revision: i64,
    },
    /// The next piece of a backup, or the first one.
    Backup,
    /// Alarms that are up.
    AlarmList {
        /// Only these; `None` is all.
        alarm: Option<AlarmType>,
    },
    /// The member list.
    MemberList {
        /// A local, possibly stale one will do.
        serializable: bool,
    },
    /// Change who belongs to the cluster.
    MemberChange(MemberChange),
    /// Switch to the newest cluster version.
    ClusterUpgrade,
    /// Hand leadership over; for the leader.
    MoveLeader {
        /// To this member.
        target: u64,
    },
    /// How is this member: alarms, leader, and whether a read works.
    Health {
        /// A local read is enough, no leader needed.
        serializable: bool,
        /// No read is tried without a leader that is needed, nor with one of these alarms up: it is told at
        /// once. `None`: a read is tried whatever there is.
        skip_read_on: Option<Vec<AlarmType>>,
    },
    /// Watch a range. Answered by `WatchNotice::Created` or `Refused`.
    WatchCreate(WatchCreate),
    /// End a watch. Answered by `WatchNotice::Canceled` if it was there.
    WatchCancel {
        /// Id within the stream.
        watch_id: i64,
    },
    /// A progress notice for the whole stream, if all its watches are synced.
    WatchProgress {
        /// If they are not, tell it later; else the stream has to ask again.
        waits: bool,
    },
    /// The stream took this many bytes: it may be sent as many again.
    WatchCredit {
        /// Bytes.
        size_bytes: usize,
    },
    /// The stream is gone with all its watches.
    WatchStreamClosed,
    /// The caller is gone: an answer is no longer wanted (a hint: one may still come).
    Abandon,
    /// The same of all calls of its connection.
    AbandonAll,
}

/// What the caller of a [`Call`] waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// A write of the log, which others may share.
    Write,
    /// Something that could be told at once.
    Response,
    /// Nothing.
    Nothing,
}

impl Call {
    /// The call, and who says that it makes it.
    pub fn split_claim(self) -> (Claim, Call) {
        match self {
            Call::Claimed(claim, call) => (claim, *call),
            call => (Claim::Anonymous, call),
        }
    }

    /// What its caller waits for.
    #[inline]
    pub(crate) fn need(&self) -> Need {
        match self {
            Call::Propose { .. } => Need::Write,
            Call::Claimed(_, call) => call.need(),
            Call::WatchCredit { .. }
            | Call::WatchStreamClosed
            | Call::Abandon
            | Call::AbandonAll => Need::Nothing,
            _ => Need::Response,
        }
    }

    /// Whether it gets one answer of its own; what concerns watches is told by notices.
    pub fn has_response(&self) -> bool {
        if let Call::Claimed(_, call) = self {
            return call.has_response();
        }
        !matches!(
            self,
            Call::WatchCreate(_)
                | Call::WatchCancel { .. }
                | Call::WatchProgress { .. }
                | Call::WatchCredit { .. }
                | Call::WatchStreamClosed
                | Call::Abandon
                | Call::AbandonAll
        )
    }
}

/// A change of the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// One more.
    Add {
        /// Where it is reached by the others.
        peer_urls: Vec<String>,
        /// It does not vote.
        is_learner: bool,
    },
    /// One less.
    Remove {
        /// Which one.
        id: u64,
    },
    /// One is reached elsewhere.
    Update {
        /// Which one.
        id: u64,
        /// Where.
        peer_urls: Vec<String>,
    },
    /// A learner becomes a voter.
    Promote {
        /// Which one.
        id: u64,
    },
}

/// Which change of the members it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum MemberChangeKind {
    /// The id was given here.
    Added {
        id: u64,
    },
    Removed,
    Updated,
    Promoted,
}

/// What a proposal is, as far as admission cares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalClass {
    /// Grows the store by about this much: refused above the quota.
    Write {
        /// Cost as etcd counts it.
        cost_bytes: u64,
    },
    /// Never refused for space.
    Other,
    /// A compaction whose answer waits until old versions are removed.
    PhysicalCompaction,
    /// A change of the members, answered by `MembersChanged`.
    Members(MemberChangeKind),
    /// A switch of the cluster version, answered by `Upgraded`.
    ClusterUpgrade,
}

impl Call {
    /// Whether a learner does it.
    pub fn is_served_by_learners(&self) -> bool {
        match self {
            Call::Claimed(_, call) => call.is_served_by_learners(),
            Call::Range(range) => range.is_serializable(),
            Call::Auth(AuthCall::Login { .. })
            | Call::Status
            | Call::Backup
            | Call::Health { .. }
            | Call::WatchCancel { .. }
            | Call::WatchProgress { .. }
            | Call::WatchCredit { .. }
            | Call::WatchStreamClosed
            | Call::Abandon
            | Call::AbandonAll => true,
            _ => false,
        }
    }
}

/// A range request that owns its keys.
#[derive(Clone, Debug, Default)]
pub struct OwnedRange {
    /// Key, then range end, in one buffer.
    keys: Vec<u8>,
    key_size_bytes: usize,
    options: RangeOptions,
}

/// The fields of [`api::RangeRequest`] without its keys, which would be two empty slices here.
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

    /// The request again.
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

    /// Whether a local, possibly stale answer is wanted.
    pub fn is_serializable(&self) -> bool {
        self.options.serializable
    }
}

/// A watch to create.
#[derive(Clone, Debug, Default)]
pub struct WatchCreate {
    /// First key; never empty.
    pub key: Vec<u8>,
    /// etcd's range end.
    pub range_end: Vec<u8>,
    /// 0 is from the next revision on.
    pub start_revision: i64,
    /// 0 lets the owner of the stream choose.
    pub watch_id: i64,
    /// Periodic notices when idle.
    pub progress_notify: bool,
    /// Drop put events.
    pub no_put: bool,
    /// Drop delete events.
    pub no_delete: bool,
    /// Fill in the state before.
    pub prev_kv: bool,
    /// Split big responses.
    pub fragment: bool,
    /// Its stream can send events that were encoded once for many watches.
    pub shares_events: bool,
}

/// Where the answers to other members' questions go: the connection is theirs, the stream their
/// number of the question.
pub const REMOTE_CORE: CoreId = CoreId(u16::MAX);

/// Where the answers to a replica's own questions to another keyspace go: to no connection.
pub const REPLICA_ITSELF: ConnectionId = ConnectionId(u64::MAX);

/// What came of a call.
#[derive(Debug)]
pub struct CallResponse {
    /// Where it goes.
    pub origin: Origin,
    /// Raft term of the answering member.
    pub raft_term: u64,
    /// What.
    pub outcome: Outcome,
    /// For the memory of `outcome`.
    pub charge: Charge,
}

/// The answer to a put that did not ask for what was there before. Nearly all answers are these: they are
/// small, and nothing of them has to be let go of.
#[derive(Clone, Copy, Debug)]
pub struct PutAck {
    /// Where it goes.
    pub origin: Origin,
    /// Raft term of the answering member.
    pub raft_term: u64,
    /// Of the put.
    pub revision: i64,
}

impl From<PutAck> for CallResponse {
    /// For who makes no difference between answers.
    fn from(answer: PutAck) -> CallResponse {
        let PutAck { origin, raft_term, revision } = answer;
        let put = api::PutResponse { revision, ..api::PutResponse::default() };
        let outcome = Outcome::Applied(api::Response::Put(put));
        CallResponse { origin, raft_term, outcome, charge: Charge::default() }
    }
}

/// The kinds of answers.
#[derive(Debug)]
pub enum Outcome {
    /// A command was applied.
    Applied(api::Response),
    /// A range was read, or refused.
    Range(Result<api::RangeResponse, api::Reject>),
    /// A read-only transaction was read, or refused.
    ReadTxn(Result<api::TxnResponse, api::Reject>),
    /// A keep-alive: the new TTL, 0 for an unknown lease.
    LeaseKeepAlive {
        /// Store revision before the renewal.
        revision: i64,
        /// The lease.
        id: i64,
        /// Seconds.
        ttl_s: i64,
    },
    /// Remaining time of a lease.
    LeaseTimeToLive(LeaseTimeToLive),
    /// All leases.
    LeaseLeases {
        /// Store revision.
        revision: i64,
        /// Ids.
        ids: Vec<i64>,
    },
    /// Status.
    Status(Box<Status>),
    /// Something about users and roles.
    Auth(AuthResponse),
    /// Who calls may not have this.
    Refused(api::Reject),
    /// Hash of everything.
    Hash {
        /// Store revision.
        revision: i64,
        /// The hash.
        hash: u32,
    },
    /// Hash of the history.
    HashKv(Result<HashKv, api::Reject>),
    /// A piece of a backup.
    Backup(Result<BackupPiece, api::Reject>),
    /// Alarms that are up.
    AlarmList {
        /// Store revision.
        revision: i64,
        /// Member and alarm.
        alarms: Vec<(u64, AlarmType)>,
    },
    /// Members.
    MemberList(Vec<Member>),
    /// The members after a change.
    MembersChanged {
        /// What changed.
        kind: MemberChangeKind,
        /// All of them.
        members: Vec<Member>,
    },
    /// It was done, and there is no more to tell.
    Done,
    /// The cluster has this version now.
    Upgraded(ClusterVersion),
    /// No downgrade is under way.
    NoDowngrade,
    /// How the member is.
    Health(HealthReport),
    /// Not done, and the store knows no more: etcd's errors for that.
    Failed(Unavailable),
}

impl Outcome {
    /// The memory of the parts that grow with the stored data.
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
            _ => ResponseSize::default(),
        }
    }
}

/// What a lease takes in a list of all.
const LISTED_LEASE_SIZE_BYTES: usize = 12;
/// What a key takes in the list of a lease besides its bytes: its `Vec` and its allocation.
const LISTED_KEY_OVERHEAD_BYTES: usize = 48;

impl LeaseTimeToLive {
    /// What one key adds to the response.
    pub fn key_size(key: &[u8]) -> ResponseSize {
        ResponseSize { bytes: key.len() + LISTED_KEY_OVERHEAD_BYTES, items: 1 }
    }
}

impl Unavailable {
    /// The error for a write that was applied and whose response has no room.
    pub fn for_lost_response(response: &api::Response) -> Unavailable {
        match response {
            api::Response::Txn(_) => Unavailable::ResponseLost,
            _ => Unavailable::PrevKvLost,
        }
    }
}

/// Why a call was not done, or nobody knows whether it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unavailable {
    /// More in flight than the bounds allow; nothing was done.
    TooManyRequests,
    /// Not done in time; a write may still happen.
    TimedOut,
    /// No leader is known.
    NoLeader,
    /// The leader changed while a read waited.
    LeaderChanged,
    /// The member is stopping.
    Stopped,
    /// The quota is used up.
    NoSpace,
    /// A page that the answer needs is broken.
    Corrupt,
    /// The answer is larger than what a core may hold for answers.
    ResponseTooLarge,
    /// It is done, and there is no room for what it has read.
    ResponseLost,
    /// A put or deletion is done, and there is no room for the key-values that it replaced.
    PrevKvLost,
    /// The leader that had it is not the leader any more, and the next one did not find it.
    LeaderFailed,
    /// Only the leader does this.
    NotLeader,
    /// The member that was to lead cannot.
    BadTransferee,
    /// The leadership was not handed over in time.
    TransferTimedOut,
    /// The change of members would leave too few that ever started.
    NotEnoughStarted,
    /// The change of members would leave too few that can be reached.
    Unhealthy,
    /// No more learners are allowed.
    TooManyLearners,
    /// A member is reached there already.
    PeerUrlExists,
    /// More members than a group may have.
    TooManyMembers,
    /// No member has the id.
    MemberNotFound,
    /// A learner to be promoted has not caught up.
    LearnerNotReady,
    /// A learner does not do this.
    Learner,
    /// Members are changed through the default keyspace; the others follow.
    NotDefaultKeyspace,
    /// The password is longer than its hash can tell apart.
    PasswordTooLong,
    /// This member can read signed tokens, but make none.
    TokensReadOnly,
    /// What the cluster was to be downgraded to is no version.
    BadDowngradeVersion,
    /// It is none that could read the data.
    BadDowngradeTarget,
    /// The request needs a cluster version that the cluster has not switched to.
    ClusterVersionTooOld,
    /// The cluster version cannot be raised while this member is not connected.
    UpgradeMemberUnreachable {
        /// Its id.
        member_id: u64,
    },
    /// Nor while this member runs an older release.
    UpgradeMemberTooOld {
        /// Its id.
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

/// Figures of this member, as etcd's Status.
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

/// Hash of the history.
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
    /// Bytes of the file.
    pub bytes: Vec<u8>,
    /// How many follow.
    pub remaining_bytes: u64,
    /// With the last piece: the sum over the file.
    pub checksum: Option<[u8; CHECKSUM_SIZE_BYTES]>,
}

/// How a member is, for /health, /livez and /readyz.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthReport {
    /// Alarms that are up, in the order of etcd's numbers.
    pub alarms: Vec<AlarmType>,
    /// Whether a leader is known.
    pub has_leader: bool,
    /// The member is a learner.
    pub is_learner: bool,
    /// Why the read that was asked for failed.
    pub read_failure: Option<Unavailable>,
}

/// Events for watches of one core: they cross once, with the list of who gets which.
#[derive(Debug, Default)]
pub struct WatchBatch {
    /// Raft term, for headers.
    pub raft_term: u64,
    /// Revision for headers: the store's when these events were read.
    pub header_revision: i64,
    /// The events, shared with the batches of other cores.
    pub events: Arc<EventList>,
    /// For the events, and for the copies that the deliveries will make of them.
    pub charge: Charge,
    /// Slots of events. Neighbouring deliveries of the same events share theirs.
    pub slots: Vec<u32>,
    /// Who gets what.
    pub deliveries: Vec<WatchDelivery>,
}

/// One watch's share of a batch.
#[derive(Clone, Copy, Debug)]
pub struct WatchDelivery {
    /// Where the stream is.
    pub origin: Origin,
    /// Id within the stream.
    pub watch_id: i64,
    /// First of its entries in `slots`.
    pub slots_start: u32,
    /// How many.
    pub slots_count: u32,
    /// What it takes of the stream's credit, to be given back by `WatchCredit`.
    pub size_bytes: usize,
    /// Fill in previous states.
    pub prev_kv: bool,
    /// Split if big.
    pub fragment: bool,
    /// The stream must send the shared encoding of the events: no copy of its own is charged.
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

/// What a watch stream is told besides events.
#[derive(Debug)]
pub struct WatchNotice {
    /// The stream.
    pub origin: Origin,
    /// Id within the stream; -1 for the whole stream or a refused watch.
    pub watch_id: i64,
    /// Raft term, for the header.
    pub raft_term: u64,
    /// Revision for the header.
    pub revision: i64,
    /// What.
    pub kind: WatchNoticeKind,
}

/// The kinds of notices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchNoticeKind {
    /// The watch is there; nothing of it came before.
    Created,
    /// Not created: the id is taken.
    RefusedDuplicateId,
    /// Not created: the start revision is negative.
    RefusedNegativeStart,
    /// Not created: the range holds no key.
    RefusedEmptyRange,
    /// Ended by the client.
    Canceled,
    /// As above, after compaction had ended it.
    CanceledCompacted,
    /// Ended because its next revision was compacted.
    Compacted {
        /// Smallest revision still watchable.
        compact_revision: i64,
        /// That revision is not compacted, but its events exceed the memory for them.
        is_too_large: bool,
    },
    /// Everything up to the header's revision was delivered.
    Progress,
    /// No more watches fit on this member or stream.
    RefusedTooMany,
    /// Not created: the member was removed, and hears of no more changes.
    RefusedStopped,
    /// Not created: who asked may not read this.
    RefusedAuth(api::Reject),
}
