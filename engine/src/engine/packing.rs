//! Switches a store to packed values, reports what is left to repack, and steers sweeps.
//!
//! Invariant: a store packs values exactly if its cluster version is 8 or later.
//!
//! Source: `docs/format/cluster-version.md`.

use api::{AlarmType, ClusterVersion, Command, VersionLayout};

use super::{CompactMark, Engine};
use crate::mvcc::compaction::sweep;
use crate::mvcc::repack::RepackStep;
use crate::page::map::PageError;

impl Engine {
    /// Raises the cluster version.
    #[cold]
    pub(super) fn upgrade(&mut self, version: ClusterVersion) {
        self.cluster_version = self.cluster_version.max(version);
        let trees = &mut self.trees;
        trees.adopt_version(self.cluster_version);
        if ClusterVersion::V8 <= version && !trees.is_packing {
            trees.enable_packing();
            // A full event borrows the run of its value, which therefore cannot move.
            trees.packing.needs_repack =
                0 < trees.keys.weight && VersionLayout::BareEvents <= trees.version_layout;
        }
    }

    /// Whether NOSPACE is raised.
    pub(super) fn is_full(&self) -> bool {
        self.alarms.iter().any(|(_, alarm)| *alarm == AlarmType::NoSpace)
    }

    /// The command that begins to remove every byte of the compacted values, if the store packs any.
    pub fn purge_command(&self) -> Option<Command<'static>> {
        let command = Command::CompactStep { mark_main: CompactMark::BEGIN_PURGE, mark_sub: 0 };
        self.trees.is_packing.then_some(command)
    }

    /// The command that takes the sweep at `mark` past its next window. Applying it reads no page.
    pub fn skip_command(&self, mark: CompactMark) -> Result<Command<'static>, PageError> {
        assert!(mark.is_sweep());
        let address = sweep::after_window(&self.trees, mark.sub as u64)?;
        Ok(Command::CompactStep { mark_main: CompactMark::SKIP, mark_sub: address as i64 })
    }

    /// Applies a `CompactStep` that does not name the pending mark.
    #[cold]
    pub(super) fn steer_compaction(&mut self, mark_main: i64, mark_sub: i64) {
        match mark_main {
            CompactMark::SKIP => sweep::advance(&mut self.trees, mark_sub as u64),
            CompactMark::BEGIN_PURGE => sweep::begin_purge(&mut self.trees),
            CompactMark::DROP_EVENTS => self.drop_events(mark_sub),
            _ => {}
        }
    }

    /// Whether live keys may have values from before cluster version 8 that should be packed.
    #[inline]
    pub fn needs_repack(&self) -> bool {
        self.trees.packing.needs_repack
    }

    /// What a `RepackStep` from this key would do now.
    pub fn plan_repack(&self, from: &[u8]) -> Result<RepackStep, PageError> {
        RepackStep::plan(&self.trees, from)
    }

    /// Reads the pages that a `RepackStep` from this key needs.
    pub(super) fn preflight_repack(&self, from: &[u8]) -> Result<(), PageError> {
        if self.needs_repack() { self.plan_repack(from)?.preflight(&self.trees) } else { Ok(()) }
    }
}
