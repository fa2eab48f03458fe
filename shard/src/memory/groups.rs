//! Divides one share of the memory budget among the Raft groups that draw on it, on any core.
//!
//! Each group adds its own amounts to the share's sums, and derives its limits from those. That takes
//! the same time for one group as for thousands.
//!
//! Invariants:
//! - A group may use what the others leave, and at least an equal part. A lone one gets everything.
//! - A group that is dropped leaves nothing in the sums.
//! - The sums are not read as a consistent snapshot, which can misplace a limit until the next update.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::PageBudget;
use crate::config::{Config, DEFAULT_OWNER};
use crate::ids::CoreId;

/// A group's limit on a [`Load`] is at least this, so that its checkpoints stay worthwhile.
const LOAD_BYTES_MIN: u64 = 256 << 10;
/// Wishes for resident pages are counted in classes by their highest bit, up to 256 TiB.
const CLASSES: usize = 48;

/// The uses of memory that grow with a group's writes, or the limits on them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Load {
    /// The pages that have changed since the last checkpoint.
    pub dirty_bytes: u64,
    /// The entries since the last checkpoint.
    pub interval_bytes: u64,
    /// The log in memory.
    pub log_bytes: u64,
}

#[derive(Debug)]
pub(super) struct Sums {
    /// All uses other than resident pages.
    used: Sum,
    /// The part of them that is on the heap.
    heap: Sum,
    /// The resident pages that the groups could use, in total and by class.
    wanted: Sum,
    wanted_by_class: [Sum; CLASSES],
    dirty: Sum,
    interval: Sum,
    log: Sum,
}

impl Default for Sums {
    fn default() -> Sums {
        let (used, heap, wanted, dirty, interval, log) = Default::default();
        let wanted_by_class = std::array::from_fn(|_| Sum::default());
        Sums { used, heap, wanted, wanted_by_class, dirty, interval, log }
    }
}

impl Sums {
    pub fn heap_bytes(&self) -> u64 {
        self.heap.bytes()
    }

    /// The most resident bytes per group at which all groups together stay within `left_bytes`.
    /// Those that want less get what they want.
    fn level_bytes(&self, mut left_bytes: u64) -> u64 {
        let mut groups = self.wanted.count();
        for class in self.wanted_by_class.iter().filter(|class| 0 < class.count()) {
            let (count, bytes) = (class.count(), class.bytes());
            if groups <= count || left_bytes / groups <= bytes / count.max(1) {
                break;
            }
            (groups, left_bytes) = (groups - count, left_bytes.saturating_sub(bytes));
        }
        left_bytes / groups.max(1)
    }
}

/// The sum of one amount over the groups, and the number for which it is not 0.
#[derive(Debug, Default)]
struct Sum {
    bytes: AtomicU64,
    count: AtomicU64,
}

impl Sum {
    fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }

    fn replace(&self, old_bytes: u64, new_bytes: u64) {
        if old_bytes != new_bytes {
            self.bytes.fetch_add(new_bytes.wrapping_sub(old_bytes), Relaxed);
            self.count.fetch_add(new_bytes.min(1).wrapping_sub(old_bytes.min(1)), Relaxed);
        }
    }

    /// How much of `total_bytes` the group that has `own_bytes` may use.
    fn limit_bytes(&self, total_bytes: u64, own_bytes: u64) -> u64 {
        let groups = self.count() + u64::from(own_bytes == 0);
        let left_bytes = total_bytes.saturating_sub(self.bytes() - own_bytes);
        left_bytes.max(total_bytes / groups).max(LOAD_BYTES_MIN)
    }
}

/// One group's place in a share.
#[derive(Debug)]
pub(crate) struct GroupShare {
    budget: PageBudget,
    /// The core whose keyspace has the share.
    owner: CoreId,
    used_bytes: u64,
    heap_bytes: u64,
    wanted_bytes: u64,
    load: Load,
    /// The limits on the load, as of the last [`GroupShare::set_load`].
    pub load_max: Load,
}

/// What a group has been granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Grant {
    /// The budget of the whole share, including what it borrows.
    pub budget_bytes: u64,
    /// The most memory for this group's resident pages.
    pub resident_bytes: u64,
}

impl GroupShare {
    /// Joins the share of the group or core that `config` describes.
    pub fn new(budget: PageBudget, config: &Config) -> GroupShare {
        let has_share = config.hosted.is_none() && config.is_owner();
        let mut group = GroupShare::of(budget, if has_share { config.core } else { DEFAULT_OWNER });
        group.set_load(Load::default(), config);
        group
    }

    pub fn of(budget: PageBudget, owner: CoreId) -> GroupShare {
        let (load, load_max) = Default::default();
        GroupShare { budget, owner, used_bytes: 0, heap_bytes: 0, wanted_bytes: 0, load, load_max }
    }

    pub fn owner(&self) -> CoreId {
        self.owner
    }

    /// The number of groups that have entries since their last checkpoint.
    pub fn writers(&self) -> u64 {
        self.budget.sums(self.owner).interval.count()
    }

    /// The share's uses other than resident pages.
    pub fn total_used_bytes(&self) -> u64 {
        self.budget.sums(self.owner).used.bytes()
    }

    /// Records the memory that this group uses for other things than resident pages, and how much it
    /// could use for those.
    pub fn set_uses(&mut self, used_bytes: u64, wanted_bytes: u64) {
        let sums = self.budget.sums(self.owner);
        let class_of = |bytes: u64| (bytes.max(1).ilog2() as usize).min(CLASSES - 1);
        sums.used.replace(std::mem::replace(&mut self.used_bytes, used_bytes), used_bytes);
        let before_bytes = std::mem::replace(&mut self.wanted_bytes, wanted_bytes);
        if before_bytes != wanted_bytes {
            sums.wanted.replace(before_bytes, wanted_bytes);
            sums.wanted_by_class[class_of(before_bytes)].replace(before_bytes, 0);
            sums.wanted_by_class[class_of(wanted_bytes)].replace(0, wanted_bytes);
        }
    }

    /// Records this group's uses of the heap. Returns what no group accounts for, if that is measured.
    pub fn set_heap(&mut self, heap_bytes: u64) -> Option<u64> {
        let before_bytes = std::mem::replace(&mut self.heap_bytes, heap_bytes);
        self.budget.sums(self.owner).heap.replace(before_bytes, heap_bytes);
        self.budget.uncounted_bytes()
    }

    /// Claims memory for a share whose own share is `share_bytes`, and whose resident pages together
    /// get at least `resident_bytes_min`.
    pub fn claim(&self, share_bytes: u64, resident_bytes_min: u64) -> Grant {
        let sums = self.budget.sums(self.owner);
        let (used_bytes, wanted_bytes) = (self.total_used_bytes(), sums.wanted.bytes());
        let budget_bytes = self.budget.claim(self.owner, share_bytes, used_bytes + wanted_bytes);
        let left_bytes = budget_bytes.saturating_sub(used_bytes).max(resident_bytes_min);
        let resident_bytes = match left_bytes.checked_sub(wanted_bytes) {
            Some(unwanted_bytes) => self.wanted_bytes + unwanted_bytes,
            None => sums.level_bytes(left_bytes),
        };
        Grant { budget_bytes, resident_bytes }
    }

    /// Records this group's load, and updates its limits.
    pub fn set_load(&mut self, load: Load, config: &Config) {
        let options = &config.storage;
        let total = Load {
            dirty_bytes: options.checkpoint_dirty_bytes(),
            interval_bytes: options.checkpoint_log_bytes(),
            log_bytes: options.retained_logs_bytes_max(),
        };
        self.divide_load(load, total);
        let log_bytes = &mut self.load_max.log_bytes;
        *log_bytes = (*log_bytes).min(options.retained_log_bytes_max() as u64);
    }

    fn divide_load(&mut self, load: Load, total: Load) {
        let (sums, before) =
            (self.budget.sums(self.owner), std::mem::replace(&mut self.load, load));
        let divide = |sum: &Sum, part: fn(Load) -> u64| {
            sum.replace(part(before), part(load));
            sum.limit_bytes(part(total), part(load))
        };
        self.load_max = Load {
            dirty_bytes: divide(&sums.dirty, |it| it.dirty_bytes),
            interval_bytes: divide(&sums.interval, |it| it.interval_bytes),
            log_bytes: divide(&sums.log, |it| it.log_bytes),
        };
    }
}

impl Drop for GroupShare {
    fn drop(&mut self) {
        self.set_uses(0, 0);
        self.set_heap(0);
        self.divide_load(Load::default(), Load::default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn groups(budget: &PageBudget, uses: &[(u64, u64)]) -> Vec<GroupShare> {
        let join = |&(used_bytes, wanted_bytes)| {
            let mut group = GroupShare::of(budget.clone(), DEFAULT_OWNER);
            group.set_uses(used_bytes, wanted_bytes);
            group
        };
        uses.iter().map(join).collect()
    }

    #[test]
    fn small_stores_stay_resident_and_large_ones_share_the_rest() {
        let budget = PageBudget::new(1);
        let small = groups(&budget, &[(10, 30); 1_000]);
        let mut large = groups(&budget, &[(0, 50_000), (0, 900_000)]);
        let granted = |group: &GroupShare| group.claim(100_000, 0).resident_bytes;
        assert_eq!([granted(&large[0]), granted(&large[1])], [30_000; 2]);
        assert!(30 <= granted(&small[0]));
        large.pop();
        assert_eq!([granted(&large[0]), granted(&small[0])], [60_000, 10_030]);
        drop(small);
        assert_eq!(granted(&large[0]), 100_000);
    }

    #[test]
    fn the_groups_stay_within_the_budget_whatever_they_want() {
        let mut random = api::random::Random::new(1);
        for count in 1..200 {
            let mut wish = || (0, 1 + (random.bits() >> (34 + random.bits() % 30)));
            let uses: Vec<_> = (0..count).map(|_| wish()).collect();
            let all = groups(&PageBudget::new(1), &uses);
            let held =
                all.iter().map(|it| it.claim(256 * MIB, 0).resident_bytes.min(it.wanted_bytes));
            let (held, wanted) = (held.sum::<u64>(), uses.iter().map(|it| it.1).sum::<u64>());
            assert!(held <= 256 * MIB && wanted.min(256 * MIB) / 2 <= held, "{uses:?}");
        }
    }

    #[test]
    fn a_share_borrows_for_all_its_groups() {
        let budget = PageBudget::new(2);
        let mut fixed = GroupShare::of(budget.clone(), CoreId(1));
        fixed.set_uses(10, 10);
        fixed.claim(100, 0);
        let all = groups(&budget, &[(10, 500), (10, 500)]);
        assert_eq!(all[0].claim(100, 0), Grant { budget_bytes: 180, resident_bytes: 80 });
    }

    #[test]
    fn a_busy_group_gets_the_load_that_the_others_leave_and_at_least_an_equal_part() {
        let mut all = groups(&PageBudget::new(1), &[(0, 0); 4]);
        let mut limit = |group: usize, mib: u64| {
            let load = |dirty_bytes| Load { dirty_bytes, ..Load::default() };
            all[group].divide_load(load(mib * MIB), load(60 * MIB));
            all[group].load_max.dirty_bytes / MIB
        };
        assert_eq!([limit(0, 50), limit(1, 1), limit(2, 1), limit(0, 50)], [60, 30, 20, 58]);
        assert_eq!([limit(1, 30), limit(0, 50), limit(3, 0)], [20, 29, 15]);
    }
}
