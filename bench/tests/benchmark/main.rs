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

/// The path of `corestone-bench`. Cargo's own variable for it has a dash in its name, so the shell that runs
/// `.cargo/quick-tests.sh` may drop it.
fn bench_binary() -> String {
    let test = std::env::current_exe().unwrap();
    test.parent().unwrap().with_file_name("corestone-bench").display().to_string()
}
