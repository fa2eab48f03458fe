//! Tests how a member pins its threads to CPUs.
//!
//! Only the event-loop threads ("cores") may be pinned. Background threads stay unpinned, so that
//! one busy CPU cannot starve them. Two members on the same machine must pick different CPUs.

use ::tests::process::{IoDriver, Member, Program};
use rustix::process::{Pid, getpriority_process};
use rustix::thread::{CpuSet, sched_getaffinity};

use crate::enable_auth;
use crate::witness::Witness;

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

pub fn workers_are_not_pinned(program: &Program) {
    let mut member = Member::unstarted(program, &["--cores=1", "--bcrypt-cost=4"]);
    member.restart();
    Witness::start(&member);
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

#[test]
fn members_with_the_same_data_dir_text_use_different_cpus() {
    if sched_getaffinity(None).unwrap().count() == 1 {
        return println!("skipped: only one CPU");
    }
    // A network namespace of its own hides the members of other tests, which also claim CPUs.
    let in_namespace = std::thread::spawn(|| {
        // SAFETY: only the network namespace is unshared, and only for this thread.
        if unsafe { libc::unshare(libc::CLONE_NEWNET) } != 0
            || !std::process::Command::new("ip")
                .args(["link", "set", "lo", "up"])
                .status()
                .is_ok_and(|status| status.success())
        {
            return println!("skipped: no network namespace");
        }
        let members = [(); 2].map(|()| {
            let mut member = Member::unstarted(&Program::Corestone(IoDriver::Auto), &[]);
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
        let [one, other] = members.each_ref().map(|member| {
            let cores = threads_of(member).into_iter().filter(|thread| thread.name == "core-0");
            cores.map(|thread| thread.mask).find(|mask| mask.count() == 1).unwrap()
        });
        assert!(one != other, "both are pinned to {one:?}");
    });
    in_namespace.join().unwrap();
}
