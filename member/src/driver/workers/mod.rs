//! Worker threads for jobs that would block an event loop. `thread` is the generic worker thread,
//! `password` hashes passwords, and `token` signs auth tokens. `shared` lets keyspaces take turns at
//! those two. `spill` reads and writes the temporary files of backups.
//!
//! The workers for the page file and the WAL are in `driver::pages` and `driver::wal`.

pub mod password;
pub mod shared;
pub(crate) mod spill;
pub mod thread;
pub mod token;
