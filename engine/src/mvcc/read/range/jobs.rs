//! Lets a range read return the jobs that a claim has taken, and no other keys.

use super::{Phase, RangeRead};
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::trees::Trees;
use crate::mvcc::write::claim::Claimed;
use crate::page::map::PageError;

impl RangeRead {
    /// Makes a new read return these jobs. The response has `more` set if the claim says where to
    /// continue.
    pub(crate) fn of_jobs(self, claimed: &Claimed) -> RangeRead {
        RangeRead { jobs: Some(Box::new(claimed.clone())), ..self }
    }

    /// Gathers the next job.
    pub(super) fn gather_job(
        &mut self,
        trees: &Trees,
        budget: &mut WorkBudget,
    ) -> Result<(), PageError> {
        // The jobs are moved out of `self` for the call, so that `gather_key` can borrow `self`
        // mutably.
        let claimed = self.jobs.take().expect("the read is of jobs");
        let count = self.matched;
        budget.spend(1);
        let gathered = match claimed.jobs.get(count as usize) {
            Some(key) => self.gather_key(trees, key, budget).map(|()| self.matched = count + 1),
            None => {
                (self.more, self.phase) = (!claimed.next.is_empty(), Phase::Finished);
                Ok(())
            }
        };
        self.jobs = Some(claimed);
        gathered
    }
}
