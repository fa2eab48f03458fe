//! Sorts the rows (key-values) that a range request returns. The work is done in short steps, so
//! that other clients are served in between.
//!
//! This is a merge sort. Small batches of rows are sorted into runs, and a heap merges the runs row
//! by row. A request's limit bounds the memory used: whenever the runs hold twice the limit, they
//! are merged and the rows beyond the limit are dropped.
//!
//! Invariant: rows that are equal in the sort column stay in ascending key order.

use std::cmp::Ordering;

use api::{KeyValue, KvList, ResponseSize, SortTarget};

use crate::mvcc::budget::WorkBudget;

/// The order of a sorted response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Order {
    pub(crate) target: SortTarget,
    pub(crate) is_descending: bool,
}

/// The rows of one sorted range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sorter {
    order: Order,
    /// The most rows in the response; `usize::MAX` without a limit.
    limit: usize,
    /// Rows that are not sorted yet.
    batch: KvList,
    /// A binary heap, ordered by the next row of each run.
    runs: Vec<Run>,
    /// The size of the rows in `runs` when the merge began.
    runs_size: ResponseSize,
    /// The output of the merge in progress.
    merged: KvList,
}

/// Sorted rows, of which those from `offset` on are not merged yet. At least one is left.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Run {
    rows: KvList,
    offset: usize,
}

impl Order {
    fn compare(self, one: &KeyValue<'_>, other: &KeyValue<'_>) -> Ordering {
        let ascending = match self.target {
            SortTarget::Key => one.key.cmp(other.key),
            SortTarget::Version => one.version.cmp(&other.version),
            SortTarget::Create => one.create_revision.cmp(&other.create_revision),
            SortTarget::Mod => one.mod_revision.cmp(&other.mod_revision),
            SortTarget::Value => one.value.cmp(other.value),
        };
        let by_column = if self.is_descending { ascending.reverse() } else { ascending };
        by_column.then_with(|| one.key.cmp(other.key))
    }
}

impl Run {
    fn next_row(&self) -> (KeyValue<'_>, usize) {
        self.rows.at(self.offset).expect("a finished run leaves the heap")
    }
}

impl Sorter {
    /// A sorter that keeps the first `limit` rows; 0 keeps all.
    pub(crate) fn new(order: Order, limit: u64) -> Sorter {
        let limit = usize::try_from(limit).ok().filter(|limit| 0 < *limit).unwrap_or(usize::MAX);
        let (batch, merged) = Default::default();
        Sorter { order, limit, batch, runs: Vec::new(), runs_size: ResponseSize::default(), merged }
    }

    /// Drops all rows and frees their memory.
    pub(crate) fn clear(&mut self) {
        (self.batch, self.runs, self.runs_size, self.merged) = Default::default();
    }

    /// The rows that are held, each counted once.
    pub(crate) fn size(&self) -> ResponseSize {
        self.runs_size + self.batch.size()
    }

    /// Bytes of the second copy that a merge makes.
    pub(crate) fn merged_size_bytes(&self) -> usize {
        self.merged.size_bytes()
    }

    pub(crate) fn push(&mut self, row: KeyValue<'_>, budget: &mut WorkBudget) {
        if self.limit == 1 {
            // Locks and elections ask for the first row only.
            if self.batch.first().is_none_or(|best| self.order.compare(&row, &best).is_lt()) {
                self.batch.clear();
                self.batch.push(row);
            }
            return;
        }
        self.batch.push(row);
        if BATCH_ROWS_MAX <= self.batch.len() || BATCH_BYTES_MAX <= self.batch.size_bytes() {
            self.sort_batch(budget);
        }
    }

    /// Whether [`Sorter::cut`] must finish before the next row is pushed.
    pub(crate) fn needs_cut(&self) -> bool {
        self.limit.saturating_mul(2) <= self.runs_size.items
    }

    /// One slice of dropping the rows beyond the limit; true when it is done.
    pub(crate) fn cut(&mut self, budget: &mut WorkBudget) -> bool {
        let Some(rows) = self.merge(true, budget) else { return false };
        self.add_run(rows);
        true
    }

    /// One slice of the merge of all rows, up to the limit; returns them when it is done.
    pub(crate) fn merge(&mut self, keeps_values: bool, budget: &mut WorkBudget) -> Option<KvList> {
        self.sort_batch(budget);
        while let Some(run) = self.runs.first_mut()
            && self.merged.len() < self.limit
        {
            let (row, next_offset) = run.next_row();
            self.merged.push(if keeps_values { row } else { KeyValue { value: &[], ..row } });
            budget.spend(1 + ((next_offset - run.offset) / COPIED_PER_UNIT_BYTES) as u32);
            run.offset = next_offset;
            if run.offset == run.rows.size_bytes() {
                self.runs.swap_remove(0);
            }
            self.sift_down();
            if budget.is_spent() && !self.runs.is_empty() {
                return None;
            }
        }
        let rows = std::mem::take(&mut self.merged);
        self.clear();
        Some(rows)
    }

    fn sort_batch(&mut self, budget: &mut WorkBudget) {
        if self.batch.is_empty() {
            return;
        }
        let batch = std::mem::take(&mut self.batch);
        let mut rows: Vec<_> = batch.iter().collect();
        rows.sort_unstable_by(|one, other| self.order.compare(one, other));
        budget.spend((rows.len() / SORTED_PER_UNIT) as u32);
        let mut sorted = KvList::with_capacity(batch.size_bytes());
        rows.into_iter().take(self.limit).for_each(|row| sorted.push(row));
        self.add_run(sorted);
    }

    fn add_run(&mut self, rows: KvList) {
        self.runs_size = self.runs_size + rows.size();
        self.runs.push(Run { rows, offset: 0 });
        let mut child = self.runs.len() - 1;
        while 0 < child && self.precedes(child, (child - 1) / 2) {
            self.runs.swap(child, (child - 1) / 2);
            child = (child - 1) / 2;
        }
    }

    /// Moves the first run to its place in the heap.
    fn sift_down(&mut self) {
        let mut parent = 0;
        loop {
            let mut first = parent;
            for child in [2 * parent + 1, 2 * parent + 2] {
                if child < self.runs.len() && self.precedes(child, first) {
                    first = child;
                }
            }
            if first == parent {
                return;
            }
            self.runs.swap(parent, first);
            parent = first;
        }
    }

    fn precedes(&self, one: usize, other: usize) -> bool {
        self.order.compare(&self.runs[one].next_row().0, &self.runs[other].next_row().0).is_lt()
    }
}

/// Rows that are sorted at once.
const BATCH_ROWS_MAX: usize = 1024;
/// A batch is also sorted when it reaches this size.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// Rows of a batch that are sorted for one work unit.
const SORTED_PER_UNIT: usize = 2;
/// Bytes that a merge copies for one work unit, besides one unit per row.
const COPIED_PER_UNIT_BYTES: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slices_give_the_order_of_a_stable_sort() {
        let keys: Vec<_> = (0..5_000_u32).map(u32::to_be_bytes).collect();
        let values: Vec<_> = (0..5_000_u32).map(|n| [(n * 37 % 101) as u8]).collect();
        let rows = keys.iter().zip(&values);
        let rows = rows.map(|(key, value)| KeyValue { key, value, ..KeyValue::default() });
        for (limit, is_descending) in [(0, false), (0, true), (1, true), (7, false), (1_500, true)]
        {
            let mut sorter = Sorter::new(Order { target: SortTarget::Value, is_descending }, limit);
            for row in rows.clone() {
                sorter.push(row, &mut WorkBudget::new(1));
                while sorter.needs_cut() && !sorter.cut(&mut WorkBudget::new(10)) {}
                assert!(limit == 0 || sorter.size().items <= 2 * limit as usize + BATCH_ROWS_MAX);
            }
            let mut slices = 1;
            let sorted = loop {
                match sorter.merge(true, &mut WorkBudget::new(10)) {
                    Some(sorted) => break sorted,
                    None => slices += 1,
                }
            };
            let mut expected: Vec<_> = rows.clone().collect();
            expected.sort_by_key(|row| if is_descending { !row.value[0] } else { row.value[0] });
            expected.truncate(sorter.limit);
            assert!(sorted.iter().eq(expected.iter().copied()), "limit {limit}");
            assert!(expected.len() / 10 <= slices, "{slices} slices for limit {limit}");
        }
    }
}
