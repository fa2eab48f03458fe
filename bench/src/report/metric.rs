//! Reads the measured quantities from a measurement, and compares them between servers.
//!
//! Invariants:
//! - A comparison is symmetric: exchanging its two sides exchanges better and worse.
//! - A percentile is read only if at least one sample lies above it.

use super::document::{Cell, Marks, Tone};
use super::units;
use crate::host::is_stolen;
use crate::results::{
    Latency, Measurement, Protocol, Results, Scenario, Server, ServerKind, Setup, Spread,
};

/// Medians that differ by less than this factor count as equal.
const NOTICEABLE: f64 = 1.05;

/// A measured quantity.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Metric {
    Throughput,
    P50,
    P99,
    Cpu,
    Memory,
    Written,
    DiskRequests,
}

impl Metric {
    /// Those that the tables compare.
    pub const ALL: [Metric; 6] = [
        Metric::Throughput,
        Metric::P50,
        Metric::P99,
        Metric::Cpu,
        Metric::Memory,
        Metric::Written,
    ];

    pub fn title(self) -> &'static str {
        match self {
            Metric::Throughput => "Throughput",
            Metric::P50 => "Median latency",
            Metric::P99 => "p99 latency",
            Metric::Cpu => "CPU per operation",
            Metric::Memory => "Memory",
            Metric::Written => "Written per operation",
            Metric::DiskRequests => "Disk requests per operation",
        }
    }

    pub fn format(self, value: f64) -> String {
        match self {
            Metric::Throughput => units::rate(value),
            Metric::P50 | Metric::P99 | Metric::Cpu => units::duration(value),
            Metric::Memory | Metric::Written => units::bytes(value),
            Metric::DiskRequests => units::number(value),
        }
    }

    pub fn read(self, measurement: &Measurement) -> Reading {
        let spread = match self {
            Metric::Throughput => measurement.sustainable_per_s.or(Some(measurement.rate_per_s)),
            Metric::P50 => over_rounds(measurement, 50.0, measurement.p50_us),
            Metric::P99 => over_rounds(measurement, 99.0, measurement.p99_us),
            Metric::Cpu => measurement.cpu_per_operation_us,
            Metric::Memory => measurement.memory_bytes,
            Metric::Written => measurement.written_per_operation_bytes,
            Metric::DiskRequests => measurement.disk_requests_per_operation,
        };
        let is_valid = |value: &f64| value.is_finite() && 0.0 <= *value;
        let spread = spread.filter(|it| [it.min, it.median, it.max].iter().all(is_valid));
        Reading { metric: self, spread, marks: marks(measurement) }
    }
}

/// The marks of every value of `measurement`.
pub fn marks(measurement: &Measurement) -> Marks {
    Marks {
        limited: measurement.generator_limited,
        failed: 0 < measurement.failures,
        short: measurement.cut_short,
        stolen: measurement.rounds.iter().any(|round| is_stolen(round.stolen_share)),
    }
}

/// The latency at `percentile`, if there are enough samples for it.
pub fn supported(latency: &Latency, percentile: f64) -> Option<f64> {
    let needed = (100.0 / (100.0 - percentile)).round();
    latency.at(percentile).filter(|value| value.is_finite() && needed <= latency.samples as f64)
}

/// The rounds' own percentiles, or that of all rounds together if a round has too few samples.
fn over_rounds(measurement: &Measurement, percentile: f64, rounds: Spread) -> Option<Spread> {
    let pooled = supported(&measurement.latency, percentile)?;
    if measurement.rounds.iter().all(|round| supported(&round.latency, percentile).is_some()) {
        return Some(rounds);
    }
    Some(Spread { median: pooled, min: rounds.min.min(pooled), max: rounds.max.max(pooled) })
}

/// One metric of one measurement.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    pub metric: Metric,
    /// Absent if the value is unknown.
    pub spread: Option<Spread>,
    pub marks: Marks,
}

impl Reading {
    /// The median, without marks.
    pub fn text(&self) -> String {
        match (self.spread, self.metric) {
            (Some(spread), metric) => metric.format(spread.median),
            (None, Metric::P50 | Metric::P99) => "too few samples".to_owned(),
            (None, _) => units::UNKNOWN.to_owned(),
        }
    }

    /// The median, with marks if it is known.
    pub fn marked_text(&self) -> String {
        self.cell().marked_text()
    }

    pub fn cell(&self) -> Cell {
        let cell = Cell::new(self.text());
        if self.spread.is_some() { cell.marked(self.marks) } else { cell.toned(Tone::Muted) }
    }
}

/// One metric of a server beside the baseline's.
#[derive(Clone, Copy, Debug)]
pub struct Comparison {
    /// How many times better the server is: below 1 if it is worse, and 0 or infinite if one of
    /// the values is zero.
    pub advantage: f64,
    /// The least and the greatest advantage that any two rounds show.
    pub range: [f64; 2],
    pub marks: Marks,
}

impl Comparison {
    /// Returns `None` unless both values are known.
    pub fn new(server: &Reading, baseline: &Reading) -> Option<Comparison> {
        let (over, under) = match server.metric {
            Metric::Throughput => (server.spread?, baseline.spread?),
            _ => (baseline.spread?, server.spread?),
        };
        // Less than a byte per operation is background activity, and its ratio means nothing.
        let negligible = if server.metric == Metric::Written { 1.0 } else { 0.0 };
        let ratio = |a: f64, b: f64| if a.max(b) <= negligible { 1.0 } else { a / b };
        Some(Comparison {
            advantage: ratio(over.median, under.median),
            range: [ratio(over.min, under.max), ratio(over.max, under.min)],
            marks: Marks::union([server.marks, baseline.marks]),
        })
    }

    /// Better or worse only if the medians differ noticeably and the rounds do not overlap.
    pub fn tone(&self) -> Tone {
        if NOTICEABLE <= self.advantage && 1.0 < self.range[0] {
            Tone::Better
        } else if NOTICEABLE <= self.advantage.recip() && self.range[1] < 1.0 {
            Tone::Worse
        } else {
            Tone::Plain
        }
    }

    /// The verdict, with the given words for better and worse.
    pub fn text(&self, [better, worse]: [&str; 2]) -> String {
        let factor = self.advantage.max(self.advantage.recip());
        let word = match self.tone() {
            Tone::Better => better,
            Tone::Worse => worse,
            _ if factor < NOTICEABLE => return "about equal".to_owned(),
            _ => return "within spread".to_owned(),
        };
        if factor.is_finite() {
            format!("{} {word}", units::times(factor))
        } else {
            word.to_owned()
        }
    }

    pub fn cell(&self) -> Cell {
        Cell::new(self.text(["better", "worse"])).marked(self.marks).toned(self.tone())
    }
}

/// The server that the others are compared with: the first etcd, or else the first server.
pub fn baseline(results: &Results) -> Option<&Server> {
    let etcd = results.servers.iter().find(|server| server.kind == ServerKind::Etcd);
    etcd.or(results.servers.first())
}

/// The measurements of `server` and `baseline` to compare. They share a protocol if they can.
pub fn pair<'a>(
    scenario: &'a Scenario,
    server: &str,
    baseline: &str,
) -> Option<[&'a Measurement; 2]> {
    let find = |name: &str| {
        let own = scenario.measurements.iter().filter(|it| it.server == name);
        own.min_by_key(|it| it.protocol != Protocol::Grpc)
    };
    Some([find(server)?, find(baseline)?])
}

/// The scenarios that have measurements, grouped by setup.
pub fn by_setup(results: &Results) -> Vec<(Setup, Vec<&Scenario>)> {
    let mut groups = std::collections::BTreeMap::<Setup, Vec<&Scenario>>::new();
    for scenario in results.scenarios.iter().filter(|it| !it.measurements.is_empty()) {
        groups.entry(scenario.setup).or_default().push(scenario);
    }
    groups.into_iter().collect()
}
