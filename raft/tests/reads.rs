//! Tests of linearizable reads through the read index.

use raft::{
    Body, Config, Configuration, Index, Message, RaftNode, ReadError, ReadState, Ready, Restored,
    Role, Term,
};

use crate::harness::solo::*;
use crate::harness::{Cluster, config, id};

fn take_read_states(cluster: &mut Cluster, number: u64) -> Vec<ReadState> {
    std::mem::take(&mut cluster.replicas.get_mut(&number).unwrap().read_states)
}

fn lost(cluster: &mut Cluster, number: u64) -> Vec<u64> {
    std::mem::take(&mut cluster.replicas.get_mut(&number).unwrap().reads_lost)
}

fn heartbeat_response(round: u64) -> Body {
    Body::HeartbeatResponse { round, disk: Default::default() }
}

fn rounds(messages: &[Message]) -> Vec<u64> {
    let round = |message: &Message| match message.body {
        Body::Heartbeat { round, .. } => Some(round),
        _ => None,
    };
    messages.iter().filter_map(round).collect()
}

fn ready(node: &mut RaftNode) -> Ready {
    let mut ready = Ready::default();
    node.ready(&mut ready);
    node.persisted(ready.number);
    ready
}

/// Replica 1 as the leader of `voters`, with its first entry committed.
fn leader(config: Config, voters: u64) -> RaftNode {
    let mut node = solo_with(config, voters, &[], 0);
    make_leader(&mut node);
    for peer in 2..=voters {
        step(&mut node, peer, 1, accepted(1));
    }
    node
}

#[test]
fn a_read_completes_once_a_quorum_acknowledges_its_round() {
    let mut node = leader(config(1), 5);
    node.read_index(7).unwrap();
    let sent = ready(&mut node);
    assert!(sent.read_states.is_empty());
    assert_eq!(rounds(&sent.messages_now), [1; 4]);
    step(&mut node, 2, 1, heartbeat_response(1));
    assert!(ready(&mut node).read_states.is_empty(), "two of five");
    let message = Message { from: id(3), to: id(1), term: Term(1), body: heartbeat_response(1) };
    node.step(message).unwrap();
    assert_eq!(ready(&mut node).read_states, [ReadState { context: 7, index: Index(1) }]);
}

#[test]
fn a_follower_forwards_its_reads_to_the_leader() {
    let mut cluster = Cluster::with_leader(3);
    let entry = cluster.propose(1, "x");
    for context in [1, 2, 3] {
        cluster.node(2).read_index(context).unwrap();
    }
    cluster.pump(2);
    let requests = cluster.network.iter();
    let requests =
        requests.filter(|e| matches!(e.message.body, Body::ReadIndexRequest { .. })).count();
    assert_eq!(requests, 1, "all reads of a step share a request");
    cluster.settle();
    let states = take_read_states(&mut cluster, 2);
    assert_eq!(states.iter().map(|state| state.context).collect::<Vec<_>>(), [1, 2, 3]);
    assert!(states.iter().all(|state| entry.index <= state.index));
}

#[test]
fn a_lost_request_or_response_is_retried() {
    let mut cluster = Cluster::with_leader(3);
    cluster.is_lost = |message| matches!(message.body, Body::ReadIndexRequest { .. });
    cluster.node(2).read_index(1).unwrap();
    cluster.settle();
    cluster.is_lost = |message| matches!(message.body, Body::ReadIndexResponse { .. });
    cluster.tick(2);
    assert!(take_read_states(&mut cluster, 2).is_empty());
    cluster.heal();
    cluster.tick(2);
    assert_eq!(take_read_states(&mut cluster, 2).len(), 1);
    cluster.tick(5);
    assert!(take_read_states(&mut cluster, 2).is_empty(), "once");
}

#[test]
fn a_new_leader_serves_reads_after_its_first_commit() {
    let mut node = solo(1, 3, &[1], 1);
    make_leader(&mut node);
    node.read_index(1).unwrap();
    let sent = drain(&mut node);
    assert!(rounds(&sent).is_empty());
    assert!(!node.has_ready());
    let message = Message { from: id(2), to: id(1), term: Term(2), body: accepted(2) };
    node.step(message).unwrap();
    assert_eq!(rounds(&ready(&mut node).messages_now), [1, 1]);
    let message = Message { from: id(2), to: id(1), term: Term(2), body: heartbeat_response(1) };
    node.step(message).unwrap();
    assert_eq!(ready(&mut node).read_states, [ReadState { context: 1, index: Index(2) }]);
}

#[test]
fn learners_read_too() {
    let mut configuration = Configuration::of_voters([id(1), id(2)]);
    configuration.learners = vec![id(3)];
    let configs = (1..=3).map(config).collect();
    let mut cluster = Cluster::with_configuration(configs, configuration);
    cluster.elect(1);
    let entry = cluster.propose(1, "x");
    cluster.tick(1);
    cluster.node(3).read_index(5).unwrap();
    cluster.settle();
    assert_eq!(take_read_states(&mut cluster, 3), [ReadState { context: 5, index: entry.index }]);
    // A learner's heartbeat responses do not confirm reads.
    cluster.cut(1, 2);
    cluster.node(1).read_index(6).unwrap();
    cluster.tick(3);
    assert!(take_read_states(&mut cluster, 1).is_empty());
}

#[test]
fn a_duplicated_request_completes_the_read_once() {
    let mut cluster = Cluster::with_leader(3);
    cluster.node(2).read_index(9).unwrap();
    cluster.pump(2);
    let request = cluster.network.pop_front().unwrap();
    cluster.deliver(request.clone());
    cluster.deliver(request);
    cluster.settle();
    assert_eq!(take_read_states(&mut cluster, 2).len(), 1);
}

#[test]
fn acknowledging_a_later_round_confirms_the_earlier_ones() {
    let mut node = leader(config(1), 3);
    for context in 1..=3 {
        node.read_index(context).unwrap();
        ready(&mut node);
    }
    let message = Message { from: id(2), to: id(1), term: Term(1), body: heartbeat_response(2) };
    node.step(message).unwrap();
    let contexts =
        |ready: Ready| ready.read_states.iter().map(|state| state.context).collect::<Vec<_>>();
    assert_eq!(contexts(ready(&mut node)), [1, 2]);
    let message = Message { from: id(3), to: id(1), term: Term(1), body: heartbeat_response(3) };
    node.step(message).unwrap();
    assert_eq!(contexts(ready(&mut node)), [3]);
}

#[test]
fn reads_and_rounds_are_bounded() {
    let config = Config { reads_count_max: 4, read_rounds_count_max: 2, ..config(1) };
    let mut node = leader(config, 3);
    for context in 1..=4 {
        node.read_index(context).unwrap();
        let sent = rounds(&ready(&mut node).messages_now).len();
        assert_eq!(sent, if context <= 2 { 2 } else { 0 }, "two rounds in flight");
    }
    assert_eq!(node.read_index(5), Err(ReadError::TooManyReads));
    let message = Message { from: id(2), to: id(1), term: Term(1), body: heartbeat_response(1) };
    node.step(message).unwrap();
    let next = ready(&mut node);
    assert_eq!(next.read_states.len(), 1);
    assert_eq!(rounds(&next.messages_now), [3, 3], "what waited shares the next round");
    node.read_index(5).unwrap();
}

#[test]
fn a_change_of_leader_reports_pending_reads_as_lost() {
    let mut cluster = Cluster::with_leader(3);
    cluster.isolate(1);
    cluster.node(1).read_index(1).unwrap();
    cluster.node(2).read_index(2).unwrap();
    cluster.settle();
    cluster.tick(40);
    assert_eq!(lost(&mut cluster, 1), [1]);
    assert_eq!(lost(&mut cluster, 2), [2]);
    assert!(take_read_states(&mut cluster, 1).is_empty());
    assert_eq!(solo(1, 3, &[], 0).read_index(3), Err(ReadError::NoLeader));
}

#[test]
fn a_deposed_leader_serves_no_reads() {
    let mut cluster = Cluster::with_leader(3);
    cluster.isolate(1);
    cluster.tick_one(2, 40);
    cluster.tick_one(3, 10);
    cluster.settle();
    assert_eq!(cluster.leader(), Some(2));
    cluster.propose(2, "new");
    assert_eq!(cluster.role(1), Role::Leader, "it does not know yet");
    cluster.node(1).read_index(1).unwrap();
    cluster.settle();
    assert!(take_read_states(&mut cluster, 1).is_empty());
    cluster.heal();
    cluster.tick(5);
    assert!(take_read_states(&mut cluster, 1).is_empty());
    assert_eq!(lost(&mut cluster, 1), [1]);
}

#[test]
fn a_response_from_before_a_pause_confirms_no_later_read() {
    let mut node = leader(config(1), 3);
    node.read_index(1).unwrap();
    ready(&mut node);
    // One step sees both a delayed response to round 1 and a new read.
    let message = Message { from: id(2), to: id(1), term: Term(1), body: heartbeat_response(1) };
    node.step(message).unwrap();
    node.read_index(2).unwrap();
    let states = ready(&mut node).read_states;
    assert_eq!(states, [ReadState { context: 1, index: Index(1) }]);
}

#[test]
fn a_single_voter_with_learners_serves_reads_immediately() {
    let mut configuration = Configuration::of_voters([id(1)]);
    configuration.learners = vec![id(2)];
    let restored = Restored { configuration, ..Restored::default() };
    let mut node = RaftNode::new(config(1), restored).unwrap();
    node.campaign().unwrap();
    drain(&mut node);
    node.read_index(1).unwrap();
    assert_eq!(ready(&mut node).read_states.len(), 1);
}

#[test]
fn a_response_to_an_earlier_incarnation_completes_no_read() {
    let restored = Restored {
        configuration: Configuration::of_voters((1..=3).map(id)),
        incarnation: 2,
        ..Restored::default()
    };
    let mut node = RaftNode::new(config(2), restored).unwrap();
    step(&mut node, 1, 1, heartbeat(0, 1));
    node.read_index(5).unwrap();
    let requests = drain(&mut node);
    let Body::ReadIndexRequest { round, .. } = requests[0].body else { panic!("{requests:?}") };
    // The leader responds on the new connection to a request from before the restart.
    let response = |round| Message {
        from: id(1),
        to: id(2),
        term: Term(1),
        body: Body::ReadIndexResponse { round, index: Index(3) },
    };
    node.step(response((1 << 32) + 9)).unwrap();
    assert!(ready(&mut node).read_states.is_empty());
    node.step(response(round)).unwrap();
    assert_eq!(ready(&mut node).read_states, [ReadState { context: 5, index: Index(3) }]);
}

/// A replica that is killed before its first write is durable restarts with the same incarnation,
/// so it reuses its request numbers.
#[test]
fn requests_from_a_closed_connection_are_dropped() {
    let mut leader = solo(1, 3, &[], 0);
    make_leader(&mut leader);
    step(&mut leader, 2, 1, accepted(1));
    let request = Body::ReadIndexRequest { round: (5 << 32) + 1, is_counted: false };
    let requests = step(&mut leader, 2, 1, request.clone());
    assert_eq!(rounds(&requests).len(), 2, "its round is in flight");
    leader.report_closed(id(2));
    // The restarted follower's acknowledgement commits a write. It then repeats the request number
    // and acknowledges both rounds.
    let written = leader.propose(raft::EntryKind::Command, "w".into()).unwrap().index;
    drain(&mut leader);
    step(&mut leader, 2, 1, accepted(written.0));
    let requests = step(&mut leader, 2, 1, request);
    let round = *rounds(&requests).last().unwrap();
    let completed = step(&mut leader, 2, 1, heartbeat_response(round));
    let indexes: Vec<_> = completed
        .iter()
        .filter_map(|message| match message.body {
            Body::ReadIndexResponse { index, .. } => Some(index),
            _ => None,
        })
        .collect();
    assert_eq!(indexes, [written]);
}

/// The replicas that are sent a heartbeat for a new read.
fn asked(node: &mut RaftNode) -> Vec<u64> {
    node.read_index(7).unwrap();
    ready(node).messages_now.iter().map(|message| message.to.0).collect()
}

#[test]
fn a_lone_read_asks_the_followers_that_responded_first() {
    let mut node = leader(config(1), 5);
    assert_eq!(asked(&mut node), [2, 3, 4, 5]);
    for peer in [5, 3, 2, 4] {
        step(&mut node, peer, 1, heartbeat_response(1));
    }
    assert_eq!(asked(&mut node), [3, 5]);
    for peer in [3, 5] {
        step(&mut node, peer, 1, heartbeat_response(2));
    }
    assert!(!node.has_pending_reads() && node.held_round().is_none());

    // The periodic heartbeats keep the choice current.
    let round = std::iter::repeat_with(|| (node.tick(), rounds(&drain(&mut node))).1)
        .find_map(|sent| sent.first().copied())
        .unwrap();
    for peer in [2, 4, 3, 5] {
        step(&mut node, peer, 1, heartbeat_response(round));
    }
    assert_eq!(asked(&mut node), [2, 4]);
}

#[test]
fn a_held_round_goes_to_the_others_on_request_or_with_the_next_read() {
    let mut node = leader(config(1), 3);
    assert_eq!(asked(&mut node), [2, 3]);
    step(&mut node, 2, 1, heartbeat_response(1));
    assert_eq!((asked(&mut node), node.held_round()), (vec![2], Some(2)));
    node.release_held_round();
    let sent = drain(&mut node);
    assert_eq!((sent[1].to, rounds(&sent), node.held_round()), (id(3), vec![2, 2], None));
    step(&mut node, 3, 1, heartbeat_response(2));
    assert!(!node.has_pending_reads());

    assert_eq!(asked(&mut node), [3]);
    assert_eq!((asked(&mut node), node.held_round()), (vec![2, 3], None));
    step(&mut node, 2, 1, heartbeat_response(4));
    assert!(!node.has_pending_reads(), "the later round confirms both");
}

#[test]
fn a_held_round_reaches_a_follower_that_has_become_the_quick_one() {
    let mut node = leader(config(1), 3);
    assert_eq!(asked(&mut node), [2, 3]);
    step(&mut node, 2, 1, heartbeat_response(1));
    let periodic = std::iter::repeat_with(|| (node.tick(), rounds(&drain(&mut node))).1)
        .find_map(|sent| sent.first().copied())
        .unwrap();
    assert_eq!(asked(&mut node), [2]);
    step(&mut node, 3, 1, heartbeat_response(periodic));
    drain(&mut node);
    node.release_held_round();
    assert!(drain(&mut node).iter().any(|message| message.to == id(3)));
}
