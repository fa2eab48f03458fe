//! Tests that the work for many watches is spread over steps, and delays neither other calls nor
//! unrelated watches.

use api::wire::{Request, WatchCreateRequest};
use api::{PutRequest, RangeRequest};
use shard::metrics::Scalar;
use sim::clients::binary::{SimClient, WatchUpdate};
use sim::member::SimMember;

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
fn writers_slow_down_before_the_watches_are_far_behind() {
    const PUTS: u64 = 300;
    let mut group = Group::serving_with(1, |config| config.clients.watch_points_max = 2_000);
    let member = group.member(0);
    let (crowd, mut client) = (crowd(member), SimClient::connect(member));
    let last = (0..PUTS).map(|_| client.send(&put(b"k", b"v"))).last().unwrap();
    step_until_done(member, &mut client, last, |member| {
        let delivered = member.metric(Scalar::Events) / WATCHES;
        assert!(member.metric(Scalar::Puts) <= delivered + 30, "{delivered} are delivered");
    });
    assert_received(member, crowd, PUTS as i64 + 1);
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
