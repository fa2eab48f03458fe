//! Tests reads that wait for the disk: they never block the member, let other reads pass, can be
//! cancelled, time out, and end however little memory there is.

use api::wire::{Answer, Request};
use api::{PutRequest, RangeRequest};
use shard::metrics::Scalar;
use sim::clients::binary::{Outcome, SimClient};
use sim::member::keep_resident;

use super::auth::{call_now, login, received, send};
use super::group::Group;

const KEYS: u32 = 600;
/// Five seconds and two election timeouts.
const REQUEST_TIMEOUT_US: u64 = 7_000_000;
/// Long enough for an idle member to make its changes durable.
const IDLE_US: u64 = 3_000_000;

fn key(number: u32) -> Vec<u8> {
    format!("key-{number:04}").into_bytes()
}

fn get(key: &[u8]) -> Request<'_> {
    Request::Range(RangeRequest { key, ..RangeRequest::default() })
}

fn all_keys() -> Request<'static> {
    Request::Range(RangeRequest { key: b"key-", range_end: b"key.", ..RangeRequest::default() })
}

fn rows(outcome: Option<Outcome>) -> usize {
    match outcome.expect("the response has arrived").expect("the read succeeded") {
        (_, Answer::Range(range)) => range.kvs.len(),
        (_, other) => panic!("{other:?}"),
    }
}

/// One cold member with a capacity of `pages` pages, and this much memory for responses.
fn cold_member(pages: u64, response_memory_bytes: usize) -> (Group, SimClient) {
    let mut group = Group::serving_with(1, |config| {
        keep_resident(config, pages);
        config.clients.response_memory_bytes = response_memory_bytes;
    });
    let mut client = group.connect(0);
    for number in 0..KEYS {
        let value = vec![7; if number % 100 == 50 { 40_000 } else { 1_000 }];
        let put = PutRequest { key: &key(number), value: &value, ..PutRequest::default() };
        group.call(0, &mut client, &Request::Put(put)).unwrap();
    }
    make_cold(&mut group);
    (group, client)
}

fn make_cold(group: &mut Group) {
    group.advance(IDLE_US);
    group.member(0).drop_cache();
    group.member(0).take_faults();
}

/// The reads that have begun, and the memory that responses hold.
fn open_reads(group: &mut Group) -> (u64, u64) {
    group.advance(500_000);
    let member = group.member(0);
    (member.metric(Scalar::OpenReads), member.metric(Scalar::MemoryResponses))
}

/// Completes the fetches that are in flight. Later ones are held again.
fn complete_fetches(group: &mut Group) {
    group.member(0).reads.release_fetches();
    group.pump();
}

#[test]
fn pages_are_probed_again_only_while_the_kernel_has_lately_dropped_some() {
    let (mut group, mut client) = cold_member(10_000, 256 << 20);
    for (calm_us, is_probed) in [(2_000_000, true), (25_000_000, true), (60_000_000, false)] {
        group.advance(calm_us);
        group.call(0, &mut client, &all_keys()).unwrap();
        group.advance(300_000);
        let member = group.member(0);
        (2..member.store().pages()).for_each(|page| member.evict_unnoticed(page));
        group.call(0, &mut client, &all_keys()).unwrap();
        assert_eq!(group.member(0).take_faults().is_empty(), is_probed, "after {calm_us} us");
    }
}

#[test]
fn a_read_of_resident_pages_overtakes_those_that_wait_for_the_disk() {
    let (mut group, mut client) = cold_member(100, 256 << 20);
    let hot = key(0);
    assert_eq!(rows(Some(group.call(0, &mut client, &get(&hot)))), 1);
    group.member(0).reads.hold_fetches(true);
    let cold: Vec<_> = (1..=64).map(|n| group.send(0, &mut client, &get(&key(9 * n)))).collect();
    let last = group.send(0, &mut client, &get(&hot));
    assert_eq!(rows(group.response(0, &mut client, last)), 1);
    assert_eq!(client.outcomes, []);
    assert!(10 < group.member(0).reads.held_fetches().len(), "the fetches overlap");
    group.member(0).reads.hold_fetches(false);
    group.pump();
    assert!(cold.into_iter().all(|id| rows(group.response(0, &mut client, id)) == 1));
    assert_eq!(group.member(0).take_faults(), [0_u64; 0]);
}

#[test]
fn a_cancelled_read_stops_waiting_and_frees_its_memory() {
    let (mut group, mut client) = cold_member(100, 256 << 20);
    group.member(0).reads.hold_fetches(true);
    group.send(0, &mut client, &all_keys());
    (0..8).for_each(|_| complete_fetches(&mut group));
    let (reads, held_bytes) = open_reads(&mut group);
    assert!(reads == 1 && 10_000 < held_bytes, "{reads} reads hold {held_bytes} bytes");
    group.member(0).disconnect(client.connection);
    assert_eq!(open_reads(&mut group), (0, 0));
    group.member(0).reads.hold_fetches(false);
    group.member(0).reads.fetches.clear();
    group.pump();
    assert!(group.member(0).reads.fetches.iter().all(|fetch| fetch.is_background));
}

#[test]
fn a_read_times_out_only_when_no_page_arrives() {
    let (mut group, mut client) = cold_member(100, 256 << 20);
    group.member(0).reads.hold_fetches(true);
    let id = group.send(0, &mut client, &all_keys());
    for _ in 0..3 {
        group.advance(REQUEST_TIMEOUT_US - 500_000);
        assert_eq!(group.response(0, &mut client, id), None);
        complete_fetches(&mut group);
    }
    group.advance(REQUEST_TIMEOUT_US + 500_000);
    let failure = group.response(0, &mut client, id).unwrap().unwrap_err();
    assert_eq!(failure.message, "etcdserver: request timed out");
    group.member(0).reads.hold_fetches(false);
    assert_eq!(rows(Some(group.call(0, &mut client, &all_keys()))), KEYS as usize);
}

#[test]
fn a_read_that_needs_more_pages_than_may_be_resident_ends() {
    let (mut group, mut client) = cold_member(1, 256 << 20);
    assert_eq!(rows(Some(group.call(0, &mut client, &get(&key(250))))), 1);
    assert_eq!(rows(Some(group.call(0, &mut client, &all_keys()))), KEYS as usize);
    assert_eq!(group.member(0).take_faults(), [0_u64; 0]);
}

#[test]
fn a_resumed_read_does_not_wait_for_long_reads_that_are_short_of_memory() {
    let (mut group, mut client) = cold_member(400, 2 << 20);
    group.member(0).reads.hold_fetches(true);
    let long = [0; 2].map(|_| group.send(0, &mut client, &all_keys()));
    // Unfinished responses may take a quarter of the memory.
    while open_reads(&mut group).1 < 600 << 10 {
        complete_fetches(&mut group);
    }
    let stuck = group.member(0).reads.held_fetches();
    let (first, end) = (key(KEYS - 9), key(KEYS));
    let range = RangeRequest { key: &first, range_end: &end, ..RangeRequest::default() };
    let short = group.send(0, &mut client, &Request::Range(range));
    complete_all_but(&mut group, |page| stuck.iter().any(|fetch| fetch.first == page));
    assert_eq!(rows(group.response(0, &mut client, short)), 9);
    assert_eq!(client.outcomes, []);
    group.member(0).reads.hold_fetches(false);
    assert!(long.into_iter().all(|id| rows(Some(group.wait(0, &mut client, id))) == KEYS as usize));
}

/// Completes fetches until only those are left for whose first page `is_stuck` holds.
fn complete_all_but(group: &mut Group, is_stuck: impl Fn(u64) -> bool) {
    while let Some(fetch) =
        group.member(0).reads.held_fetches().into_iter().find(|fetch| !is_stuck(fetch.first))
    {
        group.member(0).reads.release_fetch(fetch.first);
        group.pump();
    }
}

#[test]
fn a_read_of_an_unreadable_page_fails_and_the_log_names_the_page() {
    let (mut group, mut client) = cold_member(100, 256 << 20);
    group.call(0, &mut client, &get(&key(0))).unwrap();
    group.member(0).reads.hold_fetches(true);
    let id = group.send(0, &mut client, &get(&key(20)));
    let page = group.member(0).reads.held_fetches().last().unwrap().first;
    group.member(0).break_page(page);
    complete_fetches(&mut group);
    assert!(group.response(0, &mut client, id).unwrap().is_err());
    let warnings = &group.member(0).warnings;
    assert!(warnings.iter().any(|line| line.contains(&format!("page {page} "))), "{warnings:?}");
}

/// A cold member with authentication on, and the tokens of root and of a user who may read the key
/// `a`. That key has lease 7.
fn cold_member_with_user() -> (Group, [String; 2]) {
    let (mut group, _) = cold_member(100, 256 << 20);
    for (call, body) in [
        ("lease/grant", r#"{"ID":7,"TTL":600}"#),
        ("kv/put", r#"{"key":"YQ==","lease":7}"#),
        ("auth/user/add", r#"{"name":"root","password":"pw"}"#),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("auth/user/add", r#"{"name":"ann","password":"pw"}"#),
        ("auth/role/add", r#"{"name":"r"}"#),
        ("auth/role/grant", r#"{"name":"r","perm":{"permType":"READ","key":"YQ=="}}"#),
        ("auth/user/grant", r#"{"user":"ann","role":"r"}"#),
        ("auth/enable", "{}"),
    ] {
        let response = call_now(&mut group, 0, "", call, body);
        assert!(response.starts_with("HTTP/1.1 200 "), "{call}: {response}");
    }
    let tokens = ["root", "ann"].map(|name| login(&mut group, 0, name));
    // The checkpoint of so few changes waits this long.
    group.advance(30_000_000);
    make_cold(&mut group);
    (group, tokens)
}

#[test]
fn authorization_and_the_start_of_a_backup_wait_for_the_pages_of_leases() {
    let (mut group, [root, ann]) = cold_member_with_user();
    group.member(0).reads.hold_fetches(true);
    let calls = [
        (&ann, "lease/timetolive", r#"{"ID":7,"keys":true}"#, r#""keys":["YQ=="]"#),
        (&ann, "lease/leases", "{}", r#""ID":"7""#),
        (&ann, "lease/keepalive", r#"{"ID":7}"#, "permission denied"),
        (&root, "maintenance/snapshot", "{}", r#""blob""#),
    ];
    let connections = calls.map(|(token, call, body, _)| send(&mut group, 0, token, call, body));
    assert_eq!(open_reads(&mut group).0, 4);
    group.member(0).reads.hold_fetches(false);
    group.pump();
    for ((_, call, _, expected), connection) in calls.into_iter().zip(connections) {
        let response = received(&mut group, 0, connection);
        assert!(response.contains(expected), "{call}: {response:.300}");
    }
    assert_eq!(group.member(0).take_faults(), [0_u64; 0]);
}

#[test]
fn a_read_that_a_compaction_moves_to_a_newer_revision_is_authorized_again() {
    let (mut group, [root, ann]) = cold_member_with_user();
    // The key `key-0120` shares its branch with `a`, but not its leaf.
    call_now(&mut group, 0, &root, "kv/range", r#"{"key":"a2V5LTAxMjA="}"#);
    group.member(0).reads.hold_fetches(true);
    let read = send(&mut group, 0, &ann, "kv/range", r#"{"key":"YQ=="}"#);
    let leaf = group.member(0).reads.held_fetches().last().unwrap().first;
    for (call, body) in [
        ("auth/role/revoke", r#"{"role":"r","key":"YQ=="}"#.to_string()),
        ("kv/put", r#"{"key":"eg=="}"#.to_string()),
        ("kv/compaction", format!(r#"{{"revision":{}}}"#, KEYS + 3)),
    ] {
        let connection = send(&mut group, 0, &root, call, &body);
        complete_all_but(&mut group, |page| page == leaf);
        let response = received(&mut group, 0, connection);
        assert!(response.starts_with("HTTP/1.1 200 "), "{call}: {response}");
    }
    group.member(0).reads.hold_fetches(false);
    group.pump();
    let response = received(&mut group, 0, read);
    assert!(response.starts_with("HTTP/1.1 4") && !response.contains("kvs"), "{response}");
}
