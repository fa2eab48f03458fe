//! Tests corestone with the third-party `etcd-client` crate. This library only re-exports the
//! workspace's helpers that start server processes; the tests are in `scenarios.rs`.

#[path = "../../kit/ports.rs"]
pub mod ports;
#[path = "../../kit/process/mod.rs"]
pub mod process;
#[path = "../../kit/skip.rs"]
mod skip;

use skip::skip;
