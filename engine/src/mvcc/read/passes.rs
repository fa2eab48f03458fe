//! Orders the key versions that are live at a revision in bounded memory, without a spill file.
//!
//! The store keeps them in key order, so this module makes repeated *passes* over the keys. Each fills a
//! [`Window`] with the earliest versions that were not supplied yet.
//!
//! A key takes 17 bytes of the window while a backup is measured, and 13 bytes plus the key itself while
//! the backup is written. For example, a window of 16 MiB measures almost a million keys in each pass.
//!
//! Invariant: every version is supplied once, in order of revision and sub-revision.

use super::key_scan::{KeyScan, Next, SliceEnd};
use super::window::Window;
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Position, Version};
use crate::page::map::PageError;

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

/// The state of a source of versions after a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Supply {
    /// The slice must end.
    Pending,
    /// It can be called again.
    Ready,
    /// All versions were taken.
    Exhausted,
}

impl Passes {
    pub(super) fn new(at: i64, from: Position, window_size_bytes_max: usize) -> Passes {
        Passes {
            at,
            from,
            scan: Some(KeyScan::default()),
            window: Window::new(window_size_bytes_max),
        }
    }

    pub(super) fn window_size_bytes(&self) -> usize {
        self.window.size_bytes()
    }

    /// A number that changes when a pass advances.
    pub(super) fn place(&self) -> u64 {
        self.scan.as_ref().map_or(0, KeyScan::place) ^ self.from.main as u64
    }

    pub(super) fn needs_scan(&self) -> bool {
        self.scan.is_some()
    }

    /// Passes the next versions and their payloads to `sink`, or does one slice of filling the window.
    /// `as_payload` writes what is kept of a version.
    pub(super) fn take(
        &mut self,
        trees: &Trees,
        budget: &mut WorkBudget,
        as_payload: impl Fn(&[u8], &Version<'_>, &mut Vec<u8>),
        mut sink: impl FnMut(Position, &[u8]),
    ) -> Result<Supply, PageError> {
        let mut count = 0;
        let sink = |at, payload: &[u8]| {
            count += 1;
            sink(at, payload);
        };
        if self.needs_scan() {
            let mut payload = Vec::new();
            scan_slice(&mut self.scan, trees, self.at, budget, |key, version, budget| {
                if self.from <= version.at {
                    payload.clear();
                    as_payload(key, version, &mut payload);
                    self.window.offer(version.at, &payload, budget);
                }
                Ok(Next::Continue)
            })?;
        } else if !self.window.take_chunk(budget, sink) {
            let Some(cut) = self.window.cut() else { return Ok(Supply::Exhausted) };
            *self = Passes::new(self.at, cut, self.window.size_bytes_max());
        }
        budget.spend(count / TAKEN_PER_UNIT);
        Ok(Supply::Ready)
    }
}

/// One slice of a scan of all keys at an intact revision. The last slice leaves
/// `None` in place of the scan.
pub(super) fn scan_slice(
    place: &mut Option<KeyScan>,
    trees: &Trees,
    revision: i64,
    budget: &mut WorkBudget,
    visit: impl FnMut(&[u8], &Version<'_>, &mut WorkBudget) -> Result<Next, PageError>,
) -> Result<(), PageError> {
    assert!(trees.is_intact(revision));
    let scan = place.as_mut().expect("the scan has not ended");
    let end = trees.store.pager().scanning(|| scan.slice(trees, revision, budget, None, visit));
    match end {
        Ok(SliceEnd::EndOfRange) => *place = None,
        _ => scan.read_ahead(trees, revision, None, u64::MAX, &|_| false),
    }
    end.map(drop)
}

/// Versions that are passed on for one work unit.
const TAKEN_PER_UNIT: u32 = 4;
