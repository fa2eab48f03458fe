//! Measures this member's disk at each tick, and reports the result to Raft, to the health checks and to the
//! log. `condition.rs` judges the measurements.
//!
//! The disk has *stalled* if an operation is still overdue after a further second. The stall ends when none has
//! been overdue for a second. Health checks fail during a stall, also on a single member.
//!
//! Invariant: one measurement neither begins nor ends a stall, so a suspension of the process causes none.

use raft::{DiskHealth, LocalHealth, RaftNode, Role};
use serde_json::json;

use super::condition::{Condition, Measurements};
use super::long_interval::Load;
use super::notices::Notices;
use super::queue::PageQueue;
use crate::call::DiskStall;
use crate::config::Config;
use crate::cross_core::{DiskShare, MemberWide};
use crate::effect::Effects;
use crate::log_fields::{duration, hex_id};
use crate::wal::GroupWal;

/// A stall begins and ends this long after its cause does.
const STALL_DELAY_US: u64 = 1_000_000;
/// Above this median sync time, a leader commits without waiting for its own disk.
const SLOW_SYNC_US: u64 = 5_000;
/// A tick that is this late follows a suspension of the process.
const PAUSE_US_MIN: u64 = 25_000;
/// The log names the disk as the limit once writes have waited for it for a second within one minute.
const WARNING_WAIT_US: u64 = 1_000_000;
const WARNING_PERIOD_US: u64 = 60_000_000;

/// What the replica knows about its work on the page file at a tick.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageWork {
    /// When the oldest fetch in flight began.
    pub oldest_fetch_us: Option<u64>,
    /// The leader holds writes until its checkpoint advances.
    pub holds_writers: bool,
    pub load: Load,
}

#[derive(Debug)]
pub(crate) struct DiskMonitor {
    member: MemberWide,
    pub pages: PageQueue,
    pub share: DiskShare,
    pub notices: Notices,
    has_slow_follower: bool,
    /// When the current period for a warning ends.
    period_end_us: u64,
    /// For how long writes have waited for pages in that period.
    period_wait_us: u64,
    measured_us: u64,
    /// Since when applying has waited for a checkpoint.
    apply_waits_since_us: Option<u64>,
    /// What the last measurement reports to Raft.
    health: LocalHealth,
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
            share: member.disk_share(),
            member,
            pages: PageQueue::default(),
            notices: Notices::default(),
            has_slow_follower: false,
            period_end_us: 0,
            period_wait_us: 0,
            measured_us: 0,
            apply_waits_since_us: None,
            health: LocalHealth::default(),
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

    /// On a leader with a large interval, whether a follower's disk needs that interval to be long.
    pub fn has_slow_follower(&self) -> bool {
        self.has_slow_follower
    }

    pub fn on_fetch_ended(&mut self, now_us: u64) {
        self.fetch_ended_us = now_us;
    }

    /// The oldest piece or sync of this group's pages has ended.
    pub fn on_piece_ended(&mut self, now_us: u64) {
        self.pages.on_ended(now_us);
        self.member.on_pages_written(now_us);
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
        let age_us = |since_us: Option<u64>| since_us.map_or(0, |since_us| now_us - since_us);
        let measured = Measurements {
            election_timeout_us: config.raft.election_timeout_us,
            page_writes: self.pages.condition(now_us),
            wal_write_us: wal.sync_age_us(now_us),
            wal_sync_median_us: wal.sync_median_us(),
            is_wal_half_full: wal.is_half_full(),
            fetch_us: age_us(pages.oldest_fetch_us),
            since_fetch_ended_us: now_us - self.fetch_ended_us,
            pages_silence_us: self.pages.silence_us(now_us),
            // Another core may have read its clock later.
            since_any_piece_us: now_us.saturating_sub(self.member.pages_written_us()),
            apply_wait_us: age_us(self.apply_waits_since_us),
            holds_writers: pages.holds_writers,
        };
        self.warn_if_limiting(&measured, now_us, fx);
        self.follow_stall(measured.overdue(), now_us, fx);
        if raft.configuration().members_count() <= 1 {
            // A single member has no successor. Were its disk to stay marked as stuck from the time
            // when it had peers, it would hold proposals forever.
            (self.health.disk, self.has_slow_follower) = (DiskHealth::default(), false);
            return;
        }
        let (is_leader, load) = (raft.soft_state().role == Role::Leader, pages.load);
        let is_slow = |peer: &raft::PeerStatus| peer.is_recently_active && peer.disk.is_slow();
        self.has_slow_follower =
            is_leader && load.is_large() && raft.status().peers.iter().any(is_slow);
        // A slow leader hands over to a faster member. For a slow follower, the leader keeps intervals long.
        let is_slow_for_checkpoints = match is_leader {
            true => pages.holds_writers,
            false => {
                measured.page_writes == Condition::Behind
                    || load.is_large() && load.is_dear_to_write()
            }
        };
        self.health.disk = DiskHealth {
            sync_age_us: u32::try_from(measured.wal_write_us).unwrap_or(u32::MAX),
            is_stuck: measured.condition() == Condition::Stuck,
            is_slow_for_checkpoints,
        };
        self.health.is_disk_slow = SLOW_SYNC_US < measured.wal_sync_median_us;
    }

    /// Adds up the time in which writes wait for a disk that is behind but still advances, and warns of it.
    fn warn_if_limiting(&mut self, measured: &Measurements, now_us: u64, fx: &mut Effects) {
        let elapsed_us = now_us - std::mem::replace(&mut self.measured_us, now_us);
        let is_awaited = measured.holds_writers || self.apply_waits_since_us.is_some();
        if !is_awaited
            || measured.page_writes < Condition::Behind
            || measured.is_checkpoint_overdue()
        {
            return;
        }
        if self.period_end_us <= now_us {
            (self.period_end_us, self.period_wait_us) = (now_us + WARNING_PERIOD_US, 0);
        }
        let before_us = self.period_wait_us;
        self.period_wait_us += elapsed_us.min(PAUSE_US_MIN);
        if before_us < WARNING_WAIT_US && WARNING_WAIT_US <= self.period_wait_us {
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
        raft.set_health(LocalHealth { is_state_incomplete, ..self.health });
    }

    /// Logs a leader transfer that the last tick began because of this member's disk.
    pub fn log_transfer(&self, raft: &mut RaftNode, wal: &GroupWal<'_>, fx: &mut Effects) {
        let Some(target) = raft.take_disk_transfer_target() else { return };
        let message = match self.health.disk.is_stuck {
            true => "the disk is stuck; transferring leadership. Check this member's disk",
            false => "the disk is slower than a follower's; transferring leadership",
        };
        let fields = vec![
            ("transferee-member-id", hex_id(target.0)),
            ("sync-age-ms", json!(self.health.disk.sync_age_us / 1_000)),
            ("usual-sync-us", json!(wal.sync_median_us())),
        ];
        fx.info(message, fields);
    }
}
