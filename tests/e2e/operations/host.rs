//! Tests a member against what Linux and systemd may give it: a socket as its output, hidden cgroups, and
//! a kernel that is short of memory.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use kit::process::{IoDriver, LogCapture, Member, Program, corestone_binary, uring};
use kit::skip;
use kit::wait::TIMEOUT;
use serde_json::Value;

use crate::monitoring::rpc;
use crate::tracer::Tracer;

const PROGRAM: Program = Program::Corestone(IoDriver::Portable);

#[test]
fn both_logs_reach_a_standard_stream_that_is_a_socket() {
    static JOURNAL: LazyLock<(UnixStream, UnixStream)> =
        LazyLock::new(|| UnixStream::pair().unwrap());
    let journal = LogCapture::start(&JOURNAL.0);
    let flags = ["--audit-log=/dev/stdout", "--log-outputs=/dev/stderr,/proc/self/fd/1"];
    let mut member = Member::unstarted(&PROGRAM, &flags);
    member.set_command_hook(|it| _ = it.stdout(OwnedFd::from(JOURNAL.1.try_clone().unwrap())));
    member.restart();
    rpc(&member.client_url(), "KV.Put", r#"key: "audited""#);
    for text in ["starting corestone", r#""key":"audited""#] {
        serde_json::from_str::<Value>(&journal.wait_for(text, TIMEOUT).unwrap()).unwrap();
    }
}

/// Runs a program in a mount namespace of its own, where an empty directory covers the cgroups.
fn without_cgroups() -> Command {
    let mut command = Command::new("unshare");
    let script = r#"mount -t tmpfs none /sys/fs/cgroup && exec "$@""#;
    command.args(["--map-root-user", "--mount", "sh", "-c", script, "sh"]).stderr(Stdio::piped());
    command
}

#[test]
fn the_member_and_doctor_warn_of_the_same_unread_limits() {
    if !without_cgroups().arg("true").output().is_ok_and(|it| it.status.success()) {
        return skip("cgroup is unavailable in a mount namespace");
    }
    let mut member = Member::unstarted(&PROGRAM, &[]);
    member.set_command_hook(|command| {
        let inner = std::mem::replace(command, without_cgroups());
        command.arg(inner.get_program()).args(inner.get_args());
    });
    member.restart();
    let mut doctor = without_cgroups();
    doctor.arg(corestone_binary()).args([
        "doctor",
        "--json",
        "--skip=sync-latency,peer-round-trip",
    ]);
    let output = doctor.arg("--data-dir").arg(member.data_directory()).output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    for (limit, id) in [("memory", "cgroup-memory"), ("CPU time", "cgroup-cpu"), ("tasks", "tasks")]
    {
        let line = member.log().wait_for(&format!("cannot read the limit on {limit}"), TIMEOUT);
        let line: Value = serde_json::from_str(&line.unwrap()).unwrap();
        let finding =
            report["checks"].as_array().unwrap().iter().find(|it| it["id"] == id).unwrap();
        assert!(line["level"] == "warn" && finding["status"] == "warning", "{line} {finding}");
        let error = line["error"].as_str().unwrap();
        assert!(finding["found"].as_str().unwrap().ends_with(error), "{line} {finding}");
    }
}

#[test]
fn a_wal_write_is_submitted_again_if_the_kernel_is_short_of_memory() {
    let Some(program) = uring() else { return };
    let member = Member::start(&program, &["--cores=1"]);
    let options = ["-etrace=io_uring_enter", "-einject=io_uring_enter:error=EAGAIN:when=1..20"];
    let Some(tracer) = Tracer::attach(&member, "core-0", &options) else { return };
    rpc(&member.client_url(), "KV.Put", r#"key: "a""#);
    assert_eq!(tracer.finish(member).matches("INJECTED").count(), 20);
}
