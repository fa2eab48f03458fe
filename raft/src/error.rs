//! The errors that this crate returns.
//!
//! Invariants:
//! - Invalid input from a peer, a client or the disk causes one of these errors, never a panic.

use crate::types::{Index, ReplicaId};

/// Why a proposal was refused. Nothing was appended, so it is safe to retry here or on another
/// replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This replica is not the leader.
    #[error("not the leader")]
    NotLeader {
        /// The leader, if this replica knows it.
        leader: Option<ReplicaId>,
    },
    /// A leader transfer is in progress. Keep the proposal for the next leader.
    #[error("a leader transfer is in progress")]
    TransferRunning,
    /// Too many bytes are waiting to be committed or applied.
    #[error("too many uncommitted or unapplied bytes")]
    TooManyUncommitted,
    /// The leader's disk is stuck.
    #[error("the leader's disk is stuck")]
    DiskStuck,
    /// An earlier configuration change, or the first entry of this term, has not been applied yet.
    #[error("a configuration change is pending")]
    ConfigurationPending,
    /// The change is not valid for the current configuration.
    #[error("configuration change refused: {0}")]
    Change(ChangeError),
}

/// Why a read was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This replica knows of no leader.
    #[error("no leader")]
    NoLeader,
    /// Too many reads are pending.
    #[error("too many pending reads")]
    TooManyReads,
}

/// Why a leader transfer was not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This replica knows of no leader to forward the request to.
    #[error("no leader")]
    NoLeader,
    /// The target is already the leader.
    #[error("the target is already the leader")]
    AlreadyLeader,
    /// The target is unknown, a learner, or about to become a learner.
    #[error("the target is not a voter")]
    NotVoter,
    /// The target has reported that its disk is stuck.
    #[error("the target's disk is stuck")]
    TargetStuck,
    /// The target does not respond, or does not reach every voter that the leader reaches.
    #[error("the target is cut off from a voter")]
    TargetCutOff,
}

/// Why no campaign was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CampaignError {
    /// This replica is already the leader.
    #[error("already the leader")]
    AlreadyLeader,
    /// This replica is not a voter in the current configuration.
    #[error("not a voter")]
    NotVoter,
    /// A committed configuration change has not been applied yet.
    #[error("a configuration change is pending")]
    ConfigurationPending,
    /// A snapshot is waiting to be installed, or the state machine is incomplete.
    #[error("the state machine is incomplete")]
    StateIncomplete,
    /// The disk is stuck, part of the log is corrupt, or the replica is recovering.
    #[error("the disk or the log is unhealthy")]
    Unhealthy,
}

/// Why a configuration change was refused. Every replica refuses it for the same reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The change would remove the last voter.
    #[error("no voter would remain")]
    NoVoters,
    /// The joint configuration must be left before the next change.
    #[error("the configuration is already joint")]
    AlreadyJoint,
    /// There is no joint configuration to leave.
    #[error("the configuration is not joint")]
    NotJoint,
    /// The lists of members contradict each other. No valid change produces such a configuration.
    #[error("the lists of members are inconsistent")]
    Inconsistent,
    /// There would be more members than [`MEMBERS_COUNT_MAX`](crate::MEMBERS_COUNT_MAX).
    #[error("too many members")]
    TooManyMembers,
    /// 0 is not a valid replica ID.
    #[error("replica ID 0 is invalid")]
    InvalidReplica,
}

/// Why a message was refused. The replica can continue after every error except
/// [`StepError::CommittedConflict`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StepError {
    /// The message is addressed to another replica, or claims to come from this one.
    #[error("message for another replica")]
    Misaddressed,
    /// The message has values that no correct peer sends.
    #[error("malformed message")]
    Malformed,
    /// Two replicas lead in the same term, which means that durable state was lost.
    #[error("two leaders in one term")]
    TwoLeaders,
    /// The leader's log differs from an entry that this replica has committed. One of the two has
    /// lost durable state, and this replica must stop.
    #[error("committed entry {} differs from the leader's", .index.0)]
    CommittedConflict {
        /// The index at which the logs differ.
        index: Index,
    },
}

/// Why a replica cannot start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// The [`Config`](crate::Config) violates the named constraint.
    #[error("invalid Raft settings: {0}")]
    Config(&'static str),
    /// The entries are not contiguous, or do not follow the checkpoint.
    #[error("gap in the Raft log: expected index {}, found {}", .expected.0, .found.0)]
    LogGap {
        /// The index that was expected.
        expected: Index,
        /// The index that was found.
        found: Index,
    },
    /// Terms decrease along the log, or exceed the hard state's term.
    #[error("term out of order in the Raft log at index {}", .index.0)]
    TermOrder {
        /// The index of the offending entry.
        index: Index,
    },
    /// No sequence of valid changes produces the restored configuration.
    #[error("invalid membership: {0}")]
    Configuration(ChangeError),
}

/// Why entries cannot be read from memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// The entry was dropped by `compact_log`.
    #[error("the entry has been compacted")]
    Compacted,
    /// The index is beyond the last entry.
    #[error("the index is beyond the end of the log")]
    Unavailable,
}
