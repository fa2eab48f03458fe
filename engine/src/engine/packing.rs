//! Switches a store to packed values, and reports what is left to repack.
//!
//! Invariant: a store packs values exactly if its cluster version is 8 or later.
//!
//! Source: `docs/format/cluster-version.md`.

use api::{ClusterVersion, VersionLayout};

use super::Engine;
use crate::mvcc::repack::RepackStep;
use crate::page::map::{PageError, PageMap};

impl<M: PageMap> Engine<M> {
    /// Raises the cluster version.
    #[cold]
    pub(super) fn upgrade(&mut self, version: ClusterVersion) {
        self.cluster_version = self.cluster_version.max(version);
        let trees = &mut self.trees;
        if ClusterVersion::V8 <= version && !trees.is_packing {
            trees.enable_packing();
            // A full event borrows the run of its value, which therefore cannot move.
            trees.packing.needs_repack =
                0 < trees.keys.weight && VersionLayout::BareEvents <= trees.version_layout;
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
