//! The errors that this crate returns.
//!
//! Invariants:
//! - Invalid input from a peer, a client or the disk causes one of these errors, never a panic.

use std::fmt;

use crate::types::{Index, ReplicaId};

/// Why a proposal was refused. Nothing was appended, so it is safe to retry here or on another
/// replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeError {
    /// This replica is not the leader.
    NotLeader {
        /// The leader, if this replica knows it.
        leader: Option<ReplicaId>,
    },
    /// A leader transfer is in progress. Keep the proposal for the next leader.
    TransferRunning,
    /// Too many bytes are waiting to be committed or applied.
    TooManyUncommitted,
    /// The leader's disk is stuck.
    DiskStuck,
    /// An earlier configuration change, or the first entry of this term, has not been applied yet.
    ConfigurationPending,
    /// The change is not valid for the current configuration.
    Change(ChangeError),
}

/// Why a read was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// This replica knows of no leader.
    NoLeader,
    /// Too many reads are pending.
    TooManyReads,
}

/// Why a leader transfer was not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferError {
    /// This replica knows of no leader to forward the request to.
    NoLeader,
    /// The target is already the leader.
    AlreadyLeader,
    /// The target is unknown, a learner, or about to become a learner.
    NotVoter,
    /// The target has reported that its disk is stuck.
    TargetStuck,
}

/// Why no campaign was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CampaignError {
    /// This replica is already the leader.
    AlreadyLeader,
    /// A leader may still be serving lease reads that rely on this replica.
    LeaderLeaseActive,
    /// This replica is not a voter in the current configuration.
    NotVoter,
    /// A committed configuration change has not been applied yet.
    ConfigurationPending,
    /// A snapshot is waiting to be installed, or the state machine is incomplete.
    StateIncomplete,
    /// The disk is stuck, part of the log is corrupt, or the replica is recovering.
    Unhealthy,
}

/// Why a configuration change was refused. Every replica refuses it for the same reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeError {
    /// The change would remove the last voter.
    NoVoters,
    /// The joint configuration must be left before the next change.
    AlreadyJoint,
    /// There is no joint configuration to leave.
    NotJoint,
    /// The lists of members contradict each other. No valid change produces such a configuration.
    Inconsistent,
    /// There would be more members than [`MEMBERS_COUNT_MAX`](crate::MEMBERS_COUNT_MAX).
    TooManyMembers,
    /// 0 is not a valid replica ID.
    InvalidReplica,
}

/// Why a message was refused. The replica can continue after every error except
/// [`StepError::CommittedConflict`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepError {
    /// The message is addressed to another replica, or claims to come from this one.
    Misaddressed,
    /// The message has values that no correct peer sends.
    Malformed,
    /// Two replicas lead in the same term, which means that durable state was lost.
    TwoLeaders,
    /// The leader's log differs from an entry that this replica has committed. One of the two has
    /// lost durable state, and this replica must stop.
    CommittedConflict {
        /// The index at which the logs differ.
        index: Index,
    },
}

/// Why a replica cannot start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartError {
    /// The [`Config`](crate::Config) violates the named constraint.
    Config(&'static str),
    /// The entries are not contiguous, or do not follow the checkpoint.
    LogGap {
        /// The index that was expected.
        expected: Index,
        /// The index that was found.
        found: Index,
    },
    /// Terms decrease along the log, or exceed the hard state's term.
    TermOrder {
        /// The index of the offending entry.
        index: Index,
    },
    /// No sequence of valid changes produces the restored configuration.
    Configuration(ChangeError),
}

/// Why entries cannot be read from memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogError {
    /// The entry was dropped by `compact_log`.
    Compacted,
    /// The index is beyond the last entry.
    Unavailable,
}

impl fmt::Display for ProposeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ProposeError::NotLeader { .. } => f.write_str("not the leader"),
            ProposeError::TransferRunning => f.write_str("leader transfer running"),
            ProposeError::TooManyUncommitted => f.write_str("too many uncommitted bytes"),
            ProposeError::DiskStuck => f.write_str("disk stuck"),
            ProposeError::ConfigurationPending => f.write_str("configuration change pending"),
            ProposeError::Change(error) => write!(f, "configuration change refused: {error:?}"),
        }
    }
}

impl fmt::Display for StepError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StepError::Misaddressed => f.write_str("message for another replica"),
            StepError::Malformed => f.write_str("malformed message"),
            StepError::TwoLeaders => f.write_str("two leaders in one term"),
            StepError::CommittedConflict { index } => {
                write!(f, "committed entry {} differs from the leader's", index.0)
            }
        }
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StartError::Config(what) => write!(f, "raft configuration: {what}"),
            StartError::LogGap { expected, found } => {
                write!(f, "log gap: expected index {}, found {}", expected.0, found.0)
            }
            StartError::TermOrder { index } => write!(f, "term out of order at {}", index.0),
            StartError::Configuration(error) => write!(f, "members: {error:?}"),
        }
    }
}

impl std::error::Error for ProposeError {}
impl std::error::Error for StepError {}
impl std::error::Error for StartError {}
