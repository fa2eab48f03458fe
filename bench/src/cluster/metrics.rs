//! Reads a member's Prometheus metrics, and computes histogram quantiles between two scrapes.

use std::time::Duration;

use crate::client::{Endpoint, Security, http_get, printable};
use crate::error::BenchError;

/// One scrape.
#[derive(Clone, Debug, Default)]
pub struct Metrics(String);

impl Metrics {
    /// Scrapes a member. The result is empty if the member serves no metrics there.
    pub fn scrape(endpoint: &Endpoint, security: &Security) -> Metrics {
        Metrics::fetch(endpoint, security).unwrap_or_default()
    }

    /// Like [`Metrics::scrape`], but fails if the member is unreachable or serves no metrics there.
    pub(super) fn fetch(endpoint: &Endpoint, security: &Security) -> Result<Metrics, BenchError> {
        http_get(endpoint, security, "/metrics", HTTP_TIMEOUT).map(Metrics)
    }

    /// The sum of the metric `name` over all its labels.
    pub(crate) fn sum(&self, name: &str) -> f64 {
        let samples = self.0.lines().filter_map(|line| line.strip_prefix(name));
        let samples = samples.filter(|rest| rest.starts_with([' ', '{']));
        samples.filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    }

    /// The histogram `name`.
    pub(crate) fn buckets(&self, name: &str) -> Buckets {
        Buckets::parse(&self.0, name)
    }

    /// The value of the unlabelled metric `name`.
    pub(super) fn number(&self, name: &str) -> Option<f64> {
        let mut values =
            self.0.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        values.next()?.split(' ').next()?.parse().ok().filter(|value: &f64| value.is_finite())
    }

    /// The same as a whole number. Go prints large ones with an exponent.
    pub fn count(&self, name: &str) -> Option<u64> {
        self.number(name).map(|value| value as u64)
    }

    /// The value of `label` in the first sample of the metric `name`.
    pub(super) fn label(&self, name: &str, label: &str) -> Option<String> {
        let labels = self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('{'))?;
        let value = labels.split(',').find_map(|it| it.strip_prefix(label)?.strip_prefix("=\""))?;
        Some(printable(value.split_once('"')?.0))
    }

    /// The labels of each sample of the metric `name` whose value is 1.
    pub(crate) fn labels_of_ones(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0
            .lines()
            .filter_map(move |line| line.strip_prefix(name)?.strip_prefix('{')?.strip_suffix("} 1"))
    }

    /// How often the member has synced its WAL.
    pub(super) fn wal_syncs(&self) -> Option<u64> {
        self.count("etcd_disk_wal_fsync_duration_seconds_count")
    }
}

/// A Prometheus histogram: each bucket's upper bound and cumulative count.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Buckets {
    below: Vec<(f64, u64)>,
}

impl Buckets {
    fn parse(text: &str, name: &str) -> Buckets {
        let mut below = Vec::new();
        for line in text.lines() {
            let Some(rest) = line.strip_prefix(name).and_then(|rest| rest.strip_prefix("_bucket{"))
            else {
                continue;
            };
            let bound = rest.split_once("le=\"").and_then(|(_, rest)| rest.split_once('"'));
            let count = rest.rsplit(' ').next().and_then(|count| count.parse::<f64>().ok());
            if let (Some((bound, _)), Some(count)) = (bound, count) {
                below.push((bound.parse().unwrap_or(f64::INFINITY), count as u64));
            }
        }
        Buckets { below }
    }

    /// The histogram of the observations made since `before`.
    #[must_use]
    pub fn since(&self, before: &Buckets) -> Buckets {
        let then = |slot: usize| before.below.get(slot).map_or(0, |(_, count)| *count);
        let below = self.below.iter().enumerate();
        let below = below.map(|(slot, (bound, count))| (*bound, count.saturating_sub(then(slot))));
        Buckets { below: below.collect() }
    }

    /// The number of observations.
    pub fn count(&self) -> u64 {
        self.below.last().map_or(0, |(_, count)| *count)
    }

    /// The upper bound, in milliseconds, of the bucket that holds the quantile `quantile`. It is
    /// infinite for the last bucket.
    pub fn bound_ms(&self, quantile: f64) -> f64 {
        let wanted = (self.count() as f64 * quantile).ceil() as u64;
        let bound = self.below.iter().find(|(_, count)| wanted <= *count);
        bound.map_or(f64::INFINITY, |(bound, _)| bound * 1e3)
    }
}

pub(super) const HTTP_TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_matched_by_their_whole_name() {
        let text = "size_2 1\nsize 2.5e+07\nbad NaN\ninfo{my_release=\"1\",release=\"0.2\"} 1\n";
        let metrics = Metrics(text.to_owned());
        assert_eq!((metrics.count("size"), metrics.number("bad")), (Some(25_000_000), None));
        assert_eq!(metrics.label("info", "release").as_deref(), Some("0.2"));
        assert_eq!([metrics.sum("size"), metrics.sum("info")], [2.5e7, 1.0]);
    }

    #[test]
    fn quantiles_cover_only_new_observations() {
        let text = "# HELP t_seconds x\nt_seconds_bucket{le=\"0.001\"} 10\n\
                    t_seconds_bucket{le=\"0.002\"} 12\nt_seconds_bucket{le=\"+Inf\"} 12\n\
                    t_seconds_sum 1\nother_bucket{le=\"0.001\"} 7\n";
        let before = Buckets::parse(text, "t_seconds");
        assert_eq!(before.count(), 12);
        assert_eq!((before.bound_ms(0.5), before.bound_ms(0.99)), (1.0, 2.0));
        let after = Buckets::parse(&text.replace("} 12", "} 112"), "t_seconds");
        let added = after.since(&before);
        assert_eq!((added.count(), added.bound_ms(0.01)), (100, 2.0));
    }
}
