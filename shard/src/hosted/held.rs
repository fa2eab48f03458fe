//! Holds the calls for hosted groups that do not serve yet: their files are being opened, they have no
//! leader since the start, or this core has not been sent their creation.
//!
//! Invariants:
//! - No call reaches a replica before its first entries are applied. They turn on authentication if
//!   the keyspace begins with it.
//! - The calls for one group keep their order.
//! - The calls are bounded in number, size and time.

use std::collections::VecDeque;

use api::Charge;
use api::keyspace::GroupKey;

use crate::call::{Call, Message, Origin, Outcome, Unavailable, WatchNotice, WatchNoticeKind};
use crate::core_memory::CoreMemory;

const CALLS_MAX: usize = 16 * 1024;

/// A call with its deadline.
type Held = (u64, Origin, Call, Charge);

#[derive(Debug, Default)]
pub(super) struct HeldCalls {
    /// Oldest first.
    calls: VecDeque<Held>,
}

impl HeldCalls {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// Holds a call, or returns its refusal.
    pub fn hold(
        &mut self,
        origin: Origin,
        call: Call,
        deadline_us: u64,
        memory: &CoreMemory,
    ) -> Option<Message> {
        if let Call::WatchStreamClosed = call {
            self.take_if(|held, _| held == origin);
            return None;
        }
        match call {
            Call::Withdraw => {
                let (_, call) = self.take_if(|held, _| held == origin).pop()?;
                return refusal(origin, call, Unavailable::Canceled);
            }
            Call::Abandon | Call::AbandonAll => {
                let stream = |held: Origin| {
                    if let Call::Abandon = call { origin.stream } else { held.stream }
                };
                self.take_if(|held, _| held == Origin { stream: stream(held), ..origin });
                return None;
            }
            _ => {}
        }
        let charge =
            memory.unchecked_calls(origin.group).try_charge(size_of::<Held>() + call.heap_bytes());
        let Some(charge) = charge.filter(|_| self.calls.len() < CALLS_MAX) else {
            let why = Unavailable::for_lack_of_memory(&call);
            return refusal(origin, call, why);
        };
        self.calls.push_back((deadline_us, origin, call, charge));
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
        for (deadline_us, origin, call, charge) in std::mem::take(&mut self.calls) {
            if is_taken(origin, deadline_us) {
                taken.push((origin, call));
            } else {
                self.calls.push_back((deadline_us, origin, call, charge));
            }
        }
        taken
    }

    pub fn next_deadline_us(&self) -> Option<u64> {
        self.calls.front().map(|(deadline_us, ..)| *deadline_us)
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
