//! Finds out how many tasks, that is threads, a process may have.
//!
//! Source: getrlimit(2) on `RLIMIT_NPROC`, and the kernel's documentation of the pids controller.

use std::fs::read_to_string;
use std::path::Path;

use super::{cgroup, mounts};

/// A limit on tasks that a process shares with others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskLimit {
    /// The limit.
    pub tasks: usize,
    /// The tasks of the other processes, as far as they are visible.
    pub used_by_others: usize,
    /// What an operator changes to raise it.
    pub setting: &'static str,
}

impl TaskLimit {
    /// The tasks that the process may have, including those that it has.
    pub fn available(&self) -> usize {
        self.tasks.saturating_sub(self.used_by_others)
    }
}

/// The limit that leaves the fewest tasks to the process `pid`, or to this one.
pub fn task_limit(pid: Option<u32>) -> Option<TaskLimit> {
    tightest(Path::new("/proc"), &pid.map_or("self".to_owned(), |pid| pid.to_string()))
}

fn tightest(proc: &Path, process: &str) -> Option<TaskLimit> {
    let process = proc.join(process);
    let (user, own) = user_and_threads(&process)?;
    let limit = |tasks, used: usize, setting| TaskLimit {
        tasks,
        used_by_others: used.saturating_sub(own),
        setting,
    };
    let mounts = mounts::parse(&read(proc, "self/mountinfo"));
    let cgroups = cgroup::ancestry(&mounts, &read(&process, "cgroup"), "pids");
    let of_cgroups = cgroups.iter().filter_map(|cgroup| {
        let number = |name| number_after("", &read(&cgroup.path, name));
        let setting = "the cgroup's pids.max (TasksMax= or --pids-limit)";
        Some(limit(number("pids.max")?, number("pids.current")?, setting))
    });
    // The kernel exempts root.
    let of_user = number_after("Max processes", &read(&process, "limits"))
        .filter(|_| user != 0)
        .map(|tasks| limit(tasks, threads_of_user(proc, user), "ulimit -u (LimitNPROC=)"));
    of_cgroups.chain(of_user).min_by_key(TaskLimit::available)
}

fn threads_of_user(proc: &Path, user: usize) -> usize {
    let entries = proc.read_dir().into_iter().flatten().flatten();
    let processes = entries.filter(|it| it.file_name().to_string_lossy().parse::<u32>().is_ok());
    let counts = processes.filter_map(|process| user_and_threads(&process.path()));
    counts.filter_map(|(owner, threads)| (owner == user).then_some(threads)).sum()
}

fn user_and_threads(process: &Path) -> Option<(usize, usize)> {
    let status = read(process, "status");
    number_after("Uid:", &status).zip(number_after("Threads:", &status))
}

fn read(directory: &Path, name: &str) -> String {
    read_to_string(directory.join(name)).unwrap_or_default()
}

/// Returns `None` for `max` and `unlimited`.
fn number_after(label: &str, text: &str) -> Option<usize> {
    text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_that_leaves_the_fewest_tasks_counts() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        let available = |pid| tightest(root.path(), pid).map(|limit| limit.available());
        for (pid, user, threads) in [(7, 1000, 2), (8, 1000, 30), (9, 0, 50)] {
            write(&format!("{pid}/status"), &format!("Uid:\t{user}\t0\nThreads:\t{threads}\n"));
            write(&format!("{pid}/limits"), "Max processes   100   200   processes\n");
        }
        assert_eq!((available("7"), available("9")), (Some(70), None));
        let mount = format!("1 1 0:1 / {}/cgroup rw - cgroup2 none rw\n", root.path().display());
        write("self/mountinfo", &mount);
        write("7/cgroup", "0::/pod/member\n");
        write("cgroup/pod/member/pids.max", "max\n");
        write("cgroup/pod/pids.max", "500\n");
        write("cgroup/pod/pids.current", "462\n");
        assert_eq!(available("7"), Some(40));
    }
}
