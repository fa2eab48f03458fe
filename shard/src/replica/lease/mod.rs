//! The modules of this folder.

pub(crate) mod clock;
pub(crate) mod renewals;
