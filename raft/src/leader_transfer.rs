//! The leader's state during a leadership transfer.
//!
//! The leader stops accepting proposals, brings the target's log up to date, and sends it
//! `TimeoutNow`, which makes it campaign. This needs no write on the leader, so it also works when
//! the leader's disk is stuck.
//!
//! Invariants:
//! - At most one transfer is in progress.
//! - A transfer ends after one election timeout, or as soon as the target declines.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice", section 3.10.

use crate::types::ReplicaId;

/// The transfer in progress, if any.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct LeaderTransfer {
    active: Option<ActiveTransfer>,
}

#[derive(Clone, Copy, Debug, Hash)]
struct ActiveTransfer {
    target: ReplicaId,
    /// The transfer is abandoned when this reaches 0.
    ticks_left: u32,
    /// Whether the leader started the transfer by itself because its disk was stuck.
    is_for_stuck_disk: bool,
    is_timeout_now_sent: bool,
}

impl LeaderTransfer {
    pub(crate) fn target(&self) -> Option<ReplicaId> {
        self.active.map(|transfer| transfer.target)
    }

    pub(crate) fn is_active(&self) -> bool {
        self.active.is_some()
    }

    /// Starts a transfer, replacing any that is in progress.
    pub(crate) fn start(&mut self, target: ReplicaId, timeout_ticks: u32) {
        self.active = Some(ActiveTransfer {
            target,
            ticks_left: timeout_ticks,
            is_for_stuck_disk: false,
            is_timeout_now_sent: false,
        });
    }

    /// Makes the current transfer end early if the leader's disk recovers before `TimeoutNow` is
    /// sent.
    pub(crate) fn cancel_if_disk_recovers(&mut self) {
        self.active.as_mut().expect("a transfer is in progress").is_for_stuck_disk = true;
    }

    pub(crate) fn cancel(&mut self) {
        self.active = None;
    }

    pub(crate) fn on_timeout_now_sent(&mut self) {
        self.active.as_mut().expect("a transfer is in progress").is_timeout_now_sent = true;
    }

    /// Ends a transfer that has timed out or is no longer needed.
    pub(crate) fn tick(&mut self, is_disk_stuck: bool) {
        let Some(transfer) = &mut self.active else {
            return;
        };
        transfer.ticks_left -= 1;
        let is_needless =
            transfer.is_for_stuck_disk && !transfer.is_timeout_now_sent && !is_disk_stuck;
        if transfer.ticks_left == 0 || is_needless {
            self.active = None;
        }
    }
}
