//! End-to-end tests of clusters on loopback. Members are killed, paused, partitioned, added and
//! removed while clients write through each of them.
//!
//! Each test begins with [`run_exclusively`] or [`run_in_pairs`].

#![allow(clippy::unwrap_used, reason = "test helpers may unwrap too")]

mod binary_shards;
mod closed;
mod copies;
mod corruption;
mod ctl;
mod cuts;
mod disaster;
mod disks;
mod erased;
mod failover;
mod forced;
mod formats;
mod full_disk;
mod hosted;
mod joining;
mod keyspace_auth;
mod keyspace_restore;
mod keyspaces;
mod kill;
mod learners;
mod leases;
mod load;
mod membership;
mod moved_watches;
mod older_programs;
mod open_loop;
mod partition;
mod pause;
mod pins;
mod query;
mod recorded_clusters;
mod recording;
mod resharding;
mod restored_members;
mod round_trips;
mod saves;
mod schedule;
mod sharded;
mod snapshot;
mod space;
mod spill;
mod standby;
mod tenants;
mod upgrades;

use std::time::Duration;

use kit::process::{Cluster, IoDriver, Program};
use schedule::{run_exclusively, run_in_pairs};

fn corestone() -> Program {
    Program::Corestone(IoDriver::Auto)
}

fn three_members() -> Cluster {
    Cluster::start(&corestone(), 3, &[])
}

/// Starts three members on tmpfs, so that disk stalls do not affect measured times.
fn three_members_on_tmpfs() -> Cluster {
    three_members_on_tmpfs_with(&[])
}

fn three_members_on_tmpfs_with(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::unstarted(&corestone(), 3, flags);
    cluster.use_tmpfs();
    cluster.bootstrap().unwrap();
    cluster
}

/// No delay of a busy machine passes for a wait of this length. `tests/invariants/failover.rs` has the exact times.
const LONG_ELECTION_TIMEOUT: &str = "--election-timeout=10000";
/// A pause in writes that is shorter than this has not waited for that timeout.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// How long to wait for one response on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);
