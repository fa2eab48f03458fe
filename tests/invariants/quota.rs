//! Tests that each member's storage quota is enforced, whichever member receives the write, and that
//! history gives way first.

use api::wire::Request;
use api::{DeleteRangeRequest, PutRequest};
use shard::config::AutoCompaction;
use shard::input::ListenerKind;
use shard::metrics::Scalar;

use super::group::{Group, id_of};

#[test]
fn a_members_quota_holds_for_writes_through_the_others() {
    for (small, through) in [(0, 1), (1, 2), (2, 0)] {
        let mut group = Group::new(3);
        group.configs[small].storage.quota_backend_bytes = 1 << 20;
        (0..3).for_each(|slot| group.start(slot));
        group.run_until("all serve", |group| (0..3).all(|slot| group.member(slot).is_serving));
        let mut client = group.connect(through);
        let value = vec![7; 50_000];
        let refusal = (0..30_u8).find_map(|key| {
            let put = PutRequest { key: &[b'k', key], value: &value, ..PutRequest::default() };
            group.advance(10_000);
            group.call(through, &mut client, &Request::Put(put)).err()
        });
        let refusal = refusal.expect("1.5 MB were written beside a quota of 1 MiB");
        assert_eq!(refusal.message, "etcdserver: mvcc: database space exceeded");
        let alarms = group.http_post(through, "/v3/maintenance/alarm", "{}");
        assert!(alarms.contains(&format!(r#""memberID":"{}""#, id_of(small))), "{alarms}");

        // A deletion does not raise a disarmed alarm again, although the store is still too large.
        let disarm = format!(r#"{{"action":2,"alarm":1,"memberID":{}}}"#, id_of(small));
        group.http_post(through, "/v3/maintenance/alarm", &disarm);
        let delete = DeleteRangeRequest { key: b"k\0", ..DeleteRangeRequest::default() };
        group.call(through, &mut client, &Request::DeleteRange(delete)).expect("it is deleted");
        group.advance(100_000);
        let health = group.http_get(small, ListenerKind::Client, "/health");
        assert!(health.contains(r#""health":"true""#), "{health}");
    }
}

const QUOTA_BYTES: i64 = 8 << 20;
const HOUR: AutoCompaction = AutoCompaction::Periodic { retention_us: 3_600_000_000 };

fn near_quota(auto_compaction: AutoCompaction) -> Group {
    Group::serving_with(3, |config| {
        (config.storage.quota_backend_bytes, config.storage.auto_compaction) =
            (QUOTA_BYTES, auto_compaction);
        config.clients.max_request_bytes = 100_000;
    })
}

/// Puts 20 KB under each key in turn, and returns how many puts succeeded before the first refusal.
fn put_each(group: &mut Group, keys: impl Iterator<Item = u16>) -> usize {
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    let is_written = |key: &u16| {
        let put = PutRequest { key: &key.to_be_bytes(), value: &[7; 20_000], ..Default::default() };
        group.advance(4_000);
        group.call(leader, &mut client, &Request::Put(put)).is_ok()
    };
    keys.take_while(is_written).count()
}

/// The leader's early compactions, its compact revision and its revision.
fn history(group: &mut Group) -> [u64; 3] {
    let leader = group.leader().unwrap();
    [Scalar::EarlyCompactions, Scalar::CompactRevision, Scalar::Revision]
        .map(|scalar| group.member(leader).metric(scalar))
}

#[test]
fn history_gives_way_only_where_automatic_compaction_is_on() {
    for auto_compaction in [HOUR, AutoCompaction::Revision { retention: 1_000_000 }] {
        let group = &mut near_quota(auto_compaction);
        assert_eq!(put_each(group, (0..300).map(|_| 1)), 300);
        assert_eq!(history(group)[0], 0, "three quarters of the quota are no reason");
        assert_eq!(put_each(group, (0..1_000).map(|_| 1)), 1_000);
        let ([rounds, compacted, revision], leader) = (history(group), group.leader().unwrap());
        assert!(10 < rounds && 280 < revision - compacted, "{rounds} {compacted} {revision}");
        assert!(group.member(leader).warnings.iter().any(|it| it.contains("near its quota")));
    }
    let group = &mut near_quota(AutoCompaction::Off);
    assert!(put_each(group, (0..500).map(|_| 1)) < 420);
}

#[test]
fn history_gives_way_although_its_older_half_is_light() {
    let group = &mut near_quota(HOUR);
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    let small = Request::Put(PutRequest { key: b"k", ..Default::default() });
    (0..1_000).for_each(|_| drop(group.call(leader, &mut client, &small).unwrap()));
    assert_eq!(put_each(group, (0..600).map(|_| 1)), 600);
    let [_, compacted, revision] = history(group);
    assert!(150 < revision - compacted, "{compacted} {revision}");
}

#[test]
fn a_store_of_live_keys_keeps_its_history() {
    let group = &mut near_quota(HOUR);
    assert!(put_each(group, 1..500) < 420);
    assert_eq!(history(group)[..2], [0, 0]);
}

#[test]
fn an_early_compaction_spares_a_followers_watch_while_that_frees_enough() {
    let group = &mut near_quota(HOUR);
    put_each(group, (0..300).map(|_| 1));
    let follower = group.follower();
    let stalled = group.member(follower).connect(ListenerKind::Client);
    group.member(follower).stall(stalled);
    let body = r#"{"create_request":{"key":"AAE=","start_revision":40}}"#;
    let request = format!(
        "POST /v3/watch HTTP/1.1\r\nHost: m\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    group.member(follower).receive(stalled, request.into_bytes());
    let mut compacted = vec![0];
    for _ in 0..400 {
        assert_eq!(put_each(group, [1].into_iter()), 1);
        compacted.extend(Some(history(group)[1]).filter(|it| Some(it) != compacted.last()));
    }
    // A round frees 26 revisions. One of them ends early, where the watch has stopped.
    let rounds: Vec<_> = compacted.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert_eq!(rounds.iter().filter(|it| **it < 25).count(), 1, "{compacted:?}");
}
