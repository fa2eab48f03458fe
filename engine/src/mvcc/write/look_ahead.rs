//! Requests the pages that coming writes will probably need, many at once, so that the writes do not
//! miss them one by one.
//!
//! Invariants:
//! - Nothing is changed, and no result depends on what is requested.
//! - The work is bounded: only the beginning of a long write is covered.

use api::{Command, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

use super::check::LOOK_AHEAD_CHANGES;
use super::computed::with_likely_puts;
use super::deletion::next_live_key;
use super::needs::{self, Outputs};
use crate::lease;
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::read::range::upper_bound;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::Position;
use crate::page::map::PageError;
use crate::tree::Misses;

/// One pass over some coming writes.
pub(crate) struct LookAhead<'t> {
    trees: &'t Trees,
    /// The position of the next change.
    at: Position,
    /// The guards, operations and keys that may still be covered.
    parts_left: usize,
    misses: Misses,
}

impl<'t> LookAhead<'t> {
    pub(crate) fn new(trees: &'t Trees, at: Position) -> LookAhead<'t> {
        LookAhead { trees, at, parts_left: LOOK_AHEAD_CHANGES, misses: Misses::default() }
    }

    /// Charges the work to `budget`, and fails with a page that is corrupt or being fetched.
    pub(crate) fn finish(self, budget: &mut WorkBudget) -> Result<(), PageError> {
        budget.spend((LOOK_AHEAD_CHANGES - self.parts_left) as u32);
        self.misses.finish()
    }

    fn begin_part(&mut self) -> bool {
        let has_part = 0 < self.parts_left;
        self.parts_left -= usize::from(has_part);
        has_part
    }

    fn outputs(&self, previous: bool) -> Outputs {
        Outputs { previous, event: self.trees.checks.had_events }
    }

    /// Covers a transaction, whether it is extended or not.
    pub(crate) fn txn_of(&mut self, command: &Command<'_>) {
        match command {
            Command::Txn(txn) => self.txn(txn),
            Command::Extended(it) => with_likely_puts(it, self.at.main - 1, |txn| self.txn(txn)),
            _ => panic!("the command is a transaction"),
        }
    }

    fn txn(&mut self, txn: &TxnRequest<'_>) {
        for compare in &txn.compare {
            let is_value_read = compare.target == api::CompareTarget::Value;
            self.read(compare.key, compare.range_end, is_value_read);
        }
        txn.success.iter().chain(&txn.failure).for_each(|op| self.op(op));
    }

    pub(crate) fn op(&mut self, op: &RequestOp<'_>) {
        match op {
            RequestOp::Put(put) => self.put(put),
            RequestOp::DeleteRange(delete) => self.deletion(delete),
            // Only the member that responds reads a range, so its values are left to that read.
            RequestOp::Range(range) => self.read(range.key, range.range_end, false),
            RequestOp::Txn(nested) => self.txn(nested),
        }
    }

    pub(crate) fn put(&mut self, put: &PutRequest<'_>) {
        if self.begin_part() {
            let trees = self.trees;
            self.misses.note(lease::lookup(&trees.store, &trees.system, put.lease));
            self.misses.note(needs::put(trees, self.at, put, self.outputs(put.prev_kv)));
        }
    }

    /// Covers the first leaf of a deletion.
    pub(crate) fn deletion(&mut self, delete: &DeleteRangeRequest<'_>) {
        if !self.begin_part() {
            return;
        }
        let (trees, end) = (self.trees, upper_bound(delete.key, delete.range_end));
        let mut start = delete.key.to_vec();
        if self.misses.note(next_live_key(trees, delete, &mut start, end.as_deref())) == Some(true)
        {
            let outputs = self.outputs(delete.prev_kv);
            self.misses.note(needs::deleted_leaf(trees, self.at, &start, end.as_deref(), outputs));
        }
    }

    /// Covers the first key of a range.
    fn read(&mut self, key: &[u8], range_end: &[u8], is_value_read: bool) {
        if !self.begin_part() {
            return;
        }
        let content = self.misses.note(self.trees.live(key)).flatten().and_then(|it| it.content);
        if let Some(content) = content.filter(|_| is_value_read && range_end.is_empty()) {
            self.misses.note(self.trees.preflight_value(content.value));
        }
    }

    /// Covers the first keys that are attached to a lease, from `start` on. `start` is not empty.
    /// Returns where to continue, if more keys may follow.
    pub(crate) fn revocation(&mut self, id: i64, start: &[u8]) -> Option<Vec<u8>> {
        let (trees, mut start) = (self.trees, start.to_vec());
        while id != 0 && self.begin_part() {
            let key = lease::key_at_or_after(&trees.store, &trees.system, id, &start);
            if key.is_err() {
                lease::read_keys_ahead(&trees.store, &trees.system, id, &start);
            }
            let key = self.misses.note(key).flatten()?;
            self.misses.note(needs::revoked_key(trees, self.at, (id, key), self.outputs(false)));
            start = [key, &[0]].concat();
        }
        (id != 0).then_some(start)
    }
}
