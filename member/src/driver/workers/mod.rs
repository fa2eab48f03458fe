//! Worker threads for jobs that would block an event loop. `thread` is the generic worker thread,
//! `password` hashes passwords, and `token` signs auth tokens. `shared` lets keyspaces take turns at
//! those two. `spill` reads and writes the temporary files of backups. `digest` hashes backups, and `scrape`
//! renders the metrics; without a thread, `optional` lets the core do that.
//!
//! The workers for the page file and the WAL are in `driver::pages` and `driver::wal`.

pub(crate) mod digest;
pub(crate) mod optional;
pub mod password;
pub(crate) mod scrape;
pub mod shared;
pub(crate) mod spill;
pub mod thread;
pub mod token;
