//! Adds up the `Top` responses of several members and shards.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use net::etcd::proto::corestonepb::top_request::Order;
use net::etcd::proto::corestonepb::{Load, TopResponse};

/// The sum of `parts`, with each list in descending order.
pub(super) fn merge(parts: Vec<TopResponse>, order: Order) -> TopResponse {
    let list = |of: fn(&TopResponse) -> &Vec<Load>| {
        let mut sums: BTreeMap<_, Load> = BTreeMap::new();
        for load in parts.iter().flat_map(of) {
            add(sums.entry(&load.name).or_default(), load);
        }
        let mut sums: Vec<_> = sums.into_values().collect();
        sums.sort_by_key(|load| {
            Reverse(match order {
                Order::Requests => load.requests,
                Order::Bytes => load.request_bytes + load.response_bytes,
                Order::Latency => load.mean_latency_us,
            })
        });
        sums
    };
    let mut total = Load::default();
    parts.iter().flat_map(|part| &part.total).for_each(|part| add(&mut total, part));
    let mut merged = TopResponse {
        total: Some(total),
        prefixes: list(|part| &part.prefixes),
        keys: list(|part| &part.keys),
        clients: list(|part| &part.clients),
        hosts: list(|part| &part.hosts),
        users: list(|part| &part.users),
        methods: list(|part| &part.methods),
        ..TopResponse::default()
    };
    for part in parts {
        merged.is_restricted |= part.is_restricted;
        merged.is_sampled |= part.is_sampled;
        merged.slow_watchers.extend(part.slow_watchers);
        merged.slow_requests.extend(part.slow_requests);
    }
    merged.slow_watchers.sort_by_key(|watcher| Reverse(watcher.revisions_behind));
    merged.slow_requests.sort_by_key(|request| request.age_ms);
    merged
}

fn add(sum: &mut Load, part: &Load) {
    let all_latency_us = |load: &Load| load.mean_latency_us.saturating_mul(load.requests);
    let latency_us = all_latency_us(sum).saturating_add(all_latency_us(part));
    sum.name = part.name.clone();
    sum.requests += part.requests;
    sum.errors += part.errors;
    sum.request_bytes += part.request_bytes;
    sum.response_bytes += part.response_bytes;
    sum.mean_latency_us = latency_us / sum.requests.max(1);
    sum.max_latency_us = sum.max_latency_us.max(part.max_latency_us);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_with_one_name_are_added_and_their_latencies_weighted() {
        let load = |name: &'static str, requests, mean_latency_us| Load {
            name: name.into(),
            requests,
            mean_latency_us,
            ..Load::default()
        };
        let part = |users| TopResponse { users, ..TopResponse::default() };
        let parts =
            vec![part(vec![load("a", 35, 1), load("b", 30, 100)]), part(vec![load("b", 10, 20)])];
        assert_eq!(merge(parts, Order::Requests).users, [load("b", 40, 80), load("a", 35, 1)]);
    }
}
