//! Finds and runs the programs: corestone, two releases of etcd, and their tools.

use std::path::{Path, PathBuf};
use std::process::Command;

use kit::process::{
    Member, Program, corestone_binary, etcd_3_4_binary, etcd_binary, etcdctl_binary, etcdutl_binary,
};
use kit::tool::{CORESTONE, Outcome, Tool};
use rustix::process::{Pid, WaitOptions, waitpid};

use crate::TIMEOUT;
use crate::plan::SourceKind;

/// A source's server, and what restores its backups.
pub enum SourceTools {
    Corestone,
    Etcd34 { etcd: PathBuf, etcdctl: PathBuf, etcdutl: PathBuf },
    Etcd37 { etcd: PathBuf, etcdutl: PathBuf },
}

impl SourceTools {
    /// `None` if a program is missing.
    pub fn find(kind: SourceKind) -> Option<SourceTools> {
        Some(match kind {
            SourceKind::Corestone => SourceTools::Corestone,
            SourceKind::Etcd37 => {
                SourceTools::Etcd37 { etcd: etcd_binary()?, etcdutl: etcdutl_binary()? }
            }
            SourceKind::Etcd34 => {
                let etcd = etcd_3_4_binary()?;
                let beside = Some(etcd.with_file_name("etcdctl")).filter(|it| it.is_file());
                let etcdctl = beside.or_else(|| etcdctl_binary("3.4"))?;
                SourceTools::Etcd34 { etcd, etcdctl, etcdutl: etcdutl_binary()? }
            }
        })
    }

    pub fn unstarted(&self) -> Member {
        match self {
            // With so little memory, a large deletion exceeds what a watch may buffer.
            SourceTools::Corestone => {
                member(&CORESTONE, &["--cores=1", "--response-memory-bytes=1048576"])
            }
            SourceTools::Etcd34 { etcd, .. } | SourceTools::Etcd37 { etcd, .. } => {
                member(&Program::Etcd(etcd.clone()), &[])
            }
        }
    }

    /// Creates the member's data directory from a backup file.
    pub fn restore(&self, file: &Path, bump: i64, member: &Member) {
        let restore = |tool: &Path, file: &Path, directory: &Path, flags: &[&str]| {
            let mut command = Command::new(tool);
            command.env_clear().args(["snapshot", "restore"]).arg(file).args(flags);
            command.args(["--initial-cluster", &member.initial_cluster_entry()]);
            command.args(["--initial-advertise-peer-urls", &member.peer_url()]);
            Outcome::checked(command.arg("--data-dir").arg(directory)).succeeds();
        };
        let (directory, flag) = (member.data_directory(), format!("--bump-revision={bump}"));
        let flags: &[&str] = if bump == 0 { &[] } else { &[&flag, "--mark-compacted"] };
        match self {
            SourceTools::Corestone => restore(corestone_binary(), file, &directory, &[&flag]),
            SourceTools::Etcd37 { etcdutl, .. } => restore(etcdutl, file, &directory, flags),
            SourceTools::Etcd34 { etcdctl, .. } if bump == 0 => {
                restore(etcdctl, file, &directory, flags);
            }
            // etcdctl 3.4.23 cannot bump, so it restores a database that etcdutl has bumped.
            SourceTools::Etcd34 { etcdctl, etcdutl, .. } => {
                let bumped = directory.with_file_name("bumped");
                restore(etcdutl, file, &bumped, flags);
                restore(
                    etcdctl,
                    &bumped.join("member/snap/db"),
                    &directory,
                    &["--skip-hash-check"],
                );
                std::fs::remove_dir_all(bumped).unwrap();
            }
        }
    }
}

fn member(program: &Program, flags: &[&str]) -> Member {
    let elections = ["--heartbeat-interval=50", "--election-timeout=250"];
    let mut member = Member::unstarted(program, &[flags, &elections].concat());
    member.use_tmpfs();
    member
}

pub fn unstarted() -> Member {
    member(&CORESTONE, &["--cores=1"])
}

pub fn start(member: &mut Member) {
    member.restart();
    crate::clock::unlink_shared_memory();
}

/// Pauses a member, and waits until all of its threads have stopped.
pub fn freeze(member: &Member) {
    member.pause();
    waitpid(Pid::from_raw(member.process_id().cast_signed()), WaitOptions::UNTRACED).unwrap();
}

pub fn ctl(member: &Member) -> Tool {
    Tool::ctl_within(member, TIMEOUT).with("--dial-timeout=60s")
}
