//! Runs the server's deterministic state machine (`Shard`) with clients, pages and a WAL in memory. The
//! instruction counts of `corestone-cost` use it, and so do the `step` and `keyspaces` benchmarks.

pub mod client;
pub mod driver;
mod files;
mod gateway;
mod grpc;
pub mod load;
