//! Tests `corestone doctor` on this host, with real causes for each exit status. The unit tests in
//! `tools/src/doctor` cover hosts of other shapes.
//!
//! What the host is like is not known, so a test of the exit status skips the checks that it does
//! not control.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use kit::process::{Cluster, IoDriver, Member, Mount, Program, corestone_binary};
use kit::tool::Tool;
use kit::wait::wait_for;
use serde_json::Value;

const CHECKS: &str = "kernel io-uring system-calls memlock open-files tasks directory file-system \
    mount-options free-space direct-io disk-cache disk-scheduler disk-rotation sync-latency placement \
    cpu-governor cgroup-cpu cgroup-memory page-size cgroup-io interrupts swap clock-source \
    peer-round-trip";
const PROGRAM: Program = Program::Corestone(IoDriver::Portable);

/// The command, after the shell commands in `setup`.
fn doctor(setup: &str, data: &Path) -> Command {
    let mut command = Command::new("sh");
    command.args(["-ec", &format!("{setup}\nexec \"$@\""), "sh"]);
    command.arg(corestone_binary()).arg("doctor").arg("--data-dir").arg(data);
    command
}

fn only(checks: &[&str]) -> String {
    let others: Vec<_> = CHECKS.split(' ').filter(|check| !checks.contains(check)).collect();
    format!("--skip={}", others.join(","))
}

/// Runs the command, and checks that the exit status and the report agree.
fn report(command: &mut Command) -> Value {
    let output = command.arg("--json").output().unwrap();
    let report: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    let code = ["pass", "warning", "failure"].iter().position(|status| report["status"] == *status);
    assert_eq!(output.status.code(), Some(code.unwrap() as i32), "{report:#}");
    report
}

fn findings<'a>(report: &'a Value, id: &str) -> Vec<&'a Value> {
    report["checks"].as_array().unwrap().iter().filter(|it| it["id"] == id).collect()
}

/// Asserts that the one finding of `id` has `status`, mentions `text`, and decides the report.
#[track_caller]
fn assert_decided_by(report: &Value, id: &str, status: &str, text: &str) {
    let [finding] = findings(report, id)[..] else { panic!("{report:#}") };
    assert!(finding["status"] == status && report["status"] == status, "{report:#}");
    assert!(finding.to_string().contains(text), "{finding:#}");
}

/// A loopback port that refuses connections, and that no other test can take meanwhile.
fn closed_port() -> tokio::net::TcpSocket {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    socket
}

/// Every path below `path`, with its size and its times of change.
fn listing(path: &Path) -> Vec<(PathBuf, [i64; 5])> {
    let it = path.metadata().unwrap();
    let state = [it.size() as i64, it.mtime(), it.mtime_nsec(), it.ctime(), it.ctime_nsec()];
    let below = path.read_dir().into_iter().flatten().map(|entry| entry.unwrap().path());
    let mut all: Vec<_> = below.flat_map(|path| listing(&path)).collect();
    all.push((path.to_path_buf(), state));
    all.sort();
    all
}

/// A thread that is writing a file stops only when that write has finished.
fn wait_until_stopped(pid: u32) {
    let is_stopped = |thread: std::io::Result<std::fs::DirEntry>| {
        let status = std::fs::read_to_string(thread.unwrap().path().join("status"));
        status.is_ok_and(|status| status.contains("State:\tT"))
    };
    wait_for("the member stops", || {
        std::fs::read_dir(format!("/proc/{pid}/task")).unwrap().all(is_stopped)
    });
}

#[test]
fn skipped_syncs_are_a_warning_only_where_the_flag_applies() {
    let base = tempfile::tempdir().unwrap();
    for (state, is_on) in [("new", true), ("existing", false)] {
        let mut command = doctor("", &base.path().join("data"));
        command.args(["--unsafe-no-fsync", &format!("--initial-cluster-state={state}")]);
        let report = report(command.arg(only(&["sync-latency"])));
        assert_eq!(report.to_string().contains("--unsafe-no-fsync is on"), is_on, "{report}");
    }
}

#[test]
fn the_report_has_every_check_and_nothing_is_created() {
    let base = tempfile::tempdir().unwrap();
    let before = listing(base.path());
    let (data, wal) = (base.path().join("a/data"), base.path().join("wal"));
    let report = report(doctor("", &data).env("ETCD_WAL_DIR", &wal));
    assert_eq!(listing(base.path()), before);

    let keys = |it: &Value| it.as_object().unwrap().keys().cloned().collect::<BTreeSet<_>>();
    let words = |text: &str| text.split(' ').map(str::to_owned).collect::<BTreeSet<_>>();
    assert_eq!(keys(&report), words("version status data_dir wal_dir member_pid notes checks"));
    let mut ids = Vec::new();
    for finding in report["checks"].as_array().unwrap() {
        assert_eq!(keys(finding), words("id status subject found why change command values"));
        let is_advised = finding["why"].is_string() && finding["change"].is_string();
        assert!(is_advised || finding["status"] == "pass" || finding["status"] == "unknown");
        ids.push(finding["id"].as_str().unwrap());
    }
    ids.dedup();
    assert_eq!(ids.join(" "), CHECKS);
    assert_eq!(findings(&report, "directory").len(), 2);
    let syncs = findings(&report, "sync-latency")[0];
    assert_eq!(syncs["subject"], wal.to_str().unwrap());
    let value = |name: &str| syncs["values"][name].as_u64().unwrap_or_else(|| panic!("{syncs:#}"));
    assert!(0 < value("samples") && value("p50_us") <= value("p99_us"));
}

#[test]
fn lowered_limits_warn_and_then_fail() {
    let data = tempfile::tempdir().unwrap();
    let files = |setup| report(doctor(setup, data.path()).arg(only(&["open-files"])));
    assert_decided_by(&files("ulimit -n 1000"), "open-files", "warning", "850 client");
    assert_decided_by(&files("ulimit -n 100"), "open-files", "failure", "LimitNOFILE");
    let memlock = |driver| {
        let flags = [&only(&["memlock", "io-uring"]), "--io-driver", driver];
        report(doctor("ulimit -l 64", data.path()).args(flags))
    };
    assert_decided_by(&memlock("portable"), "memlock", "pass", "64 KiB");
    assert_decided_by(&memlock("auto"), "memlock", "warning", "LimitMEMLOCK");
    assert_decided_by(&memlock("uring"), "io-uring", "failure", "does not start");
}

#[test]
fn a_small_or_read_only_tmpfs_fails() {
    let data = tempfile::tempdir().unwrap();
    let Some(mount) = Mount::tmpfs("4m", data.path()) else { return };
    let small = report(&mut doctor("", data.path()));
    assert_decided_by(&small, "file-system", "failure", "tmpfs");
    assert_decided_by(&small, "free-space", "failure", "4 MiB free");
    assert_eq!(findings(&small, "sync-latency")[0]["status"], "unknown");
    mount.change("remount,ro");
    let read_only = report(&mut doctor("", data.path()));
    assert_decided_by(&read_only, "directory", "failure", "cannot write");
    assert_decided_by(&read_only, "mount-options", "failure", "remount,rw");
}

#[test]
fn text_has_no_control_characters_and_a_usage_error_has_its_own_status() {
    let base = tempfile::tempdir().unwrap();
    let file = base.path().join("a\x1b[2J\nfile");
    std::fs::write(&file, "").unwrap();
    let text = |it: &Output| String::from_utf8([&it.stdout[..], &it.stderr].concat()).unwrap();
    let failed = doctor("", &file).arg(only(&["directory"])).output().unwrap();
    assert_eq!(failed.status.code(), Some(2));
    assert!(text(&failed).contains("FAILURE directory") && !text(&failed).contains('\x1b'));
    for flag in ["--jsn", "--skip=all", "--io-driver=\x1b[2J", "--initial-cluster=b=ftp://b"] {
        let refused = doctor("", base.path()).arg(flag).output().unwrap();
        assert_eq!(refused.status.code(), Some(64), "{refused:?}");
        assert!(refused.stdout.is_empty() && !text(&refused).contains('\x1b'), "{refused:?}");
    }
}

#[test]
fn a_members_command_line_or_file_names_the_peers() {
    let base = tempfile::tempdir().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let cluster = format!("a=http://127.0.0.1:1,b=http://{}", listener.local_addr().unwrap());
    let mut command = Command::new(corestone_binary());
    command.current_dir(&base).args([
        "doctor",
        "etcd",
        "-name",
        "a",
        "--initial-cluster",
        &cluster,
    ]);
    // The longest timing keeps a busy host from causing a warning.
    command.args(["--heartbeat-interval=5000", "--election-timeout=50000"]);
    let reachable = report(command.arg(only(&["peer-round-trip"])));
    assert_decided_by(&reachable, "peer-round-trip", "pass", "p50_us");

    let (file, socket) = (base.path().join("member.yaml"), closed_port());
    let cluster = format!("a=http://127.0.0.1:1,b=http://{}", socket.local_addr().unwrap());
    std::fs::write(&file, format!("name: a\ninitial-cluster: {cluster}\n")).unwrap();
    let mut command = doctor("", base.path());
    command.current_dir(&base).arg("--config-file").arg(&file).arg(only(&["peer-round-trip"]));
    let refused = report(&mut command);
    assert_decided_by(&refused, "peer-round-trip", "warning", "refused");
    assert!(refused["notes"].to_string().contains("other flags"), "{refused:#}");
}

#[test]
fn a_running_member_is_not_disturbed_and_its_recorded_peers_are_measured() {
    let mut cluster = Cluster::start(&PROGRAM, 2, &[]);
    let (data, pid) = (cluster.member(0).data_directory(), cluster.member(0).process_id());
    let peer_url = cluster.member(1).peer_url();
    // A paused member changes no file itself.
    cluster.member(0).pause();
    wait_until_stopped(pid);
    let before = listing(&data);
    let report = report(doctor("ulimit -n 500", &data).arg("--initial-cluster=x=ignored"));
    assert_eq!(listing(&data), before);
    cluster.member(0).resume();

    assert_eq!(report["member_pid"], pid);
    assert_ne!(findings(&report, "open-files")[0]["values"]["limit"], 500);
    let [peer] = findings(&report, "peer-round-trip")[..] else { panic!("{report:#}") };
    assert!(peer["subject"] == peer_url && peer["values"]["p50_us"].is_u64(), "{peer:#}");
    assert!(cluster.member(0).is_running());
}

#[test]
fn a_peer_logs_nothing_about_the_round_trips() {
    let (member, data) = (Member::start(&PROGRAM, &[]), tempfile::tempdir().unwrap());
    let warnings = || member.log().tail(10_000).matches(r#""level":"warn""#).count();
    let before = warnings();
    let flags = [format!("--initial-cluster=b={}", member.peer_url()), only(&["peer-round-trip"])];
    let report = report(doctor("", data.path()).args(flags));
    assert!(findings(&report, "peer-round-trip")[0]["values"]["samples"].is_u64(), "{report:#}");
    // This warning follows any that the earlier connections caused.
    let mut mistaken = TcpStream::connect(member.peer_url().trim_start_matches("http://")).unwrap();
    mistaken.write_all(&[0x16, 3, 1, 0, 0]).unwrap();
    member.log().wait_for("received TLS on a plaintext", Duration::from_secs(60)).unwrap();
    assert_eq!(warnings(), before + 1, "{}", member.log().tail(30));
}

#[test]
fn a_peer_that_was_added_since_the_first_start_is_measured() {
    let mut member = Member::start(&PROGRAM, &[]);
    let socket = closed_port();
    let url = format!("http://{}", socket.local_addr().unwrap());
    Tool::ctl(&member).ok(&format!("member add late --learner --peer-urls {url}"));
    member.terminate();
    let report = report(doctor("", &member.data_directory()).arg(only(&["peer-round-trip"])));
    assert!(report["member_pid"].is_null());
    assert_decided_by(&report, "peer-round-trip", "warning", &url);
}
