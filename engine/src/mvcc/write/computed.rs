//! Completes the computed puts of an extended transaction, which then runs as an ordinary one.
//!
//! Invariants:
//! - Like guards, computations see the state before the transaction.
//! - Nothing is changed before all of them have succeeded.
//! - After a page could not be read, the work resumes where it stopped.
//!
//! Source: `docs/format/cluster-version.md`.

use api::extended::{
    COUNTER_SIZE_BYTES_MAX, SUFFIX_INDEX_MAX, appended_key, counter_value, suffix_of,
};
use api::keyspace::SHARDS_MAX;
use api::routing::LOCAL_LEASE_RANDOM_BITS;
use api::{
    ClusterVersion, Computation, Computed, ExtendedTxn, PutRequest, Reject, RequestOp, TxnRequest,
};

use super::check::WriteError;
use super::claim::{ClaimSearch, Claimed, changed_ranges};
use super::needs;
use super::txn::{branch, flatten};
use crate::engine::Coordinated;
use crate::feature::{Feature, Features};
use crate::lease::{self, Lease, unused};
use crate::limits::LEASE_TTL_S_MAX;
use crate::mvcc::budget::{Step, WorkBudget};
use crate::mvcc::trees::Trees;
use crate::page::map::PageError;

/// The work of recording a displaced lease, and of ending the oldest.
const DISPLACE_UNITS: u32 = 6;

/// The computed puts of the branch that was chosen.
#[derive(Debug, Default)]
pub(crate) struct ComputedPuts {
    puts: Vec<Completed>,
    /// The revision that the transaction will have.
    revision: i64,
    /// The next suffix and lease ID to try.
    next_index: u32,
    next_lease: i64,
    /// The leases of this many of `puts` exist.
    granted: usize,
    /// Whether leases that are left behind end early, as they do from cluster version 13.
    ends_unused: bool,
    /// The earlier leases of this many of `puts` are recorded as displaced.
    displaced: usize,
    ended_leases: Vec<i64>,
    claim: Option<Box<Claim>>,
}

#[derive(Debug)]
struct Claim {
    /// Its index among the results, and among the flattened operations.
    index: usize,
    slot: usize,
    search: ClaimSearch,
}

#[derive(Debug)]
struct Completed {
    result: Computed,
    /// The text of a sum.
    text: String,
    /// For a sum or a grant: the lease that the key had.
    old_lease: i64,
}

impl From<Computed> for Completed {
    fn from(result: Computed) -> Completed {
        Completed { result, text: String::new(), old_lease: 0 }
    }
}

impl ComputedPuts {
    /// Begins the puts on `path`, in a store at `revision`.
    pub(crate) fn new(
        extended: &ExtendedTxn<'_>,
        path: &[bool],
        revision: i64,
        version: ClusterVersion,
    ) -> ComputedPuts {
        let (revision, mut next_index) = (revision + 1, 0);
        if extended.computed(path[0]).any(|(.., it)| it == Computation::Append) {
            // An append must not choose a key that the same transaction puts.
            for op in flatten(extended.placeholders(), path) {
                if let RequestOp::Put(put) = op
                    && let Some((_, index)) = suffix_of(put.key).filter(|it| it.0 == revision)
                {
                    next_index = next_index.max(index + 1);
                }
            }
        }
        let next_lease = extended.first_lease;
        let ends_unused = version.has(Feature::UnusedLeasesEnd);
        ComputedPuts { revision, next_index, next_lease, ends_unused, ..ComputedPuts::default() }
    }

    /// Computes one slice.
    pub(crate) fn step(
        &mut self,
        trees: &Trees,
        (extended, path): (&ExtendedTxn<'_>, &[bool]),
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<()>, Reject>, PageError> {
        let mut rest = extended.computed(path[0]).skip(self.puts.len()).peekable();
        while let Some(&(_, put, computation)) = rest.peek() {
            let attempted = match computation {
                Computation::Claim(_) => Ok(self.search(trees, (extended, path), budget)?),
                _ => self.attempt(trees, put.key, computation)?,
            };
            match attempted {
                Err(reject) => return Ok(Err(reject)),
                Ok(None) => {}
                Ok(Some(completed)) => {
                    self.puts.push(completed);
                    rest.next();
                }
            }
            budget.spend(1);
            if budget.is_spent() && rest.peek().is_some() {
                return Ok(Ok(Step::More));
            }
        }
        Ok(Ok(Step::Done(())))
    }

    /// Returns `None` if the claim's search goes on.
    #[inline(never)]
    fn search(
        &mut self,
        trees: &Trees,
        (extended, path): (&ExtendedTxn<'_>, &[bool]),
        budget: &mut WorkBudget,
    ) -> Result<Option<Completed>, PageError> {
        let (position, marks, request) = extended.claim(path[0]).expect("the caller has met it");
        let Claim { search, .. } = &mut **self.claim.get_or_insert_with(|| {
            let placeholder = &branch(extended.placeholders(), path[0])[position];
            let ops = flatten(extended.placeholders(), path);
            let slot = ops
                .iter()
                .position(|op| std::ptr::eq(*op, placeholder))
                .expect("it is on the path");
            Box::new(Claim { index: self.puts.len(), slot, search: ClaimSearch::new(&request) })
        });
        let (store, changed) = ((trees, self.revision - 1), changed_ranges(extended, path));
        let is_done = search.step(store, (&request, marks.key), &changed, budget)?;
        Ok(is_done.then(|| Computed::Key(search.claimed.next.clone()).into()))
    }

    /// Makes one attempt to complete a put. Returns `None` if the key or the lease ID that it has tried is
    /// taken, and the next call then tries the next one.
    fn attempt(
        &mut self,
        trees: &Trees,
        key: &[u8],
        computation: Computation<'_>,
    ) -> Result<Result<Option<Completed>, Reject>, PageError> {
        Ok(match computation {
            Computation::Add { delta, min, max } => {
                counter(trees, key)?.and_then(|(old, old_lease)| {
                    let sum = old.checked_add(delta).ok_or(Reject::SumOverflows)?;
                    let completed =
                        Completed { result: Computed::Sum(sum), text: sum.to_string(), old_lease };
                    (min..=max).contains(&sum).then_some(Some(completed)).ok_or(Reject::OutOfBounds)
                })
            }
            Computation::Append if SUFFIX_INDEX_MAX < self.next_index => Err(Reject::SuffixesTaken),
            Computation::Append => {
                let key = appended_key(key, self.revision, self.next_index);
                let is_free = trees.live(&key)?.is_none();
                self.next_index += 1;
                Ok(is_free.then(|| Computed::Key(key).into()))
            }
            Computation::Grant { ttl_s } if LEASE_TTL_S_MAX < ttl_s => {
                Err(Reject::LeaseTtlTooLarge)
            }
            Computation::Grant { ttl_s } => {
                let id = self.next_lease;
                let is_free = id != 0 && lease::lookup(&trees.store, &trees.system, id)?.is_none();
                let old_lease = trees.live(key)?.and_then(|it| it.content).map_or(0, |it| it.lease);
                self.next_lease = lease_after(id);
                Ok(is_free.then(|| Completed { old_lease, ..Computed::Lease { id, ttl_s }.into() }))
            }
            Computation::Claim(_) => unreachable!("a claim is a search"),
        })
    }

    /// Grants the new leases. Returns true when all exist.
    pub(crate) fn grant(
        &mut self,
        trees: &mut Trees,
        lease_clock_ms: u64,
        budget: &mut WorkBudget,
    ) -> Result<bool, WriteError> {
        while let Some(put) = self.puts.get(self.granted) {
            if let Computed::Lease { id, ttl_s } = put.result {
                trees.check(|| needs::lease_record(trees, id))?;
                let Trees { store, system, .. } = trees;
                match self.ends_unused {
                    true => {
                        lease::grant_for_put(store, system, Lease { id, ttl_s }, lease_clock_ms)?
                    }
                    false => {
                        lease::grant(store, system, Lease { id, ttl_s }, Some(lease_clock_ms))?
                    }
                }
                budget.spend(1);
            }
            self.granted += 1;
            if budget.is_spent() && self.granted < self.puts.len() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Records the leases that the puts with a TTL have displaced. This follows the operations, which may still
    /// use a lease that ends here. Returns true when all are recorded.
    pub(crate) fn displace(
        &mut self,
        trees: &mut Trees,
        budget: &mut WorkBudget,
    ) -> Result<bool, WriteError> {
        while let Some(put) = self.puts.get(self.displaced).filter(|_| self.ends_unused) {
            if matches!(put.result, Computed::Lease { .. }) && put.old_lease != 0 {
                trees.check(|| unused::preflight_displace(trees, put.old_lease))?;
                self.ended_leases.extend(unused::displace(trees, put.old_lease)?);
                budget.spend(DISPLACE_UNITS);
            }
            self.displaced += 1;
            if budget.is_spent() && self.displaced < self.puts.len() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// If there is a claim: its jobs, and the index of their range among the completed operations.
    pub(crate) fn jobs(&self) -> Option<Box<(usize, Claimed)>> {
        let Claim { slot, search, .. } = self.claim.as_deref()?;
        Some(Box::new((slot + search.marks.len(), search.claimed.clone())))
    }

    /// An ordinary transaction that has only the chosen branch, with its puts completed. A claim becomes the puts
    /// of its marks, and a range.
    pub(crate) fn complete<'a>(
        &'a self,
        extended: &ExtendedTxn<'a>,
        succeeded: bool,
    ) -> TxnRequest<'a> {
        let mut ops = branch(extended.placeholders(), succeeded).to_vec();
        for ((position, put, _), Completed { result, text, old_lease }) in
            extended.computed(succeeded).zip(&self.puts)
        {
            ops[position] = RequestOp::Put(match result {
                Computed::Key(key) => PutRequest { key, ..*put },
                Computed::Lease { id, .. } => PutRequest { lease: *id, ..*put },
                Computed::Sum(_) => {
                    PutRequest { value: text.as_bytes(), lease: *old_lease, ..*put }
                }
            });
        }
        if let Some(Claim { search, .. }) = self.claim.as_deref()
            && let Some((position, put, _)) = extended.claim(succeeded)
        {
            let marks = search.marks.iter().map(|key| RequestOp::Put(PutRequest { key, ..*put }));
            ops.splice(position..=position, marks.chain([RequestOp::Range(Claimed::range())]));
        }
        match succeeded {
            true => TxnRequest { success: ops, ..TxnRequest::default() },
            false => TxnRequest { failure: ops, ..TxnRequest::default() },
        }
    }

    /// The results for the response, and the other effects.
    pub(crate) fn take_results(&mut self) -> (Vec<Computed>, Option<Box<Coordinated>>) {
        let claim = self.claim.take().map(|it| (it.index, it.search.claimed));
        let ended_leases = std::mem::take(&mut self.ended_leases);
        let has_effects = claim.is_some() || !ended_leases.is_empty();
        let effects = has_effects.then(|| Box::new(Coordinated { ended_leases, claim }));
        (self.puts.drain(..).map(|put| put.result).collect(), effects)
    }
}

/// A counter's number and lease.
fn counter(trees: &Trees, key: &[u8]) -> Result<Result<(i64, i64), Reject>, PageError> {
    let Some(content) = trees.live(key)?.and_then(|version| version.content) else {
        return Ok(Ok((0, 0)));
    };
    let number = match content.value.size_bytes() <= COUNTER_SIZE_BYTES_MAX {
        true => counter_value(trees.value(content.value, &mut Vec::new())?),
        false => None,
    };
    Ok(number.map(|number| (number, content.lease)).ok_or(Reject::NotANumber))
}

/// The lease ID to try if `id` is taken. Only the random bits change, so the ID still marks a local lease,
/// and its lowest bits still name the same shard.
fn lease_after(id: i64) -> i64 {
    let random = (1 << LOCAL_LEASE_RANDOM_BITS) - 1;
    id & !random | id.wrapping_add(SHARDS_MAX.into()) & random
}

/// Calls `read` with a transaction that reads the pages which `extended` would read in a store at `revision`.
pub(crate) fn with_likely_puts<T>(
    extended: &ExtendedTxn<'_>,
    revision: i64,
    read: impl FnOnce(&TxnRequest<'_>) -> T,
) -> T {
    let keys = extended.all_computed().filter(|(_, it)| *it == Computation::Append);
    let keys: Vec<_> = keys.map(|(put, _)| appended_key(put.key, revision + 1, 0)).collect();
    let (mut keys, mut txn) = (keys.iter(), extended.placeholders().clone());
    for (succeeded, ops) in [(true, &mut txn.success), (false, &mut txn.failure)] {
        for (position, put, computation) in extended.computed(succeeded) {
            ops[position] = RequestOp::Put(match computation {
                Computation::Add { .. } => {
                    PutRequest { ignore_value: true, ignore_lease: true, ..*put }
                }
                Computation::Append => {
                    PutRequest { key: keys.next().expect("it was listed"), ..*put }
                }
                Computation::Grant { .. } => PutRequest { lease: extended.first_lease, ..*put },
                Computation::Claim(_) => *put,
            });
        }
    }
    read(&txn)
}
