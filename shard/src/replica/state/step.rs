//! `Step`, the state of a replica's current step: its time, the work that it may still do, the
//! messages that it has produced, and what it leaves to the next step.
//!
//! Invariants:
//! - A request for another step holds until the work of that step begins.
//! - A short step still makes progress on every kind of work.
//! - All work is counted once: as applied, as served, or as that of a background job (`jobs.rs`).

use engine::mvcc::budget::WorkBudget;

use super::jobs::{Account, Job};
use crate::call::{Message, WaitCause};
use crate::ids::CoreId;
use crate::limits::TURN_WORK_UNITS;

/// Units of engine work in a step. A unit is about one tree descent, and a step about a millisecond.
pub(crate) const STEP_WORK_UNITS: u32 = 1_000;
const GAUGES_INTERVAL_US: u64 = 20_000;

/// The responses, events and notices that a replica produced in a step, each with its core.
pub(crate) type Outbox = Vec<(CoreId, Message)>;

#[derive(Debug, Default)]
pub(crate) struct Step {
    now_us: u64,
    /// Whether the step is shortened, because other keyspaces are active on the core.
    is_short: bool,
    is_wal_full: bool,
    work_units_left: u32,
    served_units: u32,
    jobs: Account,
    runs_again: bool,
    outbox: Outbox,
    next_gauges_us: u64,
}

impl Step {
    pub fn new(now_us: u64) -> Step {
        Step { now_us, ..Step::default() }
    }

    #[inline]
    pub fn now_us(&self) -> u64 {
        self.now_us
    }

    #[inline]
    pub fn set_time(&mut self, now_us: u64) {
        self.now_us = now_us;
    }

    /// Decides the step's length. Call it before [`Step::begin_work`].
    #[inline]
    pub fn begin_turn(&mut self, is_short: bool) {
        (self.is_short, self.served_units) = (is_short, 0);
    }

    /// Grants the step its budget, once its inputs are dispatched.
    #[inline]
    pub fn begin_work(&mut self, is_wal_full: bool) {
        self.is_wal_full = is_wal_full;
        self.work_units_left = self.part_of(STEP_WORK_UNITS);
        (self.jobs, self.runs_again) = (Account::default(), false);
    }

    /// Whether the WAL refused proposals when the work began.
    #[inline]
    pub fn is_wal_full(&self) -> bool {
        self.is_wal_full
    }

    /// This step's part of a limit that is meant for a full step.
    #[inline]
    pub fn part_of(&self, limit: u32) -> u32 {
        if self.is_short {
            limit.div_ceil(STEP_WORK_UNITS.div_ceil(TURN_WORK_UNITS))
        } else {
            limit
        }
    }

    /// The engine work that the step may still do.
    #[inline]
    pub fn work_units_left(&self) -> u32 {
        self.work_units_left
    }

    /// Entries were applied, and left `rest` of the step's budget.
    #[inline]
    pub fn on_applied(&mut self, rest: &WorkBudget) {
        self.work_units_left = rest.units_left();
    }

    /// The work that reads and watches have done.
    #[inline]
    pub fn served_units(&self) -> u32 {
        self.served_units
    }

    /// Counts work of reads or watches.
    #[inline]
    pub fn on_served(&mut self, units: u32) {
        self.served_units += units;
    }

    /// The work of the entries that the step has applied.
    #[inline]
    pub fn applied_units(&self) -> u32 {
        self.part_of(STEP_WORK_UNITS) - self.work_units_left
    }

    #[inline]
    pub fn jobs(&self) -> Account {
        self.jobs
    }

    /// Counts work of a background job.
    pub fn on_job(&mut self, job: Job, units: u32) {
        self.jobs = Account::with(self, job, units);
    }

    /// The step's main background job, and the thousandths of the step's work that were for the background.
    #[inline]
    pub fn job(&self) -> (WaitCause, u64) {
        let Account { units, longest: (cause, _), .. } = self.jobs;
        if units == 0 {
            return (WaitCause::Requests, 0);
        }
        (cause, 1_000 * u64::from(units) / u64::from(self.used_units().max(units)))
    }

    /// Whether the step has applied or served anything.
    #[inline]
    pub fn has_had_requests(&self) -> bool {
        0 < self.applied_units() + self.served_units
    }

    /// All work that the step has done.
    #[inline]
    pub fn used_units(&self) -> u32 {
        self.applied_units() + self.served_units + self.jobs.own_units
    }

    /// Work is left, so another step follows at once.
    #[inline]
    pub fn run_again(&mut self) {
        self.runs_again = true;
    }

    #[inline]
    pub fn run_again_if(&mut self, is_work_left: bool) {
        self.runs_again |= is_work_left;
    }

    /// Whether another step was requested, or messages wait to be routed.
    #[inline]
    pub fn has_work_left(&self) -> bool {
        self.runs_again || !self.outbox.is_empty()
    }

    #[inline]
    pub fn send(&mut self, to: CoreId, message: Message) {
        self.outbox.push((to, message));
    }

    /// Sends a message ahead of the step's other messages.
    pub fn send_first(&mut self, to: CoreId, message: Message) {
        self.outbox.insert(0, (to, message));
    }

    /// The messages that wait to be routed.
    #[inline]
    pub fn messages(&self) -> impl Iterator<Item = &Message> {
        self.outbox.iter().map(|(_, message)| message)
    }

    /// For the shard, which routes and removes the messages.
    #[inline]
    pub fn outbox_mut(&mut self) -> &mut Outbox {
        &mut self.outbox
    }

    pub fn release_spare_memory(&mut self) {
        self.outbox.shrink_to_fit();
    }

    /// Makes the gauges due, without waiting for their interval.
    #[inline]
    pub fn refresh_gauges(&mut self) {
        self.next_gauges_us = 0;
    }

    #[inline]
    pub fn are_gauges_due(&self) -> bool {
        self.next_gauges_us <= self.now_us
    }

    #[inline]
    pub fn on_gauges_published(&mut self) {
        self.next_gauges_us = self.now_us + GAUGES_INTERVAL_US;
    }
}
