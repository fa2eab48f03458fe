//! What each command does to the store. A long command only begins here.
//!
//! Invariant: all checks of a command run before its first change.

use api::policy::{Configuration, RecordChange};
use api::{
    AlarmAction, AlarmType, AuthChange, Command, PutRequest, Reject, Response, VersionLayout,
};

use super::Stage;
use crate::auth::LostAccess;
use crate::command::properties::{Alarms, properties};
use crate::engine::changed_ranges::changed_ranges;
use crate::engine::protection::concerns_keyspaces;
use crate::engine::{ApplyError, Coordinated, Engine, EventsState, Genesis, Outcome};
use crate::feature::{Feature, Features};
use crate::lease::{self, Lease, LeaseChange};
use crate::limits::{
    FULL_EVENT_VALUE_INLINE_BYTES_MAX, LEASE_TICK_MS_MAX, LEASE_TTL_S_MAX, VALUE_INLINE_BYTES_MAX,
};
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::compaction::{StepInProgress, sweep};
use crate::mvcc::trees::Trees;
use crate::mvcc::version::Position;
use crate::mvcc::write::metered::ResponseMeter;
use crate::mvcc::write::run::{EventFeed, OpExecutor, put_at};
use crate::mvcc::write::txn::{PathResolver, has_put};
use crate::page::map::{PAGE_SIZE_BYTES, PageError};
use crate::{members, system};

/// The work of finding and changing the record of a lease, and then its deadline.
const LEASE_CHANGE_UNITS: u32 = 3;
/// The work of changing one record of a user or a role.
const AUTH_EDIT_UNITS: u32 = 3;

impl Engine {
    /// Applies a short command completely. For a long command, runs the first checks and returns
    /// the stage to continue from. The stage is boxed because it is large and most commands have
    /// none.
    pub(super) fn start_command(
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
                let stage =
                    Stage::Ops { path: Vec::new(), executor: OpExecutor::default(), puts: None };
                return Ok(Some(Box::new(stage)));
            }
            Command::Txn(_) if self.maybe_swap(command, outcome, feed, budget)? => return Ok(None),
            Command::Extended(extended)
                if !extended.fence.map_or(Ok(true), |fence| self.is_raised(&fence))? =>
            {
                self.rejected(Reject::Fenced)
            }
            Command::Txn(_) | Command::Extended(_) => {
                return Ok(Some(Box::new(Stage::Path(PathResolver::default()))));
            }
            Command::Fence(request) => self.apply_fence(request, budget)?,
            Command::LeaseRevoke { id, .. } => {
                budget.spend(LEASE_CHANGE_UNITS);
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
            Command::RepackStep { from } if self.needs_repack() => {
                return Ok(Some(Box::new(Stage::Repack(self.plan_repack(from)?))));
            }
            Command::CompactStep { mark_main, mark_sub } => {
                self.steer_compaction(*mark_main, *mark_sub);
                self.done()
            }
            Command::RepackStep { .. } => self.done(),
            Command::LeaseGrant { id, ttl_s } => {
                budget.spend(LEASE_CHANGE_UNITS);
                self.apply_lease_grant(Lease { id: *id, ttl_s: *ttl_s }, outcome)?
            }
            Command::Alarm { action, member_id, alarm } => {
                outcome.alarms_changed = true;
                self.apply_alarm(*action, *member_id, *alarm)?
            }
            Command::SpaceAlarm { action, member_id } => {
                outcome.alarms_changed = true;
                self.apply_space_alarm(*action, *member_id)?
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
                    outcome.lost_access = followed.has_accounts.then(|| LostAccess::Anyone.into());
                    outcome.followed = Some(Box::new(followed));
                    self.done()
                }
                Err(reject) => self.rejected(reject),
            },
            Command::ClusterUpgrade(version) => {
                self.upgrade(*version);
                self.done()
            }
            Command::LeaseTick { elapsed_ms } => self.apply_lease_tick(*elapsed_ms),
            Command::LeaseRenew { ids } => {
                self.apply_lease_ages(ids.iter().map(|id| (*id, Some(0))), budget)?
            }
            Command::LeaseAges { ages_ms } => {
                self.apply_lease_ages(ages_ms.iter().copied(), budget)?
            }
            Command::TrimLeases { ids } => self.trim_leases(ids, outcome, budget)?,
            Command::ResetFences => self.reset_fences().map(|()| self.done())?,
            Command::RequireRaise(raise) => {
                self.required_raise.get_or_insert(*raise);
                self.done()
            }
            Command::RaiseRevision { revision } => {
                if self.required_raise.take().is_some() {
                    self.revision = (self.revision + 1).max(*revision);
                    self.apply_compact(self.revision);
                }
                self.done()
            }
            Command::MembersBootstrap { .. }
            | Command::MembersReset(_)
            | Command::MemberPublish { .. }
            | Command::MemberAdd { .. }
            | Command::MemberJoin { .. }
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
                budget.spend(self.catalog.change_units());
                let response = self.apply_keyspace(command)?;
                outcome.catalog_changed = matches!(response, Response::Done { .. });
                response
            }
            Command::RootReset(root) => {
                (outcome.auth_changed, outcome.catalog_changed) = (true, true);
                outcome.lost_access = Some(LostAccess::Anyone.into());
                self.reset_root(root).map(|()| self.done())?
            }
            Command::TrimWriters { size_bytes_max } => {
                self.writers.trim(*size_bytes_max as usize, self.applied_index + 1);
                self.done()
            }
            Command::LoginKey(key) => {
                self.login_key.get_or_insert(*key);
                self.done()
            }
            Command::Checkpoint => {
                self.interval.is_end_requested = true;
                self.done()
            }
            Command::Protection(protection) => {
                self.apply_protection(protection, outcome).map(|()| self.done())?
            }
            Command::Auth(change) if self.is_forbidden_by_cluster(change) => {
                self.rejected(Reject::AuthRequired)
            }
            Command::Auth(change) => {
                outcome.auth_changed = true;
                outcome.catalog_changed = concerns_keyspaces(change);
                if let AuthChange::UserChangePassword { name, .. } = change
                    && let Some(user) = self.auth.users().get(*name)
                {
                    outcome.password_change = Some(Box::new(((*name).to_owned(), user.since)));
                }
                let (lost, response) =
                    (self.auth.lost_by(change), self.apply_auth(change, budget)?);
                if !matches!(response, Response::Rejected { .. }) {
                    outcome.lost_access = lost.map(Box::new);
                }
                response
            }
            Command::AsUser { .. } => unreachable!("the caller was split from its command"),
        };
        if feed.too_many {
            outcome.events = EventsState::TooMany;
            outcome.changed_ranges = changed_ranges(command, &[]);
        }
        Ok(None)
    }

    /// Rejects a command that an active alarm forbids. CORRUPT takes precedence over NOSPACE.
    fn alarm_reject(&self, command: &Command<'_>) -> Option<Reject> {
        if self.alarms.active.is_empty() {
            return None;
        }
        let takes_space = match properties(command).alarms {
            Alarms::Neither => return None,
            Alarms::Corrupt => false,
            Alarms::Both => true,
            Alarms::BothIfPut(txn) => has_put(txn),
        };
        if self.alarms.is_up(AlarmType::Corrupt) {
            return Some(Reject::Corrupt);
        }
        (takes_space && self.alarms.is_up(AlarmType::NoSpace)).then_some(Reject::NoSpace)
    }

    #[inline(always)]
    pub(super) fn apply_put(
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
    pub(super) fn check_put(&self, put: &PutRequest<'_>) -> Result<Option<Reject>, PageError> {
        if put.lease != 0 && !put.ignore_lease && self.lease(put.lease)?.is_none() {
            return Ok(Some(Reject::LeaseNotFound));
        }
        let needs_key = put.ignore_value || put.ignore_lease;
        Ok((needs_key && self.trees.live(put.key)?.is_none()).then_some(Reject::KeyNotFound))
    }

    pub(in crate::engine) fn apply_compact(&mut self, revision: i64) -> Response {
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
        sweep::on_compaction(&mut self.trees);
        self.resume_runs();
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
        let clock_ms =
            (self.cluster_version.has(Feature::ReplicatedLeaseTime)).then_some(self.lease_clock_ms);
        let Trees { store, system, .. } = &mut self.trees;
        lease::grant(store, system, lease, clock_ms)?;
        outcome.lease_change = Some(LeaseChange::Granted(lease));
        Ok(Response::LeaseGrant { revision: self.revision, id: lease.id, ttl_s: lease.ttl_s })
    }

    fn apply_lease_tick(&mut self, elapsed_ms: u32) -> Response {
        self.lease_clock_ms += u64::from(match self.cluster_version.has(Feature::LongLeaseTicks) {
            true => elapsed_ms,
            false => elapsed_ms.min(LEASE_TICK_MS_MAX),
        });
        self.done()
    }

    #[inline(never)]
    fn apply_lease_ages(
        &mut self,
        ages_ms: impl Iterator<Item = (i64, Option<u64>)>,
        budget: &mut WorkBudget,
    ) -> Result<Response, PageError> {
        let Trees { store, system, .. } = &mut self.trees;
        for (id, age_ms) in ages_ms {
            lease::set_age(store, system, id, age_ms, self.lease_clock_ms)?;
            budget.spend(LEASE_CHANGE_UNITS);
        }
        Ok(self.done())
    }

    #[cold]
    #[inline(never)]
    fn trim_leases(
        &mut self,
        ids: &[i64],
        outcome: &mut Outcome,
        budget: &mut WorkBudget,
    ) -> Result<Response, PageError> {
        let mut ended_leases = Vec::new();
        for id in ids {
            ended_leases.extend(lease::unused::end(&mut self.trees, *id)?.then_some(id));
            budget.spend(LEASE_CHANGE_UNITS);
        }
        outcome.coordinated = Some(Box::new(Coordinated { ended_leases, claim: None }));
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
        self.adopt_alarms(touched.then_some((member_id, alarm)))
    }

    #[cold]
    #[inline(never)]
    fn apply_space_alarm(
        &mut self,
        action: AlarmAction,
        member_id: u64,
    ) -> Result<Response, PageError> {
        let own = (member_id, AlarmType::NoSpace);
        match action {
            AlarmAction::Activate if !self.alarms.active.contains(&own) => {
                let Trees { store, system, .. } = &mut self.trees;
                system::raise_transient_alarm(store, system, member_id)?;
                self.adopt_alarms(Some(own))
            }
            AlarmAction::Deactivate if self.alarms.transient.contains(&member_id) => {
                self.apply_alarm(action, member_id, AlarmType::NoSpace)
            }
            _ => Ok(Response::Alarm { revision: self.revision, touched: None }),
        }
    }

    /// Call this after a record of an alarm may have changed.
    fn adopt_alarms(&mut self, touched: Option<(u64, AlarmType)>) -> Result<Response, PageError> {
        self.alarms = system::alarms(&self.trees.store, &self.trees.system)?;
        self.trees.packing.is_sweep_thorough &= self.is_full();
        self.adopt_run_rule();
        Ok(Response::Alarm { revision: self.revision, touched })
    }

    #[cold]
    #[inline(never)]
    fn apply_auth(
        &mut self,
        change: &AuthChange<'_>,
        budget: &mut WorkBudget,
    ) -> Result<Response, PageError> {
        let edits = match self.auth.change(change) {
            Ok(edits) => edits,
            Err(reject) => return Ok(self.rejected(reject)),
        };
        let Trees { store, system, .. } = &mut self.trees;
        for edit in edits {
            edit.write(store, system)?;
            budget.spend(AUTH_EDIT_UNITS);
        }
        let AuthChange::Authenticate { name, nonce, .. } = change else { return Ok(self.done()) };
        // The entry's index makes the token unique.
        let token = format!("{nonce}.{}", self.applied_index + 1);
        Ok(Response::Authenticated { revision: self.revision, name: name.to_string(), token })
    }

    /// Applies a membership change. Its checks are repeated here, using only replicated state.
    #[cold]
    #[inline(never)]
    fn apply_member(&mut self, command: &Command<'_>) -> Result<Response, PageError> {
        let Trees { store, system, .. } = &mut self.trees;
        let mut is_new = false;
        let outcome = match command {
            Command::MembersBootstrap { initial_members } => {
                is_new = members::members(store, system)?.is_empty();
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
            Command::MemberJoin { member_id, peer_urls } => {
                members::join(store, system, *member_id, peer_urls)?
            }
            Command::MemberRemove { member_id } => members::remove(store, system, *member_id)?,
            Command::MemberPromote { member_id } => members::promote(store, system, *member_id)?,
            Command::MemberUpdate { member_id, peer_urls } => {
                members::update(store, system, *member_id, peer_urls)?
            }
            other => unreachable!("{other:?} does not change members"),
        };
        if is_new && outcome.is_ok() {
            self.protect_new_cluster()?;
        }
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
            // The name was marked open while it was only in a member's flags. This creation replaces that policy.
            Command::KeyspaceCreate { name, options }
                if self.catalog.policies.get(name).is_some_and(|it| it.is_open) =>
            {
                let record = RecordChange::Create(options, None);
                let plain = Configuration { name: name.into(), record, policy: Default::default() };
                self.catalog.configure(
                    (store, system),
                    &plain,
                    self.applied_index + 1,
                    &self.auth,
                )?
            }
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
        self.adopt_run_rule();
        Ok(self.done())
    }
}
