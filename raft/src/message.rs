//! The messages that Raft replicas exchange, as plain values. The caller encodes them.
//!
//! Invariants:
//! - `term` is the sender's current term, except in a pre-vote request and in a response that
//!   grants one. Those carry the term in which the election would be held.
//! - Entries are in log order.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice", figure 3.1 and sections 3.10, 6.4 and
//! 9.6.

use crate::types::{DiskHealth, Entry, EntryId, Index, ReplicaId, Snapshot, Term};

/// A message from one replica to another.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Message {
    /// The sender.
    pub from: ReplicaId,
    /// The receiver.
    pub to: ReplicaId,
    /// The sender's term. A pre-vote request and a granted pre-vote carry the term of the proposed
    /// election instead.
    pub term: Term,
    /// The content.
    pub body: Body,
}

/// The content of a [`Message`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Body {
    /// Asks whether the receiver would vote for the sender in the message's term.
    PreVoteRequest {
        /// The last entry in the candidate's log.
        last: EntryId,
        /// The last entry that the candidate knows to be committed.
        committed: EntryId,
    },
    /// The response to a pre-vote request.
    PreVoteResponse {
        /// Whether the pre-vote is granted.
        verdict: Verdict,
        /// The last entry that the voter knows to be committed.
        committed: EntryId,
    },
    /// Requests the receiver's vote in the message's term.
    VoteRequest {
        /// The last entry in the candidate's log.
        last: EntryId,
        /// The last entry that the candidate knows to be committed.
        committed: EntryId,
        /// Why the candidate is campaigning.
        cause: CampaignCause,
    },
    /// The response to a vote request.
    VoteResponse {
        /// Whether the vote is granted.
        verdict: Verdict,
        /// The last entry that the voter knows to be committed.
        committed: EntryId,
    },
    /// Replicates entries to a follower. An append without entries checks that the follower has
    /// `previous`.
    Append {
        /// The entry just before `entries`.
        previous: EntryId,
        /// The leader's commit index.
        commit: Index,
        /// The entries, in order.
        entries: Vec<Entry>,
    },
    /// A commit notice: sends the commit index to a follower that has been sent all entries. The
    /// follower responds only if it lacks `previous`, and then as it would to an append.
    Commit {
        /// The last entry sent to the follower.
        previous: EntryId,
        /// The leader's commit index.
        commit: Index,
    },
    /// Lets a follower commit entries as soon as they are durable on its disk. They are durable on
    /// the leader's, and the two are a quorum. It needs no response.
    CommitOffer {
        /// The last of those entries, which is of the message's term.
        index: Index,
    },
    /// The response to an append or a snapshot.
    AppendResponse {
        /// Whether the follower accepted it.
        outcome: AppendOutcome,
        /// The health of the follower's disk.
        disk: DiskHealth,
    },
    /// Asserts the sender's leadership and requests an acknowledgement.
    Heartbeat {
        /// The commit index, capped at the last entry that the follower is known to have.
        commit: Index,
        /// The number of this heartbeat round within the term.
        round: u64,
        /// The health of the leader's disk.
        disk: DiskHealth,
    },
    /// The response to a heartbeat.
    HeartbeatResponse {
        /// The round of the heartbeat.
        round: u64,
        /// The health of the follower's disk.
        disk: DiskHealth,
    },
    /// Replaces the follower's log with a checkpoint. The sender's caller copies the checkpoint's
    /// data, and the receiver's caller passes this message to `step` once the data has arrived.
    Snapshot {
        /// Describes the checkpoint.
        snapshot: Snapshot,
    },
    /// Asks the target of a leader transfer to campaign immediately.
    TimeoutNow,
    /// Asks the leader to transfer leadership to `target`. A request that names the leader itself
    /// declines a `TimeoutNow`.
    TransferRequest {
        /// The replica that is to lead.
        target: ReplicaId,
    },
    /// Asks the leader for a read index on behalf of all of the sender's reads up to `round`.
    ReadIndexRequest {
        /// The sender's number for this batch of reads.
        round: u64,
        /// Whether the sender counts towards the quorum that confirms these reads. It has then never
        /// been in a later term.
        is_counted: bool,
    },
    /// The response to a read-index request.
    ReadIndexResponse {
        /// The `round` of the request.
        round: u64,
        /// The index that the reads must wait for.
        index: Index,
    },
    /// Notifies the leader of an earlier term of the current term, so that it steps down.
    StaleTerm,
}

/// The outcome of a vote or pre-vote request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// The voter supports the candidate.
    Granted,
    /// The voter does not support the candidate.
    Refused,
}

/// Why a candidate campaigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CampaignCause {
    /// The candidate lost contact with the leader.
    Timeout,
    /// The leader requested the campaign, so voters need not wait for their timeouts.
    Transfer,
}

/// A follower's result for an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AppendOutcome {
    /// The follower's log matches the leader's.
    Accepted {
        /// The last index that is known to match.
        matched: Index,
    },
    /// The follower lacks the append's `previous` entry.
    Rejected {
        /// The index of that entry.
        previous: Index,
        /// The last of the follower's entries that could still match the leader's log.
        hint: EntryId,
    },
    /// The follower is a new member that has no configuration yet. It accepts only a snapshot.
    Uninitialized,
}
