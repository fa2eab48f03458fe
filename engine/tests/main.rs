//! The engine's integration tests. They share one program, so that their common code is compiled once.

#![allow(clippy::unwrap_used, reason = "a test's support code may panic")]

mod apply_golden;
mod auth;
mod catalog;
mod catch_up;
mod claims;
mod cluster_version;
mod cold_apply;
mod common;
mod compaction;
mod computed;
#[path = "../../net/tests/counting/mod.rs"]
mod counting;
mod crash;
mod damaged_values;
mod device;
mod fences;
mod hash;
mod import;
mod listing;
mod load;
mod long;
mod model;
mod open_runs;
mod packing;
mod page_golden;
mod page_store;
mod paged_reads;
mod pager;
mod point_reads;
mod preflight;
mod range_cost;
mod range_tombstone;
mod repair;
mod repeats;
mod replay;
mod response_memory;
mod salvage;
mod scrub;
mod semantics;
mod snapshot;
mod space;
mod standby;
mod swap;
mod tree_cut;
mod tree_model;
mod tree_reads;
mod usage;
mod wal_golden;
mod watch;
