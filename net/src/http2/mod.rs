//! A sans-IO HTTP/2 server for gRPC and plain HTTP requests.
//!
//! To drive a [`Connection`]:
//! 1. Call [`Connection::tick`] with the time at least once per second.
//! 2. While [`Connection::wants_input`], pass the bytes from the socket to [`Connection::feed`].
//!    Requests arrive as callbacks on an [`Application`], which responds through [`Transmit`].
//! 3. Once the previous output has been written, take the bytes in [`Connection::output`] and call
//!    [`Connection::flushed`].
//! 4. Close the socket when [`Connection::is_finished`] and all output is written, or at once when
//!    [`Connection::is_aborted`]. Then call [`Connection::closed`].
//!
//! Invariants:
//! - The server reads no clock and does not allocate in the steady state.
//! - The same input has the same effect however it is split across calls to `feed`.
//! - Every queue is bounded by a limit in [`limits`]. The exception is the sum of the responses that
//!   wait for their streams' windows, which the caller bounds with [`Connection::reset_streams`].
//!
//! Source: RFC 9113 (HTTP/2); RFC 7541 (HPACK).

mod application;
mod connection;
mod flow_control;
pub mod frame;
mod fuzz;
pub mod hpack;
pub mod limits;
mod request;
mod response;
mod stream;
mod stream_cost;
mod stream_map;
mod transmit;

pub use application::{Application, HttpRequest, Work};
pub use connection::{Connection, UnreadStream};
pub use flow_control::{InputBudget, InputPurpose};
pub use frame::StreamId;
pub use fuzz::fuzz_feed;
pub use limits::Limits;
pub use response::HttpFields;
pub use stream_map::StreamMap;
pub use transmit::Transmit;
