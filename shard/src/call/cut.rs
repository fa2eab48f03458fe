//! The calls of a cut: the client's, and those with which the shard that got it leads all shards of this
//! member through the cut's phases.

use api::status::Status;
use net::etcd::proto::corestonepb::{CutRequest, CutResponse};

/// A call about a cut. An `id` names the backups that are kept at the cut, and is 0 if there are none.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs)]
pub enum CutCall {
    /// From a client: take a cut.
    Take { id: u64 },
    /// From a client: keep the backups for longer.
    Renew { id: u64 },
    /// From the coordinator, about its attempt with this number.
    Part { attempt: u64, order: CutOrder },
    /// From the coordinator: a client has renewed the backups.
    Keep { id: u64 },
}

/// What the coordinator asks of a shard, in the order of the phases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CutOrder {
    /// Check that the cut is possible.
    Join {
        /// The ID of the backups to keep, or 0.
        id: u64,
        /// The client has logged in as root or has a ticket, rather than finding a shard open to all.
        is_proven: bool,
    },
    /// Have the leader hold its writes.
    Hold,
    /// Have the leader release them, and check that it let none through.
    Release,
    /// Respond with the revision.
    Collect,
    /// The attempt has failed.
    Abort,
}

/// The response to a [`CutCall`], other than [`Outcome::Done`](super::Outcome::Done).
#[derive(Debug)]
pub enum CutOutcome {
    /// For the client.
    Taken(CutResponse),
    /// For the coordinator: one shard's revision.
    Revision(i64),
    /// Why there is no cut.
    Failed(Status),
}

impl From<CutRequest> for CutCall {
    fn from(CutRequest { id, renew }: CutRequest) -> CutCall {
        if renew { CutCall::Renew { id } } else { CutCall::Take { id } }
    }
}
