//! Tests that the log records what an operator needs to know. `tests/invariants/logs.rs` covers the
//! timing and the rate limits; these tests cover what needs real processes and sockets.

mod launch_script;
mod members;
mod peers;

use kit::process::{IoDriver, Member, Program};
use kit::wait::TIMEOUT;
use serde_json::Value;

const PROGRAM: Program = Program::Corestone(IoDriver::Portable);

/// Waits for the first line of a member's log that contains `text`, and parses it.
#[track_caller]
fn line(member: &Member, text: &str) -> Value {
    let line = member.log().wait_for(text, TIMEOUT).unwrap_or_else(|| panic!("no line has {text}"));
    serde_json::from_str(&line).unwrap()
}

/// The ID of a member that has started, in hexadecimal.
fn id_of(member: &Member) -> String {
    line(member, "starting corestone")["member-id"].as_str().unwrap().to_owned()
}
