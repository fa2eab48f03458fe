//! The messages that members exchange after the handshake: Raft messages, forwarded proposals,
//! requests to the leader, and the messages that transfer snapshots or fetch replacements for
//! corrupt data.
//!
//! Invariants:
//! - Forwarded proposals are numbered consecutively per connection, whichever Raft group they
//!   belong to.
//! - For requests other than proposals, the requester chooses a sequence number and the response
//!   repeats it.
//! - The byte strings in a received message share the buffer of the frame that carried the message.
//!
//! Source: docs/format/peer.md.

use bytes::Bytes;
use engine::page::map::{Checksum, PageNumber};
use raft::{Body, CommitNoticeMode, Configuration, Entry, EntryId, Index, ReplicaId, Term};

use super::watermark::Watermark;

/// A message from one replica of a Raft group to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerMessage {
    /// A Raft message. `from` and `to` must be the two ends of the connection.
    Raft(raft::Message),
    /// Asks the leader to append a command to the log, at most once. The receiver never forwards
    /// it.
    Propose {
        /// The proposal's number on this connection, counted from 1 without gaps.
        sequence: u64,
        /// The only term in which the command may be appended.
        term: Term,
        /// The entry's data.
        command: Bytes,
    },
    /// A forwarded proposal was not appended, and that copy of it never will be.
    NotAppended {
        /// The sequence number of the proposal.
        sequence: u64,
        /// Why it was not appended.
        reason: NotAppended,
    },
    /// A follower sets how soon it wants commit notices. Until it does, the leader sends them
    /// immediately.
    CommitNoticeMode {
        /// The requested mode.
        mode: CommitNoticeMode,
    },
    /// A request that only the leader can serve.
    LeaderRequest {
        /// A number chosen by the requester.
        sequence: u64,
        /// The operation requested.
        request: LeaderRequest,
    },
    /// The response to a [`PeerMessage::LeaderRequest`].
    LeaderResponse {
        /// The sequence number of the request.
        sequence: u64,
        /// The result.
        response: LeaderResponse,
    },
    /// A lease renewal whose caller the leader authorizes. It gets a [`PeerMessage::LeaderResponse`].
    Renewal(super::Renewal),
    /// A request to hold the writes for a cut, or its response.
    Hold(super::HoldMessage),
    /// The sender is alive. It concerns the connection, and no group.
    Reach {
        /// The members from which the sender receives, at most
        /// [`limits::REACH_MEMBERS_MAX`](super::limits::REACH_MEMBERS_MAX).
        members: Vec<u64>,
    },
    /// How far the leader has applied the log.
    Applied {
        /// The last applied entry.
        index: Index,
    },
    /// Requests the meta page of the receiver's newest checkpoint, to start a snapshot.
    MetaRequest,
    /// The newest durable checkpoint of the sender.
    Meta {
        /// The last entry it contains.
        last: EntryId,
        /// The configuration after that entry.
        configuration: Configuration,
        /// Its meta page, which names the roots of its trees.
        meta: Bytes,
    },
    /// Requests pages, for a snapshot or a repair.
    PageRequest {
        /// A number chosen by the requester.
        sequence: u64,
        /// At most [`limits::PAGE_RUNS_MAX`](super::limits::PAGE_RUNS_MAX) runs.
        pages: Vec<PageRunRequest>,
    },
    /// The response to a page request, with one run per requested run in the same order.
    Pages {
        /// The sequence number of the request.
        sequence: u64,
        /// The runs.
        pages: Vec<PageRun>,
    },
    /// Requests log entries to replace corrupt ones.
    EntriesRequest {
        /// A number chosen by the requester.
        sequence: u64,
        /// First index.
        first: Index,
        /// Last index.
        last: Index,
    },
    /// The sender's durable progress. The receiver repeats it in its next hello.
    Watermark(Watermark),
    /// The sender may have lost votes or entries and requests a recovery report.
    RecoveryRequest,
    /// The response to a [`PeerMessage::RecoveryRequest`].
    RecoveryReport(Box<raft::RecoveryReport>),
    /// What the sender needs of the removal of compacted versions.
    Pin(super::PinNotice),
    /// How large the store may become on the sender. It is sent from cluster version 15 on.
    Limit(super::StoreLimit),
    /// Asks the receiver to prove that it is current in all its groups, and to send their states.
    SummaryRequest {
        /// A number chosen by the requester.
        sequence: u64,
    },
    /// The response to a [`PeerMessage::SummaryRequest`].
    Summary {
        /// The sequence number of the request.
        sequence: u64,
        /// A `corestonepb.MemberSummary` in protobuf's encoding.
        summary: Bytes,
    },
    /// A message of a connection that hosted groups share.
    Hosted(super::HostedMessage),
    /// Announces the sender's durable checkpoint. Index 0 means that it has none.
    Checkpoint {
        /// The last entry it contains.
        last: EntryId,
        /// The checksum of its meta page, which transitively covers all other pages.
        checksum: Checksum,
    },
    /// The response to a request for entries: as many as the sender has and one message holds,
    /// starting at the first requested index. Empty if the sender lacks that entry.
    Entries {
        /// The sequence number of the request.
        sequence: u64,
        /// In log order.
        entries: Vec<Entry>,
    },
}

/// Why a proposal was not appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotAppended {
    /// The receiver is not the leader.
    NotLeader {
        /// The leader, if the receiver knows it.
        leader: Option<ReplicaId>,
    },
    /// A leadership transfer is in progress. The sender should hold the proposal for the next
    /// leader.
    TransferRunning,
    /// The leader's queue is full.
    Full,
    /// The leader is shutting down.
    Stopping,
    /// A learner to be promoted has not caught up.
    LearnerNotReady,
    /// The requested membership change is invalid, and retrying will not help.
    ChangeRefused,
}

/// An operation that a follower forwards to the leader without proposing an entry itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderRequest {
    /// Renew a lease.
    LeaseKeepAlive {
        /// The lease's ID.
        id: i64,
    },
    /// Get the remaining time of a lease.
    LeaseTimeToLive {
        /// The lease's ID.
        id: i64,
        /// Whether to list the attached keys.
        keys: KeysWanted,
    },
    /// Transfer leadership.
    MoveLeader {
        /// The new leader.
        target: ReplicaId,
    },
}

/// Whether a TTL response should list the keys attached to the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeysWanted {
    /// List the keys.
    Yes,
    /// Return only the remaining and granted time.
    No,
}

/// The leader's response to a [`LeaderRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderResponse {
    /// The lease was renewed.
    KeepAlive {
        /// The new TTL in seconds. As in etcd, 0 if the lease does not exist.
        ttl_s: i64,
    },
    /// The remaining time of a lease.
    TimeToLive {
        /// Seconds left. As in etcd, -1 if the lease does not exist.
        ttl_s: i64,
        /// Seconds granted.
        granted_ttl_s: i64,
        /// The attached keys in order, if they were requested.
        keys: Vec<Bytes>,
    },
    /// Leadership was transferred.
    Moved,
    /// The request failed.
    Failed {
        /// Why it failed.
        reason: LeaderRequestError,
    },
}

/// Why a [`LeaderRequest`] failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderRequestError {
    /// The cluster has no leader.
    NoLeader,
    /// The leader changed while the request was in progress.
    LeaderChanged,
    /// The request timed out.
    TimedOut,
    /// Too many requests are waiting, or the response is too large.
    TooMany,
    /// The leader is shutting down.
    Stopped,
    /// The receiver is not the leader.
    NotLeader,
}

/// A request for a run of consecutive pages that one parent page refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageRunRequest {
    /// Its first page.
    pub first: PageNumber,
    /// Pages in it, at least 1.
    pub count: u32,
    /// The checksum that the parent page records for the run.
    pub checksum: Checksum,
}

/// A run of consecutive pages in a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageRun {
    /// Its first page.
    pub first: PageNumber,
    /// The pages' contents; `None` if the sender no longer has the requested version of them.
    pub bytes: Option<Bytes>,
}

/// The send queue of a message. Control messages are sent before bulk messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Small messages on which elections depend, such as votes, heartbeats and responses.
    Control,
    /// Messages that are large or must stay in order with appends.
    Bulk,
}

impl PeerMessage {
    /// Returns the message's lane. Even an empty append uses the bulk lane: if it overtook another
    /// append, the follower would see a gap in the log.
    pub fn lane(&self) -> Lane {
        match self {
            PeerMessage::Raft(message) => raft_lane(message),
            // A survey has a deadline, and a small summary holds up no heartbeat.
            PeerMessage::Summary { summary, .. } if summary.len() <= 16 << 10 => Lane::Control,
            PeerMessage::NotAppended { .. }
            | PeerMessage::CommitNoticeMode { .. }
            | PeerMessage::LeaderRequest { .. }
            | PeerMessage::MetaRequest
            | PeerMessage::PageRequest { .. }
            | PeerMessage::EntriesRequest { .. }
            | PeerMessage::Watermark(_)
            | PeerMessage::Renewal(_)
            | PeerMessage::Hold(_)
            | PeerMessage::Reach { .. }
            | PeerMessage::Applied { .. }
            | PeerMessage::Pin(_)
            | PeerMessage::Limit(_)
            | PeerMessage::SummaryRequest { .. }
            | PeerMessage::RecoveryRequest
            | PeerMessage::Hosted(_)
            | PeerMessage::RecoveryReport(_)
            | PeerMessage::Checkpoint { .. } => Lane::Control,
            PeerMessage::LeaderResponse { response, .. } => match response {
                LeaderResponse::TimeToLive { .. } => Lane::Bulk,
                LeaderResponse::KeepAlive { .. }
                | LeaderResponse::Moved
                | LeaderResponse::Failed { .. } => Lane::Control,
            },
            PeerMessage::Propose { .. }
            | PeerMessage::Meta { .. }
            | PeerMessage::Pages { .. }
            | PeerMessage::Summary { .. }
            | PeerMessage::Entries { .. } => Lane::Bulk,
        }
    }
}

fn raft_lane(message: &raft::Message) -> Lane {
    match message.body {
        // A commit notice or offer must not overtake the entries that it refers to.
        Body::Append { .. }
        | Body::Commit { .. }
        | Body::CommitOffer { .. }
        | Body::Snapshot { .. } => Lane::Bulk,
        Body::PreVoteRequest { .. }
        | Body::PreVoteResponse { .. }
        | Body::VoteRequest { .. }
        | Body::VoteResponse { .. }
        | Body::AppendResponse { .. }
        | Body::Heartbeat { .. }
        | Body::HeartbeatResponse { .. }
        | Body::TimeoutNow
        | Body::TransferRequest { .. }
        | Body::ReadIndexRequest { .. }
        | Body::ReadIndexResponse { .. }
        | Body::StaleTerm => Lane::Control,
    }
}
