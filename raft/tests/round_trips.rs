//! Tests of the conditions under which the leader and one follower act as a quorum, without a second
//! round trip. The model checker has the counterexamples for those that are not here.

use raft::{Body, ChangeStep, Configuration, EntryKind, Index, Message, RaftNode, Ready, Term};

use crate::harness::solo::*;
use crate::harness::{Cluster, change, config, id};

const REQUEST: Body = Body::ReadIndexRequest { round: 7, is_counted: true };
const OFFER: Body = Body::CommitOffer { index: Index(2) };

/// Replica 1 of three as the leader of term 2, with entry 1 committed.
fn leader() -> RaftNode {
    let mut node = solo(1, 3, &[], 1);
    make_leader(&mut node);
    step(&mut node, 2, 2, accepted(1));
    step(&mut node, 3, 2, accepted(1));
    node
}

fn exchange(node: &mut RaftNode, from: u64, term: u64, body: Body) -> Vec<Body> {
    step(node, from, term, body).into_iter().map(|message| message.body).collect()
}

/// Appends a proposal of `follower` on the leader.
fn forward(leader: &mut RaftNode, follower: u64) -> Index {
    let entry = leader.propose(EntryKind::Command, "x".into()).unwrap();
    leader.offer_commit(id(follower));
    entry.index
}

/// Five replicas that replica 1 leads, of which 1 to 3 are voters. `adjust` gives the others a role.
fn five(adjust: fn(&mut Configuration)) -> Cluster {
    let mut configuration = Configuration::of_voters((1..=3).map(id));
    adjust(&mut configuration);
    let mut cluster = Cluster::with_configuration((1..=5).map(config).collect(), configuration);
    cluster.elect(1);
    cluster
}

/// Asserts whether `follower` is served although the leader receives no acknowledgement.
#[track_caller]
fn assert_fast(cluster: &mut Cluster, follower: u64, is_fast: bool) {
    cluster.is_lost =
        |it| matches!(it.body, Body::HeartbeatResponse { .. } | Body::AppendResponse { .. });
    cluster.node(follower).read_index(1).unwrap();
    cluster.settle();
    assert_eq!(cluster.replicas[&follower].read_states.len(), usize::from(is_fast));
    let index = forward(cluster.node(1), follower);
    cluster.settle();
    assert!(cluster.status(1).commit < index);
    assert_eq!(cluster.status(follower).commit == index, is_fast);
    cluster.heal();
    cluster.tick(1);
    assert_eq!(cluster.replicas[&follower].read_states.len(), 1);
    assert_eq!(cluster.status(follower).commit, index);
}

#[test]
fn a_voter_of_three_takes_one_round_trip_and_a_learner_two() {
    let mut cluster = five(|it| it.learners = vec![id(4), id(5)]);
    assert_fast(&mut cluster, 2, true);
    assert_fast(&mut cluster, 4, false);
}

#[test]
fn the_pair_must_be_a_quorum_of_both_halves() {
    let mut cluster = five(|it| it.voters_outgoing = vec![id(1), id(2), id(4)]);
    assert_fast(&mut cluster, 2, true);
    assert_fast(&mut cluster, 3, false);
    assert_fast(&mut cluster, 4, false);
}

#[test]
fn a_follower_that_lags_a_growth_to_five_voters_takes_two_round_trips() {
    let mut cluster = five(|it| it.learners = vec![id(4), id(5)]);
    cluster.replicas.get_mut(&2).unwrap().is_apply_held = true;
    for learner in [4, 5] {
        cluster.change(1, &change([ChangeStep::AddVoter(id(learner))]));
    }
    assert_eq!([1, 2].map(|it| cluster.status(it).configuration.voters.len()), [5, 3]);
    assert_fast(&mut cluster, 2, false);
}

#[test]
fn only_a_request_of_the_leaders_term_is_counted() {
    let response = Body::ReadIndexResponse { round: 7, index: Index(1) };
    assert_eq!(exchange(&mut leader(), 2, 1, REQUEST), []);
    assert_eq!(exchange(&mut leader(), 2, 2, REQUEST), [response]);
    assert_eq!(exchange(&mut leader(), 2, 3, REQUEST), []);
}

#[test]
fn a_response_is_not_sent_on_a_later_connection() {
    let mut node = leader();
    node.step(Message { from: id(2), to: id(1), term: Term(2), body: REQUEST }).unwrap();
    node.report_closed(id(2));
    assert_eq!(bodies(&mut node), []);
}

/// A leader that has offered entry 2 to replica 2.
fn offering_leader() -> RaftNode {
    let mut node = leader();
    forward(&mut node, 2);
    assert_eq!(bodies(&mut node)[2..], [OFFER], "after the two appends");
    node
}

#[test]
fn an_offer_takes_the_place_of_the_commit_notice() {
    let sent = step(&mut offering_leader(), 2, 2, accepted(2));
    assert_eq!(sent.iter().map(|it| it.to).collect::<Vec<_>>(), [id(3)]);
    let sent = step(&mut offering_leader(), 3, 2, accepted(2));
    assert_eq!(sent.len(), 2, "replica 2 need not wait for its own disk");
}

#[test]
fn a_read_at_the_third_voter_gets_the_offer_too() {
    let response = Body::ReadIndexResponse { round: 7, index: Index(2) };
    assert_eq!(exchange(&mut offering_leader(), 3, 2, REQUEST), [response, OFFER]);
}

#[test]
fn a_request_that_is_not_counted_gets_a_committed_index() {
    let mut node = offering_leader();
    assert_eq!(read_at(&mut node, 3, 3), []);
    let response = Body::ReadIndexResponse { round: 1, index: Index(2) };
    assert!(exchange(&mut node, 2, 2, accepted(2)).contains(&response));
}

#[test]
fn reads_do_not_wait_for_the_leaders_own_writes() {
    let mut node = leader();
    node.propose(EntryKind::Command, "x".into()).unwrap();
    drain(&mut node);
    let response = Body::ReadIndexResponse { round: 7, index: Index(1) };
    assert_eq!(exchange(&mut node, 2, 2, REQUEST), [response]);
}

#[test]
fn a_leader_forgets_the_offers_of_its_earlier_terms() {
    let mut node = leader();
    for _ in 0..5 {
        forward(&mut node, 2);
    }
    drain(&mut node);
    step(&mut node, 3, 3, append(entry_id(1, 2), &[3], 2));
    make_leader(&mut node);
    step(&mut node, 2, 4, accepted(3));
    let response = Body::ReadIndexResponse { round: 7, index: Index(3) };
    assert_eq!(exchange(&mut node, 2, 4, REQUEST), [response]);
}

#[test]
fn an_offer_ends_with_its_connection_and_with_a_recovery() {
    let commit_after = |interrupt: fn(&mut RaftNode)| {
        let (mut node, mut ready) = (solo(2, 3, &[1], 1), Ready::default());
        for body in [append(entry_id(1, 1), &[1], 1), OFFER] {
            node.step(Message { from: id(1), to: id(2), term: Term(1), body }).unwrap();
        }
        node.ready(&mut ready);
        interrupt(&mut node);
        node.persisted(ready.number);
        node.commit()
    };
    assert_eq!(commit_after(|node| node.report_closed(id(3))), Index(2));
    assert_eq!(commit_after(|node| node.report_closed(id(1))), Index(1));
    assert_eq!(commit_after(RaftNode::begin_recovery), Index(1));
}

#[test]
fn a_recovering_follower_accepts_no_offer() {
    let mut node = solo(2, 3, &[1, 1], 1);
    node.begin_recovery();
    step(&mut node, 1, 1, heartbeat(0, 1));
    step(&mut node, 1, 1, OFFER);
    assert_eq!(node.commit(), Index(0));
}

#[test]
fn an_offer_needs_the_leaders_entry() {
    for (terms, commit) in [(&[1][..], 0), (&[1, 1], 0), (&[1, 2], 2)] {
        let mut node = solo(2, 3, terms, 2);
        step(&mut node, 1, 2, heartbeat(0, 1));
        step(&mut node, 1, 2, OFFER);
        assert_eq!(node.commit(), Index(commit));
    }
}
