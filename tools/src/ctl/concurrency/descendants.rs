//! Finds and ends the processes of one run of a program.
//!
//! A process group would find them too, but a program in a group of its own cannot read the terminal. So the
//! supervisor becomes their *subreaper*: a process whose parent has ended becomes its child. Without a subreaper,
//! such a process is recognised by the run's *mark*, a variable in its environment.

use std::collections::HashSet;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait};
use tokio::time::{Instant, sleep};

/// How long a process has between SIGTERM and SIGKILL if the lease allows it, and how long SIGKILL may take.
pub(super) const GRACE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How this process is related to the program.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kinship {
    Subreaper,
    Parent,
    /// The parent has died.
    None,
}

/// A program and the processes that it has started.
pub(super) struct Descendants {
    program: Option<Pid>,
    mark: String,
    kinship: Kinship,
    status: Option<ExitStatus>,
    /// Those that were found earlier, which may have lost their parents since.
    known: HashSet<Identity>,
}

/// A process's ID and the time of its start, because IDs are used again.
type Identity = (Pid, u64);

struct Process {
    identity: Identity,
    parent: Option<Pid>,
    name: String,
}

impl Descendants {
    pub fn new(program: Option<Pid>, mark: String, kinship: Kinship) -> Descendants {
        Descendants { program, mark, kinship, status: None, known: HashSet::new() }
    }

    /// How the program has ended, if it has. It reaps orphans too, for which the program may be waiting.
    pub fn status(&mut self) -> Option<ExitStatus> {
        self.reap();
        self.status
    }

    /// Sends them SIGTERM, and SIGKILL once `time_left` is zero. Returns those that outlast it.
    pub async fn end(&mut self, time_left: impl Fn() -> Duration) -> Vec<String> {
        let (mut asked, mut killed_at) = (HashSet::new(), None);
        loop {
            let has_children = self.reap();
            if self.kinship == Kinship::Subreaper && !has_children {
                return Vec::new();
            }
            let living = self.find();
            if self.kinship != Kinship::Subreaper && living.is_empty() {
                return Vec::new();
            }
            let left = time_left();
            // What a program starts after its SIGTERM is its way to clean up.
            let asks = asked.is_empty() || self.status.is_some();
            for Process { identity, .. } in &living {
                // A process may have just ended, or belong to another user.
                if left.is_zero() {
                    let _ = kill_process(identity.0, Signal::KILL);
                } else if asks && asked.insert(*identity) {
                    let _ = kill_process(identity.0, Signal::TERM);
                }
            }
            if left.is_zero() && GRACE <= killed_at.get_or_insert_with(Instant::now).elapsed() {
                let name = |it: &Process| format!("{} ({})", it.identity.0.as_raw_pid(), it.name);
                return match living.is_empty() {
                    true => vec!["some that /proc does not show".to_owned()],
                    false => living.iter().map(name).collect(),
                };
            }
            sleep(if left.is_zero() { POLL_INTERVAL } else { left.min(POLL_INTERVAL) }).await;
        }
    }

    /// Returns whether this process still has children.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if Some(pid) == self.program => {
                    (self.program, self.status) =
                        (None, Some(ExitStatus::from_raw(status.as_raw())));
                }
                Ok(Some(_)) => {}
                Ok(None) => return true,
                Err(_no_child) => return false,
            }
        }
    }

    fn find(&mut self) -> Vec<Process> {
        let is_root = |it: &Process| match self.kinship {
            Kinship::Subreaper => it.parent == Some(getpid()),
            Kinship::Parent | Kinship::None => {
                let (pid, _) = it.identity;
                self.program == Some(pid) || self.known.contains(&it.identity) || self.has_mark(pid)
            }
        };
        let (mut found, mut others): (Vec<_>, Vec<_>) = processes().into_iter().partition(is_root);
        let mut next = 0;
        while let Some(&Process { identity: (pid, _), .. }) = found.get(next) {
            found.extend(others.extract_if(.., |it| it.parent == Some(pid)));
            next += 1;
        }
        self.known = found.iter().map(|it| it.identity).collect();
        match self.program {
            // Only a parent knows for how long the ID is the program's.
            _ if self.kinship == Kinship::None => self.program = None,
            Some(pid) if !found.iter().any(|it| it.identity.0 == pid) => {
                found.push(Process {
                    identity: (pid, 0),
                    parent: None,
                    name: "the command".into(),
                });
            }
            _ => {}
        }
        found
    }

    fn has_mark(&self, pid: Pid) -> bool {
        let variables = std::fs::read(format!("/proc/{}/environ", pid.as_raw_pid()));
        let is_mark = |variable: &[u8]| variable.starts_with(self.mark.as_bytes());
        variables.is_ok_and(|all| all.split(|byte| *byte == 0).any(is_mark))
    }
}

/// The living processes. There are none if /proc is missing, or has the IDs of another namespace.
fn processes() -> Vec<Process> {
    let own = getpid().as_raw_pid().to_string();
    if !std::fs::read_link("/proc/self").is_ok_and(|link| link == Path::new(&own)) {
        return Vec::new();
    }
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let read = |entry: std::fs::DirEntry| {
        let pid = pid_of(entry.file_name().to_str()?)?;
        parse_stat(pid, &String::from_utf8_lossy(&std::fs::read(entry.path().join("stat")).ok()?))
    };
    entries.filter_map(read).collect()
}

/// The text has the ID, the name in parentheses, and further fields. A name can have any byte.
fn parse_stat(pid: Pid, stat: &str) -> Option<Process> {
    let (name, rest) = stat.split_once('(')?.1.rsplit_once(") ")?;
    let fields: Vec<_> = rest.split(' ').collect();
    let (state, parent, threads, started) =
        (fields[0], fields.get(1)?, *fields.get(17)?, fields.get(19)?);
    // A process whose first thread has ended shows as a zombie too.
    if state == "Z" && threads == "1" {
        return None;
    }
    let name = name.escape_debug().to_string();
    Some(Process { identity: (pid, started.parse().ok()?), parent: pid_of(parent), name })
}

fn pid_of(text: &str) -> Option<Pid> {
    Pid::from_raw(text.parse().ok()?)
}
