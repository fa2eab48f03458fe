//! The etcd v3 API: converts between the protobuf messages of gRPC calls and the server's own
//! request and response types in the [`api`] crate.
//!
//! - [`method`] lists the RPCs.
//! - [`decode`] parses frequent requests without copying, and [`encode`] writes responses straight
//!   into an output buffer.
//! - [`check`] validates requests as etcd does before it replicates them.
//! - [`proto`] holds generated types for infrequent RPCs, and [`convert`] converts to and from
//!   them.
//! - [`json`] implements the JSON gateway.
//! - [`backup`] reads and writes etcd's backup files.
//!
//! Source: docs/design/compatibility.md.

pub mod backup;
pub mod cancel_reason;
pub mod check;
pub mod convert;
pub mod decode;
pub mod encode;
pub mod json;
pub mod method;
pub mod proto;
pub mod protobuf;

#[cfg(test)]
mod testing;
