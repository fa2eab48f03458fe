//! End-to-end tests of `corestone-bench`, against real members of both servers.

mod browser;
mod clusters;
mod page;
mod workloads;
