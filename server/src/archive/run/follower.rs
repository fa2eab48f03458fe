//! Keeps one group's series going: connects, checks that the cluster still has the series' history,
//! runs a session, and decides what to do when that ends.
//!
//! Invariants:
//! - Nothing is added to a chain from a cluster whose history is known to differ from the chain's.
//! - A process that another has overtaken writes nothing until the series has been quiet for a while.

use std::time::Duration;

use serde_json::json;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::appender::Appender;
use super::bases::Bases;
use super::context::Warning;
use super::session::{End, Job, Session, stored};
use crate::archive::error::{ArchiveError, defect_of};
use crate::archive::series::{Series, Span};
use crate::archive::time::now_us;
use crate::log::LogLevel;
use crate::source::{Changes, Revision, Source};

const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The longest wait for the revision that shows whether the history is the same.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(30);

/// Follows a group until the job is stopped.
///
/// # Errors
/// The cluster is not the one that the archive belongs to.
pub(super) async fn follow(job: Job) -> Result<(), ArchiveError> {
    let mut is_overtaken = false;
    loop {
        let mut series = tokio::select! {
            series = open(&job, is_overtaken) => series,
            () = job.stopped() => return Ok(()),
        };
        let (mut bases, mut gap, mut warning) = (Bases::new(), None, Warning::default());
        loop {
            match attempt(&job, &mut series, &mut bases, &mut gap).await {
                End::Stopped => return Ok(()),
                End::Overtaken => break,
                End::Gap(reason) => gap = Some(reason),
                End::Error(error @ ArchiveError::Refused(_)) => return Err(error),
                End::Error(error) => {
                    job.metrics.errors.add(1);
                    warning.log(&job.logger, "cannot follow the keyspace; trying again", error);
                }
            }
            tokio::select! {
                () = sleep(RETRY_DELAY) => {}
                () = job.stopped() => return Ok(()),
            }
        }
        is_overtaken = true;
        let message = "another process writes to the archive; waiting until it stops";
        job.logger.log(LogLevel::Warn, message, &[]);
    }
}

/// Reads the series, however long the archive is unavailable.
async fn open(job: &Job, is_overtaken: bool) -> Appender {
    let mut warning = Warning::default();
    loop {
        match try_open(job, is_overtaken).await {
            Ok(series) => return series,
            Err(error) => {
                job.metrics.errors.add(1);
                warning.log(&job.logger, "cannot read the archive; trying again", error);
                sleep(job.context.poll_interval()).await;
            }
        }
    }
}

async fn try_open(job: &Job, is_overtaken: bool) -> Result<Appender, ArchiveError> {
    let (context, group) = (&job.context, &job.route.group);
    loop {
        let series = Series::open(&context.store, group).await?;
        let (mut defects, mut is_broken) = (series.defects.clone(), false);
        if let Some(Span { base, .. }) = series.spans.last() {
            defects.extend(defect_of(series.find_base(base).await)?.err());
            is_broken = defects.iter().any(|defect| base.replay_from <= defect.sequence);
        }
        let mut series = Appender::new(context, series, job.metrics.clone())?;
        if is_broken {
            series.require_base();
        }
        if is_overtaken {
            sleep(context.idle_interval() * 2).await;
            // Retention may have removed the next segment again, so look at the end as well.
            let next = series.header().sequence;
            let is_quiet = context.store.size_of(&group.segment_path(next)).await?.is_none()
                && Series::open(&context.store, group).await?.sequences.last() < Some(&next);
            if !is_quiet {
                continue;
            }
        }
        for defect in defects.iter().take(10) {
            let message =
                "a file of the archive is missing or corrupt; run `corestone backup verify`";
            job.logger.log(LogLevel::Error, message, &[("error", json!(defect.to_string()))]);
        }
        return Ok(series);
    }
}

/// Runs one session. `gap` says why the last one could not continue the chain, if so.
async fn attempt(
    job: &Job,
    series: &mut Appender,
    bases: &mut Bases,
    gap: &mut Option<String>,
) -> End {
    let connected = tokio::select! {
        connected = connect(job, series, gap.is_some()) => connected,
        () = job.stopped() => return End::Stopped,
    };
    let Connected { source, revision, asked_at_us, first, changes } = match connected {
        Ok(connected) => connected,
        Err(end) => return end,
    };
    if gap.is_some() || !series.has_chain() {
        if let Some(reason) = gap.take() {
            job.metrics.gaps.add(1);
            let fields = [
                ("reason", json!(reason)),
                ("archived-revision", json!(series.header().last_revision)),
                ("revision", json!(revision)),
            ];
            let message = "the archive has a gap and continues with a new base; keep more history";
            job.logger.log(LogLevel::Warn, message, &fields);
        }
        *bases = Bases::new();
        if let Err(overtaken) =
            series.begin_chain(job.route.cluster_id, revision, asked_at_us).await
        {
            return overtaken.into();
        }
    }
    let fields = [
        ("endpoint", json!(source.endpoint().to_string())),
        ("revision", json!(series.header().last_revision)),
    ];
    job.logger.log(LogLevel::Info, "following the keyspace", &fields);
    Session::new(job, series, bases, source).run(first, changes).await
}

struct Connected {
    source: Source,
    /// The group's revision, and a time before it was requested.
    revision: i64,
    asked_at_us: i64,
    /// The revisions that `changes` has delivered already.
    first: Vec<Revision>,
    changes: Changes,
}

/// Starts to watch where the chain ends, or at the group's revision if a new chain is needed.
async fn connect(job: &Job, series: &Appender, has_gap: bool) -> Result<Connected, End> {
    let (cluster, header, asked_at_us) = (&job.context.cluster, series.header(), now_us());
    let (source, head) = cluster.connect(&job.route).await?;
    let (revision, is_continued) = (head.revision, series.has_chain() && !has_gap);
    if revision < header.last_revision.max(1) {
        let fact =
            format!("is at revision {revision}, and the archive at {}", header.last_revision);
        return Err(diverged(job, &fact).await.into());
    }
    let last = if is_continued { header.last_revision } else { revision };
    // The watch repeats the last revision, unless a compaction may have removed a part of it.
    let start = match source.compaction_after(last - 1, revision).await? {
        Some(compacted) if last < compacted => {
            return Err(End::Gap(format!("the cluster has compacted at revision {compacted}")));
        }
        None if 1 < last => last,
        _ => last + 1,
    };
    let mut changes = source.changes_within(start, job.context.buffer_size_bytes());
    let mut first = Vec::new();
    if let Some(digest) = header.last_digest.filter(|_| is_continued && start == last) {
        let silent = |_| Status::deadline_exceeded("the watch delivers nothing");
        first = timeout(HISTORY_TIMEOUT, changes.next()).await.map_err(silent)??;
        if first.first().is_some_and(|first| stored(first.clone(), 0).digest() != digest) {
            let fact = format!("has other changes in revision {last} than the archive");
            return Err(diverged(job, &fact).await.into());
        }
    }
    cluster.confirm(&job.route).await?;
    Ok(Connected { source, revision, asked_at_us, first, changes })
}

/// The error for a group whose history differs from the series'.
async fn diverged(job: &Job, fact: &str) -> ArchiveError {
    // A new keyspace of the same name has another history too, and that is no reason to stop.
    job.context.cluster.confirm(&job.route).await.err().unwrap_or_else(|| {
        ArchiveError::Refused(format!(
            "keyspace {} {fact}, so the cluster was restored or replaced; keep this archive for the \
             old history, and give --to a new destination",
            job.route.group
        ))
    })
}
