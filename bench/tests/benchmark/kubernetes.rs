//! Runs short trials of `corestone-bench kubernetes` on real members, and makes them fail. A trial
//! may be slow on a busy machine, so no test expects it to meet a latency objective.

use std::time::Duration;

use bench::client::{BlockingClient, Protocol};
use bench::cluster::member::Placement;
use bench::cluster::{Cluster, LocalOptions, Program, Protection};
use bench::kubernetes::results::{Criterion, Operation, Phase, Request, Results, Trial};
use bench::kubernetes::{Model, trial};
use kit::process::{corestone_binary, etcd_binary};
use net::etcd::proto::etcdserverpb::MoveLeaderRequest;
use rustix::process::{Pid, Signal, kill_process};

use crate::command::{bench, errors};

/// The missed criteria, without those on latency.
fn faults(trial: &Trial) -> Vec<Criterion> {
    let all = trial.failures.iter().map(|failure| failure.criterion);
    all.filter(|it| !matches!(it, Criterion::RequestLatency | Criterion::WatchLatency)).collect()
}

fn with_cluster(members: usize, test: impl FnOnce(&Cluster) -> Trial) -> Trial {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let options = LocalOptions {
        program: Program::Corestone(corestone_binary().to_owned()),
        members,
        cores: 0,
        directory: directory.path().to_owned(),
        protection: Protection::Plain,
        flags: Vec::new(),
    };
    test(&Cluster::start(&options).unwrap())
}

/// A trial that stands still at the start of `phase`, while `fault` runs with a client of the
/// leader.
fn disturbed(
    members: usize,
    measurement_ms: u64,
    phase: Phase,
    fault: impl Fn(&Cluster, &mut BlockingClient) + Sync,
) -> Trial {
    with_cluster(members, |cluster| {
        let disturb = || {
            let leader = &cluster.endpoints(Protocol::Grpc)[cluster.leader().unwrap().unwrap()];
            fault(cluster, &mut BlockingClient::open(leader, cluster.security()).unwrap());
        };
        let on_phase = |begun| {
            if begun == phase {
                std::thread::scope(|scope| scope.spawn(disturb).join().unwrap());
            }
        };
        let model =
            Model { measurement: Duration::from_millis(measurement_ms), ..Model::scaled(200) };
        trial::run(cluster, &Placement::default(), model, u64::MAX, &on_phase).unwrap()
    })
}

/// For trials that a failure ends.
const ENDLESS_MS: u64 = 300_000;

#[test]
fn both_servers_get_the_same_load_and_deliver_every_event() {
    let Some(etcd) = etcd_binary() else { return };
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let words = "kubernetes --scaled --nodes 400 --seconds 0.9 --limit-mib 0 --json out.json";
    let mut command = bench(directory.path(), words);
    command.arg("--corestone").arg(corestone_binary()).arg("--etcd").arg(etcd);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("etcd, 400 nodes: "));
    let json = std::fs::read(directory.path().join("out.json")).unwrap();
    let results: Results = serde_json::from_slice(&json).unwrap();
    assert_eq!((results.incomplete, directory.path().read_dir().unwrap().count()), (None, 1));
    let [corestone, etcd] = [0, 1].map(|server| &results.servers[server].trials[0]);
    assert!(corestone.writes == etcd.writes && (40..80).contains(&etcd.writes), "{etcd:?}");
    for trial in [corestone, etcd] {
        assert_eq!((faults(trial), trial.phase), (vec![], Phase::Verification), "{trial:?}");
        let samples = |request| trial.requests.get(&request).map_or(0, |it| it.samples);
        assert_eq!(trial.watch_delivery.samples, 3 * (trial.writes - samples(Request::PodDelete)));
        assert_eq!(samples(Request::Compaction), 6);
        assert!((15_000_000..17_000_000).contains(&trial.list.unwrap().size_bytes));
        assert!(0.0 < trial.cpu_per_write_us.unwrap() && 0 < trial.peak_anonymous_bytes);
    }
    assert!(!corestone.list.unwrap().paged);
}

#[test]
fn a_killed_member_is_a_crash() {
    let trial = disturbed(1, ENDLESS_MS, Phase::WarmUp, |cluster, _| {
        let process = Pid::from_raw(cluster.members()[0].process() as i32).unwrap();
        kill_process(process, Signal::KILL).unwrap();
    });
    assert_eq!((faults(&trial)[0], trial.phase), (Criterion::Crash, Phase::WarmUp), "{trial:?}");
}

#[test]
fn a_new_leader_is_an_election() {
    let trial = disturbed(3, 150, Phase::WarmUp, |_, client| {
        let leader = client.status().unwrap().member_id;
        let target_id = client.members().unwrap().iter().find(|it| it.id != leader).unwrap().id;
        let request = MoveLeaderRequest { target_id };
        client.call::<_, ()>("/etcdserverpb.Maintenance/MoveLeader", &request).unwrap();
    });
    assert!(faults(&trial).contains(&Criterion::Election), "{trial:?}");
}

#[test]
fn a_write_that_finds_another_revision_is_an_error() {
    let trial = disturbed(1, ENDLESS_MS, Phase::WarmUp, |_, client| {
        // One at a time, because changes that share a revision would be out of order.
        let list = bench::client::List {
            key: b"/registry/leases/",
            range_end: b"/registry/leases0",
            limit: 1,
            ..Default::default()
        };
        for _ in 0..50 {
            client.run(async |it| it.delete(&it.list(&list).await?.last_key, b"").await).unwrap();
        }
    });
    assert_eq!(faults(&trial), [Criterion::Error], "{trial:?}");
}

#[test]
fn a_compacted_watch_ends_the_trial() {
    let trial = disturbed(1, ENDLESS_MS, Phase::WarmUp, |_, client| {
        let [.., revision] = [(); 3].map(|()| client.put(b"other", b"").unwrap());
        client.compact(revision).unwrap();
    });
    assert_eq!(faults(&trial), [Criterion::WatchCanceled], "{trial:?}");
}

#[test]
fn a_pod_that_the_load_did_not_write_fails_the_watches_and_the_list() {
    let trial = disturbed(1, 600, Phase::WarmUp, |_, client| {
        client.put(b"/registry/pods/other", b"pod").unwrap();
    });
    assert_eq!(faults(&trial), [Criterion::EventMismatch, Criterion::List], "{trial:?}");
}

#[test]
fn a_stall_counts_from_the_due_time_and_expired_events_are_no_fault() {
    let trial = disturbed(1, 300, Phase::Measurement, |_, client| {
        // The fill's last lease holds 20 Events.
        client.run(async |it| it.lease_revoke(60).await).unwrap();
        std::thread::sleep(Duration::from_millis(1300));
    });
    for criterion in [Criterion::RequestLatency, Criterion::WatchLatency] {
        assert!(trial.failures.iter().any(|it| it.criterion == criterion), "{trial:?}");
    }
    assert!(trial.generator_limited && 20 <= trial.expired_events, "{trial:?}");
    assert_eq!(faults(&trial), [], "{trial:?}");
}

fn operated(operation: Operation, measurement: Duration) -> Trial {
    let model = Model { measurement, operation: Some(operation), ..Model::scaled(100) };
    with_cluster(1, |it| trial::run(it, &Placement::default(), model, u64::MAX, &|_| {}).unwrap())
}

#[test]
fn an_operation_completes_under_the_load() {
    for operation in [Operation::Backup, Operation::NewMember] {
        let trial = operated(operation, Duration::from_secs(15));
        assert_eq!(faults(&trial), [], "{trial:?}");
        assert!(4_000_000 < trial.operation.unwrap().size_bytes, "{trial:?}");
        if operation == Operation::NewMember {
            let during = trial.requests[&Request::WriteDuringOperation].samples;
            assert!(during < trial.writes, "{trial:?}");
        }
    }
}

#[test]
fn an_operation_that_outlasts_the_load_fails() {
    let trial = operated(Operation::NewMember, Duration::from_millis(300));
    assert!(
        faults(&trial).contains(&Criterion::Operation) && trial.operation.is_none(),
        "{trial:?}"
    );
}

#[test]
fn files_above_the_limit_end_the_trial() {
    let trial = with_cluster(1, |it| {
        trial::run(it, &Placement::default(), Model::scaled(200), 1, &|_| {}).unwrap()
    });
    assert_eq!(faults(&trial), [Criterion::DiskSpace]);
}

#[test]
fn bad_input_is_refused_before_a_trial() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    for (words, status, expected) in [
        ("--nodes 0", 2, "--nodes"),
        ("--nodes 5 --max-nodes 9", 2, "--max-nodes"),
        ("--members 2", 2, "1 or 3"),
        ("--etcd ./missing", 1, "./missing"),
        ("--without-etcd --limit-mib 0 --json missing/out.json", 1, "choose another --json"),
    ] {
        let mut command = bench(directory.path(), &format!("kubernetes {words}"));
        let output = command.arg("--corestone").arg(corestone_binary()).output().unwrap();
        assert_eq!(output.status.code(), Some(status), "{words}");
        assert!(errors(&output).contains(expected), "{output:?}");
    }
}
