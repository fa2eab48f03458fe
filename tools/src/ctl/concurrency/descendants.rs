//! Ends the processes that the program of `corestone ctl queue work` has started.
//!
//! A process group would find them too, but a program in a group of its own cannot read the terminal. So this
//! process becomes their *subreaper* instead: a process whose parent has ended becomes its child.

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::io;
use std::time::Duration;

use rustix::process::{
    Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, wait, waitpid,
};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{Instant, sleep};

/// How long a process has between SIGTERM and SIGKILL, and how long SIGKILL may then take.
const GRACE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The processes that one run of the program starts.
pub(super) struct Descendants {
    /// Those that earlier runs have left on purpose, such as a shared SSH connection.
    spared: HashSet<Pid>,
    endings: unix::Signal,
}

impl Descendants {
    /// Call it before the program starts.
    pub fn of_next_run() -> io::Result<Descendants> {
        set_child_subreaper(Some(getpid()))?;
        let mut all =
            Descendants { spared: HashSet::new(), endings: unix::signal(SignalKind::child())? };
        all.spared.extend(all.find());
        Ok(all)
    }

    /// Run it beside the program, whose process ID is `program`. The program may be waiting for an orphan to vanish.
    pub async fn reap_orphans(&mut self, program: Option<u32>) -> Infallible {
        loop {
            self.endings.recv().await;
            for child in children_by_parent().remove(&getpid()).unwrap_or_default() {
                if Some(child.as_raw_pid().cast_unsigned()) != program {
                    let _ = waitpid(Some(child), WaitOptions::NOHANG);
                }
            }
        }
    }

    /// Call it after the program has ended. It returns false if a process has outlasted SIGKILL.
    pub async fn end(&self) -> bool {
        let (began_at, mut asked) = (Instant::now(), HashSet::new());
        while began_at.elapsed() < 2 * GRACE {
            let living = self.find();
            if living.is_empty() {
                return true;
            }
            for pid in living {
                // A process may have just ended, or belong to another user.
                if GRACE <= began_at.elapsed() {
                    let _ = kill_process(pid, Signal::KILL);
                } else if asked.insert(pid) {
                    let _ = kill_process(pid, Signal::TERM);
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        false
    }

    /// Also reaps the children that have ended, so the program must not be running.
    fn find(&self) -> Vec<Pid> {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(_no_child) => return Vec::new(),
            }
        }
        let (mut children, mut found, mut parents) = (children_by_parent(), vec![], vec![getpid()]);
        while let Some(parent) = parents.pop() {
            let own = children.remove(&parent).unwrap_or_default();
            for child in own.into_iter().filter(|child| !self.spared.contains(child)) {
                found.push(child);
                parents.push(child);
            }
        }
        found
    }
}

fn children_by_parent() -> HashMap<Pid, Vec<Pid>> {
    let pid_of = |text: &str| Pid::from_raw(text.parse().ok()?);
    let mut children: HashMap<_, Vec<_>> = HashMap::new();
    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(pid_of) else { continue };
        let stat = std::fs::read(entry.path().join("stat")).unwrap_or_default();
        // The fields are the ID, the name in parentheses, the state and the parent. A name can have any byte.
        let stat = String::from_utf8_lossy(&stat);
        let parent = stat.rsplit_once(") ").and_then(|(_, rest)| pid_of(rest.split(' ').nth(1)?));
        if let Some(parent) = parent {
            children.entry(parent).or_default().push(pid);
        }
    }
    children
}
