//! The modules of this folder.

pub(crate) mod checked_read;
pub(crate) mod fault_signal;
pub mod mapped_file;
pub mod page_file;
pub mod space_reserve;
pub mod staging_file;
pub mod write_back;
