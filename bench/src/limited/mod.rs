//! Measures servers whose store is larger than their memory limit. [`memory`] compares corestone
//! with etcd, and [`large`] takes one large corestone store through its operations.
//!
//! A run is a series of *phases*. `phases.rs` has those that both commands share, `meter.rs`
//! measures one, and `run.rs` prints and saves it.
//!
//! | Phase | What happens |
//! |---|---|
//! | `fill` | Transactions write the keys in order. `memory` does this without a limit. |
//! | `start` | The time from starting the process, with a cold cache, to the first linearizable read |
//! | `first-gets` | Random gets right after the start, beside corestone's first scrub |
//! | `scrub` | A wait until the member reads little from the disk, because the first scrub has ended |
//! | `gets`, `puts` | Linearizable gets, or puts, of random keys. `memory` ends here. |
//! | `restart` | SIGKILL during random puts, and then a start. It fails if a revision is lost. |
//! | `overwrites`, `compaction` | Random puts, and then the removal of their old versions |
//! | `backup` | A backup is verified against its checksum as it arrives. It is not stored. |
//! | `catch-up` | A learner joins with a limit of its own, until it serves the newest revision. |
//! | `comparison` | Keys from all over the store, and the counts of keys, must be equal on both members. |
//! | `idle` | Appears only if the member exited between two phases. |
//!
//! Invariants:
//! - A server starts under its limit with none of its files in the page cache, so every page that
//!   it has in memory is charged to its cgroup.
//! - A phase is printed and saved when it ends, so a later failure loses nothing.
//! - No two loads of a run choose the same sequence of random keys.
//!
//! Source: bench/README.md.

mod catch_up;
pub mod large;
pub mod memory;
mod meter;
mod options;
mod phases;
pub mod results;
mod run;
mod server;
mod text;
