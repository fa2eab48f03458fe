//! Seeded tests of the Rust client while members fail. Lock holders, an election, registrations, caches
//! and writers use three voters and a learner, with default options, TLS and authentication. Odd seeds
//! use a sharded keyspace.
//!
//! The oracle (`oracle.rs`) names what must not happen. tests/README.md says how to run more seeds.
#![allow(clippy::unwrap_used)]

mod faults;
mod locks;
mod network;
mod oracle;
mod run;
mod services;
mod site;
mod store;

use std::ops::Range;

use run::{Plan, run_all};

const SEEDS: Range<u64> = 0..4;

#[test]
fn locks_leases_and_caches_outlast_the_faults_of_one_member() {
    let seeds = kit::random::seeds_or(SEEDS);
    let failed = run_all(seeds.map(Plan::new));
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}
