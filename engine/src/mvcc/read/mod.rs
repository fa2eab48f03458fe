//! The modules of this folder.

pub(crate) mod event_cursor;
pub mod hash;
pub mod history;
pub(crate) mod keys_at;
pub mod open_txn;
pub mod range;
pub(crate) mod sort;
pub mod txn_read;
pub mod versions_read;
