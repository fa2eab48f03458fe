//! Tracks the writes to the page file that the disk has not finished, and how fast it has been.
//!
//! Pages go to the disk in *pieces*, and the driver reports the end of each. Adjacent pages of a piece make
//! one *request*, which is what a cloud volume limits.
//!
//! Invariant: pieces and syncs end in the order in which they began.
//!
//! Source: docs/design/storage.md.

use std::collections::VecDeque;

use engine::page::checkpoint::PageWrite;

use super::condition::Condition;
use crate::effect::{Effect, Effects};

/// A piece ends at either size, so that a slow disk shows progress several times a second.
const PIECE_REQUESTS_MAX: u64 = 64;
const PIECE_PAGES_MAX: u64 = 256;
/// The unfinished pages that keep a fast disk busy until the next step.
const QUEUED_PAGES_MAX: u64 = 1_024;
/// The time per request is an average over about this many.
const AVERAGED_REQUESTS: u64 = 1_024;
/// The time per page of longer requests is an average over about this many pages.
const AVERAGED_PAGES: u64 = 4_096;
/// Even a fast disk takes this long for a piece, so only the time beyond it counts as a wait.
const PIECE_US_MIN: u64 = 2_000;
/// A piece counts with this time at most, because a stall says nothing about the disk's rate.
const PIECE_US_MAX: u64 = 250_000;
/// A request of up to this many pages is *short*, and measures the disk's rate of requests. A longer one
/// measures its bandwidth.
const SHORT_REQUEST_PAGES_MAX: u64 = 4;

#[derive(Debug, Default)]
pub(crate) struct PageQueue {
    /// A sync is a piece without pages.
    pieces: VecDeque<Piece>,
    open: Piece,
    /// The page after the last one of the open piece.
    end: u64,
    /// The totals of all pieces, with the open one.
    pages: u64,
    weight: u64,
    /// The pages of all pieces that have ended.
    written_pages: u64,
    /// When the disk began the oldest piece.
    moved_us: u64,
    /// The time that the last [`AVERAGED_REQUESTS`] short requests took.
    took_us: u64,
    /// The time that the last [`AVERAGED_PAGES`] in longer requests took.
    long_took_us: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Piece {
    pages: u64,
    requests: u64,
    weight: u64,
    queued_us: u64,
}

impl PageQueue {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    pub fn is_full(&self) -> bool {
        QUEUED_PAGES_MAX <= self.pages
    }

    pub fn written_pages(&self) -> u64 {
        self.written_pages
    }

    pub fn unfinished_pages(&self) -> u64 {
        self.pages
    }

    /// The sum of the unfinished writes' weights.
    pub fn weight(&self) -> u64 {
        self.weight
    }

    /// The disk's condition, as far as the page writes show it.
    #[inline]
    pub fn condition(&self, now_us: u64) -> Condition {
        let piece_us = self.pieces.front().map_or(0, |oldest| now_us - oldest.queued_us);
        Condition::of_page_writes(self.request_us(), piece_us)
    }

    /// For how long the disk has had work and finished none.
    pub fn silence_us(&self, now_us: u64) -> u64 {
        if self.is_empty() { 0 } else { now_us - self.moved_us }
    }

    /// For how long a short request has lately kept the writes waiting. It is 0 for a disk that keeps up.
    #[inline]
    pub fn request_us(&self) -> u64 {
        self.took_us / AVERAGED_REQUESTS
    }

    /// For how long each page of a longer request has lately kept the writes waiting.
    pub fn page_us(&self) -> u64 {
        self.long_took_us / AVERAGED_PAGES
    }

    /// Adds a write to the open piece. Call [`PageQueue::end_piece`] after the last one of a step.
    pub fn write(&mut self, write: PageWrite, weight: u64, now_us: u64, fx: &mut Effects) {
        let (first, pages) = (write.first.0, write.pages());
        let requests = u64::from(self.open.pages == 0 || first != self.end);
        if PIECE_REQUESTS_MAX < self.open.requests + requests || PIECE_PAGES_MAX <= self.open.pages
        {
            self.end_piece(now_us, fx);
        }
        self.open.requests = (self.open.requests + requests).max(1);
        (self.open.pages, self.open.weight) = (self.open.pages + pages, self.open.weight + weight);
        (self.pages, self.weight) = (self.pages + pages, self.weight + weight);
        self.end = first + pages;
        fx.push(Effect::PageWrite { first, bytes: write.bytes });
    }

    pub fn end_piece(&mut self, now_us: u64, fx: &mut Effects) {
        if 0 < self.open.pages {
            self.queue(Effect::EndPiece, now_us, fx);
        }
    }

    /// Issues an effect that completes the open piece, and whose end is reported to [`PageQueue::on_ended`].
    pub fn queue(&mut self, effect: Effect, now_us: u64, fx: &mut Effects) {
        if self.is_empty() {
            self.moved_us = now_us;
        }
        self.pieces.push_back(Piece { queued_us: now_us, ..std::mem::take(&mut self.open) });
        fx.push(effect);
    }

    /// The oldest piece or sync has ended.
    pub fn on_ended(&mut self, now_us: u64) {
        let Piece { pages, requests, weight, .. } =
            self.pieces.pop_front().expect("each piece ends once");
        (self.pages, self.weight) = (self.pages - pages, self.weight - weight);
        self.written_pages += pages;
        let took_us = now_us - std::mem::replace(&mut self.moved_us, now_us);
        let waited_us = took_us.clamp(PIECE_US_MIN, PIECE_US_MAX) - PIECE_US_MIN;
        // Both sums are moving averages: the piece displaces its share of the earlier time, and adds its own.
        if SHORT_REQUEST_PAGES_MAX * requests < pages {
            self.long_took_us -= self.long_took_us * pages.min(AVERAGED_PAGES) / AVERAGED_PAGES;
            self.long_took_us += waited_us;
        } else if 0 < pages {
            self.took_us -= self.took_us * requests / AVERAGED_REQUESTS;
            self.took_us += waited_us;
        }
    }
}

#[cfg(test)]
mod tests {
    use engine::page::map::{PAGE_SIZE_BYTES, PageNumber};

    use super::*;

    /// The estimates per request and per page after 4,096 pages that lie `distance` apart, on a disk that takes
    /// `piece_us` for each piece.
    fn estimates_us(distance: u64, piece_us: u64) -> (u64, u64) {
        let (mut queue, mut fx, mut now_us) = (PageQueue::default(), Effects::default(), 0);
        for first in (0..4_096).map(|page| PageNumber(2 + page * distance)) {
            queue.write(PageWrite { first, bytes: vec![0; PAGE_SIZE_BYTES].into() }, 1, 0, &mut fx);
        }
        queue.end_piece(0, &mut fx);
        assert!(queue.is_full());
        assert_eq!(
            [0, 50_000].map(|us| queue.condition(us)),
            [Condition::KeepingUp, Condition::Behind]
        );
        while !queue.is_empty() {
            now_us += piece_us;
            assert_eq!(queue.silence_us(now_us), piece_us);
            queue.on_ended(now_us);
        }
        assert_eq!(queue.weight(), 0);
        (queue.request_us(), queue.page_us())
    }

    #[test]
    fn waits_for_short_requests_count_per_request_and_others_per_page() {
        assert_eq!(estimates_us(2, 130_000), (1_967, 0), "500 requests per second");
        assert_eq!(estimates_us(1, 130_000), (0, 321), "8 MB per second, while the average rises");
        assert_eq!([1, 2].map(|distance| estimates_us(distance, 1_500)), [(0, 0); 2]);
    }
}
