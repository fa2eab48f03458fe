//! The section on latency against throughput, and the highest rate that held the p99 limit.

use super::chart::{Axis, Chart, Line, Lines, Plot, Point, Rule};
use super::document::{Block, Cell, Marks, Row, Section, Table};
use super::measurements::{introduced, latency_axis};
use super::metric::supported;
use super::series::Series;
use super::units;
use crate::host::is_stolen;
use crate::results::{Curve, Results, Sweep, SweepPoint};

pub fn section(results: &Results) -> Section {
    let text = "Calls are due at a fixed rate, whether or not earlier ones have finished, and their \
                latency counts from when they were due. A rate holds if the server keeps up with \
                it, without failures and within the p99 limit.";
    let mut blocks =
        introduced(text, results.sweeps.iter().filter_map(|it| chart(results, it)).collect());
    blocks.push(Block::Table(table(results)));
    Section { id: "sweeps", title: "Latency against throughput", in_summary: true, blocks }
}

/// The highest rate that held, and whether the generator kept a higher one from being tested.
pub fn highest_rate(curve: &Curve) -> Cell {
    let text = match curve.highest_rate_per_s {
        Some(rate) if curve.bounded && !curve.generator_limited => units::rate(rate),
        Some(rate) => format!("at least {}", units::rate(rate)),
        None => "no rate held".to_owned(),
    };
    Cell::new(text).marked(Marks { limited: curve.generator_limited, ..Marks::default() })
}

fn is_highest(curve: &Curve, point: &SweepPoint) -> bool {
    curve.highest_rate_per_s == Some(point.offered_per_s)
}

fn marks(point: &SweepPoint) -> Marks {
    Marks {
        limited: point.window.generator_limit.is_some(),
        failed: 0 < point.window.failures,
        short: false,
        stolen: is_stolen(point.window.stolen_share),
    }
}

fn table(results: &Results) -> Table {
    let columns =
        ["Highest rate that held", "p99 at that rate", "Next rate tried", "p99 at the next rate"];
    let mut table = Table::new(&["Server"], &columns);
    for sweep in &results.sweeps {
        let limit = units::duration(sweep.p99_limit_us);
        table.rows.push(Row::Group(format!("{}, {}: p99 within {limit}", sweep.name, sweep.setup)));
        for curve in &sweep.curves {
            let highest = curve.points.iter().find(|point| is_highest(curve, point));
            let held_per_s = curve.highest_rate_per_s.unwrap_or(0.0);
            let next = curve.points.iter().find(|point| held_per_s < point.offered_per_s);
            let p99 = |point: &SweepPoint| {
                let p99_us = supported(&point.window.latency, 99.0);
                Cell::new(units::or_unknown(p99_us, units::duration)).marked(marks(point))
            };
            table.push([
                Cell::of(Series::new(results, &curve.server, curve.protocol)),
                highest_rate(curve),
                highest.map(p99).unwrap_or_default(),
                Cell::new(next.map_or("none".to_owned(), |point| units::rate(point.offered_per_s))),
                next.map(p99).unwrap_or_default(),
            ]);
        }
    }
    table
}

fn chart(results: &Results, sweep: &Sweep) -> Option<Chart> {
    let line = |curve: &Curve| {
        let points = curve.points.iter().map(|point| Point {
            x: point.offered_per_s,
            y: supported(&point.window.latency, 99.0),
            is_hollow: marks(point).limited,
            is_ringed: is_highest(curve, point),
            has_failures: marks(point).failed,
        });
        let mut series = Series::new(results, &curve.server, curve.protocol);
        series.label += &format!(": {}", highest_rate(curve).marked_text());
        Line { series, points: points.collect() }
    };
    let lines: Vec<_> = sweep.curves.iter().map(line).collect();
    let points = || lines.iter().flat_map(|line| &line.points);
    let limit = units::duration(sweep.p99_limit_us);
    let mut note =
        format!("The legend and the rings give the highest rate with p99 within {limit}.");
    let has_hollow = points().any(|point| point.is_hollow);
    if has_hollow {
        note += " Hollow points: the generator was the limit.";
    }
    if points().any(|point| point.has_failures) {
        note += " Crosses: calls failed.";
    }

    let plot = Lines {
        x: Axis::logarithmic(points().map(|point| point.x), units::short),
        x_title: "Offered operations per second (log scale)",
        y: latency_axis(&lines, Some(sweep.p99_limit_us * 1.5)),
        y_title: "p99 latency (log scale)",
        lines,
        has_markers: true,
        rule: Some(Rule::Horizontal(sweep.p99_limit_us, "limit")),
        spans: Vec::new(),
    };
    let limited = has_hollow || sweep.curves.iter().any(|curve| curve.generator_limited);
    plot.has_points().then(|| Chart {
        name: format!("{} {}", sweep.name, sweep.setup),
        title: format!("Latency against throughput: {}", sweep.name),
        subtitle: format!("{} · {}", sweep.description, sweep.setup),
        legend: plot.lines.iter().map(|line| line.series.clone()).collect(),
        plot: Plot::Lines(plot),
        marks: Marks { limited, ..Marks::default() },
        notes: vec![note],
    })
}
