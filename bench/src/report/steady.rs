//! The section on the tail of the latency under a steady load, alone and through background jobs.
//!
//! Invariant: a maximum is that of all rounds. Every other latency is the median of the rounds'.

use super::chart::{Axis, Chart, Line, Lines, Plot, Point, Rule};
use super::document::{Block, Cell, Marks, NOT_MEASURED, Row, Section, Table};
use super::measurements::latency_axis;
use super::metric::supported;
use super::series::Series;
use super::units;
use crate::host::is_stolen;
use crate::results::{Results, Spread, Steady, SteadyRound, SteadyRun, Stretch};

pub fn section(results: &Results) -> Section {
    let text = "Puts are due at a fixed rate, and their latency counts from when they were due. It \
                includes the generator's delay in sending them. The host's p99 is that of a durable \
                4 KiB write, made 100 times a second on the same disk meanwhile: a server cannot \
                hide a pause that this write sees too. A maximum is that of all rounds, and the \
                other values are the medians of the rounds.";
    let mut blocks =
        vec![Block::paragraph(if results.steady.is_empty() { NOT_MEASURED } else { text })];
    let charts = results.steady.iter().filter_map(|it| chart(results, it));
    blocks.extend(charts.map(|chart| Block::Wide(Box::new(chart))));
    blocks.push(Block::Table(table(results)));
    Section { id: "steady", title: "Latency under a steady load", in_summary: true, blocks }
}

/// The p99 through the job, or alone if there is none.
pub fn main_p99(run: &SteadyRun) -> Cell {
    let stretches: Vec<_> = run.rounds.iter().map(main_stretch).collect();
    median(&stretches, |it| supported(&it.latency, 99.0)).marked(marks(&stretches))
}

fn main_stretch(round: &SteadyRound) -> &Stretch {
    round.during_job.as_ref().unwrap_or(&round.alone)
}

fn marks(stretches: &[&Stretch]) -> Marks {
    let limited = stretches.iter().filter(|it| it.generator_limited).count();
    Marks {
        limited: 0 < limited && stretches.len() <= 2 * limited,
        failed: stretches.iter().any(|it| 0 < it.failures),
        short: false,
        stolen: stretches.iter().any(|it| is_stolen(it.stolen_share)),
    }
}

fn median(stretches: &[&Stretch], latency_us: impl Fn(&Stretch) -> Option<f64>) -> Cell {
    let spread = Spread::of(stretches.iter().filter_map(|it| latency_us(it)));
    Cell::new(units::or_unknown(spread.map(|it| it.median), units::duration))
}

fn table(results: &Results) -> Table {
    let columns = ["Rate", "p50", "p99", "p99.9", "Maximum", "Generator's p99", "Host's p99"];
    let mut table = Table::new(&["Server", "When"], &columns);
    for steady in &results.steady {
        table.rows.push(Row::Group(format!("{}, {}", steady.name, steady.setup)));
        for run in &steady.runs {
            let mut push = |when: Cell, stretches: Vec<&Stretch>| {
                let server = Cell::of(Series::server(results, &run.server));
                let rate = Cell::new(units::rate(run.offered_per_s))
                    .detailed(format!("of {}", units::rate(run.capacity_per_s)));
                table.push([server, when, rate].into_iter().chain(latencies(&stretches)));
            };
            push(Cell::new("Alone"), run.rounds.iter().map(|round| &round.alone).collect());
            let Some(job) = &steady.job else { continue };
            let durations_s = run.rounds.iter().flat_map(|round| &round.job_durations_s).copied();
            let typical = Spread::of(durations_s.clone()).map(|it| it.median);
            let runs = units::counted(durations_s.count() as u64, "run");
            let detail = format!("{runs} of {}", units::or_unknown(typical, units::seconds));
            let during = run.rounds.iter().filter_map(|round| round.during_job.as_ref());
            push(Cell::new(format!("Through a {job}")).detailed(detail), during.collect());
        }
    }
    table
}

fn latencies(stretches: &[&Stretch]) -> Vec<Cell> {
    let percentiles =
        [50.0, 99.0, 99.9].map(|at| median(stretches, |it| supported(&it.latency, at)));
    let sampled = stretches.iter().filter(|it| 0 < it.latency.samples);
    let max_us = sampled.map(|it| it.latency.max_us).reduce(f64::max);
    let own =
        percentiles.into_iter().chain([Cell::new(units::or_unknown(max_us, units::duration))]);
    let surroundings = [
        median(stretches, |it| Some(it.generator_delay_p99_us)),
        median(stretches, |it| supported(&it.host_latency, 99.0)),
    ];
    own.map(|cell| cell.marked(marks(stretches))).chain(surroundings).collect()
}

/// The round with the median p99.
fn typical_round(run: &SteadyRun) -> Option<&SteadyRound> {
    let p99_us = |round: &SteadyRound| main_stretch(round).latency.at(99.0).unwrap_or(f64::MAX);
    let mut rounds: Vec<_> = run.rounds.iter().collect();
    rounds.sort_by(|a, b| p99_us(a).total_cmp(&p99_us(b)));
    rounds.get(rounds.len() / 2).copied()
}

fn chart(results: &Results, steady: &Steady) -> Option<Chart> {
    let (mut lines, mut all_marks) = (Vec::new(), Vec::new());
    for run in &steady.runs {
        let Some(round) = typical_round(run) else { continue };
        let marks = marks(&[main_stretch(round)]);
        let mut series = Series::server(results, &run.server);
        let label = format!("{} at {}", series.label, units::rate(run.offered_per_s));
        series.label = marks.after(&label);
        let origin_s = if steady.job.is_some() { round.alone.duration_s } else { 0.0 };
        let points = round.intervals.iter().map(|interval| Point {
            x: interval.end_s - origin_s,
            y: interval.p99_us,
            has_failures: 0 < interval.failures,
            ..Point::default()
        });
        lines.push(Line { series, points: points.collect() });
        all_marks.push(marks);
    }
    let mut note = format!(
        "Each line is the round with the median p99, and each point covers up to {}.",
        units::seconds(steady.interval_s)
    );
    if let Some(job) = &steady.job {
        note += &format!(" After the dashed line, a {job} runs repeatedly, with rests in between.");
    }
    let plot = Lines {
        x: Axis::linear(lines.iter().flat_map(|it| &it.points).map(|it| it.x), units::number),
        x_title: if steady.job.is_some() { "Seconds since the first job began" } else { "Seconds" },
        y: latency_axis(&lines, None),
        y_title: "p99 latency (log scale)",
        lines,
        has_markers: false,
        rule: steady.job.is_some().then_some(Rule::Vertical(0.0)),
        spans: Vec::new(),
    };
    plot.has_points().then(|| Chart {
        name: format!("{} {}", steady.name, steady.setup),
        title: format!("p99 over time: {}", steady.name),
        subtitle: format!("{} · {}", steady.description, steady.setup),
        legend: plot.lines.iter().map(|line| line.series.clone()).collect(),
        plot: Plot::Lines(plot),
        marks: Marks::union(all_marks),
        notes: vec![note],
    })
}
