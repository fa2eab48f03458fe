//! Switches a store to packed values and to allocation in runs, reports what is left to repack, and steers
//! sweeps.
//!
//! Invariant: a store packs values exactly if its cluster version is 8 or later.
//!
//! Source: `docs/format/cluster-version.md`.

use api::{AlarmType, ClusterVersion, Command, VersionLayout};

use super::{CompactMark, Engine};
use crate::mvcc::compaction::sweep;
use crate::mvcc::repack::RepackStep;
use crate::page::map::PageError;
use crate::page::open_runs::RunRule;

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
        self.adopt_run_rule();
    }

    /// Call this when the cluster version, the genesis or the alarms have changed. A full store reuses its
    /// lowest free pages, because they may be all the space that it has.
    pub(super) fn adopt_run_rule(&mut self) {
        let has_runs = ClusterVersion::V14 <= self.cluster_version && !self.is_full();
        let rule = has_runs.then(|| RunRule::new(self.usual_interval_pages()));
        self.trees.store.set_run_rule(rule);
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

    /// The garbage that the sweep in progress, or the last one, judges. Later garbage has its own sweep.
    pub fn judged_garbage_bytes(&self) -> u64 {
        self.trees.sweeps.garbage_bytes.saturating_sub(self.trees.packing.unswept_bytes)
    }

    /// The command for a sweep that leaves at most `garbage_bytes_max` of garbage, or else as little as is
    /// worth its writes. Returns `None` if the sweep in progress, or the last one, has no higher threshold.
    pub fn tighten_command(&self, garbage_bytes_max: u64) -> Option<Command<'static>> {
        let kept_bytes = self.trees.packing.live_bytes.saturating_add(garbage_bytes_max);
        let percent = garbage_bytes_max.saturating_mul(100) / kept_bytes.max(1);
        let command =
            Command::CompactStep { mark_main: CompactMark::TIGHTEN, mark_sub: percent as i64 };
        (percent < self.trees.sweeps.percent.into()).then_some(command)
    }

    /// Whether the compaction in progress is to run at full speed, whichever member leads.
    #[inline]
    pub fn is_compaction_hurried(&self) -> bool {
        self.cluster_version < ClusterVersion::V14
            || self.trees.sweeps.is_hurried
            || self.trees.packing.purge_from.is_some()
    }

    /// The command that makes it so, unless it is so already or no compaction is in progress.
    pub fn hurry_command(&self) -> Option<Command<'static>> {
        let command = Command::CompactStep { mark_main: CompactMark::HURRY, mark_sub: 0 };
        (self.compact_pending().is_some() && !self.is_compaction_hurried()).then_some(command)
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
            CompactMark::BEGIN_PURGE => {
                sweep::begin_purge(&mut self.trees);
                sweep::hurry(&mut self.trees);
            }
            CompactMark::DROP_EVENTS => self.drop_events(mark_sub),
            CompactMark::TIGHTEN => sweep::tighten(&mut self.trees, mark_sub),
            CompactMark::HURRY => sweep::hurry(&mut self.trees),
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
