//! A temporary directory and a process group that end with this process, however it ends.
//!
//! Destructors do not run after SIGKILL or an aborting panic, but the kernel still closes the
//! process's pipes. Two shells wait for that. The *killer* leads the process group, and kills the
//! group when its pipe closes. The *sweeper* removes the directory when its own pipe closes. That
//! pipe is also the standard output of the group's programs, so they have all exited by then.
//!
//! Invariants:
//! - A program joins the group before it starts, so there is no moment at which it could be missed.
//! - Neither the shells nor the group receive the terminal's Ctrl-C.

use std::io::PipeWriter;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use super::resources::unusable_directory;
use crate::error::{BenchError, io_error};

/// The directory and the group.
#[derive(Debug)]
pub(super) struct Scratch {
    killer: Child,
    sweeper: Child,
    to_sweeper: PipeWriter,
    directory: TempDir,
}

impl Scratch {
    /// Creates a directory inside `parent` that only this user can read.
    pub(super) fn create(parent: &Path) -> Result<Scratch, BenchError> {
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let directory =
            tempfile::Builder::new().prefix("bench-").permissions(private).tempdir_in(parent);
        let directory = directory.map_err(|error| unusable_directory(parent, &error))?;
        let (from_group, to_sweeper) = std::io::pipe().map_err(io_error("creating a pipe"))?;
        let sweeper = shell(SWEEPER).arg(directory.path()).stdin(from_group).spawn();
        let sweeper = sweeper.map_err(io_error("starting /bin/sh"))?;
        let killer = shell(KILLER).stdin(Stdio::piped()).spawn();
        let killer = killer.map_err(io_error("starting /bin/sh"))?;
        Ok(Scratch { killer, sweeper, to_sweeper, directory })
    }

    pub(super) fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Makes `command` start in the group. Its standard output is discarded.
    pub(super) fn adopt(&self, command: &mut Command) -> Result<(), BenchError> {
        let output = self.to_sweeper.try_clone().map_err(io_error("copying a pipe"))?;
        command.process_group(self.killer.id() as i32).stdin(Stdio::null()).stdout(output);
        Ok(())
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // Waiting closes the killer's pipe first. The directory removes itself afterwards.
        let _ = self.killer.wait();
        let _ = self.sweeper.kill();
        let _ = self.sweeper.wait();
    }
}

/// A shell that runs `script` in a process group of its own.
pub(super) fn shell(script: &str) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", script, "corestone-bench-cleanup"]).process_group(0);
    command.stdout(Stdio::null()).stderr(Stdio::null());
    command
}

const KILLER: &str = "trap '' HUP INT TERM; read -r line; kill -s KILL 0";
const SWEEPER: &str = r#"trap '' HUP INT TERM; while read -r line; do :; done; rm -rf -- "$1""#;

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn dropping_kills_the_group_and_removes_the_directory() {
        let parent = tempfile::tempdir().unwrap();
        let scratch = Scratch::create(parent.path()).unwrap();
        let mut command = Command::new("sleep");
        scratch.adopt(command.arg("60")).unwrap();
        let mut child = command.spawn().unwrap();
        drop(scratch);
        assert_eq!(child.wait().unwrap().signal(), Some(9));
        assert_eq!(parent.path().read_dir().unwrap().count(), 0);
    }
}
