//! Tests that `corestone ctl snapshot save` keeps what the operator expects, and says so when it cannot.

mod every_keyspace;
mod moments;
mod newer;

use kit::process::{Member, Release};
use kit::tool::Tool;

use crate::corestone;

const FLAGS: &[&str] = &["--bcrypt-cost=4", "--cores=2"];

/// A member on tmpfs.
fn unstarted() -> Member {
    let mut member = Member::unstarted(&corestone(), FLAGS);
    member.use_tmpfs();
    member
}

fn start() -> Member {
    let mut member = unstarted();
    member.restart();
    member
}

/// A path beside the member's data directory.
fn path(member: &Member, name: &str) -> String {
    member.data_directory().with_file_name(name).display().to_string()
}

/// Starts a member that `corestone snapshot restore` has made from these arguments.
fn restored(arguments: &str) -> Member {
    let mut member = unstarted();
    let (data, peer) = (member.data_directory(), member.peer_url());
    let flags = format!("--data-dir={} --initial-advertise-peer-urls={peer}", data.display());
    Tool::corestone().ok(&format!("snapshot restore {arguments} {flags}"));
    member.restart();
    member
}

/// The same command of the last release.
fn released(tool: &Tool) -> Option<Tool> {
    let program = Release::last().binary()?.display().to_string();
    Some(Tool { words: [&[program], &tool.words[1..]].concat() })
}
