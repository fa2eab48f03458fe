//! Advances a long command through its stages, one slice at a time.
//!
//! Invariant: the command's revision is published only with its last slice.

use api::{Command, ExtendedResponse, Reject, RequestOp, Response, ResponseOp, TxnResponse};

use super::Stage;
use crate::engine::changed_ranges::changed_ranges;
use crate::engine::{Engine, EventsState, Outcome};
use crate::feature::{Feature, Features};
use crate::lease::LeaseChange;
use crate::mvcc::budget::{Step, WorkBudget};
use crate::mvcc::read::open_txn::OpenTxn;
use crate::mvcc::read::range::check_in_txn;
use crate::mvcc::write::check::WriteError;
use crate::mvcc::write::computed::ComputedPuts;
use crate::mvcc::write::run::{EventFeed, OpExecutor};
use crate::mvcc::write::txn::{assemble, flatten};
use crate::page::map::PageError;

impl Engine {
    /// Applies one slice of a long entry. Returns true when the entry is done and published.
    pub(super) fn advance(
        &mut self,
        command: &Command<'_>,
        stage: &mut Stage,
        outcome: &mut Outcome,
        feed: &mut EventFeed<'_>,
        budget: &mut WorkBudget,
    ) -> Result<bool, WriteError> {
        let context = self.context(outcome.proposal);
        if let Stage::Compact(step) = stage {
            let is_full = self.is_full();
            if !step.advance(&mut self.trees, is_full, budget)? {
                return Ok(false);
            }
        } else if let Stage::Repack(step) = stage {
            return step.advance(&mut self.trees, budget);
        } else if let Stage::Revoke { executor } = stage {
            let Command::LeaseRevoke { id, .. } = command else {
                panic!("a revoke is in progress");
            };
            if !executor.revoke(&mut self.trees, *id, context, feed, budget)? {
                return Ok(false);
            }
            let revision = self.publish(executor, context);
            outcome.lease_change = Some(LeaseChange::Revoked(*id));
            outcome.response = Response::LeaseRevoke { revision };
        } else if let Command::DeleteRange(delete) = command {
            let Stage::Ops { executor, .. } = stage else {
                panic!("a deletion runs without guards")
            };
            let op = RequestOp::DeleteRange(*delete);
            let keys_min = self.wider_keys_min();
            if !executor.step(&mut self.trees, &[&op], (context, keys_min), feed, budget)? {
                return Ok(false);
            }
            let Some(ResponseOp::DeleteRange(response)) = executor.responses.pop() else {
                panic!("a deletion has a response");
            };
            let revision = self.publish(executor, context);
            assert!(response.revision == revision);
            outcome.response = Response::DeleteRange(response);
            outcome.memory = executor.meter.finish();
        } else {
            if !self.advance_txn(command, stage, outcome, feed, budget)? {
                return Ok(false);
            }
        }
        if feed.too_many {
            outcome.events = EventsState::TooMany;
            outcome.changed_ranges = match stage {
                Stage::Ops { path, .. } => changed_ranges(command, path),
                Stage::Revoke { executor } => Some(executor.revoked.take_ranges()),
                _ => None,
            };
        }
        Ok(true)
    }

    fn advance_txn(
        &mut self,
        command: &Command<'_>,
        stage: &mut Stage,
        outcome: &mut Outcome,
        feed: &mut EventFeed<'_>,
        budget: &mut WorkBudget,
    ) -> Result<bool, WriteError> {
        let (txn, extended) = match command {
            Command::Txn(txn) => (txn, None),
            Command::Extended(extended) => (extended.placeholders(), Some(&**extended)),
            _ => panic!("a transaction is in progress"),
        };
        if let Stage::Path(resolver) = stage {
            let (trees, at) = (&self.trees, self.revision);
            if !trees.scan_or_wait(budget, |budget| resolver.step(trees, txn, at, budget))? {
                return Ok(false);
            }
            *stage = Stage::Check { path: std::mem::take(&mut resolver.path), slot: 0 };
        }
        if let Stage::Check { path, slot } = stage {
            let ops = flatten(txn, path);
            while let Some(op) = ops.get(*slot) {
                if let Some(reject) = self.trees.read_or_wait(|| self.check_op(op))? {
                    outcome.response = self.rejected(reject);
                    return Ok(true);
                }
                *slot += 1;
                budget.spend(1);
                if budget.is_spent() && *slot < ops.len() {
                    return Ok(false);
                }
            }
            let path = std::mem::take(path);
            let begin = |it| ComputedPuts::new(it, &path, self.revision, self.cluster_version);
            *stage = match extended.map(begin).map(Box::new) {
                Some(puts) => Stage::Compute { path, puts },
                None => Stage::Ops { path, executor: OpExecutor::default(), puts: None },
            };
        }
        if let (Stage::Compute { path, puts }, Some(extended)) = (&mut *stage, extended) {
            let trees = &self.trees;
            match trees.scan_or_wait(budget, |budget| puts.step(trees, (extended, path), budget))? {
                Ok(Step::Done(())) => {}
                Ok(Step::More) => return Ok(false),
                Err(reject) => {
                    outcome.response = self.rejected(reject);
                    return Ok(true);
                }
            }
            let mut executor = OpExecutor::default();
            executor.jobs = puts.jobs();
            let (path, puts) = (std::mem::take(path), Some(std::mem::take(puts)));
            *stage = Stage::Ops { path, executor, puts };
        }
        let Stage::Ops { path, executor, puts } = stage else {
            panic!("a checked transaction runs")
        };
        let (context, keys_min) = (self.context(outcome.proposal), self.wider_keys_min());
        let is_done = match (puts.as_mut(), extended) {
            (Some(puts), Some(extended)) => {
                puts.grant(&mut self.trees, self.lease_clock_ms, budget)?
                    && {
                        let txn = puts.complete(extended, path[0]);
                        executor.step(
                            &mut self.trees,
                            &flatten(&txn, path),
                            (context, keys_min),
                            feed,
                            budget,
                        )?
                    }
                    && puts.displace(&mut self.trees, budget)?
            }
            _ => executor.step(
                &mut self.trees,
                &flatten(txn, path),
                (context, keys_min),
                feed,
                budget,
            )?,
        };
        if !is_done {
            return Ok(false);
        }
        let (responses, open) = executor.take_responses();
        let revision = self.publish(executor, context);
        let mut response = assemble(txn, path, responses, revision);
        let (computed, coordinated) = puts.as_mut().map(|puts| puts.take_results()).unzip();
        outcome.coordinated = coordinated.flatten();
        let respond = |txn, computed: Option<_>| match computed {
            Some(computed) => Response::Extended(Box::new(ExtendedResponse::new(txn, computed))),
            None => Response::Txn(txn),
        };
        if !open.is_empty() {
            let succeeded = response.succeeded;
            let partial = respond(std::mem::take(&mut response), computed.clone());
            outcome.open = Some(Box::new(OpenTxn::new(partial, open)));
            response = TxnResponse { revision, succeeded, responses: Vec::new() };
        }
        outcome.response = respond(response, computed);
        outcome.memory = executor.meter.finish();
        Ok(true)
    }

    /// The keys from which a deletion in a transaction, or one with `prev_kv`, gets a range tombstone. 0 if
    /// it never does.
    pub(crate) fn wider_keys_min(&self) -> u32 {
        let is_enabled = self.cluster_version.has(Feature::WiderRangeTombstones);
        if is_enabled { self.range_tombstone_keys_min() } else { 0 }
    }

    fn check_op(&self, op: &RequestOp<'_>) -> Result<Option<Reject>, PageError> {
        match op {
            RequestOp::Put(put) => self.check_put(put),
            RequestOp::Range(range) => {
                let compacted = self.compact_revision();
                Ok(check_in_txn(range.revision, self.revision, compacted).err())
            }
            RequestOp::DeleteRange(_) | RequestOp::Txn(_) => Ok(None),
        }
    }
}
