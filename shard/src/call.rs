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

mod admin;
mod auth;
mod cut;
mod defragment;
pub(crate) mod errors;
mod insight;
mod keyspace;
mod observed;
mod operator;
mod outcome;
mod properties;
mod range;
mod range_stream;
mod size;
mod standby;
mod waits;
mod watch;

use std::sync::Arc;

pub use admin::{AdminRead, AdminResponse, LeaseQuery};
use api::keyspace::{GroupKey, HostedId};
use api::{AlarmType, Charge, ClusterVersion};
pub use auth::{AuthCall, AuthResponse, Claim, Login};
use bytes::BytesMut;
pub use cut::{CutCall, CutOrder, CutOutcome};
pub use defragment::{Defragmenter, Obstacle, WalErasure};
pub use errors::{CLUSTER_VERSION_TOO_OLD, error_status};
pub use insight::{InsightCall, InsightResponse, TopQuery};
pub use keyspace::{KeyspaceCall, KeyspaceResponse};
use net::etcd::method::Held;
use net::etcd::proto::corestonepb::GroupSummary;
pub use observed::{ObservedCall, Sample};
pub(crate) use observed::{PERIOD_S_MAX, Recent};
pub(crate) use operator::OPERATOR_CALL_SIZE_BYTES_MAX;
pub use operator::{GroupAction, GroupCall, Ticket};
pub use outcome::{
    BackupPiece, CallResponse, DiskStall, HashKv, HealthReport, LeaseTimeToLive, Outcome, PinLoss,
    PutAck, Status, Unavailable,
};
pub(crate) use properties::{Consistency, Credentials, Need};
pub use range::OwnedRange;
pub use range_stream::{RangeChunk, RangeCursor};
pub use standby::{
    KeySummary, SOURCE_THREAD, StandbyCall, StandbyHealth, StandbyResponse, StandbyState,
};
pub(crate) use waits::WaitCause;
pub use waits::Waits;
pub use watch::{
    Positions, ProgressRequest, WatchBatch, WatchCreate, WatchDelivery, WatchNotice,
    WatchNoticeKind,
};

use crate::catalog::{Catalog, HostReport};
use crate::config::Config;
use crate::cross_core::CrossCore;
use crate::ids::{ConnectionId, CoreId};
use crate::metrics::refusals::Refusals;
use crate::turns::KeyspaceId;

/// A message between a session layer and a replica, or between two cores.
#[derive(Debug)]
pub enum Message {
    /// A request to the core that owns the keyspace.
    Call(Origin, Call),
    /// The same, with a charge for its memory until it gets there.
    ChargedCall(Box<(Origin, Call, Charge)>),
    /// The same, for a keyspace with authentication that has not accepted the connection's credentials.
    UnprovenCall(Box<(Origin, Call, Charge)>),
    /// Many calls of this connection wait on the sending core, so it must not be read.
    PauseInput(ConnectionId),
    /// Those calls have had their turn.
    ResumeInput(ConnectionId),
    /// Many calls of this keyspace wait on the sending core, so none of its connections must be read.
    PauseKeyspace(KeyspaceId),
    /// Those calls have had their turn.
    ResumeKeyspace(KeyspaceId),
    /// The response to a call.
    Response(CallResponse),
    /// The compact response to a put that returns only its revision.
    Put(PutAck),
    /// What a call that took long has waited for. Its response follows.
    Waits(Origin, Box<Waits>),
    /// For the audit log: a stamped write was not executed, and its response is about an earlier copy.
    Copy(Origin),
    /// Watch events for a session layer.
    Events(Box<WatchBatch>),
    /// A watch notification other than events, for a session layer.
    Watch(WatchNotice),
    /// The leader state has changed. The owner sends this to the other cores of its keyspace.
    Leader(LeaderState),
    /// The pools of memory for clients. The owner sends this once to the other cores of its
    /// keyspace.
    Budget(CrossCore),
    /// The default keyspace's members may have changed. Its owner sends this to the owners of the
    /// named keyspaces.
    MembersChanged {
        /// Whether this member was removed.
        is_removed: bool,
        /// The default keyspace's cluster version.
        cluster_version: ClusterVersion,
    },
    /// A named keyspace's core and member IDs, sent to the owner of the default keyspace.
    KeyspaceMembers(CoreId, Vec<u64>),
    /// The catalog or the cluster's members have changed. Core 0 sends this to all other cores.
    Catalog(Arc<Catalog>),
    /// The state of a core's hosted groups, sent to core 0 whenever it changes.
    HostReport(CoreId, Box<HostReport>),
    /// The state of one group, sent to core 0 for the member's summary whenever it changes.
    GroupState(Box<GroupSummary>),
    /// A group's ID and its counts of refused calls, sent once to core 0 for the metrics.
    Refusals(u64, Refusals),
    /// A group has counted this connection, and needs `Call::AbandonAll` when it is gone.
    Counted(Origin),
    /// The named keyspace on this core no longer needs this removed member. Sent to the owner of
    /// the default keyspace.
    LeftGroup(CoreId),
    /// A defragmentation needs a core's WAL erased, or that has ended.
    WalErasure(WalErasure),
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
    /// The random identity of the keyspace's history, or 0.
    pub identity: u64,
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
    /// Continue a streamed range.
    NextChunk(Box<RangeCursor>),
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
    /// Get this member's status.
    Status,
    /// Remove the compacted values from this member's files, and return all free space to the file system.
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
    Backup {
        /// For the first piece, the ID of the cut whose kept backup is wanted. Otherwise 0.
        cut: u64,
    },
    /// Take a cut of the keyspace's shards, or do a part of that.
    Cut(CutCall),
    /// List alarms, members or leases.
    Admin(AdminRead),
    /// Change the cluster's membership.
    MemberChange(MemberChange),
    /// Switch to the newest cluster version.
    ClusterUpgrade,
    /// Manage or describe the keyspaces.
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
    /// Request notices of how far the stream's watches are.
    WatchProgress(ProgressRequest),
    /// Flow control: the stream has consumed events and may be sent as many bytes again.
    WatchCredit {
        /// The number of bytes consumed.
        size_bytes: usize,
    },
    /// The stream has closed, so all its watches end.
    WatchStreamClosed,
    /// The client has left. A write that is in no log yet is refused, and the call still gets a response.
    Withdraw,
    /// Like `Withdraw`, but the caller no longer wants the response, which may still be sent.
    Abandon,
    /// The connection is gone, so all its calls are abandoned.
    AbandonAll,
}

impl Call {
    /// The call that releases what the replica holds for an RPC.
    pub(crate) fn releasing(held: Held) -> Option<Call> {
        match held {
            Held::Nothing => None,
            Held::Read => Some(Call::Abandon),
            Held::Write => Some(Call::Withdraw),
            Held::Watches => Some(Call::WatchStreamClosed),
        }
    }

    /// Lets a read of keys be served from what this member has applied.
    pub fn make_serializable(&mut self) {
        match self {
            Call::Claimed(_, call) => call.make_serializable(),
            Call::Range(range) => range.make_serializable(),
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
    /// Add a learner that the leader promotes once it has caught up.
    Join {
        /// The new member's peer URLs.
        peer_urls: Vec<String>,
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
    Promoted {
        id: u64,
    },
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
    /// The deletion of a key whose client no longer waits for a lock. No limit may refuse it,
    /// because the key would block other clients.
    Cleanup,
    /// A compaction whose response waits until the old versions are removed.
    PhysicalCompaction,
    /// A membership change. Its outcome is `MembersChanged`.
    Members(MemberChangeKind),
    /// A cluster version upgrade. Its outcome is `Upgraded`.
    ClusterUpgrade,
    /// The creation, update or drop of a keyspace. Its outcome is `Keyspace`.
    Keyspace,
    /// An update that sets or removes the mark of an open keyspace. Its outcome is `Keyspace`.
    Mark,
}

/// The `core` in the origin of a call forwarded by another member. The origin's `connection` is
/// then the peer connection, and its `stream` is that member's request number.
pub const REMOTE_CORE: CoreId = CoreId(u16::MAX);

/// Set in the `connection` of a call that a replica itself makes to another group. The low
/// bits are the replica's slot.
const REPLICA_BIT: u64 = 1 << 63;
/// Also set if the replica calls as the coordinator of a cut.
const CUT_BIT: u64 = 1 << 62;

impl Origin {
    /// The origin of a call that the replica with this configuration makes to another group.
    pub(crate) fn of_replica(config: &Config, stream: u64) -> Origin {
        let slot = HostedId::from_group(config.group).map_or(0, HostedId::slot);
        let connection = ConnectionId(REPLICA_BIT | u64::from(slot));
        Origin { core: config.core, group: GroupKey::OWN, connection, stream }
    }

    /// The same, for a call of a cut's coordinator.
    pub(crate) fn of_cut(config: &Config, stream: u64) -> Origin {
        let origin = Origin::of_replica(config, stream);
        Origin { connection: ConnectionId(origin.connection.0 | CUT_BIT), ..origin }
    }

    /// Whether this origin of a replica's call came from [`Origin::of_cut`].
    pub(crate) fn is_of_cut(self) -> bool {
        self.connection.0 & CUT_BIT != 0
    }

    /// Whether a client of this member made the call.
    pub(crate) fn is_client(self) -> bool {
        ![REMOTE_CORE, SOURCE_THREAD].contains(&self.core) && self.replica_slot().is_none()
    }

    /// If a replica made the call, its slot, which is 0 unless its group is hosted.
    #[inline]
    pub(crate) fn replica_slot(self) -> Option<u16> {
        (self.connection.0 & REPLICA_BIT != 0).then_some(self.connection.0 as u16)
    }
}
