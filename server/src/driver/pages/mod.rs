//! File I/O for the page file, which holds a keyspace's B+tree pages.
//!
//! The core reads pages through a memory map, and a worker thread writes and syncs them. This
//! module also contains the staging file for pages received from peers, and the disk space reserve.

pub(crate) mod checked_read;
pub(crate) mod fault_signal;
pub mod mapped_file;
pub mod page_file;
pub mod space_reserve;
pub mod staging_file;
pub mod write_back;
