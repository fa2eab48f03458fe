//! The modules of this folder.

pub(crate) mod add_gate;
pub(crate) mod apply;
pub(crate) mod forward;
pub(crate) mod pending;
pub(crate) mod preflight;
pub(crate) mod propose;
