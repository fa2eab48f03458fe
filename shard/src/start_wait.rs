//! What a member waits for between its start and its first client.
//!
//! Invariant: the names are sent to `corestone ctl`, which may be of another release, so none changes.

/// What keeps a starting member from serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartWait {
    /// The names of its peers, a discovery service, or the cluster that it joins.
    Bootstrap,
    /// The import of etcd's data.
    Import,
    /// The reading of its files.
    Files,
    /// A leader.
    Quorum,
    /// Intact copies of corrupt data.
    Repair,
    /// The reports that a data directory needs if it may be an old copy.
    Voters,
    /// A disk that has stalled.
    Disk,
    /// Its own log, the leader's, or a snapshot.
    CatchUp,
    /// `member update`, because it may be a copy.
    PeerUrl,
}

impl StartWait {
    /// All, in the order of their numbers.
    pub const ALL: [StartWait; 9] = {
        use StartWait::{Bootstrap, CatchUp, Disk, Files, Import, PeerUrl, Quorum, Repair, Voters};
        [Bootstrap, Import, Files, Quorum, Repair, Voters, Disk, CatchUp, PeerUrl]
    };

    /// The name on the wire.
    pub fn name(self) -> &'static str {
        [
            "bootstrap",
            "import",
            "files",
            "quorum",
            "repair",
            "voters",
            "disk",
            "catch-up",
            "peer-url",
        ][self as usize]
    }

    /// What the member does, and what the operator can do.
    pub fn explanation(self) -> &'static str {
        match self {
            StartWait::Bootstrap => {
                "waits for its peers' names, for discovery, or for the cluster that it joins; see its log"
            }
            StartWait::Import => {
                "imports etcd's data, which needs the other members too; see its log"
            }
            StartWait::Files => "reads its data directory; try again",
            StartWait::Quorum => {
                "has no quorum; check that a majority of the members run and can reach each other"
            }
            StartWait::Repair => "waits for other members to repair its corrupt data; see its log",
            StartWait::Voters => {
                "waits for every other voter, because its data directory may be an old copy; start them"
            }
            StartWait::Disk => "waits for its disk, which has stalled; check the disk",
            StartWait::CatchUp => "has a leader, and is catching up with the log; try again",
            StartWait::PeerUrl => {
                "does not respond at its stored peer URL, and may be a copy; if it has moved, run \
                 `corestone ctl member update` at another member"
            }
        }
    }
}
