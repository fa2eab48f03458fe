//! Finds and runs the programs: corestone, two releases of etcd, and their tools.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ::tests::process::{
    IoDriver, Member, Program, corestone_binary, etcd_3_4_binary, etcd_binary, etcdctl_binary,
    etcdutl_binary,
};
use rustix::process::{Pid, WaitOptions, waitpid};

use crate::plan::SourceKind;

const CORESTONE: Program = Program::Corestone(IoDriver::Portable);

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
            Outcome::of(command.arg("--data-dir").arg(directory)).succeeds();
        };
        let (directory, flag) = (member.data_directory(), format!("--bump-revision={bump}"));
        let flags: &[&str] = if bump == 0 { &[] } else { &[&flag, "--mark-compacted"] };
        match self {
            SourceTools::Corestone => restore(corestone_binary(), file, &directory, flags),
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

/// The value of `--endpoints` for a member.
pub fn endpoint_of(member: &Member) -> String {
    match member.program() {
        Program::Etcd(_) => member.client_url(),
        Program::Corestone(_) => format!("127.0.0.1:{}", member.binary_address().1),
    }
}

pub fn corestone() -> Command {
    let mut command = Command::new(corestone_binary());
    command.env_clear().stdin(Stdio::null());
    command
}

pub fn ctl(member: &Member) -> Command {
    let mut command = corestone();
    command.args(["ctl", "--command-timeout=60s", "--dial-timeout=60s"]);
    command.args(["--endpoints", &endpoint_of(member)]);
    command
}

/// What a command printed, and whether it succeeded.
#[derive(Debug)]
pub struct Outcome {
    pub is_success: bool,
    pub stdout: String,
    pub stderr: String,
}

impl Outcome {
    pub fn of(command: &mut Command) -> Outcome {
        let output = command.output().unwrap();
        let [stdout, stderr] =
            [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        assert!(output.status.code().is_some_and(|code| code < 2), "{command:?}: {stderr}");
        Outcome { is_success: output.status.success(), stdout, stderr }
    }

    #[track_caller]
    pub fn succeeds(self) -> Outcome {
        assert!(self.is_success, "{self:?}");
        self
    }
}
