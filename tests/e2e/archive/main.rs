//! Tests `corestone backup` with real members and real backup processes: restores are compared with
//! a model, also after kills, compactions and changes of keyspaces, and from corrupt archives.
//!
//! The tests named `s3` need a server on loopback, which `with-s3.sh` provides.

#![allow(clippy::unwrap_used, reason = "test helpers may unwrap too")]

mod accounts;
mod clocks;
mod continuity;
mod fixture;
mod keyspaces;
mod model;
mod moments;
mod storage;
mod timelines;

use kit::process::Member;
use kit::tool::{CORESTONE, Tool};
use kit::wait::TIMEOUT;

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
