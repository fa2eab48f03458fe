//! Proves on a new connection that the source's history contains the standby's: by the history ID of
//! the standby's newest revision, or else by comparing both stores at that revision. If the source has
//! compacted it, only a snapshot can be compared (`overlap.rs`).
//!
//! Invariant: the state that is proved is read after a barrier, so no change that was read from an
//! earlier connection can follow it.
//!
//! Source: `docs/design/standby.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use api::status::COMPACTED;
use api::{KeyValue, RangeRequest};
use engine::command::standby::Mismatch;
use shard::call::StandbyState;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::compare::compare_at;
use super::writer::Writer;
use super::{Context, is, link, mismatch};
use crate::remote::source::{ChangesError, Head, Source, Verdict};

/// The changes of the standby's last revision that are compared besides its history ID.
const LAST_CHANGES_MAX: usize = 16;
/// If they take longer to arrive, the stores are compared instead.
const LAST_CHANGES_WAIT: Duration = Duration::from_secs(10);
/// Each attempt interrupts the leader with its barrier, so a failed one is not repeated at once.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

/// Returns a connection whose history contains the standby's, or `None` if that takes a snapshot.
pub(super) async fn connect(cx: &Context) -> Result<Option<Source>, Status> {
    let (source, _) = cx.link.dial().await?;
    match prove(cx, &source).await {
        Ok(is_proved) => Ok(is_proved.then_some(source)),
        Err(error) if error.code() == Code::FailedPrecondition => Err(error),
        Err(error) if source.head().await.is_err() => Err(link::unreadable(error)),
        Err(error) => {
            sleep(FAILURE_PAUSE).await;
            Err(error)
        }
    }
}

async fn prove(cx: &Context, source: &Source) -> Result<bool, Status> {
    let writer = Writer::new(cx).await?;
    // A barrier would interrupt the leader's download, so it is written only if a proof can follow.
    if provable(cx, &writer.state, source).await?.is_none() {
        return Ok(false);
    }
    writer.write_barrier().await?;
    let state = cx.local.current_state().await?;
    let Some(verdict) = provable(cx, &state, source).await? else { return Ok(false) };
    if verdict == Verdict::Contained && has_last_changes(cx, source, state.revision).await? {
        return Ok(true);
    }
    match compare_at(cx, source, state.revision).await {
        Ok(comparison) if comparison.hash == comparison.source_hash => Ok(true),
        Ok(_) => Err(mismatch::stop(cx, Mismatch::Keys).await),
        Err(error) if is(&error, &COMPACTED) => Ok(false),
        Err(error) => Err(error),
    }
}

/// The verdict of the history IDs, unless the standby needs a snapshot.
async fn provable(
    cx: &Context,
    state: &StandbyState,
    source: &Source,
) -> Result<Option<Verdict>, Status> {
    let (standby, verdict) = (state.standby.unwrap_or_default(), judge(cx, state, source).await?);
    // No read shows a part of a revision, so only its ID can vouch for it.
    let is_provable = !standby.is_loading()
        && (verdict == Verdict::Contained || standby.is_complete(state.revision))
        && !source.is_compacted(state.revision).await?;
    Ok(is_provable.then_some(verdict))
}

/// Fails if the source's cluster ID, revision or history IDs rule it out. Read `state` before the call.
pub(super) async fn judge(
    cx: &Context,
    state: &StandbyState,
    source: &Source,
) -> Result<Verdict, Status> {
    check_head(cx, state, source.head().await?).await?;
    let (history, mark) = (source.history().await?, state.standby.unwrap_or_default().mark);
    match history.judge(mark.id, newest_revision(state)) {
        Verdict::Diverged => Err(mismatch::stop(cx, Mismatch::HistoryId).await),
        verdict => Ok(verdict),
    }
}

/// Fails if the source is another cluster, or has gone back. Read `state` before `head`.
pub(super) async fn check_head(
    cx: &Context,
    state: &StandbyState,
    head: Head,
) -> Result<(), Status> {
    mismatch::check(cx, state).await?;
    let standby = state.standby.unwrap_or_default();
    if standby.is_promoted {
        return Err(Status::failed_precondition(api::status::NOT_STANDBY.message));
    }
    if standby.source_id != 0 && standby.source_id != head.cluster_id {
        return Err(Status::failed_precondition(format!(
            "--follow names cluster {:x}, but this standby is a copy of cluster {:x}; correct the \
             flag, or create a new standby",
            head.cluster_id, standby.source_id
        )));
    }
    if head.revision < newest_revision(state) {
        return Err(mismatch::stop(cx, Mismatch::Behind).await);
    }
    Ok(())
}

/// The newest revision of which the standby has anything.
fn newest_revision(state: &StandbyState) -> i64 {
    let standby = state.standby.unwrap_or_default();
    state.revision.max(standby.last.main).max(standby.mark.revision)
}

/// Whether the standby has the source's first changes of `revision`, as far as the source still shows
/// them. A virtual machine that is put back with its memory keeps its leader, and so its history ID.
async fn has_last_changes(cx: &Context, source: &Source, revision: i64) -> Result<bool, Status> {
    if revision == 1 {
        return Ok(true);
    }
    let revisions = match timeout(LAST_CHANGES_WAIT, source.changes(revision).next()).await {
        Ok(Ok(revisions)) => revisions,
        Ok(Err(ChangesError::Unavailable(_))) => return Ok(true),
        Ok(Err(ChangesError::Interrupted(error))) => return Err(error),
        Err(_) => return Ok(false),
    };
    let by_key: BTreeMap<_, _> = revisions[0].changes.iter().map(|it| (&it.kv.key, it)).collect();
    for (key, change) in by_key.into_iter().take(LAST_CHANGES_MAX) {
        let own = cx.local.range(RangeRequest { key, revision, ..RangeRequest::default() }).await?;
        if own.kvs.iter().next() != (!change.is_deletion).then(|| KeyValue::from(&change.kv)) {
            return Ok(false);
        }
    }
    Ok(true)
}
