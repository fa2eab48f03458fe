//! Reads the pages of a log entry before they are needed, so that a page that is corrupt or not in
//! memory is found while the entry can still wait for it.
//!
//! | Method | When | Reads |
//! |---|---|---|
//! | [`Engine::preflight`] | Before an entry is proposed | All that the entry may need, even after other entries |
//! | [`Engine::look_ahead`] | Before an entry is proposed, or while earlier ones wait | What its first changes would need now |
//! | `check_start` | Just before an entry is applied | All that it needs until it can next wait |
//!
//! Invariant: nothing is changed.

use api::{AuthChange, Command};

use super::apply::split_caller;
use super::{Engine, root};
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::compaction;
use crate::mvcc::version::Position;
use crate::mvcc::write::look_ahead::LookAhead;
use crate::mvcc::write::needs::{self, Outputs};
use crate::mvcc::write::preflight::{Preflight, PreflightContext};
use crate::page::map::PageError;
use crate::tree::Misses;
use crate::{catalog, command, lease};
use crate::{members, system};

impl Engine {
    /// Reads every page that applying `entry` may read, so that a corrupt page is found before the
    /// entry is proposed. A malformed entry reads nothing.
    pub fn preflight(&self, entry: &[u8]) -> Result<(), PageError> {
        let mut budget = WorkBudget::unlimited();
        let is_done = self.preflight_step(entry, &mut Preflight::default(), &mut budget)?;
        assert!(is_done, "an unlimited budget is never spent");
        Ok(())
    }

    /// One slice of [`Engine::preflight`]. Returns true when it is done. Pass the same `entry` in
    /// every step. After an error, the next step continues near the page that failed.
    pub fn preflight_step(
        &self,
        entry: &[u8],
        preflight: &mut Preflight,
        budget: &mut WorkBudget,
    ) -> Result<bool, PageError> {
        let Ok((_, command)) = command::decode(entry) else { return Ok(true) };
        let (caller, command) = split_caller(&command);
        self.auth_reject(caller, command)?;
        if self.is_next_compact_step(command) {
            compaction::preflight(&self.trees, self.trees.compact_mark, true, budget)?;
            return Ok(true);
        }
        if let Command::RepackStep { from } = command {
            return self.preflight_repack(from).map(|()| true);
        }
        if let Command::Import { batch } = command {
            return self.check_import(batch).map(|()| true);
        }
        if let Command::Standby { step } = command {
            return self.check_standby(step).map(|()| true);
        }
        if let Command::Extended(_)
        | Command::Fence(_)
        | Command::TrimLeases { .. }
        | Command::ResetFences = command
        {
            self.check_command(command, Outputs { previous: false, event: false })?;
        }
        let range_tombstone_keys_min = self.range_tombstone_keys_min();
        let context = PreflightContext {
            revision: self.revision,
            range_tombstone_keys_min,
            wider_keys_min: self.wider_keys_min(),
        };
        preflight.step(&self.trees, command, context, budget)
    }

    /// Reads the pages that the first changes of `entry` would need if it were applied now. Where
    /// reads do not block, this requests all missing pages that it can name, and fails with one of
    /// them. Call it again when that page is there.
    pub fn look_ahead(&self, entry: &[u8], budget: &mut WorkBudget) -> Result<(), PageError> {
        self.look_ahead_from(entry, None, budget).map(drop)
    }

    /// Like [`Engine::look_ahead`]. For a revocation with more keys, it returns the `start` from which
    /// another call covers the next ones.
    pub fn look_ahead_from(
        &self,
        entry: &[u8],
        start: Option<&[u8]>,
        budget: &mut WorkBudget,
    ) -> Result<Option<Vec<u8>>, PageError> {
        budget.spend(1);
        let Ok((_, command)) = command::decode(entry) else { return Ok(None) };
        let (caller, command) = split_caller(&command);
        if self.auth_reject(caller, command)?.is_some() {
            return Ok(None);
        }
        let mut next = None;
        let mut ahead = LookAhead::new(&self.trees, Position::first_of(self.revision + 1));
        match command {
            Command::Put(put) => ahead.put(put),
            Command::Txn(_) => ahead.txn_of(command),
            Command::Extended(_) => {
                ahead.txn_of(command);
                self.check_command(command, Outputs { previous: false, event: false })?;
            }
            Command::DeleteRange(delete)
                if !self.trees.uses_range_tombstone(delete, self.range_tombstone_keys_min())? =>
            {
                ahead.deletion(delete);
            }
            Command::LeaseRevoke { id, .. } => {
                self.lease(*id)?;
                next = ahead.revocation(*id, start.unwrap_or(&[0]));
            }
            _ if self.is_next_compact_step(command) => {
                compaction::preflight(&self.trees, self.trees.compact_mark, false, budget)?;
            }
            Command::RepackStep { from } => self.preflight_repack(from)?,
            // What an auth change edits depends on the entries before it.
            Command::Auth(_) | Command::RootReset(_) => {}
            _ => self.check_command(command, Outputs { previous: false, event: false })?,
        }
        ahead.finish(budget).map(|()| next)
    }

    /// Reads what [`Engine::apply`] needs for a short command, or to begin a long one.
    pub(super) fn check_start(&self, entry: &[u8], has_events: bool) -> Result<(), PageError> {
        let Ok((proposal, command)) = command::decode(entry) else { return Ok(()) };
        let (caller, command) = split_caller(&command);
        if self.auth_reject(caller, command)?.is_some() {
            return Ok(());
        }
        let previous = self.context(proposal).wants_response;
        self.check_command(command, Outputs { previous, event: has_events })
    }

    fn check_command(&self, command: &Command<'_>, outputs: Outputs) -> Result<(), PageError> {
        let trees = &self.trees;
        let mut misses = Misses::default();
        match command {
            Command::Put(put) => {
                let outputs = Outputs { previous: outputs.previous && put.prev_kv, ..outputs };
                misses.note(self.lease(put.lease));
                misses.note(needs::put(trees, Position::first_of(self.revision + 1), put, outputs));
            }
            Command::DeleteRange(delete) => {
                if trees.uses_range_tombstone(delete, self.range_tombstone_keys_min())? {
                    trees.preflight_range_tombstone(delete)?;
                }
            }
            Command::Extended(extended) => {
                misses.note(extended.fence.map_or(Ok(true), |fence| self.is_raised(&fence)));
            }
            Command::Fence(request) => self.check_fence(request)?,
            Command::LeaseGrant { id, .. } => needs::lease_record(trees, *id)?,
            Command::LeaseRevoke { id, .. } => self.lease(*id).map(drop)?,
            Command::LeaseRenew { ids } => {
                for id in ids.iter() {
                    misses.note(needs::lease_record(trees, *id));
                }
            }
            Command::LeaseAges { ages_ms } => {
                for (id, _) in ages_ms {
                    misses.note(needs::lease_record(trees, *id));
                }
            }
            Command::TrimLeases { ids } => {
                for id in ids.iter() {
                    misses.note(lease::unused::preflight_end(trees, *id));
                }
            }
            Command::ResetFences => self.check_reset()?,
            Command::CompactStep { .. } => {
                if self.is_next_compact_step(command) {
                    compaction::plan(trees, self.trees.compact_mark)?;
                }
            }
            Command::RepackStep { from } => {
                if self.needs_repack() {
                    self.plan_repack(from)?;
                }
            }
            Command::ImportBegin => self.check_import(&[])?,
            Command::Import { batch } => self.check_import(batch)?,
            Command::Standby { step } => self.check_standby(step)?,
            Command::Alarm { .. } | Command::SpaceAlarm { .. } => {
                system::preflight_alarms(&trees.store, &trees.system)?
            }
            Command::MembersBootstrap { .. } => {
                misses.note(members::preflight(&trees.store, &trees.system));
                misses.note(self.check_protection(None));
            }
            Command::Protection(protection) => self.check_protection(Some(protection))?,
            Command::MembersReset(_)
            | Command::MemberPublish { .. }
            | Command::MemberAdd { .. }
            | Command::MemberJoin { .. }
            | Command::MemberRemove { .. }
            | Command::MemberPromote { .. }
            | Command::MemberUpdate { .. } => members::preflight(&trees.store, &trees.system)?,
            Command::KeyspaceCreate { name, .. } => {
                misses.note(members::members(&trees.store, &trees.system));
                misses.note(self.catalog.preflight(&trees.store, &trees.system, name));
            }
            Command::KeyspaceConfigure(configuration) => {
                misses.note(members::members(&trees.store, &trees.system));
                misses.note(catalog::preflight_with_policy(
                    &trees.store,
                    &trees.system,
                    &configuration.name,
                ));
            }
            Command::RootReset(root) => {
                for edit in root::reset(&mut self.auth.clone(), root) {
                    misses.note(trees.system.preflight_in_batch(&trees.store, &edit.entry().0));
                }
            }
            Command::KeyspaceUpdate { name, .. } | Command::KeyspaceDrop { name } => {
                self.catalog.preflight(&trees.store, &trees.system, name)?
            }
            // These read no page before they can wait.
            Command::Txn(_)
            | Command::Auth(AuthChange::Authenticate { .. } | AuthChange::Logout { .. })
            | Command::Genesis { .. }
            | Command::Compact { .. }
            | Command::ClusterUpgrade(_)
            | Command::LeaseTick { .. }
            | Command::TrimWriters { .. }
            | Command::LoginKey(_)
            | Command::RequireRaise(_)
            | Command::RaiseRevision { .. }
            | Command::Checkpoint
            | Command::AsUser { .. } => {}
            Command::Auth(change) => {
                for edit in self.auth.clone().change(change).unwrap_or_default() {
                    misses.note(trees.system.preflight_in_batch(&trees.store, &edit.entry().0));
                }
            }
        }
        misses.finish()
    }

    /// Whether a command is the compaction step that is due, and has not begun.
    pub(super) fn is_next_compact_step(&self, command: &Command<'_>) -> bool {
        let Command::CompactStep { mark_main, mark_sub } = *command else { return false };
        self.compact_step().is_none()
            && self.compact_pending().is_some_and(|it| (it.main, it.sub) == (mark_main, mark_sub))
    }
}
