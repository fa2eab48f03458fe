//! Tests what a rare write costs the disk: the syncs and bytes of the WAL, and the checkpoints.

use api::PutRequest;
use api::wire::Request;
use engine::wal::recovery::recover;
use net::peer::Watermark;
use shard::metrics::Scalar;
use sim::plan::Shares;
use sim::run::run;
use sim::trace::Level;

use super::disaster::put;
use super::group::{Group, id_of};
use super::hosted_cluster::quiet_plan;
use super::hosting_member::HostingMember;
use super::routing::{KEY_K, http};

const SECOND_US: u64 = 1_000_000;
const BLOCK_BYTES: u64 = 4_096;
const PUTS: u64 = 4;
const COSTS: [Scalar; 3] = [Scalar::WalWrites, Scalar::WalWriteBytes, Scalar::Checkpoints];

/// A group that has had the checkpoints of its start, and has nothing left to write.
fn at_rest(members: usize) -> Group {
    let mut group = Group::serving(members);
    group.advance(4 * SECOND_US);
    group
}

/// Each member's syncs and bytes of the WAL during `work`, and its checkpoints.
fn costs_of(group: &mut Group, work: impl FnOnce(&mut Group)) -> Vec<[u64; 3]> {
    let read = |group: &mut Group, slot| COSTS.map(|scalar| group.member(slot).metric(scalar));
    let before: Vec<_> = group.slots().into_iter().map(|slot| read(group, slot)).collect();
    work(group);
    let since = |slot: usize| {
        let after = read(group, slot);
        std::array::from_fn(|at| after[at] - before[slot][at])
    };
    (0..before.len()).map(since).collect()
}

/// The index in the watermark of `peer` that the files of `slot` hold.
fn stored_watermark(group: &mut Group, slot: usize, peer: usize) -> u64 {
    let recovered = recover(&group.member(slot).storage().wal).unwrap();
    Watermark::from_bytes(recovered.metadata[&id_of(peer)].last_chunk().unwrap()).index
}

/// Each member writes the entry, and a cover with the commit index. Its peers' watermarks share a third frame.
#[test]
fn a_rare_put_takes_two_syncs_on_one_member_and_three_on_each_of_three() {
    for (members, syncs) in [(1, 2), (3, 3)] {
        let mut group = at_rest(members);
        let costs = costs_of(&mut group, |group| {
            for number in 0..PUTS {
                put(group, number as usize % members, b"key");
                group.advance(2_300_000);
            }
        });
        assert_eq!(costs, vec![[PUTS * syncs, PUTS * syncs * BLOCK_BYTES, 0]; members]);
    }
}

#[test]
fn a_small_change_gets_one_late_checkpoint_and_a_large_one_is_prompt() {
    let mut group = at_rest(1);
    let mut checkpoints_within = |value: &[u8], seconds: &[u64]| -> Vec<u64> {
        let mut client = group.connect(0);
        let put = Request::Put(PutRequest { key: b"key", value, ..PutRequest::default() });
        group.call(0, &mut client, &put).unwrap();
        let idle = |seconds: &u64| costs_of(&mut group, |it| it.advance(seconds * SECOND_US))[0][2];
        seconds.iter().map(idle).collect()
    };
    assert_eq!(checkpoints_within(b"v", &[29, 2, 31]), [0, 1, 0]);
    // This value fills an interval by itself. The idle checkpoint follows, and then two that release the WAL.
    assert_eq!(checkpoints_within(&[7; 256 << 10], &[2, 27, 2]), [2, 0, 2]);
    assert_eq!(checkpoints_within(b"v", &[2]), [0]);
}

#[test]
fn watermarks_are_durable_within_two_seconds_and_after_a_clean_stop() {
    let mut group = at_rest(3);
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    put(&mut group, leader, b"key");
    let commit = group.member(leader).raft_status().commit.0;
    group.advance(2_100_000);
    for (slot, peer) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        assert_eq!(stored_watermark(&mut group, slot, peer), commit, "{slot} about {peer}");
    }
    // The members started together, so they send their watermarks at about the same time.
    put(&mut group, leader, b"key");
    group.advance(SECOND_US + 20_000);
    assert_eq!(stored_watermark(&mut group, follower, leader), commit, "it waits for a frame");
    group.member(follower).shut_down();
    group.run_until("it stops", |group| group.member(follower).is_stopped);
    assert_eq!(stored_watermark(&mut group, follower, leader), commit + 1);
}

#[test]
fn a_rare_put_in_a_hosted_keyspace_takes_two_syncs() {
    let mut member = HostingMember::start();
    member.create("a", 1);
    member.publish(&[1, 2]);
    // The three checkpoints of the new keyspace.
    member.run_for(40 * SECOND_US);
    let connection = member.connect(1, &[]);
    let read = |member: &HostingMember| COSTS.map(|scalar| member.metric(scalar)[1]);
    let [syncs, bytes, checkpoints_before] = read(&member);
    for _ in 0..PUTS {
        let response = member.exchange(connection, &[&http("/v3/kv/put", "a", KEY_K)]);
        assert!(response.starts_with(b"HTTP/1.1 200"));
        member.run_for(2_300_000);
    }
    let expected = [syncs + 2 * PUTS, bytes + 2 * PUTS * BLOCK_BYTES, checkpoints_before];
    assert_eq!(read(&member), expected);
    member.run_for(70 * SECOND_US);
    assert_eq!(read(&member)[2], checkpoints_before + 1);
}

/// Two runs differ only in their length, so the difference leaves out the start.
#[test]
fn rare_puts_in_hosted_keyspaces_take_at_most_three_syncs_on_each_of_three() {
    let [short, long] = [20, 60].map(|seconds| {
        let mut plan = quiet_plan(1);
        (plan.callers, plan.think_us) = (1, (1_200_000, 1_800_000));
        plan.shares =
            Shares { put: 100, read: 0, delete: 0, txn: 0, lease: 0, compact: 0, mistake: 0 };
        plan.fault_us = seconds * SECOND_US;
        let report = run(plan, Level::Faults, false);
        assert_eq!(report.violation, None);
        report
    });
    let (puts, checkpoints) = (long.calls.0 - short.calls.0, long.compared.0 - short.compared.0);
    let syncs = long.wal_writes.0 - short.wal_writes.0;
    let bytes = long.wal_writes.1 - short.wal_writes.1;
    assert!(20 <= puts && syncs <= 3 * 3 * puts as u64, "{syncs} syncs for {puts} puts");
    assert_eq!((bytes, checkpoints), (syncs * BLOCK_BYTES, 0));
}
