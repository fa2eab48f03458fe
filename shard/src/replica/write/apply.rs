//! Committed entries into the store, answers and events out of it.
//!
//! Invariants: entries are applied in order, each once; a long one in slices over several steps;
//! its answer and events leave with the last slice, in the step that published it.

use api::{Reject, Response, ResponseOp, TxnResponse};
use engine::command;
use engine::engine::{Applied, ApplyError, EventsState, Outcome as EntryOutcome};
use engine::lease::LeaseChange;
use engine::mvcc::budget::WorkBudget;
use engine::page::map::{Corruption, PageMap};
use raft::{Entry, EntryKind, Index};
use serde_json::json;

use super::pending::Waiter;
use crate::call::{Outcome, ProposalClass};
use crate::effect::{Effects, LogLevel};
use crate::limits::SEAL_PAGES_PER_STEP_MAX;
use crate::metrics::{Metrics, Scalar};
use crate::replica::{Replica, Stage};
use crate::wal::ShardWal;

/// Entries kept in memory while a member is sent the state that they go on from.
const TRANSFER_LOG_BYTES_MAX: usize = 512 << 20;
/// Applied entries are dropped from memory in strides of this many.
const LOG_COMPACT_STRIDE: u64 = 256;

impl<M: PageMap> Replica<M> {
    /// Applies what is committed, within the step's budget, unless a write of the log goes first.
    pub(crate) fn apply_committed(
        &mut self,
        wal: &ShardWal,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) {
        if self.is_store_away() {
            return;
        }
        if self.committed.is_empty() && self.engine.is_idle() {
            return self.health.observe_apply(false, self.now_us);
        }
        if self.overlap.postpones_apply(self.committed.len(), wal.is_write_due()) {
            self.needs_step = true;
            return;
        }
        self.apply_on(metrics, fx);
    }

    #[inline(never)]
    fn apply_on(&mut self, metrics: &mut Metrics, fx: &mut Effects) {
        let mut budget = WorkBudget::new(self.work_units_left);
        let mut approached = 0;
        while self.engine.is_applying() || !self.committed.is_empty() {
            if self.rewind.is_some() {
                return;
            }
            if budget.is_spent() {
                self.needs_step = true;
                break;
            }
            if self.engine.is_applying() {
                self.apply_slice(None, &mut budget, metrics, fx);
                continue;
            }
            if !self.may_apply_on(metrics) {
                break;
            }
            let next = &self.committed.front().expect("checked above").data;
            if command::is_compaction(next) && self.reads.has_open_txn() {
                // What it would let go is still being read.
                break;
            }
            if approached == 0 {
                approached =
                    self.engine.prefetch(self.committed.iter().map(|entry| &entry.data[..]));
            }
            approached -= 1;
            let entry = self.committed.pop_front().expect("checked above");
            self.apply_entry(&entry, &mut budget, metrics, fx);
        }
        self.work_units_left = budget.units_left();
        self.engine.checksum_ahead(SEAL_PAGES_PER_STEP_MAX as usize);
        if self.rewind.is_none() && !self.engine.is_applying() && self.committed.is_empty() {
            // An interval that is full ends although nothing follows.
            self.may_apply_on(metrics);
        }
    }

    fn apply_entry(
        &mut self,
        entry: &Entry,
        budget: &mut WorkBudget,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) {
        let index = entry.index.0;
        assert!(index == self.engine.applied_index() + 1, "entries are applied in order");
        match entry.kind {
            EntryKind::Command => self.apply_slice(Some(entry), budget, metrics, fx),
            EntryKind::ConfigChange if !entry.data.is_empty() => {
                self.apply_slice(Some(entry), budget, metrics, fx);
                assert!(!self.engine.is_applying(), "changes of members are short");
            }
            EntryKind::Empty | EntryKind::ConfigChange => {
                self.engine.skip(index, entry.term.0);
                self.on_applied(index);
                if entry.kind == EntryKind::Empty {
                    self.on_term_begun(entry.term);
                }
            }
        }
    }

    /// The first slice of an entry, or the next one of the entry under way.
    fn apply_slice(
        &mut self,
        entry: Option<&Entry>,
        budget: &mut WorkBudget,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) {
        if let Some(entry) = entry {
            self.background.on_entry(&entry.data, self.now_us);
            // Decided once an entry: a list that lacks the first slices would be a gap.
            self.are_events_listed = !self.watches.is_empty();
        }
        let last_applied = self.engine.applied_index();
        let wanted = self.are_events_listed.then_some(&mut self.events);
        let applied = match entry {
            Some(entry) => {
                assert!(wanted.as_ref().is_none_or(|events| events.is_empty()));
                self.engine.apply(entry.index.0, entry.term.0, &entry.data, budget, wanted)
            }
            None => self.engine.apply_more(budget, wanted),
        };
        if let Ok(Applied::Done(EntryOutcome { members_changed: true, .. })) = &applied
            && let Err(corruption) = self.verify_member_records()
        {
            return self.begin_rewind(last_applied, &corruption);
        }
        match applied {
            Ok(Applied::Done(outcome)) => {
                let is_accepted = is_done(&outcome.response);
                self.on_entry_done(outcome, metrics, fx);
                if let Some(entry) = entry
                    && entry.kind == EntryKind::ConfigChange
                    && is_accepted
                {
                    self.apply_configuration(&entry.data, fx);
                }
                self.events.clear();
                self.on_applied(self.engine.applied_index());
            }
            Ok(Applied::More) => {
                metrics.add(Scalar::SlowApply, u64::from(entry.is_some()));
            }
            Err(ApplyError::Corruption(corruption)) => {
                self.events.clear();
                self.begin_rewind(last_applied, &corruption);
            }
            // Going on would be another state than the one the log says.
            Err(ApplyError::Malformed(malformed)) => panic!(
                "entry {} is not one this version can read, newer members wrote it: {malformed}",
                last_applied + 1
            ),
            Err(ApplyError::Genesis) => {
                panic!("entry {}: the group's genesis is not one of ours", last_applied + 1)
            }
        }
    }

    /// After a change of members all their records are read, also those on pages that the entry did not need.
    pub(crate) fn verify_member_records(&self) -> Result<(), Corruption> {
        self.engine.members()?;
        self.engine.removed_ids().map(drop)
    }

    fn on_applied(&mut self, index: u64) {
        self.raft.applied(Index(index));
        if self.stage == Stage::Starting {
            self.needs_step = true;
        }
        if index.is_multiple_of(LOG_COMPACT_STRIDE) {
            self.compact_log(index);
        }
    }

    /// The outcome stays where it is: its answer is moved once, into the message that takes it along.
    fn on_entry_done(&mut self, outcome: EntryOutcome, metrics: &mut Metrics, fx: &mut Effects) {
        self.on_auth_applied(&outcome);
        count(&outcome.response, metrics);
        self.background.has_grown |= takes_space(&outcome.response);
        if outcome.members_changed && is_done(&outcome.response) {
            self.on_members_changed();
        }
        let are_listed = self.are_events_listed && outcome.events == EventsState::Complete;
        self.publish_events(are_listed, outcome.changed_ranges.as_deref());
        match outcome.lease_change {
            Some(LeaseChange::Granted(lease)) => {
                metrics.add(Scalar::LeasesGranted, 1);
                self.leases.start(lease.id, lease.ttl_s, self.now_us);
            }
            Some(LeaseChange::Revoked(id)) => {
                metrics.add(Scalar::LeasesRevoked, 1);
                self.leases.forget(id);
                self.needs_step |= self.reads.release_renewals();
            }
            None => {}
        }
        if let Response::Compact { .. } = outcome.response {
            self.on_compacted(fx);
        }
        let waiter = self.pending.complete(outcome.proposal);
        if let Some(Waiter::Call { class: ProposalClass::Members(kind), .. }) = waiter {
            self.figures.on_change_applied(kind, &outcome.response);
        }
        match waiter {
            Some(Waiter::Call { origin, class: ProposalClass::PhysicalCompaction })
                if self.engine.compact_pending().is_some() && is_compacted(&outcome.response) =>
            {
                self.hold_compaction(origin, outcome.response);
            }
            Some(Waiter::Call { origin, class: ProposalClass::Members(kind) })
                if is_done(&outcome.response) =>
            {
                let members = self.member_list();
                self.answer(origin, Outcome::MembersChanged { kind, members });
            }
            Some(Waiter::Call { origin, class: ProposalClass::ClusterUpgrade }) => {
                self.answer(origin, Outcome::Upgraded(self.cluster_version()));
            }
            Some(Waiter::Call { origin, .. }) => self.answer_write(origin, outcome),
            Some(Waiter::Expiry { lease }) => {
                match outcome.response {
                    Response::Rejected { reject: Reject::LeaseNotFound, .. } => {
                        self.leases.forget(lease);
                    }
                    // An alarm forbids it, or somebody switched authentication on before its turn.
                    Response::Rejected { .. } => self.leases.put_back(lease),
                    _ => metrics.add(Scalar::LeasesExpired, 1),
                }
            }
            Some(Waiter::Renewals { batch }) => self.on_renewals_applied(batch, metrics),
            Some(Waiter::Mirror) => self.on_followed(is_done(&outcome.response)),
            Some(Waiter::Background) => {
                self.background.on_own_applied(&outcome.response);
                if let Response::Alarm { .. } | Response::Rejected { .. } = outcome.response {
                    self.tell_refused();
                }
                self.needs_step = true;
            }
            Some(Waiter::LeaseTick) | None => {}
        }
    }

    /// Drops from memory what no follower will need: everything applied if there is none, else
    /// what the older checkpoint holds, or the newer one when too much would be kept.
    #[inline(never)]
    pub(crate) fn compact_log(&mut self, applied: u64) {
        let configuration = self.raft.configuration();
        if configuration.members_count() <= 1 && !self.checkpoint.is_log_kept() {
            // What it needs after a crash is in the WAL.
            self.checkpoint.on_log_dropped(applied);
            return self.raft.compact_log(Index(applied));
        }
        let size_bytes = self.raft.log_size_bytes();
        let tail_entries = self.config.storage.log_tail_entries;
        let kept_from = self.checkpoint.log_kept_from(applied, tail_entries, size_bytes);
        let mut up_to = kept_from.min(applied);
        if size_bytes <= TRANSFER_LOG_BYTES_MAX
            && let Some(needed) = self.raft.first_index_needed_after_snapshot()
        {
            up_to = up_to.min(needed.previous().0);
        }
        self.checkpoint.on_log_dropped(up_to);
        self.raft.compact_log(Index(up_to));
    }

    #[cold]
    #[inline(never)]
    fn on_compacted(&mut self, fx: &mut Effects) {
        // The removal begins in the next step.
        self.needs_step = true;
        if self.stage == Stage::Starting {
            return;
        }
        let fields = vec![
            ("compact-revision", json!(self.engine.compact_revision())),
            ("current-revision", json!(self.engine.revision())),
        ];
        let message = "compaction mark set".to_string();
        fx.log(LogLevel::Info, message, fields);
    }
}

fn is_done(response: &Response) -> bool {
    matches!(response, Response::Done { .. })
}

/// Whether an entry was a write of the kind that the quota refuses.
fn takes_space(response: &Response) -> bool {
    fn has_put(txn: &TxnResponse) -> bool {
        txn.responses.iter().any(|op| match op {
            ResponseOp::Put(_) => true,
            ResponseOp::Txn(nested) => has_put(nested),
            ResponseOp::Range(_) | ResponseOp::DeleteRange(_) => false,
        })
    }
    match response {
        Response::Put(_) | Response::LeaseGrant { .. } => true,
        Response::Txn(txn) => has_put(txn),
        _ => false,
    }
}

fn is_compacted(response: &Response) -> bool {
    matches!(response, Response::Compact { .. })
}

fn count(response: &Response, metrics: &mut Metrics) {
    match response {
        Response::Put(_) => metrics.add(Scalar::Puts, 1),
        Response::DeleteRange(_) => metrics.add(Scalar::Deletes, 1),
        Response::Txn(_) => metrics.add(Scalar::Txns, 1),
        _ => {}
    }
}
