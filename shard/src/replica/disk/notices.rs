//! Exchanges the members' limits, so that one member's small disk or quota paces the writers on all of them.
//!
//! Invariants:
//! - A member sends its limit only while the store is near it, and takes it back once afterwards.
//! - The limit of a member that does not respond counts for nothing, so such a member delays no write.
//!
//! Source: docs/design/storage.md.

use std::collections::BTreeMap;

use net::peer::StoreLimit;

use super::capacity::{CHANGE_BYTES_MIN, is_returning};

/// A limit that has not changed is sent again after this long, in case it was lost.
const REPEAT_US: u64 = 5_000_000;
/// A limit that is not repeated is forgotten after this long. A group at rest may send it a period late.
const AGE_US_MAX: u64 = 3 * REPEAT_US;

#[derive(Debug, Default)]
pub(crate) struct Notices {
    /// The last limit of each other member, and when it is forgotten.
    received: BTreeMap<u64, (StoreLimit, u64)>,
    /// The last limit that this member sent, and when to repeat it.
    sent: Option<(StoreLimit, u64)>,
}

impl Notices {
    pub fn on_received(&mut self, member: u64, limit: StoreLimit, now_us: u64) {
        self.received.insert(member, (limit, now_us + AGE_US_MAX));
    }

    /// The lowest limit of the other members that `respond`.
    pub fn lowest(&mut self, now_us: u64, responds: impl Fn(u64) -> bool) -> StoreLimit {
        self.received.retain(|_, (_, until_us)| now_us < *until_us);
        let counted = self.received.iter().filter(|(member, _)| responds(**member));
        counted.fold(StoreLimit::NONE, |lowest, (_, (limit, _))| lowest.min(*limit))
    }

    /// What to send now, if anything. `own` is this member's limit, if the store is near it. A group that
    /// `is_resting` reports only a change that a write may wait for, because thousands may share one disk.
    pub fn next(
        &mut self,
        own: Option<StoreLimit>,
        is_resting: bool,
        now_us: u64,
    ) -> Option<StoreLimit> {
        let Some(own) = own else { return self.sent.take().map(|_| StoreLimit::NONE) };
        let is_due = self.sent.is_none_or(|(sent, repeat_us)| {
            let change_bytes = (sent.now_bytes - own.now_bytes).abs();
            let has_changed = is_returning(sent) != is_returning(own)
                || CHANGE_BYTES_MIN <= change_bytes.max((sent.soon_bytes - own.soon_bytes).abs());
            repeat_us <= now_us || has_changed && (!is_resting || is_returning(sent))
        });
        is_due.then(|| self.sent.insert((own, now_us + REPEAT_US)).0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(now_mib: i64, soon_mib: i64) -> StoreLimit {
        StoreLimit::new(now_mib << 20, soon_mib << 20)
    }

    #[test]
    fn a_limit_is_sent_when_it_changes_is_repeated_and_is_taken_back_once() {
        let mut notices = Notices::default();
        let steps = [
            (None, false, 0, None),
            (Some(limit(9, 9)), false, 0, Some(limit(9, 9))),
            (Some(limit(9, 9)), false, REPEAT_US - 1, None),
            (Some(limit(9, 9)), false, REPEAT_US, Some(limit(9, 9))),
            (Some(limit(1, 9)), true, REPEAT_US, None),
            (Some(limit(1, 9)), false, REPEAT_US, Some(limit(1, 9))),
            (Some(limit(8, 9)), true, REPEAT_US, Some(limit(8, 9))),
            (None, true, REPEAT_US, Some(StoreLimit::NONE)),
            (None, true, 9 * REPEAT_US, None),
        ];
        for (row, (own, is_resting, now_us, sent)) in steps.into_iter().enumerate() {
            assert_eq!(notices.next(own, is_resting, now_us), sent, "row {row}");
        }
    }

    #[test]
    fn only_recent_limits_of_responding_members_count() {
        let mut notices = Notices::default();
        notices.on_received(1, limit(1, 9), 0);
        notices.on_received(2, limit(5, 6), 1);
        assert_eq!(notices.lowest(1, |_| true), limit(1, 6));
        assert_eq!(notices.lowest(1, |member| member == 1), limit(1, 9));
        assert_eq!(notices.lowest(AGE_US_MAX, |_| true), limit(5, 6));
    }
}
