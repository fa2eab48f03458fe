//! The binary client protocol: pipelined requests with out-of-order responses. This module encodes
//! and decodes it and does no I/O.
//!
//! Each message travels in a frame with a 32-byte header (`frame`). A client starts with a
//! handshake (`hello`) and then sends requests with strictly increasing IDs (`request`). The server
//! responds to each request once, in any order (`response`). A watch sends events under the ID of
//! the request that created it (`watch`). It sends only while it has *credit*, a byte allowance
//! that the client grants, like an HTTP/2 flow-control window. A connection can select a keyspace,
//! and each request then names its shard (`keyspace`).
//!
//! [`WireSession`] is the server side of a connection and [`ClientSession`] is the client side.
//!
//! Invariants:
//! - Decoding a request allocates only for lists: the three lists of a transaction, and peer URLs.
//!
//! Source: docs/format/wire.md.

mod client;
mod cluster;
mod coordination;
mod error;
mod failover;
mod fragments;
mod frame;
mod hello;
mod keyspace;
pub mod limits;
mod long_responses;
mod opcode;
mod outbox;
mod range_stream;
mod reader;
mod request;
mod response;
mod session;
mod txn;
mod versions;
mod watch;

pub use crate::keyspace::{KeyspaceInfo, KeyspaceKind};
pub use client::{ClientRequest, ClientSession, Message, RequestTooLarge};
pub use cluster::ClusterRequest;
pub use coordination::{CoordinationRequest, decode_extended_reply, decode_fence_reply};
pub use error::Malformed;
pub use failover::{Condition, FailoverRequest, HistoryPoint, HistoryReply, ShardReport};
pub use frame::{FLAG_MORE, FLAG_TRAILER, Frame, FrameHeader, Trailer, check_frame};
pub use hello::{
    ClientHello, FEATURE_CLAIMS, FEATURE_COORDINATION, FEATURE_FAILOVER, FEATURE_KEYSPACES,
    FEATURE_RECONNECT, FEATURE_REPEATS, FEATURE_STREAMS, FEATURE_VERSIONS, FEATURES, MAGIC,
    ServerHello, ServerIdentity, ServerLimits, VERSION_MAX, VERSION_MIN,
};
pub use keyspace::{KeyspaceReply, KeyspaceRequest, ShardMap};
pub use opcode::Opcode;
pub use outbox::{Delivery, Outbox, events_cost_bytes, refusal};
pub use range_stream::RangeStreamRequest;
pub use request::{Password, Request};
pub use response::{Answer, LeaseTimeToLive, MemberStatus, WireResponse, WireResponseHeader};
pub use session::{FeedOutcome, Flow, TOO_MANY_WATCHES, WireApplication, WireSession};
pub use versions::{VersionRequest, Versions};
pub use watch::{EventsMessage, WatchCanceled, WatchCreateRequest, WatchFilter};

#[cfg(test)]
mod codec_test;
#[cfg(test)]
mod coordination_test;
#[cfg(test)]
mod failover_test;
#[cfg(test)]
mod golden_test;
#[cfg(test)]
mod keyspace_test;
#[cfg(test)]
mod range_stream_test;
#[cfg(test)]
mod repeats_test;
#[cfg(test)]
mod sample;
#[cfg(test)]
mod session_test;
