//! The modules of this folder.

pub mod faults;
pub mod files;
pub mod open_segments;
pub mod writer;
