//! Evaluates the comparisons (*guards*) of a transaction, flattens the chosen branches into a list
//! of operations, and builds the nested response from the results of those operations.
//!
//! A *path* records which branches were chosen. It has one bit for the outer transaction and one
//! for each nested transaction that is reached, in execution order.
//!
//! Invariants:
//! - All guards, including those of nested transactions, see the state before the transaction.
//! - After a page could not be read, the evaluation resumes where it stopped.
//!
//! Source: etcd's `server/etcdserver/txn/txn.go`.

use std::cmp::Ordering;

use api::{
    Compare, CompareResult, CompareTarget, KeyValue, Operand, RequestOp, ResponseOp, TxnRequest,
    TxnResponse,
};

use crate::mvcc::budget::WorkBudget;
use crate::mvcc::read::ahead::TXN_KEYS_AHEAD;
use crate::mvcc::read::key_scan::{KeyScan, Next, SliceEnd};
use crate::mvcc::read::range::upper_bound;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::Version;
use crate::page::map::PageError;

/// Evaluates the guards along a transaction's path, in slices.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PathResolver {
    /// Branches taken so far.
    pub(crate) path: Vec<bool>,
    /// The index of the current guard in the transaction being evaluated.
    slot: usize,
    /// Where a guard over a range continues, once it has begun.
    scan: Option<KeyScan>,
    /// Whether the guard's range has contained a live key so far.
    has_seen_key: bool,
}

impl PathResolver {
    /// A number that changes when the evaluation advances.
    pub(crate) fn place(&self) -> u64 {
        let guard = (self.path.len() as u64) << 48 ^ (self.slot as u64) << 24;
        guard ^ self.scan.as_ref().map_or(0, KeyScan::place)
    }

    /// Evaluates guards at revision `at`; true when the path is complete.
    pub(crate) fn step(
        &mut self,
        trees: &Trees,
        txn: &TxnRequest<'_>,
        at: i64,
        budget: &mut WorkBudget,
    ) -> Result<bool, PageError> {
        self.resolve(trees, txn, at, &mut 0, budget)
    }

    fn resolve(
        &mut self,
        trees: &Trees,
        txn: &TxnRequest<'_>,
        at: i64,
        met: &mut usize,
        budget: &mut WorkBudget,
    ) -> Result<bool, PageError> {
        if *met == self.path.len() {
            let Some(succeeded) = self.all_hold(trees, txn, at, budget)? else {
                return Ok(false);
            };
            self.path.push(succeeded);
            self.slot = 0;
        }
        let taken = self.path[*met];
        *met += 1;
        for op in branch(txn, taken) {
            if let RequestOp::Txn(nested) = op
                && !self.resolve(trees, nested, at, met, budget)?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether all guards of one transaction hold; `None` if the budget runs out first.
    fn all_hold(
        &mut self,
        trees: &Trees,
        txn: &TxnRequest<'_>,
        at: i64,
        budget: &mut WorkBudget,
    ) -> Result<Option<bool>, PageError> {
        while let Some(compare) = txn.compare.get(self.slot) {
            let holds = self.holds(trees, compare, at, budget);
            if holds.is_err() {
                look_ahead(trees, &txn.compare[self.slot + 1..], at);
            }
            let Some(holds) = holds? else { return Ok(None) };
            (self.scan, self.has_seen_key) = (None, false);
            if !holds {
                return Ok(Some(false));
            }
            self.slot += 1;
            if budget.is_spent() && self.slot < txn.compare.len() {
                return Ok(None);
            }
        }
        Ok(Some(true))
    }

    fn holds(
        &mut self,
        trees: &Trees,
        compare: &Compare<'_>,
        at: i64,
        budget: &mut WorkBudget,
    ) -> Result<Option<bool>, PageError> {
        if compare.range_end.is_empty() {
            budget.spend(1);
            return Ok(Some(match trees.get_at(compare.key, at)? {
                Some(version) => holds_for(trees, compare, &version)?,
                None => holds_for_absent(compare),
            }));
        }
        let scan = self.scan.get_or_insert_with(|| {
            let mut scan = KeyScan::default();
            scan.start_at(compare.key);
            scan
        });
        let end = upper_bound(compare.key, compare.range_end);
        let ended = scan.slice(trees, at, budget, end.as_deref(), |_, version, _| {
            self.has_seen_key = true;
            Ok(if holds_for(trees, compare, version)? { Next::Continue } else { Next::Stop })
        });
        match ended {
            Ok(SliceEnd::Stopped) => Ok(Some(false)),
            Ok(SliceEnd::EndOfRange) => Ok(Some(self.has_seen_key || holds_for_absent(compare))),
            Ok(SliceEnd::Paused) | Err(_) => {
                let needs_values = compare.target == CompareTarget::Value;
                scan.read_ahead(trees, at, end.as_deref(), u64::MAX, &|_| needs_values);
                ended.map(|_| None)
            }
        }
    }
}

/// Whether a guard on a single key holds between two entries.
#[inline]
pub(crate) fn holds_now(trees: &Trees, guard: &Compare<'_>) -> Result<bool, PageError> {
    assert!(guard.range_end.is_empty());
    match &super::prefetch::newest_by_hint(trees, guard.key)? {
        Some(version) if !version.is_tombstone() => holds_for(trees, guard, version),
        _ => Ok(holds_for_absent(guard)),
    }
}

/// Requests the first pages of the guards that follow the one that waits.
#[cold]
fn look_ahead(trees: &Trees, guards: &[Compare<'_>], at: i64) {
    if trees.store.pager().may_miss() {
        for guard in guards.iter().take(TXN_KEYS_AHEAD) {
            let _ = trees.look_ahead(guard.key, at, guard.target == CompareTarget::Value);
        }
    }
}

/// The success branch if `taken`, otherwise the failure branch.
pub(crate) fn branch<'t, 'a>(txn: &'t TxnRequest<'a>, taken: bool) -> &'t [RequestOp<'a>] {
    if taken { &txn.success } else { &txn.failure }
}

/// The operations on `path` in execution order, with nested transactions expanded.
pub(crate) fn flatten<'t, 'a>(txn: &'t TxnRequest<'a>, path: &[bool]) -> Vec<&'t RequestOp<'a>> {
    fn walk<'t, 'a>(
        txn: &'t TxnRequest<'a>,
        path: &mut std::slice::Iter<'_, bool>,
        ops: &mut Vec<&'t RequestOp<'a>>,
    ) {
        let taken = *path.next().expect("a complete path has a bit for every transaction on it");
        for op in branch(txn, taken) {
            match op {
                RequestOp::Txn(nested) => walk(nested, path, ops),
                _ => ops.push(op),
            }
        }
    }
    let (mut ops, mut bits) = (Vec::new(), path.iter());
    walk(txn, &mut bits, &mut ops);
    assert!(bits.next().is_none());
    ops
}

/// Arranges the responses of the flattened operations in the shape of the transaction. The header
/// of a nested transaction has revision 0.
pub(crate) fn assemble(
    txn: &TxnRequest<'_>,
    path: &[bool],
    responses: Vec<ResponseOp>,
    revision: i64,
) -> TxnResponse {
    fn walk(
        txn: &TxnRequest<'_>,
        path: &mut std::slice::Iter<'_, bool>,
        responses: &mut std::vec::IntoIter<ResponseOp>,
        revision: i64,
    ) -> TxnResponse {
        let taken = *path.next().expect("a complete path has a bit for every transaction on it");
        let responses = branch(txn, taken)
            .iter()
            .map(|op| match op {
                RequestOp::Txn(nested) => ResponseOp::Txn(walk(nested, path, responses, 0)),
                _ => responses.next().expect("every operation has a response"),
            })
            .collect();
        TxnResponse { revision, succeeded: taken, responses }
    }
    let mut responses = responses.into_iter();
    let response = walk(txn, &mut path.iter(), &mut responses, revision);
    assert!(responses.next().is_none());
    response
}

/// Whether either branch, at any depth, holds a put: such a transaction takes space.
pub(crate) fn has_put(txn: &TxnRequest<'_>) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        RequestOp::Put(_) => true,
        RequestOp::Txn(nested) => has_put(nested),
        RequestOp::Range(_) | RequestOp::DeleteRange(_) => false,
    })
}

fn holds_for(
    trees: &Trees,
    compare: &Compare<'_>,
    version: &Version<'_>,
) -> Result<bool, PageError> {
    let content = version.content.expect("a guard looks at live versions");
    let mut buffer = Vec::new();
    let value = match compare.target {
        CompareTarget::Value => trees.value(content.value, &mut buffer)?,
        _ => &[],
    };
    let kv = KeyValue {
        key: compare.key,
        value,
        create_revision: content.create,
        mod_revision: version.at.main,
        version: content.version,
        lease: content.lease,
    };
    Ok(relation_holds(compare, &kv))
}

/// For an absent key all numbers are 0, and every comparison of the value fails.
pub(crate) fn holds_for_absent(compare: &Compare<'_>) -> bool {
    compare.target != CompareTarget::Value && relation_holds(compare, &KeyValue::default())
}

fn relation_holds(compare: &Compare<'_>, kv: &KeyValue<'_>) -> bool {
    let given = |number: Option<i64>| number.unwrap_or(0);
    let operand = compare.operand;
    let ordering = match compare.target {
        CompareTarget::Version => kv.version.cmp(&given(match operand {
            Operand::Version(version) => Some(version),
            _ => None,
        })),
        CompareTarget::Create => kv.create_revision.cmp(&given(match operand {
            Operand::CreateRevision(revision) => Some(revision),
            _ => None,
        })),
        CompareTarget::Mod => kv.mod_revision.cmp(&given(match operand {
            Operand::ModRevision(revision) => Some(revision),
            _ => None,
        })),
        CompareTarget::Lease => kv.lease.cmp(&given(match operand {
            Operand::Lease(lease) => Some(lease),
            _ => None,
        })),
        CompareTarget::Value => kv.value.cmp(match operand {
            Operand::Value(value) => value,
            _ => &[],
        }),
        CompareTarget::Unknown => Ordering::Equal,
    };
    match compare.result {
        CompareResult::Equal => ordering.is_eq(),
        CompareResult::NotEqual => ordering.is_ne(),
        CompareResult::Greater => ordering.is_gt(),
        CompareResult::Less => ordering.is_lt(),
        CompareResult::Unknown => true,
    }
}
