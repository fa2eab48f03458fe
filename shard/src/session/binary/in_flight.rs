//! Keeps a record of each request in progress on a binary-protocol connection, for the log lines
//! about slow requests and failed logins.
//!
//! Request IDs increase and most responses come in order, so the records are in a queue.
//!
//! Invariants:
//! - The queue is sorted by request ID.
//! - At most half of its entries are gaps, which requests leave when they end out of order.

use std::collections::VecDeque;

use api::wire::{ClusterRequest, Request};
use net::etcd::method::Method;

use crate::input::ConnectionId;
use crate::session::call_record::{Api, CallRecord};

/// The requests in progress on one connection, by ID.
#[derive(Default)]
pub(super) struct InFlight {
    records: VecDeque<(u64, Option<CallRecord>)>,
    gaps: usize,
}

impl InFlight {
    /// Adds a request, whose ID must be higher than all earlier ones.
    #[inline]
    pub fn begin(&mut self, id: u64, record: CallRecord) {
        self.records.push_back((id, Some(record)));
    }

    /// Removes a request. Does nothing if it was not added, and otherwise calls `on_end` first.
    #[inline]
    pub fn end(&mut self, id: u64, on_end: impl FnOnce(&mut CallRecord)) {
        let position = match self.records.front() {
            Some((first, _)) if *first == id => Ok(0),
            _ => self.records.binary_search_by_key(&id, |(id, _)| *id),
        };
        let Ok(position) = position else { return };
        let slot = &mut self.records[position].1;
        let Some(record) = slot else { return };
        on_end(record);
        *slot = None;
        self.gaps += 1;
        while let Some((_, None)) = self.records.front() {
            self.records.pop_front();
            self.gaps -= 1;
        }
        if self.records.len() < 2 * self.gaps {
            self.records.retain(|(_, record)| record.is_some());
            self.gaps = 0;
        }
    }

    /// Frees the memory that a burst of requests has left, so that idle connections hold none.
    pub fn shrink(&mut self) {
        self.records.shrink_to(2 * self.records.len());
    }

    /// The requests that have not ended.
    pub fn iter(&self) -> impl Iterator<Item = &CallRecord> {
        self.records.iter().filter_map(|(_, record)| record.as_ref())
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
        Request::Range(range) => record.on_keys(range.key, range.range_end),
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
        let begin = |in_flight: &mut InFlight, id| {
            in_flight.begin(id, CallRecord::new(Api::Binary, ConnectionId(1), Method::Put, id));
        };
        let end = |in_flight: &mut InFlight, id| {
            let mut begun_us = None;
            in_flight.end(id, |record| begun_us = Some(record.begun_us));
            begun_us
        };
        begin(&mut in_flight, 1);
        for id in (10..1_000).step_by(10) {
            begin(&mut in_flight, id);
            begin(&mut in_flight, id + 5);
            let ended = [id + 5, id + 5, id + 1, id].map(|id| end(&mut in_flight, id));
            assert_eq!(ended, [Some(id + 5), None, None, Some(id)]);
            assert!(in_flight.records.len() <= 2);
        }
        assert_eq!(in_flight.iter().count(), 1);
        assert_eq!(end(&mut in_flight, 1), Some(1));
        in_flight.shrink();
        assert_eq!(in_flight.records.capacity(), 0);
    }
}
