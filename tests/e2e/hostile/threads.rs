//! Tests how a member pins its threads to CPUs, and how it lives with a limit on their number.
//!
//! Only the event-loop threads ("cores") may be pinned. Background threads stay unpinned, so that
//! one busy CPU cannot starve them. Two members on the same machine must pick different CPUs.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::mpsc::{TryRecvError, channel};

use kit::http;
use kit::process::{IoDriver, Member, Program};
use kit::skip;
use kit::tool::Tool;
use rustix::process::{Pid, Resource, Rlimit, geteuid, getpriority_process, setrlimit};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::cold_store;
use crate::hung_disk::read_all;
use crate::{WAIT, enable_auth};

/// Eight more than a member with one core and io_uring needs.
const TASKS: u64 = 24;

struct Thread {
    name: String,
    mask: CpuSet,
    nice: i32,
}

fn threads_of(member: &Member) -> Vec<Thread> {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", member.process_id())).unwrap();
    // Skip threads that exit during the scan.
    let threads = tasks.filter_map(|task| {
        let task = task.ok()?;
        let id = Pid::from_raw(task.file_name().to_str()?.parse().ok()?);
        let name = std::fs::read_to_string(task.path().join("comm")).ok()?.trim().to_owned();
        Some(Thread {
            name,
            mask: sched_getaffinity(id).ok()?,
            nice: getpriority_process(id).ok()?,
        })
    });
    threads.collect()
}

fn cold_member(program: &Program) -> Member {
    let mut member = cold_store::unstarted(program);
    member.add_flag("--pin");
    member.add_flag("--bcrypt-cost=4");
    member
}

pub fn workers_are_not_pinned(program: &Program) {
    let mut member = cold_member(program);
    cold_store::start(&mut member);
    let (all, has_rings) =
        (sched_getaffinity(None).unwrap(), matches!(program, Program::Corestone(IoDriver::Uring)));
    // Idle kernel threads end, so the reads go on.
    WAIT.until("the kernel's threads may use all CPUs", || {
        let mut of_kernel = threads_of(&member);
        of_kernel.retain(|thread| thread.name.starts_with("iou-"));
        assert!(read_all(&member).is_empty());
        !has_rings || 1 < of_kernel.len() && of_kernel.iter().all(|thread| thread.mask == all)
    });
    enable_auth(&member.client_url(), "password");
    let (mask, nice) = (sched_getaffinity(None).unwrap(), getpriority_process(None).unwrap());
    let threads = threads_of(&member);
    for name in ["core-0", "passwords", "pages", "wal-segments", "log"] {
        assert!(threads.iter().any(|thread| thread.name == name), "no thread {name}");
    }
    // io_uring's workers belong to the kernel.
    let own = || threads.iter().filter(|thread| !thread.name.starts_with("iou-"));

    assert!(own().all(|thread| thread.nice == nice));
    let pinned: Vec<_> = own().filter(|thread| thread.mask != mask).map(|it| &it.name).collect();
    assert_eq!(pinned, if mask.count() == 1 { &[][..] } else { &["core-0"] });
}

/// Nothing that a member does for the first time may depend on a new thread.
pub fn refused_while_serving(program: &Program) {
    let Some(member) = limited_member(program) else { return };
    let other_process = |_| {
        Command::new("cat").uid(user_of(member.process_id())).stdin(Stdio::piped()).spawn().unwrap()
    };
    let others: Vec<_> = (0..TASKS).map(other_process).collect();
    let before = threads_of(&member).len();
    cold_store::fill(&member);
    use_every_worker(&member);
    assert!(threads_of(&member).len() <= before, "the limit has no effect");
    for mut other in others {
        other.wait().unwrap();
    }
}

pub fn within_a_limit(program: &Program) {
    let Some(member) = limited_member(program) else { return };
    cold_store::fill(&member);
    use_every_worker(&member);
    // A quarter of the spare tasks is left to other processes.
    let names: Vec<_> = threads_of(&member).into_iter().map(|thread| thread.name).collect();
    assert!(names.len() as u64 <= TASKS - 2, "{names:?}");
}

fn limited_member(program: &Program) -> Option<Member> {
    if !geteuid().is_root() {
        skip("the user is not root");
        return None;
    }
    let mut member = cold_member(program);
    member.set_command_hook(limit_tasks);
    member.restart();
    Some(member)
}

fn user_of(process_id: u32) -> u32 {
    1_000_000 + process_id
}

fn use_every_worker(member: &Member) {
    assert!(read_all(member).is_empty());
    for arguments in ["keyspace create users --shards=2", "--keyspace=users put key value"] {
        Tool::ctl_within(member, crate::TIMEOUT).ok(arguments);
    }
    enable_auth(&member.client_url(), "password");
}

/// Gives a process a user of its own with `TASKS` tasks. It keeps root's access to files.
fn limit_tasks(command: &mut Command) {
    const CAP_SYS_ADMIN: libc::c_ulong = 21;
    const CAP_SYS_RESOURCE: libc::c_ulong = 24;
    // SAFETY: between fork and exec only system calls are made, with integers as their arguments.
    unsafe {
        command.pre_exec(|| {
            setrlimit(Resource::Nproc, Rlimit { current: Some(TASKS), maximum: Some(TASKS) })?;
            let is_limited = libc::prctl(libc::PR_CAPBSET_DROP, CAP_SYS_ADMIN, 0, 0, 0) == 0
                && libc::prctl(libc::PR_CAPBSET_DROP, CAP_SYS_RESOURCE, 0, 0, 0) == 0
                && libc::setresuid(user_of(std::process::id()), 0, 0) == 0;
            if is_limited { Ok(()) } else { Err(std::io::Error::last_os_error()) }
        });
    }
}

/// Runs `test` in a network namespace, which hides the claims that other tests' members have on CPUs.
fn with_unclaimed_cpus(test: fn()) {
    if sched_getaffinity(None).unwrap().count() == 1 {
        return skip("there is only one CPU");
    }
    let in_namespace = std::thread::spawn(move || {
        // SAFETY: only the network namespace is unshared, and only for this thread.
        if unsafe { libc::unshare(libc::CLONE_NEWNET) } != 0
            || !Command::new("ip")
                .args(["link", "set", "lo", "up"])
                .status()
                .is_ok_and(|status| status.success())
        {
            return skip("namespaces are unavailable");
        }
        test();
    });
    in_namespace.join().unwrap();
}

fn pin_of(member: &Member) -> Option<CpuSet> {
    let cores = threads_of(member).into_iter().filter(|thread| thread.name == "core-0");
    cores.map(|thread| thread.mask).find(|mask| mask.count() == 1)
}

#[test]
fn a_core_leaves_a_busy_cpu_unless_its_pin_was_requested() {
    with_unclaimed_cpus(|| {
        let start = |flags: &[&str]| Member::start(&Program::Corestone(IoDriver::Auto), flags);
        let members = [start(&["--cores=1", "--pin"]), start(&["--cores=1"])];
        let [requested, by_default] = &members;
        if by_default.log().contains("has a CPU quota") {
            return assert!(pin_of(requested).is_some() && pin_of(by_default).is_none());
        }
        std::thread::scope(|scope| {
            let keep_busy = |cpu| {
                let (alive, lifeline) = channel::<()>();
                scope.spawn(move || {
                    sched_setaffinity(None, &cpu).unwrap();
                    while lifeline.try_recv() == Err(TryRecvError::Empty) {}
                });
                alive
            };
            let _neighbours: Vec<_> =
                members.iter().filter_map(pin_of).flat_map(|cpu| [cpu; 2]).map(keep_busy).collect();
            WAIT.until("the core is unpinned", || {
                members
                    .iter()
                    .cycle()
                    .take(100)
                    .for_each(|it| drop(http::get(&it.client_url(), "/metrics")));
                by_default.log().contains("unpinned a core that has to share its CPU")
            });
        });
        assert!(pin_of(requested).is_some() && pin_of(by_default).is_none());
    });
}

#[test]
fn members_with_the_same_data_dir_text_use_different_cpus() {
    with_unclaimed_cpus(|| {
        let members = [(); 2].map(|()| {
            let mut member = Member::unstarted(&Program::Corestone(IoDriver::Auto), &["--pin"]);
            member.add_flag("--data-dir=data");
            member.set_command_hook(|command| {
                // The first --data-dir is the harness's, in a directory of this member alone.
                let mut flags = command.get_args().filter_map(|flag| flag.to_str());
                let data = flags.find_map(|flag| flag.strip_prefix("--data-dir=")).unwrap();
                let parent = std::path::Path::new(data).parent().unwrap().to_owned();
                command.current_dir(parent);
            });
            member.restart();
            member
        });
        let [one, other] = members.each_ref().map(|member| pin_of(member).unwrap());
        assert!(one != other, "both are pinned to {one:?}");
    });
}
