//! Keeps each request in progress on a binary-protocol connection, other than watches: the shard that
//! it went to, and a record for the log lines about slow requests and failed logins.
//!
//! Request IDs increase and are usually consecutive, so the requests are in a queue in which an ID
//! gives a position. The shards of a keyspace respond in any order.
//!
//! Invariants:
//! - The queue is sorted by request ID.
//! - Requests that end out of order leave gaps. These are at most half of the entries, or at most
//!   [`GAPS_KEPT_MAX`].

use std::collections::VecDeque;

use api::wire::{ClusterRequest, HistoryPoint, Request};
use net::etcd::method::Method;

use crate::ids::ConnectionId;
use crate::session::call_record::{Api, CallRecord};

/// This many gaps are left in place, because removing them makes every later request a search.
const GAPS_KEPT_MAX: usize = 1024;

/// A request that waits for a replica.
pub(super) struct Pending {
    /// The shard's number on the connection.
    pub shard: u16,
    pub kind: Kind,
}

/// What else a response needs to know about its request.
pub(super) enum Kind {
    Logged(CallRecord),
    Unlogged,
    /// Only the leader is taken from the replica's status.
    Leader,
    /// The point is compared with the history in the replica's status.
    History(HistoryPoint),
    Import,
}

/// The requests in progress on one connection, by ID.
#[derive(Default)]
pub(super) struct InFlight {
    requests: VecDeque<(u64, Option<Pending>)>,
    gaps: usize,
}

impl InFlight {
    /// Adds a request, whose ID must be higher than all earlier ones.
    #[inline]
    pub fn begin(&mut self, id: u64, shard: u16, kind: Kind) {
        self.requests.push_back((id, Some(Pending { shard, kind })));
    }

    /// Like [`InFlight::begin`]. A record is large, so the caller completes it in its place.
    #[inline]
    pub fn begin_logged(&mut self, id: u64, shard: u16, record: CallRecord) -> &mut CallRecord {
        self.begin(id, shard, Kind::Logged(record));
        match self.requests.back_mut() {
            Some((_, Some(Pending { kind: Kind::Logged(record), .. }))) => record,
            _ => unreachable!("it was just added"),
        }
    }

    /// Removes a request. Does nothing if it has ended already, and otherwise calls `on_end` first.
    #[inline]
    pub fn end(&mut self, id: u64, on_end: impl FnOnce(&mut Pending)) {
        let Some((first, _)) = self.requests.front() else { return };
        let guess = id.wrapping_sub(*first) as usize;
        let position = match self.requests.get(guess) {
            Some((found, _)) if *found == id => Ok(guess),
            _ => self.requests.binary_search_by_key(&id, |(id, _)| *id),
        };
        let Ok(position) = position else { return };
        let slot = &mut self.requests[position].1;
        let Some(pending) = slot else { return };
        on_end(pending);
        *slot = None;
        self.gaps += 1;
        while let Some((_, None)) = self.requests.front() {
            self.requests.pop_front();
            self.gaps -= 1;
        }
        if GAPS_KEPT_MAX < self.gaps && self.requests.len() < 2 * self.gaps {
            self.remove_gaps();
        }
    }

    /// The record of a request that is in progress, if it has one.
    pub fn record(&mut self, id: u64) -> Option<&mut CallRecord> {
        let position = self.requests.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        match &mut self.requests[position].1 {
            Some(Pending { kind: Kind::Logged(record), .. }) => Some(record),
            _ => None,
        }
    }

    /// Whether this is a range or a write that is in progress.
    pub fn may_cancel(&mut self, id: u64) -> bool {
        let method = self.record(id).map(|record| record.method);
        matches!(
            method,
            Some(
                Method::Range
                    | Method::RangeStream
                    | Method::List
                    | Method::Txn
                    | Method::ExtendedTxn
                    | Method::Put
                    | Method::DeleteRange
                    | Method::Compact
                    | Method::LeaseGrant
                    | Method::LeaseRevoke
            )
        )
    }

    fn remove_gaps(&mut self) {
        self.requests.retain(|(_, pending)| pending.is_some());
        self.gaps = 0;
    }

    /// Frees the memory that a burst of requests has left, so that idle connections hold none.
    pub fn shrink(&mut self) {
        if self.requests.len() < 2 * self.gaps {
            self.remove_gaps();
        }
        self.requests.shrink_to(2 * self.requests.len());
    }

    #[inline]
    pub fn heap_bytes(&self) -> usize {
        self.requests.capacity() * size_of::<(u64, Option<Pending>)>()
    }

    /// The connection has a new ID.
    pub fn on_moved(&mut self, connection: ConnectionId) {
        for (_, pending) in &mut self.requests {
            if let Some(Pending { kind: Kind::Logged(record), .. }) = pending {
                record.connection = connection;
            }
        }
    }

    /// Removes all requests, and returns them with their IDs.
    pub fn take_all(&mut self) -> impl Iterator<Item = (u64, Pending)> + use<> {
        let requests = std::mem::take(self).requests.into_iter();
        requests.filter_map(|(id, pending)| Some((id, pending?)))
    }
}

/// The record of a request, under the name of the gRPC method that does the same. Watches and lease
/// renewals are streams in gRPC, and get none.
pub(super) fn record_of(
    request: &Request<'_>,
    connection: ConnectionId,
    now_us: u64,
) -> Option<CallRecord> {
    let method = match request {
        Request::Range(_) => Method::Range,
        Request::Put(_) => Method::Put,
        Request::DeleteRange(_) => Method::DeleteRange,
        Request::Txn(_) => Method::Txn,
        Request::Authenticate { .. } => Method::Authenticate,
        Request::Compact { .. } => Method::Compact,
        Request::LeaseGrant { .. } => Method::LeaseGrant,
        Request::LeaseRevoke { .. } => Method::LeaseRevoke,
        Request::LeaseTimeToLive { .. } => Method::LeaseTimeToLive,
        Request::Leases => Method::LeaseLeases,
        Request::Status => Method::Status,
        Request::LeaseKeepAlive { .. }
        | Request::WatchCreate(_)
        | Request::WatchCancel
        | Request::WatchProgress => return None,
    };
    let mut record = CallRecord::new(Api::Binary, connection, method, now_us);
    match request {
        Request::Put(put) => record.on_put(put),
        Request::DeleteRange(delete) => record.on_keys(delete.key, delete.range_end),
        Request::Txn(txn) => record.on_txn(txn),
        Request::Authenticate { name, .. } => record.on_login(name),
        _ => {}
    }
    Some(record)
}

/// The gRPC method that does the same as `request`.
pub(super) fn method_of(request: &ClusterRequest<'_>) -> Method {
    match request {
        ClusterRequest::MemberList { .. } => Method::MemberList,
        ClusterRequest::MemberAdd { .. } => Method::MemberAdd,
        ClusterRequest::MemberRemove { .. } => Method::MemberRemove,
        ClusterRequest::MemberUpdate { .. } => Method::MemberUpdate,
        ClusterRequest::MemberPromote { .. } => Method::MemberPromote,
        ClusterRequest::MoveLeader { .. } => Method::MoveLeader,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_end_in_any_order_and_a_slow_one_does_not_make_the_queue_grow() {
        let mut in_flight = InFlight::default();
        let begin = |in_flight: &mut InFlight, id| in_flight.begin(id, id as u16, Kind::Unlogged);
        let end = |in_flight: &mut InFlight, id| {
            let mut shard = None;
            in_flight.end(id, |pending| shard = Some(u64::from(pending.shard)));
            shard
        };
        begin(&mut in_flight, 1);
        for id in (2..10_000).step_by(3) {
            begin(&mut in_flight, id);
            begin(&mut in_flight, id + 2);
            let ended = [id + 2, id + 2, id + 1, id].map(|id| end(&mut in_flight, id));
            assert_eq!(ended, [Some(id + 2), None, None, Some(id)]);
            assert!(in_flight.requests.len() <= GAPS_KEPT_MAX + 1);
        }
        in_flight.shrink();
        assert_eq!(in_flight.requests.len(), 1);
        assert_eq!(end(&mut in_flight, 1), Some(1));
        in_flight.shrink();
        assert_eq!(in_flight.requests.capacity(), 0);
    }
}
