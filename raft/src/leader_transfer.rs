//! Leader transfer: on request, and by a leader whose disk is stuck or stays clearly slower than a
//! follower's.
//!
//! Invariants: one transfer at a time, given up after T, or as soon as the target says that it does
//! not campaign: proposals wait for nothing longer than they must; no proposal is taken while it
//! runs; the target holds the whole log when it is asked to campaign; a leader that asked serves no
//! lease read for the rest of its term. The transfer needs no write on the leader's side.
//! Source: Raft thesis section 3.10; replication.md, "Elections and slow disks", rule 2.

use crate::error::{CampaignError, TransferError};
use crate::message::{Body, CampaignCause};
use crate::node::RaftNode;
use crate::progress::{Progress, ProgressState};
use crate::types::{ReplicaId, Role};

/// A leader transfer that runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    pub target: ReplicaId,
    /// It is given up at 0.
    pub ticks_left: u32,
    /// Nobody asked for it: the own disk was stuck.
    is_for_disk: bool,
    /// The target was asked to campaign.
    is_timeout_now_sent: bool,
}

/// A disk is clearly faster than another when its writes wait this many times less.
const FASTER_FACTOR: u64 = 4;
/// A leader's disk is not slow while its writes wait less than this on average.
const SLOW_SYNC_AGE_US: u64 = 25_000;
/// A follower whose oldest unsynced write is younger than this can always take over from a stuck disk.
const HEALTHY_SYNC_AGE_US: u64 = 100_000;
/// Periods in a row, of one election timeout each, that a follower's disk must be clearly faster.
const FASTER_PERIODS_MIN: u32 = 5;
/// Election timeouts after a transfer before the new leader hands over for a stuck disk. It takes no
/// proposals meanwhile, so the pause is short.
const STUCK_PAUSE_TIMEOUTS: u64 = 3;
/// The same for a slow disk.
const SLOW_PAUSE_TIMEOUTS: u64 = 30;

/// What a leader remembers of its own disk, to compare it with the followers'.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskMonitor {
    /// The tick at which this replica took over by a transfer, if it did.
    transferred_tick: Option<u64>,
    period_ticks: u32,
    /// The sum of the own sync ages over these ticks.
    sync_age_sum_us: u64,
    /// A hand-over that the caller has not yet heard of.
    started_target: Option<ReplicaId>,
}

impl DiskMonitor {
    /// For a campaign that begins at `tick`.
    pub(crate) fn new(cause: CampaignCause, tick: u64) -> DiskMonitor {
        let transferred_tick = (cause == CampaignCause::Transfer).then_some(tick);
        DiskMonitor { transferred_tick, ..DiskMonitor::default() }
    }
}

impl RaftNode {
    /// Starts transferring leadership to `target`, after bringing its log up to date. The transfer
    /// is abandoned after one election timeout. A follower forwards the request to the leader.
    ///
    /// # Errors
    /// [`TransferError`] if no transfer was started.
    pub fn transfer_leader(&mut self, target: ReplicaId) -> Result<(), TransferError> {
        if self.role != Role::Leader {
            let leader = self.leader.ok_or(TransferError::NoLeader)?;
            if leader == target {
                return Err(TransferError::AlreadyLeader);
            }
            self.send_now(leader, Body::TransferRequest { target });
            return Ok(());
        }
        if target == self.config.id {
            return Err(TransferError::AlreadyLeader);
        }
        if !self.is_transfer_candidate(target) {
            return Err(TransferError::NotVoter);
        }
        if self.peers.get(&target).is_none_or(|progress| progress.disk.is_stuck) {
            return Err(TransferError::TargetStuck);
        }
        if self.transfer.is_some_and(|transfer| transfer.target == target) {
            return Ok(());
        }
        let ticks_left = self.config.election_timeout_ticks;
        let (is_for_disk, is_target_asked) = (false, false);
        self.transfer = Some(Transfer {
            target,
            ticks_left,
            is_for_disk,
            is_timeout_now_sent: is_target_asked,
        });
        self.is_flush_due = true;
        self.maybe_send_timeout_now(target);
        Ok(())
    }

    pub(crate) fn is_transfer_candidate(&self, id: ReplicaId) -> bool {
        self.configuration.voters.binary_search(&id).is_ok()
    }

    /// Handles a transfer request. A request that names the leader itself means that the sender
    /// declines to be the target.
    #[cold]
    #[inline(never)]
    pub(crate) fn on_transfer_request(&mut self, from: ReplicaId, target: ReplicaId) {
        if self.role != Role::Leader {
            return;
        }
        if target != self.config.id {
            // An invalid request is dropped, as if the message had been lost.
            let _ = self.transfer_leader(target);
        } else if self.transfer.is_some_and(|transfer| transfer.target == from) {
            self.transfer = None;
        }
    }

    /// Sends `TimeoutNow` if `peer` is the transfer's target and has the whole log.
    pub(crate) fn maybe_send_timeout_now(&mut self, peer: ReplicaId) {
        let Some(transfer) = &mut self.transfer else { return };
        let last = self.log.last().index;
        let is_caught_up = self.peers.get(&peer).is_some_and(|p| p.matched == last);
        if transfer.target == peer && is_caught_up {
            transfer.is_timeout_now_sent = true;
            self.is_timeout_now_sent = true;
            self.send_now(peer, Body::TimeoutNow);
        }
    }

    /// Campaigns at the leader's request, without a pre-vote. A replica that may not campaign
    /// declines explicitly, because the leader refuses proposals until the transfer ends.
    #[cold]
    #[inline(never)]
    pub(crate) fn on_timeout_now(&mut self, from: ReplicaId) {
        match self.check_may_campaign() {
            Ok(()) => self.become_candidate(CampaignCause::Transfer),
            Err(CampaignError::AlreadyLeader) => {}
            Err(_) => self.send_now(from, Body::TransferRequest { target: from }),
        }
    }

    pub(crate) fn tick_transfer(&mut self) {
        let is_disk_stuck = self.health.disk.is_stuck;
        let Some(transfer) = &mut self.transfer else {
            return;
        };
        transfer.ticks_left -= 1;
        // The disk goes again before the target, slow as well, was as far as to be asked.
        let is_needless = transfer.is_for_disk && !transfer.is_timeout_now_sent && !is_disk_stuck;
        if transfer.ticks_left == 0 || is_needless {
            self.transfer = None;
        }
    }

    /// Called at each tick of a leader. It hands over to the caught-up voter with the youngest unsynced
    /// write, if its own disk is stuck and that voter's is not, or if that voter's has been clearly
    /// faster for some time. A single slow sync moves nothing, and neither does a disk that all share.
    pub(crate) fn maybe_transfer_for_disk(&mut self) {
        self.compare_disks();
        let own = self.health.disk;
        let timeouts = if own.is_stuck { STUCK_PAUSE_TIMEOUTS } else { SLOW_PAUSE_TIMEOUTS };
        let pause_ticks = timeouts * u64::from(self.config.election_timeout_ticks);
        let is_paused =
            self.disk_monitor.transferred_tick.is_some_and(|tick| self.ticks < tick + pause_ticks);
        if is_paused || self.transfer.is_some() {
            return;
        }
        // Where entries wait for its pages, a stuck leader's log may have nothing to sync.
        let age_us_max = HEALTHY_SYNC_AGE_US.max(u64::from(own.sync_age_us) / FASTER_FACTOR);
        let is_better = |progress: &Progress| match own.is_stuck {
            true => u64::from(progress.disk.sync_age_us) <= age_us_max,
            false => FASTER_PERIODS_MIN <= progress.faster_periods,
        };
        let commit = self.log.commit();
        let best = self
            .peers
            .iter()
            .filter(|(id, progress)| {
                is_better(progress)
                    && self.is_transfer_candidate(**id)
                    && progress.is_recently_active
                    && progress.state == ProgressState::Replicate
                    && commit <= progress.matched
                    && !progress.disk.is_stuck
            })
            .min_by_key(|(id, progress)| (progress.disk.sync_age_us, **id))
            .map(|(id, _)| *id);
        if let Some(target) = best {
            let started = self.transfer_leader(target);
            assert!(started.is_ok(), "the filter above asks for more than a transfer does");
            let transfer = self.transfer.as_mut().expect("just started");
            transfer.is_for_disk = own.is_stuck;
            self.disk_monitor.started_target = Some(target);
            self.peers.values_mut().for_each(|progress| progress.faster_periods = 0);
        }
    }

    /// Adds this tick's sync ages up, and compares the sums at the end of each period.
    fn compare_disks(&mut self) {
        let watch = &mut self.disk_monitor;
        watch.period_ticks += 1;
        watch.sync_age_sum_us += u64::from(self.health.disk.sync_age_us);
        for progress in self.peers.values_mut() {
            progress.sync_age_sum_us += u64::from(progress.disk.sync_age_us);
        }
        if watch.period_ticks < self.config.election_timeout_ticks {
            return;
        }
        let own_us = std::mem::take(&mut watch.sync_age_sum_us);
        let is_slow =
            SLOW_SYNC_AGE_US * u64::from(std::mem::take(&mut watch.period_ticks)) <= own_us;
        for progress in self.peers.values_mut() {
            let is_faster = FASTER_FACTOR * std::mem::take(&mut progress.sync_age_sum_us) <= own_us;
            progress.faster_periods =
                if is_slow && is_faster { progress.faster_periods.saturating_add(1) } else { 0 };
        }
    }

    /// Returns the target of a transfer that this leader started because of its disk, once per
    /// transfer, so that the caller can log it.
    pub fn take_disk_transfer_target(&mut self) -> Option<ReplicaId> {
        self.disk_monitor.started_target.take()
    }
}
