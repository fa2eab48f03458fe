//! Deterministic tests for the invariants of replication, storage and request scheduling. Each test
//! sets up the specific interleaving that would break one invariant.
//!
//! The tests run the production server logic in one process, with simulated I/O. There are two
//! harnesses: `group` runs a whole cluster, and `scripted` runs one member and lets the test act as
//! its peers.
//!
//! README.md in this directory lists the invariants with their tests. The module `listed` checks
//! that the list matches the tests.
#![allow(clippy::unwrap_used)]

mod alarms;
mod appends;
mod auth;
mod binary_shards;
mod bursts;
mod capacity;
mod catalog;
mod cold_reads;
mod cold_writes;
mod compaction_pace;
mod connections;
mod copies;
mod corruption;
mod crowds;
mod cuts;
mod defragment;
mod disaster;
mod disk_stalls;
mod divergence;
mod dozing;
mod durability;
mod elections;
mod failover;
mod filled;
mod fitting;
mod fragments;
mod full_store;
mod garbage;
mod group;
mod half_failures;
mod held_leases;
mod hosted_cluster;
mod hosted_core;
mod hosting_member;
mod joining;
mod keyspaces;
mod lease_bounds;
mod lease_expiry;
mod lease_slices;
mod light_loads;
mod limits;
mod listed;
mod logs;
mod long_intervals;
mod lost_files;
mod membership;
mod memory_budget;
mod misdirected_writes;
mod page_repair;
mod pauses;
mod peer_port;
mod pins;
mod prev_kv;
mod priorities;
mod proofs;
mod proposals;
mod quota;
mod range_stream;
mod read_turns;
mod reads;
mod reconfiguration;
mod relocation;
mod repeats;
mod reseed;
mod revisions;
mod revocations;
mod round_trips;
mod routing;
mod runtime;
mod scripted;
mod scrub;
mod sealing;
mod slow_disks;
mod slow_reader;
mod snapshot_paging;
mod snapshots;
mod spreading;
mod storage;
mod sweeps;
mod timing;
mod turns;
mod unused_leases;
mod versions;
mod waiting_readers;
mod wal_repair;
mod watch_crowds;
