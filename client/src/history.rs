//! Proves on each new connection that a shard still has the history that its watches have delivered.
//!
//! Each revision has the *history ID* of the leader's term that wrote it. The client learns the ID of the
//! newest revision that it has seen, and the next member compares that with its own.
//!
//! Invariants:
//! - No watch resumes on a connection before its shard's proof on that connection.
//! - A member counts as lacking a revision only after a linearizable read, so one that lags is accepted.
//!
//! Source: docs/format/wire.md.

use api::wire::{ClusterRequest, FailoverRequest, HistoryPoint, HistoryReply, WireResponseHeader};

use crate::connection::Body;
use crate::error::Error;
use crate::shared::Shared;

/// What the client knows about one shard's history.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct History {
    /// The newest revision that a member has reported.
    seen: i64,
    /// The newest revision whose ID the client has asked for, or can derive.
    point: HistoryPoint,
    /// A term, and the ID of the revisions after `point` that are reported in it.
    next: (u64, u64),
    needs_proof: bool,
    /// The client has moved to another cluster, so only a matching ID is a proof.
    is_abroad: bool,
    is_asking: bool,
}

/// A member's revision, and what it said about the history.
pub(crate) type Evidence = (i64, HistoryReply);

impl History {
    pub(crate) fn needs_proof(&self) -> bool {
        self.needs_proof
    }

    pub(crate) fn on_connected(&mut self, is_other_cluster: bool) {
        self.is_abroad |= is_other_cluster;
        (self.needs_proof, self.is_asking) = (self.is_abroad || 0 < self.seen, false);
    }

    /// Records the header of a watch's message. Returns whether the ID of its revision is unknown.
    pub(crate) fn on_seen(
        &mut self,
        WireResponseHeader { revision, raft_term }: WireResponseHeader,
    ) -> bool {
        self.seen = self.seen.max(revision);
        if self.point.revision < revision && self.next.0 == raft_term {
            self.point = HistoryPoint { revision, id: self.next.1 };
        }
        self.point.revision < self.seen
    }

    /// Whether to ask the member now.
    pub(crate) fn begin_inquiry(&mut self) -> bool {
        let is_due = !self.is_asking && (self.needs_proof || self.point.revision < self.seen);
        self.is_asking |= is_due;
        is_due
    }

    /// Asks the member of the current connection.
    pub(crate) async fn inquire(
        self,
        shared: &Shared,
        shard: Option<u16>,
    ) -> Result<Evidence, Error> {
        let evidence = self.ask(shared, shard).await?;
        if self.seen <= evidence.0 {
            return Ok(evidence);
        }
        shared.call(shard, &ClusterRequest::MemberList { is_linearizable: true }).await?;
        self.ask(shared, shard).await
    }

    async fn ask(&self, shared: &Shared, shard: Option<u16>) -> Result<Evidence, Error> {
        let (header, body) = shared.call(shard, &FailoverRequest::History(self.point)).await?;
        let reply = if let Body::History(reply) = body { reply } else { HistoryReply::default() };
        Ok((header.revision, reply))
    }

    /// Takes the result of an inquiry. Returns the error that ends the shard's watches, if they must end.
    pub(crate) fn conclude(&mut self, outcome: Result<Evidence, Error>) -> Option<Error> {
        self.is_asking = false;
        let (revision, reply) = match outcome {
            Ok(evidence) => evidence,
            Err(error) if error.is_transient() || !self.needs_proof => return None,
            Err(error) => {
                *self = History::default();
                return Some(error);
            }
        };
        let is_same = match self.is_abroad {
            true => reply.is_contained == Some(true) && self.point.revision == self.seen,
            false => reply.is_contained != Some(false) && self.seen <= revision,
        };
        let has_diverged = self.needs_proof && !is_same;
        *self = History {
            seen: if has_diverged { revision } else { self.seen.max(revision) },
            point: HistoryPoint { revision, id: reply.id },
            next: (reply.next_term, reply.next_id),
            ..History::default()
        };
        has_diverged.then_some(Error::Compacted { compact_revision: revision })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Has seen revision 12 in `raft_term`, after it learned the IDs of term 3.
    fn history(raft_term: u64) -> History {
        let mut history = History::default();
        history.conclude(Ok((
            10,
            HistoryReply { is_contained: None, id: 7, next_id: 8, next_term: 3 },
        )));
        history.on_seen(WireResponseHeader { revision: 12, raft_term });
        history
    }

    #[test]
    fn only_a_new_term_needs_a_question() {
        assert_eq!(history(3).point, HistoryPoint { revision: 12, id: 8 });
        assert_eq!(history(4).point, HistoryPoint { revision: 10, id: 7 });
        assert!(!history(3).begin_inquiry() && history(4).begin_inquiry());
    }

    #[test]
    fn the_own_cluster_is_trusted_without_ids_and_another_is_not() {
        for (is_other_cluster, revision, is_contained, resumes) in [
            (false, 12, None, true),
            (false, 11, None, false),
            (false, 20, Some(false), false),
            (true, 20, None, false),
            (true, 20, Some(true), true),
        ] {
            let mut history = history(3);
            history.on_connected(is_other_cluster);
            let ending = history
                .conclude(Ok((revision, HistoryReply { is_contained, ..HistoryReply::default() })));
            assert_eq!(
                ending,
                (!resumes).then_some(Error::Compacted { compact_revision: revision })
            );
            assert!(!history.needs_proof());
        }
    }
}
