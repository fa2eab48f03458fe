//! Joins the fragments in which a watch receives a large revision, so that its user sees one message.
//!
//! Invariant: a fragment's credit is returned at once, and only once. A revision may exceed the watch's window.
//!
//! Source: docs/format/wire.md.

use std::collections::BTreeMap;

use super::limits::RESPONSE_SIZE_BYTES_MAX;
use super::outbox::events_cost_bytes;
use crate::EventList;

/// The watches that have received a fragment, by ID.
#[derive(Debug, Default)]
pub(super) struct Fragments(BTreeMap<u64, Joined>);

#[derive(Debug, Default)]
struct Joined {
    events: EventList,
    /// The credit that was returned before the user has read its events.
    advanced_bytes: i64,
    is_given_up: bool,
}

/// What became of a fragment.
pub(super) enum Added {
    /// It is kept, and this much credit is to be returned.
    Kept(i64),
    /// There are too many, so the watch must be canceled.
    TooLarge,
    /// It was under way when that happened.
    Dropped,
}

impl Fragments {
    pub(super) fn add(&mut self, watch_id: u64, events: &EventList) -> Added {
        let (joined, cost_bytes) = (self.0.entry(watch_id).or_default(), events_cost_bytes(events));
        if joined.is_given_up {
            return Added::Dropped;
        }
        // No window holds back the earlier revisions that the user has not read.
        if (RESPONSE_SIZE_BYTES_MAX as i64) < joined.advanced_bytes + cost_bytes {
            *joined = Joined { is_given_up: true, ..Joined::default() };
            return Added::TooLarge;
        }
        events.iter().for_each(|event| joined.events.push(event));
        joined.advanced_bytes += cost_bytes;
        Added::Kept(cost_bytes)
    }

    /// Puts a watch's fragments before its `last` events. Returns `None` if the watch was given up.
    #[inline]
    pub(super) fn complete(&mut self, watch_id: u64, last: EventList) -> Option<EventList> {
        match self.0.get_mut(&watch_id) {
            Some(joined) if joined.is_given_up => None,
            Some(joined) if !joined.events.is_empty() => {
                last.iter().for_each(|event| joined.events.push(event));
                Some(std::mem::take(&mut joined.events))
            }
            _ => Some(last),
        }
    }

    /// The part of a user's credit that the server does not have yet.
    #[inline]
    pub(super) fn settle(&mut self, watch_id: u64, credit_bytes: i64) -> i64 {
        let Some(joined) = self.0.get_mut(&watch_id) else { return credit_bytes };
        // The fragments of an incomplete revision cannot have been read.
        let settled_bytes =
            credit_bytes.min(joined.advanced_bytes - events_cost_bytes(&joined.events));
        joined.advanced_bytes -= settled_bytes;
        credit_bytes - settled_bytes
    }

    /// The server has ended a watch or a request. Returns whether its user knows that already.
    pub(super) fn end(&mut self, id: u64) -> bool {
        self.0.remove(&id).is_some_and(|joined| joined.is_given_up)
    }
}
