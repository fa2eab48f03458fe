//! Tests of the conditions under which the leader and one follower act as a quorum, without a second
//! round trip. The model checker has the counterexamples for those that are not here.
#![allow(clippy::unwrap_used)]

mod harness;

use harness::solo::*;
use harness::{Cluster, change, config, id};
use raft::{Body, ChangeStep, Configuration, Index, Message, RaftNode, Term};

const REQUEST: Body = Body::ReadIndexRequest { round: 7, is_counted: true };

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
    cluster.heal();
    cluster.tick(1);
    assert_eq!(cluster.replicas[&follower].read_states.len(), 1);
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
