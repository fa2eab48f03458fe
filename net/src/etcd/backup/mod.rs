//! etcd's backup: the database file that `snapshot save` writes and `snapshot restore` reads.
//!
//! It is a bbolt file: pages of a B+tree whose root is a leaf of buckets, each a B+tree of its own.
//! [`Writer`] makes one in a single pass from its first byte to its last, [`Reader`] goes through
//! one that anybody wrote, [`record`] knows what etcd keeps in it, and [`Export`] writes a store
//! into one.
//! Source: bbolt's file format, version 2; fact sheet of etcd's behaviour, maintenance.

mod checksum;
mod export;
mod page;
mod reader;
pub mod record;
pub mod users;
mod writer;

pub use checksum::{CHECKSUM_SIZE_BYTES, Checksum};
pub use export::{Export, Piece};
pub use reader::{BackupError, Reader, Source};
pub use writer::{Plan, Writer};
