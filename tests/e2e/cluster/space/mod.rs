//! Tests a store's space with real members: what keys take, and the way out of NOSPACE.

mod emptied;
mod fitting;
mod recovery;
mod sizes;

use corestone_client::{Client, Options};
use kit::process::Member;

use crate::TIMEOUT;
use crate::query::ctl;

fn connect(member: &Member) -> Client {
    let (host, port) = member.binary_address();
    let options = Options::new([format!("{host}:{port}")]);
    Client::lazy(Options { request_timeout: 4 * TIMEOUT, ..options }).unwrap()
}

/// Compacts at the current revision as docs/disks.md says, and returns that revision.
fn compact(member: &Member) -> i64 {
    let status = ctl(member).ok("endpoint status -w fields");
    let revision = status.lines().find_map(|line| line.strip_prefix(r#""Revision" : "#)).unwrap();
    ctl(member).ok(&format!("--command-timeout=10m compaction --physical {revision}"));
    revision.parse().unwrap()
}
