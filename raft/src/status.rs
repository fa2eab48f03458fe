//! A read-only copy of a replica's state, for status requests, metrics and tests. The protocol
//! itself never reads it.

use crate::progress::{Progress, ProgressState};
use crate::types::{Configuration, DiskHealth, EntryId, Index, ReplicaId, Role, Term};

/// The state of a replica at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The ID of the replica.
    pub id: ReplicaId,
    /// The current term.
    pub term: Term,
    /// The vote in the current term.
    pub vote: Option<ReplicaId>,
    /// The current role.
    pub role: Role,
    /// The leader, if known.
    pub leader: Option<ReplicaId>,
    /// The commit index.
    pub commit: Index,
    /// The applied index.
    pub applied: Index,
    /// The last entry in the log.
    pub last: EntryId,
    /// The first index that is in memory.
    pub first: Index,
    /// The last index that is durable on this replica.
    pub persisted: Index,
    /// The target of the leader transfer in progress, if any.
    pub transfer_target: Option<ReplicaId>,
    /// The configuration in effect.
    pub configuration: Configuration,
    /// On the leader, the progress of every other replica. Empty on other replicas.
    pub peers: Vec<PeerStatus>,
}

/// A leader's view of one other replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The ID of the follower.
    pub id: ReplicaId,
    /// The last index that the follower is known to have.
    pub matched: Index,
    /// The next index to send.
    pub next: Index,
    /// How entries are sent to the follower.
    pub state: ProgressState,
    /// The number of unacknowledged appends.
    pub inflight_count: usize,
    /// Whether the follower has responded in the current check-quorum period.
    pub is_recently_active: bool,
    /// The disk health that the follower last reported.
    pub disk: DiskHealth,
}

impl PeerStatus {
    pub(crate) fn new(id: ReplicaId, progress: &Progress) -> PeerStatus {
        PeerStatus {
            id,
            matched: progress.matched,
            next: progress.next,
            state: progress.state,
            inflight_count: progress.inflights.count(),
            is_recently_active: progress.is_recently_active,
            disk: progress.disk,
        }
    }
}
