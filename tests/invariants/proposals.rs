//! Tests the writes (Raft proposals) that a follower forwards to the leader. Each must be applied
//! at most once and have the same effect on every member. A waiting request must not be completed
//! by the log entry of a different proposal, such as one from before the follower restarted.

use api::wire::{Answer, ClusterRequest, Request};
use api::{Command, ProposalId, PutRequest, RangeRequest};
use engine::command;
use net::peer::{NotAppended, PeerMessage};
use raft::{EntryId, ReplicaId};
use shard::config::AutoCompaction;
use sim::member::{DiskOp, Storage};

use super::group::{Group, id_of};
use super::scripted::{Scripted, append, start};
use super::snapshots::puts;

fn put<'a>(key: &'a [u8], value: &'a [u8]) -> Request<'a> {
    Request::Put(PutRequest { key, value, ..PutRequest::default() })
}

/// Transfers leadership from one member to another.
fn lead(group: &mut Group, old: usize, new: usize) {
    let mut client = group.connect(old);
    let request = ClusterRequest::MoveLeader { target_id: id_of(new) };
    group.call(old, &mut client, &request).expect("it hands over");
    assert_eq!(group.leader(), Some(new));
}

/// The version and mod revision of a key, by a linearizable read.
fn read(group: &mut Group, slot: usize, key: &[u8]) -> Option<(i64, i64)> {
    let mut client = group.connect(slot);
    let range = Request::Range(RangeRequest { key, ..RangeRequest::default() });
    match group.call(slot, &mut client, &range).expect("the read succeeds") {
        (_, Answer::Range(range)) => range.kvs.first().map(|kv| (kv.version, kv.mod_revision)),
        other => panic!("not a range: {other:?}"),
    }
}

#[test]
fn an_unsent_proposal_waits_for_the_next_leader() {
    let mut group = Group::serving(3);
    let (old, follower) = (group.leader().unwrap(), group.follower());
    let mut client = group.connect(follower);
    group.kill(old);
    // The follower knows at once that the leader is gone, but the election takes some time.
    let id = group.send(follower, &mut client, &put(b"a", b"1"));
    assert_eq!(group.response(follower, &mut client, id), None);
    assert_eq!(group.leader(), None);
    let outcome = group.wait(follower, &mut client, id);
    assert!(outcome.is_ok(), "a pause, not an error: {outcome:?}");
    assert_eq!(read(&mut group, follower, b"a").map(|(version, _)| version), Some(1));
}

#[test]
fn a_proposal_lost_with_its_leader_is_sent_to_the_next_one() {
    let mut group = Group::serving(3);
    let (old, follower) = (group.leader().unwrap(), group.follower());
    let mut client = group.connect(follower);
    group.hold(follower, old, true);
    let id = group.send(follower, &mut client, &put(b"a", b"1"));
    // The proposal is in flight when the leader dies, and is lost with the connection.
    group.kill(old);
    group.hold(follower, old, false);
    let new = group.next_leader(old);
    let outcome = group.wait(follower, &mut client, id);
    assert!(outcome.is_ok(), "a pause, not an error: {outcome:?}");
    assert_eq!(read(&mut group, new, b"a").map(|(version, _)| version), Some(1));
}

#[test]
fn a_late_copy_of_a_proposal_is_not_appended_in_another_term() {
    let mut group = Group::serving(3);
    let (old, follower) = (group.leader().unwrap(), group.follower());
    let mut client = group.connect(follower);
    group.hold(follower, old, true);
    let id = group.send(follower, &mut client, &put(b"a", b"1"));
    let other = 3 - old - follower;
    lead(&mut group, old, other);
    group.wait(follower, &mut client, id).expect("the next leader appends it");
    // The first leader leads again when the first copy reaches it.
    lead(&mut group, other, old);
    group.hold(follower, old, false);
    group.advance(100_000);
    assert_eq!(group.leader(), Some(old));
    assert_eq!(read(&mut group, old, b"a").map(|(version, _)| version), Some(1));
}

#[test]
fn a_proposal_that_a_snapshot_may_contain_is_not_sent_again() {
    let mut group = Group::serving(3);
    let (old, follower) = (group.leader().unwrap(), group.follower());
    let mut client = group.connect(follower);
    group.hold_inbound(follower, true);
    let id = group.send(follower, &mut client, &put(b"a", b"1"));
    group.cut(follower);
    let mut busy = group.connect(old);
    puts(&mut group, old, &mut busy, 70);
    group.hold_inbound(follower, false);
    group.run_until("the follower has the state", |group| {
        let disk_ops = &group.member(follower).disk_ops;
        disk_ops.contains(&DiskOp::PagesInstall)
            && group.member(follower).raft_status().applied
                == group.member(old).raft_status().applied
    });
    assert_eq!(group.response(follower, &mut client, id), None, "its entry was not seen");
    group.kill(old);
    let new = group.next_leader(old);
    let outcome = group.wait(follower, &mut client, id);
    let failure = outcome.expect_err("the follower cannot know the outcome");
    assert!(failure.message.starts_with("etcdserver: request timed out"), "{}", failure.message);
    assert_eq!(read(&mut group, new, b"a").map(|(version, _)| version), Some(1));
}

#[test]
fn an_entry_of_an_earlier_incarnation_completes_no_request() {
    let mut group = Group::serving(3);
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    group.kill(follower);
    group.start(follower);
    group.run_until("it serves", |group| group.member(follower).is_serving);
    let mut client = group.connect(follower);
    // The first proposal of this incarnation is appended, and the follower dies before seeing it.
    group.hold(leader, follower, true);
    group.send(follower, &mut client, &put(b"old", b"1"));
    group.kill(follower);
    group.start(follower);
    let old = read(&mut group, leader, b"old").expect("it was appended").1;
    // The next incarnation's first proposal is pending when the old entry, which has the same
    // counter, is applied.
    let mut client = group.connect(follower);
    let id = group.send(follower, &mut client, &put(b"new", b"2"));
    assert_eq!(group.response(follower, &mut client, id), None);
    group.hold(leader, follower, false);
    let (header, _) = group.wait(follower, &mut client, id).expect("the put succeeds");
    assert_eq!(header.revision, old + 1, "the response is from its own entry");
    assert_eq!(read(&mut group, leader, b"new"), Some((1, old + 1)));
}

#[test]
fn a_follower_rejects_a_forwarded_proposal_and_does_not_forward_it() {
    let mut member = start(Storage::default(), 1_000_000);
    let mut leader = Scripted::join(&mut member, 2);
    let mut other = Scripted::join(&mut member, 3);
    leader.send_raft(&mut member, 1, append(EntryId::default(), &[1], 1));
    let mut bytes = Vec::new();
    let request = PutRequest { key: b"a", value: b"1", ..PutRequest::default() };
    let id = ProposalId { member_id: 3, incarnation: 1, counter: 1 };
    command::encode(&Command::Put(request), id, &mut bytes);
    other.received_all(&mut member);
    leader.received_all(&mut member);
    other.propose(&member, bytes);
    other.exchange(&mut member);
    let reason = NotAppended::NotLeader { leader: Some(ReplicaId(2)) };
    let received = other.received_all(&mut member);
    assert_eq!(received, [PeerMessage::NotAppended { sequence: 1, reason }]);
    let received = leader.received_all(&mut member);
    assert!(
        !received.iter().any(|message| matches!(message, PeerMessage::Propose { .. })),
        "{received:?}"
    );
}

#[test]
fn apply_does_not_depend_on_local_configuration() {
    let mut group = Group::new(3);
    for slot in 0..3 {
        let config = &mut group.configs[slot];
        config.storage.quota_backend_bytes = [0, -1, 1 << 20][slot];
        config.clients.max_txn_ops = [128, 4, 1000][slot];
        config.clients.max_request_bytes = [1 << 20, 1 << 16, 4 << 20][slot];
        config.storage.interval_pages_max += slot as u32 * 7;
        config.storage.interval_bytes_max += slot as u64 * 8_192;
        config.raft.heartbeat_interval_us = [100_000, 50_000, 70_000][slot];
        config.storage.auto_compaction = [
            AutoCompaction::Off,
            AutoCompaction::Revision { retention: 10 },
            AutoCompaction::Periodic { retention_us: 2_000_000 },
        ][slot];
        config.clients.watch_progress_interval_us = [600_000_000, 1_000_000, 7_000_000][slot];
        config.clients.response_memory_bytes = [256 << 20, 1 << 20, 4 << 20][slot];
    }
    for slot in 0..3 {
        group.start(slot);
    }
    group.run_until("all serve", |group| (0..3).all(|slot| group.member(slot).is_serving));
    for round in 0..60 {
        let slot = round % 3;
        let mut client = group.connect(slot);
        let granted = group.call(slot, &mut client, &Request::LeaseGrant { id: 0, ttl_s: 1 });
        let Ok((_, Answer::LeaseGrant { id: lease, .. })) = granted else { panic!("{granted:?}") };
        let key = format!("key-{:02}", round % 20);
        let value = vec![round as u8; 40 * round];
        let request =
            PutRequest { key: key.as_bytes(), value: &value, lease, ..PutRequest::default() };
        group.call(slot, &mut client, &Request::Put(request)).expect("the put succeeds");
        group.advance(20_000);
    }
    group.advance(8_000_000);
    // A meta page covers the whole store by checksum, so equal meta pages mean equal stores.
    let metas = [0, 1, 2].map(|slot| group.member(slot).storage().pages.meta_slots());
    assert!(metas[0].iter().all(|meta| meta.iter().any(|byte| *byte != 0)), "two checkpoints");
    assert!(metas[0] == metas[1] && metas[1] == metas[2], "pages differ between members");
}
