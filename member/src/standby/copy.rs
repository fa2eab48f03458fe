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
use net::etcd::proto::etcdserverpb::StatusResponse;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::leases::{LeasePoll, write_with_leases};
use super::link::{self, is_standby};
use super::writer::Writer;
use super::{Context, base, is, mismatch, proof, snapshot, text_of};
use crate::remote::source::{ChangesError, Source};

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
/// A standby with its source's cluster ID stays at least this many Raft terms ahead of it.
const TERM_LEAD: u64 = 1_000;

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
            Ok(state) if mismatch::check(&cx, &state).await.is_err() => return,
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
        // A member has written a barrier, the standby has stopped, or a promotion is under way.
        if is(&error, &STANDBY_STEP_OUTDATED)
            || cx.mismatch.get().is_some()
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
        if needs_operator(&error) {
            sleep(PAUSE_FOR_OPERATOR).await;
        } else {
            cx.link.distrust(error);
            sleep(pause).await;
        }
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
        "; raise the standby's --quota-backend-bytes, or free space on its disks"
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
    let proved = link::try_head(cx, &cx.local.current_state().await?).await?;
    // A connection of its own keeps the bulk data out of the way of reads.
    let source = match &proved {
        Some((source, _)) => cx.link.duplicate(source).await?,
        None => cx.link.dial().await?.0,
    };
    lead_in_terms(cx, &source.status().await?).await?;
    let mut writer = Writer::copying(cx, &source).await?;
    if proved.is_some() && !writer.standby().is_loading() {
        // The stores may have been compared for lack of an ID. The next proof can then use one.
        let revision = writer.state.revision.max(writer.standby().last.main);
        writer.mark(source.history().await?.id_at(revision), revision).await?;
        stream(cx, &mut writer, &source).await?;
    }
    drop(proved);
    loop {
        if writer.standby().is_complete(writer.state.revision) {
            let message = "the source has compacted a revision that the standby lacks, so the standby \
                           needs a new snapshot; if this repeats, let the source keep more history";
            cx.logger.warn(message, &[("revision", json!(writer.state.revision + 1))]);
        }
        base::load(cx, &mut writer, &source).await?;
        stream(cx, &mut writer, &source).await?;
        sleep(POLL_INTERVAL).await;
    }
}

/// Clients such as Patroni refuse a lower term from a cluster ID that they know. The lead covers the
/// elections that the source may hold unseen before a promotion.
async fn lead_in_terms(cx: &Context, status: &StatusResponse) -> Result<(), Status> {
    let (state, term) = (cx.local.state().await?, status.raft_term.min(u64::MAX >> 2));
    let has_same_id = status.header.is_some_and(|header| header.cluster_id == state.cluster_id);
    match has_same_id && state.term < term + TERM_LEAD {
        true => cx.local.raise_term(term + 2 * TERM_LEAD).await,
        false => Ok(()),
    }
}

/// Copies the source until it lacks the next revision.
async fn stream(cx: &Context, writer: &mut Writer<'_>, source: &Source) -> Result<(), Status> {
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
                    Ok(revisions) => write_with_leases(&cx.local, writer, source, &revisions).await?,
                    Err(ChangesError::Unavailable(_)) => return Ok(()),
                    Err(ChangesError::Interrupted(error)) => return Err(link::unreadable(error)),
                },
                Some(polled) = polled.recv() => match polled {
                    Polled::Step(step) => writer.write_encoded(step).await?,
                    Polled::Compaction(revision) => compact_revision = revision,
                    Polled::Failure(error) => {
                        // The source may be gone for good, so what has arrived is kept.
                        if let Ok(Ok(revisions)) = timeout(Duration::ZERO, changes.next()).await {
                            write_with_leases(&cx.local, writer, source, &revisions).await?;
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
    let (mut leases, mut log_end) = (LeasePoll::default(), (0, 0));
    let (mut last_position, mut progress_at) = ((0, None), Instant::now());
    loop {
        let (state, head) = (cx.local.state().await?, source.head().await?);
        proof::check_head(cx, &state, head).await?;
        let status = source.status().await?;
        // A proxy can hide that its member was replaced.
        let member_id = status.header.unwrap_or_default().member_id;
        if log_end.0 == member_id && status.raft_index < log_end.1 {
            return Err(Status::unavailable("the log index of the source's member has gone back"));
        }
        log_end = (member_id, status.raft_index);
        lead_in_terms(cx, &status).await?;
        let position = (state.revision, state.standby.map(|standby| standby.last));
        if last_position < position || head.revision <= state.revision {
            (last_position, progress_at) = (position, Instant::now());
        } else if SILENCE_MAX < progress_at.elapsed() {
            return Err(Status::unavailable("the source's watch has stopped sending revisions"));
        }
        let compaction = source.compaction_after(state.compact_revision, head.revision).await?;
        let steps = leases.steps(&cx.local, source).await?;
        let mut all: Vec<_> = steps.iter().map(|step| Polled::Step(step.encode(0))).collect();
        all.extend(compaction.map(Polled::Compaction));
        for polled in all {
            found.send(polled).await.expect("the receiver outlives this");
        }
        if source.transfers_during(POLL_INTERVAL).await {
            progress_at = Instant::now();
        }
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
