//! Runs each workload of the load generator briefly against real corestone (both protocols) and
//! etcd members, and checks what it did to the store.

use std::process::Command;
use std::time::{Duration, Instant};

use bench::client::{BlockingClient, Endpoint, List, Security};
use bench::cluster::member::{Member, MemberOptions, Program, leader_of};
use bench::load::{
    DataSet, Distribution, KUBERNETES_OBJECT_SIZES_BYTES, Operation, Pacing, Plan, Protocol,
    Running, Tally,
};
use kit::process::{corestone_binary, etcd_binary};
use kit::wait::wait_for;
use net::etcd::proto::etcdserverpb::{LeaseLeasesRequest, LeaseLeasesResponse};
use rustix::process::{Pid, Signal, kill_process};

fn options(program: Program) -> MemberOptions {
    MemberOptions { program, cores: 0, directory: std::env::temp_dir(), flags: Vec::new() }
}

fn corestone() -> MemberOptions {
    options(Program::Corestone(corestone_binary().into()))
}

fn endpoint(member: &Member, protocol: Protocol) -> Endpoint {
    match protocol {
        Protocol::Grpc => member.endpoint(),
        Protocol::Binary => member.binary_endpoint().unwrap(),
    }
}

/// A member, and a client that inspects it.
struct Store {
    member: Member,
    is_corestone: bool,
    protocol: Protocol,
    client: BlockingClient,
}

impl Store {
    fn start(options: &MemberOptions, protocol: Protocol) -> Store {
        let member = Member::start(options).unwrap();
        let grpc = endpoint(&member, Protocol::Grpc);
        let client = BlockingClient::open(&grpc, &Security::default()).unwrap();
        let is_corestone = matches!(options.program, Program::Corestone(_));
        Store { member, is_corestone, protocol, client }
    }

    /// `calls` calls on 100 keys, by eight workers on two threads.
    fn plan(&self, prefix: &str, operation: Operation, calls: u64) -> Plan {
        let data = DataSet::new(prefix, 100, [24, 100], Distribution::Shuffled);
        Plan {
            protocol: self.protocol,
            connections: 3,
            pacing: Pacing::Closed { outstanding: 8 },
            threads: 2,
            calls: Some(calls),
            ..Plan::new(vec![endpoint(&self.member, self.protocol)], operation, data)
        }
    }

    /// Runs the plan to its end without a failure. Returns the results, and the revisions it made.
    fn run(&mut self, plan: &Plan) -> (Tally, i64) {
        if plan.operation.needs_fill() {
            plan.fill().unwrap();
        }
        let before = self.revision();
        let tally = plan.clone().start().unwrap().join().unwrap();
        assert_eq!((&tally.failure, tally.guards_failed, tally.pending), (&None, 0, 0));
        assert_eq!(Some(tally.calls()), plan.calls);
        (tally, self.revision() - before)
    }

    fn revision(&mut self) -> i64 {
        self.client.status().unwrap().revision
    }

    fn count(&mut self, prefix: &str) -> i64 {
        self.client.count_prefix(prefix.as_bytes()).unwrap()
    }

    fn leases(&mut self) -> usize {
        let path = "/etcdserverpb.Lease/LeaseLeases";
        let response: LeaseLeasesResponse = self.client.call(path, &LeaseLeasesRequest {}).unwrap();
        response.leases.len()
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_raw(self.member.process() as i32).unwrap(), signal).unwrap();
    }
}

/// Adds up consecutive windows until `is_enough` accepts the sum.
fn collect_until(running: &Running, mut is_enough: impl FnMut(&Tally) -> bool) -> Tally {
    let (mut sum, begin) = (Tally::default(), Instant::now());
    while !is_enough(&sum) {
        assert!(
            begin.elapsed() < Duration::from_secs(60),
            "{} calls, {:?}",
            sum.calls(),
            sum.failure
        );
        std::thread::sleep(Duration::from_millis(5));
        sum.merge(&running.next_window());
    }
    sum
}

#[test]
fn every_workload_runs_on_corestone_over_grpc() {
    run_every_workload(Store::start(&corestone(), Protocol::Grpc));
}

#[test]
fn every_workload_runs_on_corestone_over_the_binary_protocol() {
    run_every_workload(Store::start(&corestone(), Protocol::Binary));
}

#[test]
fn every_workload_runs_on_etcd() {
    let Some(etcd) = etcd_binary() else { return };
    run_every_workload(Store::start(&options(Program::Etcd(etcd)), Protocol::Grpc));
}

fn run_every_workload(mut store: Store) {
    check_writes(&mut store);
    check_reads(&mut store);
    check_watches(&mut store);
    check_leases_and_locks(&mut store);
    check_counters_and_queues(&mut store);
    check_kubernetes(&mut store);
    let everything = List { key: b"\0", range_end: b"\0", count_only: true, ..List::default() };
    let everything = store.client.run(async |connection| connection.list(&everything).await);
    assert_eq!(store.count("t/"), everything.unwrap().count, "a key is outside its prefix");
}

fn check_writes(store: &mut Store) {
    let puts = store.plan("t/put/", Operation::Put, 100);
    assert_eq!((store.run(&puts).1, store.count("t/put/")), (100, 100));
    let open =
        Plan { pacing: Pacing::Open { per_s: 1000 }, ..store.plan("t/open/", Operation::Put, 100) };
    let (tally, revisions) = store.run(&open);
    assert_eq!((tally.latencies_ns().len(), revisions, store.count("t/open/")), (100, 100, 100));
    // The second run finds the keys of the first.
    let swaps = store.plan("t/swap/", Operation::Swap, 80);
    for _ in 0..2 {
        assert_eq!((store.run(&swaps).1, store.count("t/swap/")), (80, 8));
    }
}

fn check_reads(store: &mut Store) {
    let unfilled = store.plan("t/read/", Operation::Get, 8).start().unwrap().join().unwrap();
    assert_eq!((unfilled.calls(), unfilled.failures), (0, 8));
    for (operation, calls, pairs, revisions) in [
        (Operation::Get, 50, 50, 0),
        (Operation::SerializableGet, 50, 50, 0),
        (Operation::Mixed { get_percent: 80 }, 200, 160, 40),
        (Operation::List { page_keys: None }, 10, 1000, 0),
        (Operation::List { page_keys: Some(30) }, 10, 1000, 0),
    ] {
        let (tally, made) = store.run(&store.plan("t/read/", operation, calls));
        assert_eq!((tally.received_bytes, made), (pairs * 124, revisions), "{operation:?}");
    }
}

fn check_watches(store: &mut Store) {
    let plan = store.plan("t/fan/", Operation::Watch { watchers: 25 }, 40);
    for pacing in [Pacing::Open { per_s: 500 }, Pacing::Closed { outstanding: 2 }] {
        let (tally, revisions) = store.run(&Plan { pacing, ..plan.clone() });
        assert_eq!((revisions, tally.events, tally.latencies_ns().len()), (40, 1000, 1000));
    }
}

fn check_leases_and_locks(store: &mut Store) {
    // Each call puts a key, and deletes it by revoking its lease.
    let leases = store.plan("t/lease/", Operation::Lease, 24);
    assert_eq!((store.run(&leases).1, store.count("t/lease/"), store.leases()), (48, 0, 0));
    let renewals = store.plan("t/renew/", Operation::KeepAlive { leases: 5 }, 24);
    let running = Plan { calls: None, ..renewals }.start().unwrap();
    collect_until(&running, |sum| 24 <= sum.calls());
    assert_eq!(store.leases(), 5);
    assert_eq!((running.stop().unwrap().failures, store.leases()), (0, 0));
    let locks = store.plan("t/lock/", Operation::Lock { locks: 2 }, 24);
    if store.protocol == Protocol::Binary {
        return assert!(locks.start().unwrap_err().to_string().contains("use gRPC"));
    }
    // Each call creates its place in the lock's queue, puts a key, and deletes its place.
    assert_eq!((store.run(&locks).1, store.count("t/lock/"), store.leases()), (72, 2, 0));
    let running = Plan { calls: None, ..locks }.start().unwrap();
    collect_until(&running, |sum| 0 < sum.calls());
    assert_eq!(store.leases(), 8);
    drop(running);
    assert_eq!((store.count("t/lock/lock/"), store.leases()), (0, 0));
}

fn check_counters_and_queues(store: &mut Store) {
    let forms = [(true, store.is_corestone), (false, store.protocol == Protocol::Grpc)];
    for (is_computed, _) in forms.into_iter().filter(|(_, is_served)| *is_served) {
        // The final check deletes the counter.
        let counter = store.plan("t/counter/", Operation::Counter { is_computed }, 24);
        assert_eq!((store.run(&counter).1, store.count("t/counter/")), (25, 0));
        // Only appended items can share the revision of their claim.
        let queue = store.plan("t/queue/", Operation::Queue { is_computed }, 24);
        let claims = store.run(&queue).1 - 24;
        assert!(claims == 24 || is_computed && (3..24).contains(&claims), "{claims}");
        assert_eq!(store.count("t/queue/"), 0);
        if store.protocol == Protocol::Grpc {
            // The backlog is added first, and deleted at the end.
            let jobs = store.plan("t/jobs/", Operation::Jobs { is_computed }, 24);
            let revisions = 64 + 24 * if is_computed { 3 } else { 2 } + 1;
            assert_eq!((store.run(&jobs).1, store.count("t/jobs/")), (revisions, 0));
        }
    }
}

fn check_kubernetes(store: &mut Store) {
    let mut plan = store.plan("t/k/", Operation::Kubernetes { compact_every: None }, 400);
    plan.data =
        plan.data.with_value_sizes(KUBERNETES_OBJECT_SIZES_BYTES).ordered(Distribution::Zipf);
    let (tally, revisions) = store.run(&plan);
    // Four calls in five write, and revoking the leases of the events makes a few revisions more.
    assert!((310..345).contains(&revisions), "{revisions}");
    assert!(0 < tally.events);
    let counts = ["secrets/", "leases/", "events/"].map(|name| store.count(&format!("t/k/{name}")));
    assert_eq!((counts, store.leases()), ([25, 8, 0], 0));
    let is_compacted = |store: &mut Store| {
        let first = List { key: b"t/", revision: 2, ..List::default() };
        let read = store.client.run(async |connection| Ok(connection.list(&first).await));
        read.unwrap().is_err_and(|error| error.is_compacted())
    };
    assert!(!is_compacted(store));

    let operation = Operation::Kubernetes { compact_every: Some(Duration::from_millis(50)) };
    let running = Plan { operation, calls: None, ..plan }.start().unwrap();
    let tally = collect_until(&running, |sum| 0 < sum.calls() && is_compacted(store));
    running.stop().unwrap();
    assert_eq!((tally.guards_failed, store.leases()), (0, 0));
}

#[test]
fn windows_and_pauses_lose_no_call() {
    let mut store = Store::start(&corestone(), Protocol::Grpc);
    let before = store.revision();
    let watch = store.plan("t/", Operation::Watch { watchers: 10 }, 0);
    let running = Plan { calls: None, ..watch }.start().unwrap();
    let mut sum = Tally::default();
    for _ in 0..3 {
        sum.merge(&collect_until(&running, |sum| 20 < sum.calls()));
        running.pause_for(|| {
            sum.merge(&running.next_window());
            assert_eq!(sum.calls() as i64, store.revision() - before);
            assert_eq!(sum.events, 10 * sum.calls());
        });
    }
    sum.merge(&running.stop().unwrap());
    assert_eq!(sum.calls() as i64, store.revision() - before);
    assert!(0.0 < sum.generator_cpu_share());
}

#[test]
fn a_frozen_member_shows_in_the_latencies_and_cannot_prevent_a_stop() {
    let store = Store::start(&corestone(), Protocol::Grpc);
    let (pacing, frozen) = (Pacing::Open { per_s: 1000 }, Duration::from_millis(400));
    let running =
        Plan { pacing, calls: None, ..store.plan("t/", Operation::Put, 0) }.start().unwrap();
    collect_until(&running, |sum| 0 < sum.calls());
    store.signal(Signal::STOP);
    // About 400 calls become due meanwhile. Their ages are spread evenly up to `frozen`.
    let stalled = running.measure([Duration::ZERO, frozen], &[]).unwrap().tally;
    assert!(200 < stalled.pending, "{}", stalled.pending);
    assert!(frozen / 4 < stalled.latency(0.75), "{:?}", stalled.latency(0.75));
    store.signal(Signal::CONT);
    let recovered = collect_until(&running, |sum| stalled.pending <= sum.calls());
    assert!(frozen / 4 < recovered.latency_max(), "{:?}", recovered.latency_max());

    store.signal(Signal::STOP);
    running.measure([Duration::ZERO, frozen / 4], &[]).unwrap();
    assert!(0 < running.stop().unwrap().pending);
}

#[test]
fn puts_and_watchers_move_on_when_the_leader_is_killed() {
    let mut members = Member::start_cluster(&corestone(), 3).unwrap();
    let leader = leader_of(&members).unwrap();
    members.swap(0, leader);
    let endpoints = members.iter().map(|member| endpoint(member, Protocol::Grpc)).collect();
    let data = DataSet::new("t/", 100, [16, 16], Distribution::Uniform);
    let plan = Plan {
        connections: 3,
        pacing: Pacing::Open { per_s: 200 },
        calls: Some(200),
        ..Plan::new(endpoints, Operation::Watch { watchers: 6 }, data)
    };
    let running = plan.start().unwrap();
    running.pause_for(|| members[0].kill().unwrap());
    // The load itself verifies that no watcher has missed an event.
    let tally = running.join().unwrap();
    assert_eq!(tally.calls(), 200);
    assert!(1200 <= tally.events && 2 <= tally.failures, "{} {}", tally.events, tally.failures);
}

#[test]
fn a_lock_with_two_holders_ends_the_load() {
    // Two members that are not one cluster each grant the lock.
    let stores = [(); 2].map(|()| Store::start(&corestone(), Protocol::Grpc));
    let endpoints = stores.iter().map(|store| endpoint(&store.member, Protocol::Grpc)).collect();
    let plan = Plan { endpoints, ..stores[0].plan("t/", Operation::Lock { locks: 1 }, 10_000) };
    let error = plan.start().and_then(Running::join).unwrap_err();
    assert_eq!(error.to_string(), "the server gave lock 0 to two clients at once");
}

#[test]
fn a_counter_that_lacks_increments_fails_the_load() {
    // Two members that are not one cluster each get a part of them.
    let stores = [(); 2].map(|()| Store::start(&corestone(), Protocol::Grpc));
    let endpoints = stores.iter().map(|store| endpoint(&store.member, Protocol::Grpc)).collect();
    let plan = stores[0].plan("t/", Operation::Counter { is_computed: true }, 40);
    let error = Plan { endpoints, ..plan }.start().and_then(Running::join).unwrap_err();
    assert!(error.to_string().ends_with(" after 40 acknowledged increments"), "{error}");
}

#[test]
fn a_load_for_a_missing_keyspace_does_not_reach_the_default_one() {
    let mut store = Store::start(&corestone(), Protocol::Binary);
    let endpoints = vec![endpoint(&store.member, Protocol::Binary).with_keyspace("missing")];
    let error = Plan { endpoints, ..store.plan("t/", Operation::Put, 1) }.complete(1).unwrap_err();
    assert!(error.to_string().contains("NotFound"), "{error}");
    assert_eq!(store.count("t/"), 0);
}

fn load_command(store: &Store, flags: &str) -> Command {
    let mut command = Command::new(crate::bench_binary());
    command.arg("load").arg(format!("--address={}", store.member.endpoint()));
    command.args(flags.split(' '));
    command
}

#[test]
fn the_load_program_prints_one_line_and_refuses_bad_flags() {
    let mut store = Store::start(&corestone(), Protocol::Grpc);
    let flags = "--operation=mixed --keys=50 --prefix=p/ --clients=4 --seconds=0.3 \
                 --warmup-seconds=0 --listers=1 --listed-keys=20";
    let output = load_command(&store, flags).output().unwrap();
    let line = String::from_utf8(output.stdout).unwrap();
    assert!(line.starts_with("mixed grpc, 4 clients: "), "{line} {:?}", output.stderr);
    assert!(line.contains(" ops/s, p50 ") && line.contains("; beside it, 1 listers: "), "{line}");
    assert!(!line.contains("FAILED") && line.lines().count() == 1, "{line}");
    assert_eq!(store.count("p/"), 70);
    for (flags, message) in [
        ("--keys=0", "at least 1"),
        ("--rate=0", "the rate must be"),
        ("--seconds=-1", "expected 0 to"),
        ("--value-bytes=9-3", "smallest value size"),
        ("--operation=watch --value-bytes=8", "at least 16 bytes"),
        ("--operation=kubernetes --keys=300 --no-fill", "fill the data set first"),
    ] {
        let output = load_command(&store, flags).output().unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && error.contains(message), "{flags}: {error}");
    }
}

#[test]
fn the_load_program_starts_three_members_and_leaves_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let words = "load --members 3 --protocol binary --clients 4 --seconds 0.3 --warmup-seconds 0 \
                 --corestone";
    let mut command = crate::command::bench(directory.path(), words);
    let output = command.arg(corestone_binary()).output().unwrap();
    let line = String::from_utf8_lossy(&output.stdout);
    assert!(line.contains("server cpu") && !line.contains("FAILED"), "{output:?}");
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}

#[test]
fn an_interrupted_load_program_revokes_its_leases_and_locks() {
    let mut store = Store::start(&corestone(), Protocol::Grpc);
    let mut command = load_command(&store, "--operation=lock --clients=4 --seconds=100");
    let mut load = command.stderr(std::process::Stdio::null()).spawn().unwrap();
    wait_for("a lock is taken", || {
        assert_eq!(load.try_wait().unwrap(), None);
        0 < store.count("bench/locked/")
    });
    kill_process(Pid::from_child(&load), Signal::INT).unwrap();
    assert!(!load.wait().unwrap().success());
    assert_eq!((store.leases(), store.count("bench/lock/")), (0, 0));
}
