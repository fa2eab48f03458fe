//! Checks that a member applies committed entries promptly, however far its watches are behind. A leader
//! acknowledges a renewal only after applying it, so one that lags would lose every session of the cluster.
//!
//! Missing pages and slow disks delay applying too, so this checker runs only in plans without them.

use std::collections::VecDeque;

use super::history::Violation;

/// The longest time from a commit to its application. It allows for a few slow steps and a sync.
const LAG_US_MAX: u64 = 20_000;

/// The committed entries that one member has yet to apply.
#[derive(Debug, Default)]
pub struct ApplyLag {
    /// Each commit index that is not applied, with the time at which it was first seen.
    unapplied: VecDeque<(u64, u64)>,
}

impl ApplyLag {
    /// Records a member's commit index and applied index after a step.
    ///
    /// # Errors
    /// An entry has waited for too long.
    pub fn on_step(
        &mut self,
        member: usize,
        commit: u64,
        applied: u64,
        now_us: u64,
    ) -> Result<(), Violation> {
        if self.unapplied.back().is_none_or(|(index, _)| *index < commit) {
            self.unapplied.push_back((commit, now_us));
        }
        self.unapplied.retain(|(index, _)| applied < *index);
        match self.unapplied.front() {
            Some((index, committed_us)) if committed_us + LAG_US_MAX < now_us => {
                let what = format!(
                    "member {member} committed entry {index} at {committed_us} us, and has applied \
                     only {applied} at {now_us} us"
                );
                Err(Violation::new("apply lag", what))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_applies_more_slowly_than_it_commits_is_a_violation() {
        let is_passed = |applied_at: fn(u64) -> u64| {
            let mut lag = ApplyLag::default();
            (0..100).all(|ms| lag.on_step(0, 10 * ms, applied_at(ms), 1_000 * ms).is_ok())
        };
        assert!(is_passed(|ms| 10 * ms.saturating_sub(5)));
        assert!(!is_passed(|ms| 5 * ms));
    }
}
