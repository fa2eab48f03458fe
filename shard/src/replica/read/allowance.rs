//! Divides the work and the memory that the reads of one step may use.
//!
//! New reads go first, and share the step's work equally. Long reads then take turns at the rest.
//!
//! Invariants:
//! - A new range or transaction gets a small slice of its own, or begins in the next step. So a small
//!   read never joins the queue of the long ones.
//! - The long reads get some work in every step, however many new ones arrive.

use engine::mvcc::budget::WorkBudget;

use super::queue::{Read, ReadQueue};
use crate::call::Call;
use crate::limits::{STEP_GATHERED_BYTES_MAX, TURN_WORK_UNITS};
use crate::replica::state::step::Step;

/// The engine work that a step's reads get in addition to what applying left over.
const READ_WORK_UNITS: u32 = 2_000;
/// The least slice of a new read: about 30 gets, 500 keys or 16 KiB.
const FIRST_SLICE_UNITS: u32 = 64;
/// What such slices may take once the shared work is spent, and what the long reads then get.
const RESERVED_UNITS: u32 = 512;
/// Responses that are still being read may take a quarter of the memory budget.
const UNFINISHED_SHARE: usize = 4;

/// Which slice of a read runs, which decides its size, and where the read is queued if it needs another.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    First,
    /// The slice after a page has arrived.
    Resumed,
    RoundRobin,
    /// The read stays first in line.
    Exclusive,
}

/// What the reads of one step may still use.
pub(super) struct Allowance {
    /// The work that all reads share.
    pub work: WorkBudget,
    /// The work for first slices, once that is spent.
    reserve: WorkBudget,
    /// All work that the two have been given.
    granted_units: u32,
    /// The ranges and transactions of the current batch that await their first slices.
    unbegun: u32,
    /// The bytes that unfinished reads held before the step.
    held_bytes: usize,
    /// The bytes that new and resumed reads have collected in this step.
    pub new_bytes: usize,
    new_bytes_max: usize,
    unfinished_bytes_max: usize,
}

impl Allowance {
    #[inline]
    pub fn new(step: &Step, queue: &ReadQueue) -> Allowance {
        let units = step.work_units_left() + step.part_of(READ_WORK_UNITS);
        Allowance {
            work: WorkBudget::new(units),
            reserve: WorkBudget::new(0),
            granted_units: units,
            unbegun: 0,
            held_bytes: queue.gathered_size_bytes(),
            new_bytes: 0,
            new_bytes_max: step.part_of(STEP_GATHERED_BYTES_MAX) as usize,
            unfinished_bytes_max: queue.memory.limit_bytes() / UNFINISHED_SHARE,
        }
    }

    /// Call this before the resumed reads and before the new ones, so that neither starve the others.
    #[inline]
    pub fn fill_reserve(&mut self, step: &Step) {
        self.granted_units += top_up(&mut self.reserve, step.part_of(RESERVED_UNITS));
    }

    /// Call this before the long reads take their turns.
    pub fn begin_turns(&mut self, step: &Step) {
        let units = step.part_of(RESERVED_UNITS).max(TURN_WORK_UNITS);
        self.granted_units += top_up(&mut self.work, units);
    }

    #[inline]
    pub fn begin_batch(&mut self, reads: &[Read]) {
        self.unbegun = reads.iter().filter(|read| may_be_long(&read.call)).count() as u32;
    }

    pub fn takes_new_reads(&self) -> bool {
        self.new_bytes < self.new_bytes_max
    }

    /// Whether this call has to begin in the next step.
    #[inline]
    pub fn postpones(&self, call: &Call) -> bool {
        match self.takes_new_reads() {
            true => self.reserve.is_spent() && may_be_long(call),
            false => matches!(call, Call::Range(_) | Call::ReadTxn { .. } | Call::Auth(_)),
        }
    }

    pub fn is_memory_full(&self) -> bool {
        self.unfinished_bytes_max <= self.held_bytes + self.new_bytes
    }

    /// The work of the next slice. Report what it has used to [`Allowance::spend`].
    pub fn take_slice(&mut self, turn: Turn) -> u32 {
        if matches!(turn, Turn::RoundRobin | Turn::Exclusive) || self.reserve.is_spent() {
            return self.work.units_left();
        }
        let share = self.work.units_left() / self.unbegun.max(1);
        self.unbegun = self.unbegun.saturating_sub(1);
        share.max(FIRST_SLICE_UNITS)
    }

    pub fn spend(&mut self, units: u32) {
        self.reserve.spend(units.saturating_sub(self.work.units_left()));
        self.work.spend(units);
    }

    #[inline]
    pub fn used_units(&self) -> u32 {
        self.granted_units - self.work.units_left() - self.reserve.units_left()
    }
}

/// Raises a budget to `units`, and returns what that has added.
#[inline]
fn top_up(budget: &mut WorkBudget, units: u32) -> u32 {
    let added = units.saturating_sub(budget.units_left());
    *budget = WorkBudget::new(budget.units_left() + added);
    added
}

#[inline]
fn may_be_long(call: &Call) -> bool {
    match call {
        Call::Range(range) => !range.request().range_end.is_empty(),
        _ => matches!(call, Call::ReadTxn { .. }),
    }
}
