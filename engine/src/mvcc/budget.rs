//! Work budgets, which bound how long one call into the engine may run. The engine has no clock, so
//! it counts work units. One unit is about one tree descent.
//!
//! Invariants:
//! - A call makes progress however little of its budget is left, so repeated calls always finish an
//!   operation.

/// The work units that a call may still spend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkBudget {
    units_left: u32,
}

impl WorkBudget {
    /// A budget of `units` work units.
    pub fn new(units: u32) -> WorkBudget {
        WorkBudget { units_left: units }
    }

    /// A budget that is never spent.
    pub fn unlimited() -> WorkBudget {
        WorkBudget { units_left: u32::MAX }
    }

    /// Deducts `units`, stopping at zero.
    pub fn spend(&mut self, units: u32) {
        if self.units_left != u32::MAX {
            self.units_left = self.units_left.saturating_sub(units);
        }
    }

    /// Whether nothing is left.
    pub fn is_spent(&self) -> bool {
        self.units_left == 0
    }

    /// What is left, in units.
    pub fn units_left(&self) -> u32 {
        self.units_left
    }
}

/// The result of one slice of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<T> {
    /// The read is complete.
    Done(T),
    /// The budget is spent; continue in the next step.
    More,
}
