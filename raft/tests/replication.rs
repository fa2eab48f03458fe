//! Tests of log replication, the commit rules, flow control and commit notices (messages that carry
//! only a new commit index).

use bytes::Bytes;
use raft::{
    AppendOutcome, Body, ChangeStep, CommitNoticeMode, Config, EntryId, EntryKind, HardState,
    Index, Message, ProgressState, ProposeError, RaftNode, Snapshot, StepError, Term,
};

use crate::harness::solo::*;
use crate::harness::{Cluster, change, config, id};

/// Replica 1 as the newly elected leader of `voters`. Its log had entries of these terms before the
/// election.
fn leader(voters: u64, terms: &[u64], term: u64) -> RaftNode {
    leader_with(config(1), voters, terms, term)
}

fn leader_with(config: Config, voters: u64, terms: &[u64], term: u64) -> RaftNode {
    let mut node = solo_with(config, voters, terms, term);
    make_leader(&mut node);
    node
}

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

fn terms(node: &RaftNode) -> Vec<u64> {
    let status = node.status();
    (status.first.0..=status.last.index.0).map(|i| node.term_of(Index(i)).unwrap().0).collect()
}

fn heartbeat_response(round: u64) -> Body {
    Body::HeartbeatResponse { round, disk: Default::default() }
}

#[test]
fn a_new_leader_appends_an_empty_entry_of_its_term() {
    let mut node = solo(1, 3, &[1, 1], 1);
    let sent = make_leader(&mut node);
    assert_eq!(node.status().last, entry_id(3, 2));
    for peer in [2, 3] {
        assert_eq!(appends(&sent, peer), [(2, 1)]);
    }
}

#[test]
fn an_append_is_accepted_only_after_a_matching_entry() {
    let cases = [
        (entry_id(0, 0), None),
        (entry_id(1, 1), None),
        (entry_id(2, 2), None),
        // The previous entry has a different term. The last entry that could match is (1, 1).
        (entry_id(2, 1), Some(entry_id(1, 1))),
        // The follower's log is too short. Its last entry could match.
        (entry_id(5, 3), Some(entry_id(2, 2))),
    ];
    for (previous, rejected) in cases {
        let mut node = solo(1, 3, &[1, 2], 3);
        let responses = step(&mut node, 2, 3, append(previous, &[], 0));
        let expected = match rejected {
            None => AppendOutcome::Accepted { matched: previous.index },
            Some(hint) => AppendOutcome::Rejected { previous: previous.index, hint },
        };
        assert_eq!(outcome(&responses), expected);
    }
}

#[test]
fn a_conflicting_suffix_is_replaced_and_matching_entries_are_kept() {
    let cases: [(EntryId, &[u64], &[u64]); 7] = [
        (entry_id(2, 2), &[3], &[1, 2, 3]),
        (entry_id(1, 1), &[3, 4], &[1, 3, 4]),
        (entry_id(0, 0), &[1], &[1, 2]),
        (entry_id(0, 0), &[3], &[3]),
        (entry_id(0, 0), &[1, 2], &[1, 2]),
        (entry_id(1, 1), &[2], &[1, 2]),
        (entry_id(0, 0), &[1, 2, 4, 4], &[1, 2, 4, 4]),
    ];
    for (previous, sent, expected) in cases {
        let mut node = solo(1, 3, &[1, 2], 4);
        for _ in 0..2 {
            let responses = step(&mut node, 2, 4, append(previous, sent, 0));
            let matched = Index(previous.index.0 + sent.len() as u64);
            assert_eq!(outcome(&responses), AppendOutcome::Accepted { matched });
            assert_eq!(terms(&node), expected, "{previous:?} {sent:?}");
        }
    }
}

#[test]
fn uncommitted_entries_may_be_replaced() {
    let mut node = solo(1, 3, &[1, 1], 1);
    step(&mut node, 2, 2, append(entry_id(2, 1), &[2, 2], 3));
    assert_eq!(node.commit(), Index(3));
    step(&mut node, 3, 3, append(entry_id(3, 2), &[3], 0));
    assert_eq!(terms(&node), [1, 1, 2, 3]);
    assert_eq!(node.commit(), Index(3));
}

#[test]
fn replacing_a_committed_entry_is_an_error() {
    let cases: [(EntryId, &[u64], u64); 4] = [
        (entry_id(0, 0), &[2, 2], 1),
        (entry_id(1, 1), &[1, 3], 3),
        (entry_id(2, 2), &[3], 2),
        (entry_id(3, 1), &[3], 3),
    ];
    for (previous, sent, index) in cases {
        let mut node = solo(1, 3, &[1, 1, 2, 2], 3);
        step(&mut node, 2, 3, append(entry_id(4, 2), &[], 3));
        let before = terms(&node);
        let body = append(previous, sent, 0);
        let message = Message { from: id(2), to: id(1), term: Term(3), body };
        let conflict = StepError::CommittedConflict { index: Index(index) };
        assert_eq!(node.step(message), Err(conflict));
        assert_eq!(terms(&node), before);
    }
    // Matching committed entries may be sent again from any index, with new entries after them.
    let mut node = solo(1, 3, &[1, 1, 2, 2], 3);
    step(&mut node, 2, 3, append(entry_id(4, 2), &[], 3));
    let responses = step(&mut node, 2, 3, append(entry_id(0, 0), &[1, 1], 0));
    assert_eq!(outcome(&responses), AppendOutcome::Accepted { matched: Index(3) });
    let responses = step(&mut node, 2, 3, append(entry_id(1, 1), &[1, 2, 3], 0));
    assert_eq!(outcome(&responses), AppendOutcome::Accepted { matched: Index(4) });
    assert_eq!(terms(&node), [1, 1, 2, 3]);
}

#[test]
fn malformed_input_is_an_error_and_changes_nothing() {
    let mut node = solo(1, 3, &[1, 1], 2);
    let before = node.status();
    let gap = {
        let mut entries = entries(2, &[2, 2]);
        entries.remove(0);
        Body::Append { previous: entry_id(2, 1), commit: Index(0), entries }
    };
    let bad = [
        gap,
        append(entry_id(2, 1), &[2, 1], 0),
        append(entry_id(2, 1), &[3], 0),
        append(entry_id(0, 1), &[1], 0),
        append(entry_id(u64::MAX, 1), &[], 0),
        Body::Snapshot { snapshot: Snapshot { last: entry_id(5, 3), ..Snapshot::default() } },
        Body::VoteRequest {
            last: entry_id(5, 2),
            committed: EntryId::default(),
            cause: raft::CampaignCause::Timeout,
        },
    ];
    for body in bad {
        let message = Message { from: id(2), to: id(1), term: Term(2), body };
        assert_eq!(node.step(message), Err(StepError::Malformed));
    }
    let sound = |from, to, term| Message {
        from: id(from),
        to: id(to),
        term: Term(term),
        body: heartbeat(0, 1),
    };
    assert_eq!(node.step(sound(2, 3, 2)), Err(StepError::Misaddressed));
    assert_eq!(node.step(sound(1, 1, 2)), Err(StepError::Misaddressed));
    assert_eq!(node.step(sound(0, 1, 2)), Err(StepError::Malformed));
    assert_eq!(node.step(sound(2, 1, 0)), Err(StepError::Malformed));
    assert_eq!(node.step(sound(2, 1, u64::MAX)), Err(StepError::Malformed));
    let without_voters =
        Body::Snapshot { snapshot: Snapshot { last: entry_id(5, 2), ..Snapshot::default() } };
    let message = Message { from: id(2), to: id(1), term: Term(2), body: without_voters };
    assert_eq!(node.step(message), Err(StepError::Malformed));
    assert_eq!(node.status(), before);
    node.step(sound(2, 1, 2)).unwrap();
    assert_eq!(node.step(sound(3, 1, 2)), Err(StepError::TwoLeaders));
    let mut leader = leader(3, &[], 0);
    let far = Message { from: id(2), to: id(1), term: Term(1), body: accepted(9) };
    assert_eq!(leader.step(far), Err(StepError::Malformed));
}

#[test]
fn a_followers_commit_index_is_capped_by_its_log_and_never_decreases() {
    let cases = [(1, 1), (2, 2), (3, 2), (99, 2)];
    for (commit, expected) in cases {
        let mut node = solo(1, 3, &[1], 1);
        step(&mut node, 2, 1, append(entry_id(1, 1), &[1], commit));
        assert_eq!(node.commit(), Index(expected));
        step(&mut node, 2, 1, append(entry_id(2, 1), &[], 0));
        step(&mut node, 2, 1, heartbeat(0, 1));
        assert_eq!(node.commit(), Index(expected));
    }
    // Entries beyond the append may differ from the leader's, so they stay uncommitted.
    let mut node = solo(1, 3, &[1, 1, 1], 2);
    step(&mut node, 2, 2, append(entry_id(0, 0), &[1], 3));
    assert_eq!(node.commit(), Index(1));
}

#[test]
fn only_entries_of_the_current_term_are_committed_by_counting() {
    // Raft thesis, figure 3.7: entry 2 of term 2 is on a majority but can still be replaced.
    let mut node = leader(3, &[1, 2], 2);
    assert_eq!(node.status().term, Term(3));
    step(&mut node, 2, 3, accepted(2));
    assert_eq!(node.commit(), Index(0));
    step(&mut node, 2, 3, accepted(3));
    assert_eq!(node.commit(), Index(3));
}

#[test]
fn committing_an_entry_commits_all_before_it() {
    for before in [&[1u64][..], &[1, 1], &[1, 2, 2]] {
        let mut node = leader(3, before, 2);
        propose(&mut node, 1);
        drain(&mut node);
        let last = before.len() as u64 + 2;
        step(&mut node, 3, 3, accepted(last));
        assert_eq!(node.commit(), Index(last));
    }
}

#[test]
fn the_commit_index_in_a_heartbeat_is_capped_by_the_match_index() {
    let mut node = leader(3, &[], 0);
    let sent = step(&mut node, 2, 1, accepted(1));
    let commit_of = |message: &Message| match message.body {
        Body::Commit { commit, .. } => Some(commit.0),
        _ => None,
    };
    assert_eq!(sent.iter().filter_map(commit_of).collect::<Vec<_>>(), [1], "to 2; 3 is probed");
    node.tick();
    let heartbeats = drain(&mut node);
    let commit_of = |message: &Message| match message.body {
        Body::Heartbeat { commit, .. } => Some((message.to.0, commit.0)),
        _ => None,
    };
    assert_eq!(heartbeats.iter().filter_map(commit_of).collect::<Vec<_>>(), [(2, 1), (3, 0)]);
}

#[test]
fn a_commit_notice_gets_a_response_only_on_a_mismatch() {
    let commit = |previous, commit| Body::Commit { previous, commit: Index(commit) };
    let mut node = solo(1, 3, &[1, 1, 2], 2);
    assert_eq!(step(&mut node, 2, 2, commit(entry_id(2, 1), 1)), []);
    assert_eq!(node.commit(), Index(1));
    // Entries after `previous` may come from another leader.
    assert_eq!(step(&mut node, 2, 2, commit(entry_id(2, 1), 3)), []);
    assert_eq!(node.commit(), Index(2));
    assert_eq!(step(&mut node, 2, 2, commit(entry_id(2, 1), 1)), []);
    assert_eq!(node.commit(), Index(2), "never back");
    let responses = step(&mut node, 2, 2, commit(entry_id(5, 2), 5));
    let hint = entry_id(3, 2);
    assert_eq!(outcome(&responses), AppendOutcome::Rejected { previous: Index(5), hint });
    let responses = step(&mut node, 3, 1, commit(entry_id(2, 1), 2));
    let Err(error) = node.step(Message {
        from: id(2),
        to: id(1),
        term: Term(2),
        body: commit(entry_id(u64::MAX, 1), 1),
    }) else {
        panic!("an impossible index was accepted");
    };
    let is_notified = matches!(responses[..], [Message { body: Body::StaleTerm, .. }]);
    assert!(is_notified, "a stale leader is notified: {responses:?}");
    assert_eq!(error, StepError::Malformed);
    assert_eq!(node.commit(), Index(2));
}

#[test]
fn every_kind_of_divergent_log_is_repaired() {
    // Raft thesis, figure 3.6: the logs of a leader and six followers.
    let leader_terms = [1, 1, 1, 4, 4, 5, 5, 6, 6, 6];
    let followers: [&[u64]; 6] = [
        &[1, 1, 1, 4, 4, 5, 5, 6, 6],
        &[1, 1, 1, 4],
        &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6],
        &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7],
        &[1, 1, 1, 4, 4, 4, 4],
        &[1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3],
    ];
    for follower in followers {
        let mut cluster = Cluster::new(3);
        for (number, terms) in [(1, &leader_terms[..]), (2, follower), (3, &[][..])] {
            let replica = cluster.replicas.get_mut(&number).unwrap();
            replica.disk.entries = entries(0, terms);
            replica.disk.hard_state = HardState { term: Term(7), vote: None, commit: Index(0) };
            cluster.restart(number);
        }
        // Replica 3 has an empty log, so it grants the vote that replica 2 may refuse.
        cluster.elect(1);
        cluster.propose(1, "x");
        cluster.tick(1);
        cluster.assert_converged(&[1, 2, 3]);
        assert_eq!(cluster.status(2).last.index, Index(12));
    }
}

#[test]
fn backtracking_skips_whole_terms_on_both_sides() {
    // (leader's terms, follower's terms, maximum number of rejections)
    let cases: [(&[u64], &[u64], usize); 4] = [
        (&[1, 1, 1, 1, 1, 1, 1, 1, 1, 6], &[1, 2, 2, 2, 2, 2, 2, 2, 2, 2], 2),
        (&[1, 3, 3, 3, 3, 3, 3, 3, 3, 6], &[1, 2, 2, 2, 2, 2, 2, 2, 2, 2], 1),
        (&[1, 1, 4, 4, 4, 5, 5, 5, 5, 5], &[1, 1, 2, 2, 2, 2, 3, 3, 3, 3], 1),
        (&[1, 1, 1, 3, 3, 3, 5, 5, 5, 6], &[1, 1, 1, 2, 2, 2, 4, 4, 4, 4], 2),
    ];
    for (own, other, rejections_max) in cases {
        let mut cluster = Cluster::new(3);
        for (number, terms) in [(1, own), (2, other), (3, &[][..])] {
            let replica = cluster.replicas.get_mut(&number).unwrap();
            replica.disk.entries = entries(0, terms);
            replica.disk.hard_state = HardState { term: Term(7), vote: None, commit: Index(0) };
            cluster.restart(number);
        }
        cluster.node(1).campaign().unwrap();
        let mut rejections = 0;
        loop {
            for number in 1..=3 {
                cluster.pump(number);
                cluster.sync(number);
                cluster.apply(number, 99);
            }
            let Some(envelope) = cluster.network.pop_front() else { break };
            let is_rejection = matches!(
                envelope.message,
                Message {
                    from,
                    body: Body::AppendResponse { outcome: AppendOutcome::Rejected { .. }, .. },
                    ..
                } if from == id(2)
            );
            rejections += usize::from(is_rejection);
            cluster.deliver(envelope);
        }
        cluster.tick(1);
        cluster.assert_converged(&[1, 2, 3]);
        assert!(rejections <= rejections_max, "{rejections} for {own:?} {other:?}");
    }
}

#[test]
fn reordered_repeated_and_delayed_messages_are_harmless() {
    let mut cluster = Cluster::with_leader(3);
    for number in 0..6 {
        let data = format!("{number}").into();
        cluster.node(1).propose(EntryKind::Command, data).unwrap();
        cluster.pump(1);
        cluster.sync(1);
    }
    let mut envelopes: Vec<_> = cluster.network.drain(..).collect();
    envelopes.reverse();
    let copies = envelopes.clone();
    for envelope in envelopes.into_iter().chain(copies) {
        cluster.deliver(envelope);
        cluster.pump(2);
        cluster.sync(2);
    }
    let mut responses: Vec<_> = cluster.network.drain(..).collect();
    responses.reverse();
    for envelope in responses {
        cluster.deliver(envelope);
    }
    cluster.settle();
    cluster.tick(3);
    cluster.assert_converged(&[1, 2, 3]);
    assert_eq!(cluster.commands(), ["0", "1", "2", "3", "4", "5"]);
}

#[test]
fn a_follower_refuses_a_proposal_and_names_the_leader() {
    let mut cluster = Cluster::with_leader(3);
    let refused = cluster.node(2).propose(EntryKind::Command, "x".into());
    assert_eq!(refused, Err(ProposeError::NotLeader { leader: Some(id(1)) }));
    let mut candidate = solo(1, 3, &[], 0);
    candidate.campaign().unwrap();
    let refused = candidate.propose(EntryKind::Command, "x".into());
    assert_eq!(refused, Err(ProposeError::NotLeader { leader: None }));
    assert_eq!(candidate.status().last.index, Index(0));
}

#[test]
fn uncommitted_bytes_are_bounded_until_a_quorum_acknowledges() {
    let config = Config { uncommitted_size_bytes_max: 1000, ..config(1) };
    let mut node = leader_with(config, 3, &[], 0);
    propose(&mut node, 5000);
    let refused = node.propose(EntryKind::Command, "x".into());
    assert_eq!(refused, Err(ProposeError::TooManyUncommitted));
    drain(&mut node);
    assert!(node.propose(EntryKind::Command, "x".into()).is_err());
    step(&mut node, 2, 1, accepted(2));
    node.propose(EntryKind::Command, "x".into()).unwrap();
    // The count of uncommitted bytes restarts at 0 in a new term.
    propose(&mut node, 900);
    step(&mut node, 2, 5, Body::StaleTerm);
    make_leader(&mut node);
    propose(&mut node, 900);
}

/// A group of three, led by replica 1, with a limit of 1000 unapplied bytes. Replica `number` does
/// not apply.
fn with_apply_held(number: u64) -> Cluster {
    let bounded = |number| Config { unapplied_size_bytes_max: 1000, ..config(number) };
    let mut cluster = Cluster::with((1..=3).map(bounded).collect(), 1..=3);
    cluster.elect(1);
    cluster.replicas.get_mut(&number).unwrap().is_apply_held = true;
    cluster
}

/// This happens when a disk accepts log writes but not page writes. Acknowledged entries would pile
/// up in memory.
#[test]
fn a_follower_whose_apply_is_behind_holds_a_bounded_log() {
    let mut cluster = with_apply_held(3);
    for _ in 0..50 {
        propose(cluster.node(1), 100);
        cluster.settle();
        cluster.tick(10);
        cluster.settle();
    }
    let (leader, held) = (cluster.status(1), cluster.status(3));
    assert_eq!(leader.commit, leader.last.index, "the others go on without it");
    assert!(held.applied < held.commit && held.last.index < leader.last.index, "{held:?}");
    assert!(cluster.node(3).log_size_bytes() < 1000 + 2 * 200);
    cluster.replicas.get_mut(&3).unwrap().is_apply_held = false;
    for _ in 0..5 {
        cluster.settle();
        cluster.tick(10);
    }
    cluster.settle();
    cluster.assert_converged(&[1, 2, 3]);
}

#[test]
fn a_leader_whose_apply_is_behind_refuses_proposals() {
    let mut cluster = with_apply_held(1);
    let proposed = (0..50).take_while(|_| {
        let taken = cluster.node(1).propose(EntryKind::Command, vec![0; 100].into());
        cluster.settle();
        taken.is_ok()
    });
    assert!((5..15).contains(&proposed.count()));
    cluster.replicas.get_mut(&1).unwrap().is_apply_held = false;
    cluster.settle();
    propose(cluster.node(1), 100);
}

#[test]
fn removing_a_member_shrinks_the_quorum() {
    let mut cluster = Cluster::with_leader(4);
    cluster
        .node(1)
        .propose_configuration(
            &change([ChangeStep::Remove(id(4))]),
            crate::harness::encode(&change([ChangeStep::Remove(id(4))])),
        )
        .unwrap();
    cluster.settle();
    // Three of four replicas committed the removal. From now on, two of three suffice.
    cluster.isolate(3);
    cluster.isolate(4);
    let before = cluster.status(1).commit;
    let entry = cluster.propose(1, "x");
    assert!(before < entry.index);
    assert_eq!(cluster.status(1).commit, entry.index);
}

#[test]
fn entries_after_a_removal_commit_as_soon_as_it_is_applied() {
    let mut cluster = Cluster::with_leader(4);
    cluster.replicas.get_mut(&1).unwrap().is_apply_held = true;
    let removal = cluster.change(1, &change([ChangeStep::Remove(id(4))]));
    cluster.isolate(3);
    cluster.isolate(4);
    let entry = cluster.propose(1, "x");
    assert_eq!(cluster.status(1).commit, removal.index, "two of four");
    cluster.replicas.get_mut(&1).unwrap().is_apply_held = false;
    cluster.settle();
    assert_eq!(cluster.status(1).commit, entry.index, "two of three, by the removal alone");
}

#[test]
fn a_follower_applies_committed_entries_before_its_own_sync() {
    let mut cluster = Cluster::with_leader(3);
    cluster.replicas.get_mut(&3).unwrap().is_sync_held = true;
    let entry = cluster.propose(1, "x");
    cluster.tick(1);
    let status = cluster.status(3);
    assert_eq!(status.applied, entry.index);
    assert!(status.persisted < entry.index);
    assert_eq!(peer_status(cluster.node(1), 3).matched, Index(1), "and acknowledges nothing");
}

#[test]
fn a_new_leader_probes_every_follower_from_the_end_of_its_log() {
    let mut node = solo(1, 3, &[1, 1], 1);
    make_leader(&mut node);
    for peer in [2, 3] {
        let status = peer_status(&node, peer);
        assert_eq!(status.state, ProgressState::Probe);
        assert_eq!((status.matched, status.next), (Index(0), Index(3)));
    }
}

#[test]
fn a_probe_waits_for_an_append_or_heartbeat_response() {
    let mut node = leader(3, &[], 0);
    for _ in 0..3 {
        propose(&mut node, 1);
        assert!(appends(&drain(&mut node), 2).is_empty(), "one append is in flight");
    }
    node.tick();
    let heartbeats = drain(&mut node);
    assert!(appends(&heartbeats, 2).is_empty());
    let sent = step(&mut node, 2, 1, heartbeat_response(1));
    assert_eq!(appends(&sent, 2), [(0, 4)], "one retry per heartbeat");
    let again = step(&mut node, 2, 1, heartbeat_response(1));
    assert!(appends(&again, 2).is_empty());
    step(&mut node, 2, 1, accepted(4));
    assert_eq!(state(&node, 2), ProgressState::Replicate);
    propose(&mut node, 1);
    drain(&mut node);
    node.report_unreachable(id(2));
    assert_eq!(state(&node, 2), ProgressState::Probe);
    assert_eq!(peer_status(&node, 2).next, Index(5));
}

#[test]
fn appends_are_pipelined() {
    let mut node = leader(3, &[], 0);
    step(&mut node, 2, 1, accepted(1));
    for number in 1..5 {
        propose(&mut node, 1);
        assert_eq!(appends(&drain(&mut node), 2), [(number, 1)]);
    }
    assert_eq!(peer_status(&node, 2).next, Index(6));
    assert_eq!(peer_status(&node, 2).matched, Index(1));
}

#[test]
fn the_window_is_bounded_in_appends_and_in_bytes() {
    let by_count = Config { inflight_count_max: 3, ..config(1) };
    let by_size = Config { append_size_bytes_max: 100, inflight_size_bytes_max: 300, ..config(1) };
    for config in [by_count, by_size] {
        let mut node = leader_with(config, 3, &[], 0);
        step(&mut node, 2, 1, accepted(1));
        let mut sent = 0;
        for _ in 0..10 {
            propose(&mut node, 68);
            sent += appends(&drain(&mut node), 2).len();
        }
        assert_eq!(sent, 3);
        assert_eq!(peer_status(&node, 2).inflight_count, 3);
        assert!(appends(&step(&mut node, 2, 1, accepted(1)), 2).is_empty(), "stale: frees nothing");
        let more = appends(&step(&mut node, 2, 1, accepted(3)), 2);
        assert!(!more.is_empty(), "two are acknowledged, so the window moves");
        assert!(peer_status(&node, 2).inflight_count <= 3);
        step(&mut node, 2, 1, accepted(11));
        assert_eq!(peer_status(&node, 2).inflight_count, 0);
    }
}

#[test]
fn heartbeats_recover_lost_appends() {
    for inflight_count_max in [1, 100] {
        let configs = (1..=3).map(|number| Config { inflight_count_max, ..config(number) });
        let mut cluster = Cluster::with(configs.collect(), 1..=3);
        cluster.elect(1);
        cluster.propose(1, "a");
        cluster.cut(1, 2);
        for data in ["b", "c", "d"] {
            cluster.propose(1, data);
        }
        assert_eq!(state(cluster.node(1), 2), ProgressState::Replicate);
        cluster.heal();
        cluster.tick(3);
        cluster.assert_converged(&[1, 2, 3]);
        assert_eq!(state(cluster.node(1), 2), ProgressState::Replicate);
    }
}

#[test]
fn an_append_is_bounded_and_carries_at_least_one_entry() {
    let config = Config { append_size_bytes_max: 300, ..config(1) };
    let mut node = leader_with(config, 3, &[], 0);
    step(&mut node, 2, 1, accepted(1));
    for size_bytes in [68, 68, 68, 68, 9000, 68] {
        propose(&mut node, size_bytes);
    }
    assert_eq!(appends(&drain(&mut node), 2), [(1, 3), (4, 1), (5, 1), (6, 1)]);
}

/// The receiver and the commit index of each commit notice.
fn commits(messages: &[Message]) -> Vec<(u64, u64)> {
    let commit_of = |message: &Message| match message.body {
        Body::Commit { commit, .. } => Some((message.to.0, commit.0)),
        _ => None,
    };
    messages.iter().filter_map(commit_of).collect()
}

/// Replica 1 as the leader of three. Follower 2 has the whole log and accepts piggybacked commits.
fn leader_with_piggybacked_notices() -> RaftNode {
    let mut node = leader(3, &[], 0);
    step(&mut node, 2, 1, accepted(1));
    node.set_commit_notice_mode(id(2), CommitNoticeMode::Piggybacked);
    assert_eq!(drain(&mut node), []);
    assert!(!node.has_unsent_commit());
    node
}

#[test]
fn a_piggybacked_commit_index_travels_with_the_next_entry() {
    let mut node = leader_with_piggybacked_notices();
    propose(&mut node, 1);
    drain(&mut node);
    assert_eq!(commits(&step(&mut node, 2, 1, accepted(2))), []);
    assert!(node.commit() == Index(2) && node.has_unsent_commit());
    propose(&mut node, 1);
    let sent = drain(&mut node);
    let is_notified =
        |message: &Message| matches!(message.body, Body::Append { commit: Index(2), .. });
    assert!(sent.iter().any(is_notified), "{sent:?}");
    assert!(!node.has_unsent_commit());
}

#[test]
fn a_commit_that_a_follower_waits_for_is_sent_immediately() {
    let mut node = leader_with_piggybacked_notices();
    propose(&mut node, 1);
    node.expedite_commit(id(2));
    drain(&mut node);
    assert_eq!(commits(&step(&mut node, 2, 1, accepted(2))), [(2, 2)], "its own proposal");
    propose(&mut node, 1);
    drain(&mut node);
    assert_eq!(commits(&step(&mut node, 2, 1, accepted(3))), []);
    // For a read, the follower must be able to apply up to the read index.
    assert_eq!(commits(&read_at(&mut node, 2, 2)), [(2, 3)]);
}

#[test]
fn a_deferred_commit_is_sent_on_broadcast_or_a_change_of_mode() {
    for trigger in [RaftNode::broadcast_commit as fn(&mut RaftNode), |node| {
        node.set_commit_notice_mode(id(2), CommitNoticeMode::Immediate)
    }] {
        let mut node = leader_with_piggybacked_notices();
        propose(&mut node, 1);
        drain(&mut node);
        step(&mut node, 2, 1, accepted(2));
        trigger(&mut node);
        assert_eq!(commits(&drain(&mut node)), [(2, 2)]);
        assert!(!node.has_unsent_commit());
    }
}

#[test]
fn the_commit_of_a_configuration_change_is_sent_immediately() {
    let mut node = leader_with_piggybacked_notices();
    let steps = change([ChangeStep::Remove(id(2))]);
    node.propose_configuration(&steps, Bytes::from_static(b"x")).unwrap();
    drain(&mut node);
    assert_eq!(commits(&step(&mut node, 2, 1, accepted(2))), [(2, 2)]);
}
