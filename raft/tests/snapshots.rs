//! Tests of when a leader sends a snapshot and how a follower installs it.

use raft::{
    AppendOutcome, Body, Configuration, Entry, EntryKind, HardState, Index, Message, ProgressState,
    RaftNode, Ready, Restored, Role, Snapshot, SnapshotOutcome, Term,
};

use crate::harness::solo::*;
use crate::harness::{Cluster, config, id};

fn propose(node: &mut RaftNode, size_bytes: usize) {
    node.propose(EntryKind::Command, vec![0u8; size_bytes].into()).unwrap();
}

/// The previous index and the number of entries of each append to `to`.
fn appends(messages: &[Message], to: u64) -> Vec<(u64, usize)> {
    let kind = |message: &Message| match &message.body {
        Body::Append { previous, entries, .. } if message.to == id(to) => {
            Some((previous.index.0, entries.len()))
        }
        _ => None,
    };
    messages.iter().filter_map(kind).collect()
}

fn state(node: &RaftNode, peer: u64) -> ProgressState {
    peer_status(node, peer).state
}

fn peer_status(node: &RaftNode, peer: u64) -> raft::PeerStatus {
    node.status().peers.into_iter().find(|status| status.id == id(peer)).unwrap()
}

fn outcome(messages: &[Message]) -> AppendOutcome {
    let outcome = |message: &Message| match message.body {
        Body::AppendResponse { outcome, .. } => Some(outcome),
        _ => None,
    };
    messages.iter().find_map(outcome).unwrap()
}

fn heartbeat_response(round: u64) -> Body {
    Body::HeartbeatResponse { round, disk: Default::default() }
}

/// A group whose leader, replica 1, has compacted entries that the isolated replica 3 never
/// received.
fn compacted() -> Cluster {
    let mut cluster = Cluster::with_leader(3);
    cluster.isolate(3);
    for number in 0..10 {
        cluster.propose(1, &format!("{number}"));
    }
    assert!(cluster.checkpoint(1, 0));
    cluster
}

#[test]
fn a_follower_behind_the_log_gets_a_snapshot_and_then_entries() {
    let mut cluster = compacted();
    cluster.heal();
    cluster.tick(3);
    assert_eq!(state(cluster.node(1), 3), ProgressState::Replicate);
    assert_eq!(cluster.status(3).first, Index(12));
    cluster.propose(1, "after");
    cluster.tick(1);
    cluster.assert_converged(&[1, 2, 3]);
}

/// Replica 1 as the leader, sending follower 3 a snapshot that ends at index 11.
fn sending_snapshot() -> RaftNode {
    let restored = Restored {
        hard_state: HardState { term: Term(1), vote: None, commit: Index(11) },
        applied: entry_id(11, 1),
        configuration: Configuration::of_voters((1..=3).map(id)),
        ..Restored::default()
    };
    let mut node = RaftNode::new(config(1), restored).unwrap();
    make_leader(&mut node);
    let sent = step(&mut node, 3, 2, rejected(11, entry_id(5, 1)));
    let snapshot = |message: &Message| match &message.body {
        Body::Snapshot { snapshot } => Some((message.to, snapshot.last)),
        _ => None,
    };
    let snapshots: Vec<_> = sent.iter().filter_map(snapshot).collect();
    assert_eq!(snapshots, [(id(3), entry_id(11, 1))]);
    node
}

#[test]
fn a_snapshot_pauses_appends() {
    let mut node = sending_snapshot();
    assert_eq!(state(&node, 3), ProgressState::Snapshot { pending: Index(11) });
    assert_eq!(node.first_index_needed_after_snapshot(), Some(Index(12)));
    propose(&mut node, 1);
    assert!(appends(&drain(&mut node), 3).is_empty());
    for round in 1..4 {
        node.tick();
        drain(&mut node);
        let sent = step(&mut node, 3, 2, heartbeat_response(round));
        assert!(appends(&sent, 3).is_empty());
        assert!(!sent.iter().any(|message| matches!(message.body, Body::Snapshot { .. })));
    }
}

#[test]
fn a_renewed_snapshot_releases_the_log_before_the_newest_checkpoint() {
    let mut cluster = compacted();
    cluster.are_snapshots_held = true;
    cluster.heal();
    cluster.tick(3);
    cluster.propose(1, "later");
    cluster.tick(1);
    let status = cluster.status(1);
    let last = entry_id(status.applied.0, status.term.0);
    let node = cluster.node(1);
    node.checkpointed(Snapshot { last, configuration: status.configuration });
    assert_eq!(node.first_index_needed_after_snapshot(), Some(Index(12)));
    node.report_snapshot_renewed(id(2));
    assert_eq!(state(node, 2), ProgressState::Replicate);
    node.report_snapshot_renewed(id(3));
    assert_eq!(node.first_index_needed_after_snapshot(), Some(Index(13)));
}

#[test]
fn no_snapshot_is_sent_to_an_inactive_follower() {
    let mut cluster = compacted();
    cluster.tick(15);
    cluster.are_snapshots_held = true;
    // The follower has been inactive for a whole check-quorum period, so it gets no snapshot until
    // it responds.
    cluster.propose(1, "x");
    cluster.tick(2);
    assert!(cluster.held_snapshots.is_empty());
    cluster.heal();
    cluster.tick(3);
    assert_eq!(cluster.held_snapshots.len(), 1);
}

#[test]
fn probing_resumes_when_the_snapshot_is_reported() {
    let mut node = sending_snapshot();
    node.report_snapshot(id(3), SnapshotOutcome::Failed);
    assert_eq!(state(&node, 3), ProgressState::Probe);
    assert_eq!(peer_status(&node, 3).next, Index(1));
    assert!(appends(&drain(&mut node), 3).is_empty(), "not before the follower responds");
    let mut node = sending_snapshot();
    node.report_snapshot(id(3), SnapshotOutcome::Succeeded);
    assert_eq!(state(&node, 3), ProgressState::Probe);
    assert_eq!(peer_status(&node, 3).next, Index(12));
    node.tick();
    drain(&mut node);
    assert_eq!(appends(&step(&mut node, 3, 2, heartbeat_response(1)), 3), [(11, 1)]);
    let mut node = sending_snapshot();
    let sent = step(&mut node, 3, 2, accepted(11));
    assert_eq!(state(&node, 3), ProgressState::Replicate);
    assert_eq!(appends(&sent, 3), [(11, 1)]);
}

#[test]
fn an_acknowledgement_ends_the_snapshot_state_without_a_report() {
    let mut cluster = compacted();
    cluster.are_snapshots_held = true;
    cluster.heal();
    cluster.tick(3);
    let first = cluster.held_snapshots.pop().unwrap();
    // The leader appends another entry, which the follower needs after the snapshot.
    cluster.propose(1, "x");
    cluster.deliver(first);
    cluster.settle();
    cluster.tick(3);
    cluster.assert_converged(&[1, 2, 3]);
    assert_eq!(state(cluster.node(1), 3), ProgressState::Replicate);
    // Reporting an older checkpoint meanwhile does not disturb the follower's progress.
    let mut node = sending_snapshot();
    node.checkpointed(Snapshot::default());
    step(&mut node, 3, 2, accepted(11));
    assert_eq!(state(&node, 3), ProgressState::Replicate);
}

fn snapshot(index: u64, term: u64) -> Snapshot {
    Snapshot {
        last: entry_id(index, term),
        configuration: Configuration::of_voters((1..=3).map(id)),
    }
}

#[test]
fn a_snapshot_that_the_log_covers_at_most_advances_the_commit_index() {
    let mut node = solo(1, 3, &[1, 1, 1, 1], 1);
    step(&mut node, 2, 1, heartbeat(2, 1));
    let mut take = |index: u64, term: u64| {
        let body = Body::Snapshot { snapshot: snapshot(index, term) };
        node.step(Message { from: id(2), to: id(1), term: Term(1), body }).unwrap();
        let mut ready = Ready::default();
        node.ready(&mut ready);
        assert_eq!(ready.snapshot, None, "the state is not needed");
        node.persisted(ready.number);
        if let Some(last) = ready.committed.last() {
            node.applied(last.index);
        }
        let mut messages = ready.messages_now;
        messages.append(&mut ready.messages_after_persist);
        (outcome(&messages), node.status().last.index, node.commit())
    };
    let accepted = |index| AppendOutcome::Accepted { matched: Index(index) };
    assert_eq!(take(1, 1), (accepted(2), Index(4), Index(2)));
    assert_eq!(take(3, 1), (accepted(3), Index(4), Index(3)));
}

#[test]
fn a_snapshot_replaces_the_log_and_the_configuration() {
    let mut node = solo(1, 3, &[1, 1, 1], 1);
    let configuration = Configuration {
        voters: vec![id(2), id(4)],
        voters_outgoing: vec![id(1), id(2)],
        learners: vec![id(3)],
        learners_next: vec![id(1)],
        is_auto_leave: true,
    };
    let snapshot = Snapshot { last: entry_id(9, 2), configuration: configuration.clone() };
    let body = Body::Snapshot { snapshot: snapshot.clone() };
    node.step(Message { from: id(2), to: id(1), term: Term(2), body }).unwrap();
    assert!(node.check_may_campaign().is_err(), "not before it is installed");
    let mut ready = Ready::default();
    node.ready(&mut ready);
    assert_eq!(ready.snapshot, Some(snapshot));
    assert!(ready.committed.is_empty());
    assert!(ready.messages_now.is_empty(), "the response waits for the installation");
    assert_eq!(ready.messages_after_persist.len(), 1);
    assert_eq!(node.check_may_campaign(), Err(raft::CampaignError::StateIncomplete));
    node.persisted(ready.number);
    assert_eq!(node.check_may_campaign(), Ok(()));
    let status = node.status();
    assert_eq!(status.configuration, configuration);
    assert_eq!((status.last, status.commit), (entry_id(9, 2), Index(9)));
    assert_eq!((status.applied, status.persisted), (Index(9), Index(9)));
}

#[test]
fn a_non_member_installs_a_snapshot_and_never_campaigns() {
    let mut non_member = solo(4, 0, &[], 0);
    step(&mut non_member, 2, 1, Body::Snapshot { snapshot: snapshot(5, 1) });
    assert_eq!(non_member.status().applied, Index(5));
    for _ in 0..50 {
        non_member.tick();
    }
    assert_eq!(non_member.soft_state().role, Role::Follower);
    let mut learner = solo(4, 0, &[], 0);
    let mut with_learner = snapshot(5, 1);
    with_learner.configuration.learners = vec![id(4)];
    step(&mut learner, 2, 1, Body::Snapshot { snapshot: with_learner });
    assert_eq!(learner.status().configuration.learners, [id(4)]);
}

#[test]
fn compacted_entries_are_unavailable_and_older_checkpoints_are_ignored() {
    let mut cluster = compacted();
    let node = cluster.node(1);
    let mut out = Vec::new();
    assert_eq!(node.entries(Index(11), 10, &mut out), Err(raft::LogError::Compacted));
    assert_eq!(node.entries(Index(12), 10, &mut out), Err(raft::LogError::Unavailable));
    assert_eq!(node.term_of(Index(11)), Some(Term(1)));
    assert_eq!(node.term_of(Index(10)), None);
    assert_eq!(node.term_of(Index(12)), None);
    node.checkpointed(Snapshot { last: entry_id(3, 1), ..Snapshot::default() });
    cluster.are_snapshots_held = true;
    cluster.heal();
    cluster.tick(3);
    let Body::Snapshot { snapshot } = &cluster.held_snapshots[0].message.body else { panic!() };
    assert_eq!(snapshot.last, entry_id(11, 1), "an older checkpoint replaces no newer one");
}

#[test]
fn snapshots_in_quick_succession_survive_a_crash_at_each_step() {
    // Crash before the Ready (0), before the sync (1) or after the sync (2).
    for crash_at in 0..3 {
        let mut cluster = compacted();
        cluster.are_snapshots_held = true;
        cluster.replicas.get_mut(&3).unwrap().is_sync_held = true;
        cluster.heal();
        cluster.tick(3);
        let first = cluster.held_snapshots.pop().unwrap();
        cluster.propose(1, "x");
        assert!(cluster.checkpoint(1, 0));
        cluster.node(1).report_snapshot(id(3), SnapshotOutcome::Failed);
        cluster.tick(3);
        let second = cluster.held_snapshots.pop().unwrap();
        cluster.deliver(first);
        if 0 < crash_at {
            cluster.pump(3);
        }
        cluster.deliver(second);
        if 0 < crash_at {
            cluster.pump(3);
            assert_eq!(cluster.status(3).applied, Index(12));
        }
        cluster.replicas.get_mut(&3).unwrap().is_sync_held = false;
        if crash_at == 2 {
            cluster.sync(3);
        }
        cluster.restart(3);
        let expected = if crash_at == 2 { Index(12) } else { Index(0) };
        assert_eq!(cluster.status(3).applied, expected);
        cluster.are_snapshots_held = false;
        cluster.node(1).report_snapshot(id(3), SnapshotOutcome::Failed);
        cluster.tick(5);
        cluster.assert_converged(&[1, 2, 3]);
    }
}

#[test]
fn a_snapshot_overtakes_what_is_being_applied() {
    let mut node = solo(1, 3, &[1, 1, 1], 1);
    node.step(Message { from: id(2), to: id(1), term: Term(1), body: heartbeat(3, 1) }).unwrap();
    let mut ready = Ready::default();
    node.ready(&mut ready);
    let handed: Vec<Entry> = std::mem::take(&mut ready.committed);
    assert_eq!(handed.len(), 3);
    node.applied(Index(1));
    step(&mut node, 2, 1, Body::Snapshot { snapshot: snapshot(9, 1) });
    // A late report of entries from before the snapshot is harmless.
    node.applied(Index(3));
    assert_eq!(node.status().applied, Index(9));
}

#[test]
fn a_state_is_adopted_ahead_of_what_was_handed_out() {
    for given_bytes in [1, 1 << 20] {
        let mut small = config(1);
        small.applying_size_bytes_max = given_bytes;
        let mut node = solo_with(small, 3, &[1, 1, 1, 1, 1], 1);
        let commits =
            |index| Message { from: id(2), to: id(1), term: Term(1), body: heartbeat(index, 1) };
        node.step(commits(4)).unwrap();
        let mut ready = Ready::default();
        node.ready(&mut ready);
        assert_eq!(ready.committed.len(), if given_bytes == 1 { 1 } else { 4 });
        let configuration = Configuration { learners: vec![id(4)], ..snapshot(3, 1).configuration };
        let state = Snapshot { last: entry_id(3, 1), configuration };
        node.snapshot_adopted(&state);
        let status = node.status();
        assert_eq!((status.applied, status.configuration), (Index(3), state.configuration));
        assert_eq!(status.last, entry_id(5, 1), "the log is what it was");
        // The entries after the snapshot follow, each exactly once.
        let mut after: Vec<Index> = ready.committed.iter().map(|entry| entry.index).collect();
        after.retain(|index| Index(3) < *index);
        node.step(commits(5)).unwrap();
        while node.has_ready() {
            node.ready(&mut ready);
            node.persisted(ready.number);
            after.extend(ready.committed.iter().map(|entry| entry.index));
            node.applied(*after.last().unwrap());
        }
        assert_eq!(after, [Index(4), Index(5)]);
        assert_eq!(node.status().applied, Index(5));
    }
}
