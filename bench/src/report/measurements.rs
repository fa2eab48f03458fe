//! The sections that show one metric for every workload, and the spread between rounds.

use super::chart::{Axis, Bar, BarRow, Bars, Chart, Line, Lines, Plot, Point, Scale};
use super::document::{Block, Cell, Marks, NOT_MEASURED, Row, Section, Table, Tone};
use super::metric::{Metric, Reading, by_setup, marks, supported};
use super::series::Series;
use super::units;
use crate::results::{Focus, Measurement, Results, Scenario, Setup, Spread};

/// The percentiles that axes and tables label.
const LABELLED: [f64; 5] = [50.0, 90.0, 99.0, 99.9, 99.99];
/// The percentile charts that a page shows at first.
const UNFOLDED_CHARTS: usize = 6;

pub fn throughput(results: &Results) -> Section {
    let text = "Operations per second at each workload's own concurrency. A workload with a fixed \
                rate shows only whether a server kept up.";
    metric_section(results, "throughput", "Throughput", Metric::Throughput, text)
}

pub fn cpu(results: &Results) -> Section {
    let text = "The CPU time of all members, divided by the operations that succeeded. It includes \
                what a server did just after the load had stopped.";
    metric_section(results, "cpu", "CPU per operation", Metric::Cpu, text)
}

pub fn memory(results: &Results) -> Section {
    let text = "The resident memory of all members at the end of a round. It includes the pages of \
                mapped files, which the kernel can reclaim. In a workload that writes in bulk, it is \
                taken after the same number of operations on each server. A quick run and a running \
                cluster skip that, so the faster server has stored more history.";
    let mut section = metric_section(results, "memory", "Memory", Metric::Memory, text);
    let mut idle = Table::new(&["Server", "Cluster"], &["Memory before any load"]);
    for server in &results.servers {
        for cluster in &server.clusters {
            let Some(size_bytes) = cluster.idle_memory_bytes else { continue };
            let texts = [cluster.setup.to_string(), units::bytes(size_bytes as f64)];
            let name = Cell::of(Series::server(results, &server.name));
            idle.push([name].into_iter().chain(texts.map(Cell::new)));
        }
    }
    section.blocks.push(Block::Table(idle));
    section
}

pub fn written(results: &Results) -> Section {
    let text = "The bytes that all members wrote to storage, divided by the operations that \
                succeeded. A workload that only reads shows background writes.";
    metric_section(results, "written", "Bytes written per operation", Metric::Written, text)
}

pub fn disk_requests(results: &Results) -> Section {
    let text = "The reads and writes that the disks completed, divided by the operations that \
                succeeded. A cloud volume limits these. Other programs on the same disks count too.";
    metric_section(results, "requests", "Disk requests per operation", Metric::DiskRequests, text)
}

fn metric_section(
    results: &Results,
    id: &'static str,
    title: &'static str,
    metric: Metric,
    text: &str,
) -> Section {
    let named = |group: &(Setup, Vec<&Scenario>)| {
        let chart = chart(results, metric, std::slice::from_ref(group))?;
        Some(Chart { name: format!("{id} {}", group.0), ..chart })
    };
    let charts = by_setup(results).iter().filter_map(named).collect();
    Section { id, title, in_summary: false, blocks: introduced(text, charts) }
}

/// `text` and `charts`, or a statement that there is nothing to draw.
pub fn introduced(text: &str, charts: Vec<Chart>) -> Vec<Block> {
    if charts.is_empty() {
        return vec![Block::paragraph(NOT_MEASURED)];
    }
    vec![Block::paragraph(text), Block::Charts(charts)]
}

/// What a chart of `metric` shows, in a sentence.
pub fn definition(metric: Metric) -> &'static str {
    match metric {
        Metric::Throughput => "Operations that succeeded per second.",
        Metric::P50 | Metric::P99 => "Latency as the client saw it.",
        Metric::Cpu => "CPU time of all members, per operation.",
        Metric::Memory => "Resident memory of all members, including mapped files.",
        Metric::Written => "Bytes that all members wrote to storage, per operation.",
        Metric::DiskRequests => "Reads and writes of the members' disks, per operation.",
    }
}

/// How bars relate to rounds.
pub fn rounds_note(results: &Results) -> String {
    match results.settings.rounds {
        0 | 1 => "Each bar is a single round, so the spread is unknown.".to_owned(),
        rounds => format!("Bars show the median of {rounds} rounds, and whiskers the extremes."),
    }
}

/// A chart of `metric` for the given scenarios, unless it is unknown in all of them.
pub fn chart(
    results: &Results,
    metric: Metric,
    groups: &[(Setup, Vec<&Scenario>)],
) -> Option<Chart> {
    let (mut rows, mut legend, mut known) = (Vec::new(), Vec::new(), Vec::new());
    for (setup, scenarios) in groups {
        let mut heading = (1 < groups.len()).then(|| setup.to_string());
        for scenario in scenarios {
            let mut bars = Vec::new();
            for measurement in &scenario.measurements {
                let (series, reading) = (series(results, measurement), metric.read(measurement));
                bars.push(Bar {
                    color: series.color,
                    value: reading.spread,
                    text: reading.marked_text(),
                    detail: String::new(),
                    is_hatched: reading.marks.limited,
                });
                legend.push(series);
                known.extend(reading.spread.map(|_| reading.marks));
            }
            let (name, description) = (scenario.name.clone(), scenario.description.clone());
            rows.push(BarRow { heading: heading.take(), name, description, bars });
        }
    }
    let (scale, scaling) = match metric {
        Metric::Memory => (Scale::Shared, ""),
        _ => (Scale::PerRow, " Each workload has its own scale."),
    };
    let direction = if metric == Metric::Throughput { "Longer" } else { "Shorter" };
    (!known.is_empty()).then(|| Chart {
        name: String::new(),
        title: match groups {
            [(setup, _)] => format!("{}: {setup}", metric.title()),
            _ => metric.title().to_owned(),
        },
        subtitle: format!("{} {direction} is better.{scaling}", definition(metric)),
        legend,
        plot: Plot::Bars(Bars { rows, scale }),
        marks: Marks::union(known),
        notes: vec![rounds_note(results)],
    })
}

fn series(results: &Results, measurement: &Measurement) -> Series {
    Series::new(results, &measurement.server, measurement.protocol)
}

/// A table with a row for each measurement.
fn table_of(
    results: &Results,
    columns: &[&str],
    cells: impl Fn(&Measurement) -> Vec<Cell>,
) -> Table {
    let mut table = Table::new(&["Workload", "Server"], columns);
    for (setup, scenarios) in by_setup(results) {
        table.rows.push(Row::Group(setup.to_string()));
        for scenario in scenarios {
            for (index, measurement) in scenario.measurements.iter().enumerate() {
                let name = Cell::new(if index == 0 { &scenario.name } else { "" });
                let labels = [name, Cell::of(series(results, measurement))];
                table.push(labels.into_iter().chain(cells(measurement)));
            }
        }
    }
    table
}

/// A table with a row for each measurement and a column for each metric.
pub fn table(results: &Results, cell: impl Fn(&Reading) -> Cell) -> Table {
    table_of(results, &Metric::ALL.map(Metric::title), |measurement| {
        Metric::ALL.iter().map(|metric| cell(&metric.read(measurement))).collect()
    })
}

pub fn percentiles(results: &Results) -> Section {
    let text = "The latencies of all rounds together. A line ends at the last percentile that its \
                samples support: p99 needs 100 of them, and p99.99 needs 10,000. Unless a workload \
                has a fixed rate, each server ran at the rate that it reached, which the legend gives.";
    let mut scenarios: Vec<_> = by_setup(results).into_iter().flat_map(|(_, all)| all).collect();
    // Latencies compare best where every server had the same rate, or one call at a time.
    scenarios.sort_by_key(|it| it.focus != Focus::Latency && it.load.rate_per_s.is_none());
    let mut charts: Vec<_> =
        scenarios.iter().filter_map(|it| percentile_chart(results, it)).collect();
    let others = charts.split_off(charts.len().min(UNFOLDED_CHARTS));
    let mut blocks = introduced(text, charts);
    if !others.is_empty() {
        blocks.push(Block::FoldedCharts(
            units::counted(others.len() as u64, "more workload"),
            others,
        ));
    }
    let columns = ["p50", "p90", "p99", "p99.9", "p99.99", "Slowest", "Samples"];
    let table = table_of(results, &columns, |measurement| {
        let latency = &measurement.latency;
        let slowest = (0 < latency.samples).then_some(latency.max_us);
        let values = LABELLED.iter().map(|&it| supported(latency, it)).chain([slowest]);
        let cells = values.map(|value| match value {
            Some(value) => Cell::new(units::duration(value)).marked(marks(measurement)),
            None => Cell::new("too few samples").toned(Tone::Muted),
        });
        cells.chain([Cell::new(units::count(latency.samples))]).collect()
    });
    blocks.push(Block::Folded("The percentiles as a table", table));
    Section { id: "percentiles", title: "Latency percentiles", in_summary: false, blocks }
}

fn percentile_chart(results: &Results, scenario: &Scenario) -> Option<Chart> {
    // On this scale, each further nine is equally far from the one before.
    let position = |percentile: f64| 100.0 / (100.0 - percentile);
    let line = |measurement: &Measurement| {
        let points = measurement.latency.percentiles.iter().map(|point| Point {
            x: position(point.percentile),
            y: supported(&measurement.latency, point.percentile),
            is_hollow: measurement.generator_limited,
            ..Point::default()
        });
        let mut series = series(results, measurement);
        series.label += &format!(" at {}", Metric::Throughput.read(measurement).marked_text());
        Line { series, points: points.collect() }
    };
    let lines: Vec<_> = scenario.measurements.iter().map(line).collect();
    let label = |x: f64| format!("p{}", (1e4 - 1e4 / x).round() / 100.0);
    let plot = Lines {
        x: Axis::with_ticks(1.0, LABELLED.map(position).to_vec(), label),
        x_title: "Percentile",
        y: latency_axis(&lines, None),
        y_title: "Latency (log scale)",
        lines,
        has_markers: true,
        rule: None,
        spans: Vec::new(),
    };
    plot.has_points().then(|| Chart {
        name: format!("percentiles {} {}", scenario.name, scenario.setup),
        title: format!("Latency percentiles: {}", scenario.name),
        subtitle: format!("{} · {}", scenario.description, scenario.setup),
        legend: plot.lines.iter().map(|line| line.series.clone()).collect(),
        plot: Plot::Lines(plot),
        marks: Marks::union(scenario.measurements.iter().map(marks)),
        notes: Vec::new(),
    })
}

/// An axis for the latencies of `lines` that also covers `including_us`.
pub fn latency_axis(lines: &[Line], including_us: Option<f64>) -> Axis {
    let values = lines.iter().flat_map(|line| &line.points).filter_map(|point| point.y);
    Axis::logarithmic(values.chain(including_us), units::duration)
}

pub fn spread(results: &Results) -> Section {
    let mut blocks = Vec::new();
    let mut overview = Table::new(&["Server", "Spread"], &Metric::ALL.map(Metric::title));
    for server in &results.servers {
        let spreads = Metric::ALL.map(|metric| spreads(results, &server.name, metric));
        if spreads.iter().all(Vec::is_empty) {
            continue;
        }
        let medians = spreads.iter().map(|all| {
            let median = Spread::of(all.iter().map(|it| it.0)).map(|it| it.median);
            Cell::new(units::or_unknown(median, units::percent))
        });
        let name = Cell::of(Series::server(results, &server.name));
        overview.push([name, Cell::new("median")].into_iter().chain(medians));
        let largest =
            spreads.iter().map(|all| match all.iter().max_by(|a, b| a.0.total_cmp(&b.0)) {
                Some((spread, marks, scenario)) => Cell::new(units::percent(*spread))
                    .marked(*marks)
                    .detailed(format!("{}, {}", scenario.name, scenario.setup)),
                None => Cell::new(units::UNKNOWN),
            });
        overview.push([Cell::new(""), Cell::new("largest")].into_iter().chain(largest));
    }
    if overview.rows.is_empty() {
        blocks.push(Block::paragraph("No workload ran more than once, so the spread is unknown."));
    } else {
        blocks.push(Block::paragraph(
            "The spread is the distance between the smallest and the largest round, as a share of \
             the median. A difference between servers that is smaller than the spread may be noise.",
        ));
        blocks.push(Block::Table(overview));
        let ranges = table(results, |reading| match reading.spread {
            Some(spread) => {
                let [min, max] = [spread.min, spread.max].map(|it| reading.metric.format(it));
                reading.cell().detailed(format!("{min} to {max}"))
            }
            None => reading.cell(),
        });
        blocks.push(Block::Folded("The range of every measurement", ranges));
    }
    blocks.push(Block::Folded("How busy the servers and the generator were", load(results)));
    Section { id: "spread", title: "Spread between rounds", in_summary: true, blocks }
}

/// The relative spread of each of `server`'s measurements that has several rounds.
fn spreads<'a>(
    results: &'a Results,
    server: &str,
    metric: Metric,
) -> Vec<(f64, Marks, &'a Scenario)> {
    let mut spreads = Vec::new();
    for scenario in &results.scenarios {
        let own = scenario.measurements.iter().filter(|it| it.server == server);
        for reading in own.filter(|it| 1 < it.rounds.len()).map(|it| metric.read(it)) {
            spreads.extend(reading.spread.map(|it| (it.relative(), reading.marks, scenario)));
        }
    }
    spreads
}

fn load(results: &Results) -> Table {
    let columns = [
        "Server CPU (100 % is one core)",
        "Generator's busiest thread",
        "Rounds that the generator limited",
    ];
    table_of(results, &columns, |measurement| {
        let rounds = &measurement.rounds;
        let generator = Spread::of(rounds.iter().map(|round| round.generator_cpu_share));
        let limited = rounds.iter().filter(|round| round.generator_limit.is_some()).count();
        let shares = [measurement.server_cpu_share, generator];
        let shares = shares.map(|share| units::or_unknown(share, |it| units::percent(it.median)));
        let limited =
            Cell::new(format!("{limited} of {}", rounds.len())).marked(marks(measurement));
        shares.into_iter().map(Cell::new).chain([limited]).collect()
    })
}
