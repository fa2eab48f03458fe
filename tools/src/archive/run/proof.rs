//! Finds out whether the history behind a connection contains a series, or equals that behind another
//! connection. History IDs decide where both sides have them, and otherwise the keys do.
//!
//! Invariant: equal cluster IDs and revision numbers are never taken as proof.

use std::time::Duration;

use member::remote::source::{ChangesError, Source, Verdict};
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::{HashKvRequest, HashKvResponse};
use tonic::Status;

use super::context::Job;
use super::key_digest::KeyDigest;
use crate::archive::error::{ArchiveError, defect_of};
use crate::archive::segment::{Header, Revision};

/// The longest wait for the last revision without progress.
const WATCH_TIMEOUT: Duration = Duration::from_secs(30);
const HASH_TIMEOUT: Duration = Duration::from_secs(300);

/// How a source's history relates to a series.
#[derive(Debug)]
pub(super) enum Finding {
    Contained,
    Differs(String),
    Unproved(String),
}

/// Judges a source at revision `head`. `series` is the header of an open segment that is empty.
pub(super) async fn judge(
    job: &Job,
    series: &Header,
    source: &Source,
    head: i64,
) -> Result<Finding, ArchiveError> {
    let (last, history) = (series.last_revision, source.history().await?);
    let verdict = history.judge(series.history_id, last);
    let replaced = || Finding::Differs("it was restored, rebuilt or created again".to_owned());
    if head < last {
        return Ok(Finding::Differs(format!(
            "it is at revision {head}, and the archive at {last}"
        )));
    }
    if verdict == Verdict::Replaced
        || series.identity.zip(history.identity()).is_some_and(|(ours, its)| ours != its)
    {
        return Ok(replaced());
    }
    if verdict == Verdict::Diverged {
        return Ok(Finding::Differs(format!("another leader wrote its revision {last}")));
    }
    if let Some(ours) = series.last_digest
        && digest_of(job, source, last).await?.is_some_and(|its| its != ours)
    {
        return Ok(Finding::Differs(format!("it has other changes in revision {last}")));
    }
    if verdict == Verdict::Contained {
        return Ok(Finding::Contained);
    }
    // A store never loses its IDs, but a restored one may have none yet.
    let has_lost_ids = series.history_id.is_some() && history.identity().is_none();
    Ok(match compare_keys(job, series, source, head).await? {
        Finding::Unproved(_) if has_lost_ids => replaced(),
        finding => finding,
    })
}

/// The digest of a revision's changes, unless a compaction may have removed some.
async fn digest_of(job: &Job, source: &Source, number: i64) -> Result<Option<u32>, Status> {
    let (mut changes, mut digest) =
        (source.changes_within(number, job.context.buffer_size_bytes()), 0);
    loop {
        let parts = match source.within(WATCH_TIMEOUT, async { Ok(changes.next().await) }).await? {
            Ok(parts) => parts,
            Err(ChangesError::Unavailable(_)) => return Ok(None),
            Err(ChangesError::Interrupted(status)) => return Err(status),
        };
        for part in parts.into_iter().map(Revision::from) {
            digest = part.digest_after(digest);
            if !part.has_more {
                return Ok(Some(digest));
            }
        }
    }
}

/// If all keys are equal at the series' last revision, the source's later revisions turn the series'
/// state into the source's own.
async fn compare_keys(
    job: &Job,
    series: &Header,
    source: &Source,
    head: i64,
) -> Result<Finding, ArchiveError> {
    let last = series.last_revision;
    if let Some(compacted) = source.compaction_after(last, head).await? {
        return Ok(Finding::Unproved(format!("the cluster has compacted at revision {compacted}")));
    }
    let unproved = |cause: &str| {
        Ok(Finding::Unproved(format!("the keys at revision {last} cannot be compared: {cause}")))
    };
    let Some(base) = &series.base else { return unproved("there is no base") };
    let _slot = job.context.comparison_slots.acquire().await;
    let ours = match defect_of(KeyDigest::of_archive(job, base, series).await)? {
        Ok(ours) => ours,
        Err(defect) => return unproved(&defect.to_string()),
    };
    match ours.equals_source(source, last).await {
        Ok(true) => Ok(Finding::Contained),
        Ok(false) => Ok(Finding::Differs(format!("it has other keys at revision {last}"))),
        Err(status) => {
            // If the connection has failed, the next one can still give the proof.
            source.head().await?;
            unproved(status.message())
        }
    }
}

/// Whether `other` is proved to have the history that `proved` has now.
pub(super) async fn is_same_history(proved: &Source, other: &Source) -> Result<bool, Status> {
    let revision = proved.head().await?.revision;
    if other.head().await?.revision < revision {
        return Ok(false);
    }
    if let Some(id) = proved.history().await?.id_at(revision) {
        return Ok(other.history().await?.judge(Some(id), revision) == Verdict::Contained);
    }
    let (ours, its) = tokio::join!(hash_of(proved, revision), hash_of(other, revision));
    Ok(ours.is_some() && ours == its)
}

async fn hash_of(source: &Source, revision: i64) -> Option<(u32, i64)> {
    let response = source.call_within(HASH_TIMEOUT, Method::HashKv, HashKvRequest { revision });
    response.await.ok().map(|it: HashKvResponse| (it.hash, it.compact_revision))
}
