//! The scripted and random tests of consensus. The README describes each module.
#![allow(clippy::unwrap_used)]

mod contract;
mod elections;
mod harness;
mod leader_transfer;
mod membership;
mod quorum;
mod readme;
mod reads;
mod recovery;
mod replication;
mod round_trips;
mod safety;
mod single_voter;
mod snapshots;
mod thrifty;
