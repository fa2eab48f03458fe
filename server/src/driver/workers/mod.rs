//! Worker threads for jobs that would block a core: the generic thread, password hashing and token
//! signing.
//!
//! The workers for the page file and the WAL are in `driver::pages` and `driver::wal`.

pub mod password;
pub mod thread;
pub mod token;
