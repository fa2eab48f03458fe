//! Measures this member's disk for Raft, which decides when a leader hands over (`raft/src/leader_transfer.rs`).
//!
//! Invariant: a member whose disk is stuck does not campaign, is no target of a transfer and takes no
//! proposals. A slow sync is not a stuck disk: the followers form a quorum without the leader's disk.

use engine::page::map::PageMap;
use raft::{DiskHealth, LocalHealth};
use serde_json::json;

use super::Replica;
use crate::effect::{Effects, LogLevel};
use crate::wal::ShardWal;

/// An unsynced write older than the election timeout, and than this many median syncs, is a stuck disk.
const STUCK_SYNC_MEDIANS: u64 = 8;
/// A tick that comes so late follows a pause of the process.
const PAUSE_US_MIN: u64 = 25_000;
/// Apply that waits this long for a checkpoint is a stuck disk too.
const STUCK_APPLY_US: u64 = 1_000_000;
/// Where a write and its sync take longer at the median, commits do without this disk.
const SLOW_SYNC_US: u64 = 5_000;

/// What is remembered between ticks.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// Since when apply waits for a checkpoint.
    apply_waits_since_us: Option<u64>,
    /// As told last.
    disk: DiskHealth,
    is_disk_slow: bool,
    was_paused: bool,
}

impl Health {
    /// Whether the process, and not its disk, stood still before this tick: what waited meanwhile says nothing
    /// of the disk. Two such ticks in a row are looked at all the same.
    pub fn is_first_after_pause(&mut self, due_us: u64, now_us: u64) -> bool {
        let is_paused = due_us + PAUSE_US_MIN <= now_us;
        let was_paused = std::mem::replace(&mut self.was_paused, is_paused);
        is_paused && !was_paused
    }

    /// Whether apply waits for a checkpoint now.
    pub fn observe_apply(&mut self, is_waiting: bool, now_us: u64) {
        self.apply_waits_since_us = match self.apply_waits_since_us {
            _ if !is_waiting => None,
            None => Some(now_us),
            since => since,
        };
    }
}

impl<M: PageMap> Replica<M> {
    /// Tells Raft, once a tick.
    pub(crate) fn observe_health(&mut self, wal: &ShardWal) {
        if self.raft.configuration().members_count() <= 1 {
            // With nobody to hand over to, a slow disk is only slow. What was said of it while there
            // were others must not outlive them: proposals would be held for ever.
            self.health.disk = DiskHealth::default();
            return self.tell_health(self.is_store_away());
        }
        let age_us = wal.sync_age_us(self.now_us);
        let bound_us =
            self.config.raft.election_timeout_us.max(STUCK_SYNC_MEDIANS * wal.sync_median_us());
        let apply_waits = self
            .health
            .apply_waits_since_us
            .is_some_and(|since_us| since_us + STUCK_APPLY_US <= self.now_us);
        let is_stuck = bound_us < age_us || wal.is_half_full() || apply_waits;
        let sync_age_us = u32::try_from(age_us).unwrap_or(u32::MAX);
        self.health.disk = DiskHealth { sync_age_us, is_stuck };
        self.health.is_disk_slow = SLOW_SYNC_US < wal.sync_median_us();
        self.tell_health(self.is_store_away());
    }

    /// Logs a leader transfer that the last tick began because of this member's disk.
    pub(crate) fn log_hand_over(&mut self, wal: &ShardWal, fx: &mut Effects) {
        let Some(target) = self.raft.take_disk_transfer_target() else { return };
        let message = match self.health.disk.is_stuck {
            true => "the disk is stuck; transferring leadership. Check this member's disk",
            false => "the disk is slower than a follower's; transferring leadership",
        };
        let fields = vec![
            ("transferee-member-id", json!(format!("{:x}", target.0))),
            ("sync-age-ms", json!((self.health.disk.sync_age_us / 1_000))),
            ("usual-sync-us", json!(wal.sync_median_us())),
        ];
        fx.log(LogLevel::Info, message.to_string(), fields);
    }

    /// Tells Raft whether the tree is complete, with the disk as it was seen last.
    pub(crate) fn tell_health(&mut self, is_tree_incomplete: bool) {
        let Health { disk, is_disk_slow, .. } = self.health;
        let health = LocalHealth {
            disk,
            is_disk_slow,
            is_state_incomplete: is_tree_incomplete,
            ..LocalHealth::default()
        };
        self.raft.set_health(health);
    }
}
