//! Copies the source into the standby while this member leads it: a snapshot if one is needed, then
//! the stream of revisions. Leases, compactions and users have no events, so they are polled.
//!
//! After any failure, the copying begins again from what the store has, with the source's next member.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use api::status::{
    self, NO_SPACE, PERMISSION_DENIED, STANDBY_STEP_OUTDATED, TOO_MANY_REQUESTS, USER_EMPTY,
};
use engine::command::standby::AuthVersion;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::leases::SourceLeases;
use super::link::is_standby;
use super::writer::Writer;
use super::{Context, base, is, snapshot, text_of};
use crate::source::{ChangesError, Source};

/// How often a member looks whether it leads.
const ROLE_INTERVAL: Duration = Duration::from_millis(50);
/// How often the source's leases and compact revision are read.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often the version of its users is read. Each time, etcd writes a log entry.
const ACCOUNTS_INTERVAL: Duration = Duration::from_secs(5);
/// A watch that stays silent for this long, although the source has newer revisions, is replaced.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The pause after a failure doubles between these limits.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// After a failure that needs an operator, the pause is this long, because an attempt may download a
/// snapshot.
const PAUSE_FOR_OPERATOR: Duration = Duration::from_secs(10);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Something that the polling has found.
enum Polled {
    Step(Vec<u8>),
    Compaction(i64),
    Failure(Status),
}

pub(super) async fn run(cx: Arc<Context>) {
    let (mut pause, mut next_warning) = (PAUSE_MIN, Instant::now());
    loop {
        match cx.local.state().await {
            Ok(state) if state.standby.is_none() => {
                let message = "--follow is ignored: only a new cluster can become a standby; remove \
                               the flag, or start all members with it on empty data directories";
                return cx.logger.warn(message, &[]);
            }
            Ok(state) if !is_standby(&state) => return,
            Ok(state) if state.is_leader => {}
            _ => {
                sleep(ROLE_INTERVAL).await;
                continue;
            }
        }
        let started_at = Instant::now();
        let error = tokio::select! {
            Err(error) = copy(&cx) => error,
            () = until_deposed(&cx) => {
                cx.link.set_copy_error(String::new());
                continue;
            }
        };
        // A promotion is being prepared, or has just ended.
        if is(&error, &STANDBY_STEP_OUTDATED)
            || cx.local.state().await.is_ok_and(|it| !is_standby(&it))
        {
            continue;
        }
        let text = explain(&error);
        if next_warning <= Instant::now() {
            next_warning = Instant::now() + WARNING_INTERVAL;
            let message = "the standby cannot copy its source, and will try again";
            cx.logger.warn(message, &[("error", json!(text))]);
        }
        cx.link.set_copy_error(text);
        pause =
            if POLL_INTERVAL < started_at.elapsed() { PAUSE_MIN } else { PAUSE_MAX.min(2 * pause) };
        sleep(if needs_operator(&error) { PAUSE_FOR_OPERATOR } else { pause }).await;
    }
}

fn needs_operator(error: &Status) -> bool {
    use tonic::Code::{
        DataLoss, FailedPrecondition, InvalidArgument, OutOfRange, ResourceExhausted,
    };
    matches!(
        error.code(),
        DataLoss | FailedPrecondition | InvalidArgument | OutOfRange | ResourceExhausted
    ) && !is(error, &TOO_MANY_REQUESTS)
}

/// An error of the copying, with its remedy if it has one.
pub(super) fn explain(error: &Status) -> String {
    let mentions = |refusal: &status::Status| error.message().ends_with(&*refusal.message);
    let advice = if mentions(&NO_SPACE) {
        "; raise the standby's --quota-backend-bytes and disarm its alarm"
    } else if mentions(&PERMISSION_DENIED) || mentions(&USER_EMPTY) {
        "; --follow-user must name a user with the role root on the source"
    } else {
        ""
    };
    text_of(error) + advice
}

async fn until_deposed(cx: &Context) {
    while cx.local.state().await.is_ok_and(|state| state.is_leader && is_standby(&state)) {
        sleep(ROLE_INTERVAL).await;
    }
}

async fn copy(cx: &Context) -> Result<Infallible, Status> {
    let mut writer = Writer::new(&cx.local).await?;
    let (source, head) = cx.link.connect(&writer.state).await?;
    let mut needs_snapshot = !writer.standby().has_base || writer.standby().loading.is_some();
    loop {
        if needs_snapshot {
            base::load(cx, &mut writer, &source, head.cluster_id).await?;
        }
        let missing = stream(cx, &mut writer, &source).await?;
        let message = "the source has compacted a revision that the standby lacks, so the standby \
                       needs a new snapshot; if this repeats, let the source keep more history";
        cx.logger.warn(message, &[("revision", json!(missing))]);
        needs_snapshot = true;
        sleep(POLL_INTERVAL).await;
    }
}

/// Copies the source until it lacks a revision, and returns that revision.
async fn stream(cx: &Context, writer: &mut Writer<'_>, source: &Source) -> Result<i64, Status> {
    let first = writer.state.revision + 1;
    let fields = [("source", json!(source.endpoint().to_string())), ("revision", json!(first))];
    cx.logger.info("the standby is following its source", &fields);
    let mut changes = source.changes(first);
    let (found, mut polled) = mpsc::channel(1);
    let (accounts, mut compact_revision) = (writer.standby().accounts, 0);
    let write = async {
        loop {
            tokio::select! {
                revisions = changes.next() => match revisions {
                    Ok(revisions) => writer.write_revisions(&revisions).await?,
                    Err(ChangesError::Unavailable(revision)) => return Ok(revision),
                    Err(ChangesError::Interrupted(error)) => return Err(error),
                },
                Some(polled) = polled.recv() => match polled {
                    Polled::Step(step) => writer.write_encoded(step).await?,
                    Polled::Compaction(revision) => compact_revision = revision,
                    Polled::Failure(error) => {
                        // The source may be gone for good, so what has arrived is kept.
                        if let Ok(Ok(revisions)) = timeout(Duration::ZERO, changes.next()).await {
                            writer.write_revisions(&revisions).await?;
                        }
                        return Err(error);
                    }
                },
            }
            writer.compact(compact_revision).await?;
        }
    };
    // A failure waits for the writer, which would otherwise stop in the middle of a revision.
    let poll_all = async {
        let Err(error) =
            tokio::try_join!(poll(cx, source, &found), poll_accounts(cx, source, accounts, &found));
        found.send(Polled::Failure(error)).await.expect("the receiver outlives this");
        std::future::pending().await
    };
    tokio::select! {
        written = write => written,
        never = poll_all => never,
    }
}

/// Polls the leases and the compact revision, and fails if the member or its watch has stopped working.
async fn poll(
    cx: &Context,
    source: &Source,
    found: &mpsc::Sender<Polled>,
) -> Result<Infallible, Status> {
    let mut leases = SourceLeases::default();
    let (mut last_revision, mut progress_at) = (0, Instant::now());
    loop {
        let (head, state) = (source.head().await?, cx.local.state().await?);
        if last_revision < state.revision || head.revision <= state.revision {
            (last_revision, progress_at) = (state.revision, Instant::now());
        } else if SILENCE_MAX < progress_at.elapsed() {
            return Err(Status::unavailable("the source's watch has stopped sending revisions"));
        }
        let compaction = source.compaction_after(state.compact_revision, head.revision).await?;
        leases.refresh(source).await?;
        let steps = leases.steps(&cx.local).await?.into_iter().map(Polled::Step);
        for polled in steps.chain(compaction.map(Polled::Compaction)) {
            found.send(polled).await.expect("the receiver outlives this");
        }
        sleep(POLL_INTERVAL).await;
        cx.link.set_copy_error(String::new());
    }
}

/// Polls the users and roles. Those of a source that does not report their version are copied again only
/// at the promotion.
async fn poll_accounts(
    cx: &Context,
    source: &Source,
    mut known: AuthVersion,
    found: &mpsc::Sender<Polled>,
) -> Result<Infallible, Status> {
    loop {
        if snapshot::auth_version(source).await?.is_some_and(|version| version != known)
            && let Some((step, version)) = snapshot::accounts_after(cx, source, known).await?
        {
            found.send(Polled::Step(step)).await.expect("the receiver outlives this");
            known = version;
        }
        sleep(ACCOUNTS_INTERVAL).await;
    }
}
