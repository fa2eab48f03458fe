//! `Step`, the state of a replica's current step: its time, the work that it may still do, the
//! messages that it has produced, and what it leaves to the next step.
//!
//! Invariants:
//! - A request for another step holds until the work of that step begins.
//! - A short step still makes progress on every kind of work.
//! - Background jobs share one budget, which adds a quarter to a full step, or doubles it for a hash.

use engine::mvcc::budget::WorkBudget;

use crate::call::{Message, WaitCause};
use crate::ids::CoreId;
use crate::limits::TURN_WORK_UNITS;

/// Units of engine work in a step. A unit is about one tree descent, and a step about a millisecond.
pub(crate) const STEP_WORK_UNITS: u32 = 1_000;
/// The work of background jobs in a step that has applied less. A request that arrives waits for it once
/// at each of its own steps.
pub(crate) const JOB_UNITS_MIN: u32 = 128;
/// Jobs get a fifth of a busy core. With half of it, a member at half of its capacity could never clear a
/// backlog.
const APPLIED_UNITS_PER_JOB_UNIT: u32 = 4;
const GAUGES_INTERVAL_US: u64 = 20_000;

/// The responses, events and notices that a replica produced in a step, each with its core.
pub(crate) type Outbox = Vec<(CoreId, Message)>;

#[derive(Debug, Default)]
pub(crate) struct Step {
    now_us: u64,
    is_short: bool,
    is_wal_full: bool,
    work_units_left: u32,
    served_units: u32,
    /// The last background job that has run in this step, and the work of all of them.
    job: WaitCause,
    job_units: u32,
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
        (self.job_units, self.runs_again) = (0, false);
    }

    /// Whether the step is shortened, because other keyspaces are active on the core.
    #[inline]
    pub fn is_short(&self) -> bool {
        self.is_short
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

    /// Counts work of reads or watches.
    #[inline]
    pub fn on_served(&mut self, units: u32) {
        self.served_units += units;
    }

    /// The work that background jobs may still do.
    #[inline]
    pub fn job_units_left(&self) -> u32 {
        let applied_units = self.part_of(STEP_WORK_UNITS) - self.work_units_left;
        (applied_units / APPLIED_UNITS_PER_JOB_UNIT)
            .max(JOB_UNITS_MIN)
            .saturating_sub(self.job_units)
    }

    /// The same for one job. A hash gets as much as the step has applied, because each key that is written
    /// during its pass costs it a lookup.
    pub fn units_left_for(&self, job: WaitCause) -> u32 {
        let applied_units = self.part_of(STEP_WORK_UNITS) - self.work_units_left;
        let units = if job == WaitCause::Hash { applied_units } else { 0 };
        units.saturating_sub(self.job_units).max(self.job_units_left())
    }

    /// Counts work of a background job.
    pub fn on_job(&mut self, job: WaitCause, units: u32) {
        (self.job, self.job_units) = (job, self.job_units + units);
    }

    /// The step's background job, and the thousandths of the step's work that were for the background.
    #[inline]
    pub fn job(&self) -> (WaitCause, u64) {
        if self.job_units == 0 {
            return (WaitCause::Requests, 0);
        }
        let applied_units = self.part_of(STEP_WORK_UNITS) - self.work_units_left;
        let units = applied_units + self.served_units.max(self.job_units);
        (self.job, 1_000 * u64::from(self.job_units) / u64::from(units))
    }

    /// All work that the step has done.
    #[inline]
    pub fn used_units(&self) -> u32 {
        self.part_of(STEP_WORK_UNITS) - self.work_units_left + self.served_units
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
