//! Fetches a member's metrics, and reads the Prometheus text format.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use regex::Regex;

use super::TIMEOUT;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The body of the response to `GET path`.
pub fn get(url: &str, path: &str) -> String {
    let address = url.trim_start_matches("http://");
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    // HTTP/1.0 keeps the body from being chunked.
    write!(stream, "GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response.split_once("\r\n\r\n").unwrap().1.to_owned()
}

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
    pub fn of(url: &str) -> Scrape {
        Scrape(get(url, "/metrics"))
    }

    /// Scrapes until the sum of `selector` is at least `least`.
    pub fn wait_for(url: &str, selector: &str, least: f64) -> Scrape {
        Scrape::wait_until(url, selector, |sum| least <= sum)
    }

    /// Scrapes until the sum of `selector` is as `is_expected` demands.
    pub fn wait_until(url: &str, selector: &str, is_expected: impl Fn(f64) -> bool) -> Scrape {
        let begin = Instant::now();
        loop {
            let scrape = Scrape::of(url);
            let sum = scrape.sum(selector);
            if is_expected(sum) {
                return scrape;
            }
            assert!(begin.elapsed() < TIMEOUT, "{selector} stays at {sum}");
            std::thread::sleep(POLL_INTERVAL);
        }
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
