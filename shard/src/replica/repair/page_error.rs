//! Decides what becomes of work that could not use a page: it waits for the page's fetch or repair,
//! or it is refused.
//!
//! Invariant: a page that is merely not in memory is never logged, counted or repaired.

use engine::page::map::PageError;

use crate::call::Unavailable;
use crate::replica::state::context::Context;
use crate::replica::state::page_waits::Need;

impl Context {
    /// Reports a page that a read could not use. Returns true if the page is being fetched or
    /// repaired, and the caller may wait for it.
    pub fn await_page(&mut self, error: &PageError, need: Need) -> bool {
        if !error.is_corruption() {
            return true;
        }
        if self.store.is_installing() {
            return false;
        }
        // A member without peers may be rewriting the page from a copy that it had in memory.
        if !self.has_peers() && !self.repair.pages.has(error.page.0) {
            self.on_page_lost_alone(error);
            return false;
        }
        let is_repairing = self.repair.pages.add(error, need, self.step.now_us());
        self.step.run_again_if(is_repairing);
        // A repair that was given up has been logged.
        if !is_repairing && self.repair.pages.refusal(error.page.0).is_none() {
            self.repair.corrupt_pages.on_repair_refused(error, self.step.now_us());
        }
        is_repairing
    }

    /// Reports a page that the caller cannot wait for, and returns the client's error. It is
    /// `Corrupt` only if the page is known to be lost, and otherwise one that invites a retry.
    pub fn refusal_of(&mut self, error: &PageError) -> Unavailable {
        if !error.is_corruption() {
            return Unavailable::TimedOut;
        }
        let is_repairing = self.store.is_open() && self.await_page(error, Need::Read);
        match self.repair.pages.refusal(error.page.0) {
            Some(why) => why,
            None if is_repairing || self.has_peers() => Unavailable::TimedOut,
            None => Unavailable::Corrupt,
        }
    }
}
