//! Stops a queue's producers shortly before the quota, so that its consumers have the space to empty it.
//!
//! Invariant: nothing here raises NOSPACE, which would stop the consumers too.
//!
//! Source: docs/design/coordination.md.

use api::backlog::QueueWrite;
use engine::command;
use serde_json::json;

use crate::call::Unavailable;
use crate::config::AutoCompaction;
use crate::effect::Effects;
use crate::metrics::Scalar;
use crate::replica::disk::ladder::{has_any_alarm, slows_finishing};
use crate::replica::state::context::Context;

/// Finishing waits this long for an early compaction. After that, the store is full of live data.
const SLOWED_US_MAX: u64 = 10_000_000;
const WARNING_INTERVAL_US: u64 = 60_000_000;

#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// When a write that finishes a job first had to wait, since one last found space.
    slowed_since_us: Option<u64>,
    /// An append was refused since the last warning.
    has_refused: bool,
    next_warning_us: u64,
}

impl Backlog {
    /// Judges a transaction that would take the store past the point at which appends are paused.
    #[cold]
    #[inline(never)]
    pub fn refusal(
        &mut self,
        cx: &mut Context,
        entry: &[u8],
        cost_bytes: u64,
    ) -> Option<Unavailable> {
        // Under the alarm, the client should get that error. A repeat's first copy may be in the log already.
        if has_any_alarm(&cx.engine) || super::is_repeat(entry) {
            return None;
        }
        let compacts = cx.config.storage.auto_compaction != AutoCompaction::Off;
        match QueueWrite::of(&command::decode(entry).ok()?.1)? {
            QueueWrite::Produce => {
                self.has_refused = true;
                cx.counters.count(Scalar::AppendsRefused);
                Some(Unavailable::BacklogNearQuota { compacts })
            }
            // A pipeline copies each job to its next queue, and can do so faster than history is compacted.
            // The clients repeat a write that is refused in this way.
            QueueWrite::Finish(_)
                if compacts && slows_finishing(&cx.config, &cx.engine, cost_bytes) =>
            {
                let now_us = cx.step.now_us();
                let since_us = *self.slowed_since_us.get_or_insert(now_us);
                (now_us < since_us + SLOWED_US_MAX).then_some(Unavailable::Limited)
            }
            QueueWrite::Finish(_) => {
                self.slowed_since_us = None;
                None
            }
            QueueWrite::Claim => None,
        }
    }

    /// Warns of refused appends. Call it several times per second.
    pub fn review(&mut self, cx: &Context, fx: &mut Effects) {
        let now_us = cx.step.now_us();
        self.slowed_since_us.take_if(|since_us| *since_us + 2 * SLOWED_US_MAX < now_us);
        if self.has_refused && self.next_warning_us <= now_us {
            (self.has_refused, self.next_warning_us) = (false, now_us + WARNING_INTERVAL_US);
            let message = "refused an append, because the store is near its quota; let consumers \
                           finish jobs and compact, or raise the quota";
            let fields = vec![
                ("current-db-size-in-use-bytes", json!(cx.engine.in_use_size_bytes())),
                ("quota-size-bytes", json!(cx.config.storage.quota_bytes())),
            ];
            fx.warn(message, fields);
        }
    }
}
