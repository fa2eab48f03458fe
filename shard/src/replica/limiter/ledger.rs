//! Records what a group's clients use at this member, in one *account* for all of them together and one
//! for each user that has a limit.
//!
//! Invariants:
//! - Every entry has a fixed size, and stands for a user, a lease, a connection or a write in flight.
//! - The entries take at most [`SIZE_BYTES_MAX`], because a full ledger takes no further ones.
//! - An account stays while another entry names it.

use std::collections::{BTreeMap, BTreeSet};

use api::Response;
use api::policy::{Limit, PerLimit};
use xxhash_rust::xxh3::xxh3_64;

use super::rate::Rate;
use crate::call::{CallResponse, Message, Origin, Outcome};
use crate::ids::{ConnectionId, CoreId};

const SIZE_BYTES_MAX: usize = 16 << 20;
/// The leases that one slice of a sweep looks up.
const SWEPT_PER_SLICE: usize = 1_024;

/// Identifies an account. A user's is a hash of its name, which may be long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AccountId(u64);

impl AccountId {
    pub const KEYSPACE: AccountId = AccountId(0);
    /// The callers whose names are not those of users. They must not use up the users' rates.
    pub const STRANGERS: AccountId = AccountId(1);

    pub fn of(user: Option<&str>) -> AccountId {
        user.map_or(AccountId::KEYSPACE, |user| AccountId(xxh3_64(user.as_bytes()).max(2)))
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Account {
    /// Reads, writes and logins, at their limits' numbers.
    pub rates: [Rate; 3],
    /// What the ledger's other entries add up to.
    pub held: PerLimit<u64>,
    /// The last count of its watches, plus those created since. Counting a user's takes long.
    pub watches_max: Option<u64>,
}

/// The keys or the leases that a write in flight may add.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reservation {
    pub amount: u64,
    pub deadline_us: u64,
}

type ReservationKey = (Origin, AccountId, Limit);

#[derive(Debug, Default)]
pub(super) struct Ledger {
    accounts: BTreeMap<AccountId, Account>,
    reservations: BTreeMap<ReservationKey, Reservation>,
    connections: BTreeSet<(CoreId, ConnectionId, AccountId)>,
    /// The users that were granted leases through this member.
    owners: BTreeMap<i64, AccountId>,
    /// The lease with which a sweep in progress continues.
    next_swept: Option<i64>,
}

impl Ledger {
    pub fn size_bytes(&self) -> usize {
        // The nodes of a B-tree are about half full.
        2 * (self.accounts.len() * size_of::<(AccountId, Account)>()
            + self.reservations.len() * size_of::<(ReservationKey, Reservation)>()
            + self.connections.len() * size_of::<(CoreId, ConnectionId, AccountId)>()
            + self.owners.len() * size_of::<(i64, AccountId)>())
    }

    pub fn is_full(&self) -> bool {
        SIZE_BYTES_MAX <= self.size_bytes()
    }

    pub fn find(&self, id: AccountId) -> Option<&Account> {
        self.accounts.get(&id)
    }

    pub fn open(&mut self, id: AccountId) -> &mut Account {
        self.accounts.entry(id).or_default()
    }

    fn held(&mut self, id: AccountId, limit: Limit) -> &mut u64 {
        &mut self.open(id).held[limit as usize]
    }

    /// Forgets each account's count of watches, so that the next check of a limit counts them again.
    /// Call this when the policy changes. A count rises only while its account has a limit on watches,
    /// so it would miss the watches that were created without one, and let the user exceed a new limit.
    pub fn forget_watches(&mut self) {
        self.accounts.values_mut().for_each(|account| account.watches_max = None);
    }

    pub fn has_connection(&self, origin: Origin, id: AccountId) -> bool {
        self.connections.contains(&(origin.core, origin.connection, id))
    }

    pub fn add_connection(&mut self, origin: Origin, id: AccountId) {
        let is_new = self.connections.insert((origin.core, origin.connection, id));
        *self.held(id, Limit::Connections) += u64::from(is_new);
    }

    pub fn on_connection_closed(&mut self, Origin { core, connection, .. }: Origin) {
        let [first, last] = [0, u64::MAX].map(|id| (core, connection, AccountId(id)));
        while let Some(&entry) = self.connections.range(first..=last).next() {
            self.connections.remove(&entry);
            *self.held(entry.2, Limit::Connections) -= 1;
        }
    }

    pub fn reserve(&mut self, key: ReservationKey, reservation: Reservation) {
        self.release(key);
        *self.held(key.1, key.2) += reservation.amount;
        self.reservations.insert(key, reservation);
    }

    fn release(&mut self, key: ReservationKey) {
        if let Some(Reservation { amount, .. }) = self.reservations.remove(&key) {
            *self.held(key.1, key.2) -= amount;
        }
    }

    /// Ends the reservations of the write that `message` responds to.
    pub fn on_message(&mut self, message: &Message) {
        match message {
            Message::Put(ack) => self.on_write_ended(ack.origin, &[]),
            Message::Response(CallResponse { origin, outcome, .. }) => match outcome {
                Outcome::Applied(Response::LeaseGrant { id, .. }) => {
                    self.on_write_ended(*origin, &[*id])
                }
                _ => self.on_write_ended(*origin, &[]),
            },
            _ => {}
        }
    }

    /// Ends the reservations of a write, and counts the leases that it has granted.
    pub fn on_write_ended(&mut self, origin: Origin, leases: &[i64]) {
        let [first, last] = [(0, Limit::Keys), (u64::MAX, Limit::Leases)]
            .map(|(id, limit)| (origin, AccountId(id), limit));
        while let Some((&(_, id, limit), _)) = self.reservations.range(first..=last).next() {
            self.release((origin, id, limit));
            for lease in
                leases.iter().filter(|_| limit == Limit::Leases && AccountId::STRANGERS < id)
            {
                self.on_lease_ended(*lease);
                self.owners.insert(*lease, id);
                *self.held(id, Limit::Leases) += 1;
            }
        }
    }

    pub fn on_lease_ended(&mut self, lease: i64) {
        if let Some(id) = self.owners.remove(&lease) {
            *self.held(id, Limit::Leases) -= 1;
        }
    }

    /// Removes idle accounts, and what has ended unnoticed, such as a lease that a snapshot lacks.
    /// Returns false if the sweep needs another slice.
    pub fn sweep(&mut self, now_us: u64, has_ended: impl Fn(i64) -> bool) -> bool {
        let mut rest = self.owners.range(self.next_swept.unwrap_or(i64::MIN)..).map(|it| *it.0);
        let ended: Vec<_> =
            rest.by_ref().take(SWEPT_PER_SLICE).filter(|it| has_ended(*it)).collect();
        self.next_swept = rest.next();
        ended.into_iter().for_each(|lease| self.on_lease_ended(lease));
        if self.next_swept.is_some() {
            return false;
        }
        let overdue = self.reservations.iter().filter(|(_, it)| it.deadline_us <= now_us);
        for key in overdue.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.release(key);
        }
        self.accounts.retain(|_, Account { rates, held, .. }| {
            held.iter().any(|it| 0 < *it) || rates.iter().any(|it| 0 < it.per_second(now_us))
        });
        true
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_sweep_looks_up_each_lease_once_and_only_a_slice_at_a_time() {
        let (mut ledger, user) = (Ledger::default(), AccountId::of(Some("user")));
        let count = 2 * SWEPT_PER_SLICE + 2;
        ledger.owners.extend((-5..).take(count).map(|lease| (lease, user)));
        *ledger.held(user, Limit::Leases) = count as u64;
        let slices = [(); 3].map(|()| {
            let lookups = Cell::new(0);
            let is_done = ledger.sweep(0, |lease| {
                lookups.set(lookups.get() + 1);
                lease % 2 == 0
            });
            (lookups.get(), is_done)
        });
        assert_eq!(slices, [(SWEPT_PER_SLICE, false), (SWEPT_PER_SLICE, false), (2, true)]);
        assert_eq!(*ledger.held(user, Limit::Leases), count as u64 / 2);
    }
}
