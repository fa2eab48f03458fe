//! Members in a simulated world: the shipped shards, no sockets, no disks, no clock.
//!
//! `member` and `client` are one member that does everything at once, for scripts. `world` is a
//! cluster with time, network, disks and faults, by seed.

pub mod clients;
pub mod coverage;
mod faults;
pub mod focus;
pub mod member;
pub mod plan;
pub mod random;
pub mod run;
pub mod trace;
pub mod world;
