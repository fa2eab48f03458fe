//! Decides when a member that was removed from the cluster may exit, and when the remaining members
//! disconnect it.
//!
//! A removed member cannot exit at once, because it may be the only member that knows that the
//! removal is committed. The others may then still need its vote to elect a leader and commit the
//! removal themselves.
//!
//! Invariants:
//! - A removed member exits only after a remaining member has refused its connection because of the
//!   removal.
//! - A remaining member sends that refusal only once its own WAL durably records the removal as
//!   committed.

use crate::effect::Effects;
use crate::log_fields::hex_id;
use crate::peers::GroupPeers;
use crate::replica::state::context::{Context, Stage};
use crate::wal::GroupWal;

/// A removed member serves for this much longer, so that calls in progress get their responses.
const LINGER_US: u64 = 500_000;

#[derive(Debug, Default)]
pub(crate) struct Removal {
    /// When this member learned that it was removed.
    since_us: Option<u64>,
    /// No other member has confirmed that.
    is_unconfirmed: bool,
    /// The removed members whose connections are refused, which confirms their removal.
    refused_ids: Vec<u64>,
    /// The list that replaces `refused_ids` once the WAL record with this number is durable.
    recording: Option<(u64, Vec<u64>)>,
}

impl Removal {
    #[inline]
    pub fn is_removed(&self) -> bool {
        self.since_us.is_some()
    }

    pub fn has_stopped_serving(&self, now_us: u64) -> bool {
        self.since_us.is_some_and(|since_us| since_us + LINGER_US <= now_us)
    }

    /// Whether this removed member may exit.
    pub(super) fn is_complete(&self, now_us: u64, fx: &mut Effects) -> bool {
        let Some(since_us) = self.since_us.filter(|_| !self.is_unconfirmed) else { return false };
        let is_complete = self.has_stopped_serving(now_us);
        // Other groups may keep the process running long after that time.
        if !is_complete {
            fx.wake_at(since_us + LINGER_US);
        }
        is_complete
    }

    /// This member applied its own removal.
    pub(super) fn on_applied(&mut self, cx: &mut Context, fx: &mut Effects) {
        self.is_unconfirmed |= cx.raft.configuration().members().next().is_some();
        self.on_removed(cx, fx);
    }

    /// A peer refused this member's connection because it was removed.
    pub fn on_confirmed(&mut self, cx: &mut Context, fx: &mut Effects) {
        self.is_unconfirmed = false;
        self.on_removed(cx, fx);
    }

    pub fn on_removed(&mut self, cx: &mut Context, fx: &mut Effects) {
        if self.since_us.is_some() {
            return;
        }
        self.since_us = Some(cx.step.now_us());
        cx.members.are_keyspaces_behind = true;
        if cx.stage() != Stage::Stopping {
            let fields = vec![("member-id", hex_id(cx.config.member_id))];
            fx.warn("the member has been permanently removed from the cluster", fields);
        }
    }

    pub fn refused_ids(&self) -> &[u64] {
        &self.refused_ids
    }

    /// Disconnects the members in `removed_ids`, once a restart could not forget their removal.
    #[inline]
    pub(super) fn disconnect_removed(
        &mut self,
        removed_ids: &[u64],
        wal: &GroupWal<'_>,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        if self.refused_ids != removed_ids {
            self.disconnect_when_durable(removed_ids, wal, peers, fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn disconnect_when_durable(
        &mut self,
        removed_ids: &[u64],
        wal: &GroupWal<'_>,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        // The step that applies a removal also writes the commit index to the WAL.
        let (record, ids) =
            self.recording.take().unwrap_or_else(|| (wal.commit_record(), removed_ids.to_vec()));
        if !wal.is_record_durable(record) {
            self.recording = Some((record, ids));
            return;
        }
        self.refused_ids = ids;
        peers.disconnect_removed(&self.refused_ids, fx);
    }
}
