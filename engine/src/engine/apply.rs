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

use api::{
    AlarmAction, AlarmType, AuthChange, Caller, Charge, ClusterVersion, Command, EventList,
    EventListMark, MemoryBudget, ProposalId, PutRequest, Reject, RequestOp, Response, ResponseOp,
    TxnResponse, VersionLayout,
};

use super::changed_ranges::changed_ranges;
use super::{Applied, ApplyError, Engine, EventsState, Genesis, Outcome};
use crate::command;
use crate::command::properties::{Alarms, properties};
use crate::lease::{self, Lease, LeaseChange};
use crate::limits::{
    FULL_EVENT_VALUE_INLINE_BYTES_MAX, LEASE_TICK_MS_MAX, LEASE_TTL_S_MAX, VALUE_INLINE_BYTES_MAX,
};
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::compaction::StepInProgress;
use crate::mvcc::read::open_txn::OpenTxn;
use crate::mvcc::read::range::check_in_txn;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::Position;
use crate::mvcc::write::check::WriteError;
use crate::mvcc::write::look_ahead::LookAhead;
use crate::mvcc::write::metered::ResponseMeter;
use crate::mvcc::write::prefetch;
use crate::mvcc::write::run::{EventFeed, OpExecutor, WriteContext, put_at};
use crate::mvcc::write::txn::{PathResolver, assemble, flatten, has_put};
use crate::mvcc::{members, system};
use crate::page::map::{PAGE_SIZE_BYTES, PageError, PageMap};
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
    /// Executing the operations.
    Ops { path: Vec<bool>, executor: OpExecutor },
    /// Deleting the keys of a lease.
    Revoke { executor: OpExecutor },
    /// Cleaning up after a compaction step.
    Compact(StepInProgress),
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

impl<M: PageMap> Engine<M> {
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
            if let Some(key) = command::put_key(entry) {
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
        apply: impl FnOnce(&mut Engine<M>) -> Result<Applied, ApplyError>,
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
        if self.history_ids.term != term && ClusterVersion::V5 <= self.cluster_version {
            self.history_ids.begin(term, proposal, self.revision);
        }
        self.interval_bytes += entry.len() as u64;
        let start = events.as_deref().map_or(EventListMark::default(), EventList::mark);
        let mut feed = EventFeed::new(events, start, false);
        let mut outcome = self.outcome(proposal, self.done());
        if let Some(reject) = self.auth_reject(caller, command)? {
            outcome.response = self.rejected(reject);
            return Ok(self.finish(index, term, outcome));
        }
        // Using `?` here would copy the space for a stage even for short commands.
        let mut stage = match self.start_command(command, &mut outcome, &mut feed, budget) {
            Ok(None) => return Ok(self.finish(index, term, outcome)),
            Ok(Some(stage)) => stage,
            Err(error) => return Err(error),
        };
        let applied = match self.advance(command, &mut stage, &mut outcome, &mut feed, budget) {
            Ok(true) => return Ok(self.finish(index, term, outcome)),
            Ok(false) => Ok(Applied::More),
            Err(WriteError::Corruption(corruption)) => return Err(corruption.into()),
            Err(WriteError::Waiting(error)) => {
                if let Command::Txn(txn) = command {
                    let mut ahead = LookAhead::new(&self.trees, self.context(proposal).position(0));
                    self.trees.request_pages(|| {
                        ahead.txn(txn);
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
                Ok(true) => return Ok(self.finish(long_entry.index, long_entry.term, outcome)),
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

    fn rejected(&self, reject: Reject) -> Response {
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
            imported: None,
            followed: None,
            alarms_changed: false,
            auth_changed: false,
            members_changed: false,
            catalog_changed: false,
        }
    }

    fn finish(&mut self, index: u64, term: u64, outcome: Outcome) -> Applied {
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

    /// Applies a short command completely. For a long command, runs the first checks and returns
    /// the stage to continue from. The stage is boxed because it is large and most commands have
    /// none.
    fn start_command(
        &mut self,
        command: &Command<'_>,
        outcome: &mut Outcome,
        feed: &mut EventFeed<'_>,
        budget: &mut WorkBudget,
    ) -> Result<Option<Box<Stage>>, ApplyError> {
        // No member proposes a command before its version, and an older version could not store
        // its effects.
        if self.cluster_version < command.first_version() {
            outcome.response = self.done();
            return Ok(None);
        }
        if (self.is_importing() || self.is_standby()) && properties(command).changes_contents {
            let reject = if self.is_standby() { Reject::Standby } else { Reject::Restoring };
            outcome.response = self.rejected(reject);
            return Ok(None);
        }
        if let Some(reject) = self.alarm_reject(command) {
            outcome.response = self.rejected(reject);
            return Ok(None);
        }
        outcome.response = match command {
            Command::Put(put) => self.apply_put(put, outcome, feed, budget)?,
            Command::DeleteRange(delete)
                if self.trees.uses_range_tombstone(delete, self.range_tombstone_keys_min())? =>
            {
                let context = self.context(outcome.proposal);
                let mut executor = OpExecutor::default();
                let response = executor.delete_with_range_tombstone(
                    &mut self.trees,
                    delete,
                    context,
                    feed,
                    budget,
                )?;
                let revision = self.publish(&executor, context);
                assert!(response.revision == revision);
                Response::DeleteRange(response)
            }
            Command::DeleteRange(_) => {
                let stage = Stage::Ops { path: Vec::new(), executor: OpExecutor::default() };
                return Ok(Some(Box::new(stage)));
            }
            Command::Txn(_) => return Ok(Some(Box::new(Stage::Path(PathResolver::default())))),
            Command::LeaseRevoke { id, .. } => {
                if self.lease(*id)?.is_some() {
                    return Ok(Some(Box::new(Stage::Revoke { executor: OpExecutor::default() })));
                }
                self.rejected(Reject::LeaseNotFound)
            }
            // A deposed leader forwards its pending proposal to the next one, so a duplicate can
            // occur.
            Command::Genesis { .. } if self.genesis.is_some() => self.done(),
            Command::Genesis { .. } => self.apply_genesis(command)?,
            Command::Compact { revision } => self.apply_compact(*revision),
            Command::CompactStep { .. } if self.is_next_compact_step(command) => {
                let step = StepInProgress::begin(&mut self.trees, budget)?;
                return Ok(Some(Box::new(Stage::Compact(step))));
            }
            Command::CompactStep { .. } => self.done(),
            Command::LeaseGrant { id, ttl_s } => {
                self.apply_lease_grant(Lease { id: *id, ttl_s: *ttl_s }, outcome)?
            }
            Command::Alarm { action, member_id, alarm } => {
                outcome.alarms_changed = true;
                self.apply_alarm(*action, *member_id, *alarm)?
            }
            Command::ImportBegin => self.begin_import().map(|()| self.done())?,
            Command::Import { batch } => match self.apply_import(batch, budget)? {
                Ok(imported) => {
                    outcome.imported = imported;
                    self.done()
                }
                Err(reject) => self.rejected(reject),
            },
            Command::Standby { step } => match self.apply_standby(step, budget)? {
                Ok(followed) => {
                    outcome.catalog_changed = followed.has_accounts;
                    outcome.auth_changed = followed.has_accounts;
                    outcome.followed = Some(Box::new(followed));
                    self.done()
                }
                Err(reject) => self.rejected(reject),
            },
            Command::ClusterUpgrade(version) => {
                self.cluster_version = self.cluster_version.max(*version);
                self.done()
            }
            Command::LeaseTick { elapsed_ms } => {
                self.lease_clock_ms += u64::from(LEASE_TICK_MS_MAX.min(*elapsed_ms));
                self.done()
            }
            Command::LeaseRenew { ids } => self.apply_lease_renew(ids, budget)?,
            Command::MembersBootstrap { .. }
            | Command::MembersReset(_)
            | Command::MemberPublish { .. }
            | Command::MemberAdd { .. }
            | Command::MemberRemove { .. }
            | Command::MemberPromote { .. }
            | Command::MemberUpdate { .. } => {
                outcome.members_changed = true;
                self.apply_member(command)?
            }
            Command::KeyspaceCreate { .. }
            | Command::KeyspaceUpdate { .. }
            | Command::KeyspaceConfigure(_)
            | Command::KeyspaceDrop { .. } => {
                let response = self.apply_keyspace(command)?;
                outcome.catalog_changed = matches!(response, Response::Done { .. });
                response
            }
            Command::RootReset(root) => {
                (outcome.auth_changed, outcome.catalog_changed) = (true, true);
                self.reset_root(root).map(|()| self.done())?
            }
            Command::Checkpoint => {
                self.checkpoint_requested = true;
                self.done()
            }
            Command::Auth(change) => {
                outcome.auth_changed = true;
                outcome.catalog_changed =
                    matches!(change, AuthChange::Enable | AuthChange::Disable);
                self.apply_auth(change)?
            }
            Command::AsUser { .. } => unreachable!("the caller was split from its command"),
        };
        if feed.too_many {
            outcome.events = EventsState::TooMany;
            outcome.changed_ranges = changed_ranges(command, &[]);
        }
        Ok(None)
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

    #[cold]
    #[inline(never)]
    fn apply_auth(&mut self, change: &AuthChange<'_>) -> Result<Response, PageError> {
        let edits = match self.auth.change(change) {
            Ok(edits) => edits,
            Err(reject) => return Ok(self.rejected(reject)),
        };
        let Trees { store, system, .. } = &mut self.trees;
        for edit in edits {
            edit.write(store, system)?;
        }
        let AuthChange::Authenticate { name, nonce, .. } = change else { return Ok(self.done()) };
        // The entry's index makes the token unique.
        let token = format!("{nonce}.{}", self.applied_index + 1);
        Ok(Response::Authenticated { revision: self.revision, name: name.to_string(), token })
    }

    pub(super) fn range_tombstone_keys_min(&self) -> u32 {
        self.genesis.map_or(0, |genesis| genesis.range_tombstone_keys_min)
    }

    /// Rejects a command that an active alarm forbids. CORRUPT takes precedence over NOSPACE.
    fn alarm_reject(&self, command: &Command<'_>) -> Option<Reject> {
        let is_up = |wanted: AlarmType| self.alarms.iter().any(|(_, alarm)| *alarm == wanted);
        if self.alarms.is_empty() {
            return None;
        }
        let takes_space = match properties(command).alarms {
            Alarms::Neither => return None,
            Alarms::Corrupt => false,
            Alarms::Both => true,
            Alarms::BothIfPut(txn) => has_put(txn),
        };
        if is_up(AlarmType::Corrupt) {
            return Some(Reject::Corrupt);
        }
        (takes_space && is_up(AlarmType::NoSpace)).then_some(Reject::NoSpace)
    }

    /// Applies a membership change. Its checks are repeated here, using only replicated state.
    #[cold]
    #[inline(never)]
    fn apply_member(&mut self, command: &Command<'_>) -> Result<Response, PageError> {
        let Trees { store, system, .. } = &mut self.trees;
        let outcome = match command {
            Command::MembersBootstrap { initial_members } => {
                members::bootstrap(store, system, initial_members)?
            }
            Command::MembersReset(member) => members::reset(store, system, member)?,
            Command::MemberPublish { member_id, name, client_urls, binary_urls } => {
                let attributes = members::MemberAttributes { name, client_urls, binary_urls };
                members::publish(store, system, *member_id, &attributes)?
            }
            Command::MemberAdd { member_id, peer_urls, is_learner } => {
                members::add(store, system, *member_id, peer_urls, *is_learner)?
            }
            Command::MemberRemove { member_id } => members::remove(store, system, *member_id)?,
            Command::MemberPromote { member_id } => members::promote(store, system, *member_id)?,
            Command::MemberUpdate { member_id, peer_urls } => {
                members::update(store, system, *member_id, peer_urls)?
            }
            other => unreachable!("{other:?} does not change members"),
        };
        Ok(match outcome {
            Ok(()) => self.done(),
            Err(reject) => self.rejected(reject),
        })
    }

    #[cold]
    #[inline(never)]
    fn apply_keyspace(&mut self, command: &Command<'_>) -> Result<Response, PageError> {
        let Trees { store, system, .. } = &mut self.trees;
        let outcome = match *command {
            Command::KeyspaceCreate { name, options } => {
                let index = self.applied_index + 1;
                self.catalog.create((store, system), (name, options), index, Some(&self.auth))?
            }
            Command::KeyspaceConfigure(ref configuration) => {
                let index = self.applied_index + 1;
                self.catalog.configure((store, system), configuration, index, &self.auth)?
            }
            Command::KeyspaceUpdate { name, change } => {
                self.catalog.update((store, system), name, change)?
            }
            Command::KeyspaceDrop { name } => self.catalog.remove((store, system), name)?,
            _ => unreachable!("{command:?} does not change the catalog"),
        };
        Ok(outcome.map_or_else(|reject| self.rejected(reject), |()| self.done()))
    }

    #[cold]
    #[inline(never)]
    fn apply_genesis(&mut self, command: &Command<'_>) -> Result<Response, ApplyError> {
        let Command::Genesis {
            page_size_bytes,
            value_inline_bytes_max,
            interval_pages_max,
            interval_bytes_max,
            range_tombstone_keys_min,
            version_layout,
        } = *command
        else {
            return Err(ApplyError::Genesis);
        };
        let inline_bytes_max = match VersionLayout::BareEvents <= version_layout {
            true => VALUE_INLINE_BYTES_MAX,
            false => FULL_EVENT_VALUE_INLINE_BYTES_MAX,
        };
        let served = page_size_bytes as usize == PAGE_SIZE_BYTES
            && value_inline_bytes_max as usize <= inline_bytes_max
            && 0 < interval_pages_max
            && 0 < interval_bytes_max;
        if !served {
            return Err(ApplyError::Genesis);
        }
        let genesis = Genesis {
            page_size_bytes,
            value_inline_bytes_max,
            interval_pages_max,
            interval_bytes_max,
            range_tombstone_keys_min,
            version_layout,
        };
        self.trees.configure(&genesis);
        self.genesis = Some(genesis);
        Ok(self.done())
    }

    fn apply_put(
        &mut self,
        put: &PutRequest<'_>,
        outcome: &mut Outcome,
        feed: &mut EventFeed<'_>,
        budget: &mut WorkBudget,
    ) -> Result<Response, PageError> {
        if let Some(reject) = self.check_put(put)? {
            return Ok(self.rejected(reject));
        }
        let context = self.context(outcome.proposal);
        let (at, mut meter) = (context.position(0), ResponseMeter::default());
        let response = put_at(at, &mut self.trees, put, context, feed, &mut meter, budget)?;
        if put.prev_kv {
            outcome.memory = meter.finish();
        }
        assert!(response.revision == self.revision + 1);
        self.revision = response.revision;
        Ok(Response::Put(response))
    }

    /// Checks a put against the state before the entry.
    #[inline]
    fn check_put(&self, put: &PutRequest<'_>) -> Result<Option<Reject>, PageError> {
        if put.lease != 0 && !put.ignore_lease && self.lease(put.lease)?.is_none() {
            return Ok(Some(Reject::LeaseNotFound));
        }
        let needs_key = put.ignore_value || put.ignore_lease;
        Ok((needs_key && self.trees.live(put.key)?.is_none()).then_some(Reject::KeyNotFound))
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

    pub(super) fn apply_compact(&mut self, revision: i64) -> Response {
        if revision <= self.compact_revision() {
            return self.rejected(Reject::Compacted);
        }
        if self.revision < revision {
            return self.rejected(Reject::FutureRevision);
        }
        // Events at the previous compact revision are now due for removal, so the mark moves back
        // to them.
        self.trees.compact_mark =
            self.trees.compact_mark.min(Position::first_of(self.compact_revision().max(0)));
        self.trees.compact_revision = revision;
        Response::Compact { revision: self.revision }
    }

    #[inline(never)]
    fn apply_lease_grant(
        &mut self,
        lease: Lease,
        outcome: &mut Outcome,
    ) -> Result<Response, PageError> {
        if LEASE_TTL_S_MAX < lease.ttl_s {
            return Ok(self.rejected(Reject::LeaseTtlTooLarge));
        }
        if lease.id == 0 {
            return Ok(self.rejected(Reject::LeaseNotFound));
        }
        if self.lease(lease.id)?.is_some() {
            return Ok(self.rejected(Reject::LeaseExists));
        }
        let clock_ms = (ClusterVersion::V2 <= self.cluster_version).then_some(self.lease_clock_ms);
        let Trees { store, system, .. } = &mut self.trees;
        lease::grant(store, system, lease, clock_ms)?;
        outcome.lease_change = Some(LeaseChange::Granted(lease));
        Ok(Response::LeaseGrant { revision: self.revision, id: lease.id, ttl_s: lease.ttl_s })
    }

    #[inline(never)]
    fn apply_lease_renew(
        &mut self,
        ids: &[i64],
        budget: &mut WorkBudget,
    ) -> Result<Response, PageError> {
        let Trees { store, system, .. } = &mut self.trees;
        for id in ids {
            lease::renew(store, system, *id, self.lease_clock_ms)?;
            budget.spend(1);
        }
        Ok(self.done())
    }

    #[cold]
    #[inline(never)]
    fn apply_alarm(
        &mut self,
        action: AlarmAction,
        member_id: u64,
        alarm: AlarmType,
    ) -> Result<Response, PageError> {
        let Trees { store, system, .. } = &mut self.trees;
        let touched = match action {
            AlarmAction::Activate => {
                system::raise_alarm(store, system, member_id, alarm)?;
                true
            }
            AlarmAction::Deactivate => system::clear_alarm(store, system, member_id, alarm)?,
        };
        self.alarms = system::alarms(store, system)?;
        let touched = touched.then_some((member_id, alarm));
        Ok(Response::Alarm { revision: self.revision, touched })
    }

    /// Applies one slice of a long entry. Returns true when the entry is done and published.
    fn advance(
        &mut self,
        command: &Command<'_>,
        stage: &mut Stage,
        outcome: &mut Outcome,
        feed: &mut EventFeed<'_>,
        budget: &mut WorkBudget,
    ) -> Result<bool, WriteError> {
        let context = self.context(outcome.proposal);
        if let Stage::Compact(step) = stage {
            let mark = step.finish(&mut self.trees)?;
            assert!(self.trees.compact_mark <= mark);
            self.trees.compact_mark = mark;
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
            if !executor.step(&mut self.trees, &[&op], context, feed, budget)? {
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
                // The keys of a lease are not confined to a range.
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
        let Command::Txn(txn) = command else { panic!("a transaction is in progress") };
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
            *stage = Stage::Ops { path: std::mem::take(path), executor: OpExecutor::default() };
        }
        let Stage::Ops { path, executor } = stage else { panic!("a checked transaction runs") };
        let context = self.context(outcome.proposal);
        if !executor.step(&mut self.trees, &flatten(txn, path), context, feed, budget)? {
            return Ok(false);
        }
        let (responses, open) =
            (std::mem::take(&mut executor.responses), std::mem::take(&mut executor.open));
        let revision = self.publish(executor, context);
        let mut response = assemble(txn, path, responses, revision);
        if !open.is_empty() {
            let succeeded = response.succeeded;
            let partial = std::mem::take(&mut response);
            outcome.open = Some(Box::new(OpenTxn::new(partial, open)));
            response = TxnResponse { revision, succeeded, responses: Vec::new() };
        }
        outcome.response = Response::Txn(response);
        outcome.memory = executor.meter.finish();
        Ok(true)
    }
}
