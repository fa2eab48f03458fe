//! Shortens a replica's steps while other keyspaces are active on its core, and counts their work.
//!
//! Invariant: a short step still makes progress on every kind of work.

use engine::page::map::PageMap;

use super::{Replica, STEP_WORK_UNITS};
use crate::limits::TURN_WORK_UNITS;
use crate::turns::{Contention, KeyspaceId};

/// The length of a replica's current step.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StepLength {
    pub is_short: bool,
    /// The work that reads and watches have done in it.
    pub served_units: u32,
}

impl StepLength {
    /// This step's part of a limit that is meant for a full step.
    #[inline]
    pub fn part_of(self, limit: u32) -> u32 {
        if self.is_short {
            limit.div_ceil(STEP_WORK_UNITS.div_ceil(TURN_WORK_UNITS))
        } else {
            limit
        }
    }
}

impl<M: PageMap> Replica<M> {
    /// Call this before [`Replica::step`].
    #[inline]
    pub fn begin_turn(&mut self, contention: &Contention) {
        self.cx.step =
            StepLength { is_short: contention.is_contended(self.cx.now_us), served_units: 0 };
    }

    /// Returns the work of the step. If there was any, the keyspace counts as active.
    #[inline]
    pub fn end_turn(&self, keyspace: KeyspaceId, contention: &mut Contention) -> u32 {
        let step = self.cx.step;
        let units = step.part_of(STEP_WORK_UNITS) - self.cx.work_units_left + step.served_units;
        if 0 < units {
            contention.on_use(keyspace, self.cx.now_us);
        }
        units
    }
}
