//! The disk's policy: measures the disk, and decides what follows from its speed and its space.
//!
//! Nothing here imports another part of the replica. The components gather the facts, ask these files, and
//! carry out the result.
//!
//! | question | file |
//! |---|---|
//! | Why did this checkpoint begin? | `due.rs` |
//! | How fast are its pages written, and how much may writers add meanwhile? | `pace.rs` |
//! | Is the disk keeping up, limiting, behind or stuck? | `condition.rs` |
//! | How much can the store still grow, on every member? | `capacity.rs` and `notices.rs` |
//! | What happens next as that capacity runs out? | `ladder.rs` |
//! | Is a long interval worth its memory, and how large may it get? | `long_interval.rs` |
//! | What is measured, reported to Raft and logged? | `queue.rs` and `monitor.rs` |
//!
//! `write/mod.rs` lists every reason for which a write can wait, including the disk.
//!
//! Source: docs/design/storage.md.

pub(super) mod capacity;
pub(super) mod condition;
pub(super) mod due;
pub(super) mod ladder;
pub(super) mod long_interval;
pub(super) mod monitor;
mod notices;
pub(super) mod pace;
pub(super) mod queue;
