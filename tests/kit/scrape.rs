//! Fetches a member's metrics, and reads the Prometheus text format.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;
use std::sync::LazyLock;

use regex::Regex;

use crate::http;
use crate::wait::wait_for;

/// The shape of one metric.
#[derive(Debug, Default, PartialEq)]
pub struct Family {
    pub kind: String,
    /// The names of its labels. Empty if it has no samples.
    pub labels: BTreeSet<String>,
    /// The bounds of its buckets, in a form that does not depend on how they were printed.
    pub bounds: BTreeSet<String>,
}

/// The text of `/metrics` at one time.
pub struct Scrape(pub String);

impl Scrape {
    #[track_caller]
    pub fn of(url: &str) -> Scrape {
        let response = http::get(url, "/metrics");
        assert_eq!(response.status, 200, "{response:?}");
        Scrape(response.body())
    }

    /// Scrapes until the sum of `selector` is at least `least`.
    #[track_caller]
    pub fn wait_for(url: &str, selector: &str, least: f64) -> Scrape {
        Scrape::wait_until(url, selector, |sum| least <= sum)
    }

    /// Scrapes until the sum of `selector` is as `is_expected` demands.
    #[track_caller]
    pub fn wait_until(url: &str, selector: &str, is_expected: impl Fn(f64) -> bool) -> Scrape {
        wait_for(selector, || {
            let scrape = Scrape::of(url);
            let sum = scrape.sum(selector);
            if is_expected(sum) { Ok(scrape) } else { Err(sum) }
        })
    }

    /// The value of one series, whose name and labels are given as they are served.
    pub fn value<T: FromStr>(&self, series: &str) -> Option<T> {
        self.0.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
    }

    /// The sum of the samples that match `selector`: a name, and then any labels as `name=value`,
    /// separated by spaces.
    pub fn sum(&self, selector: &str) -> f64 {
        let mut parts = selector.split(' ');
        let name = parts.next().unwrap();
        let labels: Vec<_> = parts.map(|label| label.replace('=', "=\"") + "\"").collect();
        let samples = self.0.lines().filter_map(|line| line.strip_prefix(name));
        samples
            .filter(|rest| rest.starts_with([' ', '{']))
            .filter(|rest| labels.iter().all(|label| rest.contains(label)))
            .map(|rest| rest.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap())
            .sum()
    }

    /// The number of values in the histogram `name` that exceed the bucket bound `bound`.
    pub fn above(&self, name: &str, bound: &str) -> f64 {
        self.sum(&format!("{name}_count")) - self.sum(&format!("{name}_bucket le={bound}"))
    }

    /// All metrics, by name.
    pub fn families(&self) -> BTreeMap<String, Family> {
        static LABEL: LazyLock<Regex> = LazyLock::new(|| Regex::new(r#"(\w+)="([^"]*)""#).unwrap());
        let mut families: Vec<(String, Family)> = Vec::new();
        for line in self.0.lines().filter(|line| !line.starts_with("# HELP ")) {
            if let Some(rest) = line.strip_prefix("# TYPE ") {
                let (name, kind) = rest.split_once(' ').unwrap();
                families.push((name.into(), Family { kind: kind.into(), ..Family::default() }));
                continue;
            }
            let (_, family) = families.last_mut().unwrap();
            for label in LABEL.captures_iter(line) {
                match &label[1] {
                    "le" => family.bounds.insert(label[2].parse::<f64>().unwrap().to_string()),
                    name => family.labels.insert(name.to_owned()),
                };
            }
        }
        families.into_iter().collect()
    }
}

/// The present value of a series that must exist and be a whole number.
#[track_caller]
pub fn metric(url: &str, series: &str) -> u64 {
    Scrape::of(url).value(series).expect(series)
}
