//! Reads a source's [history IDs](engine::history_ids), with which a standby or an archive proves that
//! the source still has the history that it copied.

use engine::history_ids::{HistoryIds, Span, Verdict};
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{HistoryRequest, HistoryResponse, HistorySpan};
use tonic::{Code, Status};

use super::Source;

/// A source's history IDs. etcd has none, and neither has corestone before cluster version 5.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// `None` if the source lacks the call.
    ids: Option<HistoryIds>,
    /// The source's revision.
    revision: i64,
}

impl Source {
    /// Reads the history IDs linearizably.
    pub async fn history(&self) -> Result<History, Status> {
        let (head, history) = (self.head().await?, self.applied_history().await?);
        Ok(History { revision: history.revision.max(head.revision), ..history })
    }

    /// Reads the IDs of all revisions that the member has sent so far.
    pub(super) async fn applied_history(&self) -> Result<History, Status> {
        match self.call(Method::StandbyHistory, HistoryRequest {}).await {
            Ok(HistoryResponse { revision, identity, term, spans }) => {
                let span = |HistorySpan { id, after_revision }| Span { id, after_revision };
                let spans = spans.into_iter().map(span).collect();
                Ok(History { ids: Some(HistoryIds { identity, term, spans }), revision })
            }
            Err(status) if status.code() == Code::Unimplemented => Ok(History::default()),
            Err(status) => Err(status),
        }
    }
}

impl History {
    /// The random identity of the keyspace or shard. A restore gives it another one.
    pub fn identity(&self) -> Option<u64> {
        self.ids.as_ref().map(|ids| ids.identity).filter(|identity| *identity != 0)
    }

    /// The history ID of a revision that the source had when this was read.
    pub fn id_at(&self, revision: i64) -> Option<u64> {
        self.ids.as_ref()?.id_at(revision)
    }

    /// Judges a copy that had `revision`, with this ID, before the history was read.
    pub fn judge(&self, id: Option<u64>, revision: i64) -> Verdict {
        self.ids.as_ref().unwrap_or(&HistoryIds::default()).judge(id, revision, self.revision)
    }

    /// Whether the source is known to be corestone.
    pub(super) fn is_of_corestone(&self) -> bool {
        self.ids.is_some()
    }

    /// Whether [`History::id_at`] is right for a revision that the member sent in `term`.
    pub(super) fn covers(&self, revision: i64, term: u64) -> bool {
        let is_current = |ids: &HistoryIds| ids.spans.is_empty() || ids.term == term;
        revision <= self.revision || self.ids.as_ref().is_none_or(is_current)
    }
}
