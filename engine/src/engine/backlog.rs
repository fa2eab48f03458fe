//! Distinguishes a queue's producers from its consumers by what their transactions do, and not by their keys' names.
//!
//! Invariant: nothing here waits for the disk. Where a page is missing, it is requested.
//!
//! Source: docs/design/coordination.md.

use std::collections::BTreeSet;

use api::{Computation, ExtendedTxn, RequestOp, TxnRequest};

use super::Engine;
use crate::mvcc::write::txn::holds_for_absent;

impl Engine {
    /// The number of keys in a range, unless that cannot be read now.
    pub fn count_keys_now(&self, key: &[u8], range_end: &[u8]) -> Option<u64> {
        self.store().pager().without_blocking(|| self.count_keys(key, range_end)).ok()
    }

    /// Whether a transaction appends, and certainly deletes no existing key.
    pub fn only_appends(&self, txn: &ExtendedTxn<'_>) -> bool {
        txn.all_computed().any(|(_, it)| it == Computation::Append)
            && self.deletions(txn.placeholders()).iter().all(|finds| *finds == Some(false))
    }

    /// For each deletion in either branch, whether it finds a key, unless that cannot be read now.
    ///
    /// A key that the comparisons require counts as found, because the deletion does not run without it. This
    /// member may not have applied its put yet.
    pub fn deletions(&self, txn: &TxnRequest<'_>) -> Vec<Option<bool>> {
        let required = txn.compare.iter().filter(|it| !holds_for_absent(it));
        let required = BTreeSet::from_iter(required.map(|it| (it.key, it.range_end)));
        let mut found = Vec::new();
        for (ops, required) in [(&txn.success, required), (&txn.failure, BTreeSet::new())] {
            for op in ops {
                match op {
                    RequestOp::DeleteRange(it) if required.contains(&(it.key, it.range_end)) => {
                        found.push(Some(true))
                    }
                    RequestOp::DeleteRange(it) => {
                        found.push(self.count_keys_now(it.key, it.range_end).map(|keys| 0 < keys))
                    }
                    RequestOp::Txn(nested) => found.extend(self.deletions(nested)),
                    RequestOp::Put(_) | RequestOp::Range(_) => {}
                }
            }
        }
        found
    }
}
