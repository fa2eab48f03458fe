//! Builds the responses that describe this member: its status, health, alarms and member list.
//!
//! They come from memory, so they are available when the store is not.

use api::AlarmType;
use api::wire::HistoryPoint;

use crate::call::{AdminResponse, Call, HealthReport, Outcome, Status, Unavailable};
use crate::limits::QUOTA_DEFAULT_BYTES;
use crate::replica::checkpoint::Checkpoints;
use crate::replica::standby;
use crate::replica::state::context::Context;
use crate::replica::state::members::Members;

pub(crate) fn status(cx: &Context, checkpoints: &Checkpoints) -> Outcome {
    let quota = match cx.config.storage.quota_backend_bytes {
        0 => QUOTA_DEFAULT_BYTES as i64,
        quota => quota,
    };
    Outcome::Status(Box::new(Status {
        revision: cx.revision(),
        db_size_bytes: checkpoints.space.db_size_bytes(&cx.engine) as i64,
        db_size_in_use_bytes: cx.engine.in_use_size_bytes() as i64,
        db_size_quota_bytes: quota,
        leader: cx.leader().unwrap_or(0),
        raft_index: cx.raft.commit().0,
        raft_applied_index: cx.engine.applied_index(),
        alarms: cx.alarms(),
        is_learner: cx.members.is_learner(),
        unfitness: cx.unfitness(),
        history: cx.store.is_open().then(|| cx.engine.history_ids().clone()),
        copied: cx
            .engine
            .standby()
            .and_then(|it| Some(HistoryPoint { revision: it.last.main, id: it.mark.id? })),
    }))
}

/// Lists the alarms of one type, or of all types.
pub(crate) fn alarm_list(cx: &Context, wanted: Option<AlarmType>) -> Outcome {
    let mut alarms = cx.alarms();
    alarms.retain(|(_, alarm)| wanted.is_none_or(|wanted| wanted == *alarm));
    Outcome::Admin(AdminResponse::Alarms { revision: cx.revision(), alarms })
}

pub(crate) fn member_list(members: &Members) -> Outcome {
    Outcome::Admin(AdminResponse::Members(members.list().to_vec()))
}

pub(super) fn health(cx: &Context, read_failure: Option<Unavailable>) -> Outcome {
    let mut alarms: Vec<_> = cx.alarms().iter().map(|(_, alarm)| *alarm).collect();
    alarms.sort_unstable();
    let (has_leader, is_learner) = (cx.leader().is_some(), cx.members.is_learner());
    let (disk_stall, standby) =
        (cx.disk.stall(), standby::health(&cx.engine, &cx.counters, cx.step.now_us()));
    let first_catch_ups = (0 < cx.summary.others_count())
        .then(|| cx.summary.first_catch_ups(&cx.config, is_learner, cx.step.now_us()));
    Outcome::Health(Box::new(HealthReport {
        alarms,
        has_leader,
        is_learner,
        read_failure,
        disk_stall,
        unfitness: cx.unfitness(),
        standby,
        first_catch_ups,
    }))
}

/// The report of a health check whose read has succeeded.
pub(super) fn health_after_read(cx: &mut Context, serializable: bool) -> Outcome {
    cx.summary.add_created(&cx.config, cx.engine.keyspaces());
    if !serializable {
        cx.summary.on_default_current(cx.engine.applied_index());
        // The group's state is reported with the gauges, and a survey needs the one that was read.
        cx.step.refresh_gauges();
    }
    health(cx, None)
}

/// Whether `call` is a health check whose result no read could change: the disk has stalled, an
/// alarm that counts is up, or a needed leader is missing.
#[inline]
pub(super) fn is_health_known(cx: &Context, call: &Call) -> bool {
    let Call::Health { serializable, skip_read_on } = call else { return false };
    let is_unhealthy = |alarms: &Vec<AlarmType>| {
        let is_up = cx.alarms().iter().any(|(_, alarm)| alarms.contains(alarm));
        is_up || (!serializable && cx.leader().is_none())
    };
    cx.disk.stall().is_some() || skip_read_on.as_ref().is_some_and(is_unhealthy)
}
