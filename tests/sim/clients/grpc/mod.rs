//! A gRPC client for the simulator, without I/O.
//!
//! `http2` handles frames, flow control and header blocks. `session` handles calls and watches.
//! `slow_call` handles one streaming call whose client sets the pace.
//! `request` and `response` convert between the types of the tests' reference model of etcd
//! (`model`) and etcd's protobuf messages.
//!
//! The simulated network never drops or alters bytes on these connections, so any protocol
//! violation is the member's and causes a panic.
//!
//! Source: RFC 9113; RFC 7541; "gRPC over HTTP2".

mod coordination;
mod headers;
pub mod http2;
pub mod request;
pub mod response;
pub mod session;
pub mod slow_call;

pub use session::{GrpcOptions, Session};
