//! Sums the samples of one group by prefix, key, client, user and method, for `corestone ctl top`.
//!
//! Invariant: a sample that the caller may not see adds to no number in the response.

use std::collections::BTreeMap;

use api::keyspace::GroupKey;
use bytes::Bytes;
use engine::mvcc::read::usage::Levels;
use net::etcd::proto::corestonepb::top_request::Order;
use net::etcd::proto::corestonepb::{Load, SlowRequest, TopResponse};

use super::samples::DELAY_US;
use crate::call::{Sample, TopQuery};

/// Decides whether the caller may see a request, from its user and its key.
pub(crate) type Visibility<'a> = &'a dyn Fn(&str, &[u8]) -> bool;

/// Builds the parts of the response that come from samples.
pub(crate) fn summarise(
    query: &TopQuery,
    group: GroupKey,
    is_visible: Visibility<'_>,
    now_us: u64,
) -> TopResponse {
    let is_wanted = |sample: &&Sample| {
        sample.group == group
            && sample.key.starts_with(&query.levels.prefix)
            && is_visible(sample.user(), &sample.key)
    };
    let end_us = now_us.saturating_sub(DELAY_US);
    let period = end_us.saturating_sub(u64::from(query.period_s) * 1_000_000)..end_us;
    let samples = query.recent.batches.iter().flat_map(|batch| batch.iter());
    let samples: Vec<_> =
        samples.filter(|sample| period.contains(&sample.ended_us)).filter(is_wanted).collect();
    let slow = query.recent.slow.iter().map(|sample| &**sample).filter(is_wanted);
    let mut slow: Vec<_> = slow.map(|sample| slow_request(sample, now_us)).collect();
    slow.sort_by_key(|request| request.age_ms);
    slow.truncate(query.rows_max);
    let mut total = Sums::default();
    samples.iter().for_each(|sample| total.add(sample));
    TopResponse {
        seconds: query.period_s,
        total: Some(total.load(b"")),
        prefixes: rank(query, &samples, |sample| prefix_of(&query.levels, &sample.key)),
        keys: rank(query, &samples, |sample| &sample.key),
        clients: rank(query, &samples, |sample| client_of(sample).as_bytes()),
        hosts: rank(query, &samples, |sample| host_of(client_of(sample)).as_bytes()),
        users: rank(query, &samples, |sample| sample.user().as_bytes()),
        methods: rank(query, &samples, |sample| sample.method.name().as_bytes()),
        slow_requests: slow,
        is_sampled: samples.iter().any(|sample| 1.0 < sample.weight),
        ..TopResponse::default()
    }
}

/// Groups the samples by name, leaving out the empty one, and returns the largest groups.
fn rank<'s>(
    query: &TopQuery,
    samples: &[&'s Sample],
    name_of: impl Fn(&'s Sample) -> &'s [u8],
) -> Vec<Load> {
    let mut groups: BTreeMap<&[u8], Sums> = BTreeMap::new();
    for sample in samples {
        groups.entry(name_of(sample)).or_default().add(sample);
    }
    let mut groups: Vec<_> = groups.into_iter().filter(|(name, _)| !name.is_empty()).collect();
    groups
        .sort_by(|(_, one), (_, other)| other.rank(query.order).total_cmp(&one.rank(query.order)));
    groups.iter().take(query.rows_max).map(|(name, sums)| sums.load(name)).collect()
}

/// The deepest prefix that a key has, or the key itself if it has none.
fn prefix_of<'k>(levels: &Levels, key: &'k [u8]) -> &'k [u8] {
    let ends = std::iter::successors(Some(levels.prefix.len()), |end| levels.level_end(key, *end));
    &key[..ends.skip(1).take(levels.depth).last().unwrap_or(key.len())]
}

fn client_of(sample: &Sample) -> &str {
    sample.client.as_deref().unwrap_or_default()
}

/// An address without its port.
fn host_of(client: &str) -> &str {
    client
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok())
        .map_or(client, |it| it.0)
}

fn slow_request(sample: &Sample, now_us: u64) -> SlowRequest {
    SlowRequest {
        method: sample.method.name().to_owned(),
        key: Bytes::copy_from_slice(&sample.key),
        client: client_of(sample).to_owned(),
        user: sample.user().to_owned(),
        latency_us: sample.latency_us as i64,
        age_ms: (now_us.saturating_sub(sample.ended_us) / 1_000) as i64,
        request_bytes: sample.request_bytes as i64,
        response_bytes: sample.response_bytes as i64,
        code: sample.code,
    }
}

/// Weighted sums.
#[derive(Default)]
struct Sums {
    requests: f64,
    errors: f64,
    request_bytes: f64,
    response_bytes: f64,
    latency_us: f64,
    latency_us_max: u64,
}

impl Sums {
    fn add(&mut self, sample: &Sample) {
        self.requests += sample.weight;
        self.errors += if sample.code == 0 { 0.0 } else { sample.weight };
        self.request_bytes += sample.weight * sample.request_bytes as f64;
        self.response_bytes += sample.weight * sample.response_bytes as f64;
        self.latency_us += sample.weight * sample.latency_us as f64;
        self.latency_us_max = self.latency_us_max.max(sample.latency_us);
    }

    fn mean_latency_us(&self) -> f64 {
        self.latency_us / self.requests.max(1.0)
    }

    fn rank(&self, order: Order) -> f64 {
        match order {
            Order::Requests => self.requests,
            Order::Bytes => self.request_bytes + self.response_bytes,
            Order::Latency => self.mean_latency_us(),
        }
    }

    fn load(&self, name: &[u8]) -> Load {
        Load {
            name: Bytes::copy_from_slice(name),
            requests: self.requests.round() as i64,
            errors: self.errors.round() as i64,
            request_bytes: self.request_bytes.round() as i64,
            response_bytes: self.response_bytes.round() as i64,
            mean_latency_us: self.mean_latency_us().round() as i64,
            max_latency_us: self.latency_us_max as i64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_counts_for_its_deepest_prefix() {
        let levels = Levels { prefix: Vec::new(), separator: b'/', depth: 2 };
        for (key, prefix) in [("/a/b/c/d", "/a/b/"), ("/a/b", "/a/"), ("/a", "/a"), ("", "")] {
            assert_eq!(prefix_of(&levels, key.as_bytes()), prefix.as_bytes());
        }
    }

    #[test]
    fn a_host_is_an_address_without_its_port() {
        for (client, host) in [("10.0.0.1:7", "10.0.0.1"), ("[::1]:7", "[::1]"), ("unix", "unix")] {
            assert_eq!(host_of(client), host);
        }
    }
}
