//! Reads a member's Prometheus metrics, and computes histogram quantiles between two scrapes.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::error::{BenchError, io_error};

/// The value of the unlabelled metric `name`, or `None` if the member does not export it.
///
/// # Errors
/// If the member is unreachable.
pub fn fetch_number(address: &str, name: &str) -> Result<Option<f64>, BenchError> {
    let text = fetch(address)?;
    Ok(text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()))
}

/// The full `/metrics` response of the member at `address`.
///
/// # Errors
/// If the member is unreachable.
pub fn fetch(address: &str) -> Result<String, BenchError> {
    let fetch = || {
        let mut socket = TcpStream::connect(address)?;
        write!(socket, "GET /metrics HTTP/1.1\r\nHost: bench\r\nConnection: close\r\n\r\n")?;
        let mut text = String::new();
        socket.read_to_string(&mut text)?;
        Ok::<String, std::io::Error>(text)
    };
    fetch().map_err(io_error("reading /metrics"))
}

/// A Prometheus histogram: each bucket's upper bound and cumulative count.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Buckets {
    below: Vec<(f64, u64)>,
}

impl Buckets {
    /// Reads the histogram `name` from the member at `address`.
    ///
    /// # Errors
    /// If the member is unreachable.
    pub fn fetch(address: &str, name: &str) -> Result<Buckets, BenchError> {
        Ok(Buckets::parse(&fetch(address)?, name))
    }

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

#[cfg(test)]
mod tests {
    use super::*;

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
