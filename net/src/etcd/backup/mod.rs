//! Reads and writes etcd's backup format: the database file of `snapshot save` and `snapshot
//! restore`.
//!
//! A backup is a bbolt file: a B+tree of named buckets, each of which is a B+tree of its own.
//! [`Writer`] writes such a file sequentially, [`Reader`] reads one from any source, [`record`]
//! encodes the records that etcd stores in it, and [`Export`] writes a whole store.
//!
//! Source: bbolt's file format, version 2.

mod cursor;
mod export;
mod page;
mod reader;
pub mod record;
pub mod users;
mod writer;

pub use cursor::Cursor;
pub use export::{Export, Piece};
pub use reader::{BackupError, Reader, Source};
pub use writer::{Plan, Writer};

/// The size of the SHA-256 that follows the database file in a backup.
pub const CHECKSUM_SIZE_BYTES: usize = 32;
