//! End-to-end tests of `corestone-bench`, against real members of both servers.

#![allow(clippy::unwrap_used, reason = "test helpers may unwrap too")]

mod bad_input;
mod browser;
mod client;
mod client_security;
mod clusters;
mod command;
mod follow;
mod keyspaces;
mod kubernetes;
mod limited;
mod page;
mod quick;
mod remote;
mod round_trips;
mod steady;
mod usage;
mod workloads;
