//! Checkers for simulator runs. Each takes what was observed of a cluster (calls, watch events, log
//! lines or disk contents) and returns the first violation of the property that it checks.
//!
//! Invariants:
//! - A checker uses only observed behaviour, never a member's internal state.
//! - A checker that cannot reach a verdict does not report success.
//! - If a checker cannot observe part of its property, its module header says so.

pub mod apply_lag;
pub mod backups;
pub mod bounds;
pub mod compaction;
pub mod cuts;
pub mod durable;
pub mod fences;
pub mod history;
pub mod leases;
pub mod linearizable;
pub mod log_lines;
pub mod members;
pub mod paging;
pub mod raft_log;
pub mod raises;
pub mod replicas;
pub mod restores;
pub mod revisions;
pub mod search;
pub mod trees;
pub mod watches;

pub use history::{Call, History, Outcome, Violation};
