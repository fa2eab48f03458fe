//! Tests of whole reports: escaping, marks, fairness and missing data.

use std::collections::BTreeMap;
use std::fs;

use serde_json::Value;

use super::metric::{Comparison, Metric};
use super::sample_test::{ONE, measurement, results, scenario, server};
use super::series::Series;
use super::{terminal_summary, write};
use crate::results::{Results, ServerKind, Spread};

const PAGE: &str = "report.html";
const SUMMARY: &str = "summary.md";
const HEADLINE: &str = "headline.svg";
const TERMINAL: &str = "terminal";

/// The text of every output but the JSON, by file name.
fn outputs(results: &Results) -> BTreeMap<String, String> {
    let directory = tempfile::tempdir().unwrap();
    write(results, directory.path()).unwrap();
    let charts =
        fs::read_dir(directory.path().join("charts")).unwrap().map(|it| it.unwrap().path());
    let files = charts.chain([PAGE, SUMMARY].map(|name| directory.path().join(name))).map(|path| {
        (path.file_name().unwrap().to_str().unwrap().to_owned(), fs::read_to_string(&path).unwrap())
    });
    let outputs = files.chain([(TERMINAL.to_owned(), terminal_summary(results))]);
    outputs.map(|(name, text)| (name, text.replace('\u{a0}', " "))).collect()
}

#[test]
fn the_json_reads_back_and_only_stale_charts_are_removed() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name| directory.path().join(name);
    write(&results("corestone", "etcd"), directory.path()).unwrap();
    assert!(path("charts/sweep-put-1-member.svg").exists());
    fs::write(path("charts/mine.svg"), "<svg/>").unwrap();
    let empty = Results { incomplete: Some("interrupted".to_owned()), ..Results::default() };
    write(&empty, directory.path()).unwrap();
    assert_eq!(fs::read_dir(path("charts")).unwrap().count(), 1);
    assert!(path("charts/mine.svg").exists());
    let json = fs::read_to_string(path("report.json")).unwrap();
    assert_eq!(serde_json::from_str::<Results>(&json).unwrap(), empty);
}

#[test]
fn an_error_names_the_file_and_the_json_survives() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join(PAGE)).unwrap();
    let error = write(&Results::default(), directory.path()).unwrap_err().to_string();
    assert!(error.starts_with("cannot write") && error.contains(PAGE), "{error}");
    assert!(directory.path().join("report.json").exists());
}

#[test]
fn users_text_stays_text() {
    let name = "</text><script>\"&\u{1b}[2J\u{202e}\n| [x](y)";
    let mut results = results(name, "<img src=x>");
    results.scenarios[0].name = format!("../../{name}");
    results.scenarios[1].description = name.to_owned();
    results.servers[0].version = name.to_owned();
    results.servers[0].clusters[0].flags.push(name.to_owned());
    results.incomplete = Some(name.to_owned());
    let outputs = outputs(&results);
    for (file, text) in &outputs {
        assert!(!text.contains(['\u{1b}', '\u{202e}']) && !text.contains("\n| [x]"), "{file}");
        if file == PAGE || file.ends_with(".svg") {
            assert!(!text.contains("<script") && !text.contains("<img"), "{file}");
            assert!(text.contains("&lt;script&gt;&quot;&amp;"), "{file}");
        }
    }
    assert!(outputs.contains_key("percentiles-text-script-2j-x-y-1-member.svg"));
    for line in outputs[SUMMARY].lines().filter(|line| !line.starts_with("    ")) {
        assert!(!line.contains("<script>") && !line.contains("[x]"), "{line}");
    }
    assert!(outputs[SUMMARY].contains(r"\| \[x\](y)"));
}

#[test]
fn limits_of_the_generator_are_marked_and_explained_everywhere() {
    let mut results = results("corestone", "etcd");
    results.timelines[0].traces[0].generator_limited = true;
    let marked = outputs(&results);
    for (file, expected) in [
        (PAGE, "200,000/s †"),
        (SUMMARY, "**10× better** †"),
        (SUMMARY, "at least 80,000/s †"),
        (TERMINAL, "4 µs (10× better) †"),
        (HEADLINE, "10× less †"),
        ("throughput-1-member.svg", "200,000/s †"),
        ("cpu-1-member.svg", "4 µs †"),
        ("percentiles-get-1-member.svg", "corestone at 200,000/s †"),
        ("sweep-put-1-member.svg", "at least 80,000/s †"),
        ("timeline-leader-kill-3-members-tls-authentication.svg", "corestone †"),
    ] {
        assert!(marked[file].contains(expected), "{file} lacks {expected}");
        assert!(marked[file].contains("† The load generator was the limit"), "{file}");
    }
    results.scenarios.remove(1);
    (results.sweeps, results.timelines) = (Vec::new(), Vec::new());
    for (file, text) in outputs(&results) {
        assert!(!text.replace("is marked †", "").contains('†'), "{file}");
    }
}

#[test]
fn a_steady_workload_shows_the_median_round_and_the_worst_call() {
    let outputs = outputs(&results("corestone", "etcd"));
    let row = outputs[SUMMARY].lines().find(|line| line.contains("Through a backup")).unwrap();
    for cell in ["6 runs of 1.5 s", "50,000/s", "| 800 µs |", "| 144 ms |", "| 70 µs |"] {
        assert!(row.contains(cell), "{row} lacks {cell}");
    }
    assert!(outputs[TERMINAL].contains("steady-backup: p99"));
    assert!(outputs["steady-backup-1-member.svg"].contains("etcd at 7,500/s"));
}

#[test]
fn a_loss_is_stated_as_a_win_is() {
    let outputs = outputs(&results("corestone", "etcd"));
    assert!(outputs[SUMMARY].contains("**7.5× better** (8 µs vs 60 µs)"));
    assert!(outputs[SUMMARY].contains("**1.5× worse** (90 ms vs 60 ms)"));
    assert!(outputs[SUMMARY].contains("about equal ‡ (90 µs vs 92 µs ‡)"));
    assert!(outputs[HEADLINE].contains("7.5× less") && outputs[HEADLINE].contains("1.5× more"));
    assert!(outputs[PAGE].contains("had 3 failed calls, such as: etcd timed out"));
}

#[test]
fn comparisons_are_symmetric_and_respect_the_spread() {
    let verdicts = |a: [f64; 3], b: [f64; 3]| {
        let [a, b] = [a, b].map(|[min, median, max]| {
            let mut measurement = measurement("a", 1.0);
            measurement.cpu_per_operation_us = Some(Spread { median, min, max });
            Metric::Cpu.read(&measurement)
        });
        [(a, b), (b, a)].map(|(a, b)| Comparison::new(&a, &b).unwrap().cell().text)
    };
    assert_eq!(verdicts([1.0; 3], [3.0; 3]), ["3× better", "3× worse"]);
    assert_eq!(verdicts([1.0, 2.0, 3.0], [2.9, 3.0, 4.0]), ["within spread"; 2]);
    assert_eq!(verdicts([1.0; 3], [1.04; 3]), ["about equal"; 2]);
    assert_eq!(verdicts([0.0; 3], [0.0; 3]), ["about equal"; 2]);
    assert_eq!(verdicts([0.0; 3], [2.0; 3]), ["better", "worse"]);
}

#[test]
fn a_percentile_needs_enough_samples() {
    let markers = |samples| {
        let mut results = results("corestone", "etcd");
        results.scenarios[0].measurements[0].latency.samples = samples;
        let chart = &outputs(&results)["percentiles-put-1-member.svg"];
        // A marker is two circles, and the legend has one marker.
        chart.matches("<circle").count() / 2 - 1
    };
    assert_eq!([10_000, 9_999, 100, 99].map(markers), [11, 10, 7, 6]);
    let few = measurement("a", 9e4);
    assert_eq!(Metric::P99.read(&few).text(), "too few samples");
    assert_eq!(Metric::P50.read(&few).text(), "2.7 s");
}

#[test]
fn unknown_values_are_not_zero() {
    let mut results = results("corestone", "etcd");
    for measurement in results.scenarios.iter_mut().flat_map(|it| &mut it.measurements) {
        (measurement.cpu_per_operation_us, measurement.memory_bytes) = (None, None);
    }
    let outputs = outputs(&results);
    assert!(outputs[HEADLINE].contains("Throughput: corestone against etcd"));
    assert!(!outputs.contains_key("cpu-1-member.svg"));
    assert!(outputs[PAGE].contains("<h2>CPU per operation</h2><p>Not measured in this run.</p>"));
    assert!(outputs["written-1-member.svg"].contains("unknown"));
    assert!(
        outputs[SUMMARY].contains("| unknown | unknown | not compared (1.67 KiB vs unknown) |")
    );
}

#[test]
fn any_set_of_servers_is_reported() {
    let run = |servers: &[(&str, ServerKind)]| {
        let measurements = (1..).zip(servers).map(|(n, it)| measurement(it.0, f64::from(n * 10)));
        Results {
            servers: servers.iter().map(|&(name, kind)| server(name, kind)).collect(),
            scenarios: vec![scenario("put", ONE, measurements.collect())],
            ..Results::default()
        }
    };
    let (ours, etcd) = (ServerKind::Corestone, ServerKind::Etcd);
    let alone = outputs(&run(&[("only", etcd)]));
    assert!(alone[HEADLINE].contains("10 µs") && !alone[SUMMARY].contains("better"));
    let same = outputs(&run(&[("old", ours), ("new", ours)]));
    assert!(same[SUMMARY].contains("### new against old") && same[HEADLINE].contains("2× more"));
    let many = run(&[("a", ours), ("b", etcd), ("c", etcd), ("d", ours)]);
    assert_eq!(outputs(&many)[SUMMARY].matches(" against b\n").count(), 3);
    let colors = ["a", "b", "c", "d"].map(|name| Series::server(&many, name).color);
    assert!((1..4).all(|index| !colors[..index].contains(&colors[index])));
}

#[test]
fn odd_numbers_and_empty_lists_are_harmless() {
    /// Replaces every number, or with `None` empties the lists that are `depth` levels down.
    fn distort(value: &mut Value, number: Option<f64>, depth: usize) {
        match value {
            Value::Number(old) if old.is_f64() => {
                *value = number.map_or(value.clone(), Value::from)
            }
            Value::Array(items) if number.is_none() && depth == 0 => items.clear(),
            Value::Array(items) => {
                items.iter_mut().for_each(|it| distort(it, number, depth.saturating_sub(1)));
            }
            Value::Object(fields) => fields.values_mut().for_each(|it| distort(it, number, depth)),
            _ => {}
        }
    }
    let numbers = [0.0, -1.0, 1e300, 1e-300, 99.0].map(|number| (Some(number), 0));
    let distorted =
        numbers.into_iter().chain((0..3).map(|depth| (None, depth))).map(|(number, depth)| {
            let mut value = serde_json::to_value(results("corestone", "etcd")).unwrap();
            distort(&mut value, number, depth);
            serde_json::from_value::<Results>(value).unwrap()
        });
    let mut nan = results("corestone", "etcd");
    let put = &mut nan.scenarios[0].measurements[0];
    (put.rate_per_s.median, put.p99_us.max) = (f64::NAN, f64::INFINITY);
    put.latency.percentiles[2].latency_us = f64::NAN;
    nan.sweeps[0].p99_limit_us = f64::NAN;
    nan.sweeps[0].curves[0].points[0].offered_per_s = f64::NAN;
    nan.timelines[0].traces[0].event_start_s = f64::NAN;
    for results in distorted.chain([nan]) {
        let outputs = outputs(&results);
        assert_eq!(outputs[PAGE].matches("<section").count(), 16);
        for (file, text) in outputs {
            let has = |part| text.contains(part);
            assert!(!has("NaN") && !has("inf×") && !has("width=\"-"), "{file}");
        }
    }
}
