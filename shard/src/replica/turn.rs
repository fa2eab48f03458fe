//! Shortens a replica's steps while other keyspaces are active on its core, and counts their work.

use super::Replica;
use crate::turns::{Contention, KeyspaceId};

impl Replica {
    /// Call this before [`Replica::step`].
    #[inline]
    pub fn begin_turn(&mut self, contention: &Contention) {
        self.cx.step.begin_turn(contention.is_contended(self.cx.step.now_us()));
    }

    /// Returns the work of the step. Background jobs alone do not make the keyspace count as active, or the
    /// scrub of idle ones would shorten the steps of all others.
    #[inline]
    pub fn end_turn(&self, keyspace: KeyspaceId, contention: &mut Contention) -> u32 {
        if self.cx.step.has_had_requests() {
            contention.on_use(keyspace, self.cx.step.now_us());
        }
        self.cx.step.used_units()
    }
}
