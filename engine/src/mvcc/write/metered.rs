//! Limits the memory that the response to a write can use. While the write's log entry is applied,
//! the key-values collected for the response are counted against the memory budget for responses.
//!
//! Invariant: exceeding the budget only stops the collection of the response. The entry still makes
//! all of its changes, so every member ends with the same data.

use api::{Charge, MemoryBudget, OverBudget, ResponseSize};

/// The memory of one write's response.
#[derive(Clone, Debug, Default)]
pub(crate) struct ResponseMeter {
    /// The total size of the parts added so far.
    size: ResponseSize,
    charge: Charge,
    failure: Option<OverBudget>,
}

impl ResponseMeter {
    /// Whether the response was given up.
    pub(crate) fn is_over_budget(&self) -> bool {
        self.failure.is_some()
    }

    /// Adds a part of the response; false if the response is over budget.
    pub(crate) fn add(&mut self, memory: &MemoryBudget, part: ResponseSize) -> bool {
        self.size = self.size + part;
        self.check(memory, ResponseSize::default(), 0)
    }

    /// As [`ResponseMeter::add`], for a part that is still growing and so replaces its earlier size.
    /// `scratch_bytes` are charged but cannot fail.
    pub(crate) fn check(
        &mut self,
        memory: &MemoryBudget,
        unfinished: ResponseSize,
        scratch_bytes: usize,
    ) -> bool {
        if self.failure.is_none() {
            let size = self.size + unfinished;
            self.failure = memory.admit_write(&mut self.charge, size).err();
            if 0 < scratch_bytes {
                memory.resize(&mut self.charge, size.bytes + scratch_bytes);
            }
        }
        self.failure.is_none()
    }

    /// Gives the memory of a response back to the budget, after the response was given up and freed.
    pub(crate) fn release(&mut self, memory: &MemoryBudget) {
        assert!(self.is_over_budget());
        memory.resize(&mut self.charge, 0);
    }

    /// The charge that the finished response takes along, or why the response is incomplete.
    #[inline]
    pub(crate) fn finish(&mut self) -> Result<Charge, OverBudget> {
        let ResponseMeter { charge, failure, .. } = std::mem::take(self);
        failure.map_or(Ok(charge), Err)
    }
}
