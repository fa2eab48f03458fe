//! End-to-end tests of `corestone-bench`, against real members of both servers.

mod browser;
mod client;
mod client_security;
mod clusters;
mod command;
mod page;
mod quick;
mod workloads;
