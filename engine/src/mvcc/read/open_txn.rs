//! Finishes the response of a write transaction that contains long range reads. Those ranges are
//! read after the transaction's log entry has been applied, so that later entries do not wait for
//! them. Until they have been read, the transaction is *open*. A repeated write of any kind reads its
//! key-values in the same way.
//!
//! Invariants:
//! - Each range is read at the revision that it would have seen during the transaction.
//! - While the transaction is open, the caller must not let compaction remove a revision that its
//!   ranges read.

use std::collections::VecDeque;

use api::{RangeResponse, Reject, Response, ResponseOp, ResponseSize, TxnResponse};

use super::range::RangeRead;
use crate::mvcc::budget::{Step, WorkBudget};
use crate::mvcc::trees::Trees;
use crate::page::map::PageError;

/// An applied transaction whose response still lacks some ranges.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenTxn {
    /// The response so far, with empty placeholders for `ranges`.
    response: Response,
    /// The unread ranges, each with its index among the flattened responses, ascending.
    ranges: VecDeque<(usize, RangeRead)>,
    read: VecDeque<(usize, RangeResponse)>,
    /// The size of the key-values in `response` and `read`.
    size: ResponseSize,
}

impl OpenTxn {
    /// Wraps a response that still lacks the results of `ranges`.
    pub(crate) fn new(response: Response, ranges: VecDeque<(usize, RangeRead)>) -> OpenTxn {
        assert!(ranges.iter().is_sorted_by(|(index, _), (next, _)| index < next));
        let size = response.txn().map(TxnResponse::size).unwrap_or_default();
        OpenTxn { size, response, ranges, read: VecDeque::new() }
    }

    /// The response so far. The ranges that were left open are empty in it.
    pub fn partial_response(&self) -> &Response {
        &self.response
    }

    pub(crate) fn into_partial(self) -> Response {
        self.response
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The oldest revision that is still to be read.
    pub(crate) fn oldest_revision(&self) -> i64 {
        self.ranges.iter().map(|(_, range)| range.revision()).fold(i64::MAX, i64::min)
    }

    /// The rows that are held for the response.
    pub fn gathered_size(&self) -> ResponseSize {
        self.ranges.front().map_or(self.size, |(_, range)| self.size + range.gathered_size())
    }

    /// A number that changes when the read advances.
    pub fn place(&self) -> u64 {
        self.ranges.front().map_or(0, |(index, range)| range.place() ^ *index as u64)
    }

    /// Bytes of the second copy of rows that sorting makes.
    pub fn scratch_size_bytes(&self) -> usize {
        self.ranges.front().map_or(0, |(_, range)| range.scratch_size_bytes())
    }

    /// Reads one slice. It is rejected only if a compaction has passed the revision after all.
    pub(crate) fn step(
        &mut self,
        trees: &Trees,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<Response>, Reject>, PageError> {
        while let Some((index, range)) = self.ranges.front_mut() {
            let at = range.revision();
            match range.step(trees, at, budget)? {
                Ok(Step::Done(result)) => {
                    self.size = self.size + result.kvs.size();
                    self.read.push_back((*index, result));
                }
                Ok(Step::More) => return Ok(Ok(Step::More)),
                Err(reject) => return Ok(Err(reject)),
            }
            self.ranges.pop_front();
            if budget.is_spent() && !self.ranges.is_empty() {
                return Ok(Ok(Step::More));
            }
        }
        let mut response = std::mem::replace(&mut self.response, Response::Done { revision: 0 });
        let mut only_read = || self.read.pop_front().map(|(_, read)| read.kvs).unwrap_or_default();
        match &mut response {
            Response::Put(put) => put.prev_kv = only_read(),
            Response::DeleteRange(delete) => delete.prev_kvs = only_read(),
            Response::Txn(txn) => fill(txn, &mut 0, &mut self.read),
            Response::Extended(extended) => fill(&mut extended.txn, &mut 0, &mut self.read),
            _ => {}
        }
        assert!(self.read.is_empty(), "every deferred range has a placeholder");
        Ok(Ok(Step::Done(response)))
    }
}

/// Replaces the placeholders with the ranges that were read. `index` is that of the next flattened
/// response.
fn fill(
    response: &mut TxnResponse,
    index: &mut usize,
    read: &mut VecDeque<(usize, RangeResponse)>,
) {
    for op in &mut response.responses {
        if let ResponseOp::Txn(nested) = op {
            fill(nested, index, read);
            continue;
        }
        if read.front().is_some_and(|(next, _)| next == index)
            && let Some((_, result)) = read.pop_front()
        {
            match op {
                ResponseOp::Range(range) => *range = result,
                ResponseOp::Put(put) => put.prev_kv = result.kvs,
                ResponseOp::DeleteRange(delete) => delete.prev_kvs = result.kvs,
                ResponseOp::Txn(_) => unreachable!("it has no index"),
            }
        }
        *index += 1;
    }
}
