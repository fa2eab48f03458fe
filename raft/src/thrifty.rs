//! Decides which messages from the leader to a follower can be delayed. Delaying them saves the CPU
//! that a follower spends on waking up for every entry.
//!
//! Two things can be delayed:
//! - A new commit index. If no append is about to carry it, the leader normally sends it in a
//!   separate message, a *commit notice*. When delayed, it travels with the next append or
//!   heartbeat.
//! - New entries (*thrifty replication*). The leader sends them immediately to just one quorum,
//!   which is enough to commit them. The other followers are *deferred*: they get the entries
//!   later, in batches. As a result, their serializable reads are staler, and a committed entry may
//!   briefly exist on only a bare majority.
//!
//! The caller must bound both delays with timers. `RaftNode::has_unsent_commit` reports a delayed
//! commit index, and `broadcast_commit` sends it. `RaftNode::has_held_entries` reports delayed
//! entries that are not committed yet, and `release_held_entries` sends them.
//!
//! Invariants:
//! - Both delays apply only to followers that have chosen [`CommitNoticeMode::Piggybacked`].
//! - The commit index is not delayed if a proposal or a read on the follower is waiting for it, or
//!   if a configuration change is pending.
//! - A follower is deferred only while a quorum without it gets the entries immediately.
//! - No follower is deferred in a joint configuration, during a configuration change or during a
//!   leader transfer.
//!
//! Source: Moraru, Andersen and Kaminsky, "There Is More Consensus in Egalitarian Parliaments"
//! (2013), for thriftiness; docs/design/write-path.md.

use crate::progress::{Peers, Progress, ProgressState};
use crate::quorum::{MEMBERS_COUNT_MAX, majority_count};
use crate::types::{Configuration, Index, ReplicaId};

/// How soon a follower wants to learn that the commit index has advanced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum CommitNoticeMode {
    /// The leader sends a commit notice whenever it has no entries to carry the new index.
    #[default]
    Immediate,
    /// The commit index travels with the next append or heartbeat. The follower may also be
    /// deferred.
    Piggybacked,
}

/// The leader's record of what may be delayed for one follower.
#[derive(Clone, Debug, Hash)]
pub(crate) struct ThriftyState {
    mode: CommitNoticeMode,
    /// The highest index whose commit the follower is waiting for.
    commit_awaited: Index,
    /// Whether the delay is over, so that the next flush must send whatever the follower lacks.
    is_send_due: bool,
    /// Whether the follower belongs to the quorum that gets entries immediately.
    is_in_quorum: bool,
}

impl ThriftyState {
    /// The initial state, in which nothing is delayed.
    pub(crate) fn new() -> ThriftyState {
        ThriftyState {
            mode: CommitNoticeMode::Immediate,
            commit_awaited: Index(0),
            is_send_due: false,
            is_in_quorum: true,
        }
    }

    pub(crate) fn set_mode(&mut self, mode: CommitNoticeMode) {
        self.mode = mode;
    }

    /// Records that the follower is waiting for `index` to commit.
    pub(crate) fn await_commit(&mut self, index: Index) {
        self.commit_awaited = self.commit_awaited.max(index);
    }

    /// Makes the next flush send whatever the follower lacks.
    pub(crate) fn end_delay(&mut self) {
        self.is_send_due = true;
    }

    /// Records that the follower has been sent the whole log and the commit index.
    pub(crate) fn on_everything_sent(&mut self) {
        self.is_send_due = false;
    }
}

/// A voter's priority for the quorum. The fields are compared in order, and the lowest rank wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_late: bool,
    can_wait: bool,
    was_left_out: bool,
    id: ReplicaId,
}

impl Progress {
    /// Whether new entries are held back from the follower.
    pub(crate) fn is_deferred(&self) -> bool {
        !self.thrifty.is_in_quorum && !self.thrifty.is_send_due && self.can_wait()
    }

    /// Whether the follower should get the commit index in a message of its own.
    pub(crate) fn needs_commit_notice(&self) -> bool {
        self.thrifty.mode == CommitNoticeMode::Immediate
            || self.thrifty.is_send_due
            || self.commit_sent < self.thrifty.commit_awaited
    }

    /// Whether the follower has not been sent `commit`, and no append is about to carry it.
    pub(crate) fn lacks_commit(&self, last: Index, commit: Index) -> bool {
        self.state == ProgressState::Replicate
            && (last < self.next || self.is_deferred())
            && self.commit_sent < commit
    }

    /// Whether the follower accepts delays and has been sent every commit that it waits for.
    fn can_wait(&self) -> bool {
        self.state == ProgressState::Replicate
            && self.thrifty.mode == CommitNoticeMode::Piggybacked
            && self.thrifty.commit_awaited <= self.commit_sent
    }

    fn rank(&self, id: ReplicaId, commit: Index) -> Rank {
        // An entry that the follower was sent has committed without its acknowledgement.
        let is_behind = self.matched < commit.min(self.next.previous());
        Rank {
            is_late: is_behind || self.state != ProgressState::Replicate || self.disk.is_stuck,
            can_wait: self.can_wait(),
            was_left_out: !self.thrifty.is_in_quorum,
            id,
        }
    }
}

/// Suspends thrifty replication, so that every follower gets entries immediately.
pub(crate) fn include_all(peers: &mut Peers) {
    peers.values_mut().for_each(|progress| progress.thrifty.is_in_quorum = true);
}

/// Chooses the quorum that gets entries immediately. The configuration must not be joint, and the
/// leader must be one of its voters. If `is_leader_late`, the quorum prefers followers to the
/// leader.
///
/// The quorum is chosen again for every batch of sends. It prefers replicas that have kept up, then
/// those that need the entries anyway, then the members of the previous quorum.
pub(crate) fn choose_quorum(
    peers: &mut Peers,
    configuration: &Configuration,
    leader: ReplicaId,
    is_leader_late: bool,
    commit: Index,
) {
    let is_voter = |id: &ReplicaId| configuration.voters.binary_search(id).is_ok();
    let leader = Rank { is_late: is_leader_late, can_wait: false, was_left_out: false, id: leader };
    let mut ranks = [leader; MEMBERS_COUNT_MAX];
    let mut count = 1;
    for (id, progress) in peers.iter().filter(|(id, _)| is_voter(id)) {
        ranks[count] = progress.rank(*id, commit);
        count += 1;
    }
    assert!(count == configuration.voters.len());
    ranks[..count].sort_unstable();
    let last_in_quorum = ranks[majority_count(count) - 1];
    for (id, progress) in peers {
        progress.thrifty.is_in_quorum =
            is_voter(id) && progress.rank(*id, commit) <= last_in_quorum;
    }
}
