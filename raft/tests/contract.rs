//! Tests of the contract between a Raft node and the code that drives it: which messages wait for a
//! disk sync, overlapping writes, restarts, reports that the leader is down, and members that join.

use raft::{
    AppendOutcome, Body, ChangeStep, Config, Configuration, EntryId, EntryKind, HardState, Index,
    Message, RaftNode, Ready, ReadyNumber, Role, Term, Verdict,
};

use crate::harness::solo::*;
use crate::harness::{Cluster, change, config, id};

fn message(from: u64, term: u64, body: Body) -> Message {
    Message { from: id(from), to: id(1), term: Term(term), body }
}

fn take(node: &mut RaftNode) -> Ready {
    let mut ready = Ready::default();
    node.ready(&mut ready);
    ready
}

fn kinds(messages: &[Message]) -> Vec<&'static str> {
    let kind = |message: &Message| match message.body {
        Body::PreVoteRequest { .. } => "pre-vote request",
        Body::PreVoteResponse { .. } => "pre-vote response",
        Body::VoteRequest { .. } => "vote request",
        Body::VoteResponse { .. } => "vote response",
        Body::Append { .. } => "append",
        Body::AppendResponse { .. } => "append response",
        Body::Heartbeat { .. } => "heartbeat",
        Body::HeartbeatResponse { .. } => "heartbeat response",
        Body::Snapshot { .. } => "snapshot",
        Body::TimeoutNow => "timeout now",
        Body::TransferRequest { .. } => "transfer request",
        Body::ReadIndexRequest { .. } => "read request",
        Body::ReadIndexResponse { .. } => "read response",
        Body::StaleTerm => "stale term",
        Body::Commit { .. } => "commit",
        Body::CommitOffer { .. } => "commit offer",
    };
    messages.iter().map(kind).collect()
}

#[test]
fn messages_that_claim_durable_state_wait_for_the_sync() {
    // A pending write makes it visible which messages wait for the sync.
    let busy = || {
        let mut node = solo(1, 3, &[], 1);
        node.step(message(2, 1, append(EntryId::default(), &[1], 0))).unwrap();
        let first = take(&mut node);
        assert_eq!(kinds(&first.messages_after_persist), ["append response"]);
        assert!(first.messages_now.is_empty());
        (node, first.number)
    };
    let last = entry_id(9, 1);
    let committed = EntryId::default();
    let cause = raft::CampaignCause::Transfer;
    let waits = [
        (2, append(entry_id(1, 1), &[], 0), "append response"),
        (2, Body::VoteRequest { last, committed, cause }, "vote response"),
        (2, Body::PreVoteRequest { last, committed }, "pre-vote response"),
    ];
    for (term, body, kind) in waits {
        let (mut node, first) = busy();
        node.step(message(2, term, body)).unwrap();
        let second = take(&mut node);
        assert!(second.messages_now.is_empty());
        assert_eq!(kinds(&second.messages_after_persist), [kind]);
        assert!(first <= second.number);
    }
    let (mut node, _) = busy();
    node.step(message(2, 1, heartbeat(0, 1))).unwrap();
    let second = take(&mut node);
    assert_eq!(kinds(&second.messages_now), ["heartbeat response"]);
    assert!(second.messages_after_persist.is_empty());
}

#[test]
fn a_leader_sends_in_parallel_with_its_own_write() {
    let mut node = solo(1, 3, &[], 0);
    make_leader(&mut node);
    step(&mut node, 2, 1, accepted(1));
    step(&mut node, 3, 1, accepted(1));
    node.propose(EntryKind::Command, "x".into()).unwrap();
    let sent = take(&mut node);
    assert_eq!(sent.entries.len(), 1);
    assert_eq!(kinds(&sent.messages_now), ["append", "append"]);
    assert!(sent.messages_after_persist.is_empty());
    // Two followers form a quorum, so the leader's slow disk does not delay the commit.
    step_unsynced(&mut node, message(2, 1, accepted(2)));
    assert_eq!(node.commit(), Index(1));
    step_unsynced(&mut node, message(3, 1, accepted(2)));
    assert_eq!(node.commit(), Index(2));
    assert_eq!(node.status().persisted, Index(1));
}

fn step_unsynced(node: &mut RaftNode, message: Message) {
    node.step(message).unwrap();
    take(node);
}

#[test]
fn only_term_vote_and_entries_need_a_sync() {
    let mut node = solo(1, 3, &[1, 1], 1);
    node.step(message(2, 1, heartbeat(2, 1))).unwrap();
    let ready = take(&mut node);
    assert!(!ready.must_persist());
    assert_eq!((ready.commit, ready.committed.len()), (Index(2), 2));
    assert_eq!(ready.number, ReadyNumber(0));
    node.step(message(2, 2, heartbeat(2, 1))).unwrap();
    let ready = take(&mut node);
    assert!(ready.must_persist());
    let expected = HardState { term: Term(2), vote: None, commit: Index(2) };
    assert_eq!(ready.hard_state, Some(expected));
}

#[test]
fn a_superseded_write_confirms_nothing_even_if_its_entry_returns() {
    let mut node = solo(1, 3, &[], 1);
    let previous = EntryId::default();
    node.step(message(2, 1, append(previous, &[1, 1], 0))).unwrap();
    let first = take(&mut node);
    node.step(message(3, 2, append(previous, &[2], 0))).unwrap();
    let second = take(&mut node);
    node.step(message(2, 3, append(previous, &[1, 1], 0))).unwrap();
    let third = take(&mut node);
    node.persisted(first.number);
    assert_eq!(node.status().persisted, Index(0), "on the disk (1, 2) may be next");
    node.persisted(second.number);
    assert_eq!(node.status().persisted, Index(0));
    node.persisted(third.number);
    assert_eq!(node.status().persisted, Index(2));
}

#[test]
fn the_entries_of_a_ready_overwrite_the_log_from_their_first_index() {
    let mut node = solo(1, 3, &[1, 1, 1, 1], 1);
    let written = |ready: &Ready| {
        ready.entries.iter().map(|entry| (entry.index.0, entry.term.0)).collect::<Vec<_>>()
    };
    node.step(message(2, 2, append(entry_id(4, 1), &[2, 2], 0))).unwrap();
    assert_eq!(written(&take(&mut node)), [(5, 2), (6, 2)]);
    // Append after, inside and before the pending writes.
    node.step(message(2, 2, append(entry_id(6, 2), &[2], 0))).unwrap();
    assert_eq!(written(&take(&mut node)), [(7, 2)]);
    node.step(message(3, 3, append(entry_id(5, 2), &[3], 0))).unwrap();
    assert_eq!(written(&take(&mut node)), [(6, 3)]);
    node.step(message(2, 4, append(entry_id(2, 1), &[4, 4], 0))).unwrap();
    assert_eq!(written(&take(&mut node)), [(3, 4), (4, 4)]);
    // With two appends in one Ready, only the final state of the log is written.
    node.step(message(2, 4, append(entry_id(4, 4), &[4, 4], 0))).unwrap();
    node.step(message(3, 5, append(entry_id(5, 4), &[5], 0))).unwrap();
    assert_eq!(written(&take(&mut node)), [(5, 4), (6, 5)]);
    assert!(!node.has_ready());
}

#[test]
fn a_restart_replays_after_the_checkpoint_and_applies_once() {
    let mut cluster = Cluster::with_leader(3);
    for data in ["a", "b", "c"] {
        cluster.propose(1, data);
    }
    assert!(cluster.checkpoint(1, 1));
    cluster.propose(1, "d");
    // The harness fails if an index is skipped or applied twice, including after a restart from a
    // checkpoint.
    cluster.restart(1);
    assert_eq!(cluster.status(1).applied, Index(4));
    cluster.tick(40);
    let leader = cluster.leader().unwrap();
    cluster.propose(leader, "e");
    cluster.tick(2);
    cluster.assert_converged(&[1, 2, 3]);
    assert_eq!(cluster.commands(), ["a", "b", "c", "d", "e"]);
}

#[test]
fn delayed_ticks_start_one_election_not_many() {
    let mut cluster = Cluster::with_leader(3);
    // However long a member was suspended, its caller counts that as one tick.
    cluster.tick_one(3, 1);
    cluster.settle();
    assert_eq!(cluster.leader(), Some(1));
    assert_eq!(cluster.status(3).term, Term(1));
    let mut node = solo(1, 3, &[], 1);
    for _ in 0..12 {
        node.tick();
    }
    let requests = kinds(&drain(&mut node)).len();
    assert_eq!(requests, 2, "one round of pre-votes");
}

#[test]
fn an_overwritten_proposal_differs_from_its_replacement_by_term() {
    let mut cluster = Cluster::with_leader(3);
    cluster.isolate(1);
    let lost = cluster.node(1).propose(EntryKind::Command, "lost".into()).unwrap();
    cluster.settle();
    cluster.tick(40);
    let leader = cluster.leader().unwrap();
    let kept = cluster.propose(leader, "kept");
    cluster.heal();
    cluster.tick(40);
    let applied: Vec<EntryId> = cluster.history.iter().map(raft::Entry::id).collect();
    assert!(!applied.contains(&lost), "its index holds an entry of another term");
    assert!(applied.contains(&kept));
    assert!(applied.iter().any(|id| id.index == lost.index));
}

// Failover hints.

fn hinted(seed: u64) -> RaftNode {
    let config = Config {
        hint_delay_ticks_max: 5,
        hint_retry_ticks_min: 2,
        hint_retry_ticks_max: 10,
        election_timeout_ticks: 1000,
        seed,
        ..config(1)
    };
    let mut node = solo_with(config, 3, &[], 1);
    step(&mut node, 2, 1, heartbeat(0, 1));
    node.peer_unreachable_hint(id(2));
    node
}

#[test]
fn a_failover_hint_starts_at_most_five_pre_votes() {
    for seed in 0..50 {
        let mut node = hinted(seed);
        assert_eq!(node.soft_state().leader, None, "votes are free at once");
        let mut requested_at = Vec::new();
        for tick in 1..200 {
            node.tick();
            let requests = drain(&mut node);
            if !requests.is_empty() {
                assert_eq!(kinds(&requests), ["pre-vote request"; 2]);
                requested_at.push(tick);
                for from in [2, 3] {
                    step(&mut node, from, 1, pre_vote(Verdict::Refused));
                }
            }
        }
        assert_eq!(requested_at.len(), 5, "{requested_at:?}");
        assert!(requested_at[0] <= 6);
        for pair in requested_at.windows(2) {
            assert!((3..=11).contains(&(pair[1] - pair[0])), "{requested_at:?}");
        }
        assert_eq!(node.soft_state().term, Term(1));
    }
}

#[test]
fn a_failover_hint_is_postponed_by_granting_a_pre_vote() {
    let mut node = hinted(1);
    for _ in 0..40 {
        let body = Body::PreVoteRequest { last: entry_id(9, 1), committed: EntryId::default() };
        let sent = step(&mut node, 3, 2, body);
        assert_eq!(kinds(&sent), ["pre-vote response"]);
        node.tick();
        node.tick();
        assert!(drain(&mut node).is_empty());
    }
}

#[test]
fn a_failover_hint_ends_with_a_heartbeat_and_is_ignored_for_a_follower() {
    let mut node = hinted(1);
    step(&mut node, 2, 1, heartbeat(0, 2));
    for _ in 0..50 {
        node.tick();
    }
    assert!(drain(&mut node).is_empty());
    node.peer_unreachable_hint(id(3));
    assert_eq!(node.soft_state().leader, Some(id(2)));
}

#[test]
fn a_failover_hint_elects_a_leader_long_before_the_timeout() {
    let configs = (1..=3).map(|number| Config { election_timeout_ticks: 100, ..config(number) });
    let mut cluster = Cluster::with(configs.collect(), 1..=3);
    cluster.elect(1);
    cluster.crash(1);
    cluster.node(2).peer_unreachable_hint(id(1));
    cluster.node(3).peer_unreachable_hint(id(1));
    cluster.tick(20);
    assert!(cluster.leader().is_some_and(|leader| leader != 1));
}

/// Both candidates vote for themselves and the third voter is down, so neither wins or loses.
#[test]
fn a_failover_hint_retries_a_split_vote_long_before_the_timeout() {
    for seed in 0..50 {
        let config = |number| Config {
            election_timeout_ticks: 100,
            hint_delay_ticks_max: 0,
            hint_retry_ticks_min: 2,
            hint_retry_ticks_max: 10,
            seed: 3 * seed + number,
            ..config(number)
        };
        let mut cluster = Cluster::with((1..=3).map(config).collect(), 1..=3);
        cluster.elect(1);
        cluster.crash(1);
        cluster.node(2).peer_unreachable_hint(id(1));
        cluster.node(3).peer_unreachable_hint(id(1));
        // Each gets the other's pre-vote before its request, so neither withdraws.
        cluster.cut(2, 3);
        cluster.tick(1);
        cluster.heal();
        for (from, to) in [(2, 3), (3, 2)] {
            let (term, body) = (Term(2), pre_vote(Verdict::Granted));
            cluster.node(to).step(Message { from: id(from), to: id(to), term, body }).unwrap();
        }
        cluster.settle();
        assert_eq!([2, 3].map(|number| cluster.role(number)), [Role::Candidate; 2]);
        cluster.tick(45);
        assert!(cluster.leader().is_some(), "seed {seed}: the split vote was not retried");
    }
}

/// The outstanding votes may be waiting for slow disks.
#[test]
fn a_failover_hint_does_not_interrupt_an_election_without_refusals() {
    let mut node = hinted(1);
    while node.soft_state().role != Role::PreCandidate {
        node.tick();
    }
    drain(&mut node);
    step(&mut node, 3, 2, pre_vote(Verdict::Granted));
    let campaigns_within = |node: &mut RaftNode, ticks: u32| {
        (0..ticks).any(|_| {
            node.tick();
            !drain(node).is_empty()
        })
    };
    assert!(!campaigns_within(&mut node, 80));
    assert_eq!(node.soft_state().role, Role::Candidate);
    step(&mut node, 3, 2, vote(Verdict::Refused));
    assert!(campaigns_within(&mut node, 11));
    assert_eq!(node.soft_state().role, Role::PreCandidate);
}

// Incomplete state.

#[test]
fn a_replica_with_incomplete_state_does_not_campaign() {
    let mut node = solo(1, 3, &[1], 1);
    let incomplete = raft::LocalHealth { is_state_incomplete: true, ..Default::default() };
    node.set_health(incomplete);
    assert!(node.campaign().is_err());
    let campaigns = |node: &mut RaftNode| {
        (0..40).any(|_| {
            node.tick();
            !drain(node).is_empty()
        })
    };
    assert!(!campaigns(&mut node));
    // The replica does not campaign on `TimeoutNow` either.
    step(&mut node, 2, 1, heartbeat(0, 1));
    let sent = step(&mut node, 2, 1, Body::TimeoutNow);
    assert!(matches!(sent[..], [Message { body: Body::TransferRequest { .. }, .. }]), "{sent:?}");
    assert_eq!(node.soft_state().role, Role::Follower);
    node.set_health(raft::LocalHealth::default());
    assert!(campaigns(&mut node));
}

// Members that join.

#[test]
fn an_unknown_replica_gets_votes_but_counts_in_no_quorum() {
    let mut node = solo(1, 3, &[], 1);
    let body = Body::VoteRequest {
        last: entry_id(1, 1),
        committed: EntryId::default(),
        cause: raft::CampaignCause::Timeout,
    };
    let sent = step(&mut node, 9, 2, body);
    let granted = |message: &Message| {
        matches!(message.body, Body::VoteResponse { verdict: Verdict::Granted, .. })
    };
    assert!(sent.iter().any(granted));
    let mut leader = solo(1, 3, &[], 0);
    make_leader(&mut leader);
    for non_member in 7..=9 {
        step(&mut leader, non_member, 1, accepted(1));
    }
    assert_eq!(leader.commit(), Index(0));
}

#[test]
fn a_lagging_voter_can_elect_a_member_it_does_not_know_yet() {
    // Replica 4 joins while 3 is isolated. After 1 crashes, a quorum needs 2, 3 and 4.
    let mut cluster = Cluster::with_leader(3);
    cluster.isolate(3);
    cluster.change(1, &change([ChangeStep::AddVoter(id(4))]));
    cluster.add_replica(config(4));
    cluster.isolate(3);
    assert!(cluster.checkpoint(1, 9));
    cluster.tick(5);
    cluster.crash(1);
    cluster.heal();
    cluster.tick(60);
    let leader = cluster.leader().unwrap();
    cluster.propose(leader, "x");
    cluster.tick(3);
    cluster.assert_converged(&[2, 3, 4]);
}

#[test]
fn a_new_member_needs_a_snapshot_before_it_accepts_entries() {
    let mut cluster = Cluster::with_leader(3);
    cluster.change(1, &change([ChangeStep::AddVoter(id(4))]));
    cluster.add_replica(config(4));
    cluster.tick(5);
    let status = cluster.status(4);
    assert_eq!((status.applied, status.last), (Index(0), EntryId::default()));
    assert_eq!(status.configuration, Configuration::default());
    assert!(cluster.checkpoint(1, 9));
    cluster.tick(3);
    assert_eq!(cluster.status(4).configuration, cluster.status(1).configuration);
    cluster.assert_converged(&[1, 2, 3, 4]);
}

// Durability and batching.

#[test]
fn a_replica_acknowledges_only_after_its_sync() {
    let mut cluster = Cluster::with_leader(3);
    for number in [2, 3] {
        cluster.replicas.get_mut(&number).unwrap().is_sync_held = true;
    }
    let entry = cluster.propose(1, "x");
    assert!(cluster.status(1).commit < entry.index);
    cluster.crash(2);
    cluster.crash(3);
    cluster.replicas.get_mut(&2).unwrap().is_sync_held = false;
    cluster.replicas.get_mut(&3).unwrap().is_sync_held = false;
    cluster.restart(2);
    cluster.restart(3);
    assert_eq!(cluster.status(2).last.index, Index(1), "what was not synced is gone");
    cluster.tick(40);
    let leader = cluster.leader().unwrap();
    cluster.propose(leader, "y");
    cluster.tick(2);
    cluster.assert_converged(&[1, 2, 3]);
}

#[test]
fn messages_of_one_step_share_appends() {
    let mut node = solo(1, 3, &[], 0);
    make_leader(&mut node);
    step(&mut node, 2, 1, accepted(1));
    for _ in 0..100 {
        node.propose(EntryKind::Command, "x".into()).unwrap();
    }
    let sent = take(&mut node).messages_now;
    let counts: Vec<usize> = sent
        .iter()
        .filter_map(|message| match &message.body {
            Body::Append { entries, .. } if message.to == id(2) => Some(entries.len()),
            _ => None,
        })
        .collect();
    assert_eq!(counts, [100]);
}

#[test]
fn a_ready_with_nothing_to_persist_holds_no_message_back() {
    let mut node = solo(1, 3, &[1], 1);
    node.step(message(2, 1, append(entry_id(1, 1), &[], 0))).unwrap();
    let ready = take(&mut node);
    assert!(!ready.must_persist());
    assert_eq!(kinds(&ready.messages_now), ["append response"]);
    let Body::AppendResponse { outcome, .. } = ready.messages_now[0].body else { panic!() };
    assert_eq!(outcome, AppendOutcome::Accepted { matched: Index(1) });
    assert_eq!(node.soft_state().role, Role::Follower);
}
