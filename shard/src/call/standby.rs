//! The calls about a standby. Clients ask for its status or its promotion. Both need the source, so
//! the replica passes them to the *source thread*, the part of the server that talks to it. That thread
//! makes the other calls, except the one for the history IDs, which every keyspace serves as a source.

use api::KeyValue;
use api::status::Status;
use engine::engine::Standby;
use net::etcd::proto::corestonepb::{
    HistoryResponse, PromoteRequest, PromoteResponse, StandbyStatusRequest, StandbyStatusResponse,
};
use xxhash_rust::xxh3::xxh3_64;

use crate::ids::CoreId;

/// The destination of messages for the source thread, and the origin of its calls.
pub const SOURCE_THREAD: CoreId = CoreId(u16::MAX - 1);

/// A call about a standby.
#[derive(Debug)]
pub enum StandbyCall {
    /// A client asks for the status.
    Status(StandbyStatusRequest),
    /// A client asks for the promotion.
    Promote(PromoteRequest),
    /// A client asks for the history IDs.
    History,
    /// Returns this member's [`StandbyState`].
    State,
    /// Sets the metric of the lag, in microseconds, and returns the state too.
    ReportLag(u64),
    /// Says whether a linearizable read would succeed now, and returns the state too.
    ReportCurrent(bool),
    /// Makes a leader campaign above this Raft term, and returns the state too.
    RaiseTerm(u64),
    /// Lists a [page](super::LeaseQuery::PAGE_SIZE) of leases: the one after this ID, or the first.
    Leases(Option<i64>),
    /// Lists those of these leases that exist.
    LeasesAmong(Vec<i64>),
    /// Lists some of the keys from this one on, with the changes that are not published.
    Keys(Vec<u8>),
}

/// The response to a [`StandbyCall`].
#[derive(Debug)]
#[allow(missing_docs)]
pub enum StandbyResponse {
    Status(StandbyStatusResponse),
    Promoted(PromoteResponse),
    History(HistoryResponse),
    State(StandbyState),
    /// The ID and the TTL in seconds of each lease.
    Leases(Vec<(i64, i64)>),
    /// Live keys, and where to continue. No key may have been in memory.
    Keys {
        keys: Vec<(Vec<u8>, KeySummary)>,
        next: Option<Vec<u8>>,
    },
    /// The source thread refuses a client's call.
    Failed(Status),
}

/// What a member has applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StandbyState {
    /// `None` in a cluster that has never been a standby.
    pub standby: Option<Standby>,
    /// The published revision.
    pub revision: i64,
    /// The compact revision, or -1.
    pub compact_revision: i64,
    /// Whether this member leads and has applied all earlier terms.
    pub is_leader: bool,
    /// The standby's own cluster ID.
    pub cluster_id: u64,
    /// The member's Raft term.
    pub term: u64,
    /// The bytes that count toward the quota.
    pub used_bytes: u64,
    /// This member's quota, or `u64::MAX`.
    pub quota_bytes: u64,
}

/// A live version of a key, reduced to what a comparison needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct KeySummary {
    pub create_revision: i64,
    pub mod_revision: i64,
    /// A hash of the value, the revisions, the version and the lease.
    pub digest: u64,
}

impl From<KeyValue<'_>> for KeySummary {
    fn from(kv: KeyValue<'_>) -> KeySummary {
        let KeyValue { create_revision, mod_revision, version, lease, value, .. } = kv;
        let numbers = [create_revision, mod_revision, version, lease, xxh3_64(value).cast_signed()];
        let digest = xxh3_64(numbers.map(i64::to_le_bytes).as_flattened());
        KeySummary { create_revision, mod_revision, digest }
    }
}

/// Whether a standby's member can serve linearizable reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum StandbyHealth {
    Current,
    Loading,
    Unconfirmed,
    Diverged,
}

impl StandbyHealth {
    /// Why it cannot. Probes need no credentials, so this names neither the source nor its error.
    pub fn failure(self) -> Option<&'static str> {
        match self {
            StandbyHealth::Current => None,
            StandbyHealth::Loading => Some("is loading a snapshot of its source"),
            StandbyHealth::Unconfirmed => Some("cannot confirm that it is current"),
            StandbyHealth::Diverged => Some("has stopped, because its source has another history"),
        }
    }
}
