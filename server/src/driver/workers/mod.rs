//! The modules of this folder.

pub mod password;
pub mod thread;
pub mod token;
