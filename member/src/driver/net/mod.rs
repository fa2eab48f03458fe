//! Network I/O for one event loop: listening, dialing, TLS, and reading from and writing to
//! connections.
//!
//! The server's state machine sees only connection IDs and plaintext bytes. Sockets are
//! non-blocking and polled with epoll under both I/O drivers (`portable` and `uring`).

pub mod address_check;
pub mod bind;
pub mod connection;
pub mod dialer;
pub mod fair_polling;
pub mod listener;
pub mod lobby;
mod lookups;
pub mod mismatch;
pub mod rejections;
pub mod remote;
pub mod slots;
pub mod tls;
