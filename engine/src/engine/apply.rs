//! Applies log entries to the store, one at a time. An entry that takes long is applied in
//! *slices*: several calls that each do a bounded amount of work.
//!
//! Invariants:
//! - All checks of an entry run before its first change.
//! - An entry's revision becomes visible to reads only with its last slice.
//! - An entry produces the same B+tree pages however it is sliced, whichever pages it waits for,
//!   and whether or not this member builds the client's response.
//!
//! Source: etcd's server/etcdserver/apply and server/etcdserver/txn.

mod commands;
mod slices;
mod swap;

use api::{
    Caller, Charge, Command, EventList, EventListMark, MemoryBudget, ProposalId, Reject, Response,
    Stamp,
};

use super::{Applied, ApplyError, Engine, EventsState, Outcome};
use crate::command;
use crate::feature::{Feature, Features};
use crate::legacy::repack::RepackStep;
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::compaction::StepInProgress;
use crate::mvcc::write::check::WriteError;
use crate::mvcc::write::computed::ComputedPuts;
use crate::mvcc::write::look_ahead::LookAhead;
use crate::mvcc::write::prefetch;
use crate::mvcc::write::run::{EventFeed, OpExecutor, WriteContext};
use crate::mvcc::write::txn::PathResolver;
use crate::page::map::PageError;
use crate::tree::PREFETCH_KEYS_MAX;

/// The state of a long entry between two slices.
#[derive(Debug)]
pub(super) struct LongEntry {
    index: u64,
    term: u64,
    entry: Vec<u8>,
    stage: Box<Stage>,
    events_start: EventListMark,
    too_many_events: bool,
}

/// The progress of a long entry.
#[derive(Debug)]
enum Stage {
    /// Evaluating the guards of a transaction.
    Path(PathResolver),
    /// Validating the operations of the chosen branches, starting at `slot`.
    Check { path: Vec<bool>, slot: usize },
    /// Completing the computed puts of an extended transaction.
    Compute { path: Vec<bool>, puts: Box<ComputedPuts> },
    /// Executing the operations. Only an extended transaction has `puts`.
    Ops { path: Vec<bool>, executor: OpExecutor, puts: Option<Box<ComputedPuts>> },
    /// Deleting the keys of a lease.
    Revoke { executor: OpExecutor },
    /// Cleaning up after a compaction step.
    Compact(StepInProgress),
    /// Moving values into the values tree.
    Repack(RepackStep),
}

/// Splits a command into its caller, if it names one, and the command proper.
pub(super) fn split_caller<'c, 'a>(
    command: &'c Command<'a>,
) -> (Option<&'c Caller<'a>>, &'c Command<'a>) {
    match command {
        Command::AsUser { caller, command } => (Some(caller), &**command),
        command => (None, command),
    }
}

impl Engine {
    /// Includes key-values (`prev_kv`, and ranges in write transactions) only in the responses to
    /// proposals from this member and incarnation. By default every response has them. Pages do not
    /// depend on this setting.
    pub fn respond_only_to(&mut self, member_id: u64, incarnation: u64) {
        self.local_proposer = Some((member_id, incarnation));
    }

    /// Counts the responses of writes against `memory`; see [`Outcome::memory`]. Pages do not depend
    /// on it.
    pub fn limit_responses(&mut self, memory: MemoryBudget) {
        self.trees.memory = memory;
    }

    /// Whether a long entry is in progress.
    pub fn is_applying(&self) -> bool {
        self.long_entry.is_some()
    }

    /// The compaction step that is in progress.
    pub(super) fn compact_step(&self) -> Option<&StepInProgress> {
        let Stage::Compact(step) = &*self.long_entry.as_ref()?.stage else { return None };
        Some(step)
    }

    /// Advances past an entry that is not for the state machine, such as a configuration change.
    pub fn skip(&mut self, index: u64, term: u64) {
        self.begin(index, term);
        (self.applied_index, self.applied_term) = (index, term);
    }

    /// Prefetches into the CPU cache what the first few of the next entries will read, and returns
    /// how many entries it covered. This pays off only for several entries at once.
    pub fn prefetch<'e>(&mut self, entries: impl Iterator<Item = &'e [u8]>) -> usize {
        let mut keys: [&[u8]; PREFETCH_KEYS_MAX] = [&[]; PREFETCH_KEYS_MAX];
        let (mut looked_at, mut count) = (0, 0);
        for entry in entries.take(PREFETCH_KEYS_MAX) {
            looked_at += 1;
            if let Some(key) = command::put_key(entry).or_else(|| command::swap_key(entry)) {
                keys[count] = key;
                count += 1;
            }
        }
        // An entry that is checked first reads the same pages then, and takes no hint.
        if 1 < count && !self.needs_checks() {
            prefetch::prefetch_puts(&mut self.trees, &keys[..count]);
        }
        looked_at
    }

    /// Like [`Engine::apply`], but fails with [`ApplyError::Waiting`] instead of waiting for the
    /// disk. If [`Engine::is_applying`] afterwards, continue with [`Engine::try_apply_more`].
    /// Otherwise nothing has changed: pass the same entry again.
    #[inline]
    pub fn try_apply(
        &mut self,
        index: u64,
        term: u64,
        entry: &[u8],
        budget: &mut WorkBudget,
        events: Option<&mut EventList>,
    ) -> Result<Applied, ApplyError> {
        if !self.needs_checks() {
            return self.apply(index, term, entry, budget, events);
        }
        let has_events = events.is_some();
        self.with_checks(has_events, |engine| {
            engine.trees.check(|| engine.check_start(entry, has_events))?;
            engine.apply(index, term, entry, budget, events)
        })
    }

    /// Like [`Engine::apply_more`], but fails with [`ApplyError::Waiting`] instead of waiting for
    /// the disk. Call it again then.
    pub fn try_apply_more(
        &mut self,
        budget: &mut WorkBudget,
        events: Option<&mut EventList>,
    ) -> Result<Applied, ApplyError> {
        if !self.needs_checks() {
            return self.apply_more(budget, events);
        }
        self.with_checks(events.is_some(), |engine| engine.apply_more(budget, events))
    }

    #[inline]
    fn needs_checks(&self) -> bool {
        !self.trees.store.pager().is_complete() || self.trees.checks.is_retry()
    }

    #[inline(never)]
    fn with_checks(
        &mut self,
        has_events: bool,
        apply: impl FnOnce(&mut Engine) -> Result<Applied, ApplyError>,
    ) -> Result<Applied, ApplyError> {
        self.trees.hint_queue.clear();
        (self.trees.checks.are_on, self.trees.checks.had_events) = (true, has_events);
        let applied = apply(self);
        self.trees.checks.are_on = false;
        if !matches!(applied, Err(ApplyError::Waiting(_))) {
            self.trees.release_pins();
        }
        applied
    }

    /// Applies the entry at `index`, which must follow [`Engine::applied_index`]. An empty entry (a
    /// leader's first) only advances the index. Panics while a long entry is in progress.
    ///
    /// The entry's events are appended to `events`, if given. Pass the same list, unchanged, to
    /// [`Engine::apply_more`]; the events are complete after the last slice.
    ///
    /// After an error the engine is partly modified and must be reopened.
    pub fn apply(
        &mut self,
        index: u64,
        term: u64,
        entry: &[u8],
        budget: &mut WorkBudget,
        events: Option<&mut EventList>,
    ) -> Result<Applied, ApplyError> {
        self.begin(index, term);
        budget.spend(1);
        if entry.is_empty() {
            (self.applied_index, self.applied_term) = (index, term);
            return Ok(Applied::Done(self.outcome(ProposalId::default(), self.done())));
        }
        let (proposal, command) = command::decode(entry)?;
        let (caller, command) = split_caller(&command);
        if self.genesis.is_none() && !matches!(command, Command::Genesis { .. }) {
            return Err(ApplyError::Genesis);
        }
        if self.history_ids.term != term && self.cluster_version.has(Feature::HistoryIds) {
            self.history_ids.begin(term, proposal, self.revision);
        }
        self.interval.on_entry(entry);
        let start = events.as_deref().map_or(EventListMark::default(), EventList::mark);
        let mut feed = EventFeed::new(events, start, false);
        let mut outcome = self.outcome(proposal, self.done());
        let stamp = command::stamp(entry);
        if let Some(stamp) = &stamp
            && !self.admit(stamp, (caller, command), &mut outcome)?
        {
            return Ok(self.finish(index, term, None, outcome));
        }
        let stamp = stamp.as_ref();
        if let Some(reject) = self.auth_reject(caller, command)? {
            outcome.response = self.rejected(reject);
            return Ok(self.finish(index, term, stamp, outcome));
        }
        // Using `?` here would copy the space for a stage even for short commands.
        let mut stage = match self.start_command(command, &mut outcome, &mut feed, budget) {
            Ok(None) => return Ok(self.finish(index, term, stamp, outcome)),
            Ok(Some(stage)) => stage,
            Err(error) => return Err(error),
        };
        let applied = match self.advance(command, &mut stage, &mut outcome, &mut feed, budget) {
            Ok(true) => return Ok(self.finish(index, term, stamp, outcome)),
            Ok(false) => Ok(Applied::More),
            Err(WriteError::Corruption(corruption)) => return Err(corruption.into()),
            Err(WriteError::Waiting(error)) => {
                if let Command::Txn(_) | Command::Extended(_) = command {
                    let mut ahead = LookAhead::new(&self.trees, self.context(proposal).position(0));
                    self.trees.request_pages(|| {
                        ahead.txn_of(command);
                        ahead.finish(budget)
                    });
                }
                Err(ApplyError::Waiting(error))
            }
        };
        self.long_entry = Some(LongEntry {
            index,
            term,
            entry: entry.to_vec(),
            stage,
            events_start: start,
            too_many_events: feed.too_many,
        });
        applied
    }

    /// Continues the long entry in progress. Panics if there is none.
    pub fn apply_more(
        &mut self,
        budget: &mut WorkBudget,
        events: Option<&mut EventList>,
    ) -> Result<Applied, ApplyError> {
        let mut long_entry = self.long_entry.take().expect("a long entry is in progress");
        let (proposal, command) = command::decode(&long_entry.entry)?;
        let (_, command) = split_caller(&command);
        let mut feed = EventFeed::new(events, long_entry.events_start, long_entry.too_many_events);
        let mut outcome = self.outcome(proposal, self.done());
        let applied =
            match self.advance(command, &mut long_entry.stage, &mut outcome, &mut feed, budget) {
                Ok(true) => {
                    let stamp = command::stamp(&long_entry.entry);
                    return Ok(self.finish(
                        long_entry.index,
                        long_entry.term,
                        stamp.as_ref(),
                        outcome,
                    ));
                }
                Ok(false) => Ok(Applied::More),
                Err(WriteError::Corruption(corruption)) => return Err(corruption.into()),
                Err(WriteError::Waiting(error)) => Err(ApplyError::Waiting(error)),
            };
        long_entry.too_many_events = feed.too_many;
        self.long_entry = Some(long_entry);
        applied
    }

    fn begin(&self, index: u64, term: u64) {
        assert!(self.long_entry.is_none(), "a long entry is applied to its end first");
        assert!(index == self.applied_index + 1, "entries are applied without a gap");
        assert!(self.applied_term <= term);
    }

    fn done(&self) -> Response {
        Response::Done { revision: self.revision }
    }

    pub(super) fn rejected(&self, reject: Reject) -> Response {
        Response::Rejected { revision: self.revision, reject }
    }

    fn outcome(&self, proposal: ProposalId, response: Response) -> Outcome {
        Outcome {
            proposal,
            response,
            events: EventsState::Complete,
            changed_ranges: None,
            open: None,
            memory: Ok(Charge::default()),
            lease_change: None,
            coordinated: None,
            imported: None,
            followed: None,
            is_copy: false,
            alarms_changed: false,
            auth_changed: false,
            lost_access: None,
            password_change: None,
            members_changed: false,
            catalog_changed: false,
        }
    }

    /// `stamp` is that of a first copy.
    #[inline(always)]
    fn finish(
        &mut self,
        index: u64,
        term: u64,
        stamp: Option<&Stamp>,
        outcome: Outcome,
    ) -> Applied {
        if let Some(stamp) = stamp {
            self.record(stamp, &outcome);
        }
        (self.applied_index, self.applied_term) = (index, term);
        Applied::Done(outcome)
    }

    pub(super) fn context(&self, proposal: ProposalId) -> WriteContext {
        let proposer = (proposal.member_id, proposal.incarnation);
        WriteContext {
            revision: self.revision,
            wants_response: self.local_proposer.is_none_or(|local| local == proposer),
        }
    }

    /// Publishes the executor's changes as one revision, or as none if nothing changed.
    fn publish(&mut self, executor: &OpExecutor, context: WriteContext) -> i64 {
        let revision = executor.revision(context);
        assert!(self.revision == context.revision && revision - self.revision <= 1);
        self.revision = revision;
        revision
    }

    /// Checks a command against the permissions in force at its position in the log.
    pub(super) fn auth_reject(
        &self,
        caller: Option<&Caller<'_>>,
        command: &Command<'_>,
    ) -> Result<Option<Reject>, PageError> {
        if !self.auth.is_enabled() {
            return Ok(None);
        }
        let mut next_key = |lease, from: &[u8]| self.next_lease_key(lease, from);
        Ok(self.auth.check_command(caller, command, &mut next_key)?.err())
    }

    pub(super) fn range_tombstone_keys_min(&self) -> u32 {
        self.genesis.map_or(0, |genesis| genesis.range_tombstone_keys_min)
    }
}
