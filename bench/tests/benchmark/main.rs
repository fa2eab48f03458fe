//! End-to-end tests of `corestone-bench`, against real members of both servers.

mod workloads;
