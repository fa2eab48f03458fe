//! Lets the writes that add data wait while space is being freed, and admits them as it returns. etcd's client
//! repeats no refused write, so a delay is better than any error.
//!
//! A queue's producers are stopped earlier, so that its consumers have the space to empty it. Their *appends* must leave
//! half of the headroom, and are refused without NOSPACE, which would stop the consumers too.
//!
//! Invariants:
//! - Writes leave in the order of their arrival, so small ones do not starve a large one. Appends have a line of their
//!   own, and hold up no other write.
//! - Leases and administration never wait. A deletion waits only if it covers a key that a waiting write of its own
//!   connection puts. It passes all others, because it may free their space.
//! - A write waits for a request timeout at most, and is refused at once if nothing more can be freed.
//! - No write begins to wait once calls hold half of their memory.
//!
//! Source: docs/design/storage.md.

use std::collections::VecDeque;

use api::{Charge, Command};
use bytes::BytesMut;
use engine::command::{self, Operation};
use serde_json::json;

use super::pending::Waiter;
use super::waiting_keys::WaitingKeys;
use super::{Writes, is_repeat};
use crate::call::{Origin, ProposalClass, Unavailable, WaitCause};
use crate::config::AutoCompaction;
use crate::effect::Effects;
use crate::memory::Pool;
use crate::metrics::Scalar;
use crate::replica::disk::ladder::has_any_alarm;
use crate::replica::state::context::{Context, Stage};
use crate::replica::state::step::STEP_WORK_UNITS;

/// Once nothing can be freed, writes go on until the disk is full, but those in flight may need only this much. The
/// space reserve must hold them.
const LAST_WRITES_BYTES_MAX: u64 = 2 << 20;
/// The log reports writes that have waited this long, and refused appends, each once a minute.
const NOTABLE_WAIT_US: u64 = 100_000;
const WARNING_INTERVAL_US: u64 = 60_000_000;

/// A client's command that is ready to be proposed.
#[derive(Debug)]
pub(super) struct Write {
    pub origin: Origin,
    pub class: ProposalClass,
    pub command: BytesMut,
    pub charge: Charge,
    /// The space that it takes, if it adds data.
    pub cost_bytes: Option<u64>,
}

/// The writes that wait, oldest first. Their charges bound their number.
#[derive(Debug, Default)]
pub(super) struct WaitingWrites {
    writes: VecDeque<Waiting>,
    appends: VecDeque<Waiting>,
    /// The keys that `writes` put.
    keys: WaitingKeys,
    next_wait_warning_us: u64,
    next_append_warning_us: u64,
}

#[derive(Debug)]
struct Waiting {
    write: Write,
    since_us: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Line {
    Writes,
    Appends,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Admit,
    Wait,
    /// The write is refused, and NOSPACE is raised.
    Full,
    /// The append is refused.
    Paused,
}

impl Line {
    /// The free capacity that a write of this line needs.
    fn needed_bytes(self, cx: &Context, cost_bytes: u64) -> u64 {
        cost_bytes + if self == Line::Appends { cx.capacity.kept_from_appends() } else { 0 }
    }
}

impl WaitingWrites {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.appends.is_empty()
    }

    fn line(&mut self, line: Line) -> &mut VecDeque<Waiting> {
        if line == Line::Writes { &mut self.writes } else { &mut self.appends }
    }

    /// Fails the writes for which `is_lost` holds.
    pub fn fail_if(
        &mut self,
        cx: &mut Context,
        why: Unavailable,
        is_lost: impl Fn(Origin) -> bool,
    ) {
        for it in self.writes.iter().filter(|it| is_lost(it.write.origin)) {
            self.keys.remove(it.write.origin, &it.write.command);
        }
        for line in [&mut self.writes, &mut self.appends] {
            let lost = line.iter().map(|it| it.write.origin).filter(|it| is_lost(*it));
            lost.for_each(|origin| cx.fail(origin, why));
            line.retain(|it| !is_lost(it.write.origin));
        }
        self.forget_if_empty(cx);
    }

    fn forget_if_empty(&mut self, cx: &mut Context) {
        if self.is_empty() {
            assert!(self.keys.is_empty());
            (self.writes, self.appends, cx.capacity.wanted_bytes) = Default::default();
        }
    }
}

impl Writes {
    /// Whether any write waits for space.
    #[inline]
    pub fn wait_for_space(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The space for the commands that were admitted, and are not applied yet: in the WAL, and again in pages. Every
    /// other voter may have admitted as much.
    #[inline]
    pub(super) fn admitted_bytes(&self, cx: &Context) -> u64 {
        let own_bytes = self.proposals.pending.size_bytes() + self.preflights.size_bytes();
        (2 * own_bytes * cx.raft.configuration().voters.len().max(1)) as u64
    }

    /// Takes a command that arrives in the last half of the headroom, or while others wait.
    #[cold]
    #[inline(never)]
    pub(super) fn submit_near_limit(&mut self, cx: &mut Context, mut write: Write) {
        let operation = command::operation(&write.command);
        let is_of_keys = matches!(write.class, ProposalClass::Write { .. } | ProposalClass::Other)
            && command::is_write(&write.command)
            && !matches!(operation, Some(Operation::LeaseGrant | Operation::LeaseRevoke));
        if !is_of_keys || is_stopped(cx) {
            let verdict = judge_at_once(cx, &write);
            return self.carry_out(cx, write, verdict);
        }
        let is_append = write.cost_bytes.is_some() && is_producer(cx, &write.command);
        let line = if is_append { Line::Appends } else { Line::Writes };
        let needed_bytes = line.needed_bytes(cx, write.cost_bytes.unwrap_or(0));
        let is_first = self.waiting.writes.is_empty() && self.waiting.line(line).is_empty();
        let may_pass = match write.cost_bytes {
            Some(_) => {
                is_first && cx.capacity.fits(&cx.engine, needed_bytes + self.admitted_bytes(cx))
            }
            None => !self.waiting.keys.is_any_deleted(write.origin, &write.command),
        };
        let calls = cx.memory.budget(Pool::Calls);
        if may_pass {
            self.carry_out(cx, write, Verdict::Admit);
        } else if !is_first && calls.limit_bytes() / 2 < calls.used_bytes() {
            cx.fail(write.origin, Unavailable::TooManyRequests);
        } else {
            if line == Line::Writes {
                let keys_bytes = self.waiting.keys.add(write.origin, &write.command);
                write.charge.resize(write.charge.size_bytes() + keys_bytes);
            }
            cx.capacity.wanted_bytes = cx.capacity.wanted_bytes.max(needed_bytes);
            self.waiting.line(line).push_back(Waiting { write, since_us: cx.step.now_us() });
            cx.step.run_again();
        }
    }

    /// Admits or refuses the waiting writes that need not wait any longer.
    pub fn admit_waiting(&mut self, cx: &mut Context, fx: &mut Effects) {
        self.admit_line(cx, Line::Writes, fx);
        self.admit_line(cx, Line::Appends, fx);
        self.waiting.forget_if_empty(cx);
    }

    fn admit_line(&mut self, cx: &mut Context, line: Line, fx: &mut Effects) {
        for _ in 0..cx.step.part_of(STEP_WORK_UNITS) {
            let Some(first) = self.waiting.line(line).pop_front() else { break };
            let waited_us = cx.step.now_us() - first.since_us;
            let verdict = self.judge(cx, line, &first.write);
            let may_wait = waited_us < cx.request_timeout_us() && cx.stage() != Stage::Stopping;
            if verdict == Verdict::Wait && may_wait {
                return self.waiting.line(line).push_front(first);
            }
            if NOTABLE_WAIT_US <= waited_us {
                let message = "writes wait while space is being freed, because the store is near its \
                               quota or a member's disk is nearly full; add space";
                warn(cx, &mut self.waiting.next_wait_warning_us, message, fx);
            }
            if verdict == Verdict::Paused {
                let message = "refused an append, because the store is near its quota or a disk is \
                               nearly full; let consumers finish jobs and compact, or add space";
                warn(cx, &mut self.waiting.next_append_warning_us, message, fx);
            }
            if line == Line::Writes {
                self.waiting.keys.remove(first.write.origin, &first.write.command);
            }
            cx.explain_part(first.write.origin, WaitCause::Compaction, waited_us);
            self.carry_out(cx, first.write, verdict);
            cx.step.run_again();
        }
    }

    /// Judges the write that has waited longest in its line.
    fn judge(&self, cx: &Context, line: Line, write: &Write) -> Verdict {
        if line == Line::Appends && !self.waiting.writes.is_empty() {
            return Verdict::Wait;
        }
        let Some(cost_bytes) = write.cost_bytes.filter(|_| !is_stopped(cx)) else {
            return judge_at_once(cx, write);
        };
        let (needed_bytes, admitted_bytes) =
            (line.needed_bytes(cx, cost_bytes), self.admitted_bytes(cx));
        let [fits_alone, fits_after_admitted] =
            [0, admitted_bytes].map(|more| cx.capacity.fits_soon(&cx.engine, needed_bytes + more));
        if cx.capacity.fits(&cx.engine, needed_bytes + admitted_bytes) {
            Verdict::Admit
        } else if cx.capacity.is_freeing() || fits_alone && !fits_after_admitted {
            // The admitted writes may take less than their size, or nothing at all.
            Verdict::Wait
        } else if !fits_alone && !is_repeat(&write.command) && is_producer(cx, &write.command) {
            // A repeat is never paused, because its first copy may be in the log already.
            Verdict::Paused
        } else if cx.capacity.exceeds_quota(&cx.engine, cost_bytes) {
            Verdict::Full
        } else if admitted_bytes < LAST_WRITES_BYTES_MAX {
            // The limit is a disk's or another member's. That member raises the alarm when it really is full.
            Verdict::Admit
        } else {
            Verdict::Wait
        }
    }

    /// Proposes or refuses a write that may wait no longer.
    fn carry_out(&mut self, cx: &mut Context, write: Write, verdict: Verdict) {
        let Write { origin, class, command, charge, .. } = write;
        match verdict {
            Verdict::Admit => {
                self.propose_call(cx, command, Waiter::Call { origin, class }, charge)
            }
            Verdict::Wait => cx.fail(origin, Unavailable::TooManyRequests),
            Verdict::Full => self.quota.refuse(cx, &mut self.proposals, origin),
            Verdict::Paused => {
                let compacts = cx.config.storage.auto_compaction != AutoCompaction::Off;
                cx.counters.count(Scalar::AppendsRefused);
                cx.fail(origin, Unavailable::BacklogNearQuota { compacts });
            }
        }
    }
}

fn warn(cx: &Context, next_us: &mut u64, message: &str, fx: &mut Effects) {
    if *next_us <= cx.step.now_us() {
        *next_us = cx.step.now_us() + WARNING_INTERVAL_US;
        let fields = vec![
            ("current-db-size-in-use-bytes", json!(cx.engine.in_use_size_bytes())),
            ("quota-size-bytes", json!(cx.config.storage.quota_bytes())),
        ];
        fx.warn(message, fields);
    }
}

/// Whether an entry appends, and deletes no existing key. A caller without permission must not learn which keys exist.
fn is_producer(cx: &Context, entry: &[u8]) -> bool {
    let Ok((_, command)) = command::decode(entry) else { return false };
    let (caller, command) = match &command {
        Command::AsUser { caller, command } => (Some(caller), &**command),
        command => (None, command),
    };
    matches!(command, Command::Extended(txn) if cx.store.is_open()
        && cx.rules().check_txn(caller, txn.placeholders()).is_ok()
        && cx.engine.only_appends(txn))
}

/// Whether the store is full already, so that no wait would help.
fn is_stopped(cx: &Context) -> bool {
    cx.capacity.is_disk_full || has_any_alarm(&cx.engine)
}

/// Judges a command that does not wait. A lease or an account is small, and may pass the quota while space is freed.
fn judge_at_once(cx: &Context, write: &Write) -> Verdict {
    let (capacity, has_alarm) = (&cx.capacity, has_any_alarm(&cx.engine));
    let is_full = |cost_bytes| {
        capacity.is_disk_full
            || capacity.exceeds_quota(&cx.engine, cost_bytes)
                && (has_alarm || !capacity.is_freeing())
    };
    // A repeat needs the result of its first copy, which only the log has. Under the alarm, it can add nothing.
    match write.cost_bytes.is_some_and(is_full) && !(has_alarm && is_repeat(&write.command)) {
        true => Verdict::Full,
        false => Verdict::Admit,
    }
}
