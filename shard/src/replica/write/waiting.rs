//! Lets the writes that add data wait while space is being freed, and admits them as it returns. etcd's client
//! repeats no refused write, so a delay is better than any error.
//!
//! Invariants:
//! - Writes leave in the order of their arrival, so small ones do not starve a large one. Appends need more space than
//!   the others, so they have a line of their own, and hold up no other write.
//! - Leases and administration never wait. A deletion waits only behind its own connection's write of the same single
//!   key. It passes all others, because it may free their space, and many clients may share its connection.
//! - A write waits for a request timeout at most, and is refused at once if nothing more can be freed.
//! - No write begins to wait once calls hold half of their memory.
//!
//! Source: docs/design/storage.md.

use std::collections::VecDeque;

use api::Charge;
use bytes::BytesMut;
use engine::command::{self, Operation};
use serde_json::json;

use super::backlog::is_producer;
use super::order::{Ticket, WriteOrder};
use super::pending::Waiter;
use super::{Writes, is_repeat};
use crate::call::{Origin, ProposalClass, Unavailable, WaitCause};
use crate::effect::Effects;
use crate::memory::Pool;
use crate::replica::disk::ladder::has_any_alarm;
use crate::replica::state::context::{Context, Stage};
use crate::replica::state::step::STEP_WORK_UNITS;

/// Beyond the limit of a disk from which nothing can be freed, the admitted writes may need this much. The disk's
/// reserve must hold what is accepted by the time that it is full.
const LAST_WRITES_BYTES_MAX: u64 = 2 << 20;
/// The log reports writes that have waited this long, once a minute.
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

#[derive(Debug, Default)]
pub(super) struct WaitingWrites {
    /// The other writes and the appends, oldest first. Their charges bound their number.
    lines: [VecDeque<Waiting>; 2],
    count: usize,
    order: WriteOrder<()>,
    next_warning_us: u64,
}

#[derive(Debug)]
struct Waiting {
    write: Write,
    /// The space that it must leave to others.
    kept_bytes: u64,
    ticket: Ticket,
    since_us: u64,
}

enum Verdict {
    Admit,
    Wait,
    /// The write is refused, and NOSPACE is raised.
    Full,
    Fail(Unavailable),
}

impl WaitingWrites {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Fails the writes for which `is_lost` holds.
    pub fn fail_if(
        &mut self,
        cx: &mut Context,
        why: Unavailable,
        is_lost: impl Fn(Origin) -> bool,
    ) {
        for line in &mut self.lines {
            line.retain(|it| {
                let is_lost = is_lost(it.write.origin);
                if is_lost {
                    self.count -= 1;
                    self.order.leave(it.ticket, &mut VecDeque::new());
                    cx.fail(it.write.origin, why);
                }
                !is_lost
            });
        }
        self.forget_if_empty(cx);
    }

    fn forget_if_empty(&mut self, cx: &mut Context) {
        if self.is_empty() {
            (self.lines, cx.capacity.wanted_bytes) = Default::default();
        }
    }
}

impl Writes {
    /// Whether any write waits for space.
    #[inline]
    pub fn wait_for_space(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The space for the commands that were admitted, and are not applied yet: in the WAL, and again in pages.
    #[inline]
    pub(super) fn admitted_bytes(&self) -> u64 {
        2 * (self.proposals.pending.size_bytes() + self.preflights.size_bytes()) as u64
    }

    /// Takes a command that arrives in the last half of the headroom, or while others wait.
    #[cold]
    #[inline(never)]
    pub(super) fn submit_near_limit(&mut self, cx: &mut Context, write: Write) {
        let operation = command::operation(&write.command);
        let is_of_keys = matches!(write.class, ProposalClass::Write { .. } | ProposalClass::Other)
            && command::is_write(&write.command)
            && !matches!(operation, Some(Operation::LeaseGrant | Operation::LeaseRevoke));
        if !is_of_keys || is_stopped(cx) {
            let verdict = judge_at_once(cx, &write);
            return self.carry_out(cx, write, verdict);
        }
        let ticket = self.waiting.order.ticket(write.origin, &write.command);
        let is_append = write.cost_bytes.is_some() && is_producer(cx, &write.command);
        let kept_bytes = if is_append { cx.capacity.kept_from_appends() } else { 0 };
        let needed_bytes = write.cost_bytes.unwrap_or(0) + kept_bytes;
        let line = usize::from(is_append);
        let is_first = self.waiting.lines[..=line].iter().all(VecDeque::is_empty);
        let may_pass = match write.cost_bytes {
            Some(_) => {
                is_first && cx.capacity.fits(&cx.engine, needed_bytes + self.admitted_bytes())
            }
            None => !self.waiting.order.has_write_of_key(ticket),
        };
        let calls = cx.memory.budget(Pool::Calls);
        if may_pass {
            self.carry_out(cx, write, Verdict::Admit);
        } else if !is_first && calls.limit_bytes() / 2 < calls.used_bytes() {
            cx.fail(write.origin, Unavailable::TooManyRequests);
        } else {
            cx.capacity.wanted_bytes = cx.capacity.wanted_bytes.max(needed_bytes);
            self.waiting.order.enter(ticket);
            let since_us = cx.step.now_us();
            self.waiting.lines[line].push_back(Waiting { write, kept_bytes, ticket, since_us });
            self.waiting.count += 1;
            cx.step.run_again();
        }
    }

    /// Admits or refuses the waiting writes that need not wait any longer.
    pub fn admit_waiting(&mut self, cx: &mut Context, fx: &mut Effects) {
        (0..self.waiting.lines.len()).for_each(|line| self.admit_line(cx, line, fx));
        self.waiting.forget_if_empty(cx);
    }

    fn admit_line(&mut self, cx: &mut Context, line: usize, fx: &mut Effects) {
        let has_turn = self.waiting.lines[..line].iter().all(VecDeque::is_empty);
        for _ in 0..cx.step.part_of(STEP_WORK_UNITS) {
            let Some(first) = self.waiting.lines[line].pop_front() else { break };
            let waited_us = cx.step.now_us() - first.since_us;
            let verdict = if has_turn { self.judge(cx, &first) } else { Verdict::Wait };
            let verdict = match verdict {
                Verdict::Wait
                    if waited_us < cx.request_timeout_us() && cx.stage() != Stage::Stopping =>
                {
                    return self.waiting.lines[line].push_front(first);
                }
                Verdict::Wait => Verdict::Fail(Unavailable::TooManyRequests),
                verdict => verdict,
            };
            if NOTABLE_WAIT_US <= waited_us && self.waiting.next_warning_us <= cx.step.now_us() {
                self.waiting.next_warning_us = cx.step.now_us() + WARNING_INTERVAL_US;
                let message = "writes wait while space is being freed, because the store is near its \
                               quota or a member's disk is nearly full; add space";
                let in_use = ("current-db-size-in-use-bytes", json!(cx.engine.in_use_size_bytes()));
                fx.warn(message, vec![in_use]);
            }
            self.waiting.count -= 1;
            self.waiting.order.leave(first.ticket, &mut VecDeque::new());
            cx.explain_part(first.write.origin, WaitCause::Compaction, waited_us);
            self.carry_out(cx, first.write, verdict);
            cx.step.run_again();
        }
    }

    /// Judges the write that has waited longest.
    fn judge(&mut self, cx: &mut Context, Waiting { write, kept_bytes, .. }: &Waiting) -> Verdict {
        let Some(cost_bytes) = write.cost_bytes.filter(|_| !is_stopped(cx)) else {
            return judge_at_once(cx, write);
        };
        let (needed_bytes, admitted_bytes) = (cost_bytes + kept_bytes, self.admitted_bytes());
        let [fits_alone, fits_after_admitted] =
            [0, admitted_bytes].map(|more| cx.capacity.fits_soon(&cx.engine, needed_bytes + more));
        if cx.capacity.fits(&cx.engine, needed_bytes + admitted_bytes) {
            Verdict::Admit
        } else if cx.capacity.is_freeing() || fits_alone && !fits_after_admitted {
            // The admitted writes may take less than their size, or nothing at all.
            Verdict::Wait
        } else if !fits_alone && let Some(why) = self.backlog.refusal(cx, &write.command) {
            Verdict::Fail(why)
        } else if cx.capacity.exceeds_quota(&cx.engine, cost_bytes) {
            Verdict::Full
        } else if admitted_bytes < LAST_WRITES_BYTES_MAX {
            // A disk, or another member, raises the alarm when it really is full.
            Verdict::Admit
        } else {
            Verdict::Wait
        }
    }

    fn carry_out(&mut self, cx: &mut Context, write: Write, verdict: Verdict) {
        let Write { origin, class, command, charge, .. } = write;
        match verdict {
            Verdict::Admit => {
                self.propose_call(cx, command, Waiter::Call { origin, class }, charge)
            }
            Verdict::Full => self.quota.refuse(cx, &mut self.proposals, origin),
            Verdict::Fail(why) => cx.fail(origin, why),
            Verdict::Wait => unreachable!("such a write stays in the queue"),
        }
    }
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
    // Only the log knows what became of an earlier copy, and the alarm lets this one add nothing.
    match write.cost_bytes.is_some_and(is_full) && !(has_alarm && is_repeat(&write.command)) {
        true => Verdict::Full,
        false => Verdict::Admit,
    }
}
