//! Decides which time the archive records, and whether it can be trusted.
//!
//! The backup measures everything in *uptime*, which cannot be set. A recorded time is the uptime plus
//! an offset. That offset comes from the host's clock, and is checked against the storage's.
//!
//! Invariant: an offset is trusted only if both clocks have agreed on it, and one of them still does.

use std::ops::RangeInclusive;

use jiff::Timestamp;
use rustix::time::{ClockId, clock_gettime};

use crate::archive::segment::Doubt;

/// Clocks that differ by no more than this agree.
pub(super) const TOLERANCE_US: i64 = 2_000_000;
/// A smaller change of the host's offset may come from the measurement.
const NOISE_US: i64 = 200;

/// The time since the host started, including the time for which it was suspended.
pub(super) fn uptime_us() -> i64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec * 1_000_000 + time.tv_nsec / 1_000
}

/// The host's clock minus the uptime.
pub(super) fn host_offset_us() -> i64 {
    let mut best = (i64::MAX, 0);
    // The thread may be preempted between the readings.
    for _ in 0..5 {
        let (before_us, time_us) = (uptime_us(), Timestamp::now().as_microsecond());
        best = best.min((uptime_us() - before_us, time_us - before_us));
        if best.0 <= NOISE_US {
            break;
        }
    }
    best.1
}

fn agree(a_us: i64, b_us: i64) -> bool {
    (a_us - b_us).abs() <= TOLERANCE_US
}

/// How times are recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Setting {
    pub offset_us: i64,
    pub doubt: Doubt,
}

impl Setting {
    /// Whether the times of both can be in one era.
    pub(super) fn continues(self, earlier: Setting) -> bool {
        self.doubt == earlier.doubt && agree(self.offset_us, earlier.offset_us)
    }
}

#[derive(Debug, Default)]
pub(super) struct Clock {
    /// With the host's offset and the uptime of the comparison that gave it.
    current: Option<(Setting, i64, i64)>,
    /// The offset on which both clocks have agreed.
    confirmed_us: Option<i64>,
}

impl Clock {
    /// The setting, or `None` if [`Clock::compare`] is due. While the clocks disagree, a comparison
    /// from before the uptime `stale_before_us` is repeated.
    pub(super) fn setting(&mut self, host_us: i64, stale_before_us: i64) -> Option<Setting> {
        let (setting, compared_us, compared_at_us) = self.current.as_mut()?;
        let is_settled = setting.doubt == Doubt::None && agree(setting.offset_us, host_us);
        if !agree(*compared_us, host_us) || (!is_settled && *compared_at_us < stale_before_us) {
            return None;
        }
        if is_settled && NOISE_US < (host_us - setting.offset_us).abs() {
            (setting.offset_us, self.confirmed_us) = (host_us, Some(host_us));
        }
        Some(*setting)
    }

    /// Chooses the setting, given the host's offset and the bounds of the storage's.
    pub(super) fn compare(
        &mut self,
        host_us: i64,
        storage_us: RangeInclusive<i64>,
        uptime_us: i64,
    ) -> Setting {
        let storage_has = |it: i64| agree(it, it.clamp(*storage_us.start(), *storage_us.end()));
        let (offset_us, doubt) = match self.confirmed_us {
            Some(offset_us) if agree(offset_us, host_us) => (host_us, Doubt::None),
            Some(offset_us) if storage_has(offset_us) && !storage_has(host_us) => {
                (offset_us, Doubt::None)
            }
            Some(_) => (host_us, Doubt::Jumped),
            None if storage_has(host_us) => (host_us, Doubt::None),
            None => (host_us, Doubt::StorageDiffers),
        };
        if doubt == Doubt::None {
            self.confirmed_us = Some(offset_us);
        }
        self.current.insert((Setting { offset_us, doubt }, host_us, uptime_us)).0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_US: i64 = 1_000_000;

    /// Each step has the offsets of the host and the storage in seconds, and the expected setting.
    #[track_caller]
    fn check(steps: &[(i64, i64, i64, Doubt)]) {
        let mut clock = Clock::default();
        for (&(host_s, storage_s, offset_s, doubt), now) in steps.iter().zip(0..) {
            let (host_us, storage_us) = (host_s * SECOND_US, storage_s * SECOND_US);
            let setting = clock.setting(host_us, now);
            let setting =
                setting.unwrap_or_else(|| clock.compare(host_us, storage_us..=storage_us, now));
            assert_eq!(setting, Setting { offset_us: offset_s * SECOND_US, doubt }, "step {now}");
        }
    }

    #[test]
    fn a_jump_of_one_clock_is_ignored_and_a_small_correction_is_followed() {
        check(&[(0, 0, 0, Doubt::None), (900, 0, 0, Doubt::None), (-900, 0, 0, Doubt::None)]);
        check(&[(0, 0, 0, Doubt::None), (0, 900, 0, Doubt::None), (1, 900, 1, Doubt::None)]);
    }

    #[test]
    fn a_jump_of_both_clocks_is_in_doubt_until_it_is_undone() {
        let jumped = (900, 900, 900, Doubt::Jumped);
        check(&[(0, 0, 0, Doubt::None), jumped, jumped, (0, 0, 0, Doubt::None)]);
    }

    #[test]
    fn a_start_with_different_clocks_is_in_doubt_until_either_is_corrected() {
        check(&[(900, 0, 900, Doubt::StorageDiffers), (0, 0, 0, Doubt::None)]);
        check(&[(0, 900, 0, Doubt::StorageDiffers), (0, 0, 0, Doubt::None)]);
    }
}
