//! The integration tests of HTTP/2 and of the Coordination service's codec. Those that count allocations are programs of their own.

#![allow(clippy::unwrap_used, reason = "a test's support code may panic")]

mod coordination;
mod http2_bounds;
mod http2_edge_cases;
mod http2_oracle;
mod http2_random;
mod http2_streams;
mod http2_support;
mod http2_unary;
