//! Tests how a member reports a disk that has stalled: in its health checks, its log and its
//! metrics, and by giving up its leadership.

use api::PutRequest;
use api::wire::Request;
use shard::input::ListenerKind;
use shard::metrics::Scalar;

use super::group::Group;

fn put<'a>(key: &'a [u8], value: &'a [u8]) -> Request<'a> {
    Request::Put(PutRequest { key, value, ..PutRequest::default() })
}

fn is_stalled(group: &mut Group, slot: usize) -> bool {
    group.member(slot).metric(Scalar::DiskStalled) == 1
}

fn count_lines(group: &mut Group, slot: usize, text: &str) -> usize {
    group.member(slot).log.iter().filter(|line| line.contains(text)).count()
}

/// Checks that the probes respond at once, and that only those for readiness fail.
#[track_caller]
fn assert_reports(group: &mut Group, slot: usize, operation: &str) {
    let reason =
        format!(r#"{{"health":"false","reason":"DISK STALLED:a {operation} is overdue"}}"#);
    let checks = format!(
        "[+]data_corruption ok\n[+]serializable_read ok\n\
         [-]linearizable_read failed: disk stalled: a {operation} is overdue\n[+]non_learner ok\n"
    );
    for (path, status, body) in [
        ("/health", 503, &*reason),
        ("/readyz", 503, &checks),
        ("/readyz?exclude=linearizable_read", 200, "ok\n"),
        ("/health?exclude=NOSPACE&serializable=true", 200, r#"{"health":"true","reason":""}"#),
        ("/livez", 200, "ok\n"),
        ("/metrics", 200, ""),
    ] {
        let response = group.http_get(slot, ListenerKind::Metrics, path);
        let has_status = response.starts_with(&format!("HTTP/1.1 {status} "));
        assert!(has_status && response.ends_with(body), "{path}: {response}");
    }
}

/// Checks that the stall ends, and that its start and its end are logged once each.
#[track_caller]
fn assert_recovers(group: &mut Group, slot: usize) {
    group.run_until("the stall ends", |group| !is_stalled(group, slot));
    for path in ["/health", "/readyz"] {
        let response = group.http_get(slot, ListenerKind::Metrics, path);
        assert!(response.starts_with("HTTP/1.1 200 "), "{path}: {response}");
    }
    assert_eq!(count_lines(group, slot, "the disk has stalled"), 1);
    assert_eq!(count_lines(group, slot, "the disk responds again"), 1);
}

#[test]
fn a_hung_wal_fails_readiness_but_not_liveness() {
    for members in [1, 3] {
        let mut group = Group::serving(members);
        let slot = if members == 1 { 0 } else { group.follower() };
        let mut client = group.connect(slot);
        group.member(slot).hold_disk(true);
        let id = group.send(slot, &mut client, &put(b"a", b"v"));
        let us = group.run_until("the disk stalls", |group| is_stalled(group, slot));
        assert!((2_000_000..2_200_000).contains(&us), "it took {us} us");
        assert_reports(&mut group, slot, "WAL write");
        group.member(slot).hold_disk(false);
        assert!(group.wait(slot, &mut client, id).is_ok());
        assert_recovers(&mut group, slot);
    }
}

#[test]
fn a_slow_sync_or_a_suspension_is_no_stall() {
    let mut group = Group::serving(1);
    let mut client = group.connect(0);
    for is_suspended in [false, true, false] {
        group.member(0).hold_disk(true);
        let id = group.send(0, &mut client, &put(b"a", b"v"));
        if is_suspended {
            // The member takes a few ticks before it sees that the write is complete.
            let resumed_us = 60_000_000;
            group.member(0).advance(resumed_us);
            (0..5).for_each(|_| group.member(0).advance(10_000));
            group.member(0).hold_disk(false);
            group.advance(resumed_us);
        } else {
            group.advance(1_800_000);
            group.member(0).hold_disk(false);
            assert!(group.wait(0, &mut client, id).is_ok());
        }
        group.advance(2_000_000);
        assert_eq!(count_lines(&mut group, 0, "the disk has stalled"), 0);
    }
}

#[test]
fn a_leader_whose_fetches_hang_hands_over_and_fails_readiness() {
    let mut group = Group::serving(3);
    let old = group.leader().unwrap();
    let mut client = group.connect(old);
    assert!(group.call(old, &mut client, &put(b"a", &[7; 50_000])).is_ok());
    group.advance(3_000_000);
    // The store fits in memory, so the member fetches it again by itself.
    group.member(old).reads.hold_fetches(true);
    group.member(old).drop_cache();
    group.run_until("it fetches", |group| !group.member(old).reads.held_fetches().is_empty());
    let us = group.run_until("another leads", |group| group.leader().is_some_and(|new| new != old));
    assert!((1_000_000..1_100_000).contains(&us), "it took {us} us, not an election timeout");
    group.run_until("the disk stalls", |group| is_stalled(group, old));
    assert_reports(&mut group, old, "page fetch");
    group.member(old).reads.hold_fetches(false);
    assert_recovers(&mut group, old);
}

#[test]
fn a_hung_checkpoint_is_reported_once_it_holds_up_applying() {
    let mut group = Group::serving(3);
    let (leader, slot) = (group.leader().unwrap(), group.follower());
    let mut client = group.connect(leader);
    group.member(slot).hold_page_syncs(true);
    // Each of these fills an interval. The first checkpoint hangs, and the third entry waits.
    for key in [b"a", b"b", b"c"] {
        assert!(group.call(leader, &mut client, &put(key, &[7; 70_000])).is_ok());
    }
    group.advance(200_000);
    let waiting = group.member(slot).connect(ListenerKind::Metrics);
    group.member(slot).receive(waiting, b"GET /health HTTP/1.1\r\nHost: m\r\n\r\n".to_vec());
    group.advance(1_000_000);
    assert!(!is_stalled(&mut group, slot) && group.member(slot).take_sent(waiting).is_empty());
    group.run_until("the disk stalls", |group| is_stalled(group, slot));
    let response = String::from_utf8(group.member(slot).take_sent(waiting)).unwrap();
    assert!(response.contains("DISK STALLED"), "a probe that was waiting got {response:?}");
    assert_reports(&mut group, slot, "checkpoint");
    group.member(slot).hold_page_syncs(false);
    assert_recovers(&mut group, slot);
}
