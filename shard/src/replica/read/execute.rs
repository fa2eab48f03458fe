//! Executes client reads against the store. Any wait for a Raft read index is over by this point.
//!
//! Each pass of the event loop may do a limited amount of work, so a long read is spread over
//! several passes.
//!
//! Invariants:
//! - Every response comes from applied state, and the caller is authorized against that same state.
//! - Between passes, a read keeps its position as a revision and a key, never as a reference to a
//!   page.
//! - If the memory budget for responses is used up, a read waits instead of returning a shortened
//!   response. It holds no part of the budget while it waits.
//! - No read blocks on the disk. One that misses a page is parked, and continues in the step in which
//!   the page arrives. One that hits a corrupt page waits for its repair in the same way, if there is
//!   a member to repair from.

use api::{LARGE_RESPONSE_BYTES_MIN, OverBudget, Reject, ResponseSize};
use engine::engine::Step;
use engine::mvcc::budget::WorkBudget;
use engine::page::fetches::Priority;
use engine::page::map::PageError;
use engine::page::pager::OnMiss;

use super::allowance::{Allowance, Turn};
use super::backup::Backup;
use super::queue::{Read, ReadQueue};
use super::range_stream;
use super::work::{Running, Work};
use crate::call::{Call, HashKv, Origin, Outcome, Unavailable};
use crate::memory::Pool;
use crate::metrics::{Histogram, Metrics, Series};
use crate::replica::access::{authorize_range, authorize_txn, txn_of};
use crate::replica::auth::Authenticator;
use crate::replica::compaction::pins::Pins;
use crate::replica::lease::Leases;
use crate::replica::state::context::Context;
use crate::replica::state::counters::count_operations;
use crate::replica::state::jobs;
use crate::replica::state::jobs::Job;
use crate::replica::state::page_waits::Need;
use crate::replica::write::propose::Proposals;

/// The parts that executing a read may need, borrowed for one step.
pub(crate) struct Executor<'a> {
    pub cx: &'a mut Context,
    pub queue: &'a mut ReadQueue,
    pub leases: &'a mut Leases,
    pub auth: &'a mut Authenticator,
    pub pins: &'a mut Pins,
    pub proposals: &'a mut Proposals,
}

/// How a slice ended, unless at a missing page.
enum Slice {
    Done(Outcome),
    /// A streamed range has filled a chunk, which needs this much memory.
    Chunk(ResponseSize),
    More,
    /// The read waits for a worker thread.
    Parked,
    /// The read must begin again.
    Outdated,
}

impl Executor<'_> {
    #[inline(never)]
    pub fn run(&mut self, metrics: &mut Metrics) {
        let on_miss =
            self.cx.engine.store().pager().replace_on_miss(OnMiss::Fetch(Priority::Request));
        let mut allowance = Allowance::new(&self.cx.step, self.queue);
        if self.queue.waiting.has_resumed() || self.queue.has_parked() {
            allowance.fill_reserve(&self.cx.step);
            self.resume_waiting(&mut allowance, metrics);
            self.resume_parked(&mut allowance, metrics);
        }
        allowance.fill_reserve(&self.cx.step);
        let local = std::mem::take(&mut self.queue.local);
        self.begin_all(local, &mut allowance, metrics);
        while let Some((index, _)) = self.queue.confirmed.front()
            && *index <= self.cx.engine.applied_index()
        {
            let (_, reads) = self.queue.confirmed.pop_front().expect("checked above");
            self.begin_all(reads, &mut allowance, metrics);
        }
        if !self.queue.running.is_empty() {
            allowance.begin_turns(&self.cx.step);
            self.take_turns(&mut allowance, metrics);
        }
        self.cx.step.on_served(allowance.used_units());
        self.cx.engine.store().pager().replace_on_miss(on_miss);
    }

    /// Gives the long reads their slices.
    fn take_turns(&mut self, allowance: &mut Allowance, metrics: &mut Metrics) {
        // While unfinished responses fill their share, only the oldest continues. The rest of the
        // budget is for responses that clients have yet to receive.
        let (turns, turn) = match allowance.is_memory_full() {
            true if 0 < self.queue.waiting.totals().exclusive => return,
            true => (1, Turn::Exclusive),
            false => (self.queue.running.len(), Turn::RoundRobin),
        };
        // One job has a slice in every step. Those that find the jobs' budget spent keep their places.
        let (mut has_job_run, mut postponed) = (false, Vec::new());
        for _ in 0..turns {
            if allowance.work.is_spent() {
                break;
            }
            let Some(running) = self.queue.running.pop_front() else { break };
            let is_job = running.work.job().is_some();
            if is_job && has_job_run && jobs::shared_units_left(&self.cx.step) == 0 {
                postponed.push(running);
                continue;
            }
            has_job_run |= is_job;
            self.run_slice(running, allowance, turn, metrics);
        }
        postponed.into_iter().rev().for_each(|running| self.queue.running.push_front(running));
        self.cx.step.run_again_if(!self.queue.running.is_empty());
    }

    fn resume_parked(&mut self, allowance: &mut Allowance, metrics: &mut Metrics) {
        while allowance.takes_new_reads()
            && let Some(running) = self.queue.unpark()
        {
            self.run_slice(running, allowance, Turn::First, metrics);
        }
        for running in self.queue.take_overdue_parked(self.cx.step.now_us()) {
            self.cx.memory.on_refused(Pool::Responses);
            self.fail(&running, Unavailable::Busy, metrics);
        }
    }

    /// Continues the reads whose pages have arrived, before those pages can be evicted.
    #[inline(never)]
    fn resume_waiting(&mut self, allowance: &mut Allowance, metrics: &mut Metrics) {
        while allowance.takes_new_reads()
            && let Some(mut running) = self.queue.waiting.next_resumed()
        {
            if let Some(wait) = &mut running.wait {
                wait.end(self.cx.step.now_us());
            }
            if let Work::Deferred { call } = running.work {
                let Running { origin, identity, deadline_us, wait, call_charge: charge, .. } =
                    running;
                let read = Read { origin, call: *call, identity, deadline_us, charge };
                self.begin(read, wait, None, allowance, metrics);
            } else if !allowance.is_memory_full() {
                self.run_slice(running, allowance, Turn::Resumed, metrics);
            } else if running.is_exclusive {
                self.run_slice(running, allowance, Turn::Exclusive, metrics);
            } else if running.charge.size_bytes() < LARGE_RESPONSE_BYTES_MIN {
                self.run_slice(running, allowance, Turn::Resumed, metrics);
            } else {
                self.queue.running.push_back(running);
            }
        }
        self.cx.step.run_again_if(self.queue.waiting.has_resumed());
    }

    /// Parks a read until the page of `error` is fetched or repaired, or fails it if neither is possible.
    #[inline(never)]
    pub(super) fn await_page(
        &mut self,
        running: Running,
        error: &PageError,
        metrics: &mut Metrics,
    ) {
        if self.cx.await_page(error, Need::Read) {
            return self.queue.waiting.park(self.cx, running, error);
        }
        let why = self.cx.refusal_of(error);
        self.fail(&running, why, metrics);
    }

    /// Runs one slice of a read, and charges what it has collected to the memory budget.
    pub(super) fn run_slice(
        &mut self,
        mut running: Running,
        allowance: &mut Allowance,
        turn: Turn,
        metrics: &mut Metrics,
    ) {
        if range_stream::lacks_memory(&running, &self.queue.memory) {
            return self.queue.park(running, range_stream::FULL_CHUNK);
        }
        let (was_memory_full, before_bytes) =
            (allowance.is_memory_full(), running.charge.size_bytes());
        // These hold no response memory, so finishing them first would free none.
        let is_uncharged = matches!(running.work, Work::Backup { .. } | Work::Usage(_));
        running.is_exclusive = turn == Turn::Exclusive && !is_uncharged;
        let units = allowance.take_slice(turn);
        let mut slice = WorkBudget::new(units);
        // Other reads wait for the memory of an exclusive one, so it gets no less work than they would.
        let sliced = match running.work.job().filter(|_| !running.is_exclusive) {
            Some(job) => self.work_in_background(job, &mut running, &mut slice),
            None => self.work(&mut running, &mut slice),
        };
        allowance.spend(units - slice.units_left());
        let size = match &sliced {
            Ok(Slice::Done(outcome)) => outcome.size(),
            Ok(Slice::Chunk(size)) => *size,
            Ok(Slice::Outdated) => return self.begin_again(running),
            Ok(Slice::Parked) => return self.queue.waiting.park_for_worker(self.cx, running),
            Ok(Slice::More) | Err(_) => running.work.gathered_size(),
        };
        if matches!(turn, Turn::First | Turn::Resumed) {
            allowance.new_bytes += size.bytes.saturating_sub(before_bytes);
        }
        if size.is_large_list() && self.queue.is_behind_a_list(&running) {
            return self.queue.park(running, size);
        }
        if let Err(why) = running.admit(&self.queue.memory, size) {
            return self.on_over_budget(running, size, why, metrics);
        }
        let outcome = match sliced {
            Ok(Slice::Done(outcome)) => outcome,
            Ok(Slice::Chunk(_)) => return self.send_chunk(running),
            unfinished => {
                running.charge_work();

                // A new read holds no memory while it waits for the older ones. A small one that waits
                // only for its page may keep it.
                let kept_bytes_max = if unfinished.is_ok() { 0 } else { LARGE_RESPONSE_BYTES_MIN };
                if turn == Turn::First
                    && was_memory_full
                    && kept_bytes_max < running.charge.size_bytes()
                {
                    running.restart();
                } else if let Err(error) = unfinished {
                    return self.await_page(running, &error, metrics);
                }
                if let Some(wait) = &mut running.wait {
                    wait.on_advanced();
                }
                return match running.is_exclusive {
                    true => self.queue.running.push_front(running),
                    false => self.queue.running.push_back(running),
                };
            }
        };
        self.record(&running, &outcome, metrics);
        let is_piece = matches!(outcome, Outcome::Backup(Ok(_)));
        self.queue.finish(self.cx, running.origin, outcome, std::mem::take(&mut running.charge));
        running.explain(self.cx);
        if let Work::Backup { backup } = running.work
            && is_piece
            && !backup.is_complete()
        {
            self.queue.backups.push((running.origin, backup));
        }
    }

    /// Sends a read back to the start, because its revision is no longer readable.
    #[cold]
    fn begin_again(&mut self, running: Running) {
        let Running { origin, identity, work, deadline_us, call_charge: charge, .. } = running;
        let (call, queue) = match work {
            Work::LeaseKeys(listing) => (
                Call::LeaseTimeToLive { id: listing.lease_id(), keys: true },
                &mut self.queue.arrived,
            ),
            Work::Backup { backup } => {
                let unconfirmed = (origin, self.cx.request_deadline_us());
                self.queue.unconfirmed_backups.extend(backup.may_be_behind.then_some(unconfirmed));
                (Call::Backup { cut: 0 }, &mut self.queue.local)
            }
            _ => unreachable!("other reads restart alone"),
        };
        queue.push(Read { origin, call, identity, deadline_us, charge });
    }

    /// Authorizes a read again if a compaction is about to move it to the newest revision.
    #[inline]
    fn authorize_restart(&self, Running { identity, work, .. }: &Running) -> Result<(), Reject> {
        let compacted = self.cx.engine.compact_revision();
        match work {
            Work::Range { read, .. } if read.revision() < compacted => {
                authorize_range(self.cx, identity, read.key_range())
            }
            Work::Txn { command, read } if read.revision() < compacted => {
                authorize_txn(self.cx, identity, command)
            }
            _ => Ok(()),
        }
    }

    /// Does a slice of a background job, within the limits of the background on the core and the disk.
    #[inline(never)]
    fn work_in_background(
        &mut self,
        job: Job,
        running: &mut Running,
        budget: &mut WorkBudget,
    ) -> Result<Slice, PageError> {
        let units = job.slice(&self.cx.step).min(budget.units_left());
        let mut slice = WorkBudget::new(units);
        let before = self.cx.engine.store().pager().replace_read_ahead(Priority::Background);
        let sliced = self.work(running, &mut slice);
        self.cx.engine.store().pager().replace_read_ahead(before);
        budget.spend(units - slice.units_left());
        self.cx.step.on_job(job, units - slice.units_left());
        sliced
    }

    /// Does the work of one slice.
    fn work(&mut self, running: &mut Running, budget: &mut WorkBudget) -> Result<Slice, PageError> {
        if let Err(reject) = self.authorize_restart(running) {
            return Ok(Slice::Done(Outcome::Refused(reject)));
        }
        let (engine, Running { identity, work, deadline_us, .. }) = (&self.cx.engine, running);
        let outcome = match work {
            Work::Range { read, .. } => match engine.range_step(read, budget)? {
                Ok(Step::More) if read.has_full_chunk() => {
                    return Ok(Slice::Chunk(range_stream::chunk_size(read)));
                }
                Ok(Step::More) => return Ok(Slice::More),
                Ok(Step::Done(response)) => Outcome::Range(Ok(response)),
                Err(reject) => Outcome::Range(Err(reject)),
            },
            Work::Txn { command, read } => {
                match engine.txn_read_step(&txn_of(command), read, budget)? {
                    Ok(Step::More) => return Ok(Slice::More),
                    Ok(Step::Done(response)) => Outcome::ReadTxn(Ok(response)),
                    Err(reject) => Outcome::ReadTxn(Err(reject)),
                }
            }
            Work::OpenTxn { txn } => match engine.open_txn_step(txn, budget)? {
                Ok(Step::More) => return Ok(Slice::More),
                Ok(Step::Done(response)) => Outcome::Applied(response),
                // A snapshot replaced the store: the transaction's writes are in it, but what it read is gone.
                Err(_) => Outcome::Failed(Unavailable::TimedOut),
            },
            Work::HashKv { read, is_whole } => match engine.hash_step(read, budget)? {
                Ok(Step::More) => return Ok(Slice::More),
                Ok(Step::Done(hash)) if *is_whole => {
                    Outcome::Hash { revision: hash.revision, hash: hash.hash }
                }
                Ok(Step::Done(hash)) => Outcome::HashKv(Ok(HashKv {
                    revision: hash.revision,
                    hash: hash.hash,
                    compact_revision: hash.compact_revision,
                    hash_revision: hash.hash_revision,
                })),
                Err(reject) => Outcome::HashKv(Err(reject)),
            },
            Work::LeaseKeys(listing) => match listing.step(self.cx, identity, budget)? {
                Ok(Step::More) => return Ok(Slice::More),
                Ok(Step::Done(outcome)) => outcome,
                Err(_) => return Ok(Slice::Outdated),
            },
            Work::Leases(listing) => {
                match listing.step(self.cx, (self.leases, identity), budget)? {
                    Some(outcome) => outcome,
                    None => return Ok(Slice::More),
                }
            }
            Work::Usage(measurement) => match measurement.step(self.cx, identity, budget)? {
                Some(outcome) => outcome,
                None => return Ok(Slice::More),
            },
            Work::Deferred { .. } => unreachable!("a deferred read begins again when it resumes"),
            Work::Backup { backup } => return self.work_on_backup(backup, *deadline_us, budget),
        };
        Ok(Slice::Done(outcome))
    }

    fn work_on_backup(
        &mut self,
        backup: &mut Backup,
        deadline_us: u64,
        budget: &mut WorkBudget,
    ) -> Result<Slice, PageError> {
        let (now_us, ReadQueue { backup_memory, spill_files, digests, .. }) =
            (self.cx.step.now_us(), &mut *self.queue);
        self.pins.on_advanced(&backup.pin, now_us);
        let piece = backup.step(&self.cx.engine, budget, backup_memory, (spill_files, digests));
        Ok(match piece? {
            Ok(Some(piece)) => Slice::Done(Outcome::Backup(Ok(Box::new(piece)))),
            Ok(None) if backup.awaits_worker(digests) => Slice::Parked,
            Ok(None) => Slice::More,
            // The removal was already in the log when the backup began.
            Err(_) if !backup.has_output && backup.cut == 0 && now_us < deadline_us => {
                Slice::Outdated
            }
            Err(_) => Slice::Done(Outcome::Backup(Err(self.pins.loss_of(&backup.pin)))),
        })
    }

    /// Parks a read whose response does not fit the budget now, or fails it if it never will.
    #[cold]
    fn on_over_budget(
        &mut self,
        running: Running,
        size: ResponseSize,
        why: OverBudget,
        metrics: &mut Metrics,
    ) {
        let why = match (&running.work, why) {
            (Work::OpenTxn { txn }, _) => Unavailable::for_lost_response(txn.partial_response()),
            (_, OverBudget::TooLarge) => Unavailable::ResponseTooLarge,
            (_, OverBudget::Busy) => return self.queue.park(running, size),
        };
        self.fail(&running, why, metrics);
    }

    /// Counts and times a read that ends with `outcome`.
    #[inline]
    fn record(&self, running: &Running, outcome: &Outcome, metrics: &mut Metrics) {
        let (series, started_us) = match (&running.work, outcome) {
            (Work::Range { .. }, _) => {
                (Series::range(matches!(outcome, Outcome::Range(Ok(_)))), running.started_us)
            }
            (_, Outcome::ReadTxn(Ok(txn))) => return count_operations(txn, metrics),
            (_, Outcome::Hash { .. }) => (Histogram::Hash.into(), running.started_us),
            (_, Outcome::HashKv(Ok(_))) => (Histogram::HashKv.into(), running.started_us),
            (Work::Backup { backup }, Outcome::Backup(Ok(_))) if backup.is_complete() => {
                (Histogram::Backup.into(), backup.started_us)
            }
            _ => return,
        };
        metrics.observe_work(series, self.cx.step.now_us() - started_us);
    }

    fn fail(&mut self, running: &Running, why: Unavailable, metrics: &mut Metrics) {
        let outcome = Outcome::Failed(why);
        self.record(running, &outcome, metrics);
        self.finish(running.origin, outcome);
    }

    pub(super) fn finish(&mut self, origin: Origin, outcome: Outcome) {
        self.queue.count -= 1;
        // A compaction may have waited for this read.
        self.cx.step.run_again_if(!self.cx.apply.is_empty());
        self.cx.respond_with_listing(origin, outcome);
    }
}
