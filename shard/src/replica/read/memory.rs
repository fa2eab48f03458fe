//! Applies the memory budget to responses: each is charged as it grows, and waits or is refused when
//! there is no room for it.
//!
//! Invariants: a read that waits for memory holds none; a response that lacks key-values is never sent.

use api::{Charge, MemoryBudget, OverBudget, ResponseSize};
use engine::engine::Outcome as Applied;
use engine::page::map::PageMap;

use crate::call::{Message, Origin, Outcome, Unavailable};
use crate::replica::Replica;
use crate::replica::read::queue::{Running, Work};

impl<M: PageMap> Replica<M> {
    /// Counts all responses and watch events against `memory`.
    pub fn limit_responses(&mut self, memory: &MemoryBudget) {
        self.engine.limit_responses(memory.clone());
        self.watches.limit_events(memory.clone(), self.config.clients.max_request_bytes);
        self.reads.memory = memory.clone();
    }

    /// Whether reads or watches wait for memory. Another core may free it without causing a step here.
    pub fn waits_for_memory(&self) -> bool {
        self.reads.has_parked() || self.watches.waits_for_memory()
    }

    /// Sends the response of an applied entry to the client that proposed it.
    #[inline]
    pub(crate) fn answer_write(&mut self, origin: Origin, applied: Applied) {
        match (applied.memory, applied.open) {
            (Ok(charge), None) => {
                self.answer_charged(origin, Outcome::Applied(applied.response), charge)
            }
            (Ok(charge), Some(txn)) => {
                self.reads.count += 1;
                let running = Running::new(origin, Work::OpenTxn { txn }, self.now_us);
                self.reads.running.push_back(Running { charge, ..running });
                self.needs_step = true;
            }
            (Err(_), _) => self.fail(origin, Unavailable::for_lost_response(&applied.response)),
        }
    }

    #[inline]
    pub(crate) fn answer_charged(&mut self, origin: Origin, outcome: Outcome, charge: Charge) {
        let mut message = Message::response(origin, self.raft.soft_state().term.0, outcome);
        if let Message::Response(answer) = &mut message {
            answer.charge = charge;
        }
        self.outbox.messages.push((origin.core, message));
    }

    /// Ends a read whose response of `size` has no room, or lets it wait if it cannot be split.
    #[cold]
    pub(crate) fn on_over_budget(&mut self, running: Running, size: ResponseSize, why: OverBudget) {
        let why = match (&running.work, why) {
            (Work::OpenTxn { .. }, _) => Unavailable::ResponseLost,
            (_, OverBudget::TooLarge) => Unavailable::ResponseTooLarge,
            (_, OverBudget::Busy) if size.is_large_list() => Unavailable::TooManyRequests,
            (_, OverBudget::Busy) => return self.reads.park(running, size),
        };
        self.finish(running.origin, Outcome::Failed(why));
    }

    /// Refuses the reads that waited for memory until their deadlines.
    pub(crate) fn fail_overdue_parked(&mut self) {
        for running in self.reads.take_overdue_parked(self.now_us) {
            self.finish(running.origin, Outcome::Failed(Unavailable::TooManyRequests));
        }
    }
}
