//! Runs `corestone-bench memory` and `corestone-bench large` on tiny stores. The tests are skipped
//! where the program cannot create a memory cgroup.

use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use bench::limited::results::{Results, Server};
use kit::process::{corestone_binary, etcd_binary};
use kit::skip;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::command::{bench, errors};

/// A directory on the disk of the build, because the system's temporary one may be in memory.
fn directory() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

fn limited(directory: &Path, words: &str) -> Command {
    let mut command = bench(directory, &format!("{words} --clients 8 --json out.json"));
    command.arg("--corestone").arg(corestone_binary());
    command
}

fn is_skipped(output: &Output) -> bool {
    let reasons = [
        ("cannot create a memory cgroup", "a memory cgroup cannot be created"),
        ("is in memory, so", "the temporary directory is in memory"),
    ];
    let found = reasons.iter().find(|(error, _)| errors(output).contains(error));
    found.inspect(|(_, reason)| skip(reason)).is_some()
}

fn results(directory: &Path) -> Results {
    serde_json::from_slice(&std::fs::read(directory.join("out.json")).unwrap()).unwrap()
}

fn names(server: &Server) -> String {
    server.phases.iter().map(|phase| phase.name.as_str()).collect::<Vec<_>>().join(" ")
}

fn files(directory: &Path) -> Vec<String> {
    let entries = directory.read_dir().unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

/// The cgroups that the process `bench` has created.
fn cgroups_of(bench: u32) -> Vec<PathBuf> {
    let (mut found, mut pending) = (Vec::new(), vec![PathBuf::from("/sys/fs/cgroup")]);
    while let Some(directory) = pending.pop() {
        for entry in directory.read_dir().into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(&format!("corestone-bench-{bench}-"))
            {
                found.push(entry.path());
            } else if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                pending.push(entry.path());
            }
        }
    }
    found
}

#[test]
fn both_servers_start_cold_under_the_limit_and_are_compared() {
    let Some(etcd) = etcd_binary() else { return };
    let directory = directory();
    let mut command = limited(directory.path(), "memory --keys 2000 --limit-mib 256 --seconds 0.3");
    let output = command.arg("--etcd").arg(etcd).output().unwrap();
    if is_skipped(&output) {
        return;
    }
    assert!(output.status.success(), "{output:?}");
    let results = results(directory.path());
    assert_eq!(results.incomplete, None);
    for server in &results.servers {
        assert_eq!(names(server), "fill start first-gets scrub gets puts");
        assert_eq!(server.phases[0].members[0].peak_total_bytes, None, "the fill has no limit");
        let start = &server.phases[1].members[0];
        assert!(0 < start.read_bytes.unwrap(), "{} started with a warm cache", server.name);
        let gets = server.phase("gets").unwrap();
        let usage = &gets.members[0];
        assert!((1 << 20..=256 << 20).contains(&usage.peak_anonymous_bytes.unwrap()));
        assert!(0 < usage.peak_cache_bytes.unwrap());
        assert_eq!((usage.memory_kills, gets.load.as_ref().unwrap().failures), (Some(0), 0));
        assert!(2000 * 1024 < server.store_bytes.unwrap());
        let too_small = format!("The store of {} is less than 4 times", server.name);
        assert!(results.warnings.iter().any(|warning| warning.starts_with(&too_small)));
    }
    let puts = |number: usize| results.servers[number].phases[5].load.clone().unwrap().calls_per_s;
    assert!((results.ratios.unwrap().puts.unwrap() * puts(1) / puts(0) - 1.0).abs() < 1e-9);
    assert!(String::from_utf8_lossy(&output.stdout).contains("corestone / etcd"));
    assert_eq!(files(directory.path()), ["out.json"]);
}

#[test]
fn a_large_store_passes_every_phase_and_can_be_used_again() {
    let directory = directory();
    let run = |words: &str| {
        let words = format!("large --keep --limit-mib 512 --seconds 0.3 {words}");
        limited(directory.path(), &words).output().unwrap()
    };
    let output = run("--keys 2000");
    if is_skipped(&output) {
        return;
    }
    assert!(output.status.success(), "{output:?}");
    let server = &results(directory.path()).servers[0];
    let all = "start fill gets puts restart overwrites compaction backup catch-up comparison";
    assert_eq!(names(server), all);
    let phase = |name| server.phase(name).unwrap();
    assert!(0 < phase("restart").members[0].read_bytes.unwrap());
    assert!(phase("gets").members[0].counters.contains_key("corestone_page_cache_stalls_total"));
    assert_eq!(phase("overwrites").load.as_ref().unwrap().latency.samples, 20);
    assert!(2000 * 1024 < phase("backup").transferred_bytes.unwrap());
    assert_eq!(phase("catch-up").members[1].memory_kills, Some(0));
    assert!(2000 * 1024 < phase("catch-up").members[1].written_bytes.unwrap());
    assert_eq!(phase("comparison").keys, Some(2000));

    let output = run("--keys 2000 --phases catch-up");
    assert!(output.status.success(), "{output:?}");
    assert_eq!(names(&results(directory.path()).servers[0]), "start catch-up comparison");
    let output = run("--keys 3000 --phases gets");
    assert!(errors(&output).contains("holds 2000 keys of 1024 bytes"), "{output:?}");
}

#[test]
fn a_run_continues_after_its_member_dies_and_cleans_up_after_ctrl_c() {
    let directory = directory();
    let words = "large --keys 500 --limit-mib 512 --seconds 3600 --phases gets,backup,gets";
    let mut command = limited(directory.path(), words);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut printed = BufReader::new(child.stdout.take().unwrap());
    let mut prints = |start| printed.by_ref().lines().any(|line| line.unwrap().starts_with(start));
    if !prints("The store has") {
        let output = child.wait_with_output().unwrap();
        return assert!(is_skipped(&output), "{output:?}");
    }
    let processes = cgroups_of(child.id()).into_iter().map(|cgroup| cgroup.join("cgroup.procs"));
    let processes = processes.map(|path| std::fs::read_to_string(path).unwrap());
    let member = processes.filter_map(|text| text.trim().parse().ok()).next().unwrap();
    kill_process(Pid::from_raw(member).unwrap(), Signal::KILL).unwrap();
    assert!(prints("start: "));
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(130));

    let results = results(directory.path());
    assert_eq!(results.incomplete.as_deref(), Some("interrupted"));
    let [_, _, failed, started, ..] = &results.servers[0].phases[..] else { panic!("{results:?}") };
    assert!(failed.error.as_ref().unwrap().contains("was killed"), "{failed:?}");
    assert_eq!((started.name.as_str(), &started.error), ("start", &None));
    assert_eq!(cgroups_of(child.id()), [] as [PathBuf; 0]);
    assert_eq!(files(directory.path()), ["out.json"]);
}

#[test]
fn a_store_that_does_not_fit_on_the_disk_is_refused_first() {
    let directory = directory();
    let words = "large --keys 4000000000 --value-bytes 1000000";
    let output = limited(directory.path(), words).output().unwrap();
    assert!(errors(&output).contains("is too full"), "{output:?}");
    assert_eq!((output.status.code(), files(directory.path()).len()), (Some(1), 0));
}
