//! The parts of gRPC that are layered on HTTP/2: the message prefix, gzip compression, request
//! metadata and status codes.
//!
//! This module knows nothing about frames or streams; [`crate::http2`] calls into it. Error texts
//! and codes are those that a grpc-go server sends.
//!
//! Source: gRPC over HTTP/2.

pub mod compression;
pub mod framing;
pub mod metadata;
pub mod status;

pub use metadata::Metadata;
