//! An asynchronous client for corestone's binary protocol, built on tokio.
//!
//! ```no_run
//! use corestone_client::{Client, Compare, Error, Txn, WatchRequest};
//!
//! # async fn run() -> Result<(), Error> {
//! let client = Client::connect(["127.0.0.1:2379"]).await?;
//! let put = client.put("greeting", "hello").await?;
//!
//! let response = client.get("greeting").await?;
//! for kv in response.kvs.iter() {
//!     println!("{:?} = {:?} at {}", kv.key, kv.value, kv.mod_revision);
//! }
//!
//! // Change the value only if the key has not changed since the put.
//! let swap = Txn::new()
//!     .when(Compare::mod_revision("greeting").equal(put.revision))
//!     .then_put("greeting", "good morning")
//!     .or_else_get("greeting");
//! println!("swapped: {}", client.txn(&swap).await?.succeeded);
//!
//! let mut watch = client.watch(WatchRequest::prefix("greet")).await?;
//! while let Some(message) = watch.next().await {
//!     for event in message?.events.iter() {
//!         println!("{:?} {:?}", event.event_type, event.kv.key);
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Start with [`Client`], or with [`ShardedClient`] for a sharded keyspace. For load generators,
//! [`Pipeline`] is a single connection that the caller drives without background tasks. The
//! repository's docs/rust-client.md has more examples.
//!
//! # Connections and retries
//! All requests and watches of a client share one connection. Concurrent requests are batched into
//! one write and may complete in any order. When the connection fails, or its member is silent, has no
//! leader or is a learner, the client moves to another member of the same cluster. Watches resume after
//! the last revision that they delivered, or end with [`Error::Compacted`] if the cluster no longer has
//! that history.
//!
//! Every request ends within [`Options::request_timeout`]. [`Options`] also bounds the requests in
//! flight, the unsent bytes and the unread events of each watch.
//!
//! Within the request timeout, the client retries by itself:
//! - any request that had not been sent when the connection failed, or that a server dropped while
//!   shutting down;
//! - reads and lease renewals whose connection failed, or whose member the client has left;
//! - once, a request that the server refused because the connection must authenticate again;
//! - a write of keys, a grant or a revocation that may have taken effect. It is applied at most once,
//!   and the call returns its first result.
//!
//! The client returns all other server errors to the caller, including temporary ones such as
//! `etcdserver: too many requests`. [`Error::is_outcome_unknown`] says when a write that has failed
//! may still have taken effect.
//!
//! # Restored and replaced clusters
//! The client does not move to another cluster, such as a cluster that has taken over a member's
//! address. The exception is a restore or the cut-over to a standby. The client moves when most of its
//! endpoints lead to one new cluster, and no endpoint leads to a serving member of the old cluster.
//!
//! Before a watch resumes, the member must prove that it has the history that the watch has
//! delivered. If the cluster was restored or rebuilt, the watch ends with [`Error::Compacted`], and
//! each [`LockGuard`] checks its lock again. A watch that is created after the move has no such proof
//! for the revision that it starts from.
//!
//! A member keeps this proof for the writes of its last 32 leaders. A watch whose last event is older
//! notices a restore only if the cluster is another one, or the revision is lower. The repository's
//! docs/format/wire.md has the exact rules.
//!
//! # Counters, queues and listings
//! [`Client::add`], [`Client::append`], [`Client::put_with_ttl`] and [`Client::list`] each take one call.
//! An [`ExtendedTxn`] combines the first three with other operations.
//!
//! # Locks and elections
//! A [`Session`] takes locks and joins elections, which it can share with etcd's clients. With [`Fenced`], a
//! lock guards writes in all shards.
//!
//! # Authentication and TLS
//! Set [`Options::credentials`] if the cluster has authentication enabled. The `tls` feature adds
//! `Options::tls`, which takes a rustls `ClientConfig`.
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod adapter;
mod attempts;
mod backoff;
mod client;
mod concurrency;
mod connection;
mod connector;
mod coordination;
mod destination;
mod dial;
mod drift;
mod endpoint;
mod error;
mod extended_txn;
mod grants;
mod health;
mod history;
#[doc(hidden)]
pub mod identity;
mod in_order;
mod keeper;
mod keyspaces;
mod logins;
mod options;
mod pipeline;
mod range_stream;
mod refresh;
mod renewals;
mod response;
mod search;
mod settings;
mod sharded;
mod shared;
mod tasks;
mod txn;
mod watch;
mod watch_stream;
mod watch_table;

// The request and response types are re-exported so that users need no other corestone crate.
/// One comparison of a transaction, as plain fields. [`Compare`] builds the common ones.
pub use api::Compare as Guard;
pub use api::keyspace::{KeyspaceOptions, Retention};
pub use api::list::{is_folder, next_start};
pub use api::wire::{
    Answer, ClusterRequest, KeyspaceInfo, KeyspaceKind, LeaseTimeToLive, MemberStatus, Password,
    Request, ServerHello, ShardMap, Versions, WatchFilter,
};
pub use api::{
    ClaimRequest, CompareResult, CompareTarget, Computed, DeleteRangeRequest, DeleteRangeResponse,
    Event, EventList, EventType, ExtendedOp, ExtendedResponse, KeyValue, KvList, ListRequest,
    Member as ClusterMember, Operand, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RequestOp, ResponseOp, SortOrder, SortTarget, TxnRequest, TxnResponse,
};
pub use client::Client;
pub use concurrency::{
    Consumer, Fenced, Holder, Job, LockGuard, Observer, Permit, Retries, Session,
};
pub use coordination::Claimed;
pub use error::Error;
pub use extended_txn::ExtendedTxn;
pub use in_order::InOrder;
pub use keeper::{LeaseKeeper, LeaseState};
pub use keyspaces::shard_count;
pub use options::{Credentials, Options, ScopedOptions};
pub use pipeline::{Completion, Pipeline, SubmitError};
pub use range_stream::RangeStream;
pub use response::{Granted, MemberAdded, Response, ResponseHeader};
pub use sharded::{Cursor, InvalidCursor, Merged, ShardedClient, ShardedWatch};
pub use txn::{Compare, CompareColumn, Txn, prefix_end};
pub use watch::{WatchMessage, WatchRequest};
pub use watch_stream::WatchStream;

/// Compiles the examples in the manual.
#[cfg(doctest)]
#[doc = include_str!("../../docs/rust-client.md")]
struct Manual;
