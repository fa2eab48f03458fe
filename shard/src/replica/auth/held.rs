//! Calls with a token that is not known yet, because the entry that brings it is not applied here or because it
//! is still being read, and what follows them on their streams.
//!
//! Invariants: calls of one stream keep their order; none waits longer than its own time, and what stands
//! behind one that waited in vain goes with it; all of them are bounded, in number and in bytes.

use std::collections::{BTreeSet, VecDeque};

use super::signed::SignedTokens;
use crate::call::{AuthCall, Call, Claim, MemberChange, Origin};

/// Calls that wait; more are refused.
const CALLS_MAX: usize = 1_024;
/// What they may hold together.
const SIZE_BYTES_MAX: usize = 8 << 20;

#[derive(Debug, Default)]
pub(crate) struct HeldCalls {
    calls: VecDeque<Held>,
    size_bytes: usize,
}

#[derive(Debug)]
struct Held {
    awaited: Awaited,
    deadline_us: u64,
    origin: Origin,
    claim: Claim,
    call: Call,
    size_bytes: usize,
}

/// What a call waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// Who stands before it on its stream.
    Turn,
    /// The entry of this index.
    Entry(u64),
    /// What its signed token says.
    Verification,
}

impl Held {
    /// Whether what it waits for has come, but for its turn.
    fn is_ready(&self, applied_index: u64, signed: &SignedTokens) -> bool {
        match (self.awaited, &self.claim) {
            (Awaited::Entry(index), _) => index <= applied_index,
            (Awaited::Verification, Claim::Token(token)) => !signed.is_verifying(token),
            _ => true,
        }
    }
}

/// A call that waits no longer.
#[derive(Debug)]
pub(crate) struct Due {
    pub origin: Origin,
    pub claim: Claim,
    pub call: Call,
    /// What it waited for has come; otherwise it waited in vain.
    pub is_ready: bool,
}

impl HeldCalls {
    /// Whether no call waits.
    pub fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// Whether a call of this stream waits.
    pub fn has(&self, origin: Origin) -> bool {
        self.calls.iter().any(|held| held.origin == origin)
    }

    /// Keeps a call, or gives it back if there is no room.
    pub fn hold(
        &mut self,
        (awaited, deadline_us): (Awaited, u64),
        origin: Origin,
        claim: Claim,
        call: Call,
    ) -> Result<(), Call> {
        let size_bytes = size_bytes_of(&claim, &call);
        // A single request may be larger than the bound.
        let is_full = !self.is_empty() && SIZE_BYTES_MAX < self.size_bytes + size_bytes;
        if is_full || CALLS_MAX <= self.calls.len() {
            return Err(call);
        }
        self.size_bytes += size_bytes;
        self.calls.push_back(Held { awaited, deadline_us, origin, claim, call, size_bytes });
        Ok(())
    }

    /// The stream is gone.
    pub fn forget(&mut self, origin: Origin) {
        self.calls.retain(|held| held.origin != origin);
        self.size_bytes = self.calls.iter().map(|held| held.size_bytes).sum();
    }

    /// When the next one has waited long enough.
    pub fn next_deadline_us(&self) -> Option<u64> {
        self.calls.front().map(|held| held.deadline_us)
    }

    /// Takes those that wait no longer, in order.
    pub fn take_due(&mut self, applied_index: u64, signed: &SignedTokens, now_us: u64) -> Vec<Due> {
        let is_brought =
            |held: &Held| held.awaited != Awaited::Turn && held.is_ready(applied_index, signed);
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
            let is_ready = held.is_ready(applied_index, signed) && !given_up.contains(&held.origin);
            if !is_ready && now_us < held.deadline_us && !given_up.contains(&held.origin) {
                waiting.insert(held.origin);
                self.calls.push_back(held);
                continue;
            }
            if !is_ready {
                given_up.insert(held.origin);
            }
            self.size_bytes -= held.size_bytes;
            let Held { origin, claim, call, .. } = held;
            due.push(Due { origin, claim, call, is_ready });
        }
        due
    }
}

/// What a call that waits holds, about.
fn size_bytes_of(claim: &Claim, call: &Call) -> usize {
    let token_size_bytes = if let Claim::Token(token) = claim { token.len() } else { 0 };
    let own_size_bytes = match call {
        Call::Propose { command, .. } => command.len(),
        Call::ReadTxn { command, .. } => command.len(),
        Call::Range(range) => range.request().key.len() + range.request().range_end.len(),
        Call::WatchCreate(watch) => watch.key.len() + watch.range_end.len(),
        Call::MemberChange(
            MemberChange::Add { peer_urls, .. } | MemberChange::Update { peer_urls, .. },
        ) => peer_urls.iter().map(String::len).sum(),
        Call::Auth(call) => match call {
            AuthCall::UserGet { name } | AuthCall::RoleGet { role: name } => name.len(),
            AuthCall::UserAdd { name, password } => {
                name.len() + password.as_ref().map_or(0, String::len)
            }
            AuthCall::UserChangePassword { name, password }
            | AuthCall::Authenticate { name, password }
            | AuthCall::Login { name, password } => name.len() + password.len(),
            AuthCall::Status | AuthCall::UserList | AuthCall::RoleList => 0,
        },
        Call::Claimed(_, call) => size_bytes_of(&Claim::Anonymous, call),
        Call::MemberChange(MemberChange::Remove { .. } | MemberChange::Promote { .. })
        | Call::LeaseKeepAlive { .. }
        | Call::LeaseTimeToLive { .. }
        | Call::LeaseLeases
        | Call::Status
        | Call::Defragment
        | Call::Downgrade(_)
        | Call::Hash
        | Call::HashKv { .. }
        | Call::Backup
        | Call::AlarmList { .. }
        | Call::MemberList { .. }
        | Call::ClusterUpgrade
        | Call::MoveLeader { .. }
        | Call::Health { .. }
        | Call::WatchCancel { .. }
        | Call::WatchProgress { .. }
        | Call::WatchCredit { .. }
        | Call::WatchStreamClosed
        | Call::Abandon
        | Call::AbandonAll => 0,
    };
    size_of::<Held>() + token_size_bytes + own_size_bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::{ConnectionId, CoreId};

    fn origin(stream: u64) -> Origin {
        Origin { core: CoreId(0), connection: ConnectionId(1), stream }
    }

    fn hold(early: &mut HeldCalls, index: u64, deadline_us: u64, stream: u64) -> bool {
        let call = Call::LeaseKeepAlive { id: index as i64 };
        let awaited = if index == 0 { Awaited::Turn } else { Awaited::Entry(index) };
        early.hold((awaited, deadline_us), origin(stream), Claim::Anonymous, call).is_ok()
    }

    /// Streams of what is due, and whether it goes on.
    fn due(early: &mut HeldCalls, applied_index: u64, now_us: u64) -> Vec<(u64, bool)> {
        let due = early.take_due(applied_index, &SignedTokens::default(), now_us);
        due.iter().map(|due| (due.origin.stream, due.is_ready)).collect()
    }

    #[test]
    fn a_stream_keeps_its_order_and_waits_once() {
        let mut early = HeldCalls::default();
        for (index, deadline_us, stream) in [(9, 100, 1), (0, 110, 1), (5, 120, 2), (0, 130, 2)] {
            assert!(hold(&mut early, index, deadline_us, stream));
        }
        assert_eq!(due(&mut early, 4, 50), []);
        assert_eq!(due(&mut early, 5, 50), [(2, true), (2, true)]);
        assert!(early.has(origin(1)) && !early.has(origin(2)));
        assert_eq!(early.next_deadline_us(), Some(100));
        // Whoever stands behind it does not begin to wait anew.
        assert_eq!(due(&mut early, 5, 100), [(1, false), (1, false)]);
        assert_eq!(early.size_bytes, 0);
        assert!(hold(&mut early, 9, 100, 3));
        early.forget(origin(3));
        assert_eq!((due(&mut early, 9, 200), early.size_bytes), (Vec::new(), 0));
    }

    #[test]
    fn one_call_may_be_larger_than_the_bound() {
        let mut early = HeldCalls::default();
        let call = Call::Auth(AuthCall::RoleGet { role: "r".repeat(SIZE_BYTES_MAX + 1) });
        assert!(early.hold((Awaited::Entry(9), 9), origin(1), Claim::Anonymous, call).is_ok());
        assert!(!hold(&mut early, 9, 9, 2));
    }

    #[test]
    fn they_are_bounded() {
        let mut early = HeldCalls::default();
        let role = AuthCall::RoleGet { role: "r".repeat(1 << 20) };
        let call = || Call::Auth(role.clone());
        let held = (0..20).filter(|_| {
            early.hold((Awaited::Entry(9), 9), origin(1), Claim::Anonymous, call()).is_ok()
        });
        assert_eq!(held.count(), 7);
        early.forget(origin(1));
        assert_eq!((0..2 * CALLS_MAX).filter(|_| hold(&mut early, 9, 9, 1)).count(), CALLS_MAX);
    }
}
