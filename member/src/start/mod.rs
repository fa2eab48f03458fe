//! The steps of a member's start: finding its identity, checking the host's resources, binding its
//! ports, reading its WALs and starting its cores.

pub(crate) mod address_choice;
pub mod bootstrap;
pub(crate) mod cores;
pub(crate) mod force;
pub(crate) mod host_wals;
pub(crate) mod keyspace_flags;
pub(crate) mod listeners;
pub(crate) mod lone_member;
pub(crate) mod rendezvous;
pub mod resources;
pub(crate) mod shard_config;
