//! Tests that background jobs stay out of the clients' way, and that a slow request's log line and the
//! metrics name what it waited for.

use api::wire::Request;
use api::{PutRequest, RangeRequest};
use shard::input::ListenerKind;
use shard::metrics::Scalar;
use sim::member::keep_resident;

use super::filled::Filled;
use super::group::Group;

const STALL_US: u64 = 500_000;

fn put<'a>(key: &'a [u8], value: &'a [u8]) -> Request<'a> {
    Request::Put(PutRequest { key, value, ..PutRequest::default() })
}

fn get(key: &[u8]) -> Request<'_> {
    Request::Range(RangeRequest { key, ..RangeRequest::default() })
}

fn logging_slow_requests(members: usize) -> Group {
    Group::serving_with(members, |config| {
        keep_resident(config, 100);
        config.clients.slow_call_us = 300_000;
    })
}

/// Sends a request to the leader while `hold` is in effect, and checks its account.
#[track_caller]
fn assert_waits_for(
    group: &mut Group,
    request: &Request<'_>,
    hold: impl Fn(&mut Group, usize, bool),
    (name, counter): (&str, Scalar),
) {
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    let before_us = group.member(leader).metric(counter);
    hold(group, leader, true);
    let id = group.send(leader, &mut client, request);
    group.advance(STALL_US);
    hold(group, leader, false);
    group.wait(leader, &mut client, id).unwrap();

    let member = group.member(leader);
    let line = member.warnings.pop().expect("the request is slow");
    let account = line.split_once(&format!(r#"("waited for", "\"{name} "#));
    let ms =
        account.and_then(|(_, rest)| rest.split_once("ms")).unwrap_or_else(|| panic!("{line}"));
    let waited_us = [ms.0.parse::<u64>().unwrap() * 1_000, member.metric(counter) - before_us];
    assert!(waited_us.iter().all(|us| us.abs_diff(STALL_US) <= STALL_US / 10), "{waited_us:?}");
}

#[test]
fn a_slow_write_names_the_wal_or_the_checkpoint() {
    let group = &mut logging_slow_requests(1);
    let hold = |group: &mut Group, slot, is_held| group.member(slot).hold_disk(is_held);
    assert_waits_for(group, &put(b"k", b"v"), hold, ("disk (wal)", Scalar::WaitWal));

    // Each of these fills an interval.
    group.member(0).hold_page_syncs(true);
    let mut client = group.connect(0);
    for key in [b"a", b"b"] {
        group.call(0, &mut client, &put(key, &[7; 70_000])).unwrap();
    }
    let hold = |group: &mut Group, slot, is_held| group.member(slot).hold_page_syncs(is_held);
    assert_waits_for(group, &put(b"k", b"v"), hold, ("disk (checkpoint)", Scalar::WaitCheckpoint));
}

#[test]
fn a_slow_write_or_read_names_the_quorum() {
    let group = &mut logging_slow_requests(3);
    let list =
        Request::Range(RangeRequest { key: b"a", range_end: b"z", ..RangeRequest::default() });
    for request in [put(b"k", b"v"), get(b"k"), list] {
        assert_waits_for(
            group,
            &request,
            Group::hold_inbound,
            ("quorum (requests)", Scalar::WaitQuorum),
        );
        group.advance(STALL_US);
    }
}

/// One member whose 2 MB of values are on the disk alone.
fn cold_member() -> Group {
    let mut group = Filled::<200>::new(logging_slow_requests(1)).group;
    group.advance(3_000_000);
    group.member(0).drop_cache();
    group.member(0).reads.fetches.clear();
    group
}

#[test]
fn a_slow_write_or_read_names_the_page() {
    for request in [put(b"k1", b"v"), get(b"k1")] {
        let hold =
            |group: &mut Group, slot, is_held| group.member(slot).reads.hold_fetches(is_held);
        assert_waits_for(&mut cold_member(), &request, hold, ("page (fetch)", Scalar::WaitFetch));
    }
}

/// Runs a call of the gateway to its end. Returns its steps, and the fetches in the background's class and
/// in that of clients.
fn run(group: &mut Group, path: &str, body: &str) -> (u64, usize, usize) {
    let member = group.member(0);
    let connection = member.connect(ListenerKind::Client);
    let head = format!("POST {path} HTTP/1.1\r\nHost: m\r\nContent-Length: {}\r\n\r\n", body.len());
    let steps = |member: &sim::member::SimMember| {
        member.metric(Scalar::IoWait) + member.metric(Scalar::IoContinue)
    };
    let before = steps(member);
    member.receive(connection, (head + body).into_bytes());
    member.settle();
    assert!(member.take_sent(connection).starts_with(b"HTTP/1.1 200"));
    assert_eq!(member.metric(Scalar::OpenReads), 0);
    let fetches = std::mem::take(&mut member.reads.fetches);
    let background = fetches.iter().filter(|fetch| fetch.is_background).count();
    (steps(member) - before, background, fetches.len() - background)
}

#[test]
fn a_backup_reads_ahead_in_the_background_and_a_list_does_not() {
    let (_, background, own) = run(&mut cold_member(), "/v3/maintenance/snapshot", "{}");
    assert!(0 < background, "all {own} fetches of a backup were in the class of clients");
    let all = r#"{"key": "AA==", "range_end": "AA=="}"#;
    let (_, background, own) = run(&mut cold_member(), "/v3/kv/range", all);
    assert!(background == 0 && 0 < own, "a list made {background} fetches in the background");
}

#[test]
fn a_step_of_a_backup_covers_few_bytes() {
    let group = &mut Filled::<200>::new(Group::serving(1)).group;
    let (steps, ..) = run(group, "/v3/maintenance/snapshot", "{}");
    assert!(2_000_000 / steps <= 150 << 10, "2 MB took {steps} steps");
}

#[test]
fn a_lone_read_waits_a_millisecond_for_a_frozen_follower_and_then_asks_the_other() {
    let mut group = Group::serving(3);
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    let mut timeouts = Vec::new();
    for follower in (0..3).filter(|slot| *slot != leader) {
        group.hold(leader, follower, true);
        for _ in 0..3 {
            let before = group.member(leader).metric(Scalar::ThriftyRoundTimeouts);
            let id = group.send(leader, &mut client, &get(b"k"));
            group.advance(1_100);
            assert!(group.response(leader, &mut client, id).is_some_and(|outcome| outcome.is_ok()));
            timeouts.push(group.member(leader).metric(Scalar::ThriftyRoundTimeouts) - before);
        }
        group.hold(leader, follower, false);
        group.pump();
    }
    assert_eq!(timeouts[1..], [0, 0, 1, 0, 0]);
}
