//! Runs the registrations, caches and writers with the client of release 0.2.0, which has no locks.
//! They must pass without faults. With faults they must fail, or the suite has become too weak.
//!
//! `older-client.sh` builds this program. It includes the parts of the kit that it needs as modules,
//! because the whole kit depends on the crates of this release.
#![allow(dead_code, reason = "the suite uses the rest")]

extern crate self as kit;

#[path = "../../kit/ca.rs"]
mod ca;
mod faults;
mod network;
mod oracle;
#[path = "../../kit/ports.rs"]
mod ports;
#[path = "../../kit/process/mod.rs"]
pub mod process;
#[path = "../../kit/relay.rs"]
mod relay;
mod run;
#[path = "../../kit/runtime.rs"]
mod runtime;
mod services;
mod site;
#[path = "../../kit/skip.rs"]
mod skip;
mod store;
#[path = "../../kit/tool.rs"]
mod tool;
#[path = "../../kit/wait.rs"]
mod wait;

use corestone_client::{Client, Error, ScopedOptions, ShardedClient};
use faults::Fault;
use oracle::Violation;
use run::{Plan, run_all, show};
use skip::skip;

// This release always keeps the order of the endpoints.
fn lazy_in_order(options: ScopedOptions) -> Result<Client, Error> {
    Client::lazy_scoped(options)
}

async fn sharded_in_order(options: ScopedOptions) -> Result<ShardedClient, Error> {
    ShardedClient::connect(options).await
}

fn main() {
    let calm = (0..2).map(|seed| Plan {
        faults: vec![Fault::Nothing],
        endpoints: &site::VOTERS,
        ..Plan::new(seed)
    });
    let failed = run_all(calm, |_| {});
    assert!(failed.is_empty(), "the older client fails without faults: {failed:?}");

    // Three of these begin by cutting a member from its peers.
    let failed = run_all([0, 1, 7, 14].into_iter().map(Plan::new), |_| {});
    for violation in [Violation::LostLease, Violation::StaleCache, Violation::LateWrite] {
        let is_found = failed.values().any(|found| found.contains(&violation));
        assert!(is_found, "the suite finds no {violation:?} with the older client");
    }
    show(&format!("as expected, the older client fails only under faults: {failed:?}"));
}
