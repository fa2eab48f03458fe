//! Keeps one group's series going: connects, proves that the cluster still has the series' history,
//! runs a session, and decides what to do when that ends.
//!
//! Invariants:
//! - A chain continues only over a connection whose history is proved to contain it. Without proof, a
//!   new chain begins. After a mismatch in any shard of the keyspace, a new timeline does.
//! - A process that another has overtaken writes nothing until the series has been quiet for a while.

use std::time::Duration;

use member::base::log::LogLevel;
use member::remote::source::{History, Source};
use serde_json::json;
use tokio::time::sleep;

use super::appender::Appender;
use super::bases::Bases;
use super::clock::uptime_us;
use super::context::{Job, Warning};
use super::health::{self, Health};
use super::proof::{self, Finding};
use super::session::{End, Session};
use crate::archive::error::{ArchiveError, defect_of};
use crate::archive::group::Group;
use crate::archive::series::{Series, Span};

const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long a shard waits for another before it logs that.
const SIBLING_WARNING_US: i64 = 30_000_000;

/// Follows a group until the job is stopped.
///
/// # Errors
/// The cluster is not the one that the archive belongs to, or no member serves the group.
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
                End::Superseded => {}
                End::Gap(reason) => gap = Some(reason),
                End::Error(error @ ArchiveError::Refused(_)) => return Err(error),
                End::Error(error) => {
                    job.metrics.errors.add(1);
                    warning.log(&job.logger, "cannot follow the keyspace; trying again", error);
                    if series.expire().await.is_err() {
                        break;
                    }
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
        let mut defects = series.defects.clone();
        if let Some(Span { base, .. }) = series.spans.last() {
            defects.extend(defect_of(series.find_base(base).await)?.err());
        }
        if is_overtaken {
            // This sets the metrics to what the other process has written.
            Health::new(job, &series, &defects);
            sleep(context.idle_interval() * 2).await;
            // Retention may have removed the next segment again, so look at the end as well.
            let next = series.last_sequence() + 1;
            let is_quiet = context.store.size_of(&group.segment_path(next)).await?.is_none()
                && Series::open(&context.store, group).await?.last_sequence() < next;
            if !is_quiet {
                continue;
            }
        }
        defects.iter().take(10).for_each(|defect| health::report(job, &defect.to_string()));
        job.siblings.raise_timeline(series.timeline());
        if group.shard == 0 && !group.is_default() {
            supersede_namesakes(job).await?;
        }
        return Appender::new(job, &series, &defects);
    }
}

/// Puts the keyspace in a later timeline than those that had its name and ID, but another number of
/// shards and so other paths.
async fn supersede_namesakes(job: &Job) -> Result<(), ArchiveError> {
    let (store, own) = (&job.context.store, &job.route.group);
    for other in store.groups().await? {
        if other != *own && other == (Group { shards: other.shards, ..own.clone() }) {
            job.siblings.raise_timeline(Series::open(store, &other).await?.timeline() + 1);
        }
    }
    Ok(())
}

/// Runs one session. `gap` says why the last one could not continue the chain, if so.
async fn attempt(
    job: &Job,
    series: &mut Appender,
    bases: &mut Bases,
    gap: &mut Option<String>,
) -> End {
    let connected = tokio::select! {
        connected = connect(job, series) => connected,
        () = job.stopped() => return End::Stopped,
    };
    let Connected { source, finding, timeline, revision, history, began_empty } = match connected {
        Ok(connected) => connected,
        Err(error) => return error.into(),
    };
    let reason = match (finding, gap.take()) {
        (Finding::Differs(reason) | Finding::Unproved(reason), _) => Some(reason),
        (Finding::Contained, gap) => gap,
    };
    let header = series.header();
    let is_new_timeline = header.timeline < timeline;
    if is_new_timeline || reason.is_some() || !series.has_chain() {
        let message = match is_new_timeline {
            true => "the keyspace has another history than the archive; beginning a new timeline",
            false => "the archive has a gap and continues with a new base; keep more history",
        };
        if is_new_timeline || (reason.is_some() && header.base.is_some()) {
            job.metrics.gaps.add(1);
            let fields = [
                ("reason", json!(reason.as_deref().unwrap_or("one of its shards differs"))),
                ("timeline", json!(timeline.to_string())),
                ("archived-revision", json!(header.last_revision)),
                ("revision", json!(revision)),
            ];
            job.logger.log(LogLevel::Warn, message, &fields);
        }
        *bases = Bases::new();
        if began_empty {
            series.note_empty_start();
        }
        if let Err(overtaken) = series.begin_chain(timeline, revision, &history).await {
            return overtaken.into();
        }
    } else {
        series.resume(&history);
    }
    let fields = [
        ("endpoint", json!(source.endpoint().to_string())),
        ("revision", json!(series.header().last_revision)),
    ];
    job.logger.log(LogLevel::Info, "following the keyspace", &fields);
    Session::new(job, series, bases, source).run().await
}

struct Connected {
    source: Source,
    finding: Finding,
    /// The timeline that the source's revisions belong to.
    timeline: u64,
    /// The group's revision, and its history up to there.
    revision: i64,
    history: History,
    /// Whether a new store has taken the place of the archived one.
    began_empty: bool,
}

async fn connect(job: &Job, series: &Appender) -> Result<Connected, ArchiveError> {
    let (cluster, header) = (&job.context.cluster, series.header());
    let (source, head) = cluster.connect(&job.route).await?;
    let connected_at_us = uptime_us();
    let finding = match header.last_revision {
        0 => Finding::Contained,
        _ => proof::judge(job, header, &source, head.revision).await?,
    };
    // Until every shard has a new base, a restore would combine the two sides of an unproved gap.
    let may_mix = 1 < job.route.group.shards
        && header.base.is_some()
        && matches!(finding, Finding::Unproved(_));
    if may_mix || matches!(finding, Finding::Differs(_)) {
        // A new keyspace of the same name has another history too, but gets a series of its own.
        cluster.confirm(&job.route).await?;
        job.siblings.raise_timeline(header.timeline + 1);
    }
    job.siblings.note_connection(uptime_us());
    wait_for_siblings(job, &source, connected_at_us).await?;
    let timeline = job.siblings.timeline();
    let (revision, history) = (source.head().await?.revision, source.history().await?);
    cluster.confirm(&job.route).await?;
    if revision < head.revision.max(1) {
        return Err(ArchiveError::Failed("the revision has gone back".to_owned()));
    }
    // A restore compacts the store, and a directory that was put back keeps its identity.
    let began_empty = !job.route.can_be_dropped
        && header.identity.is_some_and(|ours| Some(ours) != history.identity())
        && !source.is_compacted(1).await?;
    Ok(Connected { source, finding, timeline, revision, history, began_empty })
}

/// Waits until every shard of the keyspace has judged the history that it had after `since_us`.
async fn wait_for_siblings(job: &Job, source: &Source, since_us: i64) -> Result<(), ArchiveError> {
    let mut warning = Warning::default();
    loop {
        let asked_at_us = uptime_us();
        source.head().await?;
        job.siblings.confirm(job.route.group.shard, asked_at_us);
        let Some(shard) = job.siblings.silent_since(since_us).next() else { return Ok(()) };
        if since_us + SIBLING_WARNING_US < asked_at_us {
            let error = format!("the history of shard {shard} must be checked first");
            warning.log(&job.logger, "cannot follow the keyspace; trying again", error);
        }
        sleep(job.context.poll_interval() / 4).await;
    }
}
