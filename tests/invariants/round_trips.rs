//! Counts the round trips between members that a call takes, in simulator runs with 20 ms links, and
//! tests the cases that must take the slow path.

use std::collections::BTreeMap;

use api::wire::Request;
use api::{Command, PutRequest, RangeRequest};
use raft::{Body, EntryId, Index};
use sim::clients::binary::SimClient;
use sim::member::{SimMember, Storage};
use sim::model;
use sim::plan::{Plan, Shares};
use sim::trace::{Level, Trace};
use sim::world::World;

use super::hosted_cluster::quiet_plan;
use super::scripted::{Scripted, append, entry_id, start};

const ROUND_TRIP_US: u64 = 20_000;
/// By then the keyspaces exist, and their leaders have been balanced.
const SETTLED_US: u64 = 6_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Kind {
    is_hosted: bool,
    is_at_leader: bool,
    is_put: bool,
}

fn plan(members: usize, put: u64, read: u64) -> Plan {
    let mut plan = quiet_plan(1);
    (plan.members, plan.callers, plan.think_us) = (members, 12, (1_000, 30_000));
    (plan.conditions.latency_us, plan.fault_us) = (ROUND_TRIP_US / 2, 5_000_000);
    plan.shares = Shares { put, read, delete: 0, txn: 0, lease: 0, compact: 0, mistake: 0 };
    plan.keyspaces.as_mut().unwrap().groups_max = 8;
    plan
}

/// For each kind of call, the 95th percentile of its round trips, without the client's own.
fn round_trips(plan: Plan) -> BTreeMap<Kind, f64> {
    let mut world = World::new(plan, Trace::new(Level::Faults, false));
    world.run().unwrap();
    let mut times = BTreeMap::<Kind, Vec<u64>>::new();
    for tenant in &world.clients.tenants {
        let leader = world.members.leader(tenant.group).unwrap();
        let measured = SETTLED_US..world.plan.fault_us + world.plan.calm_us;
        for call in tenant.history.calls.iter().filter(|it| measured.contains(&it.invoked_us)) {
            let is_put = match &call.request {
                model::Request::Put(_) => true,
                model::Request::Range(range) if !range.is_serializable => false,
                _ => continue,
            };
            let is_at_leader = world.clients.member_of(call.connection) == leader;
            let kind = Kind { is_hosted: tenant.group.hosted().is_some(), is_at_leader, is_put };
            times.entry(kind).or_default().push(call.returned_us - call.invoked_us);
        }
    }
    let percentile = |(kind, mut times): (Kind, Vec<u64>)| {
        times.sort_unstable();
        let count = times[times.len() * 95 / 100] as f64 / ROUND_TRIP_US as f64 - 1.0;
        println!("{kind:?}: {count:.2} round trips in {} calls", times.len());
        (kind, count)
    };
    times.into_iter().map(percentile).collect()
}

#[track_caller]
fn assert_round_trips(plan: Plan, expected: fn(Kind) -> f64) {
    let (has_keyspaces, counts) = (plan.keyspaces.is_some(), round_trips(plan));
    for is_hosted in [false, has_keyspaces] {
        assert!(counts.keys().any(|it| it.is_hosted == is_hosted && !it.is_at_leader));
    }
    for (kind, count) in counts {
        assert!((count - expected(kind)).abs() < 0.15, "{kind:?} takes {count} round trips");
    }
}

#[test]
fn gets_take_one_round_trip_at_each_of_three_members() {
    assert_round_trips(plan(3, 0, 1), |_| 1.0);
}

#[test]
fn puts_take_one_round_trip_at_each_of_three_members() {
    assert_round_trips(plan(3, 1, 0), |_| 1.0);
}

#[test]
fn a_mixed_load_adds_no_round_trip() {
    assert_round_trips(plan(3, 1, 1), |_| 1.0);
}

#[test]
fn a_follower_among_five_voters_takes_two_round_trips() {
    let plan = Plan { keyspaces: None, ..plan(5, 1, 1) };
    assert_round_trips(plan, |it| if it.is_at_leader { 1.0 } else { 2.0 });
}

/// A follower with a pending get, and its leader in term 1.
fn reading_follower() -> (SimMember, Scripted) {
    let mut member = start(Storage::default(), 1_000_000);
    let mut leader = Scripted::join(&mut member, 2);
    leader.send_raft(&mut member, 1, append(EntryId::default(), &[1], 1));
    let mut client = SimClient::connect(&mut member);
    client.send(&Request::Range(RangeRequest { key: b"k", ..RangeRequest::default() }));
    client.exchange(&mut member);
    (member, leader)
}

/// The round of the read-index request among `bodies`, and whether it is counted.
fn read_request(bodies: Vec<Body>) -> Option<(u64, bool)> {
    bodies.into_iter().find_map(|body| match body {
        Body::ReadIndexRequest { round, is_counted } => Some((round, is_counted)),
        _ => None,
    })
}

#[test]
fn a_read_whose_index_is_lost_with_its_leader_goes_to_the_next() {
    let (mut member, mut old) = reading_follower();
    let mut new = Scripted::join(&mut member, 3);
    let (round, is_counted) = read_request(old.received(&mut member)).unwrap();
    assert!(is_counted);
    // The response and the new term arrive in one step.
    old.queue(1, Body::ReadIndexResponse { round, index: Index(9) });
    old.flush(&mut member);
    assert!(read_request(new.send_raft(&mut member, 2, append(entry_id(1, 1), &[2], 2))).is_some());
}

#[test]
fn only_a_data_write_from_a_follower_gets_an_offer() {
    let put = Command::Put(PutRequest { key: b"k", ..PutRequest::default() });
    for (command, is_offered) in [(&put, true), (&Command::Checkpoint, false)] {
        let mut member = start(Storage::default(), 1_000_000);
        let mut peer = Scripted::join(&mut member, 2);
        peer.elect(&mut member);
        let mut bytes = Vec::new();
        engine::command::encode(command, Default::default(), &mut bytes);
        peer.propose(&member, bytes);
        peer.exchange(&mut member);
        let offer = Body::CommitOffer { index: member.raft_status().last.index };
        assert_eq!(peer.received(&mut member)[1..], Vec::from_iter(is_offered.then_some(offer)));
    }
}
