//! The server's network protocols as sans-IO state machines and codecs: HTTP/2, HTTP/1.1 with
//! WebSocket, gRPC, the etcd v3 API and the peer protocol.
//!
//! The caller feeds in the bytes that it received and takes out the bytes to send. The codec of the
//! binary client protocol is in the `api` crate.
//!
//! Invariants:
//! - This crate reads no clock and opens no file or socket. The caller passes in the time.
#![forbid(unsafe_code)]

mod base64;
pub mod etcd;
pub mod forwarded;
pub mod grpc;
pub mod http1;
pub mod http2;
pub mod peer;
pub mod url;
