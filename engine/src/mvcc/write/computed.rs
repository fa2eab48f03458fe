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
use api::{Computation, Computed, ExtendedTxn, PutRequest, Reject, RequestOp, TxnRequest};

use super::check::WriteError;
use super::needs;
use super::txn::{branch, flatten};
use crate::lease::{self, Lease};
use crate::limits::LEASE_TTL_S_MAX;
use crate::mvcc::budget::{Step, WorkBudget};
use crate::mvcc::trees::Trees;
use crate::page::map::PageError;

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
}

#[derive(Debug)]
struct Completed {
    result: Computed,
    /// For a sum: its text, and the counter's lease.
    counter: (String, i64),
}

impl From<Computed> for Completed {
    fn from(result: Computed) -> Completed {
        Completed { result, counter: Default::default() }
    }
}

impl ComputedPuts {
    /// Begins the puts on `path`, in a store at `revision`.
    pub(crate) fn new(extended: &ExtendedTxn<'_>, path: &[bool], revision: i64) -> ComputedPuts {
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
        ComputedPuts { revision, next_index, next_lease, ..ComputedPuts::default() }
    }

    /// Computes one slice.
    pub(crate) fn step(
        &mut self,
        trees: &Trees,
        (extended, succeeded): (&ExtendedTxn<'_>, bool),
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<()>, Reject>, PageError> {
        let mut rest = extended.computed(succeeded).skip(self.puts.len()).peekable();
        while let Some(&(_, put, computation)) = rest.peek() {
            match self.attempt(trees, put.key, computation)? {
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

    /// Returns `None` if the key or the lease ID that it has tried is taken.
    fn attempt(
        &mut self,
        trees: &Trees,
        key: &[u8],
        computation: Computation,
    ) -> Result<Result<Option<Completed>, Reject>, PageError> {
        Ok(match computation {
            Computation::Add { delta, min, max } => {
                counter(trees, key)?.and_then(|(old, lease)| {
                    let sum = old.checked_add(delta).ok_or(Reject::SumOverflows)?;
                    let counter = (sum.to_string(), lease);
                    let completed = Completed { result: Computed::Sum(sum), counter };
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
                self.next_lease = lease_after(id);
                Ok(is_free.then(|| Computed::Lease { id, ttl_s }.into()))
            }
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
                lease::grant(store, system, Lease { id, ttl_s }, Some(lease_clock_ms))?;
                budget.spend(1);
            }
            self.granted += 1;
            if budget.is_spent() && self.granted < self.puts.len() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// An ordinary transaction that has only the chosen branch, with its puts completed.
    pub(crate) fn complete<'a>(
        &'a self,
        extended: &ExtendedTxn<'a>,
        succeeded: bool,
    ) -> TxnRequest<'a> {
        let mut ops = branch(extended.placeholders(), succeeded).to_vec();
        for ((position, put, _), Completed { result, counter }) in
            extended.computed(succeeded).zip(&self.puts)
        {
            ops[position] = RequestOp::Put(match result {
                Computed::Key(key) => PutRequest { key, ..*put },
                Computed::Lease { id, .. } => PutRequest { lease: *id, ..*put },
                Computed::Sum(_) => {
                    PutRequest { value: counter.0.as_bytes(), lease: counter.1, ..*put }
                }
            });
        }
        match succeeded {
            true => TxnRequest { success: ops, ..TxnRequest::default() },
            false => TxnRequest { failure: ops, ..TxnRequest::default() },
        }
    }

    pub(crate) fn take_results(&mut self) -> Vec<Computed> {
        self.puts.drain(..).map(|put| put.result).collect()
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

/// The next ID to try. It keeps the mark of a local lease, and the lowest bits, which name the shard.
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
            });
        }
    }
    read(&txn)
}
