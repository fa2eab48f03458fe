//! Tests of thrifty replication: the leader sends new entries to just enough followers for a
//! quorum, and to the other followers later. The tests check which followers are chosen, and when
//! the others get the entries.

use bytes::Bytes;
use raft::{
    Body, ChangeStep, CommitNoticeMode, EntryKind, Index, LocalHealth, Message, RaftNode, Ready,
    Term,
};

use crate::harness::solo::*;
use crate::harness::{Cluster, change, id};

/// Replica 1 as the leader. All followers have its first entry and accept piggybacked commits.
fn thrifty_leader(voters: u64) -> RaftNode {
    let mut node = solo(1, voters, &[], 0);
    make_leader(&mut node);
    for follower in 2..=voters {
        step(&mut node, follower, 1, accepted(1));
    }
    for follower in 2..=voters {
        node.set_commit_notice_mode(id(follower), CommitNoticeMode::Piggybacked);
    }
    assert_eq!(drain(&mut node), []);
    node
}

/// The receiver and the last index of each append that has entries.
fn receivers(messages: &[Message]) -> Vec<(u64, u64)> {
    let receiver = |message: &Message| match &message.body {
        Body::Append { entries, .. } => Some((message.to.0, entries.last()?.index.0)),
        _ => None,
    };
    messages.iter().filter_map(receiver).collect()
}

/// Proposes an entry and returns the [`receivers`] of the resulting appends.
fn propose(node: &mut RaftNode) -> Vec<(u64, u64)> {
    node.propose(EntryKind::Command, Bytes::from_static(b"x")).unwrap();
    receivers(&drain(node))
}

#[test]
fn entries_go_to_a_quorum_first_and_to_the_rest_with_the_commit() {
    let mut node = thrifty_leader(3);
    assert_eq!(propose(&mut node), [(2, 2)]);
    assert!(node.has_held_entries());
    assert_eq!(receivers(&step(&mut node, 2, 1, accepted(2))), []);
    assert_eq!(node.commit(), Index(2));
    assert!(!node.has_held_entries(), "the entry is committed");
    assert!(node.has_unsent_commit(), "follower 3 still lacks the commit");
    assert_eq!(propose(&mut node), [(2, 3)]);
    node.broadcast_commit();
    let sent = drain(&mut node);
    assert_eq!(receivers(&sent), [(3, 3)], "both at once");
    let carries_commit =
        |message: &Message| matches!(message.body, Body::Append { commit: Index(2), .. });
    assert!(sent.iter().any(carries_commit), "{sent:?}");
    assert!(!node.has_unsent_commit());
    // The same follower stays deferred.
    assert_eq!(propose(&mut node), [(2, 4)]);
}

#[test]
fn two_of_five_voters_are_deferred() {
    let mut node = thrifty_leader(5);
    assert_eq!(propose(&mut node), [(2, 2), (3, 2)]);
}

#[test]
fn a_waiting_follower_gets_entries_immediately_and_joins_the_quorum() {
    let mut node = thrifty_leader(3);
    // Follower 3 waits for its own proposal.
    node.propose(EntryKind::Command, Bytes::from_static(b"x")).unwrap();
    node.expedite_commit(id(3));
    assert_eq!(receivers(&drain(&mut node)), [(3, 2)]);
    step(&mut node, 3, 1, accepted(2));
    // Follower 2 has a read, so it must be able to apply up to the read index.
    assert_eq!(receivers(&read_at(&mut node, 2, 3)), [(2, 2)]);
    step(&mut node, 2, 1, accepted(2));
    // A follower with watches wants every commit immediately.
    node.set_commit_notice_mode(id(2), CommitNoticeMode::Immediate);
    assert_eq!(propose(&mut node), [(2, 3)]);
    node.set_commit_notice_mode(id(3), CommitNoticeMode::Immediate);
    assert_eq!(receivers(&drain(&mut node)), [(3, 3)]);
    assert_eq!(propose(&mut node), [(2, 4), (3, 4)]);
}

#[test]
fn a_late_follower_is_replaced_in_the_quorum() {
    let mut node = thrifty_leader(3);
    assert_eq!(propose(&mut node), [(2, 2)]);
    node.release_held_entries();
    assert_eq!(receivers(&drain(&mut node)), [(3, 2)]);
    step(&mut node, 3, 1, accepted(2));
    assert_eq!(node.commit(), Index(2));
    assert_eq!(propose(&mut node), [(3, 3)], "the late follower is deferred");
    step(&mut node, 2, 1, accepted(2));
    step(&mut node, 3, 1, accepted(3));
    assert_eq!(propose(&mut node), [(3, 4)], "catching up does not restore its place");
    // Follower 2 rejoins the quorum when follower 3 is the slower one.
    node.broadcast_commit();
    assert_eq!(receivers(&drain(&mut node)), [(2, 4)]);
    step(&mut node, 2, 1, accepted(4));
    assert_eq!(node.commit(), Index(4));
    assert_eq!(propose(&mut node), [(2, 5)]);
}

/// The leader's own write takes longer than the writes of both followers.
#[test]
fn a_leader_whose_disk_stalls_leaves_the_quorum() {
    let mut node = thrifty_leader(3);
    let mut ready = Ready::default();
    let mut propose_unsynced = |node: &mut RaftNode| {
        node.propose(EntryKind::Command, Bytes::from_static(b"x")).unwrap();
        node.ready(&mut ready);
        (receivers(&ready.messages_now), ready.number)
    };
    assert_eq!(propose_unsynced(&mut node).0, [(2, 2)]);
    node.release_held_entries();
    let mut sent = Ready::default();
    node.ready(&mut sent);
    assert_eq!(receivers(&sent.messages_now), [(3, 2)]);
    for follower in [2, 3] {
        let (from, to) = (id(follower), node.id());
        node.step(Message { from, to, term: Term(1), body: accepted(2) }).unwrap();
    }
    assert_eq!(node.commit(), Index(2));
    let (sent_to, number) = propose_unsynced(&mut node);
    assert_eq!(sent_to, [(2, 3), (3, 3)]);
    node.persisted(number);
    drain(&mut node);
    assert_eq!(propose(&mut node), [(2, 4)]);
}

/// Two followers forward proposals in turn, while the first one is still waiting for its commit.
#[test]
fn a_follower_is_not_deferred_while_it_waits_for_a_commit() {
    let mut node = thrifty_leader(3);
    for (follower, last) in [(3, 2), (2, 3)] {
        node.propose(EntryKind::Command, Bytes::from_static(b"x")).unwrap();
        node.expedite_commit(id(follower));
        let sent = receivers(&drain(&mut node));
        assert!(sent.contains(&(follower, last)), "{sent:?}");
    }
    let sent = step(&mut node, 3, 1, accepted(3));
    assert_eq!(node.commit(), Index(3));
    for follower in [2, 3] {
        let carries_commit = |message: &Message| {
            message.to == id(follower)
                && matches!(message.body, Body::Commit { commit: Index(3), .. })
        };
        assert!(sent.iter().any(carries_commit), "{follower}: {sent:?}");
    }
}

#[test]
fn an_unreachable_follower_is_replaced_in_the_quorum() {
    let mut node = thrifty_leader(3);
    assert_eq!(propose(&mut node), [(2, 2)]);
    node.report_unreachable(id(2));
    assert_eq!(receivers(&drain(&mut node)), [(2, 2), (3, 2)], "a probe, and its successor");
    assert_eq!(propose(&mut node), [(3, 3)]);
}

#[test]
fn a_leader_with_a_slow_disk_forms_the_quorum_from_followers() {
    let mut node = thrifty_leader(3);
    node.set_health(LocalHealth { is_disk_slow: true, ..LocalHealth::default() });
    assert_eq!(propose(&mut node), [(2, 2), (3, 2)]);
    node.set_health(LocalHealth::default());
    assert_eq!(propose(&mut node), [(2, 3)]);
}

#[test]
fn no_follower_is_deferred_during_a_membership_change_or_transfer() {
    let mut node = thrifty_leader(3);
    assert_eq!(propose(&mut node), [(2, 2)]);
    node.transfer_leader(id(3)).unwrap();
    assert_eq!(receivers(&drain(&mut node)), [(3, 2)], "the target needs the whole log");

    let mut node = thrifty_leader(3);
    let steps = change([ChangeStep::AddLearner(id(4))]);
    node.propose_configuration(&steps, Bytes::from_static(b"x")).unwrap();
    assert_eq!(receivers(&drain(&mut node)), [(2, 2), (3, 2)]);
}

/// Only the leader and one follower have the committed entry when the leader crashes.
#[test]
fn a_deferred_follower_cannot_lead_without_the_committed_entries() {
    let mut cluster = Cluster::with_leader(3);
    for follower in [2, 3] {
        cluster.node(1).set_commit_notice_mode(id(follower), CommitNoticeMode::Piggybacked);
    }
    cluster.settle();
    cluster.propose(1, "a");
    let lasts: Vec<u64> = (1..=3).map(|number| cluster.status(number).last.index.0).collect();
    assert_eq!(lasts, [2, 2, 1], "one follower was deferred");
    assert_eq!(cluster.commands(), ["a"], "and the entry is committed");
    cluster.crash(1);
    // The follower that lacks the entry campaigns first.
    cluster.tick_one(3, 30);
    cluster.settle();
    cluster.tick(30);
    assert_eq!(cluster.leader(), Some(2));
    cluster.assert_converged(&[2, 3]);
    assert_eq!(cluster.commands(), ["a"]);
}
