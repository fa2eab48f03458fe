//! The engine's read API: keys, ranges, read-only transactions, history, hashes, leases, alarms and
//! members.
//!
//! A read that may take long has a `_start` method, which returns its state, and a `_step` method,
//! which advances it by a bounded amount of work.
//!
//! Invariants:
//! - Reads of keys and events see only the revisions of completely applied log entries, even while
//!   a long entry is partly applied.
//! - After a `_step` has failed on a page, the next one resumes where it stopped.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::keyspace::KeyspaceRecord;
use api::policy::Policy;
use api::{
    Access, AlarmType, Caller, KeyValue, Member, RangeRequest, RangeResponse, Reject, TxnRequest,
    TxnResponse,
};

use super::Engine;
use crate::auth::Auth;
use crate::lease::{self, Lease, LeaseScan};
use crate::limits::STALE_ATTACHMENTS_SKIPPED_MAX;
use crate::members;
use crate::mvcc::budget::{Step, WorkBudget};
use crate::mvcc::read::ahead::EventsAhead;
use crate::mvcc::read::hash::{HashRead, KvHash};
use crate::mvcc::read::history::{self, EventSink, HistoryProgress, SinkState};
use crate::mvcc::read::lease_keys::{LeaseKeys, LeaseKeysRead};
use crate::mvcc::read::open_txn::OpenTxn;
use crate::mvcc::read::point::{self, Found, Lookups};
use crate::mvcc::read::range::{RangeRead, resolve_revision, upper_bound};
use crate::mvcc::read::txn_read::TxnRead;
use crate::mvcc::read::usage::{Usage, UsageOptions, UsageRead};
use crate::mvcc::read::versions_read::{SizeOf, VersionsRead};
use crate::mvcc::scrub::{Scrub, ScrubStep};
use crate::mvcc::trees::Trees;
use crate::mvcc::version::Position;
use crate::page::map::PageError;
use crate::page::meta::Meta;

impl Engine {
    /// Reads one key at `revision` (0 or less means the newest) in one call. Only a packed value may be
    /// copied, into `buffer`.
    pub fn get<'s>(
        &'s self,
        key: &'s [u8],
        revision: i64,
        buffer: &'s mut Vec<u8>,
    ) -> Result<Result<Option<KeyValue<'s>>, Reject>, PageError> {
        let at = match resolve_revision(revision, self.revision, self.compact_revision()) {
            Ok(at) => at,
            Err(reject) => return Ok(Err(reject)),
        };
        Ok(Ok(match self.trees.get_at(key, at)? {
            Some(version) => Some(self.trees.key_value(key, &version, buffer)?),
            None => None,
        }))
    }

    /// Reads a whole range in one call.
    pub fn range(
        &self,
        request: &RangeRequest<'_>,
    ) -> Result<Result<RangeResponse, Reject>, PageError> {
        match self.range_start(request) {
            Ok(mut read) => run_to_completion(|budget| self.range_step(&mut read, budget)),
            Err(reject) => Ok(Err(reject)),
        }
    }

    /// Begins a client's range, which may take several steps.
    pub fn range_start(&self, request: &RangeRequest<'_>) -> Result<RangeRead, Reject> {
        let at = resolve_revision(request.revision, self.revision, self.compact_revision())?;
        Ok(RangeRead::new(request, at, self.revision).for_client())
    }

    /// Searches the keys of the next few reads together. `None` stands for a read of another kind.
    pub fn look_up<'k>(
        &self,
        requests: impl Iterator<Item = Option<RangeRequest<'k>>>,
        lookups: &mut Lookups,
    ) {
        lookups.search(&self.trees, requests, self.revision);
    }

    /// Reads one key at once. Returns `None` if the request needs a range read. `found` is what
    /// [`Engine::look_up`] has found for this request, if anything.
    #[inline]
    pub fn point_read(
        &self,
        request: &RangeRequest<'_>,
        found: Option<Found<'_>>,
        budget: &mut WorkBudget,
    ) -> Result<Option<RangeResponse>, PageError> {
        point::read(&self.trees, request, found, self.revision, budget)
    }

    /// Continues a range read.
    ///
    /// If compaction passes its revision, a read at the newest revision restarts unless it has
    /// already returned a chunk; any other read is rejected. The response's revision is the store's
    /// revision when the read began.
    ///
    /// After [`RangeRead::take_full_chunk`], a read is rejected only once its revision is no longer
    /// intact.
    pub fn range_step(
        &self,
        read: &mut RangeRead,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<RangeResponse>, Reject>, PageError> {
        if read.is_streaming() && !self.is_intact(read.revision())? {
            return Ok(Err(Reject::Compacted));
        }
        read.step(&self.trees, self.revision, budget)
    }

    /// Runs a read-only transaction in one call. Panics if it reaches a put or a delete.
    pub fn txn_read(&self, txn: &TxnRequest<'_>) -> Result<Result<TxnResponse, Reject>, PageError> {
        let mut read = self.txn_read_start();
        run_to_completion(|budget| self.txn_read_step(txn, &mut read, budget))
    }

    /// Begins a read-only transaction that may take several steps.
    pub fn txn_read_start(&self) -> TxnRead {
        TxnRead::new(self.revision)
    }

    /// Continues a read-only transaction. Pass the same `txn` in every step.
    pub fn txn_read_step(
        &self,
        txn: &TxnRequest<'_>,
        read: &mut TxnRead,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<TxnResponse>, Reject>, PageError> {
        read.step(&self.trees, txn, self.revision, budget)
    }

    /// Continues reading the response of an applied transaction. Do not apply a compaction until it
    /// is done: one that passes its revision makes the rest fail.
    pub fn open_txn_step(
        &self,
        txn: &mut OpenTxn,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<api::Response>, Reject>, PageError> {
        txn.step(&self.trees, budget)
    }

    /// Passes the published events from `from` through main revision `to` to `sink`, in order, with
    /// the previous key-values if the sink wants them. Rejects a `from` before
    /// [`Engine::first_event_revision`].
    pub fn history(
        &self,
        from: Position,
        to: i64,
        budget: &mut WorkBudget,
        sink: &mut dyn EventSink,
    ) -> Result<Result<HistoryProgress, Reject>, PageError> {
        if from.main < self.first_event_revision() {
            return Ok(Err(Reject::Compacted));
        }
        let from = from.max(Position::first_of(0));
        history::scan(&self.trees, from, to.min(self.revision), budget, sink).map(Ok)
    }

    /// Like [`Engine::history`] for the rest of one revision, which may have been compacted since
    /// the caller began to read it. Rejects a revision that is no longer intact, or has lost its events.
    pub fn revision_events(
        &self,
        from: Position,
        budget: &mut WorkBudget,
        sink: &mut dyn EventSink,
    ) -> Result<Result<HistoryProgress, Reject>, PageError> {
        if Some(from.main) <= self.trees.dropped_revision || !self.is_intact(from.main)? {
            return Ok(Err(Reject::Compacted));
        }
        history::scan(&self.trees, from, from.main, budget, sink).map(Ok)
    }

    /// Requests the pages that an unfinished [`Engine::history`] will need next. It will read the
    /// values of the keys that it `wants`.
    pub fn read_events_ahead(
        &self,
        ahead: &mut EventsAhead,
        from: Position,
        to: i64,
        wants: &dyn Fn(&[u8]) -> bool,
    ) {
        ahead.run(&self.trees, from, to.min(self.revision), wants);
    }

    /// Begins reading all key-values of the newest revision in the order in which they were
    /// written. The read holds about `window_size_bytes_max` of them at a time.
    pub fn versions_start(&self, window_size_bytes_max: usize) -> VersionsRead {
        VersionsRead::new(self.revision, window_size_bytes_max)
    }

    /// Continues a versions read until the budget is spent or `sink` is full. The read is rejected
    /// once its revision is no longer intact.
    pub fn versions_step(
        &self,
        read: &mut VersionsRead,
        budget: &mut WorkBudget,
        sink: &mut dyn FnMut(Position, KeyValue<'_>) -> SinkState,
    ) -> Result<Result<Step<()>, Reject>, PageError> {
        if !self.is_intact(read.revision())? {
            return Ok(Err(Reject::Compacted));
        }
        let is_done = read.step(&self.trees, budget, sink)?;
        Ok(Ok(if is_done { Step::Done(()) } else { Step::More }))
    }

    /// Reads the sizes of a versions read's key-values, in their order and without their values. It
    /// must be done before [`Engine::versions_step`] is called, or not be begun.
    pub fn sizes_step(
        &self,
        read: &mut VersionsRead,
        budget: &mut WorkBudget,
        size_of: SizeOf,
        sink: &mut dyn FnMut(Position, u32),
    ) -> Result<Result<Step<()>, Reject>, PageError> {
        if !self.is_intact(read.revision())? {
            return Ok(Err(Reject::Compacted));
        }
        let is_done = read.sizes_step(&self.trees, budget, size_of, sink)?;
        Ok(Ok(if is_done { Step::Done(()) } else { Step::More }))
    }

    /// Begins HashKV at `revision` (0 or less: the newest).
    pub fn hash_start(&self, revision: i64) -> Result<HashRead, Reject> {
        let at = resolve_revision(revision, self.revision, self.compact_revision())?;
        Ok(HashRead::new(revision, at, self.compact_revision(), &self.trees.memory))
    }

    /// Continues HashKV. The hash restarts automatically if the compact revision moves.
    pub fn hash_step(
        &self,
        read: &mut HashRead,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<KvHash>, Reject>, PageError> {
        read.step(&self.trees, self.revision, budget)
    }

    /// Begins to measure keys and their history at the newest revision.
    pub fn usage_start(&self, options: UsageOptions) -> UsageRead {
        UsageRead::new(options, self.revision, self.trees.compact_revision)
    }

    /// Continues a measurement. It restarts a few times if the compact revision moves.
    pub fn usage_step(
        &self,
        read: &mut UsageRead,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<Usage>, Reject>, PageError> {
        read.step(&self.trees, self.revision, budget)
    }

    /// Computes HashKV in one call.
    pub fn hash_kv(&self, revision: i64) -> Result<Result<KvHash, Reject>, PageError> {
        match self.hash_start(revision) {
            Ok(mut read) => run_to_completion(|budget| self.hash_step(&mut read, budget)),
            Err(reject) => Ok(Err(reject)),
        }
    }

    /// Continues a scrub, which asks for about `pages_max` more pages. `checkpoint` is the newest
    /// durable one.
    pub fn scrub_step(
        &self,
        scrub: &mut Scrub,
        checkpoint: Option<&Meta>,
        pages_max: u32,
    ) -> ScrubStep {
        scrub.step(&self.trees, self.revision, checkpoint, pages_max)
    }

    // ---- leases, alarms, members ----

    /// A lease by id.
    pub fn lease(&self, id: i64) -> Result<Option<Lease>, PageError> {
        lease::lookup(&self.trees.store, &self.trees.system, id)
    }

    /// All leases by id.
    pub fn leases(&self) -> Result<Vec<Lease>, PageError> {
        lease::all(&self.trees.store, &self.trees.system)
    }

    /// All leases by id, each with a lower bound of the milliseconds since its last renewal. The bound is
    /// 0 in cluster version 1, which does not replicate renewals. A held lease has no age.
    pub fn lease_ages(&self) -> Result<Vec<(Lease, Option<u64>)>, PageError> {
        lease::ages(&self.trees.store, &self.trees.system, self.lease_clock_ms)
    }

    /// Passes up to `count_max` more of [`Engine::lease_ages`] to `sink`. Returns true after the
    /// last. After an error, the scan continues with the first lease that it has not passed.
    pub fn lease_ages_step(
        &self,
        scan: &mut LeaseScan,
        count_max: usize,
        sink: &mut dyn FnMut(Lease, Option<u64>),
    ) -> Result<bool, PageError> {
        scan.step(&self.trees.store, &self.trees.system, self.lease_clock_ms, count_max, sink)
    }

    /// Adds those of the next leases to `found` that a `TrimLeases` would end. `from` is the ID at which the
    /// search continues, also after an error. It is 0 at first, and again after the last lease.
    pub fn find_unused_leases(
        &self,
        from: &mut u64,
        found: &mut Vec<i64>,
    ) -> Result<(), PageError> {
        lease::unused::find(&self.trees, from, found)
    }

    /// Begins listing the keys of a lease at the newest revision.
    pub fn lease_keys_start(&self, id: i64) -> LeaseKeysRead {
        LeaseKeysRead::new(id, self.revision)
    }

    /// Continues listing a lease's keys, in key order. After a compaction past its revision or a
    /// later range tombstone, the read is rejected as compacted, and the caller begins another.
    pub fn lease_keys_step(
        &self,
        read: &mut LeaseKeysRead,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<LeaseKeys>, Reject>, PageError> {
        read.step(&self.trees, self.revision, budget)
    }

    /// Passes the keys attached to a lease to `sink`, in key order.
    pub fn lease_keys(&self, id: i64, sink: &mut dyn FnMut(&[u8])) -> Result<(), PageError> {
        let Trees { store, system, range_tombstones, .. } = &self.trees;
        if id == 0 {
            return Ok(());
        }
        if range_tombstones.is_empty() {
            return lease::for_each_key(store, system, id, sink);
        }
        // Keys under a range tombstone stay attached until compaction, so filter them out.
        let mut checked = Ok(());
        lease::for_each_key(store, system, id, &mut |key| {
            if checked.is_ok() {
                checked = self.trees.is_leased_by(id, key).map(|is_held| {
                    if is_held {
                        sink(key);
                    }
                });
            }
        })?;
        checked
    }

    /// Returns the first key at or after `from` that a lease holds.
    ///
    /// Keys under a range tombstone stay attached until compaction. To bound the work, at most
    /// `STALE_ATTACHMENTS_SKIPPED_MAX` of them are skipped, and the next one counts as held.
    pub(super) fn next_lease_key(
        &self,
        id: i64,
        from: &[u8],
    ) -> Result<Option<Vec<u8>>, PageError> {
        let Trees { store, system, range_tombstones, .. } = &self.trees;
        if id == 0 {
            return Ok(None);
        }
        let mut next = match from {
            [] => lease::first_key(store, system, id)?,
            from => lease::key_at_or_after(store, system, id, from)?,
        };
        for _ in 0..STALE_ATTACHMENTS_SKIPPED_MAX {
            let Some(key) = next else { return Ok(None) };
            if range_tombstones.is_empty() || self.trees.is_leased_by(id, key)? {
                break;
            }
            next = lease::key_at_or_after(store, system, id, &[key, &[0]].concat())?;
        }
        Ok(next.map(<[u8]>::to_vec))
    }

    /// Checks that the caller has the `wanted` access to every key of a lease.
    pub fn check_lease(
        &self,
        caller: Option<&Caller<'_>>,
        wanted: Access,
        id: i64,
    ) -> Result<Result<(), Reject>, PageError> {
        let mut next_key = |lease, from: &[u8]| self.next_lease_key(lease, from);
        self.auth.check_lease(caller, wanted, id, &mut next_key)
    }

    /// The active alarms, ordered by member.
    pub fn alarms(&self) -> &[(u64, AlarmType)] {
        &self.alarms.active
    }

    /// The members whose NOSPACE alarm no client has raised, so that the members may end it.
    pub fn transient_alarms(&self) -> &[u64] {
        &self.alarms.transient
    }

    /// The keyspaces that were created at run time, in the order of their names.
    pub fn keyspaces(&self) -> impl Iterator<Item = &Arc<KeyspaceRecord>> {
        self.catalog.iter()
    }

    /// The keyspace that was created at run time under this name.
    pub fn keyspace(&self, name: &str) -> Option<&Arc<KeyspaceRecord>> {
        self.catalog.get(name)
    }

    /// The policies of keyspaces of any kind, by name.
    pub fn policies(&self) -> &BTreeMap<String, Arc<Policy>> {
        &self.catalog.policies
    }

    /// Like [`Engine::keys_count`], for a key or a range.
    pub fn count_keys(&self, key: &[u8], range_end: &[u8]) -> Result<u64, PageError> {
        match upper_bound(key, range_end).as_deref() {
            Some(end) if end <= key => Ok(0),
            end => self.trees.keys.weight_range(&self.trees.store, key, end),
        }
    }

    /// The authentication state.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// The members, ordered by ID. Empty before bootstrap.
    pub fn members(&self) -> Result<Vec<Member>, PageError> {
        members::members(&self.trees.store, &self.trees.system)
    }

    /// Whether a member is a learner that the leader is to promote.
    pub fn is_joining(&self, id: u64) -> Result<bool, PageError> {
        members::is_joining(&self.trees.store, &self.trees.system, id)
    }

    /// Ids of members that were removed, ascending.
    pub fn removed_ids(&self) -> Result<Vec<u64>, PageError> {
        members::removed_ids(&self.trees.store, &self.trees.system)
    }
}

/// Runs a sliced read with an unlimited budget.
fn run_to_completion<T>(
    mut step: impl FnMut(&mut WorkBudget) -> Result<Result<Step<T>, Reject>, PageError>,
) -> Result<Result<T, Reject>, PageError> {
    let mut budget = WorkBudget::unlimited();
    Ok(match step(&mut budget)? {
        Ok(Step::Done(response)) => Ok(response),
        Ok(Step::More) => panic!("an unlimited budget is never spent"),
        Err(reject) => Err(reject),
    })
}
