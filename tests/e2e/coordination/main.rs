//! Seeded tests of the Rust client while members fail. Lock holders, an election, registrations, caches
//! and writers use three voters and a learner, with default options, TLS and authentication. Odd seeds
//! use a sharded keyspace.
//!
//! The oracle (`oracle.rs`) names what must not happen. tests/README.md says how to run more seeds.
//! Except for `locks.rs`, the modules must also compile with the client that `older_client.rs` tests.
#![allow(clippy::unwrap_used)]

mod faults;
mod locks;
mod network;
mod oracle;
mod run;
mod services;
mod site;
mod store;

use corestone_client::{Client, Error, ScopedOptions, ShardedClient};
use std::ops::Range;

use faults::Fault;
use kit::process::Release;
use run::{Plan, run_all};

const SEEDS: Range<u64> = 0..4;

fn lazy_in_order(options: ScopedOptions) -> Result<Client, Error> {
    options.in_order().lazy()
}

async fn sharded_in_order(options: ScopedOptions) -> Result<ShardedClient, Error> {
    options.in_order().connect_sharded().await
}

#[test]
fn locks_leases_and_caches_outlast_the_faults_of_one_member() {
    let seeds = kit::random::seeds_or(SEEDS);
    assert_all_pass(seeds.map(Plan::new));
}

/// Those members cannot say that they lack a leader, so they are not partitioned.
#[test]
fn the_client_works_with_members_of_release_0_2_0() {
    let Some(released) = Release::named("0.2.0").binary() else { return };
    assert_all_pass((0..2).map(|seed| Plan {
        faults: vec![Fault::Kill, Fault::Freeze],
        endpoints: &site::VOTERS,
        older_server: Some(released.clone()),
        ..Plan::new(seed)
    }));
}

fn assert_all_pass(plans: impl Iterator<Item = Plan> + Send) {
    let failed = run_all(plans, locks::start);
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}
