//! Holds the work that finished in the current step (one pass of the event loop) until the driver
//! reports how long the step took.
//!
//! The shard knows only the time at which a step began. A piece of work, such as a range or a log
//! entry, is therefore timed from the start of its first step to the end of its last. No response
//! leaves before that end. Timing reads no clock beyond the two readings that each step has.
//!
//! Invariant: memory is bounded, even under a driver that never reports the duration of a step.

use super::distribution::Series;

/// The most groups that one step holds. Short work of one kind is a single group.
const GROUPS_MAX: usize = 64;

/// Pieces of work of the same kind that began in the same step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Group {
    pub series: Series,
    /// The time from the start of their first step to the start of the current one.
    pub earlier_us: u64,
    pub count: u64,
}

/// The work that finished in the current step.
#[derive(Debug, Default)]
pub(super) struct StepWork {
    groups: Vec<Group>,
}

impl StepWork {
    /// Adds `count` pieces of work. Returns false if the step holds too many groups to take them.
    #[inline]
    pub fn add(&mut self, series: Series, earlier_us: u64, count: u64) -> bool {
        let is_same = |group: &&mut Group| group.series == series && group.earlier_us == earlier_us;
        if let Some(group) = self.groups.iter_mut().find(is_same) {
            group.count += count;
        } else if self.groups.len() < GROUPS_MAX {
            self.groups.push(Group { series, earlier_us, count });
        } else {
            return false;
        }
        true
    }

    /// Removes and returns all groups.
    pub fn drain(&mut self) -> impl Iterator<Item = Group> {
        self.groups.drain(..)
    }
}
