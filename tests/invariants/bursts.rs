//! Tests that calls which arrive together wait for their turn, instead of being refused.

use shard::input::{ConnectionId, ListenerKind};

use super::auth::{self, call_now, received};
use super::group::Group;

/// Sends the requests, each on a connection of its own, before the member runs.
fn send_together(
    group: &mut Group,
    slot: usize,
    path: &str,
    bodies: impl Iterator<Item = String>,
) -> Vec<ConnectionId> {
    let member = group.member(slot);
    let send = |body: String| {
        let connection = member.connect(ListenerKind::Client);
        let head =
            format!("POST /v3/{path} HTTP/1.1\r\nHost: sim\r\nContent-Length: {}", body.len());
        member.receive(connection, format!("{head}\r\n\r\n{body}").into_bytes());
        connection
    };
    bodies.map(send).collect()
}

#[test]
fn a_thousand_logins_are_checked_and_equal_ones_share_a_hash() {
    let mut group = auth::group();
    let leader = group.leader().unwrap();
    call_now(&mut group, leader, "", "auth/enable", "{}");
    let (follower, is_right) = ((leader + 1) % 3, |number: usize| !number.is_multiple_of(5));
    let bodies = (0..1_000).map(|number| {
        let password = if is_right(number) { "pw".to_owned() } else { number.to_string() };
        format!(r#"{{"name":"ann","password":"{password}"}}"#)
    });
    let logins = send_together(&mut group, follower, "auth/authenticate", bodies);
    group.advance(2_000_000);
    let mut tokens = std::collections::BTreeSet::new();
    for (number, login) in logins.into_iter().enumerate() {
        let response = received(&mut group, follower, login);
        let token = response.split_once(r#""token":"#).map(|(_, token)| token.to_owned());
        assert!(response.contains("authentication failed") != is_right(number), "{response}");
        tokens.extend(token);
    }
    assert_eq!(tokens.len(), 800);
    let hashes = group.member(follower).password_jobs;
    assert!((201..220).contains(&hashes), "{hashes}");
}

#[test]
fn lists_that_fit_only_one_after_the_other_are_all_served() {
    let mut group = Group::serving_with(1, |config| config.clients.response_memory_bytes = 4 << 20);
    let value = "AAAA".repeat(10_000);
    for number in 0..80 {
        let put = format!(r#"{{"key":"YW{number:02}","value":"{value}"}}"#);
        assert!(call_now(&mut group, 0, "", "kv/put", &put).starts_with("HTTP/1.1 200 "));
    }
    let bodies = (0..12).map(|_| r#"{"key":"YQ==","range_end":"Yg=="}"#.to_owned());
    let lists = send_together(&mut group, 0, "kv/range", bodies);
    group.advance(1_000_000);
    for list in lists {
        let response = received(&mut group, 0, list);
        assert!(response.contains(r#""count":"80""#), "{response:.200}");
    }
}

#[test]
fn large_writes_beyond_the_leaders_bound_wait_at_every_member() {
    // This allows 16 MiB of uncommitted writes, and each member 18 MiB of calls.
    let mut group = Group::serving_with(3, |config| config.storage.memory_budget_bytes = 128 << 20);
    let put = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "AAAA".repeat(100_000));
    let slots = group.slots();
    slots.iter().for_each(|slot| group.member(*slot).hold_disk(true));
    let mut puts = Vec::new();
    for slot in slots.iter().copied().cycle().take(90) {
        puts.push((slot, send_together(&mut group, slot, "kv/put", [put.clone()].into_iter())[0]));
        group.pump();
    }
    slots.iter().for_each(|slot| group.member(*slot).hold_disk(false));
    group.advance(100_000);
    for (slot, put) in puts {
        let response = received(&mut group, slot, put);
        assert!(response.starts_with("HTTP/1.1 200 "), "{response:.200}");
    }
}

#[test]
fn a_refusal_and_an_ended_connection_are_logged() {
    let mut group = Group::serving(1);
    super::limits::set(&mut group, "", api::policy::Limit::Reads, 1);
    send_together(&mut group, 0, "kv/range", (0..5).map(|_| r#"{"key":"YQ=="}"#.to_owned()));
    let member = group.member(0);
    let connection = member.connect(ListenerKind::Client);
    member.receive(connection, "GET / HTTP/9\r\n\r\n".into());
    group.advance(100_000);
    let logs = format!("{:?}", group.member(0).log);
    assert_eq!(logs.matches("KV/Range: etcdserver: too many requests").count(), 1, "{logs}");
    assert!(logs.contains("refused with HTTP status"), "{logs}");
}
