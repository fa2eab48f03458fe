//! The rules of consensus, storage and runtime, each with a test that bears its name.
//!
//! docs/laws.md says which test stands for which rule; `listed` keeps that page true. Members here
//! are the shipped shards: a `group` of them, or one whose peers are `scripted`.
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
