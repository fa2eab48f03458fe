//! Queues client calls whose auth token cannot be checked yet. Later calls on the same stream queue
//! behind them.
//!
//! etcd has two kinds of token. A call with a "simple" token waits until this member has applied
//! the log entry that created the token. A call with a JWT waits until the signature is verified. A call also
//! waits here while its group has yet to follow the default keyspace's authentication.
//!
//! Invariants:
//! - The calls of one stream are released in the order in which they arrived.
//! - No call waits past its deadline. When a call times out, the calls behind it on its stream fail
//!   too.
//! - The queue is bounded in bytes.

use std::collections::{BTreeSet, VecDeque};

use api::{Charge, MemoryBudget, tree_entry_bytes};

use super::signed::SignedTokens;
use crate::call::{Call, Claim, Origin, ProposalClass};
use crate::replica::state::cancel::Canceled;

/// The queue may have twice the capacity that it needs.
const HELD_BYTES: usize = 2 * size_of::<Held>() + tree_entry_bytes::<Origin>();

#[derive(Debug, Default)]
pub(crate) struct HeldCalls {
    calls: VecDeque<Held>,
    /// The streams of those calls.
    streams: BTreeSet<Origin>,
    /// The streams that have closed. Their calls are dropped together, so that many closures cost one search.
    closed: BTreeSet<Origin>,
    pub memory: MemoryBudget,
}

#[derive(Debug)]
struct Held {
    awaited: Awaited,
    deadline_us: u64,
    origin: Origin,
    claim: Claim,
    call: Call,
    _charge: Charge,
}

/// What a call waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// An earlier call on the same stream.
    Turn,
    /// The log entry at this index.
    Entry(u64),
    /// The verification of its signed token.
    Verification,
    /// The agreement of the store with the catalog (`inheritor.rs`).
    Inheritance,
}

impl Held {
    /// Whether the call could run if it were first on its stream.
    fn is_ready(&self, applied_index: u64, signed: &SignedTokens, is_settled: bool) -> bool {
        match (self.awaited, &self.claim) {
            (Awaited::Entry(index), _) => index <= applied_index,
            (Awaited::Verification, Claim::Token(token)) => !signed.is_verifying(token),
            (Awaited::Inheritance, _) => is_settled,
            _ => true,
        }
    }
}

/// A call that has stopped waiting.
#[derive(Debug)]
pub(crate) struct Due {
    pub origin: Origin,
    pub claim: Claim,
    pub call: Call,
    /// False if the call timed out.
    pub is_ready: bool,
}

impl HeldCalls {
    /// Whether no call waits.
    pub fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// Whether a call of this stream is held.
    pub fn has(&self, origin: Origin) -> bool {
        self.streams.contains(&origin)
    }

    /// Holds a call, or returns it if the queue is full.
    pub fn hold(
        &mut self,
        (awaited, deadline_us): (Awaited, u64),
        origin: Origin,
        claim: Claim,
        call: Call,
    ) -> Result<(), Call> {
        if self.closed.contains(&origin) {
            self.drop_closed();
        }
        let size_bytes = HELD_BYTES + claim.heap_bytes() + call.heap_bytes();
        let Some(charge) = self.memory.try_charge(size_bytes) else { return Err(call) };
        self.streams.insert(origin);
        self.calls.push_back(Held { awaited, deadline_us, origin, claim, call, _charge: charge });
        Ok(())
    }

    /// Drops the calls of a closed stream.
    pub fn forget(&mut self, origin: Origin) {
        if self.streams.remove(&origin) {
            self.closed.insert(origin);
        }
    }

    fn drop_closed(&mut self) {
        let closed = std::mem::take(&mut self.closed);
        if !closed.is_empty() {
            self.calls.retain(|held| !closed.contains(&held.origin));
        }
    }

    /// Drops the writes of closed connections. Those of a single stream are followed by their withdrawal.
    pub fn withdraw(&mut self, gone: &Canceled) {
        let is_write = |call: &Call| matches!(call, Call::Propose { class, .. } if *class != ProposalClass::Cleanup);
        self.drop_closed();
        let count = self.calls.len();
        self.calls.retain(|held| !(is_write(&held.call) && gone.has(held.origin)));
        if self.calls.len() < count {
            self.streams = self.calls.iter().map(|held| held.origin).collect();
        }
    }

    /// The earliest deadline of a held call.
    pub fn next_deadline_us(&self) -> Option<u64> {
        self.calls.front().map(|held| held.deadline_us)
    }

    /// Removes the calls that are ready or have timed out, in arrival order.
    pub fn take_due(
        &mut self,
        applied_index: impl Fn(Origin, &Call) -> u64,
        (signed, is_settled): (&SignedTokens, bool),
        now_us: u64,
    ) -> Vec<Due> {
        self.drop_closed();
        let is_ready =
            |held: &Held| held.is_ready(applied_index(held.origin, &held.call), signed, is_settled);
        let is_brought = |held: &Held| held.awaited != Awaited::Turn && is_ready(held);
        if !self.calls.iter().any(|held| is_brought(held) || held.deadline_us <= now_us) {
            return Vec::new();
        }
        let (mut waiting, mut given_up) = (BTreeSet::new(), BTreeSet::new());
        let mut due = Vec::new();
        for held in std::mem::take(&mut self.calls) {
            if waiting.contains(&held.origin) {
                self.calls.push_back(held);
                continue;
            }
            let is_ready = is_ready(&held) && !given_up.contains(&held.origin);
            if !is_ready && now_us < held.deadline_us && !given_up.contains(&held.origin) {
                waiting.insert(held.origin);
                self.calls.push_back(held);
                continue;
            }
            if !is_ready {
                given_up.insert(held.origin);
            }
            let Held { origin, claim, call, .. } = held;
            due.push(Due { origin, claim, call, is_ready });
        }
        self.streams = waiting;
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::AuthCall;
    use crate::input::{ConnectionId, CoreId};

    fn origin(stream: u64) -> Origin {
        Origin { core: CoreId(0), group: Default::default(), connection: ConnectionId(1), stream }
    }

    fn hold(held: &mut HeldCalls, index: u64, deadline_us: u64, stream: u64) -> bool {
        let call = Call::LeaseKeepAlive { id: index as i64 };
        let awaited = if index == 0 { Awaited::Turn } else { Awaited::Entry(index) };
        held.hold((awaited, deadline_us), origin(stream), Claim::Anonymous, call).is_ok()
    }

    /// Returns the stream of each due call, and whether the call is ready.
    fn due(held: &mut HeldCalls, applied_index: u64, now_us: u64) -> Vec<(u64, bool)> {
        let due = held.take_due(|_, _| applied_index, (&SignedTokens::default(), true), now_us);
        due.iter().map(|due| (due.origin.stream, due.is_ready)).collect()
    }

    #[test]
    fn a_stream_keeps_its_order_and_waits_once() {
        let mut held = HeldCalls { memory: MemoryBudget::new(8 << 20, 0), ..HeldCalls::default() };
        for (index, deadline_us, stream) in [(9, 100, 1), (0, 110, 1), (5, 120, 2), (0, 130, 2)] {
            assert!(hold(&mut held, index, deadline_us, stream));
        }
        assert_eq!(due(&mut held, 4, 50), []);
        assert_eq!(due(&mut held, 5, 50), [(2, true), (2, true)]);
        assert!(held.has(origin(1)) && !held.has(origin(2)));
        assert_eq!(held.next_deadline_us(), Some(100));
        // The call behind one that timed out fails with it.
        assert_eq!(due(&mut held, 5, 100), [(1, false), (1, false)]);
        assert_eq!(held.memory.used_bytes(), 0);
        assert!(hold(&mut held, 9, 100, 3));
        held.forget(origin(3));
        assert_eq!((due(&mut held, 9, 200), held.memory.used_bytes()), (Vec::new(), 0));
    }

    #[test]
    fn they_are_bounded() {
        let mut held = HeldCalls { memory: MemoryBudget::new(8 << 20, 0), ..HeldCalls::default() };
        let role = AuthCall::RoleGet { role: "r".repeat(1 << 20) };
        let call = || Call::Auth(role.clone());
        let accepted = (0..20).filter(|_| {
            held.hold((Awaited::Entry(9), 9), origin(1), Claim::Anonymous, call()).is_ok()
        });
        assert_eq!(accepted.count(), 7);
        held.forget(origin(1));
        assert!(
            (4_000..100_000).contains(&(0..100_000).filter(|_| hold(&mut held, 9, 9, 1)).count())
        );
    }
}
