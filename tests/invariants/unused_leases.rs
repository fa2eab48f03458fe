//! Tests that the leases which puts leave behind end before they make a member refuse grants, and no sooner.

use api::DeleteRangeRequest;
use api::policy::Limit;
use api::wire::{Answer, Request};

use super::group::Group;
use super::limits;

const TTL_S: i64 = 86_400;

/// Puts `count` keys with a TTL in one transaction, and deletes them. Returns the ID of the first lease.
fn leave_behind(group: &mut Group, count: usize) -> i64 {
    // Four digits are valid Base64.
    let put = |key| format!(r#"{{"request_put_with_ttl":{{"key":"{key:04}","TTL":{TTL_S}}}}}"#);
    let body = format!(r#"{{"success":[{}]}}"#, Vec::from_iter((0..count).map(put)).join(","));
    let response = group.http_post(0, "/v3/coordination/txn", &body);
    let (_, lease) = response.split_once(r#""lease":""#).unwrap_or_else(|| panic!("{response}"));
    let mut client = group.connect(0);
    let all = DeleteRangeRequest { key: &[0], range_end: &[0], prev_kv: false };
    group.call(0, &mut client, &Request::DeleteRange(all)).unwrap();
    group.advance(10_000);
    lease.split('"').next().unwrap().parse().unwrap()
}

fn exists(group: &mut Group, id: i64) -> bool {
    let mut client = group.connect(0);
    let outcome = group.call(0, &mut client, &Request::LeaseTimeToLive { id, keys: false });
    matches!(outcome.unwrap(), (_, Answer::LeaseTimeToLive(lease)) if 0 < lease.ttl_s)
}

/// Leaves leases behind in rounds of `count`. None ends in the first `quiet_rounds`, and none of `rounds` is refused.
fn assert_trimmed_late(group: &mut Group, count: usize, [quiet_rounds, rounds]: [usize; 2]) {
    let mut client = group.connect(0);
    group.call(0, &mut client, &Request::LeaseGrant { id: 7, ttl_s: TTL_S }).unwrap();
    let first = Vec::from_iter((0..quiet_rounds).map(|_| leave_behind(group, count)));
    assert!(exists(group, first[0]) && exists(group, first[quiet_rounds - 1]));
    (quiet_rounds..rounds).for_each(|_| _ = leave_behind(group, count));
    assert!(exists(group, 7), "no put made this one");
}

#[test]
fn they_give_way_to_the_limit_on_leases() {
    for members in [1, 3] {
        let group = &mut Group::serving(members);
        limits::set(group, "", Limit::Leases, 100);
        assert_trimmed_late(group, 1, [90, 300]);
    }
}

/// The smallest pool for records holds 174,762 leases.
#[test]
fn they_give_way_when_the_memory_for_records_is_nearly_full() {
    let group = &mut Group::serving_with(1, |config| {
        config.storage.memory_budget_bytes = 128 << 20;
        (config.storage.interval_pages_max, config.storage.interval_bytes_max) = (4_096, 8 << 20);
    });
    assert_trimmed_late(group, 128, [600, 1_500]);
}
