//! The section on latency over time, through a compaction, a backup, a burst and the loss of the leader.
//!
//! Invariant: time counts from the start of each server's own event, so the traces are aligned.

use super::chart::{Axis, Chart, Line, Lines, Plot, Point, Rule, Span};
use super::document::{Block, Cell, Marks, NOT_MEASURED, Row, Section, Table};
use super::measurements::latency_axis;
use super::series::Series;
use super::units;
use crate::host::is_stolen;
use crate::results::{Interval, Results, Spread, Timeline, Trace};

pub fn section(results: &Results) -> Section {
    let text = "Puts arrive at a fixed rate while the cluster is disturbed. A compaction or a backup \
                lasts until it has finished, and the loss of the leader until a put succeeds under \
                a new one. A burst is followed by gets instead, which pause while it lasts. Each \
                timeline was recorded once.";
    let mut blocks =
        vec![Block::paragraph(if results.timelines.is_empty() { NOT_MEASURED } else { text })];
    let charts = results.timelines.iter().filter_map(|it| chart(results, it));
    blocks.extend(charts.map(|chart| Block::Wide(Box::new(chart))));
    blocks.push(Block::Table(table(results)));
    Section { id: "timelines", title: "Latency over time", in_summary: true, blocks }
}

fn marks(trace: &Trace) -> Marks {
    Marks {
        limited: trace.generator_limited,
        stolen: is_stolen(trace.stolen_share),
        ..Marks::default()
    }
}

fn event(timeline: &Timeline) -> String {
    timeline.name.replace('-', " ")
}

fn duration(trace: &Trace) -> String {
    units::seconds(trace.event_end_s - trace.event_start_s)
}

fn table(results: &Results) -> Table {
    let columns = [
        "Event lasted",
        "Typical p99 before",
        "Worst p99 after its start",
        "Slowest call",
        "Failed calls",
        "Still waiting at the end",
    ];
    let mut table = Table::new(&["Server"], &columns);
    for timeline in &results.timelines {
        table.rows.push(Row::Group(format!("{}, {}", timeline.name, timeline.setup)));
        for trace in &timeline.traces {
            let (before, after): (Vec<&Interval>, Vec<_>) =
                trace.intervals.iter().partition(|it| it.end_s <= trace.event_start_s);
            let latencies = [
                Spread::of(before.into_iter().filter_map(|it| it.p99_us)).map(|it| it.median),
                after.iter().filter_map(|it| it.p99_us).reduce(f64::max),
                after.iter().filter_map(|it| it.max_us).reduce(f64::max),
            ];
            let latency = |value| Cell::new(units::or_unknown(value, units::duration));
            let failures =
                trace.intervals.iter().map(|it| it.failures).fold(0, u64::saturating_add);
            let mut cells = vec![Cell::of(Series::server(results, &trace.server))];
            cells.push(Cell::new(duration(trace)));
            cells.extend(latencies.map(|value| latency(value).marked(marks(trace))));
            cells.extend([failures, trace.unfinished_calls].map(|it| Cell::new(units::count(it))));
            table.push(cells);
        }
    }
    table
}

fn chart(results: &Results, timeline: &Timeline) -> Option<Chart> {
    let (mut lines, mut spans) = (Vec::new(), Vec::new());
    for trace in &timeline.traces {
        let mut series = Series::server(results, &trace.server);
        series.label = marks(trace).after(&series.label);
        spans.push(Span {
            color: series.color,
            range: [0.0, trace.event_end_s - trace.event_start_s],
            label: format!("{}: {}", event(timeline), duration(trace)),
        });
        let points = trace.intervals.iter().map(|interval| Point {
            x: interval.end_s - trace.event_start_s,
            y: interval.p99_us,
            has_failures: 0 < interval.failures,
            ..Point::default()
        });
        lines.push(Line { series, points: points.collect() });
    }
    let points = || lines.iter().flat_map(|line| &line.points);
    let mut note = format!(
        "Each point covers {}; with fewer than 100 calls, its p99 is the slowest call.",
        units::seconds(timeline.interval_s)
    );
    if points().any(|point| point.y.is_none()) {
        note += " Gaps: no call succeeded.";
    }
    if points().any(|point| point.has_failures) {
        note += " Crosses: calls failed.";
    }
    let times = points().map(|point| point.x).chain(spans.iter().map(|span| span.range[1]));
    let plot = Lines {
        x: Axis::linear(times, units::number),
        x_title: "Seconds since the event began",
        y: latency_axis(&lines, None),
        y_title: "p99 latency (log scale)",
        lines,
        has_markers: false,
        rule: Some(Rule::Vertical(0.0)),
        spans,
    };
    plot.has_points().then(|| Chart {
        name: format!("timeline {} {}", timeline.name, timeline.setup),
        title: format!("p99 through a {}", event(timeline)),
        subtitle: format!("{} · {}", timeline.description, timeline.setup),
        legend: plot.lines.iter().map(|line| line.series.clone()).collect(),
        plot: Plot::Lines(plot),
        marks: Marks::union(timeline.traces.iter().map(marks)),
        notes: vec![note],
    })
}
