//! Names the server programs that a benchmark starts, and checks that a path holds the right one.
//!
//! Invariant: a program never inherits `ETCD_` or `CORESTONE_` variables, so its flags are its
//! whole configuration.

use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::resources::shown;
use crate::client::printable;
use crate::error::{BenchError, io_error};

/// A product.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// corestone.
    Corestone,
    /// etcd, or a remote server with its API that does not identify itself as corestone.
    Etcd,
}

impl Kind {
    /// The name used in reports.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Corestone => "corestone",
            Kind::Etcd => "etcd",
        }
    }
}

/// The server to benchmark. A path without a slash is looked up in `PATH`.
#[derive(Clone, Debug)]
pub enum Program {
    /// corestone, at this path.
    Corestone(PathBuf),
    /// etcd, at this path.
    Etcd(PathBuf),
}

impl Program {
    /// The corestone at `path`, or else the one beside the running program, or else that in `PATH`.
    pub fn corestone(path: Option<PathBuf>) -> Program {
        let beside = std::env::current_exe().map(|path| path.with_file_name("corestone"));
        let beside = beside.ok().filter(|path| path.is_file());
        Program::Corestone(path.or(beside).unwrap_or("corestone".into()))
    }

    /// Which product it is meant to be.
    pub fn kind(&self) -> Kind {
        match self {
            Program::Corestone(_) => Kind::Corestone,
            Program::Etcd(_) => Kind::Etcd,
        }
    }

    /// The name used in reports.
    pub fn name(&self) -> &'static str {
        self.kind().name()
    }

    /// The path as it was given.
    pub fn path(&self) -> &Path {
        match self {
            Program::Corestone(path) | Program::Etcd(path) => path,
        }
    }

    /// The version that `--version` prints.
    ///
    /// # Errors
    /// If the program cannot be run, or is not the product that it is meant to be.
    pub fn version(&self) -> Result<String, BenchError> {
        match identify(&self.output_of("--version")?) {
            Some((kind, version)) if kind == self.kind() => Ok(version),
            Some((kind, _)) => Err(self.refusal(&format!("it is {}", kind.name()))),
            None => Err(self.refusal(&format!("its `--version` is not that of {}", self.name()))),
        }
    }

    /// Whether `--help` lists `flag`.
    pub(super) fn has_flag(&self, flag: &str) -> Result<bool, BenchError> {
        Ok(self.output_of("--help")?.contains(flag))
    }

    pub(super) fn command(&self) -> Command {
        self.command_in(None)
    }

    /// The command that runs the program. If `cgroup` is given, the process joins that cgroup before
    /// it becomes the program, so all of the program's memory is charged there.
    pub(super) fn command_in(&self, cgroup: Option<&Path>) -> Command {
        let mut command = Command::new(cgroup.map_or(self.path(), |_| Path::new("/bin/sh")));
        if let Some(cgroup) = cgroup {
            command.args(["-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@""#]);
            command.args([cgroup, self.path()]);
        }
        for (name, _) in std::env::vars_os() {
            let bytes = name.as_encoded_bytes();
            if bytes.starts_with(b"ETCD_") || bytes.starts_with(b"CORESTONE_") {
                command.env_remove(name);
            }
        }
        command
    }

    /// The error for a failure to start the program.
    pub(super) fn cannot_run(&self, error: &std::io::Error) -> BenchError {
        self.refusal(&match error.kind() {
            _ if self.path().is_dir() => "it is a directory".to_owned(),
            ErrorKind::NotFound if !self.path().exists() => "there is no such file".to_owned(),
            ErrorKind::PermissionDenied => "it is not executable (try `chmod +x`)".to_owned(),
            _ => format!("it does not run on this host ({error})"),
        })
    }

    fn refusal(&self, reason: &str) -> BenchError {
        let remedy = match self.kind() {
            Kind::Corestone => "give the path of the corestone server",
            Kind::Etcd => {
                "give --etcd the path of the etcd server, which is in the archives at \
                 https://github.com/etcd-io/etcd/releases"
            }
        };
        let (path, name) = (shown(self.path()), self.name());
        BenchError::Usage(format!("cannot use {path} as {name}: {reason}; {remedy}"))
    }

    /// What the program prints when given `flag`. It is empty if the program does not end in time.
    fn output_of(&self, flag: &str) -> Result<String, BenchError> {
        let (reader, writer) = std::io::pipe().map_err(io_error("creating a pipe"))?;
        let copy = writer.try_clone().map_err(io_error("copying a pipe"))?;
        let child =
            self.command().arg(flag).stdin(Stdio::null()).stdout(writer).stderr(copy).spawn();
        let mut child = child.map_err(|error| self.cannot_run(&error))?;
        let (sender, receiver) = mpsc::channel();
        std::thread::spawn(move || {
            let mut output = Vec::new();
            let _ = reader.take(OUTPUT_BYTES_MAX).read_to_end(&mut output);
            let _ = sender.send(output);
        });
        let output = receiver.recv_timeout(OUTPUT_TIMEOUT).unwrap_or_default();
        let _ = child.kill();
        let _ = child.wait();
        crate::interrupt::check()?;
        Ok(String::from_utf8_lossy(&output).into_owned())
    }
}

/// Reads the output of `--version`. corestone prints etcd's line too, for scripts that look for it.
fn identify(output: &str) -> Option<(Kind, String)> {
    [Kind::Corestone, Kind::Etcd].into_iter().find_map(|kind| {
        let label = format!("{} Version: ", kind.name());
        let version = output.lines().find_map(|line| line.strip_prefix(&label))?;
        Some((kind, printable(version.trim())))
    })
}

const OUTPUT_BYTES_MAX: u64 = 256 << 10;
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corestone_is_not_taken_for_etcd() {
        let etcd = "etcd Version: 3.7.1\nGo Version: go1.26\n";
        assert_eq!(identify(etcd), Some((Kind::Etcd, "3.7.1".to_owned())));
        let corestone = "etcd Version: 3.7.1\ncorestone Version: 0.2.0\n";
        assert_eq!(identify(corestone), Some((Kind::Corestone, "0.2.0".to_owned())));
        assert_eq!(identify("etcdctl version: 3.7.1"), None);
    }
}
