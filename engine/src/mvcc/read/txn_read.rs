//! Executes a read-only transaction directly on the store, with no Raft log entry. The caller runs
//! it in slices, each of which does a bounded amount of work.
//!
//! Invariants:
//! - All slices read at the same fixed revision, except for ranges whose request names a revision.
//! - After a page could not be read, the transaction resumes where it stopped.

use api::{RangeRequest, Reject, RequestOp, ResponseOp, ResponseSize, TxnRequest, TxnResponse};

use super::ahead::TXN_KEYS_AHEAD;
use super::range::{RangeRead, check_in_txn};
use crate::mvcc::budget::{Step, WorkBudget};
use crate::mvcc::trees::Trees;
use crate::mvcc::write::txn::{PathResolver, assemble, flatten};
use crate::page::map::PageError;

/// A read-only transaction in progress.
#[derive(Clone, Debug)]
pub struct TxnRead {
    /// The revision that the transaction reads.
    revision: i64,
    path: PathResolver,
    path_complete: bool,
    range: Option<RangeRead>,
    responses: Vec<ResponseOp>,
    /// The size of the key-values in `responses`.
    responses_size: ResponseSize,
}

impl TxnRead {
    pub(crate) fn new(revision: i64) -> TxnRead {
        TxnRead {
            revision,
            path: PathResolver::default(),
            path_complete: false,
            range: None,
            responses: Vec::new(),
            responses_size: ResponseSize::default(),
        }
    }

    /// The revision that the transaction reads.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// A number that changes when the read advances.
    pub fn place(&self) -> u64 {
        let range = self.range.as_ref().map_or(0, RangeRead::place);
        (self.path.place() ^ range).wrapping_add(self.responses.len() as u64)
    }

    /// The rows that are held for the response.
    pub fn gathered_size(&self) -> ResponseSize {
        self.range.iter().fold(self.responses_size, |sum, range| sum + range.gathered_size())
    }

    /// Bytes of the second copy of rows that sorting makes.
    pub fn scratch_size_bytes(&self) -> usize {
        self.range.as_ref().map_or(0, RangeRead::scratch_size_bytes)
    }

    /// Frees what was gathered. The next slice starts over at the same revision.
    pub fn restart(&mut self) {
        *self = TxnRead::new(self.revision);
    }

    /// One slice; `current` is the newest revision.
    pub(crate) fn step(
        &mut self,
        trees: &Trees,
        txn: &TxnRequest<'_>,
        current: i64,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<TxnResponse>, Reject>, PageError> {
        if self.revision < trees.compact_revision {
            *self = TxnRead::new(current);
        }
        if !self.path_complete {
            self.path_complete = self.path.step(trees, txn, self.revision, budget)?;
            if !self.path_complete {
                return Ok(Ok(Step::More));
            }
            for op in flatten(txn, &self.path.path) {
                let compacted = trees.compact_revision;
                let checked = check_in_txn(range_of(op).revision, self.revision, compacted);
                if let Err(reject) = checked {
                    return Ok(Err(reject));
                }
            }
        }
        let ops = flatten(txn, &self.path.path);
        while let Some(op) = ops.get(self.responses.len()) {
            let range = range_of(op);
            let at = if 0 < range.revision { range.revision } else { self.revision };
            let mut read = self
                .range
                .take()
                .unwrap_or_else(|| RangeRead::new(range, at, self.revision).for_client());
            match read.step(trees, self.revision, budget) {
                Ok(Err(reject)) => return Ok(Err(reject)),
                Ok(Ok(Step::Done(response))) => {
                    self.responses_size = self.responses_size + response.kvs.size();
                    self.responses.push(ResponseOp::Range(response));
                }
                Ok(Ok(Step::More)) => {
                    self.range = Some(read);
                    return Ok(Ok(Step::More));
                }
                Err(error) => {
                    self.range = Some(read);
                    self.look_ahead(trees, &ops[self.responses.len() + 1..]);
                    return Err(error);
                }
            }
            if budget.is_spent() && self.responses.len() < ops.len() {
                return Ok(Ok(Step::More));
            }
        }
        let responses = std::mem::take(&mut self.responses);
        Ok(Ok(Step::Done(assemble(txn, &self.path.path, responses, self.revision))))
    }

    /// Requests the first pages of the ranges that follow the one that waits.
    #[cold]
    fn look_ahead(&self, trees: &Trees, ops: &[&RequestOp<'_>]) {
        for range in ops.iter().take(TXN_KEYS_AHEAD).map(|op| range_of(op)) {
            let at = if 0 < range.revision { range.revision } else { self.revision };
            if trees.compact_revision <= at && trees.store.pager().may_miss() {
                let _ = trees.look_ahead(range.key, at, !range.keys_only && !range.count_only);
            }
        }
    }
}

fn range_of<'t, 'a>(op: &'t RequestOp<'a>) -> &'t RangeRequest<'a> {
    match op {
        RequestOp::Range(range) => range,
        _ => panic!("a transaction that writes is proposed, not read"),
    }
}
