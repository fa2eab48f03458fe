//! Executes the puts, deletions and range reads of one log entry. The work is split into *slices*,
//! calls that each do a bounded amount. All changes of the entry share one main revision and get
//! consecutive sub-revisions.
//!
//! Invariants:
//! - The entry has passed all its checks before execution begins.
//! - The entry's revision is one higher than the newest revision that reads can see. Its changes
//!   therefore stay invisible until the whole entry has been applied.
//! - The order of the changes does not depend on how the entry is sliced.
//! - After [`WriteError::Waiting`], the same call continues with the change that waited.

use std::collections::VecDeque;

use api::{
    DeleteRangeRequest, DeleteRangeResponse, Event, EventList, EventListMark, EventType, KeyValue,
    KvList, MemoryBudget, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    ResponseOp, ResponseSize,
};

use super::check::{LookAheadPace, WriteError};
use super::claim::Claimed;
use super::deletion;
use super::key_cover::KeyCover;
use super::look_ahead::LookAhead;
use super::metered::ResponseMeter;
use super::needs::{self, Outputs};
use crate::lease;
use crate::limits::{ENTRY_EVENTS_SIZE_BYTES_MAX, WORK_UNIT_SIZE_BYTES};
use crate::mvcc::budget::{Step, WorkBudget};
use crate::mvcc::read::range::{RangeRead, upper_bound};
use crate::mvcc::trees::{Change, ChangeSink, Trees};
use crate::mvcc::version::Position;
use crate::page::map::PageError;

/// Collects the events of an entry, up to a size limit.
#[derive(Debug)]
pub(crate) struct EventFeed<'e> {
    list: Option<&'e mut EventList>,
    start: EventListMark,
    /// The entry has too many events to return, so the list has none of them.
    pub(crate) too_many: bool,
}

impl<'e> EventFeed<'e> {
    /// A feed into `list`, where this entry's events began at `start`.
    pub(crate) fn new(
        list: Option<&'e mut EventList>,
        start: EventListMark,
        too_many: bool,
    ) -> EventFeed<'e> {
        EventFeed { list, start, too_many }
    }

    /// What a change reports to this feed, and to a response that wants the `previous` key-value.
    fn outputs(&self, previous: bool) -> Outputs {
        Outputs { previous, event: self.list.is_some() && !self.too_many }
    }

    fn push(&mut self, event: Event<'_>) {
        let Some(list) = self.list.as_deref_mut().filter(|_| !self.too_many) else { return };
        let size_bytes = list.size_bytes() - self.start.size_bytes() + event.packed_size_bytes();
        if ENTRY_EVENTS_SIZE_BYTES_MAX < size_bytes {
            list.truncate(self.start);
            self.too_many = true;
        } else {
            list.push(event);
        }
    }
}

/// Collects the output of a change: the previous key-value for the response, and the event for
/// watchers.
struct ChangeCollector<'t, 'e> {
    previous: Option<PrevKvCollector<'t>>,
    feed: &'t mut EventFeed<'e>,
}

/// Collects the key-values that changes replace, as long as the response has memory for them.
struct PrevKvCollector<'t> {
    list: &'t mut KvList,
    meter: &'t mut ResponseMeter,
    memory: MemoryBudget,
}

impl ChangeSink for ChangeCollector<'_, '_> {
    fn wants_previous(&self) -> bool {
        self.previous.as_ref().is_some_and(|previous| !previous.meter.is_over_budget())
    }

    fn on_previous(&mut self, previous: KeyValue<'_>) {
        let size = ResponseSize { bytes: previous.packed_size_bytes(), items: 1 };
        if let Some(PrevKvCollector { list, meter, memory }) = &mut self.previous
            && meter.add(memory, size)
        {
            list.push(previous);
        }
    }

    fn wants_event(&self) -> bool {
        self.feed.list.is_some() && !self.feed.too_many
    }

    fn on_event(&mut self, kv: KeyValue<'_>, prev_kv: Option<KeyValue<'_>>, deleted: bool) {
        let event_type = if deleted { EventType::Delete } else { EventType::Put };
        self.feed.push(Event { event_type, kv, prev_kv });
    }
}

/// The execution state of an entry's operations.
#[derive(Clone, Debug, Default)]
pub(crate) struct OpExecutor {
    /// Changes made so far.
    changes: u32,
    /// The index of the current operation.
    slot: usize,
    /// The key at which a deletion continues; empty at its start.
    next_key: Vec<u8>,
    deleted: i64,
    prev_kvs: KvList,
    /// Whether a deletion with a range tombstone has read its `prev_kvs`.
    has_prev_kvs: bool,
    /// Whether a range has taken more than one slice.
    is_long: bool,
    range: Option<RangeRead>,
    /// For a claim: the index of the range that reads its jobs, and the jobs that it has taken.
    pub(crate) jobs: Option<Box<(usize, Claimed)>>,
    /// The number of keys that a revocation has detached from its lease.
    detached: usize,
    /// Ranges that cover the keys which the revocation has deleted, if the entry's events are wanted.
    pub(crate) revoked: KeyCover,
    pace: LookAheadPace,
    /// Ranges to read after the entry is applied, each with its index in `responses`.
    pub(crate) open: VecDeque<(usize, RangeRead)>,
    /// The responses of the finished operations.
    pub(crate) responses: Vec<ResponseOp>,
    /// Counts the key-values of the response.
    pub(crate) meter: ResponseMeter,
}

/// The parameters shared by all operations of an entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteContext {
    /// The published revision.
    pub(crate) revision: i64,
    /// Whether the responses should include key-values.
    pub(crate) wants_response: bool,
}

impl WriteContext {
    /// The position of the next change after `changes` earlier ones in the same entry.
    pub(crate) fn position(&self, changes: u32) -> Position {
        Position { main: self.revision + 1, sub: changes }
    }
}

impl OpExecutor {
    /// The store's revision once the changes so far are published.
    pub(crate) fn revision(&self, context: WriteContext) -> i64 {
        context.revision + i64::from(0 < self.changes)
    }

    fn next_position(&mut self, context: WriteContext) -> Position {
        context.position(self.changes)
    }

    /// Runs one slice, and returns true when all operations are done. `keys_min` is the least number of keys
    /// for which a deletion uses a range tombstone.
    pub(crate) fn step(
        &mut self,
        trees: &mut Trees,
        ops: &[&RequestOp<'_>],
        (context, keys_min): (WriteContext, u32),
        feed: &mut EventFeed<'_>,
        budget: &mut WorkBudget,
    ) -> Result<bool, WriteError> {
        let was_over_budget = self.meter.is_over_budget();
        let is_done = self.run_ops(trees, ops, (context, keys_min), feed, budget);
        if self.meter.is_over_budget() && !was_over_budget {
            self.free_response(&trees.memory);
        }
        if matches!(is_done, Err(WriteError::Waiting(_))) && self.pace.is_due(self.slot) {
            let mut ahead = LookAhead::new(trees, self.next_position(context));
            trees.request_pages(|| {
                ops[self.slot + 1..].iter().for_each(|op| ahead.op(op));
                ahead.finish(budget)
            });
        }
        is_done
    }

    /// Takes the responses and the deferred ranges. The puts of a claim's marks, which come before the range of
    /// its jobs, are left out.
    pub(crate) fn take_responses(&mut self) -> (Vec<ResponseOp>, VecDeque<(usize, RangeRead)>) {
        if let Some((slot, Claimed { jobs, .. })) = self.jobs.as_deref() {
            self.responses.drain(slot - jobs.len()..*slot);
            self.open.iter_mut().filter(|it| *slot <= it.0).for_each(|it| it.0 -= jobs.len());
        }
        (std::mem::take(&mut self.responses), std::mem::take(&mut self.open))
    }

    /// Frees the key-values of a response that is over budget. Each operation keeps an empty
    /// response.
    #[cold]
    fn free_response(&mut self, memory: &MemoryBudget) {
        (self.prev_kvs, self.range, self.open) = Default::default();
        for response in &mut self.responses {
            match response {
                ResponseOp::Range(range) => range.kvs = KvList::default(),
                ResponseOp::Put(put) => put.prev_kv = KvList::default(),
                ResponseOp::DeleteRange(delete) => delete.prev_kvs = KvList::default(),
                ResponseOp::Txn(_) => panic!("nested transactions are flattened"),
            }
        }
        self.meter.release(memory);
    }

    fn run_ops(
        &mut self,
        trees: &mut Trees,
        ops: &[&RequestOp<'_>],
        (context, keys_min): (WriteContext, u32),
        feed: &mut EventFeed<'_>,
        budget: &mut WorkBudget,
    ) -> Result<bool, WriteError> {
        let is_range = |op: &&RequestOp<'_>| matches!(op, RequestOp::Range(_));
        let last_change = ops.iter().rposition(|op| !is_range(op));
        while let Some(op) = ops.get(self.slot) {
            // A range can be deferred only if it sees a published state: the one before the entry's first
            // change or after its last. For example, a range between two puts must see the first and not the
            // second. No revision has that state, so the range is read now.
            let is_published = self.changes == 0 || last_change < Some(self.slot);
            let wants_response = context.wants_response && !self.meter.is_over_budget();
            let context = WriteContext { wants_response, ..context };
            match op {
                RequestOp::Put(put) => {
                    let response = self.put(trees, put, context, feed, budget)?;
                    self.responses.push(ResponseOp::Put(response));
                }
                RequestOp::DeleteRange(delete) => {
                    let is_alone = self.changes == 0 && self.slot + 1 == ops.len();
                    let cuts = || trees.suits_range_tombstone(delete, keys_min);
                    let step = match is_alone && trees.read_or_wait(cuts)? {
                        true => self.read_and_cut(trees, delete, context, feed, budget)?,
                        false => self.delete_range(trees, delete, context, feed, budget)?,
                    };
                    match step {
                        Step::Done(response) => {
                            self.responses.push(ResponseOp::DeleteRange(response));
                        }
                        Step::More => return Ok(false),
                    }
                }
                RequestOp::Range(range)
                    if self.is_long && is_published && context.wants_response =>
                {
                    self.leave_open(range, context);
                    self.slot += 1;
                    continue;
                }
                RequestOp::Range(range) => match self.range(trees, range, context, budget)? {
                    Step::Done(response) => self.responses.push(ResponseOp::Range(response)),
                    Step::More => return Ok(false),
                },
                RequestOp::Txn(_) => panic!("nested transactions are flattened"),
            }
            self.slot += 1;
            if budget.is_spent() && self.slot < ops.len() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// A put whose checks have passed.
    fn put(
        &mut self,
        trees: &mut Trees,
        put: &PutRequest<'_>,
        context: WriteContext,
        feed: &mut EventFeed<'_>,
        budget: &mut WorkBudget,
    ) -> Result<PutResponse, WriteError> {
        let at = self.next_position(context);
        trees.check(|| {
            needs::put(trees, at, put, feed.outputs(put.prev_kv && context.wants_response))
        })?;
        let response = put_at(at, trees, put, context, feed, &mut self.meter, budget)?;
        self.changes += 1;
        Ok(response)
    }

    fn delete_range(
        &mut self,
        trees: &mut Trees,
        delete: &DeleteRangeRequest<'_>,
        context: WriteContext,
        feed: &mut EventFeed<'_>,
        budget: &mut WorkBudget,
    ) -> Result<Step<DeleteRangeResponse>, WriteError> {
        if self.next_key.is_empty() {
            self.next_key.extend_from_slice(delete.key);
        }
        let end = upper_bound(delete.key, delete.range_end);
        while trees.read_or_wait(|| {
            deletion::next_live_key(trees, delete, &mut self.next_key, end.as_deref())
        })? {
            let (at, key) = (self.next_position(context), self.next_key.clone());
            let wanted = delete.prev_kv && context.wants_response;
            trees.check(|| {
                needs::deleted_leaf(trees, at, &key, end.as_deref(), feed.outputs(wanted))
                    .inspect_err(|_| deletion::read_ahead(trees, &key, end.as_deref()))
            })?;
            let previous = wanted.then(|| PrevKvCollector {
                list: &mut self.prev_kvs,
                meter: &mut self.meter,
                memory: trees.memory.clone(),
            });
            let mut collector = ChangeCollector { previous, feed };
            let next_key = &mut self.next_key;
            let done =
                deletion::delete_leaf(trees, at, &key, end.as_deref(), &mut collector, next_key)?;
            // Continue at the successor of the last key examined.
            next_key.push(0);
            let changes = self.changes.checked_add(done.deleted);
            self.changes = changes.expect("fewer than 2^32 changes");
            self.deleted += i64::from(done.deleted);
            budget.spend(LEAF_UNITS + done.entries);
            if delete.range_end.is_empty() {
                // Stop here: the next key may be in a leaf that the preflight did not read.
                break;
            }
            if budget.is_spent() {
                return Ok(Step::More);
            }
        }
        self.next_key.clear();
        Ok(Step::Done(DeleteRangeResponse {
            revision: self.revision(context),
            deleted: std::mem::take(&mut self.deleted),
            prev_kvs: std::mem::take(&mut self.prev_kvs),
        }))
    }

    /// Reads the previous key-values of a deletion if they are wanted, and then uses a range tombstone.
    fn read_and_cut(
        &mut self,
        trees: &mut Trees,
        delete: &DeleteRangeRequest<'_>,
        context: WriteContext,
        feed: &mut EventFeed<'_>,
        budget: &mut WorkBudget,
    ) -> Result<Step<DeleteRangeResponse>, WriteError> {
        if delete.prev_kv && !self.has_prev_kvs {
            let DeleteRangeRequest { key, range_end, .. } = *delete;
            let range = RangeRequest { key, range_end, ..RangeRequest::default() };
            let Step::Done(read) = self.range(trees, &range, context, budget)? else {
                return Ok(Step::More);
            };
            (self.prev_kvs, self.has_prev_kvs) = (read.kvs, true);
        }
        trees.check(|| trees.preflight_range_tombstone(delete))?;
        Ok(Step::Done(self.delete_with_range_tombstone(trees, delete, context, feed, budget)?))
    }

    /// Reads one slice of a range, which sees the entry's changes so far.
    fn range(
        &mut self,
        trees: &Trees,
        range: &RangeRequest<'_>,
        context: WriteContext,
        budget: &mut WorkBudget,
    ) -> Result<Step<RangeResponse>, WriteError> {
        let current = self.revision(context);
        if !context.wants_response {
            return Ok(Step::Done(RangeResponse::default()));
        }
        let begun = self.range.take();
        let mut read = begun.unwrap_or_else(|| self.begin_range(range, context));
        let step =
            trees.scan_or_wait(budget, |budget| read.step(trees, current, budget)).map(|it| {
                it.expect("the revision was checked, and nothing compacts inside of an entry")
            });
        if let Ok(Step::Done(response)) = &step {
            self.meter.add(&trees.memory, response.kvs.size());
        } else {
            // A range that is long, or waits for pages, is deferred if possible. Later entries then go on.
            self.is_long = true;
            self.meter.check(&trees.memory, read.gathered_size(), read.scratch_size_bytes());
            self.range = Some(read);
        }
        step
    }

    /// Defers the current range until the entry has been applied.
    fn leave_open(&mut self, range: &RangeRequest<'_>, context: WriteContext) {
        let begun = self.range.take();
        let read = begun.unwrap_or_else(|| self.begin_range(range, context));
        self.open.push_back((self.responses.len(), read.pinned()));
        self.responses.push(ResponseOp::Range(Default::default()));
    }

    fn begin_range(&self, range: &RangeRequest<'_>, context: WriteContext) -> RangeRead {
        let current = self.revision(context);
        let at = if 0 < range.revision { range.revision } else { current };
        match self.jobs.as_deref() {
            Some((slot, jobs)) if *slot == self.slot => {
                RangeRead::new(range, at, current).of_jobs(jobs)
            }
            _ => RangeRead::new(range, at, current),
        }
    }

    /// Deletes all keys of a range with a range tombstone, as a revision of its own. Watchers read
    /// the events from history.
    pub(crate) fn delete_with_range_tombstone(
        &mut self,
        trees: &mut Trees,
        delete: &DeleteRangeRequest<'_>,
        context: WriteContext,
        feed: &mut EventFeed<'_>,
        budget: &mut WorkBudget,
    ) -> Result<DeleteRangeResponse, PageError> {
        assert!(self.changes == 0);
        let end = upper_bound(delete.key, delete.range_end);
        let revision = self.next_position(context).main;
        self.changes = trees.add_range_tombstone(revision, delete.key, end.as_deref())?;
        feed.too_many = true;
        budget.spend(RANGE_TOMBSTONE_UNITS);
        Ok(DeleteRangeResponse {
            revision,
            deleted: i64::from(self.changes),
            prev_kvs: std::mem::take(&mut self.prev_kvs),
        })
    }

    /// Deletes the keys of a lease in key order, then the lease; true when it is gone.
    pub(crate) fn revoke(
        &mut self,
        trees: &mut Trees,
        id: i64,
        context: WriteContext,
        feed: &mut EventFeed<'_>,
        budget: &mut WorkBudget,
    ) -> Result<bool, WriteError> {
        while let Some(key) =
            trees.read_or_wait(|| lease::first_key(&trees.store, &trees.system, id))?
        {
            let (at, key) = (self.next_position(context), key.to_vec());
            let checked =
                trees.check(|| needs::revoked_key(trees, at, (id, &key), feed.outputs(false)));
            if checked.is_err() && self.pace.is_due(self.detached) {
                let mut ahead = LookAhead::new(trees, at);
                trees.request_pages(|| {
                    ahead.revocation(id, &key);
                    ahead.finish(budget)
                });
            }
            checked?;
            self.detached += 1;
            if trees.is_leased_by(id, &key)? {
                if feed.list.is_some() {
                    self.revoked.add(&key);
                }
                let mut collector = ChangeCollector { previous: None, feed };
                let changed = trees.change(at, &key, Change::Delete, &mut collector)?;
                assert!(changed);
                self.changes = self.changes.checked_add(1).expect("fewer than 2^32 changes");
            } else {
                assert!(
                    !trees.range_tombstones.is_empty(),
                    "only a range tombstone leaves stale attachments"
                );
                lease::detach(&mut trees.store, &mut trees.system, id, &key)?;
            }
            budget.spend(CHANGE_UNITS);
            if budget.is_spent() {
                return Ok(false);
            }
        }
        trees.check(|| trees.system.preflight_remove(&trees.store, &lease::record_key(id)))?;
        let Trees { store, system, .. } = trees;
        lease::remove(store, system, id)?;
        Ok(true)
    }
}

/// Executes a put that has passed its checks, at position `at`. A put that is a whole entry calls
/// this directly, without an [`OpExecutor`].
#[inline(always)]
pub(crate) fn put_at(
    at: Position,
    trees: &mut Trees,
    put: &PutRequest<'_>,
    context: WriteContext,
    feed: &mut EventFeed<'_>,
    meter: &mut ResponseMeter,
    budget: &mut WorkBudget,
) -> Result<PutResponse, PageError> {
    let change = Change::Put {
        value: (!put.ignore_value).then_some(put.value),
        lease: (!put.ignore_lease).then_some(put.lease),
    };
    let mut prev_kv = KvList::default();
    let previous = (put.prev_kv && context.wants_response).then(|| PrevKvCollector {
        list: &mut prev_kv,
        meter,
        memory: trees.memory.clone(),
    });
    let changed = trees.change(at, put.key, change, &mut ChangeCollector { previous, feed })?;
    assert!(changed);
    trees.put_bytes += (put.key.len() + put.value.len()) as u64;
    budget.spend(CHANGE_UNITS + (put.value.len() / WORK_UNIT_SIZE_BYTES) as u32);
    Ok(PutResponse { revision: at.main, prev_kv })
}

/// Work units of cutting a range out of the keys tree.
const RANGE_TOMBSTONE_UNITS: u32 = 16;
/// Work units of deleting from a leaf, besides one for each entry.
const LEAF_UNITS: u32 = 3;
/// Work units of one change: a look-up and two insertions.
const CHANGE_UNITS: u32 = 3;
