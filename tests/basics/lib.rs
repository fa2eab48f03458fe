//! What the simulator shares with the tests of real processes. The kit exports it too.
#![allow(clippy::unwrap_used, missing_docs, reason = "this is test code")]

pub mod backup_file;
pub mod choices;
pub mod fitting;
