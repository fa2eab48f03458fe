//! Spreads the page writes of a checkpoint over time. A checkpoint writes the store's changed pages
//! to disk. If all pages were written at once, the WAL's syncs would queue behind those writes.
//!
//! A page is *due* once the next interval is as far advanced as that page is in the checkpoint.
//!
//! Invariants:
//! - Pages that are not due are written one small piece at a time, with pauses on a slow disk.
//! - Pages that are due are written as fast as the disk takes them.
//! - If the disk is too slow for those, the next interval may fill only as fast as this one is written.

use engine::page::checkpoint::{CheckpointPlan, PageWrite};
use raft::Configuration;

use super::holes::Holes;
use crate::effect::{Effect, Effects};
use crate::replica::disk::queue::PageQueue;

/// All pages are due by the time that this much of the next interval is used.
pub(super) const PRESSING_PERMILLE: u64 = 800;
/// On a disk that is behind, the next interval may be this far ahead of the checkpoint, and this full.
const LEAD_PERMILLE: u64 = 100;
pub(super) const FULL_PERMILLE: u64 = 950;
/// The time between two pieces.
pub(super) const PIECE_DISTANCE_US: u64 = 2_000;
/// A piece that is not due has the pages of this much time at most. The WAL may have to wait for it.
const PIECE_US_MAX: u64 = 16_000;
/// A piece goes on to the end of adjacent pages, up to this many. They take no further request.
const REQUEST_PAGES_MAX: u64 = 64;
/// A request takes a slow disk as long as this many more pages in it.
const REQUEST_WEIGHT: u64 = 32;

/// How fast pages that are not due are written.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    pub pages_per_ms: u64,
    /// Nothing waits, so a slow disk is left to the WAL for as long as the pages have had it.
    pub yields: bool,
    /// The limit for one step, also of pages that are due.
    pub pages_max: u64,
}

/// A checkpoint that is being written.
#[derive(Debug)]
pub(super) struct Flight {
    pub plan: CheckpointPlan,
    writes_done: usize,
    /// The pages in those writes, and their weight.
    pub pages_done: u64,
    weight_done: u64,
    /// That of all writes, from when the disk first falls behind. Until then, progress counts in writes.
    weight: Option<u64>,
    pub stage: FlightStage,
    pub applied_term: u64,
    /// The Raft configuration at the checkpoint's last entry.
    pub configuration: Configuration,
    /// How much of the next interval was used when the writing began.
    first_permille: u64,
    /// While the disk is behind: how much was used when it fell behind, and the weight that was left.
    setback: Option<(u64, u64)>,
    /// When the last piece was written.
    piece_us: u64,
    /// The time up to which the pace is used up.
    paced_us: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FlightStage {
    WritingPages,
    SyncingPages,
    /// The pages are durable, but the WAL is not yet durable up to the checkpoint's last entry.
    WaitingForWal,
    SyncingMeta,
}

/// Whether the write at `slot` does not continue the one before it.
fn is_apart(writes: &[PageWrite], slot: usize) -> bool {
    slot == 0 || writes[slot - 1].first.0 + writes[slot - 1].pages() != writes[slot].first.0
}

/// A measure of the time that the write at `slot` takes a slow disk.
fn weight_of(writes: &[PageWrite], slot: usize) -> u64 {
    writes[slot].pages() + if is_apart(writes, slot) { REQUEST_WEIGHT } else { 0 }
}

impl Flight {
    pub fn new(
        plan: CheckpointPlan,
        (applied_term, configuration): (u64, Configuration),
        first_permille: u64,
        now_us: u64,
    ) -> Flight {
        Flight {
            plan,
            writes_done: 0,
            pages_done: 0,
            weight_done: 0,
            weight: None,
            stage: FlightStage::WritingPages,
            applied_term,
            configuration,
            first_permille,
            setback: None,
            piece_us: now_us,
            paced_us: now_us,
        }
    }

    /// Submits the next pages if it is their time. Returns true once all pages are submitted.
    pub fn write_pages(
        &mut self,
        (now_us, used_permille): (u64, u64),
        pace: Pace,
        (queue, holes): (&mut PageQueue, &mut Holes),
        fx: &mut Effects,
    ) -> bool {
        let is_pressing = PRESSING_PERMILLE <= used_permille;
        if 0 < self.writes_done && now_us < self.piece_us + PIECE_DISTANCE_US && !is_pressing {
            return false;
        }
        // Keep up with the next interval evenly. A slower start would need a burst at the end.
        let passed = used_permille.saturating_sub(self.first_permille);
        let due_permille = match is_pressing {
            true => 1_000,
            false => 1_000 * passed / PRESSING_PERMILLE.saturating_sub(self.first_permille).max(1),
        };
        let writes = &self.plan.writes;
        let due = self.weight.unwrap_or(writes.len() as u64) * due_permille / 1_000;
        let [request_us, page_us] =
            [queue.request_us(), queue.page_us()].map(|us| if pace.yields { 2 * us } else { 0 });
        let may_advance = queue.is_empty() && self.paced_us <= now_us;
        let mut paced_us = self.paced_us.max(now_us.saturating_sub(PIECE_US_MAX));
        let (mut pages, mut request_pages) = (0, 0);
        while let Some(write) = writes.get(self.writes_done) {
            let is_apart = pages == 0 || is_apart(writes, self.writes_done);
            let done =
                if self.weight.is_some() { self.weight_done } else { self.writes_done as u64 };
            let is_due = done < due && !queue.is_full();
            let is_paced = may_advance && (pages == 0 || paced_us < now_us);
            let is_free = !is_apart && request_pages < REQUEST_PAGES_MAX;
            if pace.pages_max <= pages || !(is_due || is_paced || is_free) {
                break;
            }
            let (count, weight) = (write.pages(), weight_of(writes, self.writes_done));
            holes.remove(write.first.0, count);
            queue.write(write.clone(), weight, now_us, fx);
            (self.writes_done, self.weight_done) =
                (self.writes_done + 1, self.weight_done + weight);
            pages += count;
            request_pages = count + if is_apart { 0 } else { request_pages };
            // Due pages use the pace up, but leave no debt. A long run delays the next piece.
            let disk_us = (count * page_us).max(u64::from(is_apart) * request_us);
            paced_us += (count * 1_000 / pace.pages_per_ms).max(disk_us);
            paced_us = if is_due { paced_us.min(now_us) } else { paced_us };
        }
        if 0 < pages {
            queue.end_piece(now_us, fx);
            (self.piece_us, self.paced_us) = (now_us, paced_us);
            self.pages_done += pages;
        }
        self.writes_done == writes.len()
    }

    /// How much of the next interval may be used now, if the disk `is_behind`. It rises evenly to
    /// [`FULL_PERMILLE`] as the disk writes the pages.
    pub fn allowed_permille(
        &mut self,
        is_behind: bool,
        used_permille: u64,
        queue: &PageQueue,
    ) -> Option<u64> {
        if !is_behind {
            self.setback = None;
            return None;
        }
        let writes = &self.plan.writes;
        let weigh = || (0..writes.len()).map(|slot| weight_of(writes, slot)).sum();
        let weight = *self.weight.get_or_insert_with(weigh);
        let left = weight - self.weight_done + queue.weight();
        let rising_from = |(permille, left_then): (u64, u64)| {
            FULL_PERMILLE - FULL_PERMILLE.saturating_sub(permille) * left / left_then.max(1)
        };
        // Writers that were far ahead by then slow down too, and do not stop until the disk has caught up.
        let setback = *self.setback.get_or_insert((used_permille, left));
        Some(rising_from((self.first_permille + LEAD_PERMILLE, weight)).max(rising_from(setback)))
    }

    pub fn write_meta(&mut self, queue: &mut PageQueue, now_us: u64, fx: &mut Effects) {
        assert!(self.stage == FlightStage::WaitingForWal);
        self.stage = FlightStage::SyncingMeta;
        let (interval, slot) = (self.plan.interval, self.plan.meta_slot.0);
        queue.queue(
            Effect::MetaWrite { interval, slot, bytes: self.plan.meta.clone() },
            now_us,
            fx,
        );
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use engine::page::checkpoint::PageBytes;
    use engine::page::map::{PAGE_SIZE_BYTES, PageNumber};

    use super::*;

    const PACE: Pace = Pace { pages_per_ms: 4, yields: true, pages_max: 512 };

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
        Flight::new(plan, (1, Configuration::default()), 0, 0)
    }

    #[derive(Debug, Default)]
    struct Outcome {
        /// The most pages that were submitted within the window.
        largest: u64,
        /// When the last page was, and how much of the next interval was used then.
        took_us: u64,
        used_permille: u64,
        /// The longest time in which the writers could not use another thousandth.
        held_us: u64,
    }

    /// Steps every 100 us, on a disk that takes `request_us` for each run. Unless its writers are held, the
    /// next interval fills evenly over `interval_us`.
    fn write_all(mut flight: Flight, interval_us: u64, window_us: u64, request_us: u64) -> Outcome {
        let (mut queue, mut holes) = (PageQueue::default(), Holes::default());
        let (mut outcome, mut window) = (Outcome::default(), VecDeque::new());
        let (mut ends_us, mut free_us, mut used_us, mut held_us) = (VecDeque::new(), 0, 0, 0);
        for now_us in (0..).step_by(100) {
            while ends_us.front().is_some_and(|end_us| *end_us <= now_us) {
                ends_us.pop_front();
                queue.on_ended(now_us);
            }
            let (mut fx, mut pages) = (Effects::default(), 0);
            let moment = (now_us, (used_us * 1_000 / interval_us).min(1_000));
            let is_done = flight.write_pages(moment, PACE, (&mut queue, &mut holes), &mut fx);
            for effect in &fx.list {
                match effect {
                    Effect::PageWrite { bytes, .. } => {
                        pages += (bytes.len() / PAGE_SIZE_BYTES) as u64;
                        free_us = now_us.max(free_us) + request_us;
                    }
                    Effect::EndPiece => ends_us.push_back(free_us),
                    other => panic!("only pages are written: {other:?}"),
                }
            }
            let allowed = flight.allowed_permille(queue.is_behind(now_us), moment.1, &queue);
            let is_held = allowed.is_some_and(|it| it <= moment.1);
            (used_us, held_us) =
                if is_held { (used_us, held_us + 100) } else { (used_us + 100, 0) };
            window.push_back(pages);
            window.drain(..window.len().saturating_sub((window_us / 100) as usize));
            outcome.largest = outcome.largest.max(window.iter().sum());
            outcome.held_us = outcome.held_us.max(held_us);
            if is_done {
                return Outcome { took_us: now_us, used_permille: moment.1, ..outcome };
            }
        }
        unreachable!("the loop is endless")
    }

    #[test]
    fn a_heavy_load_gets_an_even_rate() {
        let it = write_all(flight(24_000, 1), 1_000_000, 100_000, 10);
        assert!(it.largest <= 3_200 && it.held_us == 0, "an eighth of the time: {it:?}");
    }

    #[test]
    fn pages_leave_in_small_pieces_and_before_the_next_interval_ends() {
        let (small, lone) = (PACE.pages_per_ms * PIECE_DISTANCE_US / 1_000, 100);
        let it = write_all(flight(4_000, 1), 60_000_000, lone, 10);
        assert_eq!((it.largest, it.used_permille), (small, 16), "the store is nearly idle");
        let it = write_all(flight(16, 250), 60_000_000, 20_000, 10);
        assert_eq!((it.largest, it.used_permille), (250, 15), "long runs delay the next piece");
        for (runs, pages, window_us, most) in
            [(4_000, 1, lone, 8 * small), (42, 384, 20_000, 2_048)]
        {
            let it = write_all(flight(runs, pages), 640_000, window_us, 10);
            assert!(it.largest < most && it.used_permille <= PRESSING_PERMILLE, "{it:?}");
        }
    }

    #[test]
    fn a_slow_disk_is_shared_with_the_wal_until_pages_are_due() {
        let it = write_all(flight(4_000, 1), 600_000_000, 100, 6_000);
        assert!(26_000_000 < it.took_us && it.took_us < 50_000_000 && it.held_us == 0, "{it:?}");
        let it = write_all(flight(4_000, 1), 32_000_000, 100, 6_000);
        assert!(it.took_us < 26_000_000 && it.held_us == 0, "{it:?}");
    }

    #[test]
    fn a_disk_that_lacks_bandwidth_is_shared_with_the_wal_too() {
        // Each request of 256 KiB takes 40 ms, so the disk alone needs 16 s.
        let it = write_all(flight(400, 64), 600_000_000, 100, 40_000);
        assert!(26_000_000 < it.took_us && it.took_us < 34_000_000 && it.largest == 64, "{it:?}");
    }

    #[test]
    fn writers_that_outrun_the_disk_wait_briefly_and_often() {
        for interval_us in [100_000, 8_000_000] {
            let it = write_all(flight(12_000, 1), interval_us, 100, 2_000);
            assert!((1..300_000).contains(&it.held_us), "{it:?}");
            assert!((800..FULL_PERMILLE).contains(&it.used_permille), "{it:?}");
        }
    }
}
