//! Checks a write command before it is proposed: the store pages that it needs must not be corrupt.
//!
//! An entry that hits a corrupt page cannot be applied, and cannot be taken out of the log either.
//! Commands are therefore checked for as long as the store may have a corrupt page. The checks stop
//! once the *scrub*, a background pass over the whole store, has verified all pages.
//!
//! Invariants:
//! - A command that would hit a corrupt page waits until the page is repaired, or is refused.
//! - A long check is spread over several passes of the event loop.
//! - The commands that wait are bounded in number and size.
//! - A command may overtake one whose check takes longer. This is safe because the two requests are
//!   concurrent, so either order is valid.
//!
//! Source: docs/design/repair.md.

use std::collections::VecDeque;

use bytes::BytesMut;
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::write::preflight::Preflight;
use engine::page::map::{PageError, PageMap};

use super::pending::Waiter;
use super::propose::Proposals;
use crate::call::Unavailable;
use crate::replica::context::Context;
use crate::replica::repair::pages::Need;

/// The most commands that are checked in slices at a time. Further ones are refused.
const CHECKS_MAX: usize = 64;
/// The most bytes of such commands.
const CHECKS_SIZE_BYTES_MAX: usize = 16 << 20;
/// The engine work for a command's first slice, and for all later slices of a step together.
const CHECK_WORK_UNITS: u32 = 1_000;

/// The commands that are being checked.
#[derive(Debug, Default)]
pub(super) struct Preflights {
    /// Served round-robin.
    running: VecDeque<Check>,
    /// Each waits for the repair of the page with this number.
    waiting: Vec<(u64, Check)>,
    size_bytes: usize,
}

#[derive(Debug)]
struct Check {
    command: BytesMut,
    waiter: Waiter,
    progress: Preflight,
    deadline_us: u64,
    /// The term in which the check began.
    term: u64,
}

impl Preflights {
    pub fn is_empty(&self) -> bool {
        self.running.is_empty() && self.waiting.is_empty()
    }

    fn has_capacity(&self, size_bytes: usize) -> bool {
        let count = self.running.len() + self.waiting.len();
        count == 0 || (count < CHECKS_MAX && self.size_bytes + size_bytes <= CHECKS_SIZE_BYTES_MAX)
    }

    /// Runs the first slice of a check, which completes most of them.
    pub fn begin<M: PageMap>(
        &mut self,
        cx: &mut Context<M>,
        proposals: &mut Proposals,
        command: BytesMut,
        waiter: Waiter,
    ) -> Result<(), Unavailable> {
        let mut budget = WorkBudget::new(CHECK_WORK_UNITS);
        let mut progress = Preflight::default();
        match cx.engine.preflight_step(&command, &mut progress, &mut budget) {
            Ok(true) => proposals.propose_within_capacity(cx, command, waiter),
            checked if self.has_capacity(command.len()) => {
                let (deadline_us, term) = (cx.request_deadline_us(), cx.term());
                self.keep(cx, Check { command, waiter, progress, deadline_us, term }, checked.err())
            }
            Ok(false) => Err(Unavailable::TooManyRequests),
            Err(corruption) => Err(cx.refusal_of(&corruption)),
        }
    }

    /// Keeps an unfinished check for the next step, or until the page that it hit is repaired.
    fn keep<M: PageMap>(
        &mut self,
        cx: &mut Context<M>,
        check: Check,
        hit: Option<PageError>,
    ) -> Result<(), Unavailable> {
        let size_bytes = check.command.len();
        match hit {
            None => {
                self.running.push_back(check);
                cx.needs_step = true;
            }
            Some(corruption) if cx.await_page(&corruption, Need::Read) => {
                self.waiting.push((corruption.page.0, check));
            }
            Some(corruption) => return Err(cx.refusal_of(&corruption)),
        }
        self.size_bytes += size_bytes;
        Ok(())
    }

    /// Gives the unfinished checks one more slice.
    #[cold]
    #[inline(never)]
    pub fn run<M: PageMap>(&mut self, cx: &mut Context<M>, proposals: &mut Proposals) {
        let now_us = cx.now_us;
        for waiter in self.take_waiting(|_, check| check.deadline_us <= now_us) {
            proposals.on_lost(cx, waiter, Unavailable::TimedOut);
        }
        let mut budget = WorkBudget::new(CHECK_WORK_UNITS);
        while !budget.is_spent()
            && let Some(mut check) = self.running.pop_front()
        {
            self.size_bytes -= check.command.len();
            let waiter = check.waiter;
            if waiter.is_bound_to_term() && check.term != cx.term() {
                // An expiry is dropped silently: the leases were reloaded with the new term, and this
                // one may have been renewed since.
                if waiter == Waiter::Mirror {
                    proposals.on_lost(cx, waiter, Unavailable::LeaderChanged);
                }
                continue;
            }
            let result = if check.deadline_us <= now_us {
                Err(Unavailable::TimedOut)
            } else {
                match cx.engine.preflight_step(&check.command, &mut check.progress, &mut budget) {
                    Ok(true) => proposals.propose_within_capacity(cx, check.command, waiter),
                    checked => self.keep(cx, check, checked.err()),
                }
            };
            if let Err(why) = result {
                proposals.on_lost(cx, waiter, why);
            }
        }
        cx.needs_step |= !self.running.is_empty();
    }

    /// Resumes the checks that wait for one of `pages`.
    pub fn resume(&mut self, pages: std::ops::Range<u64>) {
        let resumed = self.waiting.extract_if(.., |(awaited, _)| pages.contains(awaited));
        self.running.extend(resumed.map(|(_, check)| check));
    }

    pub fn take_waiting_for(&mut self, page: u64) -> Vec<Waiter> {
        self.take_waiting(|awaited, _| awaited == page)
    }

    pub fn take_all(&mut self) -> Vec<Waiter> {
        let Preflights { running, waiting, .. } = std::mem::take(self);
        let waiting = waiting.into_iter().map(|(_, check)| check);
        running.into_iter().chain(waiting).map(|check| check.waiter).collect()
    }

    fn take_waiting(&mut self, is_taken: impl Fn(u64, &Check) -> bool) -> Vec<Waiter> {
        let mut waiters = Vec::new();
        for (_, check) in self.waiting.extract_if(.., |(page, check)| is_taken(*page, check)) {
            self.size_bytes -= check.command.len();
            waiters.push(check.waiter);
        }
        waiters
    }
}
