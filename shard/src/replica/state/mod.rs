//! The state that the components of a replica share. `context.rs` holds all of it.
//!
//! The state of a repair and of a snapshot's installation is defined by those components, because only they
//! change it. Nothing here imports any other component.

pub(super) mod apply_queue;
pub(super) mod cancel;
pub(super) mod context;
pub(super) mod counters;
pub(super) mod durable;
pub(super) mod grants;
pub(super) mod identity;
pub(super) mod jobs;
pub(super) mod lag;
pub(super) mod look_ahead;
mod lost_files;
pub(super) mod members;
pub(super) mod memory;
pub(super) mod page_waits;
pub(super) mod parked;
pub(super) mod reach;
pub(super) mod step;
pub(super) mod store_state;
pub(super) mod waits;
