//! Tests `corestone ctl` at the client URLs of corestone and of etcd, while members are learners, hang,
//! restart or lose their quorum.

use std::time::Duration;

use kit::process::{Cluster, Member, Program, etcd};
use kit::tool::{CORESTONE, Tool, in_parallel, member};

const MINUTE: Duration = Duration::from_secs(60);

fn passes_over_members_and_names_a_lost_quorum(program: &Program) {
    let flags = ["--bcrypt-cost=4", "--strict-reconfig-check=false"];
    let mut cluster = Cluster::start(program, 1, &flags);
    let (voter, learner) = (Tool::ctl_at(&cluster.client_url(0)), cluster.candidate());
    let added = voter.ok(&format!("member add m1 --learner --peer-urls={}", learner.peer_url()));
    let id = added.split_whitespace().nth(1).unwrap();
    cluster.join(&[0], learner);
    cluster.member(1).wait_until_ready().unwrap();
    voter.ok("user add root:top");
    voter.ok("auth enable");
    // A command that waited for the first endpoint would run out of time.
    let both = Tool::ctl_at(&format!("{},{}", cluster.client_url(1), cluster.client_url(0)))
        .with("--user=root:top --dial-timeout=1h");
    let lines = ["put a 1", "role list", "lock l true"];
    in_parallel(&lines, |line| both.ok(line));
    cluster.member(1).pause();
    in_parallel(&lines, |line| both.ok(line));
    cluster.member(1).resume();
    both.ok("auth disable");
    voter.wait_for(&format!("member promote {id}"), "promoted");
    cluster.member(1).kill();
    voter.wait_for("endpoint status", "no leader");
    in_parallel(&["get a", "put a 2 --user=root:top", "role add r", "endpoint health"], |line| {
        voter.fails(&format!("{line} --command-timeout=3s"), 1, "no quorum");
    });
}

#[test]
fn corestone_in_trouble() {
    passes_over_members_and_names_a_lost_quorum(&CORESTONE);
}

#[test]
fn a_member_without_a_quorum_saves_a_backup_and_says_what_its_start_waits_for() {
    let mut cluster = Cluster::start(&CORESTONE, 2, &[]);
    let (ctl, folder) = (Tool::ctl_at(&cluster.client_url(0)), tempfile::tempdir().unwrap());
    let [current, behind] = ["current.db", "behind.db"].map(|name| folder.path().join(name));
    ctl.ok(&format!("snapshot save {}", current.display()));
    cluster.member(1).kill();
    // A job must not take this backup for a current one.
    ctl.fails(&format!("snapshot save {}", behind.display()), 5, "may be behind");
    Tool::corestone().ok(&format!("snapshot status {}", behind.display()));
    cluster.member(0).kill();
    cluster.member(0).spawn();
    let log = cluster.members()[0].log();
    log.wait_for("PreCandidate", MINUTE).unwrap();
    in_parallel(&["get a", "put a 2 --user=root:top", "member list", "endpoint status"], |line| {
        ctl.fails(&format!("{line} --command-timeout=2s"), 1, "is starting, and has no quorum");
    });
    cluster.member(1).spawn();
    ctl.ok("put a 1 --command-timeout=1m");
}

#[test]
fn etcd_in_trouble() {
    etcd().iter().for_each(passes_over_members_and_names_a_lost_quorum);
}

#[test]
fn a_watch_of_etcd_outlasts_its_window_and_a_restart() {
    let Some(etcd) = etcd() else { return };
    let mut member = Member::start(&etcd, &[]);
    let ctl = Tool::ctl_at(&member.client_url());
    let watch = ctl.start("watch k --prefix --rev=1");
    for number in 0..6 {
        ctl.ok(&format!("put k{number} < {}", "v".repeat(1_000_000)));
    }
    watch.line_with("k5");
    member.kill();
    member.restart();
    ctl.ok("put k6 last");
    watch.line_with("last");
    let output = watch.stdout.tail(99);
    let keys: String = output.lines().filter(|line| line.starts_with('k')).collect();
    assert_eq!(keys, "k0k1k2k3k4k5k6");
    for line in ["del k0", "role add r", "auth disable", "defrag", "endpoint hashkv"] {
        for keyspace in ["jobs", "jobs/0"] {
            ctl.fails(&format!("{line} --keyspace={keyspace}"), 1, "cannot select a keyspace");
        }
    }
    for line in
        ["keyspace list", "add n 1", "append q/ v", "put k v --ttl=9", "ls", "fence remove a"]
    {
        ctl.fails(line, 1, "the endpoint is etcd");
    }
}

#[test]
fn a_sharded_keyspace_needs_no_binary_port_and_its_alarm_fails_its_health() {
    let member = member(&["--listen-binary-urls="]);
    let ctl = Tool::ctl_at(&member.client_url());
    ctl.ok("keyspace create jobs --shards=2 --quota-backend-bytes=1GiB");
    assert!(ctl.ok("keyspace list -w json").contains(r#""quota_backend_bytes":1073741824"#));
    let jobs = ctl.with("--keyspace=jobs");
    jobs.ok("put a 1");
    assert_eq!(jobs.ok("get a z"), "a\n1\n");
    assert!(jobs.ok("endpoint hashkv --cluster").contains(" shard 1, "));
    ctl.fails("keyspace update jobs --quota-backend-bytes=8", 1, "would stop its writes");
    jobs.ok("put a 2");
    ctl.fails("keyspace update jobs --quota-backend-bytes=90000", 0, "is only 90000 bytes");
    jobs.wait_for(&format!("put a {}", "2".repeat(100_000)), "space exceeded");
    jobs.wait_for("endpoint health", "Active Alarm(s): NOSPACE");
    ctl.ok("endpoint health");
}
