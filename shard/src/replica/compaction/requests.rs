//! Asks the group, through its log, for what this member needs of a compaction: a sweep that leaves less
//! garbage, or full speed. Each member asks for itself, because quotas, disks and clients differ.
//!
//! Invariant: a request follows from the present state, so one that is lost is made again, and none is
//! made twice once it is applied.
//!
//! Source: docs/design/storage.md.

use api::Command;
use serde_json::json;

use crate::cross_core::GarbageShare;
use crate::effect::Effects;
use crate::log_limiter::LogLimiter;
use crate::replica::disk::ladder::garbage_target_bytes;
use crate::replica::state::context::Context;
use crate::replica::write::propose::Proposals;

#[derive(Debug, Default)]
pub(super) struct Requests {
    /// Present from the first review on.
    garbage: Option<GarbageShare>,
    /// What this member needs may have changed since it last looked.
    is_review_due: bool,
    log_limiter: LogLimiter,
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

    /// The request for a sweep, if the garbage takes too much of what the quota or the disk has left.
    pub fn sweep(&mut self, cx: &Context) -> Option<Command<'static>> {
        let garbage_bytes = cx.engine.judged_garbage_bytes();
        let of_quota = cx
            .config
            .storage
            .quota_bytes()
            .map_or(u64::MAX, |quota| quota.saturating_sub(cx.engine.in_use_size_bytes()));
        let share = self.garbage.get_or_insert_with(|| cx.memory.shared.member.garbage_share());
        let left_bytes = of_quota.min(share.free_disk_bytes(garbage_bytes));
        cx.engine.tighten_command(garbage_target_bytes(garbage_bytes, left_bytes)?)
    }

    /// Proposes one request. `is_awaited` says that this member waits for the compaction to end. A leader
    /// needs no entry for that.
    #[inline(never)]
    pub fn review(
        &mut self,
        cx: &mut Context,
        proposals: &mut Proposals,
        is_awaited: bool,
        fx: &mut Effects,
    ) {
        let sweep = self.sweep(cx);
        let hurry = cx.engine.hurry_command().filter(|_| is_awaited && !cx.is_leader());
        let Some(command) = sweep.as_ref().or(hurry.as_ref()) else {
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
