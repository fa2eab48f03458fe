//! Records which leader wrote which revisions, so that a copy of the store can prove that the store
//! still has the history that was copied.
//!
//! The revisions of one term are a *span*, with a random *history ID*. A cluster that is restored,
//! rebuilt or put back elects a leader before it writes, so it gives the same revisions another ID.
//!
//! Invariants:
//! - The list follows from the log alone. An ID is a hash of the term and of its first proposal ID,
//!   whose counter a member draws at random when it starts.
//! - A span is listed before any of its revisions is published.
//! - The ID of a published revision never changes, though it is forgotten after [`SPANS_MAX`] spans.
//!
//! Source: `docs/format/cluster-version.md`.

use api::ProposalId;
use xxhash_rust::xxh3::xxh3_64;

use crate::page::meta::Meta;
use crate::system::GroupState;

/// The most spans that are kept. Part of the log's meaning.
pub const SPANS_MAX: usize = 32;

/// The revisions above `after_revision`, up to where the next span begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Span {
    pub id: u64,
    pub after_revision: i64,
}

/// A store's newest spans. It is empty before cluster version 5.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryIds {
    /// The ID of the store's first span, which is kept for good, or 0.
    pub identity: u64,
    /// The term of the last span.
    pub term: u64,
    /// Oldest first.
    pub spans: Vec<Span>,
}

/// Whether a store's history contains that of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It does.
    Contained,
    /// The store lacks the copy's last revision, or has another write in its place.
    Diverged,
    /// The store was restored or rebuilt, and began at or after the copy's last revision.
    Replaced,
    /// One side has no ID for that revision.
    Unknown,
}

impl HistoryIds {
    /// The IDs and the revision of a checkpoint, unless its state cannot be decoded.
    pub fn of_checkpoint(meta: &Meta) -> Option<(HistoryIds, i64)> {
        GroupState::decode(&meta.state).map(|state| (state.history_ids, state.revision))
    }

    /// Begins the span of `term` in a store at `revision`.
    #[cold]
    #[inline(never)]
    pub(crate) fn begin(&mut self, term: u64, proposal: ProposalId, revision: i64) {
        // A restore or an import applies such entries, and must give every member the same store.
        if proposal == ProposalId::default() {
            return;
        }
        let numbers = [term, proposal.member_id, proposal.incarnation, proposal.counter];
        let id = xxh3_64(numbers.map(u64::to_le_bytes).as_flattened()).max(1);
        match self.spans[..] {
            [] => self.identity = id,
            // No copy has the ID of a span without revisions, unless that is the first one.
            [_, .., last] if last.after_revision == revision => drop(self.spans.pop()),
            _ if self.spans.len() == SPANS_MAX => drop(self.spans.remove(0)),
            _ => {}
        }
        self.spans.push(Span { id, after_revision: revision });
        self.term = term;
    }

    /// The ID of a published revision. Those from before the first span have the store's identity.
    pub fn id_at(&self, revision: i64) -> Option<u64> {
        let first = self.spans.first().filter(|span| span.id == self.identity);
        self.span_of(revision).or(first).map(|span| span.id)
    }

    fn span_of(&self, revision: i64) -> Option<&Span> {
        self.spans.iter().rfind(|span| span.after_revision < revision)
    }

    /// Judges a copy whose last revision has this ID, for a store at revision `head`.
    pub fn judge(&self, id: Option<u64>, revision: i64, head: i64) -> Verdict {
        match id.zip(self.id_at(revision)) {
            _ if head < revision => Verdict::Diverged,
            None => Verdict::Unknown,
            Some((copied, own)) if copied == own => Verdict::Contained,
            Some(_) if self.span_of(revision).is_some() => Verdict::Diverged,
            Some(_) => Verdict::Replaced,
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.spans.len() as u8);
        let spans = self.spans.iter().flat_map(|it| [it.id, it.after_revision.cast_unsigned()]);
        out.extend([self.identity, self.term].into_iter().chain(spans).flat_map(u64::to_le_bytes));
    }

    pub(crate) fn decode(rest: &mut &[u8]) -> Option<HistoryIds> {
        let count = usize::from(*rest.split_off_first()?);
        let mut number = || Some(u64::from_le_bytes(rest.split_off(..8)?.try_into().ok()?));
        let (identity, term) = (number()?, number()?);
        let span = |_| Some(Span { id: number()?, after_revision: number()?.cast_signed() });
        let spans = (0..count).map(span).collect::<Option<_>>()?;
        (count <= SPANS_MAX).then_some(HistoryIds { identity, term, spans })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `ids` after one election at each of `revisions`, in a process whose counter began at `counter`.
    fn elected(mut ids: HistoryIds, counter: u64, revisions: &[i64]) -> HistoryIds {
        for revision in revisions {
            let proposal = ProposalId { member_id: 1, incarnation: 1, counter };
            ids.begin(ids.term + 1, proposal, *revision);
        }
        ids
    }

    #[test]
    fn a_store_that_was_put_back_contains_only_what_it_had_then() {
        let saved = elected(HistoryIds::default(), 1, &[1, 10]);
        let (lost, put_back) = (elected(saved.clone(), 2, &[20]), elected(saved, 3, &[15]));
        for revision in 1..30 {
            let expected = if revision <= 15 { Verdict::Contained } else { Verdict::Diverged };
            assert_eq!(put_back.judge(lost.id_at(revision), revision, 40), expected, "{revision}");
        }
        assert_eq!(lost.judge(lost.id_at(25), 25, 24), Verdict::Diverged);
        assert_eq!(lost.judge(None, 25, 40), Verdict::Unknown);
    }

    #[test]
    fn a_restored_store_proves_nothing_about_the_revisions_of_its_backup() {
        let old = elected(HistoryIds::default(), 1, &[1]);
        let restored = elected(HistoryIds::default(), 2, &[15]);
        assert_ne!(old.identity, restored.identity);
        assert_eq!(restored.judge(old.id_at(15), 15, 40), Verdict::Replaced);
        assert_eq!(restored.judge(old.id_at(16), 16, 40), Verdict::Diverged);
    }

    #[test]
    fn only_leaders_that_write_push_spans_out() {
        let first = elected(HistoryIds::default(), 1, &[1]);
        let idle = elected(first.clone(), 1, &[5; 100]);
        assert_eq!(idle.judge(first.id_at(5), 5, 5), Verdict::Contained);
        let busy = elected(idle, 1, &(6..100).collect::<Vec<_>>());
        assert_eq!((busy.spans.len(), busy.identity), (SPANS_MAX, first.identity));
        assert_eq!(busy.judge(first.id_at(5), 5, 100), Verdict::Unknown);
    }
}
