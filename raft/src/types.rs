//! The basic value types of Raft: terms, indexes, entries, configurations and persistent state.
//!
//! Invariants:
//! - Terms, indexes and replica IDs are distinct types.
//! - Term 0 and index 0 come before the first real term and entry.
//! - The lists of a configuration are sorted and have no duplicates.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice", figure 3.1 and chapter 4.

use bytes::Bytes;

/// A Raft term. 0 precedes every election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

/// A position in the Raft log. 0 precedes the first entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Index(pub u64);

/// Identifies a replica of the group. It equals the member ID and is never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaId(pub u64);

/// The sequence number of a [`Ready`](crate::Ready) that has something to persist. The first is 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadyNumber(pub u64);

/// Identifies an entry. Two logs that have an entry with the same index and term are identical up
/// to that entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct EntryId {
    /// The position in the log.
    pub index: Index,
    /// The term of the leader that created the entry.
    pub term: Term,
}

/// The kind of a log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum EntryKind {
    /// A new leader's first entry. It changes no state, but allows older entries to commit.
    #[default]
    Empty,
    /// A command for the state machine.
    Command,
    /// A configuration change in the caller's encoding. Empty data means leaving a joint
    /// configuration.
    ConfigChange,
}

/// One entry of the Raft log. This crate never copies or inspects its data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The position in the log.
    pub index: Index,
    /// The kind of entry.
    pub kind: EntryKind,
    /// The caller's payload.
    pub data: Bytes,
}

/// The state that must be durable before any message that depends on it is sent. The commit index
/// only speeds up a restart and needs no sync of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HardState {
    /// The latest term seen.
    pub term: Term,
    /// The candidate that this replica voted for in that term.
    pub vote: Option<ReplicaId>,
    /// The commit index at the time of writing.
    pub commit: Index,
}

/// The role of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Role {
    /// Follows a leader or waits for one.
    #[default]
    Follower,
    /// Checks whether it could win an election, without changing any term.
    PreCandidate,
    /// Requests votes in a new term.
    Candidate,
    /// Leads the group in the current term.
    Leader,
}

/// The part of a replica's state that clients and operators observe. It is not persisted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct SoftState {
    /// The role of this replica.
    pub role: Role,
    /// The leader, if known.
    pub leader: Option<ReplicaId>,
    /// The current term.
    pub term: Term,
}

/// The members of the group. While `voters_outgoing` is not empty the configuration is joint, and
/// every election and commit needs a majority of both lists of voters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Configuration {
    /// The voters. In a joint configuration, the voters of the new configuration.
    pub voters: Vec<ReplicaId>,
    /// In a joint configuration, the voters of the old configuration.
    pub voters_outgoing: Vec<ReplicaId>,
    /// Replicas that receive the log and do not vote.
    pub learners: Vec<ReplicaId>,
    /// Voters of `voters_outgoing` that become learners when the joint configuration is left.
    pub learners_next: Vec<ReplicaId>,
    /// Whether the leader automatically proposes to leave the joint configuration.
    pub is_auto_leave: bool,
}

/// Describes a checkpoint of the state machine, which reflects the log up to `last`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Snapshot {
    /// The last entry that the checkpoint contains.
    pub last: EntryId,
    /// The configuration after that entry.
    pub configuration: Configuration,
}

/// The durable state from which a replica starts.
#[derive(Clone, Debug, Default)]
pub struct Restored {
    /// The newest stored hard state, or the default on the first start.
    pub hard_state: HardState,
    /// The last entry that the state machine's checkpoint contains, or the default on the first
    /// start.
    pub applied: EntryId,
    /// The configuration as of `applied`.
    ///
    /// On the first start this is the bootstrap configuration, or an empty one for a replica that
    /// joins an existing group. A joining replica must first receive a snapshot of a checkpoint
    /// later than index 0.
    pub configuration: Configuration,
    /// The stored entries, without gaps. Those at or below `applied` are kept for lagging followers
    /// if they directly follow `log_base`, and are dropped otherwise.
    pub entries: Vec<Entry>,
    /// The entry just before `entries`, if known. Its index is at most that of `applied`.
    pub log_base: EntryId,
    /// A number that the caller durably increases before each start. It identifies responses to
    /// requests from before the restart.
    pub incarnation: u64,
}

/// The health of a replica's disk, as reported to the other replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct DiskHealth {
    /// The age of the oldest unsynced write, in microseconds.
    pub sync_age_us: u32,
    /// Whether the disk has exceeded one of the caller's limits: the sync age, the length of the
    /// write queue, or the time that applying waits for a checkpoint. A stuck replica refuses
    /// proposals, transfers leadership away and does not campaign.
    pub is_stuck: bool,
    /// Whether the disk is too slow for the replica's checkpoints, however fast it syncs the log.
    pub is_slow_for_checkpoints: bool,
}

impl DiskHealth {
    /// A disk with this sync age is slow, but still fit to replace a stuck one.
    const SLOW_AGE_US: u32 = 100_000;

    /// The sync age by which disks are compared. A disk that is too slow for its checkpoints counts as 100 ms
    /// at least, so that a slow leader hands over to a faster member, and not to another slow one.
    pub fn rated_age_us(self) -> u32 {
        self.sync_age_us.max(if self.is_slow_for_checkpoints { Self::SLOW_AGE_US } else { 0 })
    }

    /// Whether the disk is slow, for its log or for its checkpoints.
    pub fn is_slow(self) -> bool {
        Self::SLOW_AGE_US <= self.rated_age_us()
    }
}

/// Local problems that restrict a replica's role. The caller reports them with
/// [`RaftNode::set_health`](crate::RaftNode::set_health).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LocalHealth {
    /// The health of the disk that holds the log.
    pub disk: DiskHealth,
    /// Syncs take longer than the caller waits for a thrifty quorum. As leader, this replica then
    /// prefers a quorum of followers.
    pub is_disk_slow: bool,
    /// The state machine is incomplete because a snapshot is being received.
    pub is_state_incomplete: bool,
    /// Part of the log must first be repaired from a peer.
    pub is_log_corrupt: bool,
}

/// A confirmed read. It may be served from any state that has applied `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReadState {
    /// The number that was passed to `read_index`.
    pub context: u64,
    /// The index that must be applied before the read is served.
    pub index: Index,
}

impl Term {
    /// The term after this one.
    pub fn next(self) -> Term {
        assert!(self.0 < u64::MAX);
        Term(self.0 + 1)
    }
}

impl Index {
    /// The index after this one.
    pub fn next(self) -> Index {
        assert!(self.0 < u64::MAX);
        Index(self.0 + 1)
    }

    /// The index before this one.
    pub fn previous(self) -> Index {
        assert!(0 < self.0);
        Index(self.0 - 1)
    }
}

impl ReadyNumber {
    pub(crate) fn next(self) -> ReadyNumber {
        assert!(self.0 < u64::MAX);
        ReadyNumber(self.0 + 1)
    }
}

impl Entry {
    /// The entry's index and term.
    pub fn id(&self) -> EntryId {
        EntryId { index: self.index, term: self.term }
    }

    /// The size that this entry counts for in all of this crate's limits.
    pub fn size_bytes(&self) -> usize {
        self.data.len() + ENTRY_OVERHEAD_BYTES
    }
}

impl EntryId {
    /// Whether a log that ends with this entry is at least as up to date as one that ends with
    /// `other` (Raft thesis, section 3.6.1).
    pub fn is_up_to_date_with(self, other: EntryId) -> bool {
        (other.term, other.index) <= (self.term, self.index)
    }
}

/// A fixed size added to each entry, so that byte limits also bound the number of empty entries.
pub const ENTRY_OVERHEAD_BYTES: usize = 32;

/// The largest term that is accepted from a peer. It is far from overflow: even at 2^20 elections
/// per second, reaching it would take over 100,000 years.
pub const TERM_MAX: Term = Term(1 << 62);
/// The largest index that is accepted from a peer or from disk. See [`TERM_MAX`].
pub const INDEX_MAX: Index = Index(1 << 62);
