//! Tests that the work for many watches is spread over steps, and delays neither other calls nor
//! unrelated watches. Changes of keys wait only while the core is far behind with their events.

use api::wire::{Request, WatchCreateRequest};
use api::{PutRequest, RangeRequest};
use shard::metrics::Scalar;
use sim::clients::binary::{SimClient, WatchUpdate};
use sim::member::SimMember;

use super::auth::{received, send};
use super::group::Group;

const WATCHES: u64 = 400;

fn put<'r>(key: &'r [u8], value: &'r [u8]) -> Request<'r> {
    Request::Put(PutRequest { key, value, ..PutRequest::default() })
}

/// A client with a watch of each key.
fn watch_each(member: &mut SimMember, keys: impl Iterator<Item = String>) -> SimClient {
    let mut client = SimClient::connect(member);
    for key in keys {
        let create =
            WatchCreateRequest { key: key.as_bytes(), credit_bytes: 1 << 24, ..Default::default() };
        client.send(&Request::WatchCreate(create));
    }
    client.exchange(member);
    client.watch_updates.clear();
    client
}

fn crowd(member: &mut SimMember) -> SimClient {
    watch_each(member, (0..WATCHES).map(|_| "k".to_owned()))
}

/// Steps the member until a call has its response.
fn step_until_done(
    member: &mut SimMember,
    client: &mut SimClient,
    id: u64,
    mut check: impl FnMut(&SimMember),
) {
    client.flush(member);
    let is_done = |_| {
        member.step();
        check(member);
        client.fetch(member);
        client.outcome(id).map(|outcome| outcome.expect("the call succeeds")).is_some()
    };
    assert!((0..100_000).any(is_done));
}

/// Checks that each watch of a crowd has received exactly the revisions from 2 to `last`.
fn assert_received(member: &mut SimMember, mut crowd: SimClient, last: i64) {
    while member.metric(Scalar::Events) < WATCHES * (last as u64 - 1) {
        let before = member.metric(Scalar::Events);
        crowd.exchange(member);
        assert!(before < member.metric(Scalar::Events), "only {before} events were sent");
    }
    crowd.exchange(member);
    let mut newest = std::collections::BTreeMap::new();
    for (id, update) in crowd.watch_updates {
        let WatchUpdate::Events(events) = update else { panic!("{update:?}") };
        for (_, _, revision) in events {
            assert_eq!(newest.insert(id, revision).unwrap_or(1) + 1, revision);
        }
    }
    assert_eq!(Vec::from_iter(newest.into_values()), [last; WATCHES as usize]);
}

#[test]
fn a_burst_of_events_delays_no_call_and_outlasts_a_compaction() {
    const PUTS: i64 = 200;
    let mut group = Group::serving(1);
    let member = group.member(0);
    let (crowd, mut client) = (crowd(member), SimClient::connect(member));
    let last = (0..PUTS).map(|_| client.send(&put(b"k", &[7; 300]))).last().unwrap();
    step_until_done(member, &mut client, last, |_| {});
    let compact = Request::Compact { revision: PUTS + 1, physical: false };
    for request in [Request::Range(RangeRequest { key: b"k", ..Default::default() }), compact] {
        let id = client.send(&request);
        step_until_done(member, &mut client, id, |member| {
            assert_eq!(member.metric(Scalar::SlowWatchers), 0)
        });
    }
    assert!(member.metric(Scalar::Events) < WATCHES * PUTS as u64 * 3 / 4, "the calls have waited");
    assert_received(member, crowd, PUTS + 1);
}

#[test]
fn no_header_of_the_gateway_is_ahead_of_the_events_of_a_watch_in_a_crowd() {
    const PUTS: usize = 12;
    let mut group = slow_group(1, 2_000);
    let _crowd = crowd(group.member(0));
    let watch = send(&mut group, 0, "", "watch", r#"{"create_request":{"key":"aw=="}}"#);
    let (mut client, member) = (group.connect(0), group.member(0));
    for _ in 0..PUTS {
        let id = client.send(&put(b"k", b"v"));
        step_until_done(member, &mut client, id, |_| {});
    }
    member.settle();
    let (text, mut events_count) = (received(&mut group, 0, watch), 0);
    for line in text.lines().filter(|line| line.contains(r#""events""#)) {
        let result = &line.parse::<serde_json::Value>().unwrap()["result"];
        let events = result["events"].as_array().unwrap();
        assert_eq!(result["header"]["revision"], events.last().unwrap()["kv"]["mod_revision"]);
        events_count += events.len();
    }
    assert_eq!(events_count, PUTS);
}

/// A group whose members each deliver a few responses in a step, so that a round of a crowd takes many.
fn slow_group(members: usize, points_max: u32) -> Group {
    Group::serving_with(members, |config| config.clients.watch_points_max = points_max)
}

#[test]
fn writers_that_await_their_responses_slow_down_and_no_watch_falls_behind() {
    const PUTS: u64 = 300;
    const WRITERS: u64 = 20;
    let mut group = slow_group(1, 2_000);
    let member = group.member(0);
    let (crowd, mut client) = (crowd(member), SimClient::connect(member));
    let mut sent = 0;
    while (client.outcomes.len() as u64) < PUTS {
        while sent < PUTS.min(client.outcomes.len() as u64 + WRITERS) {
            client.send(&put(b"k", b"v"));
            sent += 1;
        }
        client.flush(member);
        member.step();
        client.fetch(member);
        let delivered = member.metric(Scalar::Events) / WATCHES;
        assert!(
            member.metric(Scalar::Puts) <= delivered + 3 * WRITERS,
            "{delivered} are delivered"
        );
        assert_eq!(member.metric(Scalar::SlowWatchers), 0);
    }
    assert!(0 < member.metric(Scalar::WaitWatches));
    assert_received(member, crowd, PUTS as i64 + 1);
}

#[test]
fn watches_that_read_history_gain_on_writers_that_await_their_responses() {
    const WRITERS: usize = 20;
    let mut group = slow_group(1, 2_000);
    let member = group.member(0);
    let (mut crowd, mut client) = (crowd(member), SimClient::connect(member));
    let (mut sent, mut was_behind) = (0, false);
    let has_caught_up = |_| {
        // The first writes are a flood, which puts the watches behind.
        while sent < 100.max(client.outcomes.len() + WRITERS) {
            client.send(&put(b"k", &vec![7; if sent < 100 { 1_000 } else { 100 }]));
            sent += 1;
        }
        client.flush(member);
        member.step();
        client.fetch(member);
        crowd.fetch(member);
        assert!(sent < 2_000, "the writers outrun the watches");
        let behind = member.metric(Scalar::SlowWatchers);
        was_behind |= behind == WATCHES;
        was_behind && behind == 0
    };
    assert!((0..100_000).any(has_caught_up));
}

#[test]
fn a_flood_is_applied_at_once_and_puts_only_the_watches_of_its_keys_behind() {
    const PUTS: u64 = 300;
    let mut group = slow_group(1, 2_000);
    let member = group.member(0);
    let (crowd, mut client) = (crowd(member), SimClient::connect(member));
    let _others = watch_each(member, (0..50).map(|number| format!("other/{number}")));
    let last = (0..PUTS).map(|_| client.send(&put(b"k", &[7; 1_000]))).last().unwrap();
    step_until_done(member, &mut client, last, |_| {});
    assert!(member.metric(Scalar::Events) < WATCHES * PUTS / 4, "applying has waited");
    let mut behind_max = 0;
    for _ in 0..100 {
        member.step();
        behind_max = behind_max.max(member.metric(Scalar::SlowWatchers));
    }
    assert_eq!(behind_max, WATCHES);
    assert_received(member, crowd, PUTS as i64 + 1);
}

/// Steps every member once, `us` after its last step, and carries the bytes between them.
fn step_all(group: &mut Group, us: u64) {
    for slot in group.slots() {
        group.member(slot).step_after(us);
    }
    group.carry_all();
}

#[test]
fn busy_watches_hold_a_change_of_keys_for_a_second_and_no_other_call() {
    const STEP_US: u64 = 10_000;
    const LEADER: usize = 0;
    const FOLLOWER: usize = 1;
    // A leader holds the changes of its followers too. Each of the two then has half of the second.
    for (watched, called, held_us) in [
        (&[LEADER][..], LEADER, 1_000_000),
        (&[LEADER], FOLLOWER, 500_000),
        (&[FOLLOWER], FOLLOWER, 500_000),
        (&[LEADER, FOLLOWER], FOLLOWER, 1_000_000),
    ] {
        let mut group = slow_group(3, 1);
        let slots = [group.leader().unwrap(), group.follower()];
        let _crowds = Vec::from_iter(watched.iter().map(|role| crowd(group.member(slots[*role]))));
        let (called, mut client) = (slots[called], group.connect(slots[called]));
        let mut wait_for = |group: &mut Group, request: &Request<'_>| {
            let id = client.send(request);
            client.flush(group.member(called));
            let is_done = |_: &u64| {
                step_all(group, STEP_US);
                group.response(called, &mut client, id).map(Result::unwrap).is_some()
            };
            STEP_US * (1..1_000).find(is_done).expect("the call has a response")
        };
        // The first event takes 400 steps, and the second waits for it.
        for _ in 0..2 {
            assert!(wait_for(&mut group, &put(b"k", b"v")) < 200_000);
        }
        for request in [
            Request::LeaseGrant { id: 7, ttl_s: 60 },
            Request::LeaseKeepAlive { id: 7 },
            Request::LeaseRevoke { id: 7 },
        ] {
            assert!(wait_for(&mut group, &request) < 200_000, "{request:?}");
        }
        let waited_us = wait_for(&mut group, &put(b"other", b"v"));
        assert!((held_us..held_us + 200_000).contains(&waited_us), "{waited_us}");
        assert_eq!(group.leader(), Some(slots[LEADER]));
    }
}

#[test]
fn a_client_that_reads_nothing_holds_no_writer() {
    let mut group = Group::serving(1);
    let member = group.member(0);
    let (stalled, mut client) =
        (watch_each(member, ["k".into()].into_iter()), SimClient::connect(member));
    member.stall(stalled.connection);
    for _ in 0..400 {
        let id = client.send(&put(b"k", &[7; 100_000]));
        step_until_done(member, &mut client, id, |_| {});
    }
    assert_eq!([Scalar::SlowWatchers, Scalar::WaitWatches].map(|it| member.metric(it)), [1, 0]);
}

#[test]
fn the_end_of_a_large_lease_puts_only_the_watches_of_its_keys_behind() {
    let mut group = Group::serving(1);
    let member = group.member(0);
    let mut client = SimClient::connect(member);
    client.call(member, &Request::LeaseGrant { id: 7, ttl_s: 600 }).unwrap();
    // The keys alone exceed what one entry may list.
    let key_of = |number: usize| format!("{}/{number:04}{:4000}", ["a", "z"][number % 2], "");
    for key in (0..1_200).map(key_of) {
        let put = PutRequest { key: key.as_bytes(), lease: 7, ..PutRequest::default() };
        client.call(member, &Request::Put(put)).unwrap();
    }
    let _others = watch_each(member, (0..5_000).map(|number| format!("m/{number}")));
    let mut related = watch_each(member, [key_of(501)].into_iter());
    client.send(&Request::LeaseRevoke { id: 7 });
    client.flush(member);
    let mut behind_max = 0;
    while related.watch_updates.is_empty() {
        member.step();
        related.fetch(member);
        behind_max = behind_max.max(member.metric(Scalar::SlowWatchers));
    }
    assert!(behind_max <= 1, "{behind_max}");
    assert_eq!(
        related.watch_updates[0].1,
        WatchUpdate::Events(vec![(true, key_of(501).into(), 1_202)])
    );
}
