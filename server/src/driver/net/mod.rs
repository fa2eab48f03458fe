//! Network I/O for a core: listening, dialing, TLS, and reading from and writing to connections.
//!
//! The shard sees only connection IDs and plaintext bytes. Sockets are non-blocking and polled with
//! epoll on both drivers.

pub mod address_check;
pub mod connection;
pub mod dialer;
pub mod fair_polling;
pub mod listener;
pub mod rejections;
pub mod slots;
pub mod tls;
