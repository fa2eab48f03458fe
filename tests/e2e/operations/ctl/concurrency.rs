//! Tests the `lock` and `elect` commands of `corestone ctl`, alone and together with etcdctl's.

use kit::process::{Cluster, Member};
use kit::tool::{CORESTONE, Outcome, Running, Tool, binary_endpoint, member};
use kit::wait::TIMEOUT;
use rustix::process::Signal;

use super::compare::assert_same_as_etcdctl;

/// Waits until `count` participants have joined the queue `name`.
fn wait_for_participants(ctl: &Tool, name: &str, count: usize) {
    let watch = ctl.start(&format!("watch {name}/ --prefix --rev=1 -w json"));
    // Past events may arrive in one message.
    let mut lines = 0;
    while watch.stdout.tail(lines).matches("\"version\":1").count() < count {
        lines += 1;
        assert!(lines <= watch.stdout.wait_for_count(lines, TIMEOUT).len());
    }
}

/// `corestone ctl`, and as its rival etcdctl if that is installed.
fn rivals(member: &Member) -> (Tool, Tool) {
    (Tool::ctl(member), Tool::etcdctl(member).unwrap_or_else(|| Tool::ctl(member)))
}

#[test]
fn lock_and_elect_arguments_match_etcdctl() {
    assert_same_as_etcdctl(
        &[],
        &[
            "lock",
            "lock a echo hello --ttl 5",
            "lock a -w table -- echo -n hello",
            "lock a false",
            "lock a --ttl=0 cat < input",
            "elect",
            "elect a",
            "elect a b -l",
            "elect a b c",
        ],
    );
}

#[test]
fn a_lock_has_one_holder_and_a_signal_releases_it() {
    let member = member(&[]);
    let (ctl, rival) = rivals(&member);
    let first = ctl.start("lock job --ttl=600");
    let key = first.line_with("job/");
    let impatient = ctl.start("lock job --ttl=600");
    wait_for_participants(&ctl, "job", 2);
    let second = rival.start("lock job --ttl=600");
    wait_for_participants(&ctl, "job", 3);
    let third = ctl.start("lock job --ttl=600 -w json");
    wait_for_participants(&ctl, "job", 4);

    impatient.signal(Signal::TERM);
    impatient.ends_with(1, "context canceled");
    assert!(ctl.ok("get job/ --prefix --sort-by=CREATE").starts_with(&key));
    assert!(!second.stdout.contains("job/"));
    first.signal(Signal::INT);
    first.ends_with(0, "");
    second.line_with("job/");
    assert!(!third.stdout.contains("kvs"));
    second.signal(Signal::TERM);
    third.line_with("\"count\":1");
    third.signal(Signal::TERM);
    third.ends_with(0, "");
    assert_eq!(ctl.ok("get job/ --prefix"), "");
}

#[test]
fn a_program_runs_under_the_lock_and_decides_the_exit_code() {
    let member = member(&[]);
    let ctl = Tool::ctl(&member);
    let shell = |script: &str| ctl.command(["lock", "job", "--ttl=600", "--", "sh", "-c", script]);
    let get = format!("{} get $ETCD_LOCK_KEY", ctl.words.join(" "));
    let outcome = Outcome::of(&mut shell(&format!("echo $ETCD_LOCK_REV; {get}; exit 7")), "");
    assert!(outcome.stdout.starts_with("2\njob/"), "{outcome:?}");
    assert_eq!((outcome.code, &outcome.stderr[..]), (7, "Error: exit status 7\n"));
    ctl.fails("lock job ./no-such-program", 1, "cannot run");

    // The program receives the signal, and still has the lock while it handles it.
    // SIGTERM would be lost if it reached the shell's child before that has become `sleep`.
    let script =
        format!("trap 'kill -KILL $!; {get}; exit 0' TERM; sleep 600 & echo started; wait");
    let running = Running::start(&mut shell(&script));
    running.line_with("started");
    running.signal(Signal::TERM);
    running.line_with("job/");
    running.ends_with(0, "");

    let running = Running::start(&mut shell("echo started; exec sleep 600"));
    running.line_with("started");
    running.signal(Signal::TERM);
    running.ends_with(255, "SIGTERM");
    assert_eq!(ctl.ok("lease list"), "found 0 leases\n");
}

#[test]
fn a_lost_lease_is_reported() {
    let member = member(&[]);
    let ctl = Tool::ctl(&member);
    let revoke = |key: String| ctl.ok(&format!("lease revoke {}", key.split_once('/').unwrap().1));
    let holder = ctl.start("lock a --ttl=6");
    let script = "echo $ETCD_LOCK_KEY; exec sleep 600";
    let runner =
        Running::start(&mut ctl.command(["lock", "b", "--ttl=6", "--", "sh", "-c", script]));
    revoke(holder.line_with("a/"));
    revoke(runner.line_with("b/"));
    holder.ends_with(1, "session expired");
    runner.ends_with(1, "the command was ended");
}

#[test]
fn a_waiter_gets_the_lock_after_its_member_has_died() {
    let mut cluster = Cluster::start(&CORESTONE, 3, &[]);
    let endpoints: Vec<_> = cluster.members().iter().map(binary_endpoint).collect();
    let ctl = Tool::ctl_at(&endpoints.join(","));
    let holder = Tool::ctl_at(&endpoints[1]).start("lock job --ttl=600");
    let key = holder.line_with("job/");
    let waiter = ctl.start("lock job --ttl=600");
    wait_for_participants(&ctl, "job", 2);
    cluster.member(0).kill();
    // This read waits for a new leader, if one is needed.
    assert!(ctl.ok("get job/ --prefix --sort-by=CREATE").starts_with(&key));
    assert!(!waiter.stdout.contains("job/"));
    holder.signal(Signal::TERM);
    holder.ends_with(0, "");
    waiter.line_with("job/");
}

#[test]
fn an_observer_sees_each_leader_and_no_candidate() {
    let member = member(&[]);
    let (ctl, rival) = rivals(&member);
    let observer = ctl.start("elect -l vote");
    let first = ctl.start("elect vote one");
    let key = first.line_with("vote/");
    observer.line_with("one");
    let second = rival.start("elect vote two");
    wait_for_participants(&ctl, "vote", 2);
    let third = ctl.start("elect vote three");
    wait_for_participants(&ctl, "vote", 3);
    ctl.ok(&format!("put {key} changed --ignore-lease"));
    observer.line_with("changed");
    first.signal(Signal::INT);
    first.ends_with(0, "");
    second.line_with("two");
    observer.line_with("two");
    assert!(!third.stdout.contains("three"));
    second.signal(Signal::TERM);
    third.line_with("three");
    let lines = observer.stdout.wait_for_count(8, TIMEOUT);
    let values: Vec<_> = lines.iter().skip(1).step_by(2).collect();
    assert_eq!(values, ["one", "changed", "two", "three"]);
    observer.signal(Signal::TERM);
    observer.ends_with(0, "");
}
