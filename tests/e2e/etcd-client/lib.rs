//! Tests corestone with the third-party `etcd-client` crate. This library only re-exports the
//! workspace's helpers that start server processes; the tests are in `scenarios.rs`.

#[path = "../../ports.rs"]
pub mod ports;
#[path = "../../process/mod.rs"]
pub mod process;
#[path = "../../skip.rs"]
mod skip;

use skip::skip;
