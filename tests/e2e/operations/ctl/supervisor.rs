//! Tests that the work of `corestone ctl lock` and `queue work` ends before its lease can, and that
//! nothing else is ended.

use std::os::unix::process::CommandExt;
use std::process::Command;

use kit::process::{Cluster, Member, installed};
use kit::relay::{Flow, Relay};
use kit::tool::{CORESTONE, Running, Tool, binary_endpoint, member};
use kit::wait::wait_for;
use rustix::process::{Pid, Signal, getpgid, kill_process, kill_process_group};

/// Leaves an orphan in a session of its own. Both processes outlast SIGTERM, and the program reports it.
const STUBBORN: &str = "trap '' TERM; orphan=$(setsid sleep 100 >/dev/null & echo $!); \
                        trap 'echo asked' TERM; echo processes $$ $orphan; \
                        for _ in $(seq 1000); do sleep 0.1; done";
const LOCK: &str = "lock l";
const WORK: &str = "queue work q";

fn shell(ctl: &Tool, command: &str, script: &str) -> Command {
    ctl.with(command).command(["--", "sh", "-c", script])
}

/// The IDs in the program's line that begins with `processes`.
fn processes_of(running: &Running) -> Vec<Pid> {
    let line = running.line_with("processes ");
    line.split_whitespace().skip(1).map(|id| Pid::from_raw(id.parse().unwrap()).unwrap()).collect()
}

fn is_alive(pid: &Pid) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{}/status", pid.as_raw_pid()));
    status.is_ok_and(|status| !status.contains("State:\tZ"))
}

/// `ctl` under strace, which makes a system call fail.
fn with_failing(member: &Member, call: &str, error: &str) -> Option<Tool> {
    let strace = Tool { words: vec![installed("strace")?.display().to_string()] };
    let mut tool =
        strace.with(&format!("-fqq -o/dev/null -etrace={call} -einject={call}:error={error}"));
    tool.words.extend(Tool::ctl(member).words);
    Some(tool)
}

/// Starts a run through a relay, and lets `trouble` strike. No process of it may be left when the next holder begins.
fn assert_ends_in_time(command: &str, trouble: impl Fn(&Relay, Pid, &Running)) -> Running {
    let member = member(&["--cores=1"]);
    let (ctl, relay) = (Tool::ctl(&member), Relay::to(&binary_endpoint(&member)));
    ctl.ok("queue add q job");
    let far = Tool::ctl_at(&relay.address.to_string());
    let first =
        Running::start(shell(&far, &format!("{command} --ttl=5"), STUBBORN).process_group(0));
    let processes = processes_of(&first);
    let ids = Vec::from_iter(processes.iter().map(|pid| pid.as_raw_pid().to_string())).join(" ");
    let count = format!(
        "echo left $(for id in {ids}; do cat /proc/$id/status; done | grep -c '^State:.[^Z]')"
    );
    let second = Running::start(&mut shell(&ctl, command, &count));
    trouble(&relay, getpgid(Some(processes[0])).unwrap(), &first);
    assert_eq!(second.line_with("left ").trim(), "left 0");
    first
}

#[test]
fn a_run_that_is_cut_off_is_asked_to_end_and_is_killed_before_the_next_begins() {
    for command in [LOCK, WORK] {
        let first =
            assert_ends_in_time(command, |relay, _, _| relay.with(|it| it.flow = Flow::Cut));
        first.line_with("asked");
        first.ends_with(1, "so the command was ended");
    }
}

#[test]
fn a_run_ends_in_time_although_its_whole_process_group_is_frozen() {
    let first =
        assert_ends_in_time(LOCK, |_, group, _| kill_process_group(group, Signal::STOP).unwrap());
    first.signal(Signal::CONT);
    first.ends_with(1, "so the command was ended");
}

#[test]
fn a_run_ends_when_ctl_is_killed() {
    assert_ends_in_time(WORK, |_, _, first| first.signal(Signal::KILL)).line_with("asked");
    // It does not wait for the deadline.
    let member = member(&["--cores=1"]);
    let script = "echo processes $$; exec sleep 100";
    let running = Running::start(&mut shell(&Tool::ctl(&member), "lock l --ttl=600", script));
    let program = processes_of(&running)[0];
    running.signal(Signal::KILL);
    wait_for("the program's end", || !is_alive(&program));
}

#[test]
fn a_run_ends_when_its_supervisor_is_killed() {
    let member = member(&["--cores=1"]);
    let script =
        "echo processes $PPID $$ $(setsid sleep 100 >/dev/null & echo $!); exec env -i sleep 100";
    let running = Running::start(&mut shell(&Tool::ctl(&member), "lock l --ttl=600", script));
    let processes = processes_of(&running);
    // The supervisor names the program to `ctl` before it first waits.
    let stat = format!("/proc/{}/stat", processes[0].as_raw_pid());
    wait_for("it waits", || std::fs::read_to_string(&stat).unwrap().contains(") S "));
    kill_process(processes[0], Signal::KILL).unwrap();
    running.ends_with(1, "supervisor has died");
    assert!(!processes.iter().any(is_alive));
}

#[test]
fn a_program_that_succeeds_after_its_notice_has_not_finished_its_job() {
    let member = member(&["--cores=1"]);
    let ctl = Tool::ctl(&member);
    let key = ctl.ok("queue add q job");
    let script =
        "trap 'echo asked; exit 0' TERM; echo started; for _ in $(seq 1000); do sleep 0.1; done";
    let worker = Running::start(&mut shell(&ctl, "queue work q --ttl=5", script));
    worker.line_with("started");
    worker.signal(Signal::STOP);
    worker.line_with("asked");
    worker.signal(Signal::CONT);
    worker.ends_with(1, "so the command was ended");
    assert_eq!(ctl.ok("get q/jobs/ --prefix"), format!("{key}job\n"));
}

#[test]
fn a_run_outlasts_an_election_with_the_default_ttl() {
    let mut cluster = Cluster::start(&CORESTONE, 3, &["--cores=1", "--election-timeout=1000"]);
    let leads = |member: &Member| Tool::ctl(member).ok("endpoint status").contains(", true, ");
    let leader = wait_for("a leader", || cluster.members().iter().position(leads));
    let endpoints = [0, 1, 2].map(|next| binary_endpoint(&cluster.members()[(leader + next) % 3]));
    let ctl = Tool::plain_ctl(&endpoints.join(","));
    // The leader freezes shortly before a renewal is due, and the program outlasts the TTL.
    let running = Running::start(&mut shell(&ctl, "lock l", "sleep 3; echo due; sleep 8"));
    running.line_with("due");
    cluster.member(leader).pause();
    running.ends_with(0, "");
}

#[test]
fn a_failed_run_ends_its_own_processes_and_none_of_an_earlier_run() {
    let (member, folder) = (member(&["--cores=1"]), tempfile::tempdir().unwrap());
    let ctl = Tool::ctl(&member);
    ctl.ok("queue add q first");
    ctl.ok("queue add q second");
    // The first job's daemon begins, and loses its parent, while the second job runs.
    let script = "daemon() { setsid sleep 100 >/dev/null 2>&1 & echo $!; }; \
                  case $(cat) in \
                    first) mkfifo go id; (cat go; echo $(daemon) >id) & ;; \
                    second) : >go; echo processes $(cat id) $(daemon); exit 7 ;; \
                  esac";
    let worker = Running::start(shell(&ctl, WORK, script).current_dir(&folder));
    let [earlier, own] = processes_of(&worker)[..] else { panic!("two daemons") };
    worker.ends_with(7, "exit status 7");
    assert!(is_alive(&earlier) && !is_alive(&own));
    kill_process(earlier, Signal::KILL).unwrap();
}

#[test]
fn without_a_subreaper_jobs_run_and_their_orphans_are_found() {
    let member = member(&["--cores=1"]);
    let Some(emulated) = with_failing(&member, "prctl", "EINVAL") else { return };
    for code in ["0", "7"] {
        Tool::ctl(&member).ok(&format!("queue add q {code}"));
    }
    let script = "code=$(cat); echo $code processes $(setsid sleep 100 >/dev/null 2>&1 & echo $!); exit $code";
    let worker = Running::start(&mut shell(&emulated, WORK, script));
    let [kept, ended] = ["0 processes ", "7 processes "].map(|text| {
        Pid::from_raw(worker.line_with(text)[text.len()..].trim().parse().unwrap()).unwrap()
    });
    wait_for("the failure", || worker.stderr.contains("exit status 7"));
    assert!(is_alive(&kept) && !is_alive(&ended));
    kill_process(kept, Signal::KILL).unwrap();
    worker.ends_with(7, "");
}

#[test]
fn a_process_that_cannot_be_ended_is_named() {
    let member = member(&["--cores=1"]);
    let Some(powerless) = with_failing(&member, "kill", "EPERM") else { return };
    let script = "echo processes $$; exec sleep 100";
    let running = Running::start(&mut shell(&powerless, "lock l --ttl=600", script));
    let program = processes_of(&running)[0];
    Tool::ctl(&member).ok("del l/ --prefix");
    wait_for("the error", || running.stderr.contains("Error"));
    kill_process(program, Signal::KILL).unwrap();
    running.ends_with(1, &format!("still run: {} (sleep)", program.as_raw_pid()));
}
