//! Switches a store to packed values and to allocation in runs, and reports what is left to repack.
//!
//! Invariant: a store packs values exactly if its cluster version is 8 or later.
//!
//! Source: `docs/format/cluster-version.md`.

use api::{AlarmType, ClusterVersion, VersionLayout};

use super::Engine;
use crate::feature::{Feature, Features};
use crate::legacy::repack::RepackStep;
use crate::page::map::PageError;
use crate::page::open_runs::RunRule;

impl Engine {
    /// Raises the cluster version.
    #[cold]
    pub(super) fn upgrade(&mut self, version: ClusterVersion) {
        self.cluster_version = self.cluster_version.max(version);
        let trees = &mut self.trees;
        trees.adopt_version(self.cluster_version);
        if version.has(Feature::PackedValues) && !trees.is_packing {
            trees.enable_packing();
            // A full event borrows the run of its value, which therefore cannot move.
            trees.packing.needs_repack =
                0 < trees.keys.weight && VersionLayout::BareEvents <= trees.version_layout;
        }
        self.adopt_run_rule();
    }

    /// Call this when the cluster version, the genesis, the alarms or the suspension of runs have changed. A store
    /// that is full, or on a short disk, reuses its lowest free pages, because they may be all the space that it has.
    pub(super) fn adopt_run_rule(&mut self) {
        let has_runs = self.cluster_version.has(Feature::PageRuns)
            && !self.is_full()
            && !self.trees.sweeps.are_runs_suspended;
        let rule = has_runs.then(|| RunRule::new(self.usual_interval_pages()));
        self.trees.store.set_run_rule(rule);
    }

    /// Whether NOSPACE is raised.
    pub(super) fn is_full(&self) -> bool {
        self.alarms.is_up(AlarmType::NoSpace)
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
