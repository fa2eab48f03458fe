//! The calls about a standby. Clients ask for its status or its promotion. Both need the source, so
//! the replica passes them to the *source thread*, the part of the server that talks to it. That thread
//! makes the other calls.

use api::status::Status;
use engine::engine::Standby;
use net::etcd::proto::corestonepb::{
    PromoteRequest, PromoteResponse, StandbyStatusRequest, StandbyStatusResponse,
};

use crate::input::CoreId;

/// The destination of messages for the source thread, and the origin of its calls.
pub const SOURCE_THREAD: CoreId = CoreId(u16::MAX - 1);

/// A call about a standby.
#[derive(Debug)]
pub enum StandbyCall {
    /// A client asks for the status.
    Status(StandbyStatusRequest),
    /// A client asks for the promotion.
    Promote(PromoteRequest),
    /// Returns this member's [`StandbyState`].
    State,
    /// Sets the metric of the lag, in microseconds, and returns the state too.
    ReportLag(u64),
    /// Lists the leases.
    Leases,
    /// Lists some of the keys from this one on, with the changes that are not published.
    Keys(Vec<u8>),
}

/// The response to a [`StandbyCall`].
#[derive(Debug)]
#[allow(missing_docs)]
pub enum StandbyResponse {
    Status(StandbyStatusResponse),
    Promoted(PromoteResponse),
    State(StandbyState),
    /// The ID and the TTL in seconds of each lease.
    Leases(Vec<(i64, i64)>),
    /// Live keys with their mod revisions, and where to continue. No key may have been in memory.
    Keys {
        keys: Vec<(Vec<u8>, i64)>,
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
}
