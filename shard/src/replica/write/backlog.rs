//! Stops a queue's producers shortly before the store is full, so that its consumers have the space to empty it.
//!
//! Invariant: nothing here raises NOSPACE, which would stop the consumers too.
//!
//! Source: docs/design/coordination.md.

use api::Command;
use engine::command;
use serde_json::json;

use crate::call::Unavailable;
use crate::config::AutoCompaction;
use crate::effect::Effects;
use crate::metrics::Scalar;
use crate::replica::disk::ladder::has_any_alarm;
use crate::replica::state::context::Context;

const WARNING_INTERVAL_US: u64 = 60_000_000;

#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// An append was refused since the last warning.
    has_refused: bool,
    next_warning_us: u64,
}

impl Backlog {
    /// Judges a transaction that would take the store past the point at which appends are paused.
    #[cold]
    #[inline(never)]
    pub fn refusal(&mut self, cx: &mut Context, entry: &[u8]) -> Option<Unavailable> {
        // Under the alarm, the client should get that error. A repeat's first copy may be in the log already.
        if has_any_alarm(&cx.engine) || super::is_repeat(entry) || !is_producer(cx, entry) {
            return None;
        }
        let compacts = cx.config.storage.auto_compaction != AutoCompaction::Off;
        self.has_refused = true;
        cx.counters.count(Scalar::AppendsRefused);
        Some(Unavailable::BacklogNearQuota { compacts })
    }

    /// Warns of refused appends. Call it several times per second.
    pub fn review(&mut self, cx: &Context, fx: &mut Effects) {
        let now_us = cx.step.now_us();
        if self.has_refused && self.next_warning_us <= now_us {
            (self.has_refused, self.next_warning_us) = (false, now_us + WARNING_INTERVAL_US);
            let message = "refused an append, because the store is near its quota or a disk is \
                           nearly full; let consumers finish jobs and compact, or add space";
            let fields = vec![
                ("current-db-size-in-use-bytes", json!(cx.engine.in_use_size_bytes())),
                ("quota-size-bytes", json!(cx.config.storage.quota_bytes())),
            ];
            fx.warn(message, fields);
        }
    }
}

/// Whether an entry appends, and deletes no existing key. A caller without permission must not learn which keys exist.
pub(super) fn is_producer(cx: &Context, entry: &[u8]) -> bool {
    let Ok((_, command)) = command::decode(entry) else { return false };
    let (caller, command) = match &command {
        Command::AsUser { caller, command } => (Some(caller), &**command),
        command => (None, command),
    };
    matches!(command, Command::Extended(txn) if cx.store.is_open()
        && cx.rules().check_txn(caller, txn.placeholders()).is_ok()
        && cx.engine.only_appends(txn))
}
