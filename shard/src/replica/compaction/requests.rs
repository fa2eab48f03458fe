//! Asks the group, through its log, for what this member needs of a compaction. Each member asks for itself,
//! because quotas, disks and clients differ. There are three requests, in this order of priority:
//!
//! - A sweep that leaves less garbage, if the garbage takes too much of the free capacity.
//! - No allocation in runs, if the disk is short. Such allocation skips free pages, and lets the file grow.
//! - Compaction at full speed, if this member waits for it to end.
//!
//! Invariant: a request follows from the present state, so one that is lost is made again, and none is
//! made twice once it is applied.
//!
//! Source: docs/design/storage.md.

use api::Command;
use serde_json::json;

use crate::effect::Effects;
use crate::log_limiter::LogLimiter;
use crate::replica::disk::ladder::garbage_target_bytes;
use crate::replica::state::context::Context;
use crate::replica::write::propose::Proposals;

#[derive(Debug, Default)]
pub(super) struct Requests {
    /// What this member needs may have changed since it last looked.
    is_review_due: bool,
    log_limiter: LogLimiter,
}

/// The request for a sweep, if the garbage takes too much of the free capacity, or of this group's part of the disk.
pub(super) fn sweep(cx: &mut Context) -> Option<Command<'static>> {
    let garbage_bytes = cx.engine.judged_garbage_bytes();
    let left_bytes =
        cx.disk.share.free_disk_bytes(garbage_bytes).min(cx.capacity.left_bytes(&cx.engine));
    cx.engine.tighten_command(garbage_target_bytes(garbage_bytes, left_bytes)?)
}

impl Requests {
    #[inline]
    pub fn review_soon(&mut self) {
        self.is_review_due = true;
    }

    #[inline]
    pub fn is_review_due(&self) -> bool {
        self.is_review_due
    }

    /// Proposes the first request that this member needs, if any. `is_awaited` says that this member waits
    /// for the compaction to end. Only a follower then asks for full speed, because a leader sets the pace
    /// itself.
    #[inline(never)]
    pub fn review(
        &mut self,
        cx: &mut Context,
        proposals: &mut Proposals,
        is_awaited: bool,
        fx: &mut Effects,
    ) {
        let sweep = sweep(cx);
        let no_runs = cx.engine.suspend_runs_command().filter(|_| cx.capacity.is_disk_short());
        let hurry = cx.engine.hurry_command().filter(|_| is_awaited && !cx.is_leader());
        let Some(command) = sweep.as_ref().or(no_runs.as_ref()).or(hurry.as_ref()) else {
            self.is_review_due = false;
            return;
        };
        if proposals.is_task_pending() || cx.leader().is_none() {
            return;
        }
        proposals.propose_task(cx, command);
        self.is_review_due = false;
        let mut fields = vec![("garbage-bytes", json!(cx.engine.judged_garbage_bytes()))];
        if sweep.is_some() && self.log_limiter.admit(cx.step.now_us(), &mut fields) {
            let message = "garbage takes over half of the space that the quota or the disk has left, so it \
                           is swept early; that takes more disk writes until there is more space";
            fx.info(message, fields);
        }
    }
}
