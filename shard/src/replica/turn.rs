//! Shortens a replica's steps while other keyspaces are active on its core, and counts their work.

use super::Replica;
use crate::turns::{Contention, KeyspaceId};

impl Replica {
    /// Call this before [`Replica::step`].
    #[inline]
    pub fn begin_turn(&mut self, contention: &Contention) {
        self.cx.step.begin_turn(contention.is_contended(self.cx.step.now_us()));
    }

    /// Returns the work of the step. If there was any, the keyspace counts as active.
    #[inline]
    pub fn end_turn(&self, keyspace: KeyspaceId, contention: &mut Contention) -> u32 {
        let units = self.cx.step.used_units();
        if 0 < units {
            contention.on_use(keyspace, self.cx.step.now_us());
        }
        units
    }
}
