//! Measures the health of this member's disk. Raft uses it to decide whether a leader should give up
//! its leadership, and health checks report it.
//!
//! A disk is *slow* if its median sync time is high. A leader with a slow disk can still commit,
//! because its followers form a quorum without it.
//!
//! A disk is *stuck* in any of these cases:
//! - A WAL write has been unsynced for far longer than usual.
//! - The WAL has a large backlog.
//! - A fetch of a page has been outstanding for as long.
//! - An unfinished checkpoint of the store has blocked the applying of committed entries for too
//!   long.
//! - Writes wait for a checkpoint, and the disk has finished no group's page writes for as long.
//!
//! A disk has *stalled* if a WAL write, a fetch or such a checkpoint is still overdue a second later. The
//! stall ends when none has been for a second. Unlike being stuck, this applies to a single member.
//!
//! A disk that is too slow for its checkpoints reports a high sync age. Its leader then keeps intervals long.
//! If it is the leader's, a member with a faster disk takes over.
//!
//! Invariants:
//! - A member whose disk is stuck does not campaign, is not the target of a leader transfer, and
//!   accepts no proposals.
//! - One measurement neither begins nor ends a stall, so a suspension of the process causes none.

use raft::{DiskHealth, LocalHealth, RaftNode, Role};
use serde_json::json;

use super::queue::PageQueue;
use crate::call::DiskStall;
use crate::config::Config;
use crate::cross_core::MemberWide;
use crate::effect::Effects;
use crate::log_fields::{duration, hex_id};
use crate::wal::GroupWal;

/// The disk is stuck if an unsynced write is older than both the election timeout and this many
/// median syncs.
const STUCK_SYNC_MEDIANS: u64 = 8;
/// It is also stuck if applying has waited this long for a checkpoint.
const STUCK_APPLY_US: u64 = 1_000_000;
/// No fetch is overdue sooner than this, and no WAL write leads to a stall.
const OVERDUE_US_MIN: u64 = 1_000_000;
/// While other fetches complete, the disk is only busy, and a fetch may take this many times as long.
const LONE_FETCH_FACTOR: u64 = 4;
/// A piece of a checkpoint may wait this long for those of other groups, which share the disk.
const LONE_PIECE_US: u64 = 30_000_000;
/// A stall begins and ends this long after its cause does.
const STALL_DELAY_US: u64 = 1_000_000;
/// Above this median sync time, a leader commits without waiting for its own disk.
const SLOW_SYNC_US: u64 = 5_000;
/// A tick that is this late follows a suspension of the process.
const PAUSE_US_MIN: u64 = 25_000;
/// The least sync age that a disk reports if it is too slow for its checkpoints. Raft finds that slow, but
/// still fit to replace a stuck one.
const STRAINED_SYNC_AGE_US: u64 = 100_000;
/// From this wait per request on, the disk limits the pace of checkpoints.
const LIMITING_REQUEST_US: u64 = 100;
/// The log names the disk as the limit if writes have waited for it for a second in such a period.
const WARNING_PERIOD_US: u64 = 60_000_000;

/// The work on the page file that is outstanding.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageWork {
    /// When the oldest fetch in flight began.
    pub oldest_fetch_us: Option<u64>,
    pub holds_writers: bool,
    /// The open interval has half of the usual pages, so its leader will soon decide whether it is to be long.
    pub is_interval_large: bool,
    /// Its checkpoint would take a notable part of the disk's time.
    pub strains_disk: bool,
}

#[derive(Debug)]
pub(crate) struct DiskMonitor {
    member: MemberWide,
    pub pages: PageQueue,
    has_slow_peer: bool,
    /// When the current period for a warning ends, and for how long writes have waited for pages in it.
    limited: (u64, u64),
    measured_us: u64,
    /// Since when applying has waited for a checkpoint.
    apply_waits_since_us: Option<u64>,
    /// The last measurement.
    disk: DiskHealth,
    is_disk_slow: bool,
    was_paused: bool,
    /// When a fetch last ended.
    fetch_ended_us: u64,
    /// The current stall, and when it began.
    stall: Option<(DiskStall, u64)>,
    /// Since when the measurements have contradicted `stall`.
    disputed_since_us: Option<u64>,
}

impl DiskMonitor {
    pub fn new(member: MemberWide) -> DiskMonitor {
        DiskMonitor {
            member,
            pages: PageQueue::default(),
            has_slow_peer: false,
            limited: (0, 0),
            measured_us: 0,
            apply_waits_since_us: None,
            disk: DiskHealth::default(),
            is_disk_slow: false,
            was_paused: false,
            fetch_ended_us: 0,
            stall: None,
            disputed_since_us: None,
        }
    }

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

    /// Whether the disk has lately been too slow for the usual pace of a checkpoint.
    pub fn is_limiting(&self) -> bool {
        LIMITING_REQUEST_US <= self.pages.request_us()
    }

    /// On a leader with a large interval, whether a follower's disk needs it to be long.
    pub fn has_slow_peer(&self) -> bool {
        self.has_slow_peer
    }

    pub fn on_fetch_ended(&mut self, now_us: u64) {
        self.fetch_ended_us = now_us;
    }

    /// The oldest piece or sync of this group's pages has ended.
    pub fn on_piece_ended(&mut self, now_us: u64) {
        self.pages.on_ended(now_us);
        self.member.on_pages_written(now_us);
    }

    /// Whether this group's pages wait for a disk that makes no progress.
    fn are_pages_overdue(&self, now_us: u64) -> bool {
        let silence_us = self.pages.silence_us(now_us);
        let is_disk_silent = self.member.pages_written_us() + STUCK_APPLY_US <= now_us;
        LONE_PIECE_US <= silence_us || STUCK_APPLY_US <= silence_us && is_disk_silent
    }

    /// Measures the disk, and logs the start and the end of a stall. Called once per tick.
    pub fn measure(
        &mut self,
        config: &Config,
        raft: &RaftNode,
        wal: &GroupWal<'_>,
        pages: PageWork,
        now_us: u64,
        fx: &mut Effects,
    ) {
        let age_us = wal.sync_age_us(now_us);
        let bound_us =
            config.raft.election_timeout_us.max(STUCK_SYNC_MEDIANS * wal.sync_median_us());
        let apply_waits =
            self.apply_waits_since_us.is_some_and(|since_us| since_us + STUCK_APPLY_US <= now_us);
        let overdue_us = bound_us.max(OVERDUE_US_MIN);
        let is_fetch_overdue = pages.oldest_fetch_us.is_some_and(|since_us| {
            since_us.max(self.fetch_ended_us) + overdue_us < now_us
                || since_us + LONE_FETCH_FACTOR * overdue_us < now_us
        });
        // Applying also waits for repairs, which are not this disk's fault.
        let is_awaited = pages.holds_writers || self.apply_waits_since_us.is_some();
        let is_checkpoint_overdue =
            (pages.holds_writers || apply_waits) && self.are_pages_overdue(now_us);
        self.warn_if_limiting(is_awaited && !is_checkpoint_overdue, now_us, fx);
        let overdue = [
            (DiskStall::WalWrite, overdue_us < age_us),
            (DiskStall::PageFetch, is_fetch_overdue),
            (DiskStall::Checkpoint, is_checkpoint_overdue),
        ];
        let overdue = overdue.into_iter().find_map(|(stall, is_so)| is_so.then_some(stall));
        self.follow_stall(overdue, now_us, fx);
        if raft.configuration().members_count() <= 1 {
            // A single member has no successor. Were its disk to stay marked as stuck from the time
            // when it had peers, it would hold proposals forever.
            (self.disk, self.has_slow_peer) = (DiskHealth::default(), false);
            return;
        }
        let is_leader = raft.soft_state().role == Role::Leader;
        let is_slow = |peer: &raft::PeerStatus| {
            peer.is_recently_active && STRAINED_SYNC_AGE_US <= peer.disk.sync_age_us.into()
        };
        self.has_slow_peer =
            is_leader && pages.is_interval_large && raft.status().peers.iter().any(is_slow);
        let is_strained = match is_leader {
            true => pages.holds_writers,
            false => self.pages.is_behind(now_us) || pages.is_interval_large && pages.strains_disk,
        };
        let is_stuck = bound_us < age_us
            || wal.is_half_full()
            || apply_waits
            || is_checkpoint_overdue
            || is_fetch_overdue;
        let age_us = age_us.max(if is_strained { STRAINED_SYNC_AGE_US } else { 0 });
        let sync_age_us = u32::try_from(age_us).unwrap_or(u32::MAX);
        self.disk = DiskHealth { sync_age_us, is_stuck };
        self.is_disk_slow = SLOW_SYNC_US < wal.sync_median_us();
    }

    /// `is_awaited` says that writes wait now, for a disk that still makes progress.
    fn warn_if_limiting(&mut self, is_awaited: bool, now_us: u64, fx: &mut Effects) {
        let elapsed_us = now_us - std::mem::replace(&mut self.measured_us, now_us);
        if !is_awaited || !self.pages.is_behind(now_us) {
            return;
        }
        if self.limited.0 <= now_us {
            self.limited = (now_us + WARNING_PERIOD_US, 0);
        }
        let before_us = self.limited.1;
        self.limited.1 += elapsed_us.min(PAUSE_US_MIN);
        if before_us < STUCK_APPLY_US && STUCK_APPLY_US <= self.limited.1 {
            let message = "the disk limits the rate of writes, because checkpoints do not keep up; \
                           give it more IOPS or bandwidth, or give this member more memory";
            let wait = duration(self.pages.request_us());
            fx.warn(message, vec![("wait-per-disk-request", wait)]);
        }
    }

    /// Begins or ends a stall once the measurements have called for that for long enough.
    fn follow_stall(&mut self, overdue: Option<DiskStall>, now_us: u64, fx: &mut Effects) {
        if overdue.is_some() == self.stall.is_some() {
            self.disputed_since_us = None;
            return;
        }
        if now_us < *self.disputed_since_us.get_or_insert(now_us) + STALL_DELAY_US {
            return;
        }
        self.disputed_since_us = None;
        if let Some((_, since_us)) = self.stall {
            let fields = vec![("stalled-for", duration(now_us - since_us))];
            fx.info("the disk responds again; health checks no longer report a stall", fields);
        }
        if let Some(stall) = overdue {
            let message = "the disk has stalled; /health and /readyz fail until it responds. Check \
                           the disk, its load and its I/O limits";
            fx.warn(message, vec![("overdue", json!(stall.operation()))]);
        }
        self.stall = overdue.map(|stall| (stall, now_us));
    }

    /// The operation with which the current stall began, if there is one.
    pub fn stall(&self) -> Option<DiskStall> {
        self.stall.map(|(stall, _)| stall)
    }

    /// Whether the tick at `now_us` began a stall.
    pub fn has_just_stalled(&self, now_us: u64) -> bool {
        self.stall.is_some_and(|(_, since_us)| since_us == now_us)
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
    pub fn log_transfer(&self, raft: &mut RaftNode, wal: &GroupWal<'_>, fx: &mut Effects) {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::effect::Effect;

    #[test]
    fn pages_that_wait_for_those_of_other_groups_are_overdue_only_much_later() {
        let (member, mut fx) = (MemberWide::unlimited(1), Effects::default());
        let [mut waiting, mut other] = [(); 2].map(|()| DiskMonitor::new(member.clone()));
        waiting.pages.queue(Effect::EndPiece, 0, &mut fx);
        for now_us in (0..LONE_PIECE_US).step_by(STUCK_APPLY_US as usize / 2) {
            other.pages.queue(Effect::EndPiece, now_us, &mut fx);
            other.on_piece_ended(now_us);
            assert!(!waiting.are_pages_overdue(now_us));
            assert!(waiting.are_pages_overdue(now_us + STUCK_APPLY_US), "if the disk hangs now");
        }
        assert!(waiting.are_pages_overdue(LONE_PIECE_US));
    }
}
