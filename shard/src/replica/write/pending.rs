//! Tracks this member's proposals until they are applied. Each proposal gets a number, which is
//! stored in its log entry and identifies the waiting client when the entry is applied.
//!
//! Invariants:
//! - Proposals are numbered consecutively.
//! - Applying an entry completes a proposal only if this member proposed the entry since its last
//!   restart.
//! - Each proposal completes exactly once: when its entry is applied, when it is known that the
//!   entry will never be applied, or at its deadline.
//! - A client's proposal is accepted only while fewer than `PROPOSALS_PENDING_MAX` proposals are
//!   incomplete, unless it revokes access.

use std::collections::VecDeque;

use api::random::Random;
use api::{Charge, ProposalId};

use crate::call::{Origin, ProposalClass};
use crate::replica::state::cancel::Canceled;

/// Proposals in flight; more are refused with "too many requests".
pub(crate) const PROPOSALS_PENDING_MAX: usize = 64 * 1024;
/// Maximum distance between the oldest pending counter and the newest. A core cannot propose more
/// before the oldest one's deadline.
const SPAN_MAX: usize = 1 << 20;

/// What waits for a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiter {
    /// A client's call.
    Call { origin: Origin, class: ProposalClass },
    /// The expiry of a lease.
    Expiry { lease: i64 },
    /// A batch of lease renewals, by its number.
    Renewals { batch: u64 },
    /// Nothing waits for a release of held leases, for a pipelined step of a compaction, or for a trim.
    Unattended,
    /// A background task.
    Background,
    /// The attempt of a defragmentation that begins a purge, by its number.
    Purge { attempt: u64 },
    /// The logins that wait for the key of their proofs.
    LoginKey,
    /// A membership change copied from the default keyspace.
    Mirror,
}

impl Waiter {
    /// Whether this is the write of a client that has left. The member's cleanup after it is not.
    pub fn is_among(&self, gone: &Canceled) -> bool {
        matches!(*self, Waiter::Call { origin, class } if class != ProposalClass::Cleanup && gone.has(origin))
    }

    /// Whether the proposal is valid only in the term that made it, and so is never forwarded to
    /// another leader.
    pub fn is_bound_to_term(&self) -> bool {
        matches!(
            self,
            Waiter::Expiry { .. } | Waiter::Renewals { .. } | Waiter::Unattended | Waiter::Mirror
        )
    }
}

#[derive(Debug)]
struct Pending {
    /// `None` if the proposal completed before an older one.
    waiter: Option<Waiter>,
    deadline_us: u64,
    /// The term of the leader that has the proposal, or 0 if no leader has it.
    term: u64,
    charge: Charge,
    command_bytes: u32,
    /// It went straight into this member's log.
    is_logged: bool,
    /// Its client has left, so it is not sent or appended again.
    is_withdrawn: bool,
}

/// The memory of a proposal besides its command: here, and in the log or on its way to the leader.
pub(super) const PENDING_BYTES: usize = size_of::<Pending>() + size_of::<raft::Entry>();

impl Pending {
    /// What it adds to the bytes in flight.
    #[inline]
    fn in_flight_bytes(&self) -> usize {
        if self.term == 0 { 0 } else { self.command_bytes as usize }
    }

    #[inline]
    fn end(&mut self, sizes: &mut Sizes) -> Option<Waiter> {
        sizes.in_flight_bytes -= self.in_flight_bytes();
        sizes.all_bytes -= self.command_bytes as usize;
        self.command_bytes = 0;
        self.charge.resize(0);
        self.waiter.take()
    }
}

/// The pending proposals. Counters are consecutive, so the table is a ring.
#[derive(Debug)]
pub(crate) struct PendingProposals {
    member_id: u64,
    incarnation: u64,
    /// Counter of the ring's first element.
    counter_first: u64,
    ring: VecDeque<Pending>,
    /// The number of elements that still have a waiter.
    waiting: usize,
    sizes: Sizes,
}

/// The size of the pending commands, and of those that a leader has.
#[derive(Debug, Default)]
struct Sizes {
    all_bytes: usize,
    in_flight_bytes: usize,
}

impl PendingProposals {
    /// Counters start at a random number. A data directory restored from a copy reuses an
    /// incarnation, and must not mistake an old entry for its own.
    pub fn new(member_id: u64, incarnation: u64, seed: u64) -> PendingProposals {
        let counter_first = 1 + (Random::new(seed).bits() >> 2);
        let (ring, waiting, sizes) = Default::default();
        PendingProposals { member_id, incarnation, counter_first, ring, waiting, sizes }
    }

    /// The number of pending proposals.
    pub fn len(&self) -> usize {
        self.waiting
    }

    /// Whether another client proposal is allowed. Background proposals are always allowed, because
    /// their number is bounded.
    pub fn has_capacity(&self) -> bool {
        self.waiting < PROPOSALS_PENDING_MAX && self.ring.len() < SPAN_MAX
    }

    /// The size of the commands that were appended or sent, and are not applied yet.
    #[inline]
    pub fn in_flight_bytes(&self) -> usize {
        self.sizes.in_flight_bytes
    }

    /// The size of all pending commands.
    #[inline]
    pub fn size_bytes(&self) -> usize {
        self.sizes.all_bytes
    }

    /// What is charged for the commands and entries of those that went straight into the log.
    pub fn logged_bytes(&self) -> usize {
        let logged = self.ring.iter().filter(|pending| pending.is_logged);
        logged.map(|it| it.charge.size_bytes().saturating_sub(size_of::<Pending>())).sum()
    }

    /// The id of the next proposal.
    pub fn next_id(&self) -> ProposalId {
        let counter = self.counter_first + self.ring.len() as u64;
        ProposalId { member_id: self.member_id, incarnation: self.incarnation, counter }
    }

    /// Records the waiter of the proposal with `next_id`.
    pub fn insert(
        &mut self,
        waiter: Waiter,
        (command_bytes, charge): (usize, Charge),
        deadline_us: u64,
        term: u64,
    ) {
        let earlier = self.ring.back().map_or(0, |pending| pending.deadline_us);
        let pending = Pending {
            waiter: Some(waiter),
            deadline_us: deadline_us.max(earlier),
            term,
            charge,
            command_bytes: u32::try_from(command_bytes).expect("requests are bounded"),
            is_logged: term != 0,
            is_withdrawn: false,
        };
        self.sizes.in_flight_bytes += pending.in_flight_bytes();
        self.sizes.all_bytes += command_bytes;
        self.ring.push_back(pending);
        self.waiting += 1;
    }

    /// Completes the proposal of an applied entry. Returns its waiter if this process proposed it
    /// and it is still pending.
    pub fn complete(&mut self, id: ProposalId) -> Option<Waiter> {
        if (id.member_id, id.incarnation) != (self.member_id, self.incarnation) {
            return None;
        }
        let slot = usize::try_from(id.counter.checked_sub(self.counter_first)?).ok()?;
        let waiter = self.ring.get_mut(slot)?.end(&mut self.sizes);
        self.waiting -= usize::from(waiter.is_some());
        self.pop_completed();
        waiter
    }

    /// Records that a proposal went to the leader of `term`, or was returned (0).
    pub fn set_term(&mut self, counter: u64, term: u64) {
        let slot = counter.checked_sub(self.counter_first).and_then(|s| usize::try_from(s).ok());
        if let Some(pending) = slot.and_then(|slot| self.ring.get_mut(slot)) {
            self.sizes.in_flight_bytes -= pending.in_flight_bytes();
            pending.term = term;
            self.sizes.in_flight_bytes += pending.in_flight_bytes();
        }
    }

    /// Removes the proposals that were sent to a leader before `term`. Once the first entry of a
    /// term is applied, entries of earlier leaders are either applied or lost.
    pub fn take_lost(&mut self, term: u64) -> Vec<Waiter> {
        let is_lost = |pending: &&mut Pending| 0 < pending.term && pending.term < term;
        let lost = self.ring.iter_mut().filter(is_lost);
        let lost: Vec<Waiter> = lost.filter_map(|pending| pending.end(&mut self.sizes)).collect();
        self.waiting -= lost.len();
        self.pop_completed();
        lost
    }

    /// The counter of the oldest proposal that may be pending.
    pub fn counter_first(&self) -> u64 {
        self.counter_first
    }

    /// Whether the proposal with this counter is pending.
    pub fn is_waiting(&self, counter: u64) -> bool {
        let slot = counter.checked_sub(self.counter_first).and_then(|s| usize::try_from(s).ok());
        let pending = slot.and_then(|slot| self.ring.get(slot));
        pending.is_some_and(|pending| pending.waiter.is_some())
    }

    /// Marks the proposal with this counter if its client is among those that have left.
    pub fn withdraw(&mut self, counter: u64, gone: &Canceled) {
        let slot = counter.checked_sub(self.counter_first).and_then(|s| usize::try_from(s).ok());
        if let Some(pending) = slot.and_then(|slot| self.ring.get_mut(slot)) {
            pending.is_withdrawn |= pending.waiter.is_some_and(|waiter| waiter.is_among(gone));
        }
    }

    pub fn is_withdrawn(&self, counter: u64) -> bool {
        let slot = counter.checked_sub(self.counter_first).and_then(|s| usize::try_from(s).ok());
        slot.and_then(|slot| self.ring.get(slot)).is_some_and(|pending| pending.is_withdrawn)
    }

    /// Removes a proposal that will not be applied, and returns its waiter.
    pub fn take(&mut self, counter: u64) -> Option<Waiter> {
        let (member_id, incarnation) = (self.member_id, self.incarnation);
        self.complete(ProposalId { member_id, incarnation, counter })
    }

    /// Removes one proposal that is past its deadline.
    pub fn take_overdue(&mut self, now_us: u64) -> Option<Waiter> {
        self.pop_completed();
        let first = self.ring.front_mut()?;
        if now_us < first.deadline_us {
            return None;
        }
        let waiter = first.end(&mut self.sizes);
        self.waiting -= usize::from(waiter.is_some());
        self.pop_completed();
        waiter
    }

    /// The deadline of the proposal with this counter.
    #[inline]
    pub fn deadline_us(&self, counter: u64) -> Option<u64> {
        let slot = usize::try_from(counter.checked_sub(self.counter_first)?).ok()?;
        self.ring.get(slot).map(|pending| pending.deadline_us)
    }

    /// The earliest deadline.
    pub fn next_deadline_us(&self) -> Option<u64> {
        self.ring.front().map(|pending| pending.deadline_us)
    }

    fn pop_completed(&mut self) {
        while self.ring.front().is_some_and(|pending| pending.waiter.is_none()) {
            self.ring.pop_front();
            self.counter_first += 1;
        }
        assert!(self.waiting <= self.ring.len());
        assert!((self.waiting == 0) == self.ring.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from_one() -> PendingProposals {
        PendingProposals { counter_first: 1, ..PendingProposals::new(1, 4, 0) }
    }

    fn id(counter: u64) -> ProposalId {
        ProposalId { member_id: 1, incarnation: 4, counter }
    }

    #[test]
    fn proposals_complete_once_and_in_any_order() {
        let mut pending = from_one();
        for lease in 0..3 {
            assert_eq!(pending.next_id().counter, 1 + lease as u64);
            pending.insert(Waiter::Expiry { lease }, (9, Charge::default()), 100, 0);
        }
        assert_eq!(pending.complete(id(2)), Some(Waiter::Expiry { lease: 1 }));
        assert_eq!(pending.complete(id(2)), None);
        assert_eq!(pending.complete(id(1)), Some(Waiter::Expiry { lease: 0 }));
        assert_eq!(pending.len(), 1);
        assert_eq!(pending.next_id().counter, 4);
        assert_eq!(pending.complete(id(9)), None);
    }

    #[test]
    fn an_entry_of_an_earlier_incarnation_completes_nothing() {
        let mut pending = from_one();
        pending.insert(Waiter::Background, (9, Charge::default()), 100, 0);
        assert_eq!(pending.complete(ProposalId { incarnation: 3, ..id(1) }), None);
        assert_eq!(pending.complete(ProposalId { member_id: 2, ..id(1) }), None);
        assert_eq!(pending.complete(id(1)), Some(Waiter::Background));
    }

    #[test]
    fn overdue_ones_are_taken_and_their_entries_then_complete_nothing() {
        let mut pending = from_one();
        pending.insert(Waiter::Expiry { lease: 7 }, (9, Charge::default()), 100, 0);
        pending.insert(Waiter::Background, (9, Charge::default()), 50, 0);
        assert_eq!(pending.take_overdue(99), None);
        assert_eq!(pending.take_overdue(100), Some(Waiter::Expiry { lease: 7 }));
        assert_eq!(pending.complete(id(1)), None);
        assert_eq!(pending.take_overdue(100), Some(Waiter::Background));
        assert_eq!(pending.take_overdue(u64::MAX), None);
        assert_eq!(pending.next_deadline_us(), None);
    }

    #[test]
    fn a_slow_proposal_does_not_block_later_ones() {
        let mut pending = from_one();
        pending.insert(Waiter::Background, (9, Charge::default()), 100, 0);
        for counter in 2..PROPOSALS_PENDING_MAX as u64 + 10 {
            pending.insert(Waiter::Mirror, (9, Charge::default()), 100, 0);
            assert_eq!(pending.complete(id(counter)), Some(Waiter::Mirror));
        }
        assert!(pending.has_capacity() && pending.len() == 1);
        for _ in 1..PROPOSALS_PENDING_MAX {
            pending.insert(Waiter::Mirror, (9, Charge::default()), 100, 0);
        }
        assert!(!pending.has_capacity());
        assert_eq!(pending.complete(id(1)), Some(Waiter::Background));
        assert!(pending.has_capacity());
    }

    #[test]
    fn proposals_of_earlier_terms_are_lost_when_a_term_begins() {
        let mut pending = from_one();
        for lease in 1..=3 {
            pending.insert(Waiter::Expiry { lease }, (9, Charge::default()), 100, lease as u64);
        }
        pending.insert(Waiter::Background, (9, Charge::default()), 100, 0);
        pending.set_term(2, 0);
        assert_eq!(pending.take_lost(3), [Waiter::Expiry { lease: 1 }]);
        assert!(pending.take_lost(3).is_empty(), "one is held again, one is the new leader's");
        assert_eq!(pending.take_lost(4), [Waiter::Expiry { lease: 3 }]);
        assert!(pending.is_waiting(2) && pending.is_waiting(4));
        assert_eq!(pending.in_flight_bytes(), 0);
        assert_eq!(pending.complete(id(3)), None);
    }
}
