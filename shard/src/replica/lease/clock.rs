//! Tracks when each lease expires, on the leader's clock.
//!
//! A lease's keys and TTL are replicated state in the store. Only its deadline is kept here, so a
//! new leader has to compute the deadlines again.
//!
//! Invariants:
//! - A lease lasts at least its TTL after its last acknowledged renewal.
//! - Leaders record the passing of time in the Raft log (`write/ticks.rs`). A new leader deducts only
//!   that recorded time from a lease's TTL.
//! - A lease is [`Record::Held`] only while its stored record says so, and no unapplied entry will release
//!   it.
//! - A lease whose revocation was proposed is never renewed.
//!
//! Source: docs/design/leases.md.

use std::collections::{BTreeMap, BTreeSet, btree_map, btree_set};
use std::ops::Bound;

use api::tree_entry_bytes;

use crate::limits::LEASE_GRACE_TIMEOUTS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Lease {
    ttl_s: i64,
    deadline_us: u64,
    record: Record,
    /// A renewal that is not acknowledged yet came when half of the TTL had already passed. Its entry does
    /// not hold the lease.
    is_late: bool,
    is_revoking: bool,
}

/// What a lease's stored record will say once the whole log is applied. A *held* lease is renewed in the
/// leader's memory, without log entries. A *release* is an entry that makes it a *counting* lease again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Record {
    /// The record has the time of the grant or the last renewal, so each renewal needs an entry.
    Counting,
    /// The record may be held, but not because of a renewal at this leader. The leader releases the lease at
    /// once. Otherwise each new leader would give it the whole TTL again, even if its holder is dead.
    Inherited,
    /// An entry that holds the lease is in the log. It may still be lost, so renewals need entries until it
    /// is applied.
    Holding,
    /// The record is held, so renewals need no entry.
    Held,
}

impl Lease {
    fn ttl_us(&self) -> u64 {
        deadline_us(0, self.ttl_s)
    }

    /// When half of the TTL has passed since the last renewal.
    fn halfway_us(&self) -> u64 {
        self.deadline_us.saturating_sub(self.ttl_us() / 2)
    }
}

/// The leases that are not being revoked, by the time at which the leader must act on each.
#[derive(Debug, Default)]
struct Agenda {
    /// (deadline, ID) of each counting lease.
    deadlines: BTreeSet<(u64, i64)>,
    /// (time of its release, ID) of each other lease.
    releases: BTreeSet<(u64, i64)>,
    /// The number of counting leases by the binary logarithm of their TTL. For example, element 5 counts the
    /// TTLs from 32 to 63 s. The last element also counts all longer TTLs.
    counting: [u32; 16],
}

impl Agenda {
    fn add(&mut self, id: i64, lease: &Lease) {
        let Some((set, due_us, count)) = self.place(lease) else { return };
        set.insert((due_us, id));
        count.into_iter().for_each(|count| *count += 1);
    }

    fn remove(&mut self, id: i64, lease: &Lease) {
        let Some((set, due_us, count)) = self.place(lease) else { return };
        let was_there = set.remove(&(due_us, id));
        assert!(was_there, "a lease that is not being revoked is listed");
        count.into_iter().for_each(|count| *count -= 1);
    }

    fn place(&mut self, lease: &Lease) -> Option<Place<'_>> {
        let class = (lease.ttl_s.ilog2() as usize).min(self.counting.len() - 1);
        Some(match lease.record {
            _ if lease.is_revoking => return None,
            Record::Counting => {
                (&mut self.deadlines, lease.deadline_us, Some(&mut self.counting[class]))
            }
            Record::Inherited => (&mut self.releases, 0, None),
            Record::Holding | Record::Held => (&mut self.releases, lease.halfway_us(), None),
        })
    }
}

/// The set that lists a lease, its time there, and the count that includes it.
type Place<'a> = (&'a mut BTreeSet<(u64, i64)>, u64, Option<&'a mut u32>);

/// A lease in a list.
#[derive(Clone, Copy, Debug)]
pub struct Listed {
    pub id: i64,
    pub ttl_s: i64,
    pub deadline_us: u64,
}

/// The tables of a clock that was reset.
type Forgotten = (btree_map::IntoIter<i64, Lease>, [btree_set::IntoIter<(u64, i64)>; 2]);

/// Deadlines of all leases.
#[derive(Debug, Default)]
pub struct LeaseClock {
    leases: BTreeMap<i64, Lease>,
    agenda: Agenda,
    /// When the last load ended. Deadlines count from then.
    origin_us: u64,
    is_stopped: bool,
    /// The tables from before a load. They are freed in slices, because freeing a million leases takes too
    /// long for one step.
    forgotten: Vec<Forgotten>,
}

impl LeaseClock {
    /// Forgets all leases, and stops the clock while they are loaded again. Their clients cannot
    /// renew them meanwhile, so that time must not count.
    pub fn begin_load(&mut self) {
        let LeaseClock { leases, agenda, mut forgotten, .. } = std::mem::take(self);
        forgotten.push((
            leases.into_iter(),
            [agenda.deadlines, agenda.releases].map(BTreeSet::into_iter),
        ));
        *self = LeaseClock { is_stopped: true, forgotten, ..LeaseClock::default() };
    }

    /// Frees up to `count_max` of the forgotten leases. Returns whether none is left.
    pub fn free_forgotten(&mut self, mut count_max: usize) -> bool {
        self.forgotten.retain_mut(|(leases, sets)| {
            let count = count_max.min(leases.len());
            leases.take(count).for_each(drop);
            sets.iter_mut().flatten().take(count).for_each(drop);
            count_max -= count;
            0 < leases.len()
        });
        self.forgotten.is_empty()
    }

    /// Adds a stored lease, unless it was granted during the load. `age_us` is the time since its last
    /// renewal, or `None` if it is held.
    ///
    /// A lease with little time left gets a grace period of three election timeouts, so that its client can
    /// reconnect. The grace ends when the lease's age exceeds its TTL by that period, so further leader
    /// changes do not add to it. For example, with a TTL of 10 s and a grace of 3 s, ages of 4, 9, 11 and
    /// 13 s leave 6, 3, 2 and 0 s.
    pub fn load(&mut self, (id, ttl_s, age_us): (i64, i64, Option<u64>), election_timeout_us: u64) {
        assert!(self.is_stopped);
        let (ttl_us, grace_us) =
            (deadline_us(0, ttl_s), LEASE_GRACE_TIMEOUTS * election_timeout_us);
        let (record, remaining_us) = match age_us {
            Some(age_us) => {
                let grace_us = grace_us.min(ttl_us.saturating_add(grace_us).saturating_sub(age_us));
                (Record::Counting, ttl_us.saturating_sub(age_us).max(grace_us))
            }
            // A held lease gets its whole TTL and an election timeout. The old leader may acknowledge a
            // renewal from memory for that long after it arrived, even if this member has taken over.
            None => (Record::Inherited, ttl_us.saturating_add(election_timeout_us).max(grace_us)),
        };
        if !self.leases.contains_key(&id) {
            self.insert(id, ttl_s, remaining_us, record);
        }
    }

    /// All leases are loaded, so their time begins to pass.
    pub fn finish_load(&mut self, now_us: u64) {
        (self.is_stopped, self.origin_us) = (false, now_us);
    }

    /// The time on this clock, to which the deadlines refer.
    fn time_us(&self, now_us: u64) -> u64 {
        if self.is_stopped { 0 } else { now_us - self.origin_us }
    }

    /// The number of leases.
    pub fn count(&self) -> usize {
        self.leases.len()
    }

    /// A lower bound of the shortest TTL among the counting leases, if there are any.
    pub fn shortest_counting_ttl_s(&self) -> Option<u64> {
        self.agenda.counting.iter().position(|count| 0 < *count).map(|class| 1 << class)
    }

    /// When the next lease expires or is released.
    pub fn next_due_us(&self) -> u64 {
        let firsts = [&self.agenda.deadlines, &self.agenda.releases].map(BTreeSet::first);
        firsts
            .into_iter()
            .flatten()
            .min()
            .map_or(u64::MAX, |(due_us, _)| due_us.saturating_add(self.origin_us))
    }

    /// The memory that the deadlines take.
    pub fn size_bytes(&self) -> usize {
        const ENTRIES_BYTES: usize =
            tree_entry_bytes::<(i64, Lease)>() + tree_entry_bytes::<(u64, i64)>();
        const { assert!(ENTRIES_BYTES as u64 == crate::resource_plan::LEASE_BYTES) };
        self.leases.len() * ENTRIES_BYTES
    }

    /// The number of leases whose revocation was proposed.
    pub fn revoking_count(&self) -> usize {
        self.leases.len() - self.agenda.deadlines.len() - self.agenda.releases.len()
    }

    /// A lease was granted. This replaces any deadline that it has, because a load that ran between two
    /// slices of the granting entry may have found the lease already.
    pub fn start(&mut self, id: i64, ttl_s: i64, now_us: u64) {
        self.forget(id);
        self.insert(id, ttl_s, deadline_us(self.time_us(now_us), ttl_s), Record::Counting);
    }

    fn insert(&mut self, id: i64, ttl_s: i64, deadline_us: u64, record: Record) {
        let lease = Lease { ttl_s, deadline_us, record, is_late: false, is_revoking: false };
        self.agenda.add(id, &lease);
        self.leases.insert(id, lease);
    }

    /// Changes a lease, if it exists.
    fn change<T>(&mut self, id: i64, change: impl FnOnce(&mut Lease) -> T) -> Option<T> {
        let lease = self.leases.get_mut(&id)?;
        let before = *lease;
        let result = change(lease);
        if before != *lease {
            self.agenda.remove(id, &before);
            self.agenda.add(id, lease);
        }
        Some(result)
    }

    /// A lease was revoked.
    pub fn forget(&mut self, id: i64) {
        if let Some(lease) = self.leases.remove(&id) {
            self.agenda.remove(id, &lease);
        }
    }

    /// Renews a lease and returns its TTL, or `None` if the lease is unknown or has expired.
    pub fn renew(&mut self, id: i64, now_us: u64) -> Option<i64> {
        let now_us = self.time_us(now_us);
        self.change(id, |lease| {
            if lease.is_revoking || lease.deadline_us <= now_us {
                return None;
            }
            lease.is_late |= lease.halfway_us() <= now_us;
            lease.deadline_us = deadline_us(now_us, lease.ttl_s);
            Some(lease.ttl_s)
        })?
    }

    /// Like [`LeaseClock::renew`], at the time of the response.
    pub fn acknowledge(&mut self, id: i64, now_us: u64) -> Option<i64> {
        let ttl_s = self.renew(id, now_us)?;
        self.leases.get_mut(&id)?.is_late = false;
        Some(ttl_s)
    }

    /// Whether a renewal of this lease needs no entry.
    pub fn is_held(&self, id: i64) -> bool {
        self.leases.get(&id).is_some_and(|lease| lease.record == Record::Held)
    }

    /// The age that the entry of a renewal gives this lease: `None`, which holds the lease, or 0 if the
    /// renewal is late. For example, a lease of 30 s is held if it is renewed every 10 s, but not every 20 s.
    /// It would then be released 15 s after each renewal, which would cost two entries each time instead of
    /// one.
    pub fn age_at_renewal_ms(&self, id: i64) -> Option<u64> {
        self.leases.get(&id).is_none_or(|lease| lease.is_late).then_some(0)
    }

    /// The ages of at most `count_max` leases that are due to count again.
    pub fn due_releases(&self, now_us: u64, count_max: usize) -> Vec<(i64, Option<u64>)> {
        let now_us = self.time_us(now_us);
        let due = self.agenda.releases.range(..=(now_us, i64::MAX)).take(count_max);
        let age_us =
            |lease: &Lease| now_us.saturating_add(lease.ttl_us()).saturating_sub(lease.deadline_us);
        due.map(|(_, id)| (*id, Some(age_us(&self.leases[id]) / 1_000))).collect()
    }

    /// An entry with these ages was appended.
    pub fn on_ages_appended(&mut self, ages_ms: &[(i64, Option<u64>)]) {
        for (id, age_ms) in ages_ms {
            self.change(*id, |lease| match age_ms {
                Some(_) => lease.record = Record::Counting,
                None if lease.record == Record::Held => {}
                None => lease.record = Record::Holding,
            });
        }
    }

    /// The last entry that holds this lease was applied.
    pub fn on_hold_applied(&mut self, id: i64) {
        self.change(id, |lease| match lease.record {
            Record::Holding => lease.record = Record::Held,
            // The record is now held, although the lease should count. Either a release follows in the log,
            // or the entry was meant for an earlier lease with this ID. Release the lease, which is safe in
            // both cases.
            Record::Counting => lease.record = Record::Inherited,
            Record::Inherited | Record::Held => {}
        });
    }

    /// Whether a lease has expired but is not yet revoked.
    pub fn is_ending(&self, id: i64, now_us: u64) -> bool {
        let lease = self.leases.get(&id);
        lease.is_some_and(|lease| lease.is_revoking || lease.deadline_us <= self.time_us(now_us))
    }

    /// Returns the remaining whole seconds and the granted TTL. The first is 0 while a revocation is under
    /// way. As in etcd, it is always less than the TTL: a lease of 10 s reports 9 even at the instant of a
    /// renewal.
    pub fn remaining_s(&self, id: i64, now_us: u64) -> Option<(i64, i64)> {
        let lease = self.leases.get(&id)?;
        let remaining_us = lease.deadline_us.saturating_sub(self.time_us(now_us) + 1);
        Some((((remaining_us / 1_000_000) as i64).min(lease.ttl_s - 1), lease.ttl_s))
    }

    /// The leases after this ID, or all, in ascending order.
    pub fn after(&self, id: Option<i64>) -> impl Iterator<Item = Listed> {
        let start = id.map_or(Bound::Unbounded, Bound::Excluded);
        let leases = self.leases.range((start, Bound::Unbounded));
        leases.map(|(&id, &Lease { ttl_s, deadline_us, .. })| Listed { id, ttl_s, deadline_us })
    }

    /// The ID and granted TTL of those of these leases that exist.
    pub fn ttls_among(&self, ids: &[i64]) -> impl Iterator<Item = (i64, i64)> {
        ids.iter().filter_map(|id| Some((*id, self.leases.get(id)?.ttl_s)))
    }

    /// Marks at most `count_max` expired leases as being revoked, and returns them. The caller proposes their
    /// revocation. Only counting leases are taken, so a held lease expires only after its release.
    pub fn take_expired(&mut self, now_us: u64, count_max: usize) -> Vec<i64> {
        let now_us = self.time_us(now_us);
        let mut expired = Vec::new();
        while expired.len() < count_max {
            let Some(&(deadline_us, id)) = self.agenda.deadlines.first() else { break };
            if now_us < deadline_us {
                break;
            }
            self.change(id, |lease| lease.is_revoking = true).expect("a listed lease exists");
            expired.push(id);
        }
        expired
    }

    /// Marks a lease as expired again, after the proposal of its revocation was lost.
    pub fn put_back(&mut self, id: i64) {
        self.change(id, |lease| lease.is_revoking = false);
    }
}

fn deadline_us(now_us: u64, ttl_s: i64) -> u64 {
    assert!(0 < ttl_s, "TTLs are clamped before they are proposed");
    now_us.saturating_add((ttl_s as u64).saturating_mul(1_000_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_US: u64 = 1_000_000;

    fn ids_by_deadline(clock: &LeaseClock) -> Vec<i64> {
        let mut leases: Vec<_> = clock.after(None).collect();
        leases.sort_by_key(|lease| lease.deadline_us);
        leases.iter().map(|lease| lease.id).collect()
    }

    #[test]
    fn forgotten_leases_are_freed_in_slices() {
        let mut clock = LeaseClock::default();
        for count in [5, 4] {
            (1..=count).for_each(|id| clock.start(id, 5, 0));
            clock.begin_load();
        }
        assert_eq!(clock.count(), 0);
        assert_eq!([(); 4].map(|()| clock.free_forgotten(3)), [false, false, true, true]);
    }

    #[test]
    fn a_lease_that_was_loaded_before_its_entry_ended_has_one_deadline() {
        let mut clock = LeaseClock::default();
        clock.begin_load();
        clock.load((7, 5, Some(0)), 0);
        clock.finish_load(0);
        clock.start(7, 5, SECOND_US);
        assert!(clock.take_expired(6 * SECOND_US - 1, 10).is_empty());
        assert_eq!(clock.take_expired(6 * SECOND_US, 10), [7]);
    }

    #[test]
    fn a_lease_runs_out_after_its_ttl_and_not_before() {
        let mut clock = LeaseClock::default();
        clock.start(7, 5, 0);
        assert!(clock.take_expired(5 * SECOND_US - 1, 10).is_empty());
        assert_eq!(clock.remaining_s(7, 4_500_000), Some((0, 5)));
        assert_eq!(clock.take_expired(5 * SECOND_US, 10), [7]);
        assert_eq!(clock.remaining_s(7, 6 * SECOND_US), Some((0, 5)));
        clock.forget(7);
        assert_eq!(clock.remaining_s(7, 6 * SECOND_US), None);
    }

    #[test]
    fn renewal_extends_a_live_lease_but_not_an_expired_one() {
        let mut clock = LeaseClock::default();
        clock.start(7, 5, 0);
        assert_eq!(clock.renew(7, 3 * SECOND_US), Some(5));
        assert!(clock.take_expired(5 * SECOND_US, 10).is_empty());
        assert_eq!(clock.renew(7, 8 * SECOND_US), None, "it is past its time, though not revoked");
        assert_eq!(clock.take_expired(8 * SECOND_US, 10), [7]);
        assert_eq!(clock.renew(7, 8 * SECOND_US), None);
        clock.put_back(7);
        assert_eq!(clock.take_expired(8 * SECOND_US, 10), [7]);
    }

    #[test]
    fn a_new_leader_keeps_the_remaining_ttl_and_gives_the_grace_once() {
        let mut clock = LeaseClock::default();
        let ages_s = [0, 4, 9, 11, 13, 500];
        let leases = ages_s.map(|age_s| (age_s as i64 + 1, 10, Some(age_s * SECOND_US)));
        clock.begin_load();
        leases.into_iter().for_each(|lease| clock.load(lease, SECOND_US));
        clock.finish_load(100 * SECOND_US);
        let remaining_s = leases.map(|(id, ..)| clock.remaining_s(id, 100 * SECOND_US).unwrap().0);
        assert_eq!(remaining_s, [9, 5, 2, 1, 0, 0]);
        assert_eq!(clock.take_expired(102 * SECOND_US - 1, 10), [14, 501]);
        assert_eq!(clock.revoking_count(), 2);
    }

    #[test]
    fn leases_that_are_being_revoked_keep_their_place_in_the_list() {
        let mut clock = LeaseClock::default();
        for (id, ttl_s) in [(1, 9), (2, 5), (3, 3), (4, 4)] {
            clock.start(id, ttl_s, 0);
        }
        assert_eq!(ids_by_deadline(&clock), [3, 4, 2, 1]);
        assert_eq!(clock.take_expired(5 * SECOND_US, 10), [3, 4, 2]);
        assert_eq!(ids_by_deadline(&clock), [3, 4, 2, 1]);
        clock.put_back(4);
        assert_eq!(ids_by_deadline(&clock), [3, 4, 2, 1]);
        clock.forget(3);
        assert_eq!(ids_by_deadline(&clock), [4, 2, 1]);
    }

    #[test]
    fn a_lease_is_released_if_an_entry_for_an_earlier_one_with_its_id_has_held_it() {
        let mut clock = LeaseClock::default();
        clock.start(7, 60, 0);
        clock.on_ages_appended(&[(7, None)]);
        clock.start(7, 60, SECOND_US);
        clock.on_hold_applied(7);
        assert!(!clock.is_held(7));
        assert_eq!(clock.due_releases(2 * SECOND_US, 10), [(7, Some(1_000))]);
    }

    #[test]
    fn a_load_starts_over_and_keeps_the_leases_granted_meanwhile() {
        let mut clock = LeaseClock::default();
        clock.start(7, 5, 0);
        assert_eq!(clock.take_expired(5 * SECOND_US, 10), [7]);
        clock.begin_load();
        // A late report of a lost proposal must not affect the restarted clock.
        clock.put_back(7);
        assert!(clock.take_expired(9 * SECOND_US, 10).is_empty());
        // An installed snapshot revoked lease 7, and it is now granted again.
        clock.start(7, 5, 6 * SECOND_US);
        clock.load((1, 5, Some(SECOND_US)), 0);
        clock.load((7, 5, Some(2 * SECOND_US)), 0);
        clock.finish_load(60 * SECOND_US);
        assert_eq!(ids_by_deadline(&clock), [1, 7]);
        assert_eq!(clock.remaining_s(1, 61 * SECOND_US), Some((2, 5)), "the load took no time");
        assert_eq!(clock.remaining_s(7, 61 * SECOND_US), Some((3, 5)));
    }
}
