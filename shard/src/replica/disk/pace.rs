//! Plans one step of a checkpoint: how many of its pages to write, and how much writers may add meanwhile.
//!
//! WAL syncs queue behind page writes on the same disk, so the pages are spread over time. But the
//! checkpoint must be durable before the next interval ends, or applying stops. Progress through an interval
//! is counted in thousandths (*permille*) of the first of its limits that it will reach.
//!
//! 1. Pages become *due* as the next interval fills, and all are due when it is 80 % full. For example, half
//!    of the pages are due at 40 %. Due pages go as fast as the disk takes them.
//! 2. Other pages go one small piece at a time, at a low rate.
//! 3. If the disk is behind, the next interval may fill only as fast as this one is written. The leader then
//!    holds writes before they enter the log (`write/throttle.rs`).
//!
//! Source: docs/design/storage.md.

use engine::limits::LONG_INTERVAL_PAGES_FACTOR;

/// All pages are due once this much of the next interval is used.
pub(crate) const ALL_DUE_PERMILLE: u64 = 800;
/// While the disk is behind, the next interval may be this far ahead of the checkpoint, so that a short delay
/// holds no writer.
const LEAD_PERMILLE: u64 = 100;
/// The next interval may be this full when such a checkpoint ends. The rest is for commands that are not held.
pub(crate) const FULL_PERMILLE: u64 = 950;
/// The usual rate of pages that are not due: 16 MB/s.
const PAGES_PER_MS: u64 = 4;
/// That rate if something waits for the checkpoint, or no client writes: 64 MB/s.
const PAGES_PER_MS_HURRIED: u64 = 16;

/// What the plan of a step depends on.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Facts {
    /// How much of the next interval is used.
    pub used_permille: u64,
    /// Applying or a held write waits for this checkpoint, so all its pages are due.
    pub is_blocking: bool,
    /// Some other work, such as a snapshot, can begin only after this checkpoint.
    pub is_awaited: bool,
    /// No client has written lately.
    pub is_idle: bool,
    /// The checkpoint's pages, as a multiple of those of a usual interval.
    pub usual_intervals: u64,
    /// The time that the disk has lately taken for a short request, and for each page of a long one.
    pub request_us: u64,
    pub page_us: u64,
    /// Present while the disk is behind, so that writers must keep in step with it.
    pub backlog: Option<Backlog>,
}

/// The estimated disk time of the whole checkpoint, and of the part that the disk has not finished. Only the
/// ratio of the two matters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backlog {
    pub total: u64,
    pub left: u64,
}

/// What one step may do.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    /// This part of the checkpoint should be with the disk by now.
    pub due_permille: u64,
    /// The rate of the pages beyond that part.
    pub pages_per_ms: u64,
    /// Those pages also take at least this long for each request, and for each page.
    pub request_us: u64,
    pub page_us: u64,
    /// How much of the next interval may be used now. `None` is all of it.
    pub allowed_permille: Option<u64>,
}

/// What the plans of a store's checkpoints remember between steps.
#[derive(Debug, Default)]
pub(crate) struct Pacer {
    /// How much of the next interval was used when this checkpoint began to write.
    first_permille: u64,
    /// The moment at which the disk fell behind, while it is behind.
    setback: Option<Start>,
}

/// The point from which the allowed part of the next interval rises.
#[derive(Clone, Copy, Debug)]
struct Start {
    permille: u64,
    /// [`Backlog::left`] at that point.
    left: u64,
}

impl Start {
    /// Rises evenly from this point to [`FULL_PERMILLE`] as the backlog falls to 0. For example, from 150 and
    /// a backlog of 1,000, it is 550 at a backlog of 500.
    fn allowed_permille(self, left: u64) -> u64 {
        FULL_PERMILLE - FULL_PERMILLE.saturating_sub(self.permille) * left / self.left.max(1)
    }
}

impl Pacer {
    /// A checkpoint is sealed, and begins to write its pages.
    pub fn begin(&mut self, used_permille: u64) {
        *self = Pacer { first_permille: used_permille, setback: None };
    }

    pub fn plan(&mut self, facts: &Facts) -> Plan {
        let is_hurried = facts.is_awaited || facts.is_idle;
        let pages_per_ms = if is_hurried { PAGES_PER_MS_HURRIED } else { PAGES_PER_MS };
        // Unless something waits, charge twice the disk's time, which leaves half of a slow disk to the WAL.
        let disk_factor = if facts.is_awaited { 0 } else { 2 };
        Plan {
            due_permille: self.due_permille(facts),
            // The checkpoint of a long interval takes no longer than that of a usual one.
            pages_per_ms: pages_per_ms * facts.usual_intervals.clamp(1, LONG_INTERVAL_PAGES_FACTOR),
            request_us: disk_factor * facts.request_us,
            page_us: disk_factor * facts.page_us,
            allowed_permille: self.allowed_permille(facts),
        }
    }

    /// Rises evenly with the next interval. A slower start would need a burst at the end.
    fn due_permille(&self, facts: &Facts) -> u64 {
        if facts.is_blocking || ALL_DUE_PERMILLE <= facts.used_permille {
            return 1_000;
        }
        let passed = facts.used_permille.saturating_sub(self.first_permille);
        1_000 * passed / ALL_DUE_PERMILLE.saturating_sub(self.first_permille).max(1)
    }

    fn allowed_permille(&mut self, facts: &Facts) -> Option<u64> {
        let Some(Backlog { total, left }) = facts.backlog else {
            self.setback = None;
            return None;
        };
        let planned = Start { permille: self.first_permille + LEAD_PERMILLE, left: total };
        // Writers may be far ahead of that line when the disk falls behind. A second line from where they are
        // slows them down, instead of stopping them until the disk has caught up.
        let setback = self.setback.get_or_insert(Start { permille: facts.used_permille, left });
        Some(planned.allowed_permille(left).max(setback.allowed_permille(left)))
    }
}

/// The bytes of commands that may still enter the log. The last command may exceed them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    /// The bytes that keep the interval in step with the checkpoint.
    pub even_bytes: u64,
    /// The bytes that fit in the interval. A write that is about to time out may use these.
    pub most_bytes: u64,
    /// The applied entries alone are already ahead of the checkpoint.
    pub is_overdrawn: bool,
}

/// How far the log has filled the open interval.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Filled {
    pub used_permille: u64,
    /// The size of the entries that have used that part.
    pub applied_bytes: u64,
    /// The size of the entries that are in the log, and have not been applied.
    pub unapplied_bytes: u64,
}

impl Allowance {
    /// Converts the allowed part of the interval to bytes, assuming that the next commands fill it as the
    /// earlier ones did. For example, if 2 MB have used 200 permille and 250 are allowed, 0.5 MB may follow.
    pub fn new(allowed_permille: u64, filled: Filled) -> Allowance {
        let Filled { used_permille, applied_bytes, unapplied_bytes } = filled;
        let bytes_until = |permille: u64| match permille.saturating_sub(used_permille) {
            0 => 0,
            left => {
                (1 + applied_bytes * left / used_permille.max(1)).saturating_sub(unapplied_bytes)
            }
        };
        Allowance {
            even_bytes: bytes_until(allowed_permille),
            most_bytes: bytes_until(FULL_PERMILLE),
            is_overdrawn: allowed_permille <= used_permille,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_become_due_evenly_and_all_at_once_if_they_block_work() {
        let due = |used_permille, is_blocking| {
            let facts = Facts { used_permille, is_blocking, ..Facts::default() };
            Pacer::default().plan(&facts).due_permille
        };
        assert_eq!([0, 400, 800].map(|used| due(used, false)), [0, 500, 1_000]);
        assert_eq!(due(0, true), 1_000);
    }

    #[test]
    fn the_allowance_is_in_proportion_to_what_has_filled_the_interval() {
        let filled = Filled { used_permille: 200, applied_bytes: 2_000_000, unapplied_bytes: 1 };
        let Allowance { even_bytes, most_bytes, is_overdrawn } = Allowance::new(250, filled);
        assert_eq!((even_bytes, most_bytes, is_overdrawn), (500_000, 7_500_000, false));
        assert!(Allowance::new(200, filled).is_overdrawn);
    }
}
