//! Invented results for the report's tests. They include a loss, a tie, a limit of the generator,
//! failed calls, unknown values and a workload with few samples.

use crate::results::*;

pub const ONE: Setup = Setup { members: 1, tls: false, auth: false };
const THREE: Setup = Setup { members: 3, tls: true, auth: true };

pub fn spread(median: f64) -> Spread {
    Spread { median, min: median * 0.96, max: median * 1.07 }
}

fn window(rate_per_s: f64, p50_us: f64) -> Window {
    let point = |percentile: f64| Percentile {
        percentile,
        latency_us: p50_us * (50.0 / (100.0 - percentile)).powf(0.3),
    };
    let (samples, percentiles) = (rate_per_s as u64, PERCENTILES.map(point).to_vec());
    let latency = Latency { samples, mean_us: p50_us, max_us: p50_us * 20.0, percentiles };
    Window { duration_s: 1.0, operations: samples, rate_per_s, latency, ..Window::default() }
}

pub fn measurement(server: &str, cpu_us: f64) -> Measurement {
    let round = window(8e5 / cpu_us, 200.0 + cpu_us * 30.0);
    Measurement {
        server: server.to_owned(),
        rate_per_s: spread(round.rate_per_s),
        p50_us: spread(round.latency.at(50.0).unwrap()),
        p99_us: spread(round.latency.at(99.0).unwrap()),
        latency: Latency { samples: 3 * round.operations, ..round.latency.clone() },
        cpu_per_operation_us: Some(spread(cpu_us)),
        server_cpu_share: Some(spread(0.8)),
        memory_bytes: Some(spread(3e7 * cpu_us.ln())),
        written_per_operation_bytes: Some(spread(900.0 + cpu_us * 9.0)),
        disk_requests_per_operation: Some(spread(cpu_us / 400.0)),
        rounds: vec![round; 3],
        ..Measurement::default()
    }
}

pub fn scenario(name: &str, setup: Setup, measurements: Vec<Measurement>) -> Scenario {
    let (name, description) =
        (name.to_owned(), format!("{name} of 1 KiB values, 64 calls in flight"));
    Scenario { name, description, setup, measurements, ..Scenario::default() }
}

pub fn server(name: &str, kind: ServerKind) -> Server {
    let flush = Flush {
        verdict: FlushVerdict::Confirmed,
        explanation: "The server counted a sync for every put.".to_owned(),
        puts: 200,
        server_syncs: Some(200),
        device_flushes: None,
        fastest_put_us: Some(310.0),
    };
    let cluster = |setup| ClusterRecord {
        setup,
        endpoints: vec!["http://127.0.0.1:2379".to_owned()],
        flags: vec!["--name=m0".to_owned(), "--data-dir=/data/a b".to_owned()],
        idle_memory_bytes: Some(20 << 20),
        round_trip_us: None,
        flush: Some(flush.clone()),
    };
    let (name, version) = (name.to_owned(), "1.2.3".to_owned());
    Server { name, kind, version, program: None, clusters: vec![cluster(ONE), cluster(THREE)] }
}

fn curve(server: &str, capacity_per_s: f64, generator_limited: bool) -> Curve {
    let point = |share: f64| {
        let offered_per_s = capacity_per_s * share;
        let mut window = window(offered_per_s, 300.0 / (1.01 - share));
        window.generator_limit = (generator_limited && 0.8 < share).then_some(GeneratorLimit::Cpu);
        SweepPoint { offered_per_s, held: share <= 0.8, window, other_tries: Vec::new() }
    };
    Curve {
        server: server.to_owned(),
        protocol: Protocol::Grpc,
        highest_rate_per_s: Some(capacity_per_s * 0.8),
        generator_limited,
        bounded: true,
        points: [0.05, 0.1, 0.2, 0.4, 0.8, 0.95, 1.0].map(point).to_vec(),
    }
}

fn trace(server: &str, p99_us: f64, outage: u32) -> Trace {
    let interval = |index: u32| {
        let is_out = (20..20 + outage).contains(&index);
        let factor =
            if index == 20 + outage { 400.0 } else { 1.0 + f64::from(index * 7 % 5) / 6.0 };
        let p99_us = (!is_out).then_some(p99_us * factor);
        let (end_s, failures) = (f64::from(index + 1) / 10.0, u64::from(index == 21));
        Interval { end_s, operations: 100, failures, p50_us: p99_us, p99_us, max_us: p99_us }
    };
    Trace {
        stolen_share: None,
        server: server.to_owned(),
        event_start_s: 2.0,
        event_end_s: 2.0 + f64::from(outage) / 10.0,
        generator_limited: false,
        unfinished_calls: 0,
        intervals: (0..60).map(interval).collect(),
    }
}

/// Three rounds, whose median has `p50_us` alone and twice that through its job.
fn steady_run(server: &str, capacity_per_s: f64, p50_us: f64) -> SteadyRun {
    let stretch = |p50_us| Stretch {
        duration_s: 2.0,
        latency: window(capacity_per_s, p50_us).latency,
        generator_delay_p99_us: 70.0,
        host_latency: window(200.0, 150.0).latency,
        ..Stretch::default()
    };
    let round = |factor: f64| SteadyRound {
        alone: stretch(factor * p50_us),
        during_job: Some(stretch(2.0 * factor * p50_us)),
        job_durations_s: vec![1.5, 1.5],
        intervals: trace(server, factor * p50_us, 3).intervals,
    };
    let (server, rounds) = (server.to_owned(), [9.0, 0.5, 1.0].map(round).to_vec());
    SteadyRun { server, capacity_per_s, offered_per_s: capacity_per_s / 2.0, rounds }
}

/// A run of the servers `a`, a corestone, and `b`, an etcd.
pub fn results(a: &str, b: &str) -> Results {
    let pair = |ours, theirs| vec![measurement(a, ours), measurement(b, theirs)];
    let (mut put, mut get, mut lock) = (pair(8.0, 60.0), pair(4.0, 41.0), pair(90.0, 92.0));
    put.insert(1, Measurement { protocol: Protocol::Binary, ..measurement(a, 5.0) });
    get[0].generator_limited = true;
    lock[1].failures = 3;
    lock[1].failure_example = Some(format!("{b} timed out"));
    lock[1].written_per_operation_bytes = None;
    let scenarios = vec![
        scenario("put", ONE, put),
        scenario("get", ONE, get),
        scenario("list-whole", ONE, pair(9e4, 6e4)),
        scenario("lock", ONE, lock),
        scenario("put", THREE, pair(30.0, 170.0)),
        scenario("kubernetes", THREE, pair(120.0, 800.0)),
    ];
    let sweep = Sweep {
        name: "sweep-put".to_owned(),
        description: "puts of 256 B values over 16 connections".to_owned(),
        setup: ONE,
        load: Load::default(),
        p99_limit_us: 1e4,
        curves: vec![curve(a, 1e5, true), curve(b, 15e3, false)],
    };
    let timeline = Timeline {
        name: "leader-kill".to_owned(),
        description: "1,000 puts/s while the leader is killed".to_owned(),
        setup: THREE,
        load: Load::default(),
        interval_s: 0.1,
        traces: vec![trace(a, 900.0, 14), trace(b, 2500.0, 11)],
    };
    let steady = Steady {
        name: "steady-backup".to_owned(),
        description: "puts at half of the capacity, through a backup".to_owned(),
        setup: ONE,
        load: Load::default(),
        job: Some("backup".to_owned()),
        interval_s: 0.1,
        runs: vec![steady_run(a, 1e5, 400.0), steady_run(b, 15e3, 3000.0)],
    };
    Results {
        format_version: FORMAT_VERSION,
        started_at: "2030-01-02T03:04:05Z".to_owned(),
        duration_s: 61.0,
        settings: Settings {
            command: vec![a.to_owned()],
            rounds: 3,
            round_s: 1.0,
            ..Settings::default()
        },
        host: Host { cpu_model: "Example 3000".to_owned(), cpus: 8, ..Host::default() },
        floor: Some(Floor { durable_write_us: 210.0, round_trip_us: 18.0, durable_echo_us: 240.0 }),
        servers: vec![server(a, ServerKind::Corestone), server(b, ServerKind::Etcd)],
        scenarios,
        sweeps: vec![sweep],
        steady: vec![steady],
        timelines: vec![timeline],
        skipped: vec![Skipped {
            name: "backup".to_owned(),
            server: Some(b.to_owned()),
            reason: "no permission".to_owned(),
        }],
        warnings: vec![Warning {
            code: "tmpfs".to_owned(),
            message: format!("The data of {a} is on tmpfs."),
        }],
        ..Results::default()
    }
}
