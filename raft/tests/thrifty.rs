//! Whom entries leave for at once, and who gets them later: the rules of thrift.rs, one test each.
#![allow(clippy::unwrap_used)]

mod harness;

use bytes::Bytes;
use harness::solo::*;
use harness::{Cluster, change, id};
use raft::{
    Body, ChangeStep, CommitNews, EntryKind, Index, LocalHealth, Message, RaftNode, Ready, Term,
};

/// Leader 1, whose followers have its first entry and can all wait for news.
fn leader_of_patient_ones(voters: u64) -> RaftNode {
    let mut node = solo(1, voters, &[], 0);
    make_leader(&mut node);
    for follower in 2..=voters {
        step(&mut node, follower, 1, accepted(1));
    }
    for follower in 2..=voters {
        node.set_commit_news(id(follower), CommitNews::WithNext);
    }
    assert_eq!(drain(&mut node), []);
    node
}

/// Who was sent entries, and up to which index.
fn receivers(messages: &[Message]) -> Vec<(u64, u64)> {
    let receiver = |message: &Message| match &message.body {
        Body::Append { entries, .. } => Some((message.to.0, entries.last()?.index.0)),
        _ => None,
    };
    messages.iter().filter_map(receiver).collect()
}

/// Proposes an entry; answers who was sent entries.
fn propose(node: &mut RaftNode) -> Vec<(u64, u64)> {
    node.propose(EntryKind::Command, Bytes::from_static(b"x")).unwrap();
    receivers(&drain(node))
}

#[test]
fn entries_leave_for_a_quorum_and_the_rest_gets_them_with_the_commit() {
    let mut node = leader_of_patient_ones(3);
    assert_eq!(propose(&mut node), [(2, 2)]);
    assert!(node.has_held_entries());
    assert_eq!(receivers(&step(&mut node, 2, 1, accepted(2))), []);
    assert_eq!(node.commit(), Index(2));
    assert!(!node.has_held_entries(), "nobody waits for it any more");
    assert!(node.has_commit_news(), "but it is owed");
    assert_eq!(propose(&mut node), [(2, 3)]);
    node.tell_commit();
    let sent = drain(&mut node);
    assert_eq!(receivers(&sent), [(3, 3)], "both at once");
    let tells = |message: &Message| matches!(message.body, Body::Append { commit: Index(2), .. });
    assert!(sent.iter().any(tells), "{sent:?}");
    assert!(!node.has_commit_news());
    // The same one goes on being spared.
    assert_eq!(propose(&mut node), [(2, 4)]);
}

#[test]
fn of_five_two_are_spared() {
    let mut node = leader_of_patient_ones(5);
    assert_eq!(propose(&mut node), [(2, 2), (3, 2)]);
}

#[test]
fn who_waits_gets_entries_at_once_and_the_quorum_is_made_with_it() {
    let mut node = leader_of_patient_ones(3);
    // Its own proposal.
    node.propose(EntryKind::Command, Bytes::from_static(b"x")).unwrap();
    node.hasten_commit(id(3));
    assert_eq!(receivers(&drain(&mut node)), [(3, 2)]);
    step(&mut node, 3, 1, accepted(2));
    // A read at the other one, which has to apply what the answer names.
    assert_eq!(receivers(&read_at(&mut node, 2, 3)), [(2, 2)]);
    step(&mut node, 2, 1, accepted(2));
    // Watches there: whatever comes.
    node.set_commit_news(id(2), CommitNews::AtOnce);
    assert_eq!(propose(&mut node), [(2, 3)]);
    node.set_commit_news(id(3), CommitNews::AtOnce);
    assert_eq!(receivers(&drain(&mut node)), [(3, 3)]);
    assert_eq!(propose(&mut node), [(2, 4), (3, 4)]);
}

#[test]
fn a_quorum_that_is_late_is_made_with_others() {
    let mut node = leader_of_patient_ones(3);
    assert_eq!(propose(&mut node), [(2, 2)]);
    node.release_held_entries();
    assert_eq!(receivers(&drain(&mut node)), [(3, 2)]);
    step(&mut node, 3, 1, accepted(2));
    assert_eq!(node.commit(), Index(2));
    assert_eq!(propose(&mut node), [(3, 3)], "who was late is not counted on");
    step(&mut node, 2, 1, accepted(2));
    step(&mut node, 3, 1, accepted(3));
    assert_eq!(propose(&mut node), [(3, 4)], "nor is it at once when it is back");
    // But it is if the other one is late, however it came by what is committed.
    node.tell_commit();
    assert_eq!(receivers(&drain(&mut node)), [(2, 4)]);
    step(&mut node, 2, 1, accepted(4));
    assert_eq!(node.commit(), Index(4));
    assert_eq!(propose(&mut node), [(2, 5)]);
}

/// The leader's own write takes longer than those of both followers.
#[test]
fn a_leader_whose_disk_stalls_is_no_part_of_a_quorum_meanwhile() {
    let mut node = leader_of_patient_ones(3);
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

/// Two followers forward one after the other: the first one's client still waits for its commit.
#[test]
fn who_waits_for_a_commit_is_not_spared_before_it_hears_of_it() {
    let mut node = leader_of_patient_ones(3);
    for (follower, last) in [(3, 2), (2, 3)] {
        node.propose(EntryKind::Command, Bytes::from_static(b"x")).unwrap();
        node.hasten_commit(id(follower));
        let sent = receivers(&drain(&mut node));
        assert!(sent.contains(&(follower, last)), "{sent:?}");
    }
    let sent = step(&mut node, 3, 1, accepted(3));
    assert_eq!(node.commit(), Index(3));
    for follower in [2, 3] {
        let tells = |message: &Message| {
            message.to == id(follower)
                && matches!(message.body, Body::Commit { commit: Index(3), .. })
        };
        assert!(sent.iter().any(tells), "{follower}: {sent:?}");
    }
}

#[test]
fn a_lost_connection_is_no_part_of_a_quorum() {
    let mut node = leader_of_patient_ones(3);
    assert_eq!(propose(&mut node), [(2, 2)]);
    node.report_unreachable(id(2));
    assert_eq!(receivers(&drain(&mut node)), [(2, 2), (3, 2)], "a probe, and its successor");
    assert_eq!(propose(&mut node), [(3, 3)]);
}

#[test]
fn a_leader_with_a_slow_disk_has_the_others_make_the_quorum() {
    let mut node = leader_of_patient_ones(3);
    node.set_health(LocalHealth { is_disk_slow: true, ..LocalHealth::default() });
    assert_eq!(propose(&mut node), [(2, 2), (3, 2)]);
    node.set_health(LocalHealth::default());
    assert_eq!(propose(&mut node), [(2, 3)]);
}

#[test]
fn nobody_is_spared_while_members_change_or_leadership_is_handed_over() {
    let mut node = leader_of_patient_ones(3);
    assert_eq!(propose(&mut node), [(2, 2)]);
    node.transfer_leader(id(3)).unwrap();
    assert_eq!(receivers(&drain(&mut node)), [(3, 2)], "the target needs the whole log");

    let mut node = leader_of_patient_ones(3);
    let steps = change([ChangeStep::AddLearner(id(4))]);
    node.propose_configuration(&steps, Bytes::from_static(b"x")).unwrap();
    assert_eq!(receivers(&drain(&mut node)), [(2, 2), (3, 2)]);
}

/// Only the leader and one follower hold what is committed; then the leader is gone.
#[test]
fn who_was_spared_does_not_lead_before_it_has_what_is_committed() {
    let mut cluster = Cluster::led(3);
    for follower in [2, 3] {
        cluster.node(1).set_commit_news(id(follower), CommitNews::WithNext);
    }
    cluster.settle();
    cluster.propose(1, "a");
    let lasts: Vec<u64> = (1..=3).map(|number| cluster.status(number).last.index.0).collect();
    assert_eq!(lasts, [2, 2, 1], "one was spared");
    assert_eq!(cluster.commands(), ["a"], "and the entry is committed");
    cluster.crash(1);
    // The one that lacks it tries first.
    cluster.tick_one(3, 30);
    cluster.settle();
    cluster.tick(30);
    assert_eq!(cluster.leader(), Some(2));
    cluster.assert_converged(&[2, 3]);
    assert_eq!(cluster.commands(), ["a"]);
}
