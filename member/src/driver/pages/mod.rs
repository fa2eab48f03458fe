//! File I/O for the page file, which holds a store's B+tree pages. The event-loop thread reads
//! pages through a memory map, `reads` loads them from the disk, and a worker thread writes and
//! syncs them. `hosted` has the page files of the keyspaces that were created at run time.
//!
//! This module also manages related files:
//! - The *staging file* collects pages received from peers.
//! - The *space reserve* is a preallocated file whose space is released when the disk is full.
//! - A *spill file* holds the keys that a backup is sorting.

pub(crate) mod checked_read;
mod erase;
pub(crate) mod fault_signal;
pub mod hosted;
pub(crate) mod major_faults;
pub mod mapped_file;
pub(crate) mod page_cache;
pub mod page_file;
pub mod page_worker;
pub mod reads;
pub mod space_reserve;
pub mod spill_file;
pub mod staging_file;
pub mod write_back;

pub use page_cache::try_mincore;
