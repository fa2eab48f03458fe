//! Decides when the core is too far behind with its deliveries. Changes of keys then wait before they enter
//! the log (`../write/watch_hold.rs`). If that is not enough, the watches of the busy keys read history.
//!
//! Invariant: only work that waits for the core counts, so a slow client holds no writer.
//!
//! Source: docs/design/watches.md.

use api::MemoryBudget;
use engine::watch::effort::Effort;
use engine::watch::registry::Load;

use super::delivery::FEED_UNITS;
use crate::config::Config;

/// Writers are held while the undelivered events need the effort of this many steps, about 0.15 s.
const HOLDING_STEPS: u64 = 256;
/// Synced watches read history once their events need this many times as much. That is over a second of
/// work, so the backlog can take all the writes that were held for a second and are then proposed together.
const SHEDDING_FACTOR: u64 = 8;
/// They also read history once the backlog takes this much memory, or an eighth of the budget for
/// responses. Writers are held from half of that on.
const BACKLOG_BYTES_MAX: usize = 8 << 20;

#[derive(Debug)]
pub(super) struct Overload {
    /// The backlog above which writers are held.
    holding: Load,
    /// The backlog above which watches read history.
    pub shedding: Load,
    /// By how many points new events have outrun the passes over history, since those last had effort to
    /// spare.
    debt_points: u64,
}

impl Overload {
    pub fn new(config: &Config, responses: &MemoryBudget) -> Overload {
        let step_points = u64::from(Effort::new(FEED_UNITS, u32::MAX).left());
        // Tests make the steps tiny, and must reach the limits with few watches.
        let points =
            (HOLDING_STEPS * step_points).min(2 * u64::from(config.clients.watch_points_max));
        let size_bytes = BACKLOG_BYTES_MAX.min(responses.pool_size().limit_bytes / 8);
        Overload {
            holding: Load { size_bytes: size_bytes / 2, points },
            shedding: Load { size_bytes, points: SHEDDING_FACTOR * points },
            debt_points: 0,
        }
    }

    /// Whether writers should wait, for the feed's backlog or for the passes.
    #[inline]
    pub fn holds_writers(&self, backlog: Load) -> bool {
        backlog.exceeds(self.holding) || self.holding.points < self.debt_points
    }

    /// Records the work that a step has added to the passes, and the effort that they had in it. New work
    /// counts twice, so held writers get half of the pace, and the watches gain on them with the other half.
    #[inline]
    pub fn on_step(&mut self, added_points: u64, passes: Option<Effort>) {
        let debt_points = (self.debt_points + 2 * added_points).min(self.shedding.points);
        self.debt_points = match passes.filter(Effort::is_spent) {
            Some(effort) => debt_points.saturating_sub(effort.spent().into()),
            // The watches are current, or wait for something other than the core.
            None => 0,
        };
    }
}
