//! Tests of terms, roles, voting, pre-vote and check-quorum. Elections in a group of one are in
//! single_voter.rs.

use std::collections::BTreeSet;

use raft::{
    Body, CampaignCause, CampaignError, ChangeStep, Config, Configuration, EntryId, Index, Message,
    RaftNode, Ready, Role, Term, Verdict,
};

use crate::harness::solo::*;
use crate::harness::{Cluster, change, config, id};

fn vote_request(last: EntryId) -> Body {
    let committed = EntryId::default();
    Body::VoteRequest { last, committed, cause: CampaignCause::Timeout }
}

fn transfer_request(last: EntryId) -> Body {
    let committed = EntryId::default();
    Body::VoteRequest { last, committed, cause: CampaignCause::Transfer }
}

fn pre_vote_request(last: EntryId) -> Body {
    Body::PreVoteRequest { last, committed: EntryId::default() }
}

fn verdicts(messages: &[Message]) -> Vec<Verdict> {
    let verdict = |message: &Message| match message.body {
        Body::VoteResponse { verdict, .. } | Body::PreVoteResponse { verdict, .. } => Some(verdict),
        _ => None,
    };
    messages.iter().filter_map(verdict).collect()
}

fn without_pre_vote(number: u64) -> Config {
    Config { is_pre_vote: false, ..config(number) }
}

/// Replica 1 of `voters`, as a candidate in term 1.
fn candidate(voters: u64) -> RaftNode {
    let mut node = solo_with(without_pre_vote(1), voters, &[], 0);
    node.campaign().unwrap();
    drain(&mut node);
    assert_eq!(node.soft_state().role, Role::Candidate);
    node
}

fn ticks_to_campaign(node: &mut RaftNode) -> u32 {
    for ticks in 1..1000 {
        node.tick();
        if node.soft_state().role != Role::Follower {
            return ticks;
        }
    }
    panic!("never campaigns");
}

#[test]
fn starts_as_follower_without_leader() {
    let node = solo(1, 3, &[1, 1], 1);
    let state = node.soft_state();
    assert_eq!((state.role, state.leader, state.term), (Role::Follower, None, Term(1)));
}

#[test]
fn a_higher_term_makes_a_follower_of_that_term() {
    let leader = {
        let mut node = solo(1, 3, &[], 0);
        make_leader(&mut node);
        node
    };
    for mut node in [solo(1, 3, &[], 0), candidate(3), leader] {
        step(&mut node, 2, 7, heartbeat(0, 1));
        let state = node.soft_state();
        assert_eq!((state.role, state.leader), (Role::Follower, Some(id(2))));
        assert_eq!(state.term, Term(7));
        assert_eq!(node.status().vote, None);
    }
}

#[test]
fn a_lower_term_changes_nothing_and_only_a_stale_leader_or_pre_candidate_is_notified() {
    let mut node = solo(1, 3, &[1], 5);
    let before = node.status();
    for body in [heartbeat(1, 1), append(entry_id(1, 1), &[2], 2)] {
        let responses = step(&mut node, 2, 4, body);
        assert_eq!(responses.len(), 1);
        assert_eq!((&responses[0].body, responses[0].term), (&Body::StaleTerm, Term(5)));
    }
    let responses = step(&mut node, 2, 4, pre_vote_request(entry_id(9, 3)));
    assert_eq!(verdicts(&responses), [Verdict::Refused]);
    assert_eq!(responses[0].term, Term(5));
    assert!(step(&mut node, 2, 4, vote_request(entry_id(9, 3))).is_empty());
    assert!(step(&mut node, 2, 4, accepted(1)).is_empty());
    assert_eq!(node.status(), before);
}

#[test]
fn a_leader_steps_down_on_stale_term() {
    let mut node = solo(1, 3, &[], 0);
    make_leader(&mut node);
    step(&mut node, 2, 9, Body::StaleTerm);
    assert_eq!(node.soft_state().role, Role::Follower);
    assert_eq!(node.soft_state().term, Term(9));
}

#[test]
fn election_timeouts_are_random_within_bounds_and_rarely_collide() {
    let mut drawn = BTreeSet::new();
    let mut meeting_count = 0;
    for seed in 0..100 {
        let timeout = |number: u64| {
            let mut config = Config { seed: seed * 3 + number, ..config(number) };
            config.election_timeout_ticks = 100;
            let mut node = solo_with(config, 3, &[], 0);
            let first = ticks_to_campaign(&mut node);
            step(&mut node, number % 3 + 1, 1, heartbeat(0, 1));
            (first, ticks_to_campaign(&mut node))
        };
        let timeouts = [timeout(1), timeout(2), timeout(3)];
        for (first, second) in timeouts {
            assert!((100..130).contains(&first));
            assert!((100..130).contains(&second));
            drawn.extend([first, second]);
        }
        let earliest = timeouts.iter().map(|(first, _)| *first).min().unwrap();
        let count = timeouts.iter().filter(|(first, _)| *first == earliest).count();
        meeting_count += usize::from(1 < count);
    }
    assert!(25 < drawn.len(), "only {} different timeouts", drawn.len());
    assert!(meeting_count < 15, "{meeting_count} of 100 elections start together");
}

#[test]
fn a_candidate_that_times_out_starts_again_in_a_higher_term() {
    let mut node = candidate(3);
    for _ in 0..13 {
        node.tick();
    }
    assert_eq!(node.soft_state().role, Role::Candidate);
    assert_eq!(node.soft_state().term, Term(2));
    let requests = drain(&mut node);
    let requests = requests.iter().filter(|m| matches!(m.body, Body::VoteRequest { .. })).count();
    assert_eq!(requests, 2);
}

#[test]
fn a_majority_of_grants_wins_and_a_majority_of_refusals_loses() {
    let cases = [
        (3, 1, 0, Role::Leader),
        (3, 0, 1, Role::Candidate),
        (3, 0, 2, Role::Follower),
        (5, 2, 0, Role::Leader),
        (5, 1, 2, Role::Candidate),
        (5, 2, 2, Role::Leader),
        (5, 1, 3, Role::Follower),
        (5, 0, 0, Role::Candidate),
        (4, 1, 1, Role::Candidate),
        (4, 1, 2, Role::Follower),
    ];
    for (voters, granted, refused, expected) in cases {
        let mut node = candidate(voters);
        for slot in 0..granted + refused {
            let verdict = if slot < refused { Verdict::Refused } else { Verdict::Granted };
            step(&mut node, 2 + slot, 1, vote(verdict));
            // A duplicate vote does not count twice.
            step(&mut node, 2 + slot, 1, vote(verdict));
        }
        assert_eq!(node.soft_state().role, expected, "{voters} {granted} {refused}");
    }
}

#[test]
fn one_vote_per_term_is_durable_before_the_response() {
    let mut node = solo(1, 3, &[], 0);
    let request = |from, term| Message {
        from: id(from),
        to: id(1),
        term: Term(term),
        body: vote_request(EntryId::default()),
    };
    node.step(request(2, 1)).unwrap();
    let mut ready = Ready::default();
    node.ready(&mut ready);
    assert!(ready.messages_now.is_empty());
    assert_eq!(ready.hard_state.unwrap().vote, Some(id(2)));
    assert_eq!(verdicts(&ready.messages_after_persist), [Verdict::Granted]);
    node.persisted(ready.number);
    node.step(request(3, 1)).unwrap();
    assert_eq!(verdicts(&drain(&mut node)), [Verdict::Refused]);
    node.step(request(2, 1)).unwrap();
    assert_eq!(verdicts(&drain(&mut node)), [Verdict::Granted]);
    node.step(request(3, 2)).unwrap();
    assert_eq!(verdicts(&drain(&mut node)), [Verdict::Granted]);
}

#[test]
fn a_vote_outlives_a_crash() {
    let mut cluster = Cluster::new(3);
    let last = EntryId::default();
    let body = transfer_request(last);
    let request = |from| Message { from: id(from), to: id(1), term: Term(4), body: body.clone() };
    cluster.node(1).step(request(2)).unwrap();
    cluster.settle();
    cluster.restart(1);
    assert_eq!(cluster.status(1).vote, Some(id(2)));
    cluster.node(1).step(request(3)).unwrap();
    assert_eq!(cluster.status(1).vote, Some(id(2)));
}

#[test]
fn no_vote_for_a_log_that_is_less_up_to_date() {
    // (terms of the voter's log, the candidate's last index and term, expected verdict)
    let cases: [(&[u64], (u64, u64), Verdict); 8] = [
        (&[1], (1, 1), Verdict::Granted),
        (&[1], (2, 1), Verdict::Granted),
        (&[1, 1], (1, 1), Verdict::Refused),
        (&[1], (1, 2), Verdict::Granted),
        (&[1, 1], (1, 2), Verdict::Granted),
        (&[2], (1, 1), Verdict::Refused),
        (&[2], (2, 1), Verdict::Refused),
        (&[], (0, 0), Verdict::Granted),
    ];
    for (own, (index, term), expected) in cases {
        let mut node = solo(1, 3, own, 3);
        let responses = step(&mut node, 2, 4, pre_vote_request(entry_id(index, term)));
        assert_eq!(verdicts(&responses), [expected], "pre-vote, {own:?} {index} {term}");
        let responses = step(&mut node, 2, 4, vote_request(entry_id(index, term)));
        assert_eq!(verdicts(&responses), [expected], "{own:?} {index} {term}");
    }
}

#[test]
fn a_vote_is_granted_in_any_role() {
    let mut leader = solo(1, 3, &[], 0);
    make_leader(&mut leader);
    let mut pre_candidate = solo(1, 3, &[], 0);
    pre_candidate.campaign().unwrap();
    for mut node in [solo(1, 3, &[], 0), pre_candidate, candidate(3), leader] {
        let last = entry_id(9, 1);
        let responses = step(&mut node, 2, 5, transfer_request(last));
        assert!(verdicts(&responses).contains(&Verdict::Granted));
        assert_eq!(node.soft_state().role, Role::Follower);
        assert_eq!(node.status().vote, Some(id(2)));
    }
}

#[test]
fn a_candidate_follows_the_leader_of_its_term() {
    for body in [heartbeat(0, 1), append(EntryId::default(), &[1], 0)] {
        let mut node = candidate(3);
        step(&mut node, 2, 1, body.clone());
        let state = node.soft_state();
        assert_eq!((state.role, state.leader), (Role::Follower, Some(id(2))));
        let mut node = solo(1, 3, &[], 1);
        node.campaign().unwrap();
        assert_eq!(node.soft_state().role, Role::PreCandidate);
        step(&mut node, 2, 1, body);
        assert_eq!(node.soft_state().role, Role::Follower);
    }
}

#[test]
fn a_leader_does_not_campaign() {
    let mut node = solo(1, 3, &[], 0);
    make_leader(&mut node);
    let before = node.soft_state();
    assert_eq!(node.campaign(), Err(CampaignError::AlreadyLeader));
    assert!(step(&mut node, 2, 1, Body::TimeoutNow).is_empty());
    assert_eq!(node.soft_state(), before);
}

#[test]
fn duelling_candidates_converge() {
    for is_pre_vote in [true, false] {
        let configs = (1..=3).map(|number| Config { is_pre_vote, ..config(number) });
        let mut cluster = Cluster::with(configs.collect(), 1..=3);
        cluster.cut(1, 3);
        cluster.node(1).campaign().unwrap();
        cluster.node(3).campaign().unwrap();
        cluster.settle();
        cluster.heal();
        cluster.tick(60);
        let leader = cluster.leader().unwrap();
        cluster.propose(leader, "a");
        cluster.tick(2);
        cluster.assert_converged(&[1, 2, 3]);
        let leaders = (1..=3).filter(|number| cluster.role(*number) == Role::Leader);
        assert_eq!(leaders.count(), 1);
    }
}

#[test]
fn leadership_rotates_through_all_members() {
    let mut cluster = Cluster::with_leader(3);
    for next in [2, 3, 1, 3, 2, 1] {
        let leader = cluster.leader().unwrap();
        cluster.node(leader).transfer_leader(id(next)).unwrap();
        cluster.settle();
        assert_eq!(cluster.leader(), Some(next));
        cluster.propose(next, "x");
    }
    cluster.tick(1);
    cluster.assert_converged(&[1, 2, 3]);
}

#[test]
fn a_newer_leader_overwrites_longer_logs_that_never_committed() {
    let mut cluster = Cluster::with_leader(3);
    cluster.isolate(1);
    for _ in 0..5 {
        cluster.propose(1, "lost");
    }
    cluster.tick(15);
    let leader = cluster.leader().unwrap();
    assert_ne!(leader, 1);
    cluster.propose(leader, "kept");
    cluster.heal();
    cluster.tick(20);
    let leader = cluster.leader().unwrap();
    cluster.propose(leader, "after");
    cluster.tick(2);
    cluster.assert_converged(&[1, 2, 3]);
    assert_eq!(cluster.commands(), ["kept", "after"]);
}

#[test]
fn delayed_messages_of_an_old_leader_are_ignored() {
    let mut cluster = Cluster::with_leader(3);
    cluster.is_lost = |message| matches!(message.body, Body::Append { .. });
    cluster.node(1).propose(raft::EntryKind::Command, "old".into()).unwrap();
    cluster.pump(1);
    let delayed: Vec<_> = cluster.network.drain(..).collect();
    assert!(delayed.iter().any(|e| matches!(e.message.body, Body::Append { .. })));
    cluster.heal();
    cluster.isolate(1);
    cluster.tick(40);
    let leader = cluster.leader().unwrap();
    cluster.propose(leader, "new");
    cluster.heal();
    for envelope in delayed {
        cluster.deliver(envelope);
    }
    cluster.tick(5);
    cluster.assert_converged(&[1, 2, 3]);
    assert_eq!(cluster.commands(), ["new"]);
}

#[test]
fn a_candidates_own_vote_counts_only_during_its_election() {
    let mut node = solo_with(without_pre_vote(1), 5, &[], 0);
    node.campaign().unwrap();
    let mut ready = Ready::default();
    node.ready(&mut ready);
    let response =
        |from, verdict| Message { from: id(from), to: id(1), term: Term(1), body: vote(verdict) };
    for from in [2, 3, 4] {
        node.step(response(from, Verdict::Refused)).unwrap();
    }
    assert_eq!(node.soft_state().role, Role::Follower);
    node.persisted(ready.number);
    for from in [2, 3, 4, 5] {
        node.step(response(from, Verdict::Granted)).unwrap();
    }
    assert_eq!(node.soft_state().role, Role::Follower);
}

#[test]
fn a_candidate_leads_only_once_its_term_is_durable() {
    let mut node = solo_with(without_pre_vote(1), 3, &[], 0);
    node.campaign().unwrap();
    let mut ready = Ready::default();
    node.ready(&mut ready);
    assert!(ready.messages_now.is_empty(), "no request leaves before the vote is durable");
    for from in [2, 3] {
        let body = vote(Verdict::Granted);
        node.step(Message { from: id(from), to: id(1), term: Term(1), body }).unwrap();
    }
    assert_eq!(node.soft_state().role, Role::Candidate);
    node.persisted(ready.number);
    assert_eq!(node.soft_state().role, Role::Leader);
}

#[test]
fn a_late_pre_vote_is_not_a_vote() {
    let mut node = solo(1, 5, &[], 0);
    node.campaign().unwrap();
    drain(&mut node);
    step(&mut node, 2, 1, pre_vote(Verdict::Granted));
    step(&mut node, 3, 1, pre_vote(Verdict::Granted));
    assert_eq!(node.soft_state().role, Role::Candidate);
    step(&mut node, 4, 1, pre_vote(Verdict::Granted));
    step(&mut node, 5, 1, pre_vote(Verdict::Granted));
    step(&mut node, 2, 1, vote(Verdict::Granted));
    assert_eq!(node.soft_state().role, Role::Candidate, "two votes of five");
    step(&mut node, 3, 1, vote(Verdict::Granted));
    assert_eq!(node.soft_state().role, Role::Leader);
}

#[test]
fn a_local_write_that_completes_after_stepping_down_commits_nothing() {
    let mut node = solo(1, 3, &[], 0);
    make_leader(&mut node);
    node.propose(raft::EntryKind::Command, "x".into()).unwrap();
    let mut ready = Ready::default();
    node.ready(&mut ready);
    let commit = node.commit();
    let message = Message { from: id(2), to: id(1), term: Term(5), body: heartbeat(commit.0, 1) };
    node.step(message).unwrap();
    node.persisted(ready.number);
    assert_eq!(node.commit(), commit);
    assert_eq!(node.soft_state().role, Role::Follower);
    assert_eq!(node.status().persisted, Index(2));
}

#[test]
fn a_replica_with_a_live_leader_votes_only_for_a_transfer() {
    let mut cluster = Cluster::with_leader(3);
    let last = cluster.status(3).last;
    let request = |body| Message { from: id(3), to: id(2), term: Term(9), body };
    cluster.node(2).step(request(vote_request(last))).unwrap();
    assert!(!cluster.node(2).has_ready(), "ignored, not even refused");
    assert_eq!(cluster.status(2).term, Term(1));
    cluster.node(2).step(request(pre_vote_request(last))).unwrap();
    assert_eq!(cluster.status(2).term, Term(1));
    assert_eq!(verdicts(&drain(cluster.node(2))), [Verdict::Refused]);
    // The leader ignores the request too.
    let message = Message { to: id(1), ..request(vote_request(last)) };
    cluster.node(1).step(message).unwrap();
    assert_eq!(cluster.role(1), Role::Leader);
    // After an election timeout without the leader, a follower votes again.
    let mut silent = solo(2, 3, &[], 1);
    step(&mut silent, 1, 1, heartbeat(0, 1));
    for _ in 0..10 {
        silent.tick();
    }
    let responses = step(&mut silent, 3, 9, vote_request(EntryId::default()));
    assert_eq!(verdicts(&responses), [Verdict::Granted]);
    cluster.node(2).step(request(transfer_request(last))).unwrap();
    assert_eq!(cluster.status(2).vote, Some(id(3)));
}

#[test]
fn learners_and_non_members_do_not_campaign() {
    let mut configuration = Configuration::of_voters([id(1), id(2)]);
    configuration.learners = vec![id(3)];
    let configs = (1..=4).map(config).collect();
    let mut cluster = Cluster::with_configuration(configs, configuration);
    for number in [3, 4] {
        cluster.tick_one(number, 100);
        assert_eq!(cluster.role(number), Role::Follower);
        assert_eq!(cluster.status(number).term, Term(0));
        assert_eq!(cluster.node(number).campaign(), Err(CampaignError::NotVoter));
        let message =
            Message { from: id(1), to: id(number), term: Term(1), body: Body::TimeoutNow };
        cluster.node(number).step(message).unwrap();
        assert_eq!(cluster.role(number), Role::Follower);
    }
}

#[test]
fn a_learner_votes_on_request() {
    let mut configuration = Configuration::of_voters([id(1), id(2)]);
    configuration.learners = vec![id(3)];
    let configs = (1..=3).map(config).collect();
    let mut cluster = Cluster::with_configuration(configs, configuration);
    let body = vote_request(EntryId::default());
    let message = Message { from: id(1), to: id(3), term: Term(1), body };
    cluster.node(3).step(message).unwrap();
    assert_eq!(verdicts(&drain(cluster.node(3))), [Verdict::Granted]);
}

#[test]
fn no_campaign_while_a_committed_change_is_unapplied() {
    let mut cluster = Cluster::with_leader(3);
    cluster.replicas.get_mut(&2).unwrap().is_apply_held = true;
    cluster.change(1, &change([ChangeStep::AddLearner(id(4))]));
    cluster.tick(1);
    assert_eq!(cluster.status(2).commit, cluster.status(1).commit);
    assert_eq!(cluster.node(2).campaign(), Err(CampaignError::ConfigurationPending));
    let message = Message { from: id(1), to: id(2), term: Term(1), body: Body::TimeoutNow };
    cluster.node(2).step(message).unwrap();
    cluster.tick_one(2, 30);
    assert_eq!(cluster.role(2), Role::Follower);
    cluster.replicas.get_mut(&2).unwrap().is_apply_held = false;
    cluster.settle();
    cluster.tick_one(2, 30);
    assert_ne!(cluster.role(2), Role::Follower);
}

#[test]
fn a_partitioned_member_cannot_raise_the_term() {
    let mut cluster = Cluster::with_leader(3);
    cluster.isolate(3);
    cluster.tick(100);
    assert_eq!(cluster.status(3).term, Term(1));
    assert_eq!(cluster.status(3).vote, Some(id(1)));
    cluster.heal();
    cluster.tick(20);
    assert_eq!(cluster.leader(), Some(1));
    assert_eq!(cluster.status(1).term, Term(1));
}

#[test]
fn granting_a_pre_vote_changes_no_state() {
    let mut node = solo(1, 3, &[], 2);
    let before = node.status();
    let responses = step(&mut node, 2, 9, pre_vote_request(EntryId::default()));
    assert_eq!(verdicts(&responses), [Verdict::Granted]);
    assert_eq!(responses[0].term, Term(9));
    let responses = step(&mut node, 3, 9, pre_vote_request(EntryId::default()));
    assert_eq!(verdicts(&responses), [Verdict::Granted], "it is no vote");
    assert_eq!(node.status(), before);
}

#[test]
fn without_pre_vote_a_returning_member_disrupts_once() {
    let mut cluster = Cluster::with((1..=3).map(without_pre_vote).collect(), 1..=3);
    cluster.elect(1);
    cluster.isolate(3);
    cluster.tick(60);
    let raised = cluster.status(3).term;
    assert!(Term(2) < raised);
    cluster.heal();
    cluster.tick(60);
    let leader = cluster.leader().unwrap();
    let term = cluster.status(leader).term;
    assert!(raised <= term);
    cluster.tick(60);
    assert_eq!((cluster.leader(), cluster.status(leader).term), (Some(leader), term));
    cluster.propose(leader, "a");
    cluster.tick(1);
    cluster.assert_converged(&[1, 2, 3]);
}

#[test]
fn a_split_pre_vote_still_elects() {
    let mut cluster = Cluster::with_leader(3);
    cluster.crash(1);
    cluster.tick_one(2, 10);
    cluster.tick_one(3, 10);
    let _ = cluster.node(2).campaign();
    let _ = cluster.node(3).campaign();
    cluster.settle();
    cluster.tick(60);
    let leader = cluster.leader().unwrap();
    cluster.propose(leader, "a");
    assert_eq!(cluster.commands(), ["a"]);
}

#[test]
fn a_member_with_a_lower_term_completes_an_election() {
    let mut cluster = Cluster::with_leader(3);
    cluster.isolate(3);
    for next in [2, 1, 2] {
        let leader = cluster.leader().unwrap();
        cluster.node(leader).transfer_leader(id(next)).unwrap();
        cluster.settle();
    }
    assert!(cluster.status(3).term < cluster.status(2).term);
    cluster.heal();
    cluster.crash(2);
    cluster.tick(60);
    assert!(cluster.leader().is_some());
}

#[test]
fn pre_vote_can_be_switched_on_member_by_member() {
    let mixed = |number| Config { is_pre_vote: number != 3, ..config(number) };
    let mut cluster = Cluster::with((1..=3).map(mixed).collect(), 1..=3);
    cluster.elect(1);
    cluster.isolate(3);
    cluster.tick(50);
    // Replica 3 becomes a candidate with a high term and a log that lacks an entry.
    cluster.propose(1, "a");
    assert!(cluster.status(1).term < cluster.status(3).term);
    let stuck = cluster.status(3).term;
    let log = cluster.replicas[&3].config.clone();
    let replica = cluster.replicas.get_mut(&3).unwrap();
    replica.config = Config { is_pre_vote: true, ..log };
    cluster.restart(3);
    assert_eq!(cluster.status(3).term, stuck);
    cluster.heal();
    cluster.tick(80);
    let leader = cluster.leader().unwrap();
    assert_ne!(leader, 3, "its log was behind");
    assert!(stuck <= cluster.status(leader).term);
    cluster.propose(leader, "b");
    cluster.tick(2);
    cluster.assert_converged(&[1, 2, 3]);
}

#[test]
fn a_leader_without_a_quorum_steps_down_within_two_timeouts() {
    let mut cluster = Cluster::with_leader(5);
    for number in [3, 4, 5] {
        cluster.isolate(number);
    }
    cluster.tick(20);
    assert_eq!(cluster.role(1), Role::Follower);
    assert_eq!(cluster.status(1).term, Term(1), "with pre-vote the term stays");
    let mut cluster = Cluster::with_leader(5);
    cluster.isolate(4);
    cluster.isolate(5);
    cluster.tick(100);
    assert_eq!(cluster.role(1), Role::Leader);
}

#[test]
fn learners_do_not_count_for_check_quorum() {
    let mut configuration = Configuration::of_voters((1..=3).map(id));
    configuration.learners = vec![id(4), id(5)];
    let configs = (1..=5).map(config).collect();
    let mut cluster = Cluster::with_configuration(configs, configuration);
    cluster.elect(1);
    cluster.isolate(2);
    cluster.isolate(3);
    cluster.tick(25);
    assert_eq!(cluster.role(1), Role::Follower);
}

#[test]
fn simultaneous_pre_votes_elect_a_leader_in_the_next_term() {
    let mut cluster = Cluster::with_leader(3);
    cluster.crash(1);
    for number in [2, 3] {
        cluster.node(number).peer_unreachable_hint(id(1));
        cluster.node(number).campaign().unwrap();
    }
    cluster.settle();
    assert_eq!((cluster.leader(), cluster.node(2).soft_state().term), (Some(2), Term(2)));
}

#[test]
fn a_pre_candidate_withdraws_for_a_longer_log_or_a_lower_id() {
    for (rival, last_index, role) in [
        (1, 2, Role::Follower),
        (3, 3, Role::Follower),
        (3, 2, Role::PreCandidate),
        (1, 1, Role::PreCandidate),
    ] {
        let mut node = solo(2, 3, &[1, 1], 1);
        node.campaign().unwrap();
        drain(&mut node);
        step(&mut node, rival, 2, pre_vote_request(entry_id(last_index, 1)));
        assert_eq!(node.soft_state().role, role, "replica {rival} with {last_index} entries");
    }
}
