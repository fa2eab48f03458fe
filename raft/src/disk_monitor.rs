//! Decides when a leader should transfer leadership because of its disk, and to which follower.
//!
//! Every response from a follower includes its *sync age*: the age of its oldest unsynced write.
//! The leader transfers leadership in two cases:
//! - Its own disk is stuck and a follower's is healthy.
//! - A follower's disk has been clearly faster for several election timeouts in a row.
//!
//! Invariants:
//! - A single slow sync causes no transfer, and neither does slowness that all disks share.
//! - A follower whose disk is stuck is never the target.
//! - A leader that was elected through a transfer waits several election timeouts before it passes
//!   leadership on because of its disk.
//!
//! Source: docs/design/replication.md.

use crate::config::Config;
use crate::message::CampaignCause;
use crate::types::{DiskHealth, ReplicaId};

/// A disk is clearly faster than another if its sync age is lower by this factor.
const FASTER_FACTOR: u64 = 4;
/// A leader's disk counts as slow only if its average sync age reaches this.
const SLOW_SYNC_AGE_US: u64 = 25_000;
/// A follower with at most this sync age is always healthy enough to replace a stuck leader.
const HEALTHY_SYNC_AGE_US: u64 = 100_000;
/// For how many consecutive periods a follower's disk must be clearly faster. A period is one
/// election timeout.
const FASTER_PERIODS_MIN: u32 = 5;
/// Election timeouts between gaining leadership through a transfer and passing it on because the
/// disk is stuck. This is short, because a stuck leader refuses proposals.
const STUCK_COOLDOWN_TIMEOUTS: u64 = 3;
/// Election timeouts between gaining leadership through a transfer and passing it on because the
/// disk is slow.
const SLOW_COOLDOWN_TIMEOUTS: u64 = 30;

/// The leader's measurements of its own disk.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct DiskHandover {
    /// The tick at which this replica campaigned, if a transfer caused that.
    transferred_tick: Option<u64>,
    /// The number of ticks in the current period so far.
    period_ticks: u32,
    /// The sum of the leader's sync ages over those ticks.
    sync_age_sum_us: u64,
    /// The target of a transfer that has not been reported to the caller yet.
    started_target: Option<ReplicaId>,
}

/// The leader's measurements of one follower's disk.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct DiskComparison {
    /// The sum of the follower's sync ages over the ticks of the current period.
    sync_age_sum_us: u64,
    /// The number of consecutive periods in which its disk was clearly faster than the leader's.
    faster_periods: u32,
}

impl DiskHandover {
    /// Starts measuring for a campaign that begins at tick `now`.
    pub(crate) fn new(cause: CampaignCause, now: u64) -> DiskHandover {
        let transferred_tick = (cause == CampaignCause::Transfer).then_some(now);
        DiskHandover { transferred_tick, ..DiskHandover::default() }
    }

    /// Samples all sync ages, and compares their sums at the end of each period.
    pub(crate) fn tick<'a>(
        &mut self,
        own: DiskHealth,
        followers: impl Iterator<Item = (DiskHealth, &'a mut DiskComparison)>,
        config: &Config,
    ) {
        self.period_ticks += 1;
        self.sync_age_sum_us += u64::from(own.rated_age_us());
        let is_period_over = config.election_timeout_ticks <= self.period_ticks;
        let is_slow = SLOW_SYNC_AGE_US * u64::from(self.period_ticks) <= self.sync_age_sum_us;
        for (disk, DiskComparison { sync_age_sum_us, faster_periods }) in followers {
            *sync_age_sum_us += u64::from(disk.rated_age_us());
            if is_period_over {
                let is_faster =
                    FASTER_FACTOR * std::mem::take(sync_age_sum_us) <= self.sync_age_sum_us;
                *faster_periods =
                    if is_slow && is_faster { faster_periods.saturating_add(1) } else { 0 };
            }
        }
        if is_period_over {
            (self.period_ticks, self.sync_age_sum_us) = (0, 0);
        }
    }

    pub(crate) fn is_after_transfer(&self) -> bool {
        self.transferred_tick.is_some()
    }

    /// Whether this leader was elected through a transfer too recently to start another.
    pub(crate) fn is_cooling_down(&self, own: DiskHealth, now: u64, config: &Config) -> bool {
        let timeouts = if own.is_stuck { STUCK_COOLDOWN_TIMEOUTS } else { SLOW_COOLDOWN_TIMEOUTS };
        let cooldown_ticks = timeouts * u64::from(config.election_timeout_ticks);
        self.transferred_tick.is_some_and(|tick| now < tick + cooldown_ticks)
    }

    /// Records that a transfer to `target` was started, and restarts the comparison.
    pub(crate) fn on_transfer_started<'a>(
        &mut self,
        target: ReplicaId,
        followers: impl Iterator<Item = &'a mut DiskComparison>,
    ) {
        self.started_target = Some(target);
        for comparison in followers {
            comparison.faster_periods = 0;
        }
    }

    pub(crate) fn take_started_target(&mut self) -> Option<ReplicaId> {
        self.started_target.take()
    }
}

/// Among the `candidates` that should replace a leader whose disk is in the state `own`, returns
/// the one with the lowest sync age.
pub(crate) fn choose_target<'a>(
    own: DiskHealth,
    candidates: impl Iterator<Item = (ReplicaId, DiskHealth, &'a DiskComparison)>,
) -> Option<ReplicaId> {
    // A leader that is stuck on page writes may have no unsynced log write, and so a sync age of 0.
    let age_us_max = HEALTHY_SYNC_AGE_US.max(u64::from(own.rated_age_us()) / FASTER_FACTOR);
    let is_better = |disk: DiskHealth, comparison: &DiskComparison| match own.is_stuck {
        true => u64::from(disk.rated_age_us()) <= age_us_max,
        false => FASTER_PERIODS_MIN <= comparison.faster_periods,
    };
    candidates
        .filter(|(_, disk, comparison)| !disk.is_stuck && is_better(*disk, comparison))
        .min_by_key(|(id, disk, _)| (disk.rated_age_us(), *id))
        .map(|(id, ..)| id)
}
