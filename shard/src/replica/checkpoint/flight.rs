//! Spreads the page writes of a checkpoint over time. A checkpoint writes the store's changed pages
//! to disk. If all pages were written at once, the WAL's syncs would queue behind those writes.
//!
//! Invariants:
//! - The pages are written in small batches, and all are written before the next checkpoint is due.
//! - The pages of a long interval are synced in parts. If the disk is too slow for them, applying waits
//!   for one part at a time, and not for all at the end of the next interval.

use engine::page::checkpoint::CheckpointPlan;
use engine::page::map::PAGE_SIZE_BYTES;
use raft::Configuration;

use super::holes::Holes;
use crate::effect::{Effect, Effects};

/// All pages are written by the time that this much of the next interval is used.
const PRESSING_PERMILLE: u64 = 800;
/// The time between two pieces.
pub(super) const PIECE_DISTANCE_US: u64 = 2_000;
/// The usual pace, 16 MB/s. The pages are scattered, so each is a disk request of its own.
pub(super) const PAGES_PER_MS: u64 = 4;
/// The pace if something waits for the checkpoint, or no client writes: 64 MB/s.
pub(super) const PAGES_PER_MS_AWAITED: u64 = 16;

/// The parts that may await their syncs.
const UNSYNCED_PARTS_MAX: usize = 2;

/// A checkpoint that is being written.
#[derive(Debug)]
pub(super) struct Flight {
    pub plan: CheckpointPlan,
    pub writes_done: usize,
    /// The pages in those writes.
    pub pages_done: u64,
    pub stage: FlightStage,
    pub applied_term: u64,
    /// The Raft configuration at the checkpoint's last entry.
    pub configuration: Configuration,
    /// How much of the next interval was used when the writing began.
    pub first_permille: u64,
    /// When the last piece was written.
    pub piece_us: u64,
    /// The time up to which the pace is used up.
    pub paced_us: u64,
    pub parts: Parts,
}

/// The parts of a checkpoint that are synced before its last page is written.
#[derive(Debug)]
pub(super) struct Parts {
    /// The size of each.
    pages: u64,
    /// The pages of the checkpoint up to the end of the last one.
    end: u64,
    unsynced: usize,
    /// Pages are due, but wait for those syncs.
    is_behind: bool,
}

impl Parts {
    pub fn of(pages: u64) -> Parts {
        Parts { pages, end: 0, unsynced: 0, is_behind: false }
    }

    /// Whether the next interval has to wait for the disk.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// A sync has ended. Returns false if it was that of the whole checkpoint.
    pub fn on_synced(&mut self) -> bool {
        let is_part = 0 < self.unsynced;
        (self.unsynced, self.is_behind) = (self.unsynced.saturating_sub(1), false);
        is_part
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FlightStage {
    WritingPages,
    SyncingPages,
    /// The pages are durable, but the WAL is not yet durable up to the checkpoint's last entry.
    WaitingForWal,
    SyncingMeta,
}

impl Flight {
    pub fn new(
        plan: CheckpointPlan,
        applied_term: u64,
        configuration: Configuration,
        now_us: u64,
    ) -> Flight {
        Flight {
            plan,
            writes_done: 0,
            pages_done: 0,
            stage: FlightStage::WritingPages,
            applied_term,
            configuration,
            first_permille: 0,
            piece_us: now_us,
            paced_us: now_us,
            parts: Parts::of(u64::MAX),
        }
    }

    /// Submits the next batch of pages if it is due. Returns true once all pages are submitted.
    ///
    /// `pace` is in pages per millisecond. It is exceeded when the next checkpoint interval fills
    /// faster. The batch ends when it has `pages_max` pages.
    pub fn write_pages(
        &mut self,
        now_us: u64,
        (pace, pages_max): (u64, u64),
        used_permille: u64,
        holes: &mut Holes,
        fx: &mut Effects,
    ) -> bool {
        let is_pressing = PRESSING_PERMILLE <= used_permille;
        let is_early = now_us - self.piece_us < PIECE_DISTANCE_US;
        if 0 < self.writes_done && is_early && !is_pressing {
            return false;
        }
        // Keep up with the next interval evenly. A slower start would need a burst at the end.
        let passed = used_permille.saturating_sub(self.first_permille);
        let due_permille = match is_pressing {
            true => 1_000,
            false => 1_000 * passed / PRESSING_PERMILLE.saturating_sub(self.first_permille).max(1),
        };
        let due = self.plan.writes.len() * due_permille as usize / 1_000;
        if UNSYNCED_PARTS_MAX <= self.parts.unsynced {
            self.parts.is_behind = self.writes_done < due;
            self.paced_us = self.paced_us.max(now_us);
            return false;
        }
        let rests = now_us < self.paced_us;
        let allowed = if rests { 0 } else { ((now_us - self.paced_us) * pace / 1_000).max(1) };
        let (mut pages, mut pages_early) = (0, 0);
        while let Some(write) = self.plan.writes.get(self.writes_done) {
            let is_late = self.writes_done < due;
            if pages_max <= pages || !is_late && allowed <= pages {
                break;
            }
            let count = (write.bytes.len() / PAGE_SIZE_BYTES) as u64;
            holes.remove(write.first.0, count);
            fx.push(Effect::PageWrite { first: write.first.0, bytes: write.bytes.clone() });
            self.writes_done += 1;
            pages += count;
            pages_early += if is_late { 0 } else { count };
        }
        if 0 < pages {
            self.piece_us = now_us;
            self.pages_done += pages;
        }
        // A long run is a single write. The next batch is delayed by the pages that exceeded the
        // pace.
        if !rests {
            self.paced_us = now_us + pages_early.saturating_sub(allowed) * 1_000 / pace;
        }
        let is_done = self.writes_done == self.plan.writes.len();
        if !is_done && self.parts.pages <= self.pages_done - self.parts.end {
            (self.parts.end, self.parts.unsynced) = (self.pages_done, self.parts.unsynced + 1);
            fx.push(Effect::PageSync { interval: self.plan.interval });
        }
        is_done
    }

    pub fn write_meta(&mut self, fx: &mut Effects) {
        assert!(self.stage == FlightStage::WaitingForWal);
        self.stage = FlightStage::SyncingMeta;
        fx.push(Effect::MetaWrite {
            interval: self.plan.interval,
            slot: self.plan.meta_slot.0,
            bytes: self.plan.meta.clone(),
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use engine::page::checkpoint::{PageBytes, PageWrite};
    use engine::page::map::PageNumber;

    use super::*;

    /// A flight of `runs` runs of `run_pages` pages, no two adjacent.
    fn flight(runs: u64, run_pages: u64) -> Flight {
        let page: PageBytes = vec![0; PAGE_SIZE_BYTES].into();
        let bytes: PageBytes = vec![0; run_pages as usize * PAGE_SIZE_BYTES].into();
        let first_of = |run| PageNumber(2 + (run_pages + 1) * run);
        let write = |run| PageWrite { first: first_of(run), bytes: bytes.clone() };
        let plan = CheckpointPlan {
            interval: 1,
            applied_index: 1,
            page_count: first_of(runs).0,
            writes: (0..runs).map(write).collect(),
            meta_slot: PageNumber(1),
            meta: page.clone(),
        };
        Flight::new(plan, 1, Configuration::default(), 0)
    }

    /// Steps every 100 us while the next interval fills evenly over `interval_us`. Returns the most
    /// pages submitted within any `window_us`, and how much of the interval was used at the last
    /// page.
    fn write_all(mut flight: Flight, interval_us: u64, window_us: u64) -> (u64, u64) {
        let mut holes = Holes::default();
        let (mut largest, mut left) = (0, VecDeque::new());
        for now_us in (0..).step_by(100) {
            let mut fx = Effects::default();
            let used_permille = (now_us * 1_000 / interval_us).min(1_000);
            let is_done =
                flight.write_pages(now_us, (PAGES_PER_MS, 512), used_permille, &mut holes, &mut fx);
            let pages = fx.list.iter().map(|effect| match effect {
                Effect::PageWrite { bytes, .. } => (bytes.len() / PAGE_SIZE_BYTES) as u64,
                other => panic!("only pages are written: {other:?}"),
            });
            left.push_back(pages.sum::<u64>());
            left.drain(..left.len().saturating_sub((window_us / 100) as usize));
            largest = largest.max(left.iter().sum());
            if is_done {
                return (largest, used_permille);
            }
        }
        unreachable!("the loop is endless")
    }

    #[test]
    fn a_heavy_load_gets_an_even_rate() {
        let (largest, _) = write_all(flight(24_000, 1), 1_000_000, 100_000);
        assert!(largest <= 3_100, "{largest} pages in an eighth of the time");
    }

    #[test]
    fn pages_leave_in_small_pieces_and_before_the_next_interval_ends() {
        let small = PAGES_PER_MS * PIECE_DISTANCE_US / 1_000;
        let lone = 100;
        let (largest, used_permille) = write_all(flight(4_000, 1), 60_000_000, lone);
        assert_eq!((largest, used_permille), (small, 16), "the store is nearly idle");
        let (largest, used_permille) = write_all(flight(16, 250), 60_000_000, 20_000);
        assert_eq!((largest, used_permille), (250, 15), "long runs delay the next batch");
        for (runs, pages, window_us, most) in
            [(4_000, 1, lone, 8 * small), (42, 384, 20_000, 2_048)]
        {
            let (largest, used_permille) = write_all(flight(runs, pages), 640_000, window_us);
            assert!(largest < most, "{largest} pages of runs of {pages}");
            assert!(used_permille <= PRESSING_PERMILLE, "{used_permille} of the next interval");
        }
    }
}
