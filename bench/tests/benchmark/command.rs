//! Runs `corestone-bench` as a user does: with bad input, against a running cluster, and with
//! Ctrl-C in the middle.

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use bench::client::{BlockingClient, Protocol};
use bench::cluster::{Cluster, LocalOptions, Program, Protection};
use bench::results::Results;
use kit::process::{self, IoDriver, Member, corestone_binary, etcd_binary};
use kit::skip;
use rustix::process::{Pid, Signal, kill_process};

/// The program with `words`, in `directory`.
pub fn bench(directory: &Path, words: &str) -> Command {
    let mut command = Command::new(crate::bench_binary());
    command.current_dir(directory).args(words.split_whitespace());
    command
}

pub fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn results(directory: &Path) -> Results {
    serde_json::from_slice(&std::fs::read(directory.join("out/report.json")).unwrap()).unwrap()
}

/// A running member, the flags that make it a target, and a client.
fn target(directory: &Path) -> (Cluster, String, BlockingClient) {
    let cluster = Cluster::start(&LocalOptions {
        program: Program::Corestone(corestone_binary().to_owned()),
        members: 1,
        cores: 0,
        directory: directory.to_owned(),
        protection: Protection::Plain,
        flags: Vec::new(),
    })
    .unwrap();
    let [grpc, binary] = [Protocol::Grpc, Protocol::Binary].map(|p| &cluster.endpoints(p)[0]);
    let flags = format!("--target it={grpc} --binary-target it={binary}");
    let client = BlockingClient::open(grpc, cluster.security()).unwrap();
    (cluster, flags, client)
}

#[test]
fn bad_input_is_named_before_anything_is_written() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    std::os::unix::fs::symlink(corestone_binary(), directory.join("server")).unwrap();
    std::fs::write(directory.join("report.json"), r#"{"format_version": 999}"#).unwrap();
    let (cluster, running, _) = target(directory);
    let url = cluster.endpoints(Protocol::Grpc)[0].to_string();
    let check = |words: &str, expected: &str| {
        let output = bench(directory, words).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{words}");
        assert!(errors(&output).contains(expected), "{words}: {}", errors(&output));
        assert!(!directory.join("out").exists(), "{words}");
    };
    check("compare --out out --corestone ./server --etcd ./missing", "./missing");
    check("compare --out out --only put,putt", "\"putt\"; --list");
    check("compare --out out --cacert ca.pem", "are for --target");
    check(&format!("compare --out out {running} --cacert ca.pem"), "ca.pem");
    check(&format!("compare --out out {running} {running}"), "\"it\" twice");
    check(&format!("compare --out out {running} --only leader-kill"), "never killed");
    check(&format!("compare --out report.json/out {running}"), "choose another --out");
    check("compare --out out --target a=http://me:se,cret@127.0.0.1:1", "use --user");
    check("report .", "format version 999");
    cluster.finish().unwrap();
    check(&format!("compare --out out {running}"), url.trim_start_matches("http://"));
}

#[test]
fn a_target_keeps_its_keys_and_its_history() {
    let directory = tempfile::tempdir().unwrap();
    let (_cluster, flags, mut client) = target(directory.path());
    for value in [b"old", b"new"] {
        client.run(async |connection| connection.put(b"mine", value, 0).await).unwrap();
    }
    let only = "--only put,kubernetes,compaction,backup --keys 200 --rounds 1 --quick";
    let mut command = bench(directory.path(), &format!("compare --out out {flags} {only}"));
    // A proxy that never responds would leave the CPU time and the memory unknown.
    let proxy = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    command.env("HTTP_PROXY", format!("http://{}", proxy.local_addr().unwrap()));
    let output = command.env_remove("NO_PROXY").env_remove("no_proxy").output().unwrap();
    assert!(output.status.success(), "{}", errors(&output));

    let results = results(directory.path());
    assert_eq!(
        results.skipped.iter().map(|skipped| &skipped.name).collect::<Vec<_>>(),
        ["backup", "compaction"]
    );
    assert_eq!(
        results.scenarios.iter().map(|scenario| &scenario.name).collect::<Vec<_>>(),
        ["put", "kubernetes"]
    );
    let [grpc, binary] = &results.scenarios[0].measurements[..] else { panic!("{results:?}") };
    assert_ne!(grpc.protocol, binary.protocol);
    assert!(grpc.cpu_per_operation_us.is_some() && grpc.memory_bytes.is_some());
    assert_eq!(count_keys(&mut client, 0), 1);
    assert_eq!(count_keys(&mut client, 2), 1, "the history was compacted");
}

#[test]
fn the_counter_and_the_queue_are_measured_on_both_servers_and_protocols() {
    let Some(etcd) = etcd_binary() else { return };
    let directory = tempfile::tempdir().unwrap();
    let words = "compare --out out --only counter,queue --members 1 --rounds 1 --quick";
    let mut command = bench(directory.path(), words);
    command.arg("--etcd").arg(etcd).arg("--corestone").arg(corestone_binary());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", errors(&output));

    let results = results(directory.path());
    assert_eq!((results.scenarios.len(), &results.skipped[..]), (2, &[][..]));
    for scenario in &results.scenarios {
        let failures = scenario.measurements.iter().map(|measurement| measurement.failures);
        assert_eq!(failures.collect::<Vec<_>>(), [0; 3], "{scenario:?}");
    }
}

#[test]
fn resumed_watches_and_idle_connections_are_measured_on_both_servers_and_protocols() {
    let Some(etcd) = etcd_binary() else { return };
    let directory = tempfile::tempdir().unwrap();
    let words = "compare --out out --only watch-resume,watch-resume-oldest,put-beside-idle \
                 --members 1 --rounds 2 --quick --keys 2000";
    let mut command = bench(directory.path(), words);
    command.arg("--etcd").arg(etcd).arg("--corestone").arg(corestone_binary());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", errors(&output));

    let results = results(directory.path());
    assert_eq!((results.scenarios.len(), &results.skipped[..]), (3, &[][..]));
    for scenario in &results.scenarios {
        assert_eq!(scenario.measurements.len(), 3, "{scenario:?}");
        for measurement in &scenario.measurements {
            assert!(measurement.failures == 0 && measurement.cpu_per_operation_us.is_some());
            // Each of 200 watches became current in each round.
            assert!(measurement.latency.samples == 400 || scenario.name == "put-beside-idle");
        }
    }
}

#[test]
fn a_replay_and_the_light_loads_count_their_own_operations() {
    let (member, directory) = (
        Member::start(&process::Program::Corestone(IoDriver::Auto), &[]),
        tempfile::tempdir().unwrap(),
    );
    let words = format!(
        "compare --out out --only watch-replay,keep-alive,idle-leases,put-rare --rounds 1 --quick \
         --keys 500 --target light={}",
        member.client_url()
    );
    let output = bench(directory.path(), &words).output().unwrap();
    assert!(output.status.success(), "{}", errors(&output));

    let scenarios = results(directory.path()).scenarios;
    let units = Vec::from_iter(scenarios.iter().map(|it| &it.operation));
    assert_eq!(units, ["event", "renewal", "second", "put"]);
    let rounds = Vec::from_iter(scenarios.iter().map(|it| &it.measurements[0].rounds[0]));
    assert!(
        rounds.iter().all(|it| it.failures == 0 && it.cpu_per_operation_us.is_some()),
        "{rounds:?}"
    );
    // The replay ends with the put that follows the history.
    assert_eq!((rounds[0].operations, rounds[2].operations), (501, 1));
}

#[test]
fn a_used_store_and_a_burst_are_measured_in_ticks() {
    let Some(etcd) = etcd_binary() else { return };
    let directory = tempfile::tempdir().unwrap();
    let words = "compare --out out --only get-used,list-used,burst --members 1 --rounds 1 --quick \
                 --keys 300 --seconds 0.05 --protocol grpc --tick 2ms";
    let mut command = bench(directory.path(), words);
    command.arg("--etcd").arg(etcd).arg("--corestone").arg(corestone_binary());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", errors(&output));

    let results = results(directory.path());
    assert_eq!((results.settings.tick_us, &results.skipped[..]), (Some(2000.0), &[][..]));
    let measurements = results.scenarios.iter().flat_map(|scenario| &scenario.measurements);
    assert_eq!(measurements.map(|it| it.failures).collect::<Vec<_>>(), [0; 4]);
    assert_eq!(results.timelines[0].traces.len(), 2);
    for trace in &results.timelines[0].traces {
        let gets = |from_s: f64, to_s: f64| -> u64 {
            let within = trace.intervals.iter().filter(|it| from_s < it.end_s && it.end_s <= to_s);
            within.map(|it| it.operations).sum()
        };
        assert!(0.75 <= trace.event_end_s - trace.event_start_s, "{trace:?}");
        assert_eq!(gets(trace.event_start_s, trace.event_end_s), 0, "{trace:?}");
        assert!(0 < gets(trace.event_end_s, f64::MAX), "{trace:?}");
    }
}

#[test]
fn a_frozen_leader_is_replaced_only_after_an_election_timeout() {
    let Some(etcd) = etcd_binary() else { return };
    let directory = tempfile::tempdir().unwrap();
    let words = "compare --out out --only leader-freeze --members 3 --quick --protocol grpc";
    let mut command = bench(directory.path(), words);
    command.arg("--etcd").arg(etcd).arg("--corestone").arg(corestone_binary());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", errors(&output));

    let results = results(directory.path());
    assert_eq!(results.timelines[0].traces.len(), 2);
    for trace in &results.timelines[0].traces {
        // A slow host can only lengthen the failover.
        assert!(0.5 <= trace.event_end_s - trace.event_start_s, "{trace:?}");
    }
}

#[test]
fn a_limited_disk_is_measured_where_the_host_allows_it() {
    let Some(etcd) = etcd_binary() else { return };
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let words = "compare --out out --only put-few-iops,get --members 1 --rounds 1 --quick \
                 --keys 300 --seconds 1 --protocol grpc";
    let mut command = bench(directory.path(), words);
    command.arg("--etcd").arg(etcd).arg("--corestone").arg(corestone_binary());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", errors(&output));

    let results = results(directory.path());
    let Some(row) = results.scenarios.iter().find(|it| it.name == "put-few-iops") else {
        let reason = &results.skipped[0].reason;
        assert!(reason.starts_with("This host does not let it limit the disk"), "{reason}");
        return skip("the requests of a disk cannot be limited");
    };
    assert_eq!(row.measurements.len(), 2);
    for measurement in &row.measurements {
        assert_eq!(measurement.failures, 0);
        assert!(0.0 < measurement.disk_requests_per_operation.unwrap().median);
    }
}

#[test]
fn an_interrupted_run_cleans_up_and_keeps_what_it_measured() {
    let directory = tempfile::tempdir().unwrap();
    let (_cluster, flags, mut client) = target(directory.path());
    let words = format!("compare --out out {flags} --quick --keys 200 --all");
    let mut command = bench(directory.path(), &words);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut progress = BufReader::new(child.stderr.take().unwrap());
    assert!(progress.by_ref().lines().any(|line| line.unwrap().starts_with("[2/")));
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(130));

    let results = results(directory.path());
    assert!(results.incomplete.is_some());
    assert_eq!(results.scenarios[0].name, "get");
    assert_eq!(count_keys(&mut client, 0), 0);
}

#[test]
fn every_visible_command_has_a_man_page() {
    let directory = tempfile::tempdir().unwrap();
    assert!(bench(directory.path(), "generate man .").status().unwrap().success());
    for command in
        ["", "-compare", "-report", "-memory", "-large", "-load", "-scale", "-stream", "-step"]
    {
        assert!(
            directory.path().join(format!("corestone-bench{command}.1")).is_file(),
            "{command}"
        );
    }
    let script = bench(directory.path(), "generate completion bash").output().unwrap().stdout;
    assert!(String::from_utf8(script).unwrap().contains("--allow-compaction"));
}

/// The number of keys in the store at `revision`, or now if that is 0.
fn count_keys(client: &mut BlockingClient, revision: i64) -> i64 {
    let list = bench::client::List {
        key: b"\0",
        range_end: b"\0",
        revision,
        count_only: true,
        ..Default::default()
    };
    client.run(async |connection| connection.list(&list).await).unwrap().count
}
