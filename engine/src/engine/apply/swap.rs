//! Applies a successful *swap* in one piece: a transaction that compares one key and then puts one.
//! Nearly every write of Kubernetes is a swap, and the stages of a long entry would cost it more than
//! its put does.
//!
//! Invariant: the pages, the events and the response are those that the stages would produce.

use api::{Command, RequestOp, Response, ResponseOp, TxnResponse};

use crate::engine::changed_ranges::changed_ranges;
use crate::engine::{Engine, EventsState, Outcome};
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::write::run::EventFeed;
use crate::mvcc::write::txn::holds_now;
use crate::page::map::PageError;

/// The work units of the guard and of the put's check.
const GUARD_UNITS: u32 = 2;

impl Engine {
    /// Returns false, having changed nothing, if the command is no swap, its guard fails, or it may
    /// have to wait for a page.
    #[inline(never)]
    pub(super) fn maybe_swap(
        &mut self,
        command: &Command<'_>,
        outcome: &mut Outcome,
        feed: &mut EventFeed<'_>,
        budget: &mut WorkBudget,
    ) -> Result<bool, PageError> {
        let Command::Txn(txn) = command else { return Ok(false) };
        let ([guard], [RequestOp::Put(put)]) = (&txn.compare[..], &txn.success[..]) else {
            return Ok(false);
        };
        if self.trees.checks.are_on || !guard.range_end.is_empty() {
            return Ok(false);
        }
        if !holds_now(&self.trees, guard)? {
            // The next change must not take this key's hint.
            self.trees.hint_queue.take();
            return Ok(false);
        }
        budget.spend(GUARD_UNITS);
        outcome.response = match self.apply_put(put, outcome, feed, budget)? {
            Response::Put(put) => Response::Txn(TxnResponse {
                revision: put.revision,
                succeeded: true,
                responses: vec![ResponseOp::Put(put)],
            }),
            rejected => rejected,
        };
        if feed.too_many {
            outcome.events = EventsState::TooMany;
            outcome.changed_ranges = changed_ranges(command, &[true]);
        }
        Ok(true)
    }
}
