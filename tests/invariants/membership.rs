//! Tests membership changes and the peer handshake: which changes are refused, which peers are
//! accepted, whose votes count, and how a member behaves after its removal or after
//! `--force-new-cluster`.

use api::wire::{Answer, ClusterRequest, Request, WatchCreateRequest};
use api::{PutRequest, RangeRequest};
use net::peer::{Event, NotAppended, PeerConnection, PeerMessage, Purpose, Refusal};
use raft::{Body, EntryId, ReplicaId, Role, Term, Verdict};
use shard::config::MemberOrigin;
use shard::input::ListenerKind;
use sim::clients::binary::WatchUpdate;
use sim::member::{SimMember, Storage};
use xxhash_rust::xxh3::xxh3_64;

use super::group::{Group, id_of, initial_members, url_of};
use super::long_intervals::{KEYS, Store};
use super::scripted::{
    MEMBER, Scripted, accepted, append, entry_id, hello_of, start, vote_request,
};

const START_US: u64 = 1_000_000;

fn put(key: &[u8]) -> Request<'_> {
    Request::Put(PutRequest { key, value: b"v", ..PutRequest::default() })
}

fn add(url: &str) -> ClusterRequest<'_> {
    ClusterRequest::MemberAdd { is_learner: false, peer_urls: vec![url] }
}

fn voters(group: &mut Group, slot: usize) -> usize {
    group.member(slot).raft_status().configuration.voters.len()
}

fn verdict(received: &[Body]) -> Option<Verdict> {
    received.iter().find_map(|body| match body {
        Body::VoteResponse { verdict, .. } => Some(*verdict),
        _ => None,
    })
}

/// Three serving members, and the configuration of a fourth that has not been added yet.
fn three_and_a_joiner() -> Group {
    let mut group = Group::new(4);
    for slot in 0..3 {
        group.configs[slot].origin = MemberOrigin::Initial { members: initial_members(3) };
        group.start(slot);
    }
    group.configs[3].origin = MemberOrigin::Joined { members: initial_members(3) };
    group.run_until("three serve", |group| (0..3).all(|slot| group.member(slot).is_serving));
    group
}

#[test]
fn a_change_takes_effect_when_applied_and_a_refused_one_never() {
    let mut group = Group::serving(3);
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    let mut client = group.connect(leader);
    group.isolate(follower, true);
    // Two of three commit the change. Once it is applied, the quorum is three of four.
    group.call(leader, &mut client, &add("http://elsewhere:2380")).expect("the change is made");
    assert_eq!(voters(&mut group, leader), 4);
    let waits = group.send(leader, &mut client, &put(b"a"));
    group.advance(300_000);
    assert_eq!(group.response(leader, &mut client, waits), None, "two are no quorum of four");
    group.isolate(follower, false);
    assert!(group.wait(leader, &mut client, waits).is_ok());
    let refused = group.call(leader, &mut client, &add("http://elsewhere:2380"));
    assert_eq!(
        refused.expect_err("the URL is taken").message,
        "etcdserver: Peer URLs already exists"
    );
    for slot in 0..3 {
        assert_eq!(voters(&mut group, slot), 4);
    }
}

#[test]
fn an_impossible_change_is_refused_at_once_and_blocks_no_write() {
    let mut group = Group::new(3);
    (0..3).for_each(|slot| group.configs[slot].raft.learners_max = 100);
    (0..3).for_each(|slot| group.start(slot));
    group.run_until("all serve", |group| (0..3).all(|slot| group.member(slot).is_serving));
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    let mut clients: Vec<_> = (0..3).map(|slot| group.connect(slot)).collect();
    for number in 0..raft::MEMBERS_COUNT_MAX {
        let url = format!("http://learner-{number}:2380");
        let add = ClusterRequest::MemberAdd { is_learner: true, peer_urls: vec![&url] };
        group.call(leader, &mut clients[leader], &add).expect("below the limit");
    }
    let url = "http://one-too-many:2380";
    let one_more = ClusterRequest::MemberAdd { is_learner: true, peer_urls: vec![url] };
    let (no_member, strangers) = (ClusterRequest::MemberRemove { id: 0 }, "member not found");
    let promoted = ClusterRequest::MemberPromote { id: 0 };
    let cases = [(one_more, "too many members"), (no_member, strangers), (promoted, strangers)];
    for slot in [leader, follower] {
        for (change, text) in &cases {
            let client = &mut clients[slot];
            let change = group.send(slot, client, change);
            let behind = group.send(slot, client, &put(b"a"));
            group.advance(100_000);
            let refused = group.response(slot, client, change).expect("an immediate response");
            let message = refused.expect_err("it cannot be").message;
            assert!(message.starts_with("etcdserver: ") && message.contains(text), "{message}");
            let written = group.response(slot, client, behind);
            assert!(written.is_some_and(|written| written.is_ok()), "nothing waits behind it");
        }
    }
}

#[test]
fn a_member_is_added_only_after_a_checkpoint_that_it_can_be_sent() {
    for asked_leads in [true, false] {
        let mut group = three_and_a_joiner();
        let (leader, follower) = (group.leader().unwrap(), group.follower());
        let asked = if asked_leads { leader } else { follower };
        let mut client = group.connect(asked);
        // No member has a checkpoint yet, so the addition waits. A later write does not wait with
        // it.
        assert_eq!(group.member(leader).storage().pages.bytes().len(), 0);
        let addition = group.send(asked, &mut client, &add(&url_of(3)));
        let behind = group.send(asked, &mut client, &put(b"a"));
        assert!(group.wait(asked, &mut client, behind).is_ok());
        let added = group.wait(asked, &mut client, addition).expect("it is added");
        let (_, Answer::MemberAdd { id, .. }) = added else { panic!("{added:?}") };
        // One of the four fails at once, so the quorum needs the new member.
        let lost = 3 - leader - follower;
        group.kill(lost);
        group.configs[3].member_id = id;
        group.start(3);
        group.run_until("it serves", |group| group.member(3).is_serving);
        group.call(asked, &mut client, &put(b"b")).expect("three of four");
    }
}

#[test]
fn a_single_member_that_restarts_after_an_addition_can_still_seed_the_new_member() {
    let mut group = Group::new(2);
    group.configs[0].origin = MemberOrigin::Initial { members: initial_members(1) };
    group.configs[1].origin = MemberOrigin::Joined { members: initial_members(1) };
    group.start(0);
    group.run_until("it serves", |group| group.member(0).is_serving);
    let mut client = group.connect(0);
    // These writes pass the addition while it waits for its checkpoint.
    group.member(0).hold_page_syncs(true);
    let addition = group.send(0, &mut client, &add(&url_of(1)));
    for _ in 0..300 {
        group.call(0, &mut client, &put(b"a")).unwrap();
    }
    group.member(0).hold_page_syncs(false);
    let added = group.wait(0, &mut client, addition).expect("it is added");
    let (_, Answer::MemberAdd { id, .. }) = added else { panic!("{added:?}") };
    group.kill(0);
    group.configs[1].member_id = id;
    (0..2).for_each(|slot| group.start(slot));
    group.run_until("both serve", |group| (0..2).all(|slot| group.member(slot).is_serving));
}

#[test]
fn removing_the_last_voter_is_refused_and_blocks_no_write() {
    let mut group = Group::serving(1);
    let mut client = group.connect(0);
    let remove = ClusterRequest::MemberRemove { id: id_of(0) };
    let change = group.send(0, &mut client, &remove);
    let behind = group.send(0, &mut client, &put(b"a"));
    group.advance(100_000);
    let refused = group.response(0, &mut client, change).expect("an immediate response");
    assert_eq!(
        refused.expect_err("no voter would be left").message,
        "etcdserver: re-configuration failed due to not enough started members"
    );
    assert!(group.response(0, &mut client, behind).is_some_and(|written| written.is_ok()));
    assert_eq!(voters(&mut group, 0), 1);
}

#[test]
fn the_handshake_refuses_a_wrong_cluster_directory_or_target() {
    let mut member = start(Storage::default(), START_US);
    Scripted::join(&mut member, 2);
    let mut other_cluster = hello_of(3);
    other_cluster.cluster_id = 0xee;
    let refusal = Scripted::dial(&mut member, &other_cluster).refusal;
    assert_eq!(refusal, Some(Refusal::Cluster { cluster_id: 0xcd }));
    let mut other_directory = hello_of(2);
    other_directory.birth_id = 99;
    assert_eq!(Scripted::dial(&mut member, &other_directory).refusal, Some(Refusal::DataDirectory));
    let mut misled = hello_of(3);
    misled.to_member = 17;
    let refusal = Scripted::dial(&mut member, &misled).refusal;
    assert_eq!(refusal, Some(Refusal::WrongMember { member_id: MEMBER }));
    assert_eq!(member.warnings.len(), 3, "each with a clear line: {:?}", member.warnings);
}

#[test]
fn handshake_refusals_are_logged_at_a_limited_rate() {
    let mut member = start(Storage::default(), START_US);
    for id in 100..150 {
        let mut stranger = hello_of(3);
        (stranger.from_member, stranger.cluster_id) = (id, 0xee);
        assert!(Scripted::dial(&mut member, &stranger).refusal.is_some());
    }
    assert_eq!(member.warnings.len(), 10, "{:?}", member.warnings);
    member.advance(1_000_000);
    let mut other_cluster = hello_of(3);
    other_cluster.cluster_id = 0xee;
    Scripted::dial(&mut member, &other_cluster);
    assert!(member.warnings[10].contains(r#"("left-out", "40")"#), "{:?}", member.warnings);
}

#[test]
fn a_connection_serves_only_the_purpose_in_its_hello() {
    let mut member = start(Storage::default(), START_US);
    let mut transfers = hello_of(2);
    transfers.purpose = Purpose::Snapshot;
    let vote = Body::VoteRequest {
        last: entry_id(3, 3),
        committed: EntryId::default(),
        cause: raft::CampaignCause::Timeout,
    };
    // A snapshot connection may not carry Raft messages.
    let mut transfer = Scripted::dial(&mut member, &transfers);
    let term = member.raft_status().term;
    transfer.queue(9, vote.clone());
    transfer.exchange(&mut member);
    assert_eq!(member.raft_status().term, term);
    assert!(!member.is_connected(transfer.connection));
    // A message for a group that this member does not have also closes the connection.
    let mut voter = Scripted::join(&mut member, 2);
    let (from, to) = (ReplicaId(2), ReplicaId(MEMBER));
    let message = raft::Message { from, to, term: Term(9), body: vote };
    voter.send_in(2, &PeerMessage::Raft(message));
    voter.exchange(&mut member);
    assert_eq!(member.raft_status().term, term);
    assert!(!member.is_connected(voter.connection));
    assert_eq!(member.warnings.len(), 2, "{:?}", member.warnings);
}

#[test]
fn connections_of_an_earlier_incarnation_are_closed() {
    let mut member = start(Storage::default(), START_US);
    let voter = Scripted::join(&mut member, 2);
    let mut transfers = hello_of(2);
    transfers.purpose = Purpose::Snapshot;
    let transfer = Scripted::dial(&mut member, &transfers);
    let bystander = Scripted::join(&mut member, 3);
    let mut later = hello_of(2);
    later.incarnation = 2;
    let later = Scripted::dial(&mut member, &later);
    assert!(later.hello.is_some(), "{:?}", later.refusal);
    let is_open = |scripted: &Scripted| member.is_connected(scripted.connection);
    assert!(is_open(&later) && is_open(&bystander));
    assert!(!is_open(&voter) && !is_open(&transfer));
}

#[test]
fn removed_members_do_not_count_against_the_limit_of_unknown_peers() {
    let mut group = Group::serving(1);
    let mut client = group.connect(0);
    for number in 0..20 {
        let url = format!("http://gone-{number}:2380");
        let add = ClusterRequest::MemberAdd { is_learner: true, peer_urls: vec![&url] };
        let (_, response) = group.call(0, &mut client, &add).expect("the change is made");
        let Answer::MemberAdd { id, .. } = response else { panic!("{response:?}") };
        let hello = net::peer::Hello { peer_urls: vec![url], ..hello_of(id) };
        let learner = Scripted::dial(group.member(0), &hello);
        assert!(learner.hello.is_some(), "{:?}", learner.refusal);
        group.member(0).disconnect(learner.connection);
        let remove = ClusterRequest::MemberRemove { id };
        group.call(0, &mut client, &remove).expect("the change is made");
    }
    Scripted::join(group.member(0), 99);
}

#[test]
fn requests_for_log_entries_are_rate_limited() {
    let mut member = start(Storage::default(), START_US);
    let mut caller = Scripted::join(&mut member, 2);
    let (first, last) = (raft::Index(1), raft::Index(9));
    for sequence in 0..600 {
        caller.send(&PeerMessage::EntriesRequest { sequence, first, last });
        caller.flush(&mut member);
    }
    caller.exchange(&mut member);
    let is_response = |received: &PeerMessage| matches!(received, PeerMessage::Entries { .. });
    assert_eq!(
        caller.received_all(&mut member).iter().filter(|received| is_response(received)).count(),
        512
    );
    member.advance(200_000);
    caller.received_all(&mut member);
    caller.send(&PeerMessage::EntriesRequest { sequence: 700, first, last });
    caller.exchange(&mut member);
    assert!(caller.received_all(&mut member).iter().any(is_response));
}

/// A group of two, with the slots of its leader and its follower. The follower has the entry that
/// removes the leader, but only the leader knows that it is committed.
fn a_leader_that_removed_itself() -> (Group, usize, usize) {
    let mut group = Group::serving(2);
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    let mut client = group.connect(leader);
    group.hold_inbound(leader, true);
    let remove = ClusterRequest::MemberRemove { id: id_of(leader) };
    group.send(leader, &mut client, &remove);
    group.pump();
    group.hold(leader, follower, true);
    group.hold_inbound(leader, false);
    group.pump();
    (group, leader, follower)
}

#[test]
fn a_leader_that_removed_itself_runs_until_another_member_knows() {
    let (mut group, leader, follower) = a_leader_that_removed_itself();
    let voters = |group: &mut Group, slot| group.member(slot).raft_status().configuration.voters;
    assert_eq!(voters(&mut group, leader), [ReplicaId(id_of(follower))]);
    group.isolate(leader, true);
    group.cut(leader);
    // Longer than a removed member normally keeps running.
    group.advance(5_000_000);
    assert_eq!(voters(&mut group, follower).len(), 2, "it needs the other's vote");
    assert!(!group.member(leader).has_exited);
    // The removed leader serves only its peers, because its state is no longer current.
    let mut late = group.connect(leader);
    let local = RangeRequest { key: b"k", serializable: true, ..RangeRequest::default() };
    let failure = group.call(leader, &mut late, &Request::Range(local)).unwrap_err();
    assert_eq!(failure.message, "etcdserver: server stopped");
    let watch = WatchCreateRequest { key: b"k", credit_bytes: 1 << 20, ..Default::default() };
    late.send(&Request::WatchCreate(watch));
    late.exchange(group.member(leader));
    let stopped = WatchUpdate::Canceled(0, "etcdserver: server stopped".to_string());
    assert_eq!(late.watch_updates.pop().map(|(_, received)| received), Some(stopped));
    let probes = [
        (ListenerKind::Client, "/health", "NO LEADER"),
        (ListenerKind::Peer, "/members", "server stopped"),
    ];
    for (listener, path, why) in probes {
        let response = group.http_get(leader, listener, path);
        assert!(response.starts_with("HTTP/1.1 503 ") && response.contains(why), "{response}");
    }
    group.isolate(leader, false);
    group.run_until("the follower leads alone", |group| {
        group.leader() == Some(follower) && voters(group, follower).len() == 1
    });
    group.run_until("the removed member exits", |group| group.member(leader).has_exited);
}

#[test]
fn a_removal_is_announced_only_once_it_is_durable() {
    let (mut group, leader, follower) = a_leader_that_removed_itself();
    // The follower learns that the removal is committed, but cannot make that durable.
    group.member(follower).hold_disk(true);
    group.hold(leader, follower, false);
    group.pump();
    assert_eq!(voters(&mut group, follower), 1);
    group.advance(5_000_000);
    assert!(!group.member(leader).has_exited, "no peer could confirm its removal");
    group.lose_power(follower);
    group.start(follower);
    group.run_until("the follower leads alone", |group| {
        group.leader() == Some(follower) && voters(group, follower) == 1
    });
    group.run_until("the removed member exits", |group| group.member(leader).has_exited);
}

/// Until then, it does not know its keyspaces, one of which may need its vote to remove it.
#[test]
fn a_removed_member_does_not_exit_before_it_has_replayed_its_log() {
    let mut store = Store::new(3);
    (0..3).for_each(|_| store.scatter(KEYS, 20_000));
    let (leader, group) = (store.leader, &mut store.group);
    let follower = group.follower();
    group.kill(follower);
    let mut storage = Storage { holds_fetches: true, ..group.stored(follower).clone() };
    storage.drop_cache();
    group.restore(follower, storage);
    group.start(follower);
    let mut client = group.connect(leader);
    group.call(leader, &mut client, &ClusterRequest::MemberRemove { id: id_of(follower) }).unwrap();
    group.advance(3_000_000);
    let member = group.member(follower);
    assert!(member.warnings.iter().any(|it| it.contains("permanently removed")));
    assert!(!member.has_exited);
    member.reads.hold_fetches(false);
    group.run_until("it exits", |group| group.member(follower).has_exited);
}

#[test]
fn a_removed_member_cannot_rejoin() {
    let mut group = Group::serving(3);
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    let mut client = group.connect(leader);
    let storage = group.member(follower).storage().clone();
    let remove = ClusterRequest::MemberRemove { id: id_of(follower) };
    group.call(leader, &mut client, &remove).expect("the removal is made");
    group.run_until("it ends", |group| group.member(follower).has_exited);
    // Restore the disk from before the removal. The peers notify the member again.
    group.kill(follower);
    group.restore(follower, storage);
    group.start(follower);
    group.run_until("it ends again", |group| group.member(follower).has_exited);
    assert_eq!(voters(&mut group, leader), 2);
    let warnings = group.member(follower).warnings.join("\n");
    assert!(warnings.contains("removed"), "{warnings}");
}

#[test]
fn a_lagging_member_learns_of_its_removal() {
    let mut group = Group::serving(3);
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    let mut client = group.connect(leader);
    // Fill the follower's window of entries in flight, so that the removal is not sent to it.
    group.hold_inbound(follower, true);
    let value = vec![b'v'; 1 << 20];
    let is_behind = |group: &mut Group| {
        let status = group.member(leader).raft_status();
        let lags = |peer: &raft::PeerStatus| {
            peer.id == ReplicaId(id_of(follower)) && peer.next <= status.last.index
        };
        status.peers.iter().any(lags)
    };
    for _ in 0..200 {
        let request = PutRequest { key: b"a", value: &value, ..PutRequest::default() };
        group.call(leader, &mut client, &Request::Put(request)).expect("two are a quorum");
        if is_behind(&mut group) {
            break;
        }
    }
    assert!(is_behind(&mut group), "the window has no end");
    let remove = ClusterRequest::MemberRemove { id: id_of(follower) };
    group.call(leader, &mut client, &remove).expect("the removal is made");
    group.hold_inbound(follower, false);
    group.run_until("it ends", |group| group.member(follower).has_exited);
}

#[test]
fn a_promotion_through_a_follower_is_decided_by_the_leader() {
    let mut group = three_and_a_joiner();
    let follower = group.follower();
    let mut client = group.connect(follower);
    let url = url_of(3);
    let add = ClusterRequest::MemberAdd { is_learner: true, peer_urls: vec![&url] };
    let id = match group.call(follower, &mut client, &add).expect("below the limit") {
        (_, Answer::MemberAdd { id, .. }) => id,
        other => panic!("no member was added: {other:?}"),
    };
    let promote = ClusterRequest::MemberPromote { id };
    let refused = group.call(follower, &mut client, &promote).expect_err("it was never started");
    assert!(refused.message.contains("in sync with leader"), "{}", refused.message);
    group.configs[3].member_id = id;
    group.start(3);
    group.run_until("it serves", |group| group.member(3).is_serving);
    group.advance(1_000_000);
    group.call(follower, &mut client, &promote).expect("it holds all there is");
    assert_eq!(voters(&mut group, follower), 4);
}

#[test]
fn an_unknown_peer_gets_responses_but_counts_in_no_quorum() {
    let mut member = start(Storage::default(), START_US);
    let mut stranger = Scripted::join(&mut member, 9);
    let received = stranger.send_raft(&mut member, 4, vote_request(entry_id(3, 3)));
    assert_eq!(verdict(&received), Some(Verdict::Granted));
    let received = stranger.send_raft(&mut member, 4, append(EntryId::default(), &[4], 0));
    assert!(received.iter().any(|body| super::scripted::acknowledges(body, 1)), "{received:?}");
    // As a leader, the member counts only the peers in its configuration.
    let mut member = start(Storage::default(), START_US);
    let mut voter = Scripted::join(&mut member, 2);
    voter.elect(&mut member);
    member.disconnect(voter.connection);
    let mut stranger = Scripted::join(&mut member, 9);
    let status = member.raft_status();
    let mut bytes = Vec::new();
    let request = PutRequest { key: b"a", value: b"v", ..PutRequest::default() };
    let id = api::ProposalId { member_id: 9, incarnation: 1, counter: 1 };
    engine::command::encode(&api::Command::Put(request), id, &mut bytes);
    stranger.propose(&member, bytes);
    stranger.exchange(&mut member);
    let last = member.raft_status().last;
    assert!(status.last.index < last.index);
    stranger.send_raft(&mut member, status.term.0, accepted(last.index.0));
    assert!(member.raft_status().commit < last.index);
}

#[test]
fn a_peer_is_accepted_only_once_its_directory_id_is_durable() {
    let mut member = start(Storage::default(), START_US);
    for _ in 0..200 {
        member.advance(10_000);
    }
    assert_eq!(member.raft_status().role, Role::PreCandidate);
    member.hold_disk(true);
    let mut voter = Scripted::dial(&mut member, &hello_of(2));
    assert_eq!(voter.hello, None, "its directory ID is not durable yet");
    // The power cut loses the unsynced record, so the member is not bound to that directory ID.
    let mut member = start(member.lose_power(|| false), START_US);
    let mut reborn = hello_of(2);
    reborn.birth_id += 1;
    assert!(Scripted::dial(&mut member, &reborn).hello.is_some());
    voter = Scripted::dial(&mut member, &hello_of(2));
    assert_eq!(voter.refusal, Some(Refusal::DataDirectory));
}

#[test]
fn directory_ids_and_incarnations_of_peers_survive_power_cuts() {
    let mut member = start(Storage::default(), START_US);
    let mut hello = hello_of(2);
    hello.incarnation = 5;
    assert!(Scripted::dial(&mut member, &hello).hello.is_some());
    let mut member = start(member.lose_power(|| false), START_US);
    let mut wiped = hello_of(2);
    (wiped.birth_id, wiped.incarnation) = (7, 6);
    assert_eq!(Scripted::dial(&mut member, &wiped).refusal, Some(Refusal::DataDirectory));
    hello.incarnation = 4;
    for _ in 0..2 {
        let theirs = Scripted::dial(&mut member, &hello).hello.expect("an old image is let in");
        assert_eq!(theirs.witnessed.incarnation, 5, "and learns that it is one");
        member = start(member.lose_power(|| false), START_US);
    }
    Scripted::dial(&mut member, &wiped);
    Scripted::dial(&mut member, &wiped);
    assert_eq!(member.warnings.len(), 1, "{:?}", member.warnings);
    hello.incarnation = 6;
    assert!(Scripted::dial(&mut member, &hello).hello.is_some());
}

/// The first bytes of a dialer that supports the peer protocols 1 to `version`.
fn hello_of_protocol(version: u16) -> Vec<u8> {
    let mut bytes = PeerConnection::dialer(&hello_of(2)).take_frame(Vec::new()).unwrap();
    let (header, body) = bytes[net::peer::MAGIC.len()..].split_at_mut(32);
    body[..4].copy_from_slice([1, version].map(u16::to_le_bytes).as_flattened());
    header[8..16].copy_from_slice(&xxh3_64(body).to_le_bytes());
    let checksum = xxh3_64(&header[8..]);
    header[..8].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

#[test]
fn a_peer_of_an_older_protocol_is_refused_and_the_remedy_is_logged_once() {
    let mut member = start(Storage::default(), START_US);
    for version in 1..net::peer::VERSION {
        let connection = member.connect(ListenerKind::Peer);
        member.receive(connection, hello_of_protocol(version));
        member.advance(1_000_000);
        let (mut dialer, mut events) = (PeerConnection::dialer(&hello_of(2)), Vec::new());
        dialer.receive(&member.take_sent(connection), &mut events).unwrap();
        assert_eq!(events, [Event::Refused(Refusal::Version { min: 11, max: 11 })]);
        assert!(!member.is_connected(connection));
    }
    let [warning] = &member.warnings[..] else { panic!("{:?}", member.warnings) };
    assert!(warning.contains("upgrade that member to release 0.2.4 first"), "{warning}");
}

fn has_key(group: &mut Group, slot: usize, key: &[u8]) -> bool {
    let mut client = group.connect(slot);
    let range = Request::Range(RangeRequest { key, ..RangeRequest::default() });
    match group.call(slot, &mut client, &range).expect("the read succeeds") {
        (_, Answer::Range(range)) => !range.kvs.is_empty(),
        other => panic!("not a range: {other:?}"),
    }
}

#[test]
fn a_forced_cluster_keeps_the_whole_log_and_has_its_own_epoch() {
    let mut group = Group::serving(3);
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    group.call(leader, &mut client, &put(b"acknowledged")).expect("the put succeeds");
    // An entry that one member has and that is not known to be committed may also have been
    // acknowledged.
    group.hold_inbound(leader, true);
    group.send(leader, &mut client, &put(b"uncertain"));
    let term = group.member(leader).raft_status().term;
    for slot in 0..3 {
        group.kill(slot);
    }
    group.hold_inbound(leader, false);
    group.configs[leader].raft.is_force_new_cluster = true;
    group.configs[leader].epoch = 1;
    group.start(leader);
    group.run_until("it serves alone", |group| {
        let status = group.member(leader).raft_status();
        group.member(leader).is_serving && status.configuration.members().count() == 1
    });
    assert!(has_key(&mut group, leader, b"acknowledged"));
    assert!(has_key(&mut group, leader, b"uncertain"));
    // The result survives an immediate power cut, and a restart without the flag.
    group.lose_power(leader);
    group.configs[leader].raft.is_force_new_cluster = false;
    group.start(leader);
    group.run_until("it serves again", |group| group.member(leader).is_serving);
    assert!(has_key(&mut group, leader, b"uncertain"));
    let status = group.member(leader).raft_status();
    assert_eq!(status.configuration.voters, [ReplicaId(id_of(leader))]);
    assert!(Term(term.0 + (1 << 20)) <= status.term);
    // The old cluster continues without the member, and each refuses the other.
    let others: Vec<_> = (0..3).filter(|slot| *slot != leader).collect();
    for slot in &others {
        group.start(*slot);
    }
    group.advance(3_000_000);
    for slot in others {
        let warnings = group.member(slot).warnings.join("\n");
        assert!(warnings.contains("Epoch"), "{warnings}");
        assert!(group.member(slot).raft_status().term < status.term);
    }
}

#[test]
fn a_lone_voter_restarts_after_a_membership_change() {
    // The change is committed, but no checkpoint covers it yet. A new learner does not affect the
    // quorum. A new voter prevents all commits until it has joined.
    for is_learner in [true, false] {
        let mut group = Group::serving(1);
        let mut client = group.connect(0);
        group.call(0, &mut client, &put(b"before")).expect("the put succeeds");
        group.advance(3_000_000);
        let peer_urls = vec!["http://127.0.0.1:9"];
        let add = ClusterRequest::MemberAdd { is_learner, peer_urls };
        group.call(0, &mut client, &add).expect("added");
        group.advance(50_000);
        group.kill(0);
        group.start(0);
        group.advance(3_000_000);
        let status = group.member(0).raft_status();
        assert_eq!(status.configuration.members().count(), 2);
        assert_eq!(group.member(0).is_serving, is_learner);
        if is_learner {
            assert!(has_key(&mut group, 0, b"before"));
        }
        // Forcing a new cluster, the last resort after losing the quorum, must work in this state
        // too.
        group.kill(0);
        group.configs[0].raft.is_force_new_cluster = true;
        group.configs[0].epoch = 1;
        group.start(0);
        group.run_until("it serves alone", |group| {
            let status = group.member(0).raft_status();
            group.member(0).is_serving && status.configuration.members().count() == 1
        });
        assert!(has_key(&mut group, 0, b"before"));
    }
}

#[test]
fn an_undecodable_proposal_is_not_appended() {
    let mut member = start(Storage::default(), START_US);
    let mut other = Scripted::join(&mut member, 2);
    other.elect(&mut member);
    let last = member.raft_status().last;
    let sequence = other.propose(&member, vec![0xff; 40]);
    other.exchange(&mut member);
    let received = other.received_all(&mut member);
    let refused = PeerMessage::NotAppended { sequence, reason: NotAppended::Full };
    assert!(received.contains(&refused), "{received:?}");
    assert_eq!(member.raft_status().last, last);
}

#[test]
fn a_torn_wal_tail_loses_no_vote() {
    for coin in 0..20_u64 {
        let mut member = start(Storage::default(), START_US);
        let mut other = Scripted::join(&mut member, 2);
        let received = other.send_raft(&mut member, 5, vote_request(entry_id(0, 0)));
        assert_eq!(verdict(&received), Some(Verdict::Granted));
        // The vote is synced. The write after it is torn at random sectors.
        member.hold_disk(true);
        other.send_raft(&mut member, 5, append(EntryId::default(), &[5; 200], 0));
        let mut state = coin;
        let storage = member.lose_power(|| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(coin);
            state >> 40 & 1 == 1
        });
        let mut member = start(storage, START_US);
        assert_eq!(member.raft_status().vote, Some(ReplicaId(2)));
        let mut other = Scripted::join(&mut member, 3);
        let received = other.send_raft(&mut member, 5, vote_request(entry_id(9, 4)));
        assert_eq!(verdict(&received), Some(Verdict::Refused), "one vote a term");
    }
}

#[test]
fn the_handshake_carries_core_counts_that_may_differ() {
    let mut config = super::group::initial_config(0, 3);
    config.cores = 3;
    let mut member = SimMember::start(config, Storage::default(), START_US).expect("it starts");
    // A different number of cores is no reason to refuse a peer.
    let mut hello = hello_of(2);
    hello.cores = 7;
    let other = Scripted::dial(&mut member, &hello);
    assert_eq!(other.hello.expect("it is let in").cores, 3);
}
