//! Supplies the key versions that are live at a revision, ordered by when they were written.
//!
//! The store keeps these versions in key order, and sorting them all at once would need unbounded
//! memory. This module therefore makes repeated *passes* over the keys. Each pass fills a
//! [`Window`] with the earliest versions that were not supplied yet.
//!
//! Invariant: every version is supplied once, in order of revision and sub-revision.

use super::key_scan::{KeyScan, Next, SliceEnd};
use super::window::Window;
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Position, Version};
use crate::page::map::{PageError, PageMap};

#[derive(Clone, Debug)]
pub(super) struct Passes {
    /// The revision whose live versions are supplied.
    at: i64,
    /// Earlier passes have supplied the versions before this position.
    from: Position,
    /// `None` between passes.
    scan: Option<KeyScan>,
    window: Window,
}

/// The state of the window after a slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Supply {
    /// The pass needs another slice.
    Pending,
    Ready,
    /// All versions were taken.
    Exhausted,
}

impl Passes {
    pub(super) fn new(at: i64, window_size_bytes_max: usize) -> Passes {
        Passes {
            at,
            from: Position::default(),
            scan: Some(KeyScan::default()),
            window: Window::new(window_size_bytes_max),
        }
    }

    pub(super) fn revision(&self) -> i64 {
        self.at
    }

    pub(super) fn window_size_bytes(&self) -> usize {
        self.window.size_bytes()
    }

    /// A number that changes when a pass advances.
    pub(super) fn place(&self) -> u64 {
        self.scan.as_ref().map_or(0, KeyScan::place) ^ self.from.main as u64
    }

    /// Passes the next versions and their payloads to `sink`. Returns false if the window must be
    /// refilled first.
    pub(super) fn take_chunk(
        &mut self,
        budget: &mut WorkBudget,
        sink: impl FnMut(Position, &[u8]),
    ) -> bool {
        self.scan.is_none() && self.window.take_chunk(budget, sink)
    }

    /// One slice of filling the window, which must have no chunk to take. `as_payload` writes what is
    /// kept of a version. The revision must be intact.
    pub(super) fn refill<M: PageMap>(
        &mut self,
        trees: &Trees<M>,
        budget: &mut WorkBudget,
        as_payload: impl Fn(&[u8], &Version<'_>, &mut Vec<u8>),
    ) -> Result<Supply, PageError> {
        assert!(trees.is_intact(self.at));
        if self.scan.is_none() {
            let Some(cut) = self.window.cut() else { return Ok(Supply::Exhausted) };
            (self.from, self.window) = (cut, Window::new(self.window.size_bytes_max()));
        }
        let (scan, mut payload) = (self.scan.get_or_insert_default(), Vec::new());
        let visit = |key: &[u8], version: &Version<'_>, budget: &mut WorkBudget| {
            if self.from <= version.at {
                payload.clear();
                as_payload(key, version, &mut payload);
                self.window.offer(version.at, &payload, budget);
            }
            Ok(Next::Continue)
        };
        let pager = trees.store.pager();
        let end = pager.scanning(|| scan.slice(trees, self.at, budget, |_| true, visit));
        if end == Ok(SliceEnd::EndOfRange) {
            self.scan = None;
            return Ok(Supply::Ready);
        }
        scan.read_ahead(trees, self.at, None, u64::MAX, &|_| false);
        end.map(|_| Supply::Pending)
    }
}
