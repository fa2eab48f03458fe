//! Measures the health of this member's disk and reports it to Raft, which decides whether a leader
//! should give up its leadership.
//!
//! A disk is *slow* if its median sync time is high. A leader with a slow disk can still commit,
//! because its followers form a quorum without it.
//!
//! A disk is *stuck* in any of these cases:
//! - A WAL write has been unsynced for far longer than usual.
//! - The WAL has a large backlog.
//! - An unfinished checkpoint of the store has blocked the applying of committed entries for too
//!   long.
//!
//! Invariant: a member whose disk is stuck does not campaign, is not the target of a leader
//! transfer, and accepts no proposals.

use raft::{DiskHealth, LocalHealth, RaftNode};
use serde_json::json;

use crate::config::Config;
use crate::effect::Effects;
use crate::log_fields::hex_id;
use crate::wal::ShardWal;

/// The disk is stuck if an unsynced write is older than both the election timeout and this many
/// median syncs.
const STUCK_SYNC_MEDIANS: u64 = 8;
/// It is also stuck if applying has waited this long for a checkpoint.
const STUCK_APPLY_US: u64 = 1_000_000;
/// Above this median sync time, a leader commits without waiting for its own disk.
const SLOW_SYNC_US: u64 = 5_000;
/// A tick that is this late follows a suspension of the process.
const PAUSE_US_MIN: u64 = 25_000;

#[derive(Debug, Default)]
pub(crate) struct DiskMonitor {
    /// Since when applying has waited for a checkpoint.
    apply_waits_since_us: Option<u64>,
    /// The last measurement.
    disk: DiskHealth,
    is_disk_slow: bool,
    was_paused: bool,
}

impl DiskMonitor {
    /// Whether the process was suspended before this tick, so that the age of a write says nothing
    /// about the disk. The second such tick in a row is measured anyway.
    pub fn is_first_after_pause(&mut self, due_us: u64, now_us: u64) -> bool {
        let is_paused = due_us + PAUSE_US_MIN <= now_us;
        let was_paused = std::mem::replace(&mut self.was_paused, is_paused);
        is_paused && !was_paused
    }

    /// Records whether applying waits for a checkpoint now.
    pub fn observe_apply(&mut self, is_waiting: bool, now_us: u64) {
        self.apply_waits_since_us = match self.apply_waits_since_us {
            _ if !is_waiting => None,
            None => Some(now_us),
            since => since,
        };
    }

    /// Measures the disk. Called once per tick.
    pub fn measure(&mut self, config: &Config, raft: &RaftNode, wal: &ShardWal, now_us: u64) {
        if raft.configuration().members_count() <= 1 {
            // A single member has no successor. Were its disk to stay marked as stuck from the time
            // when it had peers, it would hold proposals forever.
            self.disk = DiskHealth::default();
            return;
        }
        let age_us = wal.sync_age_us(now_us);
        let bound_us =
            config.raft.election_timeout_us.max(STUCK_SYNC_MEDIANS * wal.sync_median_us());
        let apply_waits =
            self.apply_waits_since_us.is_some_and(|since_us| since_us + STUCK_APPLY_US <= now_us);
        let is_stuck = bound_us < age_us || wal.is_half_full() || apply_waits;
        let sync_age_us = u32::try_from(age_us).unwrap_or(u32::MAX);
        self.disk = DiskHealth { sync_age_us, is_stuck };
        self.is_disk_slow = SLOW_SYNC_US < wal.sync_median_us();
    }

    /// Gives Raft the last measurement, and whether the store is fit to lead with.
    pub fn report(&self, raft: &mut RaftNode, is_state_incomplete: bool) {
        let DiskMonitor { disk, is_disk_slow, .. } = *self;
        raft.set_health(LocalHealth {
            disk,
            is_disk_slow,
            is_state_incomplete,
            ..LocalHealth::default()
        });
    }

    /// Logs a leader transfer that the last tick began because of this member's disk.
    pub fn log_transfer(&self, raft: &mut RaftNode, wal: &ShardWal, fx: &mut Effects) {
        let Some(target) = raft.take_disk_transfer_target() else { return };
        let message = match self.disk.is_stuck {
            true => "the disk is stuck; transferring leadership. Check this member's disk",
            false => "the disk is slower than a follower's; transferring leadership",
        };
        let fields = vec![
            ("transferee-member-id", hex_id(target.0)),
            ("sync-age-ms", json!(self.disk.sync_age_us / 1_000)),
            ("usual-sync-us", json!(wal.sync_median_us())),
        ];
        fx.info(message, fields);
    }
}
