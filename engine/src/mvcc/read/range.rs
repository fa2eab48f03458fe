//! Range reads: gathers, counts and sorts the key-values of a key range. A read runs as a series of
//! calls, *slices*, that each do a bounded amount of work.
//!
//! Invariants:
//! - A read keeps no reference to a page between slices. It remembers its revision and a key, and
//!   the next slice seeks to that key.
//! - The result is the state at a single revision.
//! - After a page could not be read, the read resumes where it stopped.
//! - The response's `count` ignores the request's limit and revision filters.
//! - The response's `more` flag is set only if the limit cut the result short.
//!
//! Source: etcd's `server/etcdserver/txn/range.go`.

mod chunks;
mod count;
mod jobs;
mod level;
pub(crate) mod remembered;
mod span;
mod tail;

use std::mem::take;

use api::{
    KeyValue, KvList, RangeRequest, RangeResponse, Reject, ResponseSize, SortOrder, SortTarget,
};
use chunks::Chunks;
use count::Count;
use level::OwnedLevel;
use span::Span;
use tail::Tail;

use super::client_values::RangeValues;
use super::key_scan::{KeyScan, Next, SliceEnd};
use super::keys_at::KeysAt;
use super::sort::{Order, Sorter};
use crate::mvcc::budget::{Step, WorkBudget};
use crate::mvcc::trees::Trees;
use crate::mvcc::version::Version;
use crate::mvcc::write::claim::Claimed;
use crate::page::map::PageError;

/// A range read in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeRead {
    request: OwnedRange,
    /// Revision read at.
    at: i64,
    /// The newest revision when the read began. The response header carries it, so a client that
    /// watches from the next revision misses nothing.
    header_revision: i64,
    /// Whether the revision is fixed, because the client named it or has received part of the
    /// response.
    pinned: bool,
    /// Whether the client has received part of the response.
    has_sent_chunk: bool,
    /// Whether its rows go only to a client, and so may skip the checksums of their values' leaves.
    is_for_client: bool,
    /// Set if the response is streamed.
    chunks: Option<Box<Chunks>>,
    /// Set if it lists one level.
    level: Option<Box<OwnedLevel>>,
    /// Set if it returns the jobs of a claim.
    jobs: Option<Box<Claimed>>,
    /// Set if it returns the last keys of its range.
    tail: Option<Box<Tail>>,
    phase: Phase,
    /// Where gathering continues.
    scan: KeyScan,
    kvs: KvList,
    /// Holds the rows of a sorted response until they are in order.
    sorter: Option<Box<Sorter>>,
    /// Rows that passed the filters and are or were in `kvs` or `sorter`.
    kept: u64,
    /// Bytes of kept rows that have not been charged to a budget yet.
    uncharged_size_bytes: usize,
    /// Keys of the range that the scan has passed.
    matched: i64,
    more: bool,
    /// Set while the rest of the range is being counted.
    count: Option<Box<Count>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Choosing the keys that a read of the last keys gathers next.
    TailChoice,
    Gather,
    /// Gathering continues when the chunk has been taken.
    ChunkFull,
    /// Choosing how to count the keys that gathering has not passed.
    CountChoice,
    Count,
    /// All rows are gathered and counted.
    Sort,
    Finished,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct OwnedRange {
    key: Vec<u8>,
    range_end: Vec<u8>,
    limit: u64,
    /// Rows that are kept before the rest of the range is only counted; `None` is all.
    kept_max: Option<u64>,
    sort: Option<Order>,
    keys_only: bool,
    count_only: bool,
    mod_revisions: [i64; 2],
    create_revisions: [i64; 2],
}

impl OwnedRange {
    fn span(&self) -> Span {
        Span { start: self.key.clone(), end: upper_bound(&self.key, &self.range_end) }
    }

    /// Whether a live version passes the revision filters.
    #[inline]
    fn passes(&self, version: &Version<'_>) -> bool {
        passes(version.at.main, self.mod_revisions)
            && version.content.is_some_and(|content| passes(content.create, self.create_revisions))
    }

    #[inline]
    fn needs_values(&self) -> bool {
        !self.keys_only || self.sort.is_some_and(|order| order.target == SortTarget::Value)
    }
}

/// The revision that a request reads at.
pub(crate) fn resolve_revision(
    requested: i64,
    current: i64,
    compacted: i64,
) -> Result<i64, Reject> {
    assert!(compacted <= current);
    match requested {
        ..=0 => Ok(current),
        _ if current < requested => Err(Reject::FutureRevision),
        _ if requested < compacted => Err(Reject::Compacted),
        _ => Ok(requested),
    }
}

/// Checks the revision of a range inside a transaction. As in etcd, only 0 means the newest there;
/// a negative revision is older than any compaction.
pub(crate) fn check_in_txn(requested: i64, current: i64, compacted: i64) -> Result<(), Reject> {
    if requested < 0 && requested < compacted {
        return Err(Reject::Compacted);
    }
    resolve_revision(requested, current, compacted).map(|_| ())
}

/// The exclusive upper bound of a range. `None` is unbounded, and a single key ends at its
/// successor.
pub(crate) fn upper_bound(key: &[u8], range_end: &[u8]) -> Option<Vec<u8>> {
    match range_end {
        [] => Some(successor(key)),
        [0] => None,
        _ => Some(range_end.to_vec()),
    }
}

/// The smallest key greater than `key`.
pub(crate) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

impl RangeRead {
    /// Creates a read at the resolved revision `at`. `current` is the newest revision.
    pub(crate) fn new(request: &RangeRequest<'_>, at: i64, current: i64) -> RangeRead {
        assert!(at <= current);
        let sort = match (request.sort_order, request.sort_target) {
            (SortOrder::None | SortOrder::Ascend, SortTarget::Key) => None,
            (order, target) => Some(Order { target, is_descending: order == SortOrder::Descend }),
        };
        let limit = if request.range_end.is_empty() { 0 } else { request.limit.max(0) as u64 };
        let owned = OwnedRange {
            key: request.key.to_vec(),
            range_end: request.range_end.to_vec(),
            limit,
            kept_max: kept_max(request, limit, sort.is_some()),
            sort,
            keys_only: request.keys_only,
            count_only: request.count_only,
            mod_revisions: [request.min_mod_revision, request.max_mod_revision],
            create_revisions: [request.min_create_revision, request.max_create_revision],
        };
        let is_tail = 0 < limit
            && !request.count_only
            && sort == Some(Order { target: SortTarget::Key, is_descending: true });
        let mut read = RangeRead {
            scan: KeyScan::default(),
            pinned: 0 < request.revision,
            has_sent_chunk: false,
            is_for_client: false,
            chunks: None,
            level: None,
            jobs: None,
            tail: is_tail.then(Box::default),
            request: owned,
            at,
            header_revision: current,
            phase: Phase::Gather,
            kvs: KvList::default(),
            sorter: sort.map(|order| Box::new(Sorter::new(order, limit))),
            kept: 0,
            uncharged_size_bytes: 0,
            matched: 0,
            more: false,
            count: None,
        };
        read.start();
        read
    }

    /// Pins the read, so that it never restarts at a newer revision.
    pub(crate) fn pinned(self) -> RangeRead {
        RangeRead { pinned: true, ..self }
    }

    /// Marks a read whose rows go only to a client. A read within a log entry must not be marked.
    pub(crate) fn for_client(self) -> RangeRead {
        RangeRead { is_for_client: true, ..self }
    }

    /// Lets a pinned read also see the first `count` changes of the next revision.
    pub(crate) fn with_changes(mut self, count: u32) -> RangeRead {
        self.scan.later_changes = count;
        self.start();
        self
    }

    /// The revision read at.
    pub fn revision(&self) -> i64 {
        self.at
    }

    /// The key and the range end that were requested.
    pub fn key_range(&self) -> (&[u8], &[u8]) {
        (&self.request.key, &self.request.range_end)
    }

    /// A number that changes when the read advances.
    pub fn place(&self) -> u64 {
        self.scan.place().wrapping_add(self.count.as_ref().map_or(0, |count| count.place()))
    }

    /// The memory of the read without its rows.
    pub fn state_size_bytes(&self) -> usize {
        // The scan has a copy of its position and its end.
        size_of::<RangeRead>()
            + 2 * (self.request.key.len() + self.request.range_end.len())
            + self.chunking_size_bytes()
            + self.tail.as_ref().map_or(0, |tail| tail.size_bytes())
            + self.count.as_ref().map_or(0, |count| count.size_bytes())
    }

    /// Bytes gathered and not yet taken, for the response memory budget.
    pub fn gathered_size_bytes(&self) -> usize {
        self.gathered_size().bytes + self.scratch_size_bytes()
    }

    /// The rows that are held for the response.
    pub fn gathered_size(&self) -> ResponseSize {
        self.kvs.size()
            + self.sorter.as_ref().map_or_else(ResponseSize::default, |rows| rows.size())
    }

    /// Bytes of the second copy of rows that sorting makes.
    pub fn scratch_size_bytes(&self) -> usize {
        self.sorter.as_ref().map_or(0, |sorter| sorter.merged_size_bytes())
    }

    /// Frees what was gathered. The next slice starts over at the same revision, after the last
    /// full chunk that was taken.
    pub fn restart(&mut self) {
        assert!(!self.has_sent_chunk, "the client would receive rows twice");
        self.start();
    }

    /// Takes the rows gathered so far, however few they are. Returns `None` while there is
    /// nothing to take; a sorted response is available only at the end. After a chunk is taken,
    /// compaction makes the read fail instead of restart.
    pub fn take_chunk(&mut self) -> Option<KvList> {
        if self.kvs.is_empty() || self.phase == Phase::Finished {
            return None;
        }
        (self.pinned, self.has_sent_chunk) = (true, true);
        Some(take(&mut self.kvs))
    }

    fn start(&mut self) {
        self.phase = match &mut self.tail {
            Some(tail) => {
                **tail = Tail::of(&self.request);
                Phase::TailChoice
            }
            None if self.request.count_only => Phase::CountChoice,
            None => Phase::Gather,
        };
        self.scan.start_at(&self.request.key);
        self.kvs = KvList::default();
        if let Some(sorter) = &mut self.sorter {
            sorter.clear();
        }
        (self.kept, self.matched, self.more, self.count) = (0, 0, false, None);
        self.skip_taken_chunks();
    }

    /// Reads one slice. `current` is the newest revision, used if the read restarts.
    ///
    /// # Errors
    /// A page cannot be read yet. The read can continue after its fetch or repair.
    pub(crate) fn step(
        &mut self,
        trees: &Trees,
        current: i64,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<RangeResponse>, Reject>, PageError> {
        assert!(self.phase != Phase::Finished);
        if self.at < trees.compact_revision && !self.is_streaming() {
            if self.pinned {
                return Ok(Err(Reject::Compacted));
            }
            (self.at, self.header_revision) = (current, current);
            self.start();
        }
        let is_done = self.advance(trees, budget);
        if is_done != Ok(true) && !self.request.range_end.is_empty() {
            self.read_ahead(trees);
        }
        Ok(Ok(match is_done? {
            true => Step::Done(self.finish()),
            false => Step::More,
        }))
    }

    /// Requests the pages that the next slices will need.
    #[cold]
    fn read_ahead(&mut self, trees: &Trees) {
        if !trees.store.pager().may_miss() || self.jobs.is_some() {
            return;
        }
        let request = &self.request;
        let end = match &self.tail {
            Some(tail) => tail.window.end.clone(),
            None => upper_bound(&request.key, &request.range_end),
        };
        match self.phase {
            // A listing skips folders, and the next leaves may all belong to one. So request only as many
            // entries as the scan has passed since it last skipped a folder.
            Phase::Gather if self.level.is_some() => {
                let (entries_max, needs_values) = (self.scan.passed(), request.needs_values());
                self.scan
                    .read_ahead(trees, self.at, end.as_deref(), entries_max, &|_| needs_values);
            }
            Phase::Gather | Phase::ChunkFull => {
                // Request the rows up to the limit, and one more, which decides the `more` flag. Also
                // expect to skip as many entries as so far. For example, with a limit of 100, 40 rows
                // kept and 10 entries skipped, that is 71 entries.
                let skipped = self.scan.passed().saturating_sub(self.kept);
                let rows_left = request.kept_max.map_or(u64::MAX, |max| max - self.kept);
                let entries_max = rows_left.saturating_add(1 + skipped);
                let needs_value =
                    |version: &Version<'_>| request.needs_values() && request.passes(version);
                self.scan.read_ahead(trees, self.at, end.as_deref(), entries_max, &needs_value);
            }
            Phase::Count => self.count.iter_mut().for_each(|count| count.read_ahead(trees)),
            Phase::TailChoice | Phase::CountChoice | Phase::Sort | Phase::Finished => {}
        }
    }

    /// Continues until the read is complete or the budget is spent.
    fn advance(&mut self, trees: &Trees, budget: &mut WorkBudget) -> Result<bool, PageError> {
        loop {
            match self.phase {
                Phase::TailChoice => self.choose_window(trees, budget)?,
                Phase::Gather => match &mut self.sorter {
                    Some(sorter) if sorter.needs_cut() => {
                        if !sorter.cut(budget) {
                            return Ok(false);
                        }
                    }
                    _ => self.gather(trees, budget)?,
                },
                Phase::ChunkFull => return Ok(false),
                Phase::CountChoice => self.choose_count(trees)?,
                Phase::Count => self.count_rest(trees, budget)?,
                Phase::Sort => self.sort(budget),
                Phase::Finished => return Ok(true),
            }
            if budget.is_spent() && self.phase != Phase::Finished {
                return Ok(false);
            }
        }
    }

    fn gather(&mut self, trees: &Trees, budget: &mut WorkBudget) -> Result<(), PageError> {
        if self.request.range_end.is_empty() {
            return self.gather_single(trees, budget);
        }
        if self.level.is_some() {
            return self.gather_level(trees, budget);
        }
        if self.jobs.is_some() {
            return self.gather_job(trees, budget);
        }
        // The scan and the range end are moved out of `self` for the slice, so that the closure can
        // borrow `self` mutably.
        let (mut scan, end) = (take(&mut self.scan), take(&mut self.request.range_end));
        let tail = self.tail.take();
        let bound = match &tail {
            Some(tail) => tail.window.end.as_deref(),
            None => (end != [0]).then_some(end.as_slice()),
        };
        let mut reader = Default::default();
        let ended = scan.slice_with_cursor(
            trees,
            self.at,
            budget,
            bound,
            |key, version, cursor, budget| {
                if !self.keep(trees, key, version, (&mut reader, Some(cursor)), budget)? {
                    return Ok(Next::Stop);
                }
                self.matched += 1;
                let needs_cut = self.sorter.as_ref().is_some_and(|sorter| sorter.needs_cut());
                Ok(if needs_cut { Next::Pause } else { Next::Continue })
            },
        );
        (self.scan, self.request.range_end, self.tail) = (scan, end, tail);
        match ended? {
            SliceEnd::Paused => {}
            SliceEnd::Stopped if !self.more => self.phase = Phase::ChunkFull,
            SliceEnd::Stopped => self.phase = Phase::CountChoice,
            SliceEnd::EndOfRange => self.phase = self.phase_after_window(),
        }
        Ok(())
    }

    fn gather_single(&mut self, trees: &Trees, budget: &mut WorkBudget) -> Result<(), PageError> {
        budget.spend(1);
        let key = take(&mut self.request.key);
        let gathered = self.gather_key(trees, &key, budget);
        self.request.key = key;
        gathered?;
        self.phase = self.phase_after_scan();
        Ok(())
    }

    fn gather_key(
        &mut self,
        trees: &Trees,
        key: &[u8],
        budget: &mut WorkBudget,
    ) -> Result<(), PageError> {
        if let Some(version) = trees.get_up_to(key, self.scan.last_seen(self.at))? {
            let kept = self.keep(trees, key, &version, (&mut Default::default(), None), budget)?;
            assert!(kept);
            self.matched = 1;
        }
        Ok(())
    }

    #[inline]
    fn is_full(&self) -> bool {
        self.request.kept_max.is_some_and(|max| max <= self.kept)
    }

    /// Keeps a row if it passes the filters. Returns false if the row exceeds the limit, or belongs
    /// to the next chunk.
    fn keep<'s>(
        &mut self,
        trees: &'s Trees,
        key: &[u8],
        version: &Version<'_>,
        (values, cursor): (&mut RangeValues<'s>, Option<&KeysAt<'s>>),
        budget: &mut WorkBudget,
    ) -> Result<bool, PageError> {
        let content = version.content.expect("a returned version is live");
        let request = &self.request;
        if !request.passes(version) {
            return Ok(true);
        }
        if self.is_full() {
            self.more = true;
            return Ok(false);
        }
        if self.overflows_chunk(key, content.value) {
            return Ok(false);
        }
        let value = match (request.needs_values(), self.is_for_client) {
            (false, _) => &[],
            (true, false) => values.verified(trees, content.value)?,
            (true, true) => values.for_client(trees, content.value, || {
                let rows_left = request.kept_max.map_or(u64::MAX, |max| max - self.kept - 1);
                let coming = cursor.into_iter().flat_map(KeysAt::coming).take(rows_left as usize);
                let at = self.at;
                coming.filter(move |version| version.at.main <= at && request.passes(version))
            })?,
        };
        self.uncharged_size_bytes +=
            key.len() + value.len() + self.sorter.as_ref().map_or(0, |_| SORTED_ROW_BYTES);
        budget.spend((self.uncharged_size_bytes / KEPT_PER_UNIT_BYTES) as u32);
        self.uncharged_size_bytes %= KEPT_PER_UNIT_BYTES;
        self.kept += 1;
        let kv = KeyValue {
            key,
            value,
            create_revision: content.create,
            mod_revision: version.at.main,
            version: content.version,
            lease: content.lease,
        };
        match &mut self.sorter {
            Some(sorter) => sorter.push(kv, budget),
            None => self.kvs.push_in(kv, &trees.memory),
        }
        Ok(true)
    }

    fn phase_after_scan(&self) -> Phase {
        if self.sorter.is_some() { Phase::Sort } else { Phase::Finished }
    }

    /// One slice of putting the gathered rows in order.
    fn sort(&mut self, budget: &mut WorkBudget) {
        let sorter = self.sorter.as_mut().expect("only sorted ranges have this phase");
        if let Some(kvs) = sorter.merge(!self.request.keys_only, budget) {
            self.more |= (kvs.len() as u64) < self.kept;
            self.kvs = kvs;
            self.phase = Phase::Finished;
        }
    }

    fn choose_count(&mut self, trees: &Trees) -> Result<(), PageError> {
        let range = self.request.span();
        let rest = match &self.tail {
            Some(tail) => Span { start: range.start.clone(), end: Some(tail.window.start.clone()) },
            None => Span { start: self.scan.next_key().to_vec(), end: range.end.clone() },
        };
        if rest.is_empty() {
            self.phase = self.phase_after_scan();
            return Ok(());
        }
        let count =
            Count::new(trees, (self.at, self.scan.later_changes), range, rest, self.matched)?;
        (self.count, self.phase) = (Some(Box::new(count)), Phase::Count);
        Ok(())
    }

    fn count_rest(&mut self, trees: &Trees, budget: &mut WorkBudget) -> Result<(), PageError> {
        let count = self.count.as_mut().expect("the method of counting was chosen");
        if let Step::Done(rest) = count.step(trees, budget)? {
            self.matched += rest;
            (self.count, self.phase) = (None, self.phase_after_scan());
        }
        Ok(())
    }

    fn finish(&mut self) -> RangeResponse {
        assert!(self.kvs.len() as i64 <= self.matched);
        self.kvs.trim_blocks();
        RangeResponse {
            revision: self.header_revision,
            kvs: take(&mut self.kvs),
            more: self.more,
            count: self.matched,
        }
    }
}

/// The number of rows to gather for a response of `limit` rows, where 0 is no limit.
fn kept_max(request: &RangeRequest<'_>, limit: u64, is_sorted: bool) -> Option<u64> {
    let has_filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ] != [0; 4];
    match request.sort_order {
        _ if limit == 0 => None,
        _ if !is_sorted => Some(limit),
        // Without a sort order, etcd reads one row beyond the limit and sorts only those rows.
        SortOrder::None if !has_filters => Some(limit + 1),
        _ => None,
    }
}

/// Whether a revision lies in `[min, max]`, where 0 is no bound.
fn passes(revision: i64, [min, max]: [i64; 2]) -> bool {
    (min == 0 || min <= revision) && (max == 0 || revision <= max)
}

/// Bytes copied into a response per work unit. Most of the cost is the first access to the source
/// and destination memory.
pub(super) const KEPT_PER_UNIT_BYTES: usize = 256;
/// Comparing a row and passing it to the sorter costs as much as keeping this many bytes.
const SORTED_ROW_BYTES: usize = 128;
