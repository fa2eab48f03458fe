//! Tests the ordering between Raft messages and WAL syncs: which messages wait for a sync, and
//! which entries a member may serve before it has synced them.
//!
//! Also tests *incarnations*, the increasing numbers that identify each start of a member. Messages
//! from a member's earlier incarnation must be dropped.

use api::wire::{Answer, Request};
use api::{PutRequest, RangeRequest};
use engine::wal::limits::FRAME_PAYLOAD_BYTES_TARGET;
use net::peer::Refusal;
use raft::{Body, EntryId, Role, Term, Verdict};
use sim::member::{DiskOp, SimMember, Storage};

use super::group::Group;
use super::scripted::{
    Scripted, acknowledges, append, entry_id, heartbeat, hello_of, refuse_dials, start,
    vote_request,
};

const START_US: u64 = 1_000_000;

fn granted() -> Body {
    Body::VoteResponse { verdict: Verdict::Granted, committed: EntryId::default() }
}

fn pre_vote_granted() -> Body {
    Body::PreVoteResponse { verdict: Verdict::Granted, committed: EntryId::default() }
}

fn is_vote(body: &Body) -> bool {
    matches!(body, Body::VoteResponse { .. } | Body::PreVoteResponse { .. })
}

fn is_vote_request(body: &Body) -> bool {
    matches!(body, Body::VoteRequest { .. })
}

#[test]
fn votes_and_append_responses_wait_for_the_disk() {
    let mut member = start(Storage::default(), START_US);
    let mut other = Scripted::join(&mut member, 2);
    member.hold_disk(true);
    let received = other.send_raft(&mut member, 5, vote_request(entry_id(0, 0)));
    assert!(received.is_empty(), "{received:?}");
    let pre_vote = Body::PreVoteRequest { last: entry_id(9, 9), committed: EntryId::default() };
    let received = other.send_raft(&mut member, 9, pre_vote);
    assert!(received.is_empty(), "a response claims a term that is not durable: {received:?}");
    member.hold_disk(false);
    member.settle();
    let received = other.received(&mut member);
    assert!(received.iter().any(|body| *body == granted()), "{received:?}");
    // The peer is now the leader. Its entries are acknowledged once durable, its heartbeats at
    // once.
    member.hold_disk(true);
    let received = other.send_raft(&mut member, 5, append(EntryId::default(), &[5], 0));
    assert!(received.is_empty(), "{received:?}");
    let received = other.send_raft(&mut member, 5, heartbeat(1));
    assert!(matches!(received[..], [Body::HeartbeatResponse { round: 1, .. }]), "{received:?}");
    member.hold_disk(false);
    member.settle();
    assert!(other.received(&mut member).iter().any(|body| acknowledges(body, 1)));
}

/// Advances time until the member sends `other` a message for which `wanted` is true.
fn wait_for(member: &mut SimMember, other: &mut Scripted, wanted: fn(&Body) -> bool) -> Vec<Body> {
    for _ in 0..300 {
        let received = other.received(member);
        if received.iter().any(wanted) {
            return received;
        }
        member.advance(10_000);
    }
    panic!("the member never sent the message");
}

#[test]
fn a_candidacy_waits_for_the_disk() {
    let mut member = start(Storage::default(), START_US);
    let mut other = Scripted::join(&mut member, 2);
    wait_for(&mut member, &mut other, |body| matches!(body, Body::PreVoteRequest { .. }));
    member.hold_disk(true);
    let received = other.send_raft(&mut member, 1, pre_vote_granted());
    assert!(!received.iter().any(is_vote_request), "its own vote is not durable: {received:?}");
    assert_eq!(member.raft_status().role, Role::Candidate);
    member.hold_disk(false);
    member.settle();
    assert!(other.received(&mut member).iter().any(is_vote_request));
    // The term is durable now, so one more vote makes the member the leader.
    other.send_raft(&mut member, 1, granted());
    assert_eq!(member.raft_status().role, Role::Leader);
}

#[test]
fn a_candidacy_after_timeout_now_waits_for_the_disk() {
    let mut member = start(Storage::default(), START_US);
    let mut other = Scripted::join(&mut member, 2);
    other.send_raft(&mut member, 3, append(EntryId::default(), &[3], 1));
    member.hold_disk(true);
    let received = other.send_raft(&mut member, 3, Body::TimeoutNow);
    assert!(received.is_empty(), "{received:?}");
    assert_eq!(member.raft_status().term, Term(4));
    member.hold_disk(false);
    member.settle();
    assert!(other.received(&mut member).iter().any(is_vote_request));
}

#[test]
fn a_leader_sends_entries_before_its_own_sync() {
    let mut group = Group::serving(3);
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    group.member(leader).hold_disk(true);
    let request = Request::Put(PutRequest { key: b"a", value: b"1", ..PutRequest::default() });
    let id = group.send(leader, &mut client, &request);
    // The followers form a quorum without the leader, so the response does not wait for its disk.
    // Thrifty replication may hold the entry back from one of them for up to 10 ms.
    group.advance(10_000);
    assert!(group.response(leader, &mut client, id).expect("committed by the others").is_ok());
    assert!(
        group.member(leader).raft_status().persisted < group.member(leader).raft_status().commit
    );
}

#[test]
fn each_start_has_a_higher_incarnation() {
    let mut storage = Storage::default();
    let mut last = 0;
    for life in 0..6 {
        let mut member = start(storage, START_US);
        // The hello is sent once the peer's incarnation is durable here, and the member's own with
        // it.
        let hello = Scripted::join(&mut member, 2).hello.unwrap();
        assert!(last < hello.incarnation, "{last} and then {}", hello.incarnation);
        last = hello.incarnation;
        storage = if life % 2 == 0 { member.kill() } else { member.lose_power(|| false) };
    }
}

/// Otherwise the next start could reuse the incarnation, and mistake the entry for one of its own
/// proposals.
#[test]
fn nothing_is_proposed_before_the_incarnation_is_durable() {
    let mut group = Group::serving(3);
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    group.kill(follower);
    group.start_on_disk(follower, true);
    group.run_until("it serves", |group| group.member(follower).is_serving);
    let mut client = group.connect(follower);
    let put = PutRequest { key: b"a", value: b"v", ..PutRequest::default() };
    let asked = group.send(follower, &mut client, &Request::Put(put));
    group.advance(300_000);
    assert_eq!(own_value(&mut group, leader, b"a"), None);
    assert_eq!(group.response(follower, &mut client, asked), None);
    group.member(follower).hold_disk(false);
    group.wait(follower, &mut client, asked).expect("it is now");
}

#[test]
fn messages_of_an_earlier_incarnation_are_dropped() {
    let mut member = start(Storage::default(), START_US);
    let mut earlier = Scripted::join(&mut member, 2);
    let mut hello = hello_of(2);
    hello.incarnation = 2;
    earlier.queue(7, vote_request(entry_id(9, 6)));
    let mut later = Scripted::dial(&mut member, &hello);
    assert!(later.hello.is_some());
    earlier.flush(&mut member);
    member.settle();
    assert_eq!(member.raft_status().term, Term(0), "messages in flight are dropped");
    assert!(later.received(&mut member).iter().all(|body| !is_vote(body)));
    assert!(!member.is_connected(earlier.connection));
    // An earlier incarnation that reconnects is refused while the later one is connected.
    let mut again = Scripted::send_hello(&mut member, &hello_of(2));
    refuse_dials(&mut member);
    again.exchange(&mut member);
    assert_eq!(again.refusal, Some(Refusal::Busy));
    assert!(member.is_connected(later.connection));
}

fn puts(group: &mut Group, slot: usize, count: usize) {
    let mut client = group.connect(slot);
    for number in 0..count {
        let key = format!("key-{number:04}");
        let value = vec![number as u8; 900];
        let put = PutRequest { key: key.as_bytes(), value: &value, ..PutRequest::default() };
        group.call(slot, &mut client, &Request::Put(put)).expect("the put succeeds");
    }
}

/// A key's value in a member's local state, by a serializable read.
fn own_value(group: &mut Group, slot: usize, key: &[u8]) -> Option<Vec<u8>> {
    let mut client = group.connect(slot);
    let range = RangeRequest { key, serializable: true, ..RangeRequest::default() };
    match group.call(slot, &mut client, &Request::Range(range)).expect("the range succeeds") {
        (_, Answer::Range(range)) => range.kvs.first().map(|kv| kv.value.to_vec()),
        other => panic!("not a range: {other:?}"),
    }
}

#[test]
fn committed_entries_are_served_unsynced_but_the_meta_page_waits() {
    let mut group = Group::serving(3);
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    group.advance(500_000);
    group.member(follower).hold_disk(true);
    group.member(follower).disk_ops.clear();
    puts(&mut group, leader, 80);
    // This follower may receive entries slightly later than the other one.
    group.advance(10_000);
    assert_eq!(own_value(&mut group, follower, b"key-0009"), Some(vec![9; 900]));
    group.advance(500_000);
    let disk_ops = group.member(follower).disk_ops.clone();
    assert!(disk_ops.contains(&DiskOp::PageSync), "a whole interval was applied");
    let is_meta = |op: &DiskOp| matches!(op, DiskOp::MetaWrite { .. });
    assert!(!disk_ops.iter().any(is_meta), "its boundary is beyond the synced WAL");
    group.member(follower).hold_disk(false);
    group.advance(500_000);
    assert!(group.member(follower).disk_ops.iter().any(is_meta));
    // A restart resumes after the checkpoint. An entry applied twice would change the revisions.
    let before = group.member(follower).raft_status().applied;
    group.kill(follower);
    group.start(follower);
    group.advance(100_000);
    assert!(before <= group.member(follower).raft_status().applied);
    let hashes: Vec<_> = (0..3).map(|slot| hash(&mut group, slot)).collect();
    assert_eq!(hashes, [hashes[0]; 3]);
}

#[test]
fn a_restarted_member_serves_only_with_the_writes_that_it_acknowledged() {
    for count in [1, 3] {
        let mut group = Group::serving(count);
        let writer = group.leader().unwrap();
        puts(&mut group, writer, 1);
        let acknowledged = group.member(writer).raft_status().applied;
        (0..count).for_each(|slot| group.lose_power(slot));
        (0..count).for_each(|slot| group.start_on_disk(slot, true));
        assert!(group.member(writer).raft_status().commit < acknowledged);
        // With one sync at a time, there is a leader before its first entry is committed.
        group.run_until("the writer serves", |group| {
            group.member(writer).is_serving || {
                (0..count).for_each(|slot| _ = group.member(slot).sync_one());
                false
            }
        });
        assert!(acknowledged <= group.member(writer).raft_status().applied, "{count} members");
    }
}

/// A member's revision and its version of one key. A put applied twice would show in both.
fn hash(group: &mut Group, slot: usize) -> (i64, i64) {
    let mut client = group.connect(slot);
    let range = RangeRequest { key: b"key-0001", serializable: true, ..RangeRequest::default() };
    match group.call(slot, &mut client, &Request::Range(range)).expect("the range succeeds") {
        (header, Answer::Range(range)) => {
            (header.revision, range.kvs.first().map_or(0, |kv| kv.version))
        }
        other => panic!("not a range: {other:?}"),
    }
}

#[test]
fn the_sync_of_a_replaced_entry_confirms_nothing() {
    let mut member = start(Storage::default(), START_US);
    let mut first = Scripted::join(&mut member, 2);
    let mut second = Scripted::join(&mut member, 3);
    member.hold_disk(true);
    first.send_raft(&mut member, 1, append(EntryId::default(), &[1, 1], 0));
    second.send_raft(&mut member, 2, append(EntryId::default(), &[2], 0));
    // The write of term 1's entries completes, and the write of entry (1, 2) begins.
    assert!(member.sync_one());
    member.settle();
    let received = second.received(&mut member);
    assert!(!received.iter().any(|body| acknowledges(body, 1)), "{received:?}");
    assert_eq!(member.raft_status().persisted.0, 0);
    while member.sync_one() {
        member.settle();
    }
    assert!(second.received(&mut member).iter().any(|body| acknowledges(body, 1)));
}

/// An append with one entry that is larger than a WAL frame, so that earlier records reach the disk
/// in a separate write.
fn large(previous: EntryId, term: u64, commit: u64) -> Body {
    let mut body = append(previous, &[term], commit);
    let Body::Append { entries, .. } = &mut body else { unreachable!("just made") };
    entries[0].data = vec![5; FRAME_PAYLOAD_BYTES_TARGET + 100].into();
    body
}

/// If the new commit index were durable next to the entries that the new leader replaces, a restart
/// would treat those old entries as committed.
#[test]
fn no_commit_index_is_durable_before_its_entries() {
    let mut member = start(Storage::default(), START_US);
    let mut first = Scripted::join(&mut member, 2);
    let mut second = Scripted::join(&mut member, 3);
    first.send_raft(&mut member, 1, append(EntryId::default(), &[1, 1], 1));
    member.hold_disk(true);
    second.send_raft(&mut member, 2, large(entry_id(1, 1), 2, 2));
    // Simulate a crash between each pair of writes.
    let mut commits = Vec::new();
    loop {
        let restarted = start(member.storage().clone(), START_US).raft_status();
        assert_eq!(restarted.last.index.0, 2);
        commits.push((restarted.last.term.0, restarted.commit.0));
        if !member.sync_one() {
            break;
        }
        member.settle();
    }
    assert!(commits.contains(&(1, 1)), "more than one write is needed: {commits:?}");
    assert!(!commits.contains(&(1, 2)), "an entry that was never committed is: {commits:?}");
    member.hold_disk(false);
    member.advance(50_000);
    let restarted = start(member.kill(), START_US).raft_status();
    assert_eq!(
        (restarted.last.term.0, restarted.commit.0),
        (2, 2),
        "the cover frame has the commit index"
    );
}

#[test]
fn an_append_response_waits_only_for_its_own_entries() {
    let mut member = start(Storage::default(), START_US);
    let mut leader = Scripted::join(&mut member, 2);
    member.hold_disk(true);
    for index in 0..4 {
        leader.send_raft(&mut member, 1, large(entry_id(index, index.min(1)), 1, 0));
    }
    let mut acknowledged = Vec::new();
    while member.sync_one() {
        member.settle();
        let received = leader.received(&mut member);
        let up_to = (1..=4).rev().find(|index| received.iter().any(|it| acknowledges(it, *index)));
        acknowledged.push(up_to.unwrap_or(0));
    }
    acknowledged.retain(|index| 0 < *index);
    assert_eq!(acknowledged, [1, 2, 3, 4]);
}

#[test]
fn messages_come_before_ticks_and_a_time_jump_is_one_tick() {
    let mut member = start(Storage::default(), START_US);
    let mut leader = Scripted::join(&mut member, 2);
    let mut other = Scripted::join(&mut member, 3);
    leader.send_raft(&mut member, 1, append(EntryId::default(), &[1], 0));
    other.received(&mut member);
    // The process resumes after a pause of an hour. Its leader's messages are handled before the
    // tick.
    for round in 1..20 {
        leader.queue(1, heartbeat(round));
        leader.flush(&mut member);
        member.advance(3_600_000_000);
        refuse_dials(&mut member);
    }
    assert!(other.received(&mut member).is_empty());
    // Even without a message, the hour counts as one tick of the hundred in an election timeout.
    member.advance(3_600_000_000);
    assert!(other.received(&mut member).is_empty(), "an hour is no election timeout");
    for _ in 0..140 {
        member.advance(10_000);
    }
    let asked = other.received(&mut member);
    assert!(asked.iter().any(|body| matches!(body, Body::PreVoteRequest { .. })));
}
