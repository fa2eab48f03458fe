//! The calls in flight on one connection: where a session leaves each result, and whom it wakes.
//!
//! Invariants:
//! - A session finishes each call exactly once, even if the caller has gone.
//! - A slot is reused only after its call has finished and its caller has left.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::task::{Poll, Waker};

use slab::Slab;

use super::error::CallError;
use super::model::Reply;

/// Identifies a call in [`Calls`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CallId(usize);

enum Slot {
    Waiting(Option<Waker>),
    Finished(Result<Reply, CallError>),
    Abandoned,
}

/// The calls of one connection.
#[derive(Default)]
pub(super) struct Calls {
    slots: Slab<Slot>,
    unfinished: usize,
}

impl Calls {
    pub fn begin(&mut self) -> CallId {
        self.unfinished += 1;
        CallId(self.slots.insert(Slot::Waiting(None)))
    }

    /// The number of calls that still wait for the server.
    pub fn unfinished(&self) -> usize {
        self.unfinished
    }

    pub fn finish(&mut self, call: CallId, result: Result<Reply, CallError>) {
        self.unfinished -= 1;
        match std::mem::replace(&mut self.slots[call.0], Slot::Finished(result)) {
            Slot::Waiting(Some(waker)) => waker.wake(),
            Slot::Waiting(None) => {}
            Slot::Abandoned => drop(self.slots.remove(call.0)),
            Slot::Finished(_) => unreachable!("a call finishes once"),
        }
    }

    /// Takes the result, or arranges for `waker` to be woken when there is one.
    pub fn poll(&mut self, call: CallId, waker: &Waker) -> Poll<Result<Reply, CallError>> {
        if let Slot::Waiting(stored) = &mut self.slots[call.0] {
            *stored = Some(waker.clone());
            return Poll::Pending;
        }
        match self.slots.remove(call.0) {
            Slot::Finished(result) => Poll::Ready(result),
            _ => unreachable!("an abandoned call is not polled"),
        }
    }

    /// Records that the caller has gone. Returns whether the call was unfinished.
    pub fn abandon(&mut self, call: CallId) -> bool {
        let slot = std::mem::replace(&mut self.slots[call.0], Slot::Abandoned);
        let is_unfinished = matches!(slot, Slot::Waiting(_));
        if !is_unfinished {
            self.slots.remove(call.0);
        }
        is_unfinished
    }
}

/// A map from the IDs that this client assigns. They are consecutive, so one multiplication
/// spreads them well.
pub(super) type IdMap<T> = HashMap<u64, T, BuildHasherDefault<IdHasher>>;

#[derive(Default)]
pub(super) struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64(self.0 ^ u64::from(*byte)));
    }

    fn write_u64(&mut self, id: u64) {
        self.0 = id.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn finish(&self) -> u64 {
        self.0 ^ (self.0 >> 32)
    }
}
