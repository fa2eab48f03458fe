//! Tests that the removal of compacted versions keeps pace with the writes when commits are slow.

use api::PutRequest;
use api::wire::Request;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use shard::metrics::Scalar;

use super::group::Group;
use super::slow_reader::SlowReader;

const KEYS: u64 = 4_096;

/// Overwrites every key while the leader receives nothing, so that all puts share one round trip.
fn overwrite(group: &mut Group, compacts_to: Option<u64>) {
    let leader = group.leader().unwrap();
    let mut clients: Vec<_> = (0..KEYS / 128).map(|_| group.connect(leader)).collect();
    if let Some(revision) = compacts_to {
        let compact = Request::Compact { revision: revision as i64, physical: false };
        group.call(leader, &mut clients[0], &compact).unwrap();
    }
    group.hold_inbound(leader, true);
    for (batch, client) in clients.iter_mut().enumerate() {
        for number in 0..128 {
            let key = &[batch as u8, number];
            client.send(&Request::Put(PutRequest { key, value: &[7; 600], ..Default::default() }));
        }
        client.flush(group.member(leader));
        group.pump();
    }
    group.hold_inbound(leader, false);
    group.pump();
}

/// Three members with enough history for a dozen steps.
fn with_history() -> Group {
    let mut group = Group::serving(3);
    (0..6).for_each(|_| overwrite(&mut group, None));
    group.advance(1_000_000);
    group
}

fn removed_events(group: &mut Group) -> u64 {
    let leader = group.leader().unwrap();
    group.member(leader).metric(Scalar::CompactedEvents)
}

#[test]
fn one_round_trip_removes_more_history_than_it_adds() {
    let mut group = with_history();
    overwrite(&mut group, Some(6 * KEYS));
    let removed = removed_events(&mut group);
    assert!(5 * KEYS < removed, "only {removed} events were removed");
    overwrite(&mut group, None);
    group.advance(1_000_000);
    assert_eq!(removed_events(&mut group), 6 * KEYS - 2);
}

#[test]
fn pipelined_steps_stop_before_the_revision_of_a_backup() {
    let mut group = with_history();
    let (exporter, request) = (group.follower(), SnapshotRequest {});
    let mut backup: SlowReader<SnapshotResponse> =
        SlowReader::open(&mut group, exporter, Method::Snapshot, &request);
    (0..2).for_each(|_| overwrite(&mut group, None));
    overwrite(&mut group, Some(8 * KEYS));
    let removed = removed_events(&mut group);
    assert!((5 * KEYS..6 * KEYS).contains(&removed), "{removed} events were removed");
    backup.drain(&mut group);
    assert_eq!(backup.call.end, Some(Ok(())));
}
