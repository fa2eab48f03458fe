//! Tests `compare --target` against three-member clusters of both servers, with mutual TLS and with
//! 1 ms added to every round trip.
//!
//! Each member has a network namespace of its own, and a veth link to the test's namespace. It
//! advertises the test's end of that link, where a relay delays the traffic of clients and peers.
//!
//! For a real measurement, set these variables and run the test alone, with `--nocapture`:
//! - `CORESTONE_TEST_BENCH` and `CORESTONE_TEST_BINARY`: the absolute paths of optimised programs.
//! - `CORESTONE_TEST_BENCH_FLAGS`: flags for `compare`, in place of the test's short run.
//! - `CORESTONE_TEST_BENCH_OUT`: the absolute path of a directory in which to keep the report.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use bench::client::{BlockingClient, Endpoint};
use bench::cluster::{Certificates, Kind, Program, raise_file_limit};
use bench::results::{FlushVerdict, Protocol, Results, ServerKind, Setup};
use kit::namespace::Namespace;
use kit::process::{LogCapture, Mount};
use kit::relay::Relay;

use crate::clusters::{ForeignData, client_flags, corestone, etcd};

const ROUND_TRIP: Duration = Duration::from_millis(1);
const SHORT_RUN: &str =
    "--quick --rounds=1 --keys=200 --only=put-single,get,lease,compaction,leader-kill";
const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
const BINARY_PORT: u16 = 2378;
/// etcd serves gRPC over TLS faster if HTTP, and so its metrics, have a port of their own.
const HTTP_PORT: u16 = 2381;

/// A member in the namespace that has its number. Dropping it kills it.
struct Member {
    child: Child,
    log: LogCapture,
    _relays: [Relay; 4],
}

impl Member {
    fn start(program: &Program, number: u8, cluster: &[u8], certificates: &Certificates) -> Member {
        let [near, far] = addresses(number);
        let script = format!(
            "ip netns add m{number}
             ip link add v{number} type veth peer name eth0 netns m{number}
             ip address add {near}/24 dev v{number}
             ip link set v{number} up
             nsenter --net=/run/netns/m{number} sh -ec '
                 ip link set lo up
                 ip address add {far}/24 dev eth0
                 ip link set eth0 up
                 ip route add default via {near}'"
        );
        assert!(Command::new("sh").args(["-ec", &script]).status().unwrap().success());
        let relays = [CLIENT_PORT, PEER_PORT, BINARY_PORT, HTTP_PORT].map(|port| {
            let relay = Relay::at(format!("{near}:{port}"), &format!("{far}:{port}"));
            relay.with(|it| it.latency = ROUND_TRIP / 2);
            relay
        });
        let peers: Vec<_> =
            cluster.iter().map(|it| format!("m{it}={}", url(*it, PEER_PORT))).collect();
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/run/netns/m{number}"))
            .arg(program.path())
            .arg(format!("--name=m{number}"))
            .arg(format!("--initial-cluster={}", peers.join(",")))
            .arg(format!("--listen-client-urls=https://{far}:{CLIENT_PORT}"))
            .arg(format!("--advertise-client-urls={}", url(number, CLIENT_PORT)))
            .arg(format!("--listen-peer-urls=https://{far}:{PEER_PORT}"))
            .arg(format!("--initial-advertise-peer-urls={}", url(number, PEER_PORT)))
            .args(certificates.member_flags());
        if program.kind() == Kind::Corestone {
            command.arg(format!("--listen-binary-urls=https://{far}:{BINARY_PORT}"));
            // Each member would otherwise pin its busiest thread to the same CPU.
            command.arg("--pin=false");
        } else {
            command.arg(format!("--listen-client-http-urls=https://{far}:{HTTP_PORT}"));
        }
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        Member { log: LogCapture::start(child.stderr.take().unwrap()), child, _relays: relays }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The test's end of a member's link, and the member's.
fn addresses(member: u8) -> [String; 2] {
    [1, 2].map(|host| format!("10.77.{member}.{host}"))
}

/// The URL of a member's port, through the relay.
fn url(member: u8, port: u16) -> String {
    format!("https://{}:{port}", addresses(member)[0])
}

fn urls(cluster: &[u8], port: u16) -> String {
    cluster.iter().map(|member| url(*member, port)).collect::<Vec<_>>().join(",")
}

#[test]
fn targets_are_measured_across_a_slow_network() {
    // The test's working directory is a temporary one from here on, and holds the members' data.
    let (Some(etcd), Some(_namespace)) = (etcd(), Namespace::enter()) else { return };
    let Some(_run) = Mount::tmpfs("1m", Path::new("/run")) else { return };
    raise_file_limit(0).unwrap();
    let hosts: Vec<String> = (1..=6).flat_map(addresses).collect();
    let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
    let certificates = Certificates::issue(Path::new("."), &hosts).unwrap();
    let clusters = [(corestone(), [1, 2, 3]), (etcd, [4, 5, 6])];
    let mut members = Vec::new();
    for (program, numbers) in &clusters {
        members
            .extend(numbers.map(|number| Member::start(program, number, numbers, &certificates)));
    }
    for Member { log, .. } in &members {
        let ready = log.wait_for("ready to serve client requests", Duration::from_secs(60));
        assert!(ready.is_some(), "{}", log.tail(10));
    }
    let security = certificates.client_flags().load().unwrap();
    let connect = |numbers: &[u8]| {
        BlockingClient::open(&Endpoint::parse(&url(numbers[0], CLIENT_PORT)).unwrap(), &security)
    };
    let foreign = clusters.each_ref().map(|it| ForeignData::write(&mut connect(&it.1).unwrap()));

    let setting = |name: &str, default: &str| std::env::var(name).unwrap_or(default.to_owned());
    let out = setting("CORESTONE_TEST_BENCH_OUT", "out");
    let target = |(program, numbers): &(Program, [u8; 3])| {
        format!("--target={}={}", program.name(), urls(numbers, CLIENT_PORT))
    };
    let status = Command::new(setting("CORESTONE_TEST_BENCH", &crate::bench_binary()))
        .args(["compare", "--out", &out])
        .args(clusters.iter().map(target))
        .arg(format!("--binary-target=corestone={}", urls(&clusters[0].1, BINARY_PORT)))
        .arg(format!("--metrics-target=etcd={}", urls(&clusters[1].1, HTTP_PORT)))
        .args(client_flags(&certificates))
        .args(setting("CORESTONE_TEST_BENCH_FLAGS", SHORT_RUN).split_whitespace())
        .status();
    assert!(status.unwrap().success());

    let report = std::fs::read(Path::new(&out).join("report.json")).unwrap();
    let results: Results = serde_json::from_slice(&report).unwrap();
    check(&results);
    if !results.settings.command.iter().any(|word| word == "--allow-compaction") {
        for (foreign, (_, numbers)) in foreign.iter().zip(&clusters) {
            foreign.assert_is_all(&mut connect(numbers).unwrap());
        }
    }
}

/// The timings here are lower bounds that the relay enforces, however slow the machine is.
fn check(results: &Results) {
    let round_trip_us = ROUND_TRIP.as_micros() as f64;
    let kinds: Vec<_> = results.servers.iter().map(|server| server.kind).collect();
    assert_eq!(kinds, [ServerKind::Corestone, ServerKind::Etcd]);
    for cluster in results.servers.iter().map(|server| &server.clusters[0]) {
        assert_eq!(cluster.setup, Setup { members: 3, tls: true, auth: false });
        assert!(Some(round_trip_us) <= cluster.round_trip_us, "{cluster:?}");
        let flush = cluster.flush.as_ref().unwrap();
        assert_eq!(flush.verdict, FlushVerdict::Confirmed, "{flush:?}");
        // A put goes to the leader and back, and from the leader to a follower and back.
        assert!(Some(2.0 * round_trip_us) <= flush.fastest_put_us, "{flush:?}");
    }
    assert!(!results.scenarios.is_empty());
    for scenario in &results.scenarios {
        assert!(2 <= scenario.measurements.len(), "{}", scenario.name);
        for it in &scenario.measurements {
            assert!(0.0 < it.rate_per_s.median, "{it:?}");
            assert!(it.cpu_per_operation_us.is_some(), "{it:?}");
            // Writes over the binary protocol follow those over gRPC, so their memory is left out.
            assert!(it.memory_bytes.is_some() || it.protocol == Protocol::Binary, "{it:?}");
        }
    }
    assert!(results.timelines.iter().all(|timeline| timeline.name != "leader-kill"));
}
