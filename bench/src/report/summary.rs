//! The report's first section: how each server compares with the baseline, overall and by workload.
//!
//! Invariant: every workload that two servers share is in the comparison, whichever server won it.

use super::chart::{Bar, BarRow, Bars, Chart, Plot, Scale};
use super::document::{Block, Cell, Marks, Row, Section, Table, Tone};
use super::measurements;
use super::metric::{Comparison, Metric, baseline, by_setup, pair};
use super::series::Series;
use crate::results::{Protocol, Results, Scenario, Spread};

pub fn section(results: &Results) -> Section {
    let mut blocks = Vec::new();
    let contests = contests(results);
    for contest in &contests {
        blocks.push(Block::Paragraph(contest.introduction()));
        blocks.push(Block::Table(contest.overview()));
    }
    blocks.extend(headline(results, &contests).map(|chart| Block::Wide(Box::new(chart))));
    for contest in &contests {
        blocks.push(Block::Heading(format!("{} against {}", contest.server, contest.baseline)));
        blocks.push(Block::Table(contest.by_workload()));
    }
    let values = measurements::table(results, |reading| reading.cell());
    if values.rows.is_empty() {
        blocks.push(Block::paragraph("No workload was measured."));
    } else if contests.is_empty() {
        blocks.push(Block::Table(values));
    } else {
        blocks.push(Block::Folded("The values of every server and protocol", values));
    }
    Section { id: "summary", title: "Summary", in_summary: true, blocks }
}

/// A server and the baseline.
struct Contest<'a> {
    results: &'a Results,
    server: &'a str,
    baseline: &'a str,
}

/// A contest for each server that shares a workload with the baseline.
fn contests(results: &Results) -> Vec<Contest<'_>> {
    let Some(baseline) = baseline(results) else { return Vec::new() };
    let others = results.servers.iter().filter(|server| server.name != baseline.name);
    let contests = others.map(|it| Contest { results, server: &it.name, baseline: &baseline.name });
    contests.filter(|contest| contest.scenarios().next().is_some()).collect()
}

impl Contest<'_> {
    fn scenarios(&self) -> impl Iterator<Item = &Scenario> {
        self.results.scenarios.iter().filter(|it| pair(it, self.server, self.baseline).is_some())
    }

    /// Two servers that both keep up with a fixed rate have no throughput to compare.
    fn compare(&self, scenario: &Scenario, metric: Metric) -> Option<Comparison> {
        let [server, baseline] =
            pair(scenario, self.server, self.baseline)?.map(|it| metric.read(it));
        let is_fixed = metric == Metric::Throughput && scenario.load.rate_per_s.is_some();
        Comparison::new(&server, &baseline).filter(|it| !is_fixed || it.tone() != Tone::Plain)
    }

    /// The two values that were compared.
    fn values(&self, scenario: &Scenario, metric: Metric) -> String {
        let pair = pair(scenario, self.server, self.baseline).into_iter().flatten();
        // A line may break only between the two.
        let unbroken = pair.map(|it| metric.read(it).marked_text().replace(' ', "\u{a0}"));
        unbroken.collect::<Vec<_>>().join(" vs\u{a0}")
    }

    /// Names the protocols if they are not both gRPC.
    fn protocols(&self, scenario: &Scenario) -> String {
        match pair(scenario, self.server, self.baseline).map(|pair| pair.map(|it| it.protocol)) {
            None | Some([Protocol::Grpc, Protocol::Grpc]) => String::new(),
            Some([server, baseline]) => format!(" ({server} vs {baseline})"),
        }
    }

    fn introduction(&self) -> String {
        let is_grpc = self.scenarios().all(|scenario| self.protocols(scenario).is_empty());
        let protocol = if is_grpc { ", both over gRPC" } else { "" };
        format!(
            "How {} compares with {}{protocol}. A result counts as better or worse only if the \
             medians differ by 5 % and the rounds do not overlap.",
            self.server, self.baseline
        )
    }

    /// For each metric, the typical and the extreme workloads and the count of each verdict.
    fn overview(&self) -> Table {
        let columns =
            ["Median workload", "Better in", "Worse in", "No clear difference", "Best", "Worst"];
        let mut table = Table::new(&["Metric"], &columns);
        for metric in Metric::ALL {
            let compared = |scenario| Some((self.compare(scenario, metric)?, scenario));
            let mut all: Vec<_> = self.scenarios().filter_map(compared).collect();
            all.sort_by(|a, b| a.0.advantage.total_cmp(&b.0.advantage));
            let (Some(worst), Some(best)) = (all.first(), all.last()) else { continue };
            // Of two middle workloads, the one with the smaller difference favours neither server.
            let [low, high] = [(all.len() - 1) / 2, all.len() / 2].map(|index| &all[index]);
            let middle = if low.0.advantage * high.0.advantage < 1.0 { high } else { low };
            let named = |(comparison, scenario): &(Comparison, &Scenario)| {
                comparison.cell().detailed(format!("{}, {}", scenario.name, scenario.setup))
            };
            let counts = [Tone::Better, Tone::Worse, Tone::Plain].map(|tone| {
                let found: Vec<_> = all.iter().filter(|it| it.0.tone() == tone).collect();
                let marks = Marks::union(found.iter().map(|it| it.0.marks));
                Cell::new(format!("{} of {}", found.len(), all.len())).marked(marks)
            });
            let cells = [Cell::new(metric.title()), middle.0.cell()];
            table.push(cells.into_iter().chain(counts).chain([best, worst].map(named)));
        }
        table
    }

    fn by_workload(&self) -> Table {
        let mut table = Table::new(&["Workload"], &Metric::ALL.map(Metric::title));
        for (setup, mut scenarios) in by_setup(self.results) {
            scenarios.retain(|it| pair(it, self.server, self.baseline).is_some());
            table.rows.extend(scenarios.first().map(|_| Row::Group(setup.to_string())));
            for scenario in scenarios {
                let name = Cell::new(scenario.name.clone() + &self.protocols(scenario));
                let cells = Metric::ALL.map(|metric| self.cell(scenario, metric));
                table.push([name.detailed(&scenario.description)].into_iter().chain(cells));
            }
        }
        table
    }

    fn cell(&self, scenario: &Scenario, metric: Metric) -> Cell {
        let values = self.values(scenario, metric);
        if let Some(comparison) = self.compare(scenario, metric) {
            return comparison.cell().detailed(values);
        }
        let pair = pair(scenario, self.server, self.baseline).into_iter().flatten();
        let readings: Vec<_> = pair.map(|it| metric.read(it)).collect();
        let known: Vec<_> = readings.iter().filter(|it| it.spread.is_some()).collect();
        let cell = match known.len() {
            0 => return readings.first().map(|it| it.cell()).unwrap_or_default(),
            1 => Cell::new("not compared"),
            _ => Cell::new("fixed rate"),
        };
        cell.marked(Marks::union(known.iter().map(|it| it.marks)))
            .detailed(values)
            .toned(Tone::Muted)
    }
}

/// The ratios of CPU per operation. Without CPU times it shows throughput, and without a second
/// server the values themselves.
fn headline(results: &Results, contests: &[Contest<'_>]) -> Option<Chart> {
    let metrics = [Metric::Cpu, Metric::Throughput];
    let ratios = metrics.iter().find_map(|&metric| ratio_chart(results, contests, metric));
    let values =
        || metrics.iter().find_map(|&it| measurements::chart(results, it, &by_setup(results)));
    Some(Chart { name: "headline".to_owned(), ..ratios.or_else(values)? })
}

fn ratio_chart(results: &Results, contests: &[Contest<'_>], metric: Metric) -> Option<Chart> {
    let (subject, words, captions) = match metric {
        Metric::Cpu => ("Server CPU per operation", ["less", "more"], ["more CPU", "less CPU"]),
        _ => ("Throughput", ["higher", "lower"], ["lower", "higher"]),
    };
    let baseline = contests.first()?.baseline;
    let mut legend: Vec<_> = contests.iter().map(|it| Series::server(results, it.server)).collect();
    // Between two servers, a bar takes the colour of the one that did better.
    if contests.len() == 1 {
        legend.push(Series::server(results, baseline));
    }
    let (mut rows, mut comparisons) = (Vec::new(), Vec::new());
    for (setup, scenarios) in by_setup(results) {
        let mut heading = Some(setup.to_string());
        for scenario in scenarios {
            let (mut bars, mut protocols) = (Vec::new(), String::new());
            for (index, contest) in contests.iter().enumerate() {
                let Some(comparison) = contest.compare(scenario, metric) else { continue };
                let Comparison { advantage: median, range: [min, max], marks } = comparison;
                let winner = if contests.len() == 1 && median < 1.0 { 1 } else { index };
                bars.push(Bar {
                    color: legend[winner].color,
                    value: Some(Spread { median, min, max }),
                    text: marks.after(&comparison.text(words)),
                    detail: contest.values(scenario, metric),
                    is_hatched: marks.limited,
                });
                protocols = protocols.max(contest.protocols(scenario));
                comparisons.push(comparison);
            }
            if !bars.is_empty() {
                let name = scenario.name.clone() + &protocols;
                let description = scenario.description.clone() + &protocols;
                rows.push(BarRow { heading: heading.take(), name, description, bars });
            }
        }
    }
    let mut title = format!("{subject}, relative to {baseline}");
    if let [contest] = contests {
        title = format!("{subject}: {} against {baseline}", contest.server);
        let verdict = if metric == Metric::Cpu { " used less" } else { " was faster" };
        legend.iter_mut().for_each(|series| series.label += verdict);
    }
    (!rows.is_empty()).then(|| Chart {
        name: String::new(),
        title,
        subtitle: format!(
            "{} The same workloads, over gRPC unless stated. Logarithmic scale.",
            measurements::definition(metric)
        ),
        legend,
        plot: Plot::Bars(Bars { rows, scale: Scale::Ratio(captions) }),
        marks: Marks::union(comparisons.iter().map(|it| it.marks)),
        notes: vec![measurements::rounds_note(results)],
    })
}
