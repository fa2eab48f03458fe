//! Applies committed log entries to the store. Each result goes to the code that waits for it: the
//! entry's proposer, the watches, the leases and the cluster membership.
//!
//! Invariants:
//! - Entries are applied in order, each once.
//! - A long entry is applied piece by piece, over several passes of the event loop. Its response
//!   and its watch events are sent in the pass that applies the last piece.
//! - An entry that needs a page which is not in memory waits for it (`apply_queue.rs`), while reads go
//!   on.

use api::{Reject, Response, ResponseOp, TxnResponse};
use engine::auth::LostAccess;
use engine::command::{self, Operation};
use engine::engine::{
    Applied, ApplyError, EventsState, Followed, Imported, Outcome as EntryOutcome,
};
use engine::lease::{Lease, LeaseChange};
use engine::mvcc::budget::WorkBudget;
use engine::page::map::PageError;
use raft::{Entry, EntryKind, Index};
use serde_json::json;

use super::Replica;
use super::state::context::Stage;
use super::state::counters::count_operations;
use super::state::jobs::Job;
use super::state::members::verify_records;
use super::state::page_waits::Need;
use super::state::waits::Line;
use super::write::pending::Waiter;
use crate::call::{
    KeyspaceResponse, MemberChangeKind, Message, Origin, Outcome, ProposalClass, Unavailable,
};
use crate::effect::Effects;
use crate::metrics::{Histogram, Metrics, Scalar, Series};
use crate::wal::GroupWal;

/// Applied entries are dropped from memory this many at a time, or a few times as many after a pause.
const LOG_TRIM_STRIDE: u64 = 256;
/// The work of a page's first change in an interval, which verifies the page and its copy.
const COPY_UNITS: u32 = 2;
/// An entry waits this long for the repair of a page that it may need. It is then applied anyway,
/// which leads to a replay if it does need the page.
const REPAIR_WAIT_US: u64 = 1_000_000;

/// What became of an attempt to apply an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attempt {
    Made,
    WaitsForPage,
}

impl Replica {
    /// Applies what is committed, within the step's budget, unless a WAL write goes first.
    pub(super) fn apply_committed(
        &mut self,
        wal: &GroupWal<'_>,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) {
        let cx = &mut self.cx;
        if !cx.store.is_open() {
            return;
        }
        if cx.apply.is_empty() && cx.engine.is_idle() {
            return cx.disk.observe_apply(false, cx.step.now_us());
        }
        if self.overlap.postpones_apply(cx.apply.len(), wal.is_write_due()) {
            cx.step.run_again();
            return;
        }
        self.apply_entries(metrics, fx);
    }

    #[inline(never)]
    fn apply_entries(&mut self, metrics: &mut Metrics, fx: &mut Effects) {
        let mut budget = WorkBudget::new(self.cx.step.work_units_left());
        let mut prefetched = 0;
        let cx = &mut self.cx;
        if cx.is_apply_blocked() {
            cx.step.run_again_if(cx.apply.look_ahead(&cx.engine));
            return;
        }
        while self.cx.engine.is_applying() || !self.cx.apply.is_empty() {
            if !self.cx.store.is_open() {
                return;
            }
            if budget.is_spent() {
                self.cx.step.run_again();
                break;
            }
            if self.cx.engine.is_applying() {
                match self.apply_slice(None, &mut budget, metrics, fx) {
                    Attempt::Made => continue,
                    Attempt::WaitsForPage => break,
                }
            }
            if !self.end_full_interval(metrics) {
                break;
            }
            let cx = &mut self.cx;
            let operation = command::operation(&cx.apply.front().expect("checked above").data);
            if operation == Some(Operation::Compaction) && self.reads.has_open_txn() {
                // The transaction is still reading versions that the compaction would remove.
                break;
            }
            if prefetched == 0 {
                prefetched = cx.engine.prefetch(cx.apply.commands());
            }
            prefetched -= 1;
            let entry = cx.apply.begin_next(operation, cx.step.now_us()).expect("checked above");
            if self.apply_entry(&entry, &mut budget, metrics, fx) == Attempt::WaitsForPage {
                if !self.cx.engine.is_applying() {
                    self.cx.apply.put_back(entry);
                }
                break;
            }
        }
        let cx = &mut self.cx;
        if cx.apply.is_waiting() && cx.store.is_open() {
            cx.step.run_again_if(cx.apply.look_ahead(&cx.engine));
        }
        cx.step.on_applied(&budget);
        if cx.store.is_open() && !cx.engine.is_applying() && cx.apply.is_empty() {
            // A full interval ends even if no entry follows.
            self.end_full_interval(metrics);
        }
    }

    /// Ends the interval if it is full. Returns false while applying has to wait.
    #[inline]
    fn end_full_interval(&mut self, metrics: &mut Metrics) -> bool {
        (!self.cx.engine.must_save_writers() || self.save_writers())
            && self.checkpoints.end_full_interval(
                &mut self.cx,
                self.receiver.holds_pages(),
                metrics,
            )
    }

    /// This waits for pages as an entry does. Returns whether it has succeeded.
    #[inline(never)]
    fn save_writers(&mut self) -> bool {
        let saved = match self.cx.engine.try_save_writers() {
            Err(ApplyError::Waiting(error)) if self.wait_for(&error) => return false,
            Err(ApplyError::Waiting(_)) => self.cx.engine.save_writers(),
            Err(ApplyError::Corruption(corruption)) => Err(corruption),
            Err(error) => unreachable!("no entry is decoded: {error}"),
            Ok(()) => Ok(()),
        };
        self.cx.apply.on_progress();
        saved.inspect_err(|corruption| self.begin_replay(None, corruption)).is_ok()
    }

    fn apply_entry(
        &mut self,
        entry: &Entry,
        budget: &mut WorkBudget,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) -> Attempt {
        let index = entry.index.0;
        assert!(index == self.cx.engine.applied_index() + 1, "entries are applied in order");
        self.cuts.before_entry(&self.cx, &self.reads, &mut self.pins);
        match entry.kind {
            EntryKind::Command => self.apply_slice(Some(entry), budget, metrics, fx),
            EntryKind::ConfigChange if !entry.data.is_empty() => {
                let attempt = self.apply_slice(Some(entry), budget, metrics, fx);
                assert!(!self.cx.engine.is_applying(), "a membership change fits in one slice");
                attempt
            }
            EntryKind::Empty | EntryKind::ConfigChange => {
                self.cx.engine.skip(index, entry.term.0);
                self.on_applied(index);
                if entry.kind == EntryKind::Empty {
                    self.writes.proposals.on_term_begun(&mut self.cx, entry.term);
                    self.settle_lost_proposals();
                }
                Attempt::Made
            }
        }
    }

    /// Applies the first slice of `entry`, or the next slice of the entry in progress.
    fn apply_slice(
        &mut self,
        entry: Option<&Entry>,
        budget: &mut WorkBudget,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) -> Attempt {
        let engine = &mut self.cx.engine;
        let (last_applied, copied_pages) = (engine.applied_index(), engine.store().copied_pages());
        let mut applied = match entry {
            Some(entry) => {
                self.schedule.on_entry(&entry.data, self.cx.step.now_us());
                let events = self.watches.begin_entry(engine);
                engine.try_apply(entry.index.0, entry.term.0, &entry.data, budget, events)
            }
            None => engine.try_apply_more(budget, self.watches.entry_events()),
        };
        budget.spend(COPY_UNITS * (engine.store().copied_pages() - copied_pages) as u32);
        if let Err(ApplyError::Waiting(error)) = applied {
            if self.wait_for(&error) {
                return Attempt::WaitsForPage;
            }
            applied = self.apply_unchecked(entry, budget);
        }
        let cx = &mut self.cx;
        if cx.apply.is_waiting() {
            cx.apply.on_progress();
            cx.disk.observe_apply(false, cx.step.now_us());
        }
        if let Ok(Applied::Done(EntryOutcome { members_changed: true, .. })) = &applied
            && let Err(corruption) = verify_records(&cx.engine)
        {
            self.begin_replay(Some(last_applied + 1), &corruption);
            return Attempt::Made;
        }
        match applied {
            Ok(Applied::Done(outcome)) => {
                if let Some(entry) = entry {
                    self.event_log.on_applied(&self.cx, &entry.data, &outcome, fx);
                }
                let is_accepted = is_done(&outcome.response);
                self.on_entry_done(outcome, metrics, fx);
                if let Some(entry) = entry
                    && entry.kind == EntryKind::ConfigChange
                    && is_accepted
                {
                    self.membership.apply_configuration(&mut self.cx, &entry.data, fx);
                }
                self.watches.end_entry();
                self.on_applied(self.cx.engine.applied_index());
            }
            Ok(Applied::More) => metrics.add(Scalar::SlowApply, u64::from(entry.is_some())),
            Err(ApplyError::Corruption(corruption)) => {
                self.watches.end_entry();
                self.begin_replay(Some(last_applied + 1), &corruption);
            }
            Err(ApplyError::Waiting(_)) => unreachable!("an unchecked entry does not wait"),
            // Skipping the entry would make this store differ from the others.
            Err(ApplyError::Malformed(malformed)) => panic!(
                "log entry {} was written by a newer release; upgrade this member: {malformed}",
                last_applied + 1
            ),
            Err(ApplyError::Genesis) => {
                panic!(
                    "log entry {} has storage settings that this release lacks",
                    last_applied + 1
                )
            }
        }
        Attempt::Made
    }

    /// Lets the next entry wait for a page. Returns false if the page is corrupt and no repair comes.
    #[inline(never)]
    fn wait_for(&mut self, error: &PageError) -> bool {
        let cx = &mut self.cx;
        cx.page_waits.begin(error.page.0, cx.step.now_us());
        let since_us = cx.apply.on_miss(cx.engine.applied_index(), error, cx.step.now_us());
        // Only a long wait for one page says that the disk is stuck.
        cx.disk.observe_apply(false, cx.step.now_us());
        cx.disk.observe_apply(true, since_us);
        let is_overdue = error.is_corruption() && since_us + REPAIR_WAIT_US <= cx.step.now_us();
        !is_overdue && cx.await_page(error, Need::Read)
    }

    /// Applies a slice whose check has found a corrupt page, which the slice may not need.
    #[cold]
    #[inline(never)]
    fn apply_unchecked(
        &mut self,
        entry: Option<&Entry>,
        budget: &mut WorkBudget,
    ) -> Result<Applied, ApplyError> {
        let (engine, events) = (&mut self.cx.engine, self.watches.entry_events());
        match entry.filter(|_| !engine.is_applying()) {
            Some(entry) => engine.apply(entry.index.0, entry.term.0, &entry.data, budget, events),
            None => engine.apply_more(budget, events),
        }
    }

    fn on_applied(&mut self, index: u64) {
        let cx = &mut self.cx;
        cx.raft.applied(Index(index));
        if cx.stage() == Stage::Starting {
            cx.step.run_again();
        }
        if index.is_multiple_of(LOG_TRIM_STRIDE) {
            cx.durable.trim_log(&mut cx.raft, (index, 4 * LOG_TRIM_STRIDE), &cx.config, &cx.share);
        }
    }

    fn on_entry_done(&mut self, outcome: EntryOutcome, metrics: &mut Metrics, fx: &mut Effects) {
        if outcome.auth_changed {
            self.auth.on_rules_changed(&mut self.cx, &outcome.response);
            if let Some(lost) = &outcome.lost_access {
                self.on_access_lost(lost, outcome.password_change.as_deref());
            }
            self.cx.charge_records(
                self.leases.clock.size_bytes() + self.limiter.size_bytes() as usize,
            );
        }
        if outcome.catalog_changed {
            self.cx.members.are_keyspaces_behind = true;
            // A client may turn to another member at once, so the commit notice is not held back.
            self.cx.raft.broadcast_commit();
            self.cx.step.run_again();
        }
        if let Some(imported) = outcome.imported {
            self.on_imported(imported, fx);
        }
        if let Some(followed) = &outcome.followed {
            self.on_followed(followed, fx);
        }
        if outcome.is_copy {
            self.on_copy(&outcome.response, metrics);
        } else {
            self.record_entry(&outcome, metrics, fx);
            self.writes.quota.on_applied(takes_space(&outcome.response));
            for (id, ttl_s) in outcome.response.computed_leases() {
                self.on_granted(Lease { id, ttl_s }, metrics);
            }
        }
        if outcome.members_changed && is_done(&outcome.response) {
            self.membership.reload(&self.cx.config, &self.cx.engine, &mut self.cx.members);
        }
        let cx = &mut self.cx;
        let is_complete = outcome.events == EventsState::Complete;
        self.watches.publish(cx, is_complete, outcome.changed_ranges.as_deref());
        match outcome.lease_change {
            Some(LeaseChange::Granted(lease)) => self.on_granted(lease, metrics),
            Some(LeaseChange::Revoked(id)) => self.on_revoked(id, metrics),
            None => {}
        }
        if let Some(coordinated) = &outcome.coordinated {
            coordinated.ended_leases.iter().for_each(|id| self.on_revoked(*id, metrics));
        }
        match self.writes.proposals.complete(outcome.proposal) {
            Some((Waiter::Call { origin, class }, deadline_us)) => {
                if outcome.is_copy {
                    self.cx.step.send(origin.core, Message::Copy(origin));
                }
                if matches!(outcome.response, Response::Extended(_)) {
                    self.limiter.on_extended(origin, &outcome.response);
                }
                self.respond_to_write(origin, class, outcome);
                let cx = &mut self.cx;
                if cx.waits.is_notable(deadline_us) {
                    cx.explain(origin, deadline_us, cx.waits_in(Line::Writes, deadline_us));
                }
            }
            Some((waiter, _)) => self.on_own_applied(waiter, &outcome.response, metrics),
            None => {}
        }
    }

    /// Ends the tokens and the calls that the rules no longer allow.
    #[cold]
    #[inline(never)]
    fn on_access_lost(&mut self, lost: &LostAccess, password: Option<&(String, u64)>) {
        self.auth.review_tokens(self.cx.engine.auth(), lost);
        self.cx.grants.on_rules_changed(self.cx.engine.auth(), lost, password);
        if self.cx.rules().is_enabled() {
            self.watches.review_access(&mut self.cx, lost);
        }
    }

    fn on_granted(&mut self, lease: Lease, metrics: &mut Metrics) {
        metrics.add(Scalar::LeasesGranted, 1);
        metrics.observe(Histogram::LeaseTtl, lease.ttl_s.max(0) as u64);
        self.leases.clock.start(lease.id, lease.ttl_s, self.cx.step.now_us());
    }

    fn on_revoked(&mut self, id: i64, metrics: &mut Metrics) {
        metrics.add(Scalar::LeasesRevoked, 1);
        self.limiter.on_lease_ended(id);
        self.writes.on_lease_ended(id);
        self.leases.clock.forget(id);
        self.cx.step.run_again_if(self.reads.release_renewals());
    }

    /// A stamped write was not executed.
    #[cold]
    fn on_copy(&self, response: &Response, metrics: &mut Metrics) {
        if let Response::Rejected { reject: Reject::WriteForgotten, .. } = response {
            // The refusal takes it to the client.
            self.cx.memory.flags().set_epoch(self.cx.engine.writers_epoch());
            metrics.add(Scalar::WritesForgotten, 1);
        } else {
            metrics.add(Scalar::WritesRepeated, 1);
        }
    }

    /// A part of a backup was applied, which skips revisions and reports no events or leases.
    #[cold]
    #[inline(never)]
    fn on_imported(&mut self, imported: Imported, fx: &mut Effects) {
        self.watches.reset(&self.cx.engine);
        if imported == Imported::Part {
            return;
        }
        // Root's password may have changed, and the other members should serve without a delay.
        let revision = self.cx.engine.revision();
        self.auth.on_rules_changed(&mut self.cx, &Response::Done { revision });
        self.on_access_lost(&LostAccess::Anyone, None);
        self.restart_leases();
        if self.cx.stage() != Stage::Starting {
            let keys = self.cx.engine.keys_count();
            let fields = vec![("revision", json!(revision)), ("keys", json!(keys))];
            fx.info("the keyspace is restored from its backup, and serves clients", fields);
        }
    }

    /// A step of a standby was applied, which may publish several revisions and reports no events.
    #[cold]
    #[inline(never)]
    fn on_followed(&mut self, followed: &Followed, fx: &mut Effects) {
        self.watches.skip_ahead(&self.cx.engine);
        // The other members serve reads and watches too, so the commit notice is not held back.
        self.cx.raft.broadcast_commit();
        self.cx.step.run_again();
        for change in &followed.leases {
            match *change {
                LeaseChange::Granted(it) => {
                    self.leases.clock.start(it.id, it.ttl_s, self.cx.step.now_us())
                }
                LeaseChange::Revoked(id) => self.leases.clock.forget(id),
            }
        }
        if followed.is_promotion {
            self.restart_leases();
        }
        if followed.is_promotion && self.cx.stage() != Stage::Starting {
            let fields = vec![("revision", json!(self.cx.engine.revision()))];
            fx.info(
                "the standby is promoted and takes writes; move the clients, then stop the source",
                fields,
            );
        }
    }

    #[inline]
    fn respond_to_write(&mut self, origin: Origin, class: ProposalClass, outcome: EntryOutcome) {
        let cx = &mut self.cx;
        // The write was accepted before the loss, and may be only in the lost files.
        if cx.has_lost_files() && !matches!(outcome.response, Response::Authenticated { .. }) {
            return cx.fail(origin, Unavailable::TimedOut);
        }
        match class {
            ProposalClass::Other if outcome.catalog_changed => {
                return self.respond_once_followed(origin, Outcome::Applied(outcome.response));
            }
            ProposalClass::Write { .. } | ProposalClass::Other | ProposalClass::Cleanup => {}
            ProposalClass::PhysicalCompaction => {
                let is_accepted = matches!(outcome.response, Response::Compact { .. });
                if is_accepted && cx.engine.compact_pending().is_some() {
                    return self.compaction.hold(cx, origin, outcome.response);
                }
            }
            ProposalClass::Members(kind) => {
                cx.counters.on_change_applied(kind, &outcome.response);
                if is_done(&outcome.response) {
                    if let MemberChangeKind::Promoted { id } = kind {
                        return self.on_promoted(origin, id);
                    }
                    let members = cx.members.list().to_vec();
                    return cx.respond(origin, Outcome::MembersChanged { kind, members });
                }
            }
            ProposalClass::Keyspace if outcome.catalog_changed => {
                return self.membership.catalog_waiters.hold(cx, origin);
            }
            ProposalClass::Mark if outcome.catalog_changed => {
                return self
                    .respond_once_followed(origin, Outcome::Keyspace(KeyspaceResponse::Done));
            }
            ProposalClass::Keyspace | ProposalClass::Mark => {
                // The store ignores the entry while its cluster version is too low.
                let Response::Rejected { reject, .. } = outcome.response else {
                    return cx.fail(origin, Unavailable::ClusterVersionTooOld);
                };
                return cx.respond(origin, Outcome::Refused(reject));
            }
            ProposalClass::ClusterUpgrade => {
                let upgraded = Outcome::Upgraded(cx.engine.cluster_version());
                return self.respond_once_followed(origin, upgraded);
            }
        }
        self.reads.respond_to_write(cx, origin, outcome);
    }

    /// A proposal that the replica made for itself was applied.
    #[inline(never)]
    fn on_own_applied(&mut self, waiter: Waiter, response: &Response, metrics: &mut Metrics) {
        let cx = &mut self.cx;
        match waiter {
            Waiter::Call { .. } => unreachable!("a client's proposal gets a response"),
            Waiter::Expiry { lease } => match response {
                Response::Rejected { reject: Reject::LeaseNotFound, .. } => {
                    self.leases.clock.forget(lease);
                }
                // An alarm forbids it, or authentication was enabled by an earlier entry.
                Response::Rejected { .. } => self.leases.clock.put_back(lease),
                _ => metrics.add(Scalar::LeasesExpired, 1),
            },
            Waiter::Renewals { batch } => {
                self.leases.on_renewals_applied(cx, &mut self.reads, batch, metrics);
            }
            Waiter::Mirror => {
                self.membership.mirror.on_change_ended(&mut cx.step, is_done(response))
            }
            Waiter::Background => {
                self.writes.proposals.on_task_applied(response);
                if let Response::Alarm { .. } | Response::Rejected { .. } = response {
                    self.writes.quota.fail_refused(cx);
                }
                cx.step.run_again();
            }
            Waiter::Purge { attempt } => {
                self.defragmentation.on_proposal_ended(attempt, Some(response))
            }
            Waiter::LoginKey => self.auth.release_logins(cx),
            Waiter::Unattended => {}
        }
    }

    /// Notifies the parts whose proposals will not be applied. Call it after anything that can
    /// lose a proposal.
    #[inline]
    pub(super) fn settle_lost_proposals(&mut self) {
        while let Some(waiter) = self.writes.proposals.next_lost() {
            self.on_own_lost(waiter);
        }
    }

    #[cold]
    fn on_own_lost(&mut self, waiter: Waiter) {
        let cx = &mut self.cx;
        match waiter {
            Waiter::Call { .. } => unreachable!("a client's proposal is failed at once"),
            Waiter::Expiry { lease } => self.leases.clock.put_back(lease),
            Waiter::Renewals { batch } => self.leases.on_renewals_lost(cx, &mut self.reads, batch),
            Waiter::Mirror => self.membership.mirror.on_change_ended(&mut cx.step, false),
            Waiter::Background => self.writes.quota.fail_refused(cx),
            Waiter::Purge { attempt } => self.defragmentation.on_proposal_ended(attempt, None),
            Waiter::LoginKey => self.auth.release_logins(cx),
            Waiter::Unattended => {}
        }
    }

    /// Counts and times an applied entry.
    #[inline]
    fn record_entry(&mut self, outcome: &EntryOutcome, metrics: &mut Metrics, fx: &mut Effects) {
        let cx = &mut self.cx;
        let Some((operation, started_us)) = cx.apply.current() else { return };
        if operation == Operation::CompactStep {
            cx.step.run_again_if(cx.is_leader());
            cx.step.on_job(Job::Removal, Job::Removal.slice(&cx.step));
            return self.compaction.on_step_applied(
                cx.stage(),
                &mut cx.engine,
                cx.step.now_us(),
                metrics,
                fx,
            );
        }
        let mut is_success = true;
        match outcome.open.as_ref().map_or(&outcome.response, |open| open.partial_response()) {
            Response::Put(_) => metrics.add(Scalar::Puts, 1),
            Response::DeleteRange(_) => metrics.add(Scalar::Deletes, 1),
            Response::Txn(txn) => count_txn(txn, metrics),
            Response::Extended(extended) => count_txn(&extended.txn, metrics),
            Response::Compact { .. } => self.compaction.on_compacted(cx, metrics, fx),
            // As in etcd, naming a compacted revision is no failure.
            Response::Rejected { reject, .. } => is_success = *reject == Reject::Compacted,
            _ => {}
        }
        metrics.observe_work(Series::apply(operation, is_success), cx.step.now_us() - started_us);
    }
}

#[inline]
fn count_txn(txn: &TxnResponse, metrics: &mut Metrics) {
    metrics.add(Scalar::Txns, 1);
    count_operations(txn, metrics);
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
        response => response.txn().is_some_and(has_put),
    }
}
