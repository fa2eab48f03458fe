//! What a watch of the binary protocol still has to be told.
//!
//! Invariants: what waits for credit or room stays in order; the end overtakes nothing before it.
//! Source: docs/format/wire.md, rules 3 and 4.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

use api::wire::{Delivery, Outbox, WatchCanceled, WireResponseHeader};
use api::{Charge, EventList, status};
use net::etcd::cancel_reason;

use crate::call::{Call, WatchNotice, WatchNoticeKind};
use crate::input::ConnectionId;
use crate::metrics::Scalar;
use crate::session::Context;

/// What one watch still has to be told.
#[derive(Default)]
pub(super) struct Watch {
    pub backlog: VecDeque<Backlog>,
}

/// Where a watch stands after it was told what could be told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatchState {
    /// Something waits for credit or room.
    Backlogged,
    /// Nothing is owed.
    Drained,
    /// It was told its end.
    Ended,
}

pub(super) enum Backlog {
    Events {
        header: WireResponseHeader,
        events: Arc<EventList>,
        credit_bytes: usize,
        _charge: Charge,
    },
    Progress(WireResponseHeader),
    Canceled {
        header: WireResponseHeader,
        compact_revision: i64,
        reason: Cow<'static, str>,
    },
}

impl Backlog {
    /// What a notice says behind the events before it; `None` if it is told at once, since the watch begins.
    pub fn from_notice(notice: &WatchNotice) -> Option<Backlog> {
        let header = WireResponseHeader { revision: notice.revision, raft_term: notice.raft_term };
        let mut compact_revision = 0;
        let reason = match notice.kind {
            WatchNoticeKind::Created => return None,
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
            WatchNoticeKind::RefusedAuth(reject) => {
                let reason = status::from_reject(reject).to_string().into();
                return Some(Backlog::Canceled { header, compact_revision, reason });
            }
        };
        Some(Backlog::Canceled { header, compact_revision, reason: reason.into() })
    }
}

impl Watch {
    /// Bytes of the events that wait for credit or room.
    pub fn backlog_bytes(&self) -> usize {
        let size_bytes = |owed: &Backlog| match owed {
            Backlog::Events { credit_bytes, .. } => *credit_bytes,
            Backlog::Progress(_) | Backlog::Canceled { .. } => 0,
        };
        self.backlog.iter().map(size_bytes).sum()
    }

    /// There is more to tell. Of two progress notices with nothing between them the newer one says all: a
    /// client may ask for them without end, and take none.
    pub fn enqueue(&mut self, owed: Backlog) {
        match (self.backlog.back_mut(), owed) {
            (Some(Backlog::Progress(last)), Backlog::Progress(newer)) => *last = newer,
            (_, owed) => self.backlog.push_back(owed),
        }
    }

    /// Tells as much as credit and room allow; what was taken is credited to the replica.
    pub fn drain(
        &mut self,
        connection: ConnectionId,
        id: u64,
        outbox: &mut Outbox,
        context: &mut Context,
    ) -> WatchState {
        while let Some(first) = self.backlog.front() {
            match first {
                Backlog::Events { header, events, credit_bytes, .. } => {
                    let is_over = outbox.watch_credit_bytes(id).is_none();
                    let sent = !is_over
                        && matches!(
                            outbox.watch_events(id, *header, events),
                            Delivery::Sent { .. }
                        );
                    if !is_over && !sent {
                        return WatchState::Backlogged;
                    }
                    let size_bytes = *credit_bytes;
                    context.call(connection, id, Call::WatchCredit { size_bytes });
                }
                Backlog::Progress(header) => outbox.watch_progress(id, *header),
                Backlog::Canceled { header, compact_revision, reason } => {
                    let (compact_revision, reason) = (*compact_revision, &**reason);
                    let canceled = WatchCanceled { compact_revision, reason };
                    outbox.watch_canceled(id, *header, canceled);
                    context.metrics.subtract(Scalar::WatchStreams, 1);
                    context.call(connection, id, Call::WatchStreamClosed);
                    return WatchState::Ended;
                }
            }
            self.backlog.pop_front();
        }
        WatchState::Drained
    }
}

const TOO_MANY: &str = "etcdserver: too many requests";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_progress_notices_are_merged() {
        let progress = |revision| Backlog::Progress(WireResponseHeader { revision, raft_term: 1 });
        let mut watch = Watch::default();
        (1..100).for_each(|revision| watch.enqueue(progress(revision)));
        let header = WireResponseHeader { revision: 100, raft_term: 1 };
        let events = Arc::default();
        watch.enqueue(Backlog::Events {
            header,
            events,
            credit_bytes: 0,
            _charge: Charge::default(),
        });
        (100..200).for_each(|revision| watch.enqueue(progress(revision)));
        let revisions = watch.backlog.iter().map(|owed| match owed {
            Backlog::Progress(header) | Backlog::Events { header, .. } => header.revision,
            Backlog::Canceled { .. } => 0,
        });
        assert_eq!(revisions.collect::<Vec<_>>(), [99, 100, 199]);
    }
}
