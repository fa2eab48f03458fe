//! Hands the pages of a checkpoint to the disk, as each step's plan allows (`disk/pace.rs`).
//!
//! Invariants:
//! - Pages that are not due are written one small piece at a time, with pauses on a slow disk.
//! - Pages that are due are written as fast as the disk takes them.

use engine::page::checkpoint::{CheckpointPlan, PageWrite};
use raft::Configuration;

use super::holes::Holes;
use crate::effect::{Effect, Effects};
use crate::replica::disk::pace::{Backlog, Plan};
use crate::replica::disk::queue::PageQueue;

/// The time between two pieces.
pub(super) const PIECE_DISTANCE_US: u64 = 2_000;
/// The rate limit saves up unused time for this long at most. That bounds the size of a piece that is not
/// due, behind which a WAL sync may have to wait. At 4 pages per millisecond, it is about 64 pages.
const PIECE_US_MAX: u64 = 16_000;
/// A write that continues the previous one in the file needs no disk request of its own. It therefore joins
/// the piece even if it is not due, until this many pages are in a row.
const REQUEST_PAGES_MAX: u64 = 64;
/// On a slow disk, a request costs as much time as this many pages within one. A write's *weight* is its
/// estimated disk time in pages: 33 for a lone page, and 96 for a run of 64.
const REQUEST_WEIGHT: u64 = 32;

/// A checkpoint that is being written.
#[derive(Debug)]
pub(super) struct Flight {
    pub plan: CheckpointPlan,
    writes_done: usize,
    /// The pages in those writes, and their weight.
    pub pages_done: u64,
    weight_done: u64,
    /// The weight of the whole checkpoint. It takes a pass over all writes, so it is `None` until the disk first
    /// falls behind. Until then, progress is counted in writes.
    weight: Option<u64>,
    pub stage: FlightStage,
    pub applied_term: u64,
    /// The Raft configuration at the checkpoint's last entry.
    pub configuration: Configuration,
    /// When the last piece was written.
    piece_us: u64,
    /// The time up to which the writes so far have been charged to the rate limit.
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

/// The weight of the write at `slot`.
fn weight_of(writes: &[PageWrite], slot: usize) -> u64 {
    writes[slot].pages() + if is_apart(writes, slot) { REQUEST_WEIGHT } else { 0 }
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
            weight_done: 0,
            weight: None,
            stage: FlightStage::WritingPages,
            applied_term,
            configuration,
            piece_us: now_us,
            paced_us: now_us,
        }
    }

    pub fn has_submitted_all(&self) -> bool {
        self.writes_done == self.plan.writes.len()
    }

    /// Submits the next piece, of about `pages_max` pages at most, and returns the number of its pages. A
    /// write joins the piece for any of three reasons:
    ///
    /// - It is due, and the disk's queue is not full.
    /// - The queue was empty, and the rate limit allows the write.
    /// - It continues the previous write of the piece in the file.
    ///
    /// Pieces are at least 2 ms apart, unless all pages are due.
    pub fn write_pages(
        &mut self,
        pace: &Plan,
        pages_max: u64,
        now_us: u64,
        queue: &mut PageQueue,
        holes: &mut Holes,
        fx: &mut Effects,
    ) -> u64 {
        let is_all_due = pace.due_permille == 1_000;
        if 0 < self.writes_done && now_us < self.piece_us + PIECE_DISTANCE_US && !is_all_due {
            return 0;
        }
        let writes = &self.plan.writes;
        let due = self.weight.unwrap_or(writes.len() as u64) * pace.due_permille / 1_000;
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
            if pages_max <= pages || !(is_due || is_paced || is_free) {
                break;
            }
            let (count, weight) = (write.pages(), weight_of(writes, self.writes_done));
            holes.remove(write.first.0, count);
            queue.write(write.clone(), weight, now_us, fx);
            (self.writes_done, self.weight_done) =
                (self.writes_done + 1, self.weight_done + weight);
            pages += count;
            request_pages = count + if is_apart { 0 } else { request_pages };
            // Charge every write to the rate limit. For due pages, stop the charge at the present time, so
            // that catching up does not delay later writes.
            let disk_us = (count * pace.page_us).max(u64::from(is_apart) * pace.request_us);
            paced_us += (count * 1_000 / pace.pages_per_ms).max(disk_us);
            paced_us = if is_due { paced_us.min(now_us) } else { paced_us };
        }
        if 0 < pages {
            queue.end_piece(now_us, fx);
            (self.piece_us, self.paced_us) = (now_us, paced_us);
            self.pages_done += pages;
        }
        pages
    }

    /// The weight of all writes, and of the writes that the disk has not finished.
    pub fn backlog(&mut self, queue: &PageQueue) -> Backlog {
        let writes = &self.plan.writes;
        let weigh = || (0..writes.len()).map(|slot| weight_of(writes, slot)).sum();
        let total = *self.weight.get_or_insert_with(weigh);
        Backlog { total, left: total - self.weight_done + queue.weight() }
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
    use crate::replica::disk::condition::Condition;
    use crate::replica::disk::pace::{ALL_DUE_PERMILLE, FULL_PERMILLE, Facts, Pacer};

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
        let (mut queue, mut holes, mut pacer) =
            (PageQueue::default(), Holes::default(), Pacer::default());
        let (mut outcome, mut window) = (Outcome::default(), VecDeque::new());
        let (mut ends_us, mut free_us, mut used_us, mut held_us) = (VecDeque::new(), 0, 0, 0);
        for now_us in (0..).step_by(100) {
            while ends_us.front().is_some_and(|end_us| *end_us <= now_us) {
                ends_us.pop_front();
                queue.on_ended(now_us);
            }
            let (mut fx, mut pages) = (Effects::default(), 0);
            let used_permille = (used_us * 1_000 / interval_us).min(1_000);
            let is_behind = Condition::Behind <= queue.condition(now_us);
            let plan = pacer.plan(&Facts {
                used_permille,
                request_us: queue.request_us(),
                page_us: queue.page_us(),
                backlog: is_behind.then(|| flight.backlog(&queue)),
                ..Facts::default()
            });
            flight.write_pages(&plan, 512, now_us, &mut queue, &mut holes, &mut fx);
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
            let is_held = plan.allowed_permille.is_some_and(|it| it <= used_permille);
            (used_us, held_us) =
                if is_held { (used_us, held_us + 100) } else { (used_us + 100, 0) };
            window.push_back(pages);
            window.drain(..window.len().saturating_sub((window_us / 100) as usize));
            outcome.largest = outcome.largest.max(window.iter().sum());
            outcome.held_us = outcome.held_us.max(held_us);
            if flight.has_submitted_all() {
                return Outcome { took_us: now_us, used_permille, ..outcome };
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
        let (small, lone) = (4 * PIECE_DISTANCE_US / 1_000, 100);
        let it = write_all(flight(4_000, 1), 60_000_000, lone, 10);
        assert_eq!((it.largest, it.used_permille), (small, 16), "the store is nearly idle");
        let it = write_all(flight(16, 250), 60_000_000, 20_000, 10);
        assert_eq!((it.largest, it.used_permille), (250, 15), "long runs delay the next piece");
        for (runs, pages, window_us, most) in
            [(4_000, 1, lone, 8 * small), (42, 384, 20_000, 2_048)]
        {
            let it = write_all(flight(runs, pages), 640_000, window_us, 10);
            assert!(it.largest < most && it.used_permille <= ALL_DUE_PERMILLE, "{it:?}");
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
