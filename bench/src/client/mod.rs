//! The benchmark's client: one [`Connection`] API over etcd's gRPC protocol and corestone's binary
//! protocol, with or without TLS and authentication.
//!
//! The client must cost less CPU time per call than the server that it measures. Each protocol is
//! therefore a sans-IO session that encodes requests into the connection's output buffer and scans
//! responses where they were read, and one task per connection moves the bytes (`link`).
//!
//! Invariants:
//! - A connection belongs to one thread and needs a tokio `LocalSet`; see [`block_on`].
//! - A call is sent again only after the server has refused its token, and so has not executed it.
//! - Text from a server has its control characters escaped before it enters an error.

mod binary;
mod blocking;
mod calls;
mod connection;
mod dial;
mod endpoint;
mod error;
mod grpc;
mod http;
mod link;
mod model;
mod records;
mod security;
mod session;
mod watcher;

pub use blocking::{BlockingClient, EVERYTHING, block_on};
pub use connection::{Connection, Watch};
pub use corestone_client::prefix_end;
pub use endpoint::{Endpoint, Protocol};
pub use error::{CallError, printable};
pub use http::http_get;
pub use model::{
    Consistency, Deleted, Event, Got, Item, List, Member, Page, Status, Swapped, Taken,
    WatchOptions,
};
pub use security::{Security, SecurityFlags};
