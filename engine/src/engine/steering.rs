//! Builds and applies the log entries with which a member *steers* a compaction: they begin a purge, lower the
//! threshold of a sweep, ask for full speed, suspend allocation in runs, or skip a corrupt page.
//!
//! Invariant: such an entry is a `CompactStep` whose mark names no revision. It changes no tree itself.
//!
//! Source: `docs/format/cluster-version.md`.

use api::Command;

use super::{CompactMark, Engine};
use crate::feature::{Feature, Features};
use crate::mvcc::compaction::sweep;
use crate::page::map::PageError;

impl Engine {
    /// The command that begins to remove every byte of the compacted values, if the store packs any.
    pub fn purge_command(&self) -> Option<Command<'static>> {
        let command = Command::CompactStep { mark_main: CompactMark::BEGIN_PURGE, mark_sub: 0 };
        self.trees.is_packing.then_some(command)
    }

    /// The bytes of garbage, without those that were added since the last sweep began.
    pub fn judged_garbage_bytes(&self) -> u64 {
        self.trees.sweeps.garbage_bytes.saturating_sub(self.trees.packing.unswept_bytes)
    }

    /// The command for a sweep that leaves at most `garbage_bytes_max` of garbage, as far as an eager sweep can.
    /// Returns `None` if the sweep in progress, or the last one, has such a threshold already.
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
        self.trees.sweeps.is_hurried || self.trees.packing.purge_from.is_some()
    }

    /// The command that hurries the compaction in progress, if there is one that is not hurried yet.
    pub fn hurry_command(&self) -> Option<Command<'static>> {
        let command = Command::CompactStep { mark_main: CompactMark::HURRY, mark_sub: 0 };
        (self.compact_pending().is_some() && !self.is_compaction_hurried()).then_some(command)
    }

    /// The command after which the store skips no free page until the next compaction, if it may skip any now.
    pub fn suspend_runs_command(&self) -> Option<Command<'static>> {
        let command = Command::CompactStep { mark_main: CompactMark::SUSPEND_RUNS, mark_sub: 0 };
        (self.spares_space() && self.trees.store.allocates_in_runs()).then_some(command)
    }

    /// Ends that suspension. A member whose disk is still short asks again, so none has to take its request back.
    pub(super) fn resume_runs(&mut self) {
        if std::mem::take(&mut self.trees.sweeps.are_runs_suspended) {
            self.adopt_run_rule();
        }
    }

    fn spares_space(&self) -> bool {
        self.cluster_version.has(Feature::SparedSpace)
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
            CompactMark::TIGHTEN => {
                let may_continue = self.spares_space();
                sweep::tighten(&mut self.trees, mark_sub, may_continue);
            }
            CompactMark::SUSPEND_RUNS if self.spares_space() => {
                self.trees.sweeps.are_runs_suspended = true;
                self.adopt_run_rule();
            }
            CompactMark::HURRY => sweep::hurry(&mut self.trees),
            _ => {}
        }
    }
}
