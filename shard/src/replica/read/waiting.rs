//! Holds the reads that wait for a page to be fetched or repaired, or for a worker thread.
//!
//! Invariants:
//! - A read that keeps missing pages at one place holds them in memory, so it advances even if it
//!   needs more pages at once than may be resident.
//! - The totals that each step consults are kept up to date, so a step does not visit waiting reads
//!   unless some are cancelled or overdue.

use std::collections::VecDeque;
use std::ops::Range;

use engine::page::fetches::Fetch;
use engine::page::holds::Hold;
use engine::page::map::PageError;

use super::work::{Running, Work};
use crate::call::{WaitCause, Waits};
use crate::replica::state::context::Context;
use crate::replica::state::parked::Parked;

/// A read holds the pages that it misses after this many misses at one place. Most need no more.
const UNHELD_MISSES_MAX: u32 = 2;
/// A read that waits for a worker thread is parked under this number, which no page has.
const WORKER: u64 = u64::MAX - 1;

/// What a read has waited for.
#[derive(Debug, Default)]
pub(super) struct Wait {
    /// Its misses since it last advanced, and where it was.
    misses: u32,
    place: u64,
    hold: Hold,
    /// When the read fails, unless its page has arrived.
    deadline_us: u64,
    /// Since when it is parked, and why.
    parked: Option<(u64, WaitCause)>,
    account: Waits,
}

impl Wait {
    /// A read that has spent this time in the queue.
    pub fn after(account: Waits) -> Box<Wait> {
        Box::new(Wait { account, ..Wait::default() })
    }

    pub fn on_advanced(&mut self) {
        (self.misses, self.hold) = (0, Hold::default());
    }

    /// Ends the wait in progress, if any, and returns the account.
    pub fn end(&mut self, now_us: u64) -> Waits {
        if let Some((since_us, cause)) = self.parked.take() {
            self.account.add(cause, now_us - since_us);
        }
        self.account
    }
}

#[derive(Debug, Default)]
pub(super) struct Waiting {
    parked: Parked<Running>,
    /// Reads whose page has arrived.
    resumed: VecDeque<Running>,
    totals: Totals,
    /// No parked read is overdue before this time.
    review_us: u64,
}

/// Sums over the parked and the resumed reads.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    pub charged_bytes: usize,
    pub open_txns: usize,
    pub backups: usize,
    pub exclusive: usize,
}

impl Totals {
    fn change(&mut self, running: &Running, by: fn(usize, usize) -> usize) {
        self.charged_bytes = by(self.charged_bytes, running.charge.size_bytes());
        self.open_txns = by(self.open_txns, matches!(running.work, Work::OpenTxn { .. }).into());
        self.backups = by(self.backups, matches!(running.work, Work::Backup { .. }).into());
        self.exclusive = by(self.exclusive, running.is_exclusive.into());
    }

    fn remove(&mut self, running: &Running) {
        self.change(running, |sum, part| sum - part);
    }
}

impl Waiting {
    pub fn len(&self) -> usize {
        self.parked.len() + self.resumed.len()
    }

    #[inline]
    pub fn has_resumed(&self) -> bool {
        !self.resumed.is_empty()
    }

    #[inline]
    pub fn totals(&self) -> &Totals {
        &self.totals
    }

    /// Lets a read wait for the page of `error`, for one request timeout.
    pub fn park(&mut self, cx: &Context, mut running: Running, error: &PageError) {
        let (place, wait) = (running.work.place(), running.wait.get_or_insert_default());
        if wait.place != place {
            wait.on_advanced();
            wait.place = place;
        }
        wait.parked = Some((cx.step.now_us(), WaitCause::of_page(error)));
        wait.misses += 1;
        if UNHELD_MISSES_MAX < wait.misses {
            let run = Fetch { first: error.page, count: error.count };
            cx.engine.store().pager().hold(run, &mut wait.hold);
        }
        self.park_under(error.page.0, cx, running);
    }

    /// Lets a backup wait for its spill file or its hash, for one request timeout.
    pub fn park_for_worker(&mut self, cx: &Context, running: Running) {
        self.park_under(WORKER, cx, running);
    }

    /// Lets the few reads that wait for worker threads see whether their jobs have ended.
    pub fn resume_after_worker(&mut self) {
        self.resume(WORKER..WORKER + 1);
    }

    fn park_under(&mut self, page: u64, cx: &Context, mut running: Running) {
        let wait = running.wait.get_or_insert_default();
        wait.deadline_us = cx.request_deadline_us();
        self.review_us = self.review_us.min(wait.deadline_us);
        self.totals.change(&running, |sum, part| sum + part);
        self.parked.park(page, running);
    }

    /// Lets the reads that wait for one of `pages` run again.
    pub fn resume(&mut self, pages: Range<u64>) {
        self.resumed.extend(self.parked.take_for(pages));
    }

    pub fn next_resumed(&mut self) -> Option<Running> {
        self.resumed.pop_front().inspect(|running| self.totals.remove(running))
    }

    /// Takes the reads that wait for `page`.
    pub fn take_for(&mut self, page: u64) -> Vec<Running> {
        let taken = self.parked.take_for(page..page + 1);
        taken.inspect(|running| self.totals.remove(running)).collect()
    }

    /// Takes the reads whose page has not arrived in time.
    pub fn take_overdue(&mut self, now_us: u64) -> Vec<Running> {
        if now_us < self.review_us {
            return Vec::new();
        }
        let deadline_us = |running: &Running| running.wait.as_ref().map_or(0, |it| it.deadline_us);
        let overdue = self.parked.take_if(|running| deadline_us(running) <= now_us);
        overdue.iter().for_each(|running| self.totals.remove(running));
        self.review_us = self.parked.iter().map(deadline_us).min().unwrap_or(u64::MAX);
        overdue
    }

    /// Takes the parked and resumed reads for which `is_taken` holds.
    pub fn take_if(&mut self, is_taken: impl Fn(&Running) -> bool) -> Vec<Running> {
        let mut taken = self.parked.take_if(&is_taken);
        for running in std::mem::take(&mut self.resumed) {
            match is_taken(&running) {
                true => taken.push(running),
                false => self.resumed.push_back(running),
            }
        }
        taken.iter().for_each(|running| self.totals.remove(running));
        taken
    }
}
