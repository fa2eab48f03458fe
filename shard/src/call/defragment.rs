//! What the cores exchange for a defragmentation, and why one may fail.

use api::keyspace::GroupKey;
use api::status::{Code, Status};

use crate::ids::CoreId;

/// A message about the erasure of a core's WAL.
#[derive(Clone, Copy, Debug)]
pub enum WalErasure {
    /// A replica asks for it. The WAL of another core is erased only if a group has left it.
    Request(Defragmenter),
    /// It has ended.
    End(Defragmenter, Result<(), Obstacle>),
}

/// The replica that waits for an erasure.
#[derive(Clone, Copy, Debug)]
pub struct Defragmenter {
    /// The core that runs it.
    pub core: CoreId,
    /// Its group.
    pub group: GroupKey,
    /// The number of its attempt.
    pub attempt: u64,
}

/// Why a defragmentation cannot remove the compacted values now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The group commits nothing, or this member does not learn of it.
    NoQuorum,
    /// A backup or a streamed range reads a compacted revision.
    Pinned,
    /// The store's files do not advance.
    Stalled,
    /// The file system refuses to erase free pages.
    PagesKept,
    /// The WAL cannot replace its segments.
    WalKept,
    /// The member keeps its whole log.
    LogRetained,
}

impl Obstacle {
    /// etcd's client would repeat the call after `Unavailable`, and show no reason.
    pub(super) fn status(self) -> Status {
        let why = match self {
            Obstacle::NoQuorum => {
                "this member does not reach a quorum, or is behind; run defrag again when it has caught up"
            }
            Obstacle::Pinned => {
                "a backup or a streamed range still reads them; run defrag again when it has ended"
            }
            Obstacle::Stalled => {
                "this member's disk is full or stalled, or its store is being repaired; see its log, and \
                 run defrag again"
            }
            Obstacle::PagesKept => {
                "the file system refuses to erase free pages; see this member's log, and run defrag again"
            }
            Obstacle::WalKept => {
                "the WAL cannot release its segments: the disk is full or stalled, or another keyspace \
                 does not run; see `corestone ctl cluster check`, and run defrag again"
            }
            Obstacle::LogRetained => {
                "--log-retention all keeps every log entry; restart this member without it, and run \
                 defrag again"
            }
        };
        let text = format!(
            "corestone: this member's files may still hold compacted values, because {why}"
        );
        Status::new(Code::FailedPrecondition, text)
    }
}
