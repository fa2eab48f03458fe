//! Lets a range read list one level: it returns a folder in place of the keys in it, and skips those.
//! For example, with the delimiter `/`, the keys `a/1`, `a/2` and `b` are listed as `a/` and `b`.
//!
//! Invariant: a folder costs one search, however many keys it has.

use std::mem::take;

use api::{KeyValue, Level, prefix_end};

use super::{KEPT_PER_UNIT_BYTES, Phase, RangeRead};
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::read::key_scan::{Next, SliceEnd};
use crate::mvcc::trees::Trees;
use crate::page::map::PageError;

/// The work units of the search for the key after a folder.
const SKIP_UNITS: u32 = 2;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OwnedLevel {
    prefix_size_bytes: usize,
    delimiter: Vec<u8>,
}

impl RangeRead {
    /// Makes a new read of a range list one level. Its count is that of the rows that it returns.
    pub fn list(&mut self, Level { prefix_size_bytes, delimiter }: Level<'_>) {
        assert!(self.kept == 0 && self.sorter.is_none() && !self.request.range_end.is_empty());
        self.level =
            Some(Box::new(OwnedLevel { prefix_size_bytes, delimiter: delimiter.to_vec() }));
    }

    /// Gathers rows up to the next folder, and moves past that.
    pub(super) fn gather_level(
        &mut self,
        trees: &Trees,
        budget: &mut WorkBudget,
    ) -> Result<(), PageError> {
        // These are moved out of `self` for the slice, so that the closure can borrow `self` mutably.
        let owned = self.level.take().expect("the read lists a level");
        let (mut scan, end) = (take(&mut self.scan), take(&mut self.request.range_end));
        let level =
            Level { prefix_size_bytes: owned.prefix_size_bytes, delimiter: &owned.delimiter };
        let (bound, mut reader, mut after_folder) =
            ((end != [0]).then_some(end.as_slice()), Default::default(), None);
        let ended = scan.slice(trees, self.at, budget, bound, |key, version, budget| {
            let Some(folder) = level.folder_of(key).filter(|_| !self.is_full()) else {
                let is_kept = self.keep(trees, key, version, (&mut reader, None), budget)?;
                return Ok(if is_kept { Next::Continue } else { Next::Stop });
            };
            budget.spend(SKIP_UNITS + (folder.len() / KEPT_PER_UNIT_BYTES) as u32);
            self.kept += 1;
            self.kvs.push_in(KeyValue { key: folder, ..KeyValue::default() }, &trees.memory);
            after_folder = Some(prefix_end(folder));
            Ok(Next::Stop)
        });
        (self.scan, self.request.range_end, self.level) = (scan, end, Some(owned));
        self.matched = self.kept as i64;
        match (ended?, after_folder) {
            (SliceEnd::Paused, _) => {}
            (_, Some(next_key)) if next_key != [0] => self.scan.start_at(&next_key),
            _ => self.phase = Phase::Finished,
        }
        Ok(())
    }
}
