//! Tests `corestone backup` with real members and real backup processes: restores are compared with
//! a model, also after kills, compactions and changes of keyspaces, and from corrupt archives.
//!
//! The tests named `s3` need a server on loopback, which `with-s3.sh` provides.

#![allow(clippy::unwrap_used, reason = "test helpers may unwrap too")]

mod accounts;
mod clocks;
mod continuity;
mod cuts;
mod fixture;
mod keyspaces;
mod leases;
mod model;
mod moments;
mod storage;
mod timelines;
mod whole;

use kit::process::Member;
use kit::tool::{CORESTONE, Tool};
use kit::wait::TIMEOUT;

/// Every raised revision is higher.
const RAISED_MIN: i64 = 1_000_000_000;

fn start() -> Member {
    Member::start(&CORESTONE, &["--cores=1"])
}

fn ctl(member: &Member) -> Tool {
    Tool::ctl_within(member, TIMEOUT)
}

/// The flag for a restore to a time.
fn to_time(time_us: i64) -> String {
    format!("--to-time={}", jiff::Timestamp::from_microsecond(time_us).unwrap())
}
