//! Scripted tests for the invariants of replication, storage and the runtime. Each test sets up the
//! specific interleaving that would break one invariant.
//!
//! The tests run the production shard code in one process, either as a cluster (`group`) or as one
//! member whose peers the test plays (`scripted`). README.md in this directory lists the invariants
//! with their tests, and `listed` checks that list.
#![allow(clippy::unwrap_used)]

mod callers;
mod clients;
mod comparison;
mod corruption;
mod damage;
mod disaster;
mod elections;
mod group;
mod keyspaces;
mod lease_time;
mod leaves;
mod listed;
mod membership;
mod mending;
mod proposals;
mod quota;
mod reads;
mod reconfiguration;
mod runtime;
mod scripted;
mod start_over;
mod storage;
mod stray;
mod time;
mod transfer;
mod versions;
