//! Holds the history scans that wait for a page, so that the scans of other watches can run.
//!
//! Invariants:
//! - Every waiting scan is tried again in the end, even if its page never arrives.
//! - At most one waiting scan holds more than [`SMALL_SCAN_BYTES`] of events. That one keeps them, so
//!   even a revision that needs many fetches is finished.

use std::collections::VecDeque;
use std::ops::Range;

use engine::watch::catch_up::{CatchUp, SuspendedScan};
use engine::watch::registry::Registry;

use crate::replica::paging::parked::Parked;

/// No further scan begins while this many wait.
const SCANS_MAX: usize = 64;
/// A scan that holds more may have to start over instead of keeping its events.
const SMALL_SCAN_BYTES: usize = 64 << 10;
/// A scan tries again after this long, in case its fetch was dropped or its repair has failed.
const RETRY_US: u64 = 250_000;
/// The delay if its page cannot be repaired.
pub(super) const LOST_RETRY_US: u64 = 10_000_000;

#[derive(Debug, Default)]
pub(super) struct WaitingScans {
    parked: Parked<Waiting>,
    /// Scans whose wait is over, oldest first.
    ready: VecDeque<Waiting>,
}

#[derive(Debug)]
struct Waiting {
    scan: SuspendedScan,
    retry_us: u64,
    /// Its page cannot be repaired. Its watches get new scans, which may not all need that page.
    is_lost: bool,
}

impl WaitingScans {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.parked.is_empty() && self.ready.is_empty()
    }

    pub fn is_full(&self) -> bool {
        SCANS_MAX <= self.parked.len() + self.ready.len()
    }

    fn sizes_bytes(&self) -> impl Iterator<Item = usize> {
        self.parked.iter().chain(&self.ready).map(|waiting| waiting.scan.size_bytes())
    }

    /// The memory that the scans hold.
    pub fn size_bytes(&self) -> usize {
        self.sizes_bytes().sum()
    }

    /// Takes over the active scan of `catch_up`, which needs `page`.
    pub fn park(&mut self, catch_up: &mut CatchUp, page: u64, is_lost: bool, now_us: u64) {
        let is_large = |size_bytes| SMALL_SCAN_BYTES < size_bytes;
        if is_large(catch_up.size_bytes()) && self.sizes_bytes().any(is_large) {
            catch_up.rewind();
        }
        let retry_us = now_us + if is_lost { LOST_RETRY_US } else { RETRY_US };
        self.parked.park(page, Waiting { scan: catch_up.suspend(), retry_us, is_lost });
    }

    /// Ends the wait of the scans that need one of `pages`.
    pub fn resume(&mut self, pages: Range<u64>) {
        self.ready.extend(self.parked.take_for(pages));
    }

    /// Ends the waits that have lasted too long.
    pub fn resume_overdue(&mut self, now_us: u64) {
        self.ready.extend(self.parked.take_if(|waiting| waiting.retry_us <= now_us));
    }

    /// Gives `catch_up` the next scan whose wait is over. Returns false if there is none.
    pub fn activate_next(&mut self, catch_up: &mut CatchUp, registry: &mut Registry) -> bool {
        while let Some(Waiting { scan, is_lost, .. }) = self.ready.pop_front() {
            catch_up.resume(scan);
            if !is_lost {
                return true;
            }
            catch_up.abort(registry);
        }
        false
    }

    /// Aborts the active scan and all waiting ones.
    pub fn abort_all(&mut self, catch_up: &mut CatchUp, registry: &mut Registry) {
        catch_up.abort(registry);
        self.resume_overdue(u64::MAX);
        while self.activate_next(catch_up, registry) {
            catch_up.abort(registry);
        }
    }
}
