//! Reads the limits of a process from /proc and its cgroups, for both the member and `doctor`.
//! `procfs` does not read the files of cgroups, and loses a whole file to one name that is not UTF-8.
//!
//! Invariant: a limit is reported as absent only if the kernel shows that. Any other failure to read
//! it is in [`Limit::unread`].
//!
//! Source: proc(5), proc_pid_limits(5).

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use super::mounts::{self, Mount};

/// A process on a host.
#[derive(Clone, Debug)]
pub struct Process {
    /// The host's root directory, which tests replace.
    pub root: PathBuf,
    /// The process ID, or `None` for this process.
    pub pid: Option<u32>,
}

/// What is known about one limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limit<T> {
    /// The tightest limit that could be read.
    pub found: Option<T>,
    /// What could not be read, and why. A tighter limit may then apply.
    pub unread: Option<String>,
}

/// Reads the files of one limit, and keeps the first failure.
#[derive(Debug)]
pub struct LimitReader<'a> {
    pub(super) process: &'a Process,
    unread: Option<String>,
}

impl Process {
    /// The process `pid` on this host, or else this one.
    pub fn local(pid: Option<u32>) -> Process {
        Process { root: "/".into(), pid }
    }

    /// Where to find a path of the host.
    pub fn host_path(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        self.root.join(path.strip_prefix("/").unwrap_or(path))
    }

    /// Where to find a file in the process's directory in /proc.
    pub fn path(&self, name: &str) -> PathBuf {
        let process = self.pid.map_or("self".to_owned(), |pid| pid.to_string());
        self.host_path(format!("/proc/{process}/{name}"))
    }

    /// The mounts of the calling process, through which it reaches the files of any other.
    pub fn mounts(&self) -> io::Result<Vec<Mount>> {
        std::fs::read(self.host_path(MOUNT_TABLE)).map(mounts::parse)
    }

    /// Reads a limit with `read`.
    pub fn limit<T>(&self, read: impl FnOnce(&mut LimitReader<'_>) -> Option<T>) -> Limit<T> {
        let mut reader = LimitReader { process: self, unread: None };
        let found = read(&mut reader);
        Limit { found, unread: reader.unread }
    }
}

impl LimitReader<'_> {
    pub(super) fn fail(&mut self, path: &Path, why: impl Display) {
        self.unread.get_or_insert_with(|| format!("{}: {why}", path.display()));
    }

    pub(super) fn check<T>(&mut self, path: &Path, outcome: io::Result<T>) -> Option<T> {
        outcome.map_err(|error| self.fail(path, error)).ok()
    }

    /// The text of a cgroup's file. A cgroup without the controller has neither the file nor a limit.
    pub fn text_if_present(&mut self, file: &Path) -> Option<String> {
        match lossy_text(file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            outcome => self.check(file, outcome),
        }
    }

    /// The limit that a cgroup's file begins with.
    pub fn number_if_present(&mut self, file: &Path) -> Option<u64> {
        let text = self.text_if_present(file)?;
        self.parse(file, word_after("", &text))
    }

    /// The number after `label`, in a file that must have such a line.
    pub(super) fn number(&mut self, file: &Path, label: &str) -> Option<u64> {
        let text = self.check(file, lossy_text(file))?;
        self.parse(file, word_after(label, &text))
    }

    /// A soft resource limit, such as `Max open files`.
    pub fn resource_limit(&mut self, name: &str) -> Option<u64> {
        self.number(&self.process.path("limits"), name)
    }

    pub(super) fn parse(&mut self, file: &Path, word: Option<&str>) -> Option<u64> {
        let word = word.unwrap_or_default();
        let number = word.parse().ok();
        if number.is_none() && !["max", "unlimited", "-1"].contains(&word) {
            self.fail(file, "it lacks the expected number");
        }
        number
    }
}

/// The number after `label` in a text with one label per line.
pub fn value_of(label: &str, text: &str) -> Option<u64> {
    word_after(label, text)?.parse().ok()
}

fn word_after<'a>(label: &str, text: &'a str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()
}

/// The names in the kernel's files may have any bytes.
pub(super) fn lossy_text(file: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&std::fs::read(file)?).into_owned())
}

pub(super) const MOUNT_TABLE: &str = "/proc/self/mountinfo";
