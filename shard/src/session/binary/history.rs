//! Judges whether a shard still has the history that a client has seen.
//!
//! Source: docs/format/wire.md.

use api::status::{Code, Status};
use api::wire::{HistoryPoint, HistoryReply, Outbox, WireResponseHeader};
use engine::history_ids::Verdict;

const STORE_NOT_OPEN: Status = Status::fixed(
    Code::Unavailable,
    "corestone: this member cannot read its store now; retry, or use another member",
);

#[cold]
pub(super) fn respond(
    outbox: &mut Outbox,
    (id, raft_term): (u64, u64),
    point: HistoryPoint,
    status: &crate::call::Status,
) {
    let Some(ids) = &status.history else { return outbox.error(id, &STORE_NOT_OPEN) };
    let (revision, seen_id) = (status.revision, Some(point.id).filter(|id| *id != 0));
    let is_copied = status.copied.is_some_and(|copied| {
        Some(copied.id) == seen_id && point.revision <= copied.revision.min(revision)
    });
    let is_contained = match ids.judge(seen_id, point.revision, revision) {
        _ if is_copied => Some(true),
        Verdict::Contained => Some(true),
        Verdict::Diverged | Verdict::Replaced => Some(false),
        Verdict::Unknown => None,
    };
    let (next_id, next_term) = ids.spans.last().map_or((0, raft_term), |span| (span.id, ids.term));
    let reply =
        HistoryReply { is_contained, id: ids.id_at(revision).unwrap_or(0), next_id, next_term };
    outbox.respond_with_history(id, WireResponseHeader { revision, raft_term }, reply);
}
