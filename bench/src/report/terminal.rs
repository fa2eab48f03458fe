//! Summarises results in a few aligned lines for a terminal.
//!
//! Invariant: the text has no control character but the newline.

use super::console::align;
use super::document::{Cell, Marks, printable};
use super::metric::{Comparison, Metric, baseline, by_setup};
use super::series::Series;
use super::{conditions, steady, sweeps, units};
use crate::results::{Focus, Results, Scenario};

/// The main value of each workload for each server, the highest rates of the sweeps, and the
/// warnings. Every line ends with a newline.
pub fn terminal_summary(results: &Results) -> String {
    let mut columns: Vec<String> = Vec::new();
    let mut rows = Vec::new();
    for (setup, scenarios) in by_setup(results) {
        rows.extend(scenarios.iter().map(|it| (setup, scenario_row(results, it))));
    }
    for sweep in &results.sweeps {
        let label = format!("{}: rate at p99 {}", sweep.name, units::duration(sweep.p99_limit_us));
        let cells = sweep.curves.iter().map(|curve| {
            (Series::new(results, &curve.server, curve.protocol).label, sweeps::highest_rate(curve))
        });
        rows.push((sweep.setup, (label, cells.collect())));
    }
    for workload in &results.steady {
        let runs = workload.runs.iter();
        let cells =
            runs.map(|it| (Series::server(results, &it.server).label, steady::main_p99(it)));
        rows.push((workload.setup, (format!("{}: p99", workload.name), cells.collect())));
    }
    rows.sort_by_key(|(setup, _)| *setup);
    let cells = || rows.iter().flat_map(|(_, (_, cells))| cells);
    for (column, _) in cells() {
        if !columns.contains(column) {
            columns.push(column.clone());
        }
    }

    let mut grid: Vec<Vec<String>> = Vec::new();
    for group in rows.chunk_by(|a, b| a.0 == b.0) {
        grid.push([group[0].0.to_string()].into_iter().chain(columns.iter().cloned()).collect());
        for (_, (label, cells)) in group {
            let texts = columns.iter().map(|column| {
                let cell = cells.iter().find(|(name, _)| name == column);
                cell.map(|(_, cell)| cell.marked_text()).unwrap_or_default()
            });
            grid.push([format!("  {label}")].into_iter().chain(texts).collect());
        }
    }
    let mut lines = align(&grid);
    lines.extend(Marks::union(cells().map(|(_, cell)| cell.marks)).notes());
    lines.extend(conditions::warnings(results).iter().map(|it| format!("Warning: {it}")));
    lines.iter().map(|line| printable(line.trim_end()) + "\n").collect()
}

/// A label, and a cell for each series.
fn scenario_row(results: &Results, scenario: &Scenario) -> (String, Vec<(String, Cell)>) {
    let (focus, name) = match scenario.focus {
        Focus::Cpu => (Metric::Cpu, "CPU per operation"),
        Focus::Latency => (Metric::P99, "p99"),
        Focus::Saturation => (Metric::Throughput, "throughput"),
    };
    let measurements = &scenario.measurements;
    let is_known = measurements.iter().any(|it| focus.read(it).spread.is_some());
    let (metric, name) = if is_known { (focus, name) } else { (Metric::Throughput, "throughput") };
    let baseline = baseline(results).and_then(|server| {
        measurements.iter().filter(|it| it.server == server.name).min_by_key(|it| it.protocol)
    });
    let cells = measurements.iter().map(|measurement| {
        let reading = metric.read(measurement);
        let other = baseline.filter(|baseline| baseline.server != measurement.server);
        let cell = match other.and_then(|other| Comparison::new(&reading, &metric.read(other))) {
            Some(comparison) => {
                let text = format!("{} ({})", reading.text(), comparison.cell().text);
                Cell::new(text).marked(comparison.marks)
            }
            None => reading.cell(),
        };
        (Series::new(results, &measurement.server, measurement.protocol).label, cell)
    });
    (format!("{}: {name}", scenario.name), cells.collect())
}
