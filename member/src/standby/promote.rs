//! Makes a standby writable. Any member can do that, while the leader goes on copying.
//!
//! Invariants:
//! - Unless it is forced, a promotion happens at a revision at which the source has stopped, with its
//!   leases and users, after the two stores have compared equal.
//! - A fence is never lifted here, because another request may have promoted the standby behind it.

use std::time::Duration;

use api::revision::Raise;
use api::status::{NOT_STANDBY, STANDBY_STEP_OUTDATED};
use engine::command::standby::Step;
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{Comparison, PromoteRequest, PromoteResponse};
use net::etcd::proto::etcdserverpb::alarm_request::AlarmAction;
use net::etcd::proto::etcdserverpb::{AlarmRequest, AlarmResponse, AlarmType};
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;

use super::compare::compare;
use super::leases::LeasePoll;
use super::link::{self, is_standby};
use super::writer::Writer;
use super::{Context, is, mismatch, quota, snapshot};
use crate::driver::clock::unix_us;
use crate::remote::source::{Kind, Source};

/// A source without a fence counts as stopped when it has not changed for this long.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// The stores are compared only after this part of that time.
const PRECHECK_TIME: Duration = Duration::from_millis(100);
/// Behind a fence, only the standby's own leader can spoil an attempt, and one attempt may outlast the
/// wait.
const FENCED_ATTEMPTS_MIN: u32 = 3;
const WAIT_DEFAULT: Duration = Duration::from_secs(5);
const WAIT_MAX: Duration = Duration::from_secs(3_600);

pub(super) async fn run(cx: &Context, request: PromoteRequest) -> Result<PromoteResponse, Status> {
    let wait = match u64::try_from(request.wait_ms) {
        Ok(0) | Err(_) => WAIT_DEFAULT,
        Ok(wait_ms) => WAIT_MAX.min(Duration::from_millis(wait_ms)),
    };
    let state = cx.local.current_state().await?;
    if !is_standby(&state) {
        return Ok(PromoteResponse { revision: state.revision, comparison: None });
    }
    if request.bump_revision != 0 {
        return force(cx, Raise::by(request.bump_revision)).await;
    }
    mismatch::check(cx, &state).await?;
    let (source, head) = link::head(cx, &state).await.map_err(|error| {
        Status::unavailable(format!("{}; if it is gone for good, use --force", error.message()))
    })?;
    cx.local.catch_up(head.revision, Instant::now() + wait).await?;
    quota::check_promotion(&cx.local.state().await?)?;
    if !request.fence {
        return promote(cx, &source, false, wait).await;
    }
    if source.kind().await? == Kind::Standby {
        return Err(Status::failed_precondition(
            "the source is a standby itself, so a fence on it would stop no client; promote it first",
        ));
    }
    // What can fail or take long is tried while the source still serves its clients.
    verify(cx, &source).await?;
    let fenced = |error: Status| {
        let advice = "the source may be fenced: promote again, or run `etcdctl alarm disarm` on it \
                      once `corestone ctl follow status` shows that the standby is not promoted";
        Status::aborted(format!("{}; {advice}", error.message()))
    };
    fence(cx, &source).await.map_err(fenced)?;
    promote(cx, &source, true, wait).await.map_err(fenced)
}

/// Raises the source's CORRUPT alarm, under which it refuses all writes and expires no lease.
async fn fence(cx: &Context, source: &Source) -> Result<(), Status> {
    let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Corrupt.into());
    let request = AlarmRequest { action, alarm, ..Default::default() };
    source.call::<AlarmResponse>(Method::Alarm, request).await?;
    let fields = [("source", json!(source.endpoint().to_string()))];
    cx.logger.info("the source is fenced with its CORRUPT alarm, and refuses writes", &fields);
    Ok(())
}

pub(super) async fn has_fence(source: &Source) -> Result<bool, Status> {
    let request = AlarmRequest { action: AlarmAction::Get.into(), ..Default::default() };
    let response: AlarmResponse = source.call(Method::Alarm, request).await?;
    Ok(response.alarms.iter().any(|it| it.alarm() == AlarmType::Corrupt))
}

async fn promote(
    cx: &Context,
    source: &Source,
    is_fenced: bool,
    wait: Duration,
) -> Result<PromoteResponse, Status> {
    let deadline = Instant::now() + wait;
    let mut attempts_due = if is_fenced { FENCED_ATTEMPTS_MIN } else { 1 };
    loop {
        attempts_due = attempts_due.saturating_sub(1);
        match attempt(cx, source, is_fenced, deadline).await {
            Ok(Some(promoted)) => return Ok(promoted),
            Err(error) if is(&error, &NOT_STANDBY) => {
                let revision = cx.local.current_state().await?.revision;
                return Ok(PromoteResponse { revision, comparison: None });
            }
            Err(error) if !is(&error, &STANDBY_STEP_OUTDATED) => return Err(error),
            _ if attempts_due == 0 && deadline <= Instant::now() => {
                return Err(Status::failed_precondition(format!(
                    "the standby is not promoted, because its source has kept changing for {wait:?}; \
                     stop the source's clients, or use --fence"
                )));
            }
            _ => {}
        }
    }
}

/// Promotes the standby, or returns `None` if the source has changed meanwhile.
async fn attempt(
    cx: &Context,
    source: &Source,
    is_fenced: bool,
    deadline: Instant,
) -> Result<Option<PromoteResponse>, Status> {
    let quiet_time = if is_fenced { Duration::ZERO } else { QUIET_TIME };
    let (head, quiet_until) = (source.head().await?, Instant::now() + quiet_time);
    sleep(PRECHECK_TIME.min(quiet_time)).await;
    if source.head().await? != head {
        return Ok(None);
    }
    cx.local.catch_up(head.revision, deadline.max(quiet_until)).await?;
    let mut writer = Writer::new(cx).await?;
    let mut leases = LeasePoll::default();
    writer.write_all(&leases.steps(&cx.local, source).await?).await?;
    let compaction = source.compaction_after(writer.state.compact_revision, head.revision).await?;
    writer.compact(compaction.unwrap_or(0)).await?;
    if let Some((step, _)) = snapshot::accounts_after(cx, source, writer.standby().accounts).await?
    {
        writer.write_encoded(step).await?;
    }
    // After a step of the leader, the promotion would be refused, so the comparison would be wasted.
    if cx.local.state().await?.standby.unwrap_or_default().sequence != writer.standby().sequence {
        return Ok(None);
    }
    let comparison = verify(cx, source).await?;
    sleep_until(quiet_until).await;

    let (revision, accounts) = (head.revision, writer.standby().accounts);
    // The revision is read last, so that a write has the least time to go unnoticed.
    let is_unchanged = (comparison.revision, writer.state.revision) == (revision, revision)
        && snapshot::auth_version(source).await?.is_none_or(|version| version == accounts)
        && !leases.has_new(source).await?
        && source.head().await? == head;
    if !is_unchanged {
        return Ok(None);
    }
    if is_fenced && !has_fence(source).await? {
        return Err(Status::aborted("the standby is not promoted, because the fence was lifted"));
    }
    writer.write(&Step::Promote { bump: 0 }).await?;
    Ok(Some(PromoteResponse { revision, comparison: Some(comparison) }))
}

async fn verify(cx: &Context, source: &Source) -> Result<Comparison, Status> {
    let comparison = compare(cx, source).await?;
    let Comparison { revision, hash, source_hash, .. } = comparison;
    if hash != source_hash {
        return Err(Status::data_loss(format!(
            "the standby is not promoted, because at revision {revision} its hash is {hash} and the \
             source's is {source_hash}; check the source's members with `etcdctl endpoint hashkv \
             --cluster`, and create a new standby"
        )));
    }
    Ok(comparison)
}

/// Promotes the standby with what it has. Without a `raise`, it keeps its revision and its history.
async fn force(cx: &Context, raise: Option<Raise>) -> Result<PromoteResponse, Status> {
    let mut writer = Writer::new(cx).await?;
    let (standby, from) = (writer.standby(), writer.state.revision);
    if raise.is_some_and(|raise| !raise.fits(from)) {
        return Err(Status::invalid_argument(format!(
            "--bump-revision is too large for the standby's revision {from}; lower it"
        )));
    }
    if !standby.is_complete(from) {
        return Err(Status::failed_precondition(format!(
            "the standby has only a part of what follows revision {from}; save that revision with \
             `corestone ctl snapshot save`, and restore it"
        )));
    }
    if raise.is_none() && standby.mismatch.is_some() {
        return Err(Status::failed_precondition(
            "the standby cannot keep its revision, because its source has another history; leave out \
             --bump-revision=0, or save a backup and restore it with that flag",
        ));
    }
    let raised = raise.map(|raise| raise.choose(from, unix_us()));
    let revision = raised.map_or(from, |it| it.revision);
    writer.write(&Step::Promote { bump: revision - from }).await.map_err(|error| {
        let message = "the standby is still copying its source; promote it without --force";
        if is(&error, &STANDBY_STEP_OUTDATED) { Status::aborted(message) } else { error }
    })?;
    if raised.is_some_and(|it| it.is_clock_unusable) {
        cx.logger.warn(Raise::CLOCK_WARNING, &[("from", json!(from)), ("to", json!(revision))]);
    }
    Ok(PromoteResponse { revision, comparison: None })
}
