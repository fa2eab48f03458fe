//! Builds the response to a write again, from the write's revision and the numbers of its receipt. The
//! key-values are left to be read from the history.
//!
//! Invariant: no command and no numbers cause a panic, even if they do not belong together.

use std::collections::VecDeque;

use api::extended::appended_key;
use api::{
    Command, Computation, Computed, DeleteRangeRequest, DeleteRangeResponse, ExtendedResponse,
    ExtendedTxn, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, Response,
    ResponseOp, TxnRequest, TxnResponse,
};

use super::open_txn::OpenTxn;
use super::range::RangeRead;
use crate::mvcc::write::claim::Claimed;
use crate::mvcc::write::txn::branch;

/// Returns `None` if the numbers do not fit the command. `revision` is the store's after the write.
pub(crate) fn rebuild(command: &Command<'_>, revision: i64, numbers: &[i64]) -> Option<OpenTxn> {
    // The operations' revisions depend on whether the write changed anything, which the first pass finds out.
    let mut counting = Walk::new(numbers, revision, 0);
    counting.command(command)?;
    let mut walk = Walk::new(numbers, revision, counting.changes);
    let response = walk.command(command)?;
    walk.numbers.is_empty().then(|| OpenTxn::new(response, walk.reads))
}

/// Follows the operations in the order in which they ran.
struct Walk<'n> {
    numbers: &'n [i64],
    revision: i64,
    /// The changes of the whole write, and of the operations so far.
    total: u32,
    changes: u32,
    operations: usize,
    reads: VecDeque<(usize, RangeRead)>,
}

impl<'n> Walk<'n> {
    fn new(numbers: &'n [i64], revision: i64, total: u32) -> Walk<'n> {
        Walk { numbers, revision, total, changes: 0, operations: 0, reads: VecDeque::new() }
    }

    fn number(&mut self) -> Option<i64> {
        self.numbers.split_off_first().copied()
    }

    fn command(&mut self, command: &Command<'_>) -> Option<Response> {
        let revision = self.revision;
        Some(match command {
            Command::Put(put) => self.number().and(self.put(put)).map(Response::Put)?,
            Command::DeleteRange(delete) => Response::DeleteRange(self.delete(delete)?),
            Command::Txn(txn) => Response::Txn(TxnResponse { revision, ..self.txn(txn)? }),
            Command::Extended(extended) => Response::Extended(Box::new(self.extended(extended)?)),
            Command::LeaseGrant { .. } => {
                Response::LeaseGrant { revision, id: self.number()?, ttl_s: self.number()? }
            }
            _ => self.number().map(|_| Response::LeaseRevoke { revision })?,
        })
    }

    fn extended(&mut self, extended: &ExtendedTxn<'_>) -> Option<ExtendedResponse> {
        let succeeded = self.number()? == 1;
        let position = extended.claim(succeeded).map(|(position, ..)| position);
        let claimed =
            position.map_or(Some(Claimed::default()), |_| Claimed::decode(&mut self.numbers))?;
        let ops = branch(extended.placeholders(), succeeded).iter().enumerate();
        let responses = ops.map(|(at, op)| match Some(at) == position {
            true => self.claim(&claimed).map(ResponseOp::Range),
            false => self.op(op),
        });
        let responses = responses.collect::<Option<_>>()?;
        let txn = TxnResponse { revision: self.revision, succeeded, responses };
        let computed = extended.computed(succeeded).map(|(_, put, computation)| {
            Some(match computation {
                Computation::Add { .. } => Computed::Sum(self.number()?),
                Computation::Append => Computed::Key(appended_key(
                    put.key,
                    txn.revision,
                    self.number()?.try_into().ok()?,
                )),
                Computation::Grant { .. } => {
                    Computed::Lease { id: self.number()?, ttl_s: self.number()? }
                }
                Computation::Claim(_) => Computed::Key(claimed.next.clone()),
            })
        });
        let computed = computed.collect::<Option<_>>()?;
        Some(ExtendedResponse::new(txn, computed))
    }

    fn txn(&mut self, txn: &TxnRequest<'_>) -> Option<TxnResponse> {
        let succeeded = self.number()? == 1;
        let responses = branch(txn, succeeded).iter().map(|op| self.op(op));
        Some(TxnResponse { revision: 0, succeeded, responses: responses.collect::<Option<_>>()? })
    }

    fn op(&mut self, op: &RequestOp<'_>) -> Option<ResponseOp> {
        match op {
            RequestOp::Put(put) => self.put(put).map(ResponseOp::Put),
            RequestOp::DeleteRange(delete) => self.delete(delete).map(ResponseOp::DeleteRange),
            RequestOp::Txn(nested) => self.txn(nested).map(ResponseOp::Txn),
            RequestOp::Range(range) => {
                self.read(range)?;
                self.operations += 1;
                Some(ResponseOp::Range(Default::default()))
            }
        }
    }

    /// The transaction has not changed the jobs, so they are read at its own revision.
    fn claim(&mut self, claimed: &Claimed) -> Option<RangeResponse> {
        let index = self.operations;
        let revision = self.change(None, claimed.jobs.len().try_into().ok()?)?;
        if claimed.jobs.is_empty() {
            return Some(RangeResponse {
                revision,
                more: !claimed.next.is_empty(),
                ..Default::default()
            });
        }
        let read = RangeRead::new(&Claimed::range(), revision, revision);
        self.reads.push_back((index, read.of_jobs(claimed).pinned()));
        Some(RangeResponse::default())
    }

    fn put(&mut self, put: &PutRequest<'_>) -> Option<PutResponse> {
        let revision = self.change(put.prev_kv.then_some((put.key, b"")), 1)?;
        Some(PutResponse { revision, ..PutResponse::default() })
    }

    fn delete(&mut self, delete: &DeleteRangeRequest<'_>) -> Option<DeleteRangeResponse> {
        let deleted = self.number()?;
        let previous = (delete.prev_kv && 0 < deleted).then_some((delete.key, delete.range_end));
        let revision = self.change(previous, u32::try_from(deleted).ok()?)?;
        Some(DeleteRangeResponse { revision, deleted, ..DeleteRangeResponse::default() })
    }

    /// Records an operation that made `count` changes, and returns its revision. `previous` is the range
    /// whose earlier key-values the response needs, if any.
    fn change(&mut self, previous: Option<(&[u8], &[u8])>, count: u32) -> Option<i64> {
        if let Some((key, range_end)) = previous {
            self.read(&RangeRequest { key, range_end, ..RangeRequest::default() })?;
        }
        (self.changes, self.operations) = (self.changes.checked_add(count)?, self.operations + 1);
        Some(self.current())
    }

    /// The revision that an operation reports at this point. For example, in a transaction that wrote
    /// revision 110, a range before the first change reports 109, and any later operation 110.
    fn current(&self) -> i64 {
        self.revision - i64::from(self.changes == 0 && 0 < self.total)
    }

    fn read(&mut self, range: &RangeRequest<'_>) -> Option<()> {
        let current = self.current();
        let read = match range.revision {
            at if current < at => return None,
            at @ 1.. => RangeRead::new(range, at, current),
            _ if (1..self.total).contains(&self.changes) => {
                RangeRead::new(range, current - 1, current).with_changes(self.changes)
            }
            _ => RangeRead::new(range, current, current),
        };
        self.reads.push_back((self.operations, read.pinned()));
        Some(())
    }
}
