//! Holds the calls for hosted groups that do not serve yet: their files are being opened, they have no
//! leader since the start, or this core has not been sent their creation.
//!
//! Invariants:
//! - No call reaches a replica before its first entries are applied. They turn on authentication if
//!   the keyspace begins with it.
//! - The calls for one group keep their order.
//! - The calls are bounded in number, size and time.

use std::collections::VecDeque;

use api::keyspace::GroupKey;

use crate::call::{Call, Message, Origin, Outcome, Unavailable, WatchNotice, WatchNoticeKind};

const CALLS_MAX: usize = 16 * 1024;
const SIZE_BYTES_MAX: usize = 32 << 20;

#[derive(Debug, Default)]
pub(super) struct HeldCalls {
    /// Each with its deadline, oldest first.
    calls: VecDeque<(u64, Origin, Call)>,
    size_bytes: usize,
}

impl HeldCalls {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// Holds a call, or returns its refusal.
    pub fn hold(&mut self, origin: Origin, call: Call, deadline_us: u64) -> Option<Message> {
        if let Call::WatchStreamClosed = call {
            self.take_if(|held, _| held == origin);
            return None;
        }
        let size_bytes = self.size_bytes + size_of_call(&call);
        if CALLS_MAX <= self.calls.len() || (SIZE_BYTES_MAX < size_bytes && !self.is_empty()) {
            return refusal(origin, call, Unavailable::TooManyRequests);
        }
        self.size_bytes = size_bytes;
        self.calls.push_back((deadline_us, origin, call));
        None
    }

    /// Takes the calls for one group.
    pub fn take_for(&mut self, group: GroupKey) -> Vec<(Origin, Call)> {
        self.take_if(|origin, _| origin.group == group)
    }

    pub fn take_overdue(&mut self, now_us: u64) -> Vec<(Origin, Call)> {
        match self.next_deadline_us().is_some_and(|deadline_us| deadline_us <= now_us) {
            true => self.take_if(|_, deadline_us| deadline_us <= now_us),
            false => Vec::new(),
        }
    }

    fn take_if(&mut self, is_taken: impl Fn(Origin, u64) -> bool) -> Vec<(Origin, Call)> {
        let mut taken = Vec::new();
        for (deadline_us, origin, call) in std::mem::take(&mut self.calls) {
            if is_taken(origin, deadline_us) {
                self.size_bytes -= size_of_call(&call);
                taken.push((origin, call));
            } else {
                self.calls.push_back((deadline_us, origin, call));
            }
        }
        taken
    }

    pub fn next_deadline_us(&self) -> Option<u64> {
        self.calls.front().map(|(deadline_us, ..)| *deadline_us)
    }
}

/// The part of a call that a client can make large.
fn size_of_call(call: &Call) -> usize {
    match call {
        Call::Claimed(_, call) => size_of_call(call),
        Call::Propose { command, .. } => command.len(),
        Call::ReadTxn { command, .. } => command.len(),
        Call::Range(range) => range.request().key.len() + range.request().range_end.len(),
        Call::WatchCreate(create) => create.key.len() + create.range_end.len(),
        _ => 0,
    }
}

/// What the caller is sent if no replica takes its call.
pub(super) fn refusal(origin: Origin, call: Call, why: Unavailable) -> Option<Message> {
    match call.split_claim().1 {
        Call::WatchCreate(_) => {
            let kind = WatchNoticeKind::RefusedStopped;
            let notice = WatchNotice { origin, watch_id: -1, raft_term: 0, revision: 0, kind };
            Some(Message::Watch(notice))
        }
        call => call.has_response().then(|| Message::response(origin, 0, Outcome::Failed(why))),
    }
}
