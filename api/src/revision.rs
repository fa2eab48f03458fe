//! Chooses the revision at which a store continues after it may have lost history.
//!
//! Clients may have seen revisions that a restored, forced or promoted store lacks, and nothing may be left that
//! knows which. The new revision therefore comes from the clock: it is 100,000 times the seconds since 2026. That is above
//! every earlier revision, if the clocks are right and the store has made fewer than 100,000 revisions a second on
//! average since its last raise.
//!
//! Source: `docs/reference/recovery.md`.

/// The start of 2026, in microseconds since the Unix epoch.
pub const CLOCK_EPOCH_US: u64 = 1_767_225_600_000_000;
const US_PER_REVISION: u64 = 10;
/// Lua prints a number from this one on rounded, so a script would compare tokens wrongly.
const CLOCK_REVISION_END: i64 = 100_000_000_000_000;
/// The largest revision, key version or auth revision that can be restored. The values above it are left for new writes.
pub const REVISION_MAX: i64 = i64::MAX - (1 << 48);

/// A request to raise a store's revision, and to mark all earlier ones as compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Raise {
    amount: i64,
}

/// The result of [`Raise::choose`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Raised {
    /// The new revision.
    pub revision: i64,
    /// Whether the clock gave no usable revision, so that the store's was raised by a fixed amount.
    pub is_clock_unusable: bool,
}

impl Raise {
    /// The raise of an operator who names no amount.
    pub const USUAL: Raise = Raise { amount: 1_000_000_000 };

    /// The warning for an operator if [`Raised::is_clock_unusable`] is set.
    pub const CLOCK_WARNING: &str = "the clock gives no revision above the store's, or is decades ahead, so the revision \
        is raised by a fixed amount. Check this host's clock. If clients may have seen a higher revision, restore again \
        with a larger --bump-revision";

    /// The raise for `--bump-revision`, or `None` for 0. An amount above the usual one is a minimum.
    pub fn by(amount: i64) -> Option<Raise> {
        (0 < amount).then_some(Raise { amount: amount.max(Raise::USUAL.amount) })
    }

    /// The number from which [`Raise::by`] makes this raise.
    pub fn amount(self) -> i64 {
        self.amount
    }

    /// Whether a store at `revision` can be raised by the whole amount.
    pub fn fits(self, revision: i64) -> bool {
        revision <= REVISION_MAX - self.amount
    }

    /// Chooses the revision that follows `revision`, at `unix_us` microseconds since the Unix epoch.
    pub fn choose(self, revision: i64, unix_us: u64) -> Raised {
        let by_clock = (unix_us.saturating_sub(CLOCK_EPOCH_US) / US_PER_REVISION).cast_signed();
        let by_amount = revision.saturating_add(self.amount).min(REVISION_MAX).max(revision + 1);
        let is_clock_unusable = by_clock <= revision || CLOCK_REVISION_END <= by_clock;
        let revision = match self {
            _ if is_clock_unusable => by_amount,
            Raise::USUAL => by_clock,
            _ => by_clock.max(by_amount),
        };
        Raised { revision, is_clock_unusable }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_US: u64 = 86_400_000_000;
    const AFTER_A_DAY: i64 = 8_640_000_000;

    fn chosen(amount: i64, revision: i64, unix_us: u64) -> (i64, bool) {
        let raised = Raise::by(amount).unwrap().choose(revision, unix_us);
        (raised.revision, raised.is_clock_unusable)
    }

    #[test]
    fn the_clock_decides_unless_a_large_amount_gives_more() {
        let now_us = CLOCK_EPOCH_US + DAY_US;
        for amount in [1, 1_000_000_000, 1_000_000_001] {
            assert_eq!(chosen(amount, 7, now_us), (AFTER_A_DAY, false));
        }
        assert_eq!(chosen(1, AFTER_A_DAY - 1, now_us), (AFTER_A_DAY, false));
        assert_eq!(chosen(1, 7, now_us + 10), (AFTER_A_DAY + 1, false));
        assert_eq!(chosen(AFTER_A_DAY, 7, now_us), (AFTER_A_DAY + 7, false));
        assert_eq!(Raise::by(0), None);
    }

    #[test]
    fn a_clock_that_is_behind_the_store_or_far_ahead_is_not_used() {
        let too_late_us = CLOCK_EPOCH_US + 1_000_000_000_000_000;
        assert_eq!(chosen(1, 7, too_late_us - 1), (CLOCK_REVISION_END - 1, false));
        for unix_us in [0, CLOCK_EPOCH_US + 70, too_late_us, u64::MAX] {
            assert_eq!(chosen(1, 7, unix_us), (1_000_000_007, true));
        }
        assert_eq!(chosen(i64::MAX, 7, 0), (REVISION_MAX, true));
        assert_eq!(chosen(1, REVISION_MAX, 0), (REVISION_MAX + 1, true));
    }
}
