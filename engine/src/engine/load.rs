//! Fills a new store before it starts to serve requests. The data comes from a backup, or from the
//! readable parts of a corrupt store.
//!
//! Invariants:
//! - Key versions are loaded in the order in which they were written, so the revision never
//!   decreases.
//! - Loading never compacts. To restore a backup's compaction revision, the caller applies ordinary
//!   compaction entries afterwards.
//! - Replicas that are loaded with the same input have identical pages.

use std::collections::BTreeMap;

use api::KeyValue;

use super::Engine;
use crate::auth::Auth;
use crate::lease::{self, Lease};
use crate::mvcc::trees::{Change, NullSink, Trees};
use crate::mvcc::version::Position;
use crate::page::map::PageError;
use crate::system::{self, GroupState};
use crate::tree::EntryFlags;
use crate::writers::Writers;

impl Engine {
    /// Writes a version from another store: a put or a deletion. A deletion becomes an event even
    /// if the key is not live, because the other store may have compacted the deleted version.
    ///
    /// Panics unless the version is newer than all those loaded before.
    pub fn load(
        &mut self,
        at: Position,
        kv: KeyValue<'_>,
        is_deletion: bool,
    ) -> Result<(), PageError> {
        assert!(self.genesis.is_some() && self.long_entry.is_none());
        assert!(self.revision <= at.main && self.compact_revision() < 0);
        let change = if is_deletion { Change::LoadedDeletion } else { Change::Loaded(kv) };
        self.revision = at.main;
        self.trees.change(at, kv.key, change, &mut NullSink).map(drop)
    }

    /// Raises the auth revision to that of a backup, and invalidates all tokens from before it.
    pub fn load_auth_revision(&mut self, revision: u64) -> Result<(), PageError> {
        let Trees { store, system, .. } = &mut self.trees;
        self.auth.restore_revision(revision).iter().try_for_each(|edit| edit.write(store, system))
    }

    /// Raises the revision to that of a source whose last revisions left no version. A lower
    /// revision is ignored.
    pub fn load_revision(&mut self, revision: i64) {
        assert!(self.long_entry.is_none());
        self.revision = self.revision.max(revision);
    }

    /// Gives an empty store the format of the one that it is rebuilt from.
    pub(crate) fn load_format(&mut self, state: &GroupState) {
        assert!(self.applied_index == 0);
        state.genesis.iter().for_each(|genesis| self.trees.configure(genesis));
        self.genesis = state.genesis;
        self.upgrade(state.cluster_version);
    }

    /// After a checkpoint's keys were loaded: adds its system `records` and takes over its state, so
    /// that the log after `applied_index` can be applied.
    pub(crate) fn load_checkpoint(
        &mut self,
        records: &BTreeMap<Vec<u8>, Vec<u8>>,
        state: &GroupState,
        applied_index: u64,
    ) -> Result<(), PageError> {
        let Trees { store, system, .. } = &mut self.trees;
        for (key, value) in records {
            system.insert(store, key, value, EntryFlags::default())?;
        }
        self.alarms = system::alarms(store, system)?;
        self.auth = Auth::load(store, system)?;
        self.adopt_run_rule();
        self.load_revision(state.revision);
        self.trees.compact_revision = state.compact_revision;
        self.trees.dropped_revision = state.dropped_revision;
        (self.applied_index, self.applied_term) = (applied_index, state.applied_term);
        self.lease_clock_ms = state.lease_clock_ms;
        self.required_raise = state.required_raise;
        self.load_catalog()?;
        self.load_import()?;
        self.load_standby()?;
        let Trees { store, system, .. } = &self.trees;
        self.writers = Writers::load(store, system)?.unwrap_or_default();
        self.salvaged_identity = Some(state.history_ids.identity).filter(|it| *it != 0);
        Ok(())
    }

    /// Grants a lease unless it exists; true if it was missing.
    pub(crate) fn load_missing_lease(&mut self, id: i64, ttl_s: i64) -> Result<bool, PageError> {
        if self.lease(id)?.is_some() {
            return Ok(false);
        }
        let Trees { store, system, .. } = &mut self.trees;
        lease::grant(store, system, Lease { id, ttl_s }, None)?;
        Ok(true)
    }
}
