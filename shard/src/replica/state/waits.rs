//! Accounts for the time that requests spend in a replica, by what they wait for.
//!
//! Writes wait in the order of the log, and reads that have not begun in the order of their rounds. So
//! whatever holds up the first of such a *line* holds up all of it, and a step accounts for a whole line
//! at once. A slow request's share is the difference between the line's totals at its arrival and at its
//! end. A read that has begun keeps its own account, and a write reports each long wait before its proposal.
//!
//! Invariants:
//! - A request that is not slow costs one comparison.
//! - Earlier totals are kept only while a request that arrived before them waits in a line.
//!
//! Source: docs/reference/troubleshooting.md.

use std::collections::VecDeque;

use super::context::Context;
use crate::call::{CallResponse, Message, Origin, PutAck, WaitCause, Waits};
use crate::config::Config;
use crate::metrics::Metrics;

/// The totals are kept this many times per threshold of a slow request, which is the precision of its
/// account. They are never kept more often than the second value, which bounds their memory.
const MARKS_PER_THRESHOLD: u64 = 64;
const MARK_DISTANCE_US_MIN: u64 = 1_000;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Line {
    Writes,
    Reads,
}

/// The number of requests in some state, and what they wait for.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Waiters {
    pub count: usize,
    pub cause: WaitCause,
}

/// What waited at the end of the last step.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LastStep {
    pub began_us: u64,
    pub lines: [Waiters; 2],
    /// The reads that have begun and need the core.
    pub running: usize,
    /// The requests outside the lines that miss a page.
    pub paging: usize,
    /// The step's background job, and its part of the work.
    pub job: WaitCause,
    pub job_permille: u64,
}

#[derive(Debug, Default)]
pub(crate) struct WaitLog {
    last: Option<LastStep>,
    totals: [Waits; 2],
    /// Earlier totals, each with its time.
    marks: VecDeque<(u64, [Waits; 2])>,
    /// A request with this deadline or an earlier one has waited long enough to need an account.
    notable_deadline_us: u64,
}

impl WaitLog {
    /// Whether a request with this deadline has waited for a notable time.
    #[inline]
    pub fn is_notable(&self, deadline_us: u64) -> bool {
        deadline_us <= self.notable_deadline_us
    }

    #[inline]
    pub fn set_notable_deadline(&mut self, deadline_us: u64) {
        self.notable_deadline_us = deadline_us;
    }

    /// What the writes and the reads waited for at the end of the last step, if any request waited.
    #[inline]
    pub fn last_lines(&self) -> Option<[Waiters; 2]> {
        self.last.as_ref().map(|last| last.lines)
    }

    /// A step has ended with no request waiting.
    #[inline]
    pub fn on_none_waiting(&mut self) {
        self.marks.clear();
    }

    /// A step has ended with requests waiting, the oldest of them since `oldest_us`.
    #[inline]
    pub fn on_waiting(&mut self, config: &Config, step: LastStep, oldest_us: u64) {
        self.mark(config, step.began_us, oldest_us);
        self.last = Some(step);
    }

    /// Accounts for the time since the last step began. `has_moved` marks the lines that got what they waited
    /// for. Those were held up by that step, if it was still running.
    pub fn account(&mut self, now_us: u64, has_moved: [bool; 2], metrics: &Metrics) {
        let Some(last) = self.last.take() else { return };
        let elapsed_us = now_us - last.began_us;
        let split = |Waiters { cause, .. }, has_moved| {
            let core_us = match cause {
                WaitCause::Requests => elapsed_us,
                _ if has_moved => elapsed_us.min(metrics.last_step_us()),
                _ => 0,
            };
            let job_us = core_us * last.job_permille / 1_000;
            [
                (cause, elapsed_us - core_us),
                (WaitCause::Requests, core_us - job_us),
                (last.job, job_us),
            ]
        };
        let running = Waiters { count: last.running, cause: WaitCause::Requests };
        let [writes, reads] = last.lines;
        let parts = [(writes, has_moved[0]), (reads, has_moved[1]), (running, true)].map(
            |(waiters, has_moved)| {
                (0 < waiters.count).then(|| (waiters, split(waiters, has_moved)))
            },
        );
        for (line, part) in parts.into_iter().enumerate() {
            let Some((waiters, times)) = part else { continue };
            for (cause, us) in times.into_iter().filter(|(_, us)| 0 < *us) {
                metrics.add_for_member(cause.scalar(), us * waiters.count as u64);
                if let Some(totals) = self.totals.get_mut(line) {
                    totals.add(cause, us);
                }
            }
        }
        metrics.add_for_member(WaitCause::Fetch.scalar(), elapsed_us * last.paging as u64);
    }

    /// Keeps the totals if that is due, and drops those from before `oldest_us`, the earliest arrival.
    fn mark(&mut self, config: &Config, now_us: u64, oldest_us: u64) {
        while self.marks.get(1).is_some_and(|(at_us, _)| *at_us <= oldest_us) {
            self.marks.pop_front();
        }
        if self.marks.back().is_none_or(|(at_us, _)| at_us + mark_distance_us(config) <= now_us) {
            self.marks.push_back((now_us, self.totals));
        }
    }

    /// What a request has waited for since it joined `line` at `arrived_us`.
    fn since(&self, line: Line, arrived_us: u64) -> Waits {
        let before = self.marks.partition_point(|(at_us, _)| *at_us <= arrived_us);
        let Some((_, earlier)) = self.marks.get(before.saturating_sub(1)) else {
            return Waits::default();
        };
        self.totals[line as usize].since(&earlier[line as usize])
    }

    pub fn release_spare_memory(&mut self) {
        self.marks.shrink_to_fit();
    }
}

fn mark_distance_us(config: &Config) -> u64 {
    (config.clients.slow_call_us / MARKS_PER_THRESHOLD).max(MARK_DISTANCE_US_MIN)
}

impl Context {
    /// What the request with this deadline has waited for in `line`.
    pub fn waits_in(&self, line: Line, deadline_us: u64) -> Waits {
        self.waits.since(line, self.arrival_us(deadline_us))
    }

    /// Reports one wait of a request that is still in progress, if it was long enough to matter.
    pub fn explain_part(&mut self, origin: Origin, cause: WaitCause, us: u64) {
        if mark_distance_us(&self.config) <= us && origin.is_client() {
            let mut waits = Box::<Waits>::default();
            waits.add(cause, us);
            self.step.send(origin.core, Message::Waits(origin, waits));
        }
    }

    /// Puts an account before the response that was just sent to `origin`, if there is one. The time that
    /// `waits` lacks went into the request's own work and that of others.
    #[cold]
    #[inline(never)]
    pub fn explain(&mut self, origin: Origin, deadline_us: u64, mut waits: Waits) {
        let age_us = self.step.now_us().saturating_sub(self.arrival_us(deadline_us));
        waits.add(WaitCause::Requests, age_us.saturating_sub(waits.total_us()));
        let outbox = self.step.outbox_mut();
        let recipient = outbox.last().and_then(|(_, message)| match message {
            Message::Put(PutAck { origin, .. })
            | Message::Response(CallResponse { origin, .. }) => Some(*origin),
            _ => None,
        });
        if recipient == Some(origin) && origin.is_client() {
            outbox.insert(outbox.len() - 1, (origin.core, Message::Waits(origin, Box::new(waits))));
        }
    }
}
