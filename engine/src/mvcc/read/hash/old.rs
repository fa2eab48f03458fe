//! Joins the digests of the *old* versions: those written up to the compact revision.
//!
//! History no longer gives their order, so a [`Window`] sorts them. What a full window drops must be
//! digested again. To avoid that after the first pass, a sample of the positions decides where each
//! later pass stops.
//!
//! Invariant: the sample affects only the work, never the digest.

use std::ops::Range;

use super::digest::Digest;
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::read::window::Window;
use crate::mvcc::version::Position;

/// What a version takes in a window, with a margin for spare capacity and for the sample's error.
const VERSION_BYTES: usize = 28;
/// The sample holds at most this many positions, and this fraction of the window's size.
const SAMPLE_POSITIONS_MAX: usize = 8_192;
const SAMPLE_SHARE: usize = 16;

#[derive(Clone, Debug)]
pub(super) struct Old {
    digest: Digest,
    /// The positions of this pass, which may end before `end`.
    range: Range<Position>,
    end: Position,
    /// `None` while the pass collects no old versions.
    window: Option<Window>,
    /// The position of every `stride`th version of the first pass.
    sample: Vec<Position>,
    sample_positions_max: usize,
    stride: usize,
    seen: usize,
}

impl Old {
    pub(super) fn new(compact_revision: i64, size_bytes_max: usize) -> Old {
        let first = Position::default();
        let end =
            if compact_revision <= 0 { first } else { Position::first_of(compact_revision + 1) };
        let positions = size_bytes_max / SAMPLE_SHARE / size_of::<Position>();
        Old {
            digest: Digest::EMPTY,
            range: first..first,
            end,
            window: None,
            sample: Vec::new(),
            sample_positions_max: 1 << positions.clamp(2, SAMPLE_POSITIONS_MAX).ilog2(),
            stride: 1,
            seen: 0,
        }
    }

    /// The digest of the finished passes.
    pub(super) fn digest(&self) -> Digest {
        self.digest
    }

    /// The positions of this pass.
    pub(super) fn range(&self) -> &Range<Position> {
        &self.range
    }

    pub(super) fn is_collecting(&self) -> bool {
        self.window.is_some()
    }

    pub(super) fn is_done(&self) -> bool {
        self.range.start == self.end
    }

    pub(super) fn size_bytes(&self) -> usize {
        let sample_bytes = self.sample.capacity() * size_of::<Position>();
        sample_bytes + self.window.as_ref().map_or(0, Window::size_bytes)
    }

    /// Begins to collect the earliest versions that are left, in `size_bytes_max`.
    pub(super) fn begin_pass(&mut self, size_bytes_max: usize) {
        let sample_bytes = self.sample_positions_max * size_of::<Position>();
        let window_bytes = size_bytes_max.saturating_sub(sample_bytes);
        self.sample.retain(|at| self.range.start < *at);
        self.sample.sort_unstable();
        let fitting = window_bytes / VERSION_BYTES / self.stride;
        self.range.end = self.sample.get(fitting).copied().unwrap_or(self.end);
        self.window = Some(Window::new(window_bytes));
    }

    /// Notes that the pass has met a version, whether or not it is in the range.
    pub(super) fn note(&mut self, at: Position) {
        if self.range.start != Position::default() || self.end <= at {
            return;
        }
        if self.seen.is_multiple_of(self.stride) {
            if self.sample.len() == self.sample_positions_max {
                let mut keeps = [true, false].into_iter().cycle();
                self.sample.retain(|_| keeps.next() == Some(true));
                self.stride *= 2;
            }
            self.sample.push(at);
        }
        self.seen += 1;
    }

    /// Adds a version of the range. If the window is full, the range shrinks.
    pub(super) fn add(&mut self, at: Position, digest: Digest, budget: &mut WorkBudget) {
        let window = self.window.as_mut().expect("the range is empty without a window");
        window.offer(at, &digest.to_bytes(), budget);
        self.range.end = window.cut().unwrap_or(self.range.end);
    }

    /// Adds the window's first chunk to the digest. Returns false if there is none.
    pub(super) fn join_chunk(&mut self, budget: &mut WorkBudget) -> bool {
        let Old { window: Some(window), digest, .. } = self else { return false };
        window.take_chunk(budget, |_, bytes| *digest = digest.then(Digest::from_bytes(bytes)))
    }

    /// Moves on to the versions that did not fit.
    pub(super) fn end_pass(&mut self) {
        (self.range.start, self.window) = (self.range.end, None);
    }
}
