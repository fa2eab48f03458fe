//! Queues the unsent events and notifications of one watch on corestone's binary client protocol.
//! They wait until the client's flow-control allowance (its *credit*) and the connection's output
//! buffer permit sending them.
//!
//! Invariants:
//! - Queued messages are sent in order, so the notice that a watch was canceled never overtakes its
//!   events.
//! - A watch that is created without credit has no backlog until it gets some. So one that was ended
//!   for being unread, and that its client has resumed, does not take the memory again.
//!
//! Source: docs/format/wire.md.

use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use api::wire::{Delivery, EventsMessage, Outbox, WatchCanceled, WireResponseHeader};
use api::{Charge, status};
use net::etcd::cancel_reason;

use crate::call::{Call, WatchNotice, WatchNoticeKind};
use crate::ids::ConnectionId;
use crate::limits::{CREDIT_PORTION_BYTES, WATCH_CREDIT_BYTES};
use crate::metrics::Scalar;
use crate::session::Context;
use crate::session::route::Route;

/// One watch and its unsent items.
pub(super) struct Watch {
    /// The shard that serves the watch.
    pub route: Route,
    pub backlog: VecDeque<Backlog>,
    /// Sent events whose credit the replica has not got back yet.
    uncredited_bytes: usize,
    /// The events that have left the backlog.
    pub drained_bytes: i64,
    /// The replica has confirmed the watch, and would no longer ignore credit for it.
    pub is_created: bool,
    /// The replica has yet to get its first credit.
    lacks_credit: bool,
}

/// The watches that have a backlog, by what it waits for.
#[derive(Default)]
pub(super) struct Backlogged {
    /// For the connection's output.
    pub congested: BTreeSet<u64>,
    /// For their own credit.
    pub unread: BTreeSet<u64>,
}

impl Backlogged {
    pub fn insert(&mut self, id: u64, outbox: &Outbox) {
        let (from, to) = match outbox.watch_credit_bytes(id) {
            Some(..=0) => (&mut self.congested, &mut self.unread),
            _ => (&mut self.unread, &mut self.congested),
        };
        from.remove(&id);
        to.insert(id);
    }

    pub fn remove(&mut self, id: u64) {
        self.congested.remove(&id);
        self.unread.remove(&id);
    }
}

/// A watch's state after an attempt to send its backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatchState {
    /// Some items still wait for credit or output capacity.
    Backlogged,
    /// The backlog is empty.
    Drained,
    /// The cancellation was sent.
    Ended,
}

pub(super) enum Backlog {
    Events { message: Arc<EventsMessage>, credit_bytes: usize, _charge: Charge },
    Progress(WireResponseHeader),
    Canceled { header: WireResponseHeader, compact_revision: i64, reason: Cow<'static, str> },
}

impl Backlog {
    /// The backlog item for a notice. Returns `None` for `Created`, which is sent at once.
    pub fn from_notice(notice: &WatchNotice) -> Option<Backlog> {
        let header = WireResponseHeader { revision: notice.revision, raft_term: notice.raft_term };
        let mut compact_revision = 0;
        let reason = match notice.kind {
            WatchNoticeKind::Created => return None,
            WatchNoticeKind::AllRevoked(_) | WatchNoticeKind::Position => {
                unreachable!("the session drops these")
            }
            WatchNoticeKind::Progress => return Some(Backlog::Progress(header)),
            WatchNoticeKind::Canceled | WatchNoticeKind::CanceledCompacted => "",
            WatchNoticeKind::Compacted { compact_revision: oldest, is_too_large } => {
                compact_revision = oldest;
                if is_too_large { cancel_reason::REVISION_TOO_LARGE } else { "" }
            }
            WatchNoticeKind::RefusedDuplicateId => cancel_reason::WATCH_ID_DUPLICATE,
            WatchNoticeKind::RefusedNegativeStart => cancel_reason::START_REVISION_NEGATIVE,
            WatchNoticeKind::RefusedEmptyRange => cancel_reason::RANGE_EMPTY,
            WatchNoticeKind::RefusedTooMany => TOO_MANY,
            WatchNoticeKind::RefusedStopped => cancel_reason::SERVER_STOPPED,
            WatchNoticeKind::RefusedAuth(reject) | WatchNoticeKind::Revoked(reject) => {
                let reason = status::from_reject(reject).to_string().into();
                return Some(Backlog::Canceled { header, compact_revision, reason });
            }
        };
        Some(Backlog::Canceled { header, compact_revision, reason: reason.into() })
    }
}

impl Watch {
    pub fn new(route: Route, lacks_credit: bool) -> Watch {
        Watch {
            route,
            backlog: VecDeque::with_capacity(1),
            uncredited_bytes: 0,
            drained_bytes: 0,
            is_created: false,
            lacks_credit,
        }
    }

    /// Makes the replica release a watch that has ended here.
    pub fn end(&self, id: (ConnectionId, u64), context: &mut Context) {
        context.metrics.subtract(Scalar::WatchStreams, 1);
        context.send(self.route, id, Call::WatchStreamClosed);
    }

    /// Returns the credit for sent events to the replica.
    #[inline]
    pub fn on_sent(&mut self, id: (ConnectionId, u64), credit_bytes: usize, context: &mut Context) {
        self.uncredited_bytes += credit_bytes;
        if CREDIT_PORTION_BYTES <= self.uncredited_bytes {
            let size_bytes = std::mem::take(&mut self.uncredited_bytes);
            context.send(self.route, id, Call::WatchCredit { size_bytes });
        }
    }

    /// The size of the events in the backlog.
    pub fn backlog_bytes(&self) -> usize {
        let size_bytes = |item: &Backlog| match item {
            Backlog::Events { credit_bytes, .. } => *credit_bytes,
            Backlog::Progress(_) | Backlog::Canceled { .. } => 0,
        };
        self.backlog.iter().map(size_bytes).sum()
    }

    /// Appends an item. A progress notice replaces one directly before it, because a client could
    /// request progress indefinitely without reading.
    pub fn enqueue(&mut self, item: Backlog) {
        match (self.backlog.back_mut(), item) {
            (Some(Backlog::Progress(last)), Backlog::Progress(newer)) => *last = newer,
            (_, item) => self.backlog.push_back(item),
        }
    }

    /// Sends as much as client credit and output capacity allow, and returns the credit for sent
    /// events to the replica.
    pub fn drain(
        &mut self,
        connection: ConnectionId,
        id: u64,
        outbox: &mut Outbox,
        context: &mut Context,
    ) -> WatchState {
        if self.lacks_credit && self.is_created && Some(0) < outbox.watch_credit_bytes(id) {
            self.lacks_credit = false;
            self.on_sent((connection, id), WATCH_CREDIT_BYTES, context);
        }
        while let Some(first) = self.backlog.front() {
            match first {
                Backlog::Events { message, credit_bytes, .. } => {
                    if !try_send(outbox, id, message) {
                        return WatchState::Backlogged;
                    }
                    self.drained_bytes += *credit_bytes as i64;
                    self.on_sent((connection, id), *credit_bytes, context);
                }
                Backlog::Progress(header) => outbox.watch_progress(id, *header),
                Backlog::Canceled { header, compact_revision, reason } => {
                    let (compact_revision, reason) = (*compact_revision, &**reason);
                    let canceled = WatchCanceled { compact_revision, reason };
                    outbox.watch_canceled(id, *header, canceled);
                    self.end((connection, id), context);
                    return WatchState::Ended;
                }
            }
            self.backlog.pop_front();
        }
        self.backlog.shrink_to(1);
        WatchState::Drained
    }
}

/// Returns false if the events must wait. Those of a watch that has ended are dropped.
#[inline]
pub(super) fn try_send(outbox: &mut Outbox, id: u64, message: &EventsMessage) -> bool {
    matches!(outbox.watch_events(id, message), Delivery::Sent { .. })
        || outbox.watch_credit_bytes(id).is_none()
}

const TOO_MANY: &str = "etcdserver: too many requests";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_progress_notices_are_merged() {
        let progress = |revision| Backlog::Progress(WireResponseHeader { revision, raft_term: 1 });
        let mut watch = Watch::new(Route::OWN, false);
        (1..100).for_each(|revision| watch.enqueue(progress(revision)));
        let header = WireResponseHeader { revision: 100, raft_term: 1 };
        let event =
            api::Event { event_type: api::EventType::Put, kv: Default::default(), prev_kv: None };
        watch.enqueue(Backlog::Events {
            message: Arc::new(EventsMessage::new(header, &[event].into_iter().collect())),
            credit_bytes: 0,
            _charge: Charge::default(),
        });
        (100..200).for_each(|revision| watch.enqueue(progress(revision)));
        let revisions = watch.backlog.iter().map(|item| match item {
            Backlog::Progress(header) => Some(header.revision),
            Backlog::Events { .. } | Backlog::Canceled { .. } => None,
        });
        assert_eq!(revisions.collect::<Vec<_>>(), [Some(99), None, Some(199)]);
    }
}
