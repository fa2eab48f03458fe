//! Tests of leader transfer, both on request and because the leader's disk is stuck or slow.

use raft::{
    Body, ChangeStep, Config, Configuration, DiskHealth, EntryKind, Index, ProposeError, RaftNode,
    Role, Term, TransferError,
};

use crate::harness::solo::*;
use crate::harness::{Cluster, change, config, id};

/// Replica 1 as the leader of three. Follower 2 has acknowledged the whole log, and follower 3
/// nothing.
fn leader() -> RaftNode {
    let mut node = solo(1, 3, &[], 0);
    make_leader(&mut node);
    step(&mut node, 2, 1, accepted(1));
    node
}

#[test]
fn a_transfer_to_an_up_to_date_follower_is_immediate() {
    let mut node = leader();
    node.transfer_leader(id(2)).unwrap();
    let sent = drain(&mut node);
    assert_eq!(sent.len(), 1);
    assert_eq!((sent[0].to, &sent[0].body), (id(2), &Body::TimeoutNow));
    let mut cluster = Cluster::with_leader(3);
    cluster.tick(3);
    cluster.node(1).transfer_leader(id(3)).unwrap();
    cluster.settle();
    assert_eq!(cluster.leader(), Some(3));
    assert_eq!(cluster.status(1).leader, Some(id(3)));
}

#[test]
fn a_leader_that_raises_its_term_is_elected_again_at_once() {
    for size in [1, 3] {
        let mut cluster = Cluster::with_leader(size);
        cluster.propose(1, "before");
        for term in [1_000, 500] {
            cluster.node(1).raise_term(Term(term));
            cluster.settle();
            assert_eq!((cluster.leader(), cluster.status(size).term), (Some(1), Term(1_001)));
        }
        assert_eq!(cluster.commands(), ["before"]);
    }
}

#[test]
fn a_follower_forwards_a_transfer_request() {
    let mut cluster = Cluster::with_leader(3);
    cluster.node(2).transfer_leader(id(3)).unwrap();
    cluster.settle();
    assert_eq!(cluster.leader(), Some(3));
    let already = cluster.node(2).transfer_leader(id(3));
    assert_eq!(already, Err(TransferError::AlreadyLeader));
    let mut alone = solo(1, 3, &[], 0);
    assert_eq!(alone.transfer_leader(id(2)), Err(TransferError::NoLeader));
}

#[test]
fn a_slow_follower_is_caught_up_first() {
    let mut cluster = Cluster::with_leader(3);
    cluster.isolate(3);
    for _ in 0..5 {
        cluster.propose(1, "x");
    }
    cluster.node(1).transfer_leader(id(3)).unwrap();
    cluster.settle();
    assert_eq!(cluster.leader(), Some(1));
    cluster.heal();
    cluster.tick(3);
    assert_eq!(cluster.leader(), Some(3));
}

#[test]
fn a_slow_follower_is_caught_up_by_snapshot_first() {
    let mut cluster = Cluster::with_leader(3);
    cluster.isolate(3);
    for _ in 0..5 {
        cluster.propose(1, "x");
    }
    assert!(cluster.checkpoint(1, 0));
    cluster.heal();
    cluster.node(1).transfer_leader(id(3)).unwrap();
    cluster.tick(4);
    assert_eq!(cluster.leader(), Some(3));
    assert_eq!(cluster.status(3).first, Index(7));
}

#[test]
fn only_another_voter_can_be_the_target() {
    let mut configuration = Configuration::of_voters((1..=3).map(id));
    configuration.learners = vec![id(4)];
    let configs = (1..=4).map(config).collect();
    let mut cluster = Cluster::with_configuration(configs, configuration);
    cluster.elect(1);
    let leader = cluster.node(1);
    assert_eq!(leader.transfer_leader(id(1)), Err(TransferError::AlreadyLeader));
    assert_eq!(leader.transfer_leader(id(4)), Err(TransferError::NotVoter));
    assert_eq!(leader.transfer_leader(id(9)), Err(TransferError::NotVoter));
    assert_eq!(leader.status().transfer_target, None);
}

#[test]
fn removing_or_demoting_the_target_ends_the_transfer() {
    for step in [ChangeStep::Remove(id(3)), ChangeStep::AddLearner(id(3))] {
        let mut cluster = Cluster::with_leader(3);
        cluster.replicas.get_mut(&1).unwrap().is_apply_held = true;
        cluster.change(1, &change([step]));
        cluster.isolate(3);
        cluster.propose(1, "x");
        cluster.node(1).transfer_leader(id(3)).unwrap();
        assert_eq!(cluster.status(1).transfer_target, Some(id(3)));
        cluster.replicas.get_mut(&1).unwrap().is_apply_held = false;
        cluster.settle();
        assert_eq!(cluster.status(1).transfer_target, None);
        cluster.propose(1, "y");
    }
}

#[test]
fn proposals_are_refused_until_the_transfer_times_out() {
    let mut cluster = Cluster::with_leader(3);
    cluster.isolate(3);
    cluster.propose(1, "a");
    cluster.node(1).transfer_leader(id(3)).unwrap();
    let refused = cluster.node(1).propose(EntryKind::Command, "b".into());
    assert_eq!(refused, Err(ProposeError::TransferRunning));
    cluster.tick(9);
    assert!(cluster.node(1).propose(EntryKind::Command, "b".into()).is_err());
    cluster.tick(1);
    cluster.propose(1, "b");
    assert_eq!(cluster.commands(), ["a", "b"]);
}

#[test]
fn a_target_that_declines_ends_the_transfer_immediately() {
    let stuck = raft::LocalHealth {
        disk: DiskHealth { sync_age_us: 90_000, is_stuck: true, ..DiskHealth::default() },
        ..Default::default()
    };
    let mut cluster = Cluster::with_leader(3);
    cluster.tick(3);
    cluster.node(1).transfer_leader(id(3)).unwrap();
    // The target's disk gets stuck after its last health report.
    cluster.node(3).set_health(stuck);
    assert!(cluster.node(1).propose(EntryKind::Command, "a".into()).is_err());
    cluster.settle();
    assert_eq!((cluster.leader(), cluster.status(1).transfer_target), (Some(1), None));
    cluster.propose(1, "a");
    assert_eq!(cluster.commands(), ["a"]);
    // Only the target can decline.
    let mut node = leader();
    node.transfer_leader(id(3)).unwrap();
    step(&mut node, 2, 1, Body::TransferRequest { target: id(1) });
    assert_eq!(node.status().transfer_target, Some(id(3)));
    step(&mut node, 3, 1, Body::TransferRequest { target: id(1) });
    assert_eq!(node.status().transfer_target, None);
}

#[test]
fn a_recovered_disk_cancels_only_an_automatic_transfer() {
    let health = |sync_age_us, is_stuck| raft::LocalHealth {
        disk: DiskHealth { sync_age_us, is_stuck, ..DiskHealth::default() },
        ..Default::default()
    };
    for is_requested in [false, true] {
        let mut cluster = Cluster::with_leader(3);
        cluster.tick(3);
        // The followers have the committed entries, but not the whole log.
        for number in [2, 3] {
            cluster.replicas.get_mut(&number).unwrap().is_sync_held = true;
        }
        cluster.propose(1, "a");
        cluster.node(1).set_health(health(80_000, true));
        if is_requested {
            cluster.node(1).transfer_leader(id(2)).unwrap();
        }
        cluster.tick(2);
        assert_eq!(cluster.status(1).transfer_target, Some(id(2)));
        cluster.node(1).set_health(health(100, false));
        cluster.tick(1);
        assert_eq!(cluster.status(1).transfer_target, is_requested.then_some(id(2)));
    }
}

#[test]
fn a_second_transfer_replaces_the_first_unless_the_target_is_the_same() {
    let mut cluster = Cluster::with_leader(3);
    cluster.isolate(3);
    cluster.propose(1, "a");
    cluster.node(1).transfer_leader(id(3)).unwrap();
    cluster.tick(6);
    cluster.node(1).transfer_leader(id(3)).unwrap();
    cluster.tick(4);
    assert_eq!(cluster.status(1).transfer_target, None, "the time was not started again");
    cluster.node(1).transfer_leader(id(3)).unwrap();
    cluster.node(1).transfer_leader(id(2)).unwrap();
    cluster.settle();
    assert_eq!(cluster.leader(), Some(2));
    cluster.heal();
    cluster.tick(2);
    cluster.node(2).transfer_leader(id(1)).unwrap();
    cluster.settle();
    assert_eq!(cluster.leader(), Some(1), "and back");
}

#[test]
fn a_higher_term_ends_a_transfer() {
    let mut node = leader();
    node.transfer_leader(id(3)).unwrap();
    step(&mut node, 2, 5, Body::StaleTerm);
    assert_eq!(node.soft_state().role, Role::Follower);
    assert_eq!(node.status().transfer_target, None);
}

#[test]
fn timeout_now_starts_an_election_without_a_pre_vote() {
    let mut node = solo(2, 3, &[], 1);
    step(&mut node, 1, 1, heartbeat(0, 1));
    let sent = step(&mut node, 1, 1, Body::TimeoutNow);
    assert_eq!(node.soft_state().role, Role::Candidate);
    assert_eq!(node.soft_state().term, Term(2));
    let is_transfer = |message: &raft::Message| {
        matches!(message.body, Body::VoteRequest { cause: raft::CampaignCause::Transfer, .. })
    };
    assert_eq!(sent.iter().filter(|message| is_transfer(message)).count(), 2);
}

#[test]
fn vote_requests_after_timeout_now_wait_for_the_sync() {
    let mut node = solo(2, 3, &[], 1);
    let body = Body::TimeoutNow;
    node.step(raft::Message { from: id(1), to: id(2), term: Term(1), body }).unwrap();
    let mut ready = raft::Ready::default();
    node.ready(&mut ready);
    assert!(ready.messages_now.is_empty());
    assert_eq!(ready.hard_state.unwrap().vote, Some(id(2)));
    assert_eq!(ready.messages_after_persist.len(), 2);
}

#[test]
fn a_stuck_leader_transfers_to_the_best_voter_if_there_is_one() {
    let health = |sync_age_us, is_stuck| raft::LocalHealth {
        disk: DiskHealth { sync_age_us, is_stuck, ..DiskHealth::default() },
        ..Default::default()
    };
    let mut cluster = Cluster::with_leader(3);
    cluster.tick(2);
    cluster.node(2).set_health(health(40_000, false));
    cluster.node(3).set_health(health(900, false));
    cluster.tick(1);
    cluster.node(1).set_health(health(80_000, true));
    // The stuck disk completes no more syncs. The transfer needs no write on the leader.
    cluster.replicas.get_mut(&1).unwrap().is_sync_held = true;
    let refused = cluster.node(1).propose(EntryKind::Command, "x".into());
    assert_eq!(refused, Err(ProposeError::DiskStuck));
    cluster.tick(2);
    assert_eq!(cluster.leader(), Some(3));
    // Without a healthier voter, the leader stays.
    let mut cluster = Cluster::with_leader(3);
    for number in 1..=3 {
        cluster.node(number).set_health(health(80_000, true));
    }
    cluster.tick(30);
    assert_eq!(cluster.leader(), Some(1));
    assert_eq!(cluster.node(1).transfer_leader(id(2)), Err(TransferError::TargetStuck));
}

/// The leader is stuck on a checkpoint while its log is idle, so no follower can have a lower sync
/// age.
#[test]
fn a_stuck_leader_without_an_unsynced_write_transfers_too() {
    let disk =
        |sync_age_us, is_stuck| DiskHealth { sync_age_us, is_stuck, ..DiskHealth::default() };
    let mut cluster = Cluster::with_leader(3);
    for (number, disk) in [(2, disk(900, false)), (3, disk(0, true))] {
        cluster.node(number).set_health(raft::LocalHealth { disk, ..Default::default() });
    }
    cluster.tick(2);
    let disk = disk(0, true);
    cluster.node(1).set_health(raft::LocalHealth { disk, ..Default::default() });
    cluster.tick(2);
    assert_eq!(cluster.leader(), Some(2));
}

/// A stuck leader refuses proposals, so the transfer must not wait for the next heartbeat.
#[test]
fn a_stuck_leader_transfers_on_the_next_tick() {
    const HEARTBEAT_TICKS: u32 = 10;
    let disk = DiskHealth { sync_age_us: 80_000, is_stuck: true, ..DiskHealth::default() };
    let health = raft::LocalHealth { disk, ..Default::default() };
    // The disk may get stuck at any tick between two heartbeats.
    for ticks_before in 0..HEARTBEAT_TICKS {
        let with_heartbeat = |number| {
            let heartbeat_interval_ticks = HEARTBEAT_TICKS;
            let election_timeout_ticks = 10 * HEARTBEAT_TICKS;
            Config { heartbeat_interval_ticks, election_timeout_ticks, ..config(number) }
        };
        let mut cluster = Cluster::with((1..=3).map(with_heartbeat).collect(), 1..=3);
        cluster.elect(1);
        cluster.tick(3 * HEARTBEAT_TICKS + ticks_before);
        cluster.node(1).set_health(health);
        cluster.tick(1);
        assert_ne!(cluster.leader(), Some(1), "{ticks_before} ticks after a heartbeat");
    }
}

#[test]
fn a_stuck_member_does_not_campaign_and_ignores_timeout_now() {
    for health in [
        raft::LocalHealth {
            disk: DiskHealth { sync_age_us: 1, is_stuck: true, ..DiskHealth::default() },
            ..Default::default()
        },
        raft::LocalHealth { is_state_incomplete: true, ..Default::default() },
        raft::LocalHealth { is_log_corrupt: true, ..Default::default() },
    ] {
        let mut node = solo(2, 3, &[], 1);
        node.set_health(health);
        for _ in 0..50 {
            node.tick();
        }
        let sent = step(&mut node, 1, 1, Body::TimeoutNow);
        let refusal = Body::TransferRequest { target: id(1) };
        assert_eq!(sent.len(), 1, "{sent:?}");
        assert_eq!((sent[0].to, &sent[0].body), (id(1), &refusal));
        assert_eq!(node.soft_state().role, Role::Follower);
        node.set_health(raft::LocalHealth::default());
        node.tick();
        assert_eq!(
            node.soft_state().role,
            Role::PreCandidate,
            "its election timeout has long expired"
        );
    }
}

/// Sets each replica's sync age, in milliseconds.
fn set_sync_ages(cluster: &mut Cluster, ages_ms: [u32; 3], is_leader_stuck: bool) {
    for (number, age_ms) in (1..).zip(ages_ms) {
        let is_stuck = is_leader_stuck && cluster.leader() == Some(number);
        let disk = DiskHealth { sync_age_us: age_ms * 1_000, is_stuck, ..DiskHealth::default() };
        cluster.node(number).set_health(raft::LocalHealth { disk, ..Default::default() });
    }
}

#[test]
fn a_slow_disk_costs_the_leadership_only_if_it_stays_clearly_slower() {
    let timeout_ticks = config(1).election_timeout_ticks;
    let mut cluster = Cluster::with_leader(3);
    // None of these causes a transfer: short stalls, disks that are all slow, and a disk that is
    // slower but fast enough.
    for _ in 0..10 {
        set_sync_ages(&mut cluster, [500, 0, 0], false);
        cluster.tick(2 * timeout_ticks);
        set_sync_ages(&mut cluster, [0, 0, 0], false);
        cluster.tick(2 * timeout_ticks);
    }
    for ages_ms in [[400, 200, 150], [20, 0, 0]] {
        set_sync_ages(&mut cluster, ages_ms, false);
        cluster.tick(20 * timeout_ticks);
    }
    assert_eq!((cluster.leader(), cluster.status(1).term), (Some(1), Term(1)));
    set_sync_ages(&mut cluster, [100, 50, 10], false);
    cluster.tick(7 * timeout_ticks);
    assert_eq!(cluster.leader(), Some(3));
    // A second transfer has to wait for the cool-down.
    set_sync_ages(&mut cluster, [10, 50, 100], false);
    cluster.tick(25 * timeout_ticks);
    assert_eq!(cluster.leader(), Some(3));
    cluster.tick(7 * timeout_ticks);
    assert_eq!(cluster.leader(), Some(1));
}

#[test]
fn a_stuck_leader_stays_while_the_other_disks_are_about_to_be_stuck_too() {
    let mut cluster = Cluster::with_leader(3);
    set_sync_ages(&mut cluster, [0, 990, 980], false);
    cluster.tick(2);
    set_sync_ages(&mut cluster, [1_010, 990, 980], true);
    cluster.tick(5);
    assert_eq!((cluster.leader(), cluster.status(1).term), (Some(1), Term(1)));
}
