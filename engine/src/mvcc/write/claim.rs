//! Finds the jobs that a claim takes.
//!
//! Invariants:
//! - The result depends only on the live keys before the transaction, and on the transaction.
//! - The transaction changes no job that it takes, and no such job's mark, except by the claim.
//!
//! Source: `docs/format/cluster-version.md`.

use api::claim::{KEYS_SIZE_BYTES_MAX, PASSED_MAX, Search, VALUES_SIZE_BYTES_MAX};
use api::{ExtendedTxn, RangeRequest, RequestOp, range_contains};

use super::txn::flatten;
use crate::limits::PUT_KEY_SIZE_BYTES_MAX;
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::read::key_scan::{KeyScan, Next, SliceEnd};
use crate::mvcc::read::range::{successor, upper_bound};
use crate::mvcc::trees::Trees;
use crate::mvcc::version::Version;
use crate::page::map::PageError;
use crate::tree::cursor::Cursor;

/// One work unit compares a job with this many other operations, or copies `KEY_BYTES_PER_UNIT` of its key.
const OPS_PER_UNIT: usize = 32;
const KEY_BYTES_PER_UNIT: usize = 1_024;
/// The adjacent marks that are read for one unit of work.
const MARKS_PER_UNIT: u32 = 8;

/// What a claim has taken.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Claimed {
    /// The keys of the jobs, ascending.
    pub jobs: Vec<Vec<u8>>,
    /// Where another claim continues. It is empty if the search has reached the end of the prefix.
    pub next: Vec<u8>,
}

impl Claimed {
    /// A request for all keys, from which `RangeRead::of_jobs` makes the read of a claim's jobs.
    pub(crate) fn range() -> RangeRequest<'static> {
        RangeRequest { key: &[0], range_end: &[0], ..RangeRequest::default() }
    }

    /// Appends the claim to the numbers of a receipt: the count of jobs, and then each job's key and `next`.
    /// A key is stored as its size, followed by its bytes in words of eight.
    pub(crate) fn encode(&self, numbers: &mut Vec<i64>) {
        numbers.push(self.jobs.len() as i64);
        for key in self.jobs.iter().chain([&self.next]) {
            numbers.push(key.len() as i64);
            numbers.extend(key.chunks(size_of::<i64>()).map(|chunk| {
                let mut word = [0; size_of::<i64>()];
                word[..chunk.len()].copy_from_slice(chunk);
                i64::from_le_bytes(word)
            }));
        }
    }

    /// Returns `None` if the numbers are not those of a claim.
    pub(crate) fn decode(numbers: &mut &[i64]) -> Option<Claimed> {
        let count = *numbers.split_off_first()?;
        let mut key = || {
            let size = usize::try_from(*numbers.split_off_first()?).ok()?;
            let words = numbers.split_off(..size.div_ceil(size_of::<i64>()))?;
            Some(words.iter().flat_map(|word| word.to_le_bytes()).take(size).collect::<Vec<_>>())
        };
        let jobs = (0..count).map(|_| key()).collect::<Option<_>>()?;
        Some(Claimed { jobs, next: key()? })
    }
}

/// A claim's search, which runs in slices.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClaimSearch {
    pub claimed: Claimed,
    /// The key of each job's mark.
    pub marks: Vec<Vec<u8>>,
    scan: KeyScan,
    passed: u32,
    keys_bytes: usize,
    values_bytes: usize,
}

impl ClaimSearch {
    pub(crate) fn new(search: &Search<'_>) -> ClaimSearch {
        let mut begun = ClaimSearch::default();
        begun.scan.start_at(search.first_key());
        begun
    }

    /// Searches the store at `revision` for one slice, and passes over the `changed` ranges. Returns true when the
    /// search has ended.
    pub(crate) fn step(
        &mut self,
        (trees, revision): (&Trees, i64),
        (search, marks): (&Search<'_>, &[u8]),
        changed: &[(&[u8], &[u8])],
        budget: &mut WorkBudget,
    ) -> Result<bool, PageError> {
        let is_changed =
            |key: &[u8]| changed.iter().any(|(from, end)| range_contains(from, end, key));
        let (end, mut scan) =
            (upper_bound(search.prefix, &search.range_end()), std::mem::take(&mut self.scan));
        let mut finder = MarkFinder::new(trees, marks);
        let ended = scan.slice(trees, revision, budget, end.as_deref(), |key, version, budget| {
            budget.spend((key.len() / KEY_BYTES_PER_UNIT) as u32);
            let missing = finder.missing_mark(&key[search.prefix.len()..], budget)?;
            let mark = missing.filter(|mark| {
                budget.spend((changed.len() / OPS_PER_UNIT) as u32);
                mark.len() <= PUT_KEY_SIZE_BYTES_MAX && !is_changed(key) && !is_changed(mark)
            });
            if let Some(mark) = mark {
                self.keys_bytes += key.len();
                self.values_bytes += version.content.map_or(0, |it| it.value.size_bytes());
                self.claimed.jobs.push(key.to_vec());
                self.marks.push(mark);
            } else {
                self.passed += 1;
            }
            if !self.is_full(search) {
                return Ok(Next::Continue);
            }
            self.claimed.next = successor(key);
            Ok(Next::Stop)
        });
        if ended.is_err() {
            let entries_max = u64::from(self.passed) + search.jobs_max() as u64;
            scan.read_ahead(trees, revision, end.as_deref(), entries_max, &|_| false);
        }
        self.scan = scan;
        Ok(ended? != SliceEnd::Paused)
    }

    fn is_full(&self, search: &Search<'_>) -> bool {
        search.jobs_max() <= self.marks.len()
            || PASSED_MAX <= self.passed
            || KEYS_SIZE_BYTES_MAX <= self.keys_bytes
            || VALUES_SIZE_BYTES_MAX <= self.values_bytes
    }
}

/// Looks up the marks of ascending jobs. The marks of adjacent jobs are adjacent too, so each but the first
/// takes one step of a cursor instead of a search from the root.
struct MarkFinder<'s> {
    prefix: &'s [u8],
    cursor: Cursor<'s>,
    /// How many jobs in a row have had a mark. Unless it is 0, the cursor is on the last of those marks.
    found: u32,
}

impl<'s> MarkFinder<'s> {
    fn new(trees: &'s Trees, prefix: &'s [u8]) -> MarkFinder<'s> {
        MarkFinder { prefix, cursor: trees.keys.cursor(&trees.store), found: 0 }
    }

    /// Returns the key of a job's mark, unless that mark exists. `name` is the job's key without its prefix.
    fn missing_mark(
        &mut self,
        name: &[u8],
        budget: &mut WorkBudget,
    ) -> Result<Option<Vec<u8>>, PageError> {
        if 0 < self.found
            && self.cursor.next_weighted(None)?
            && self.cursor.key()?.strip_prefix(self.prefix) == Some(name)
        {
            self.found += 1;
            budget.spend(u32::from(self.found.is_multiple_of(MARKS_PER_UNIT)));
            return Ok(None);
        }
        budget.spend(1);
        let mark = [self.prefix, name].concat();
        let exists = self.cursor.seek_at_or_after(&mark)?
            && self.cursor.compare_key(&mark)?.is_eq()
            && !Version::decode(self.cursor.value()).is_tombstone();
        self.found = u32::from(exists);
        Ok((!exists).then_some(mark))
    }
}

/// The keys and ranges that the other operations on `path` put or delete. An appended key is new, so it is
/// no job, and it must not be among the marks.
pub(super) fn changed_ranges<'a>(
    extended: &ExtendedTxn<'a>,
    path: &[bool],
) -> Vec<(&'a [u8], &'a [u8])> {
    let mut txn = extended.placeholders().clone();
    let ops = if path[0] { &mut txn.success } else { &mut txn.failure };
    for (position, _, computation) in extended.computed(path[0]) {
        if computation.chooses_keys() {
            ops[position] = RequestOp::Range(Default::default());
        }
    }
    let changed = flatten(&txn, path).into_iter().filter_map(|op| match op {
        RequestOp::Put(put) => Some((put.key, &[][..])),
        RequestOp::DeleteRange(delete) => Some((delete.key, delete.range_end)),
        RequestOp::Range(_) | RequestOp::Txn(_) => None,
    });
    changed.collect()
}
