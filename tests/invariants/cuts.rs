//! Tests cuts. [`Group`] has only the default keyspace, whose cut has one shard and the whole protocol, so
//! it serves for the interleavings. Several shards run in [`HostingMember`] and in the simulator.

use api::wire::{Answer, Request};
use api::{PutRequest, RangeRequest};
use kit::backup_file::Backup;
use net::etcd::backup::{CHECKSUM_SIZE_BYTES, record};
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{CutRequest, CutResponse};
use net::etcd::proto::etcdserverpb::{self as pb, SnapshotRequest, SnapshotResponse};
use prost::Message;
use shard::input::{ConnectionId, ListenerKind};
use sim::clients::grpc::slow_call::SlowCall;
use sim::coverage::{Counter, Coverage};
use sim::plan::FaultKind;
use sim::run::run;
use sim::trace::Level;

use super::group::Group;
use super::hosted_cluster::quiet_plan;
use super::hosting_member::HostingMember;
use super::slow_reader::SlowReader;

const SECOND_US: u64 = 1_000_000;
/// The longest hold at the default election timeout.
const HOLD_US: u64 = 250_000;

fn put(key: &[u8], lease: i64) -> Request<'_> {
    Request::Put(PutRequest { key, lease, ..PutRequest::default() })
}

fn call(group: &mut Group, slot: usize, request: &Request<'_>) -> Answer {
    let mut client = group.connect(slot);
    group.call(slot, &mut client, request).unwrap().1
}

/// A call of `Cut` at a member of a [`Group`].
struct Cutting {
    slot: usize,
    connection: ConnectionId,
    call: SlowCall,
}

impl Cutting {
    /// Hands the member the request, but runs nothing.
    fn begin(group: &mut Group, slot: usize, request: CutRequest) -> Cutting {
        let (connection, mut call) =
            (group.member(slot).connect(ListenerKind::Client), SlowCall::new(Method::Cut));
        call.send(&request);
        group.member(slot).receive(connection, call.read_on());
        Cutting { slot, connection, call }
    }

    /// Begins a cut at a follower, and runs it until the leader holds its writes. Nothing reaches the
    /// follower from then on, so it does not learn that.
    fn until_hold(group: &mut Group, slot: usize) -> Cutting {
        let leader = group.leader().unwrap();
        group.advance(SECOND_US / 4);
        group.hold(leader, slot, true);
        let cutting = Cutting::begin(group, slot, CutRequest::default());
        group.pump();
        // This is the read index, after which the follower asks for the hold.
        group.deliver_held(slot);
        group.pump();
        cutting
    }

    fn finish(mut self, group: &mut Group) -> Result<Vec<i64>, String> {
        let (mut responses, until_us) = (Vec::<CutResponse>::new(), group.now_us + 10 * SECOND_US);
        while self.call.end.is_none() {
            assert!(group.now_us < until_us, "the cut has no response");
            group.advance(2_000);
            responses.extend(self.call.feed(&group.member(self.slot).take_sent(self.connection)));
        }
        self.call.end.unwrap().map(|()| responses.remove(0).revisions)
    }
}

fn cut(group: &mut Group, slot: usize, id: u64, renew: bool) -> Result<Vec<i64>, String> {
    Cutting::begin(group, slot, CutRequest { id, renew }).finish(group)
}

fn download(group: &mut Group, slot: usize, cut: u64) -> Result<Vec<u8>, String> {
    let mut reader = SlowReader::<SnapshotResponse>::open(
        group,
        slot,
        Method::Snapshot,
        &SnapshotRequest { cut },
    );
    reader.drain(group);
    reader.call.end.expect("the download has ended")?;
    assert_eq!(reader.responses[0].cut, cut);
    Ok(reader.responses.iter().flat_map(|piece| piece.blob.to_vec()).collect())
}

/// A group of three with its leader, and the two followers.
fn three() -> (Group, usize, [usize; 2]) {
    let mut group = Group::serving(3);
    let leader = group.leader().unwrap();
    (group, leader, [(leader + 1) % 3, (leader + 2) % 3])
}

#[test]
fn cuts_at_all_members_at_once_have_every_acknowledged_write_and_touch_no_disk() {
    let (mut group, leader, _) = three();
    call(&mut group, leader, &put(b"a", 0));
    group.advance(20 * SECOND_US);
    let written = |group: &mut Group| [0, 1, 2].map(|slot| group.member(slot).disk_ops.len());
    let before = written(&mut group);
    let cuts = [0, 1, 2, 2].map(|slot| Cutting::begin(&mut group, slot, CutRequest::default()));
    assert_eq!(cuts.map(|cut| cut.finish(&mut group).unwrap()), [[2]; 4]);
    group.advance(SECOND_US);
    assert_eq!(written(&mut group), before);
}

#[test]
fn a_hold_stops_own_and_forwarded_writes_until_its_release_but_no_read() {
    let (mut group, leader, [coordinator, other]) = three();
    let cutting = Cutting::until_hold(&mut group, coordinator);
    let mut clients = [leader, other].map(|slot| (slot, group.connect(slot), 0));
    for (slot, client, id) in &mut clients {
        *id = group.send(*slot, client, &put(b"a", 0));
        call(&mut group, *slot, &Request::Range(RangeRequest { key: b"a", ..Default::default() }));
    }
    group.advance(HOLD_US / 2);
    for (slot, client, id) in &mut clients {
        assert!(group.response(*slot, client, *id).is_none());
    }
    group.hold(leader, coordinator, false);
    group.pump();
    for (slot, client, id) in &mut clients {
        assert!(matches!(group.response(*slot, client, *id), Some(Ok(_))));
    }
    assert_eq!(cutting.finish(&mut group), Ok(vec![1]));
}

#[test]
fn a_hold_ends_by_itself_and_a_write_after_that_fails_the_cut() {
    for is_written in [false, true] {
        let (mut group, leader, [coordinator, _]) = three();
        let cutting = Cutting::until_hold(&mut group, coordinator);
        let began_us = group.now_us;
        if is_written {
            call(&mut group, leader, &put(b"a", 0));
            assert!((group.now_us - began_us).abs_diff(HOLD_US) <= 4_000);
        } else {
            group.advance(HOLD_US + 4_000);
        }
        // The follower learns the mark before it gets the write.
        group.hold(leader, coordinator, false);
        match cutting.finish(&mut group) {
            Ok(revisions) => assert!(!is_written && revisions == [1]),
            Err(text) => {
                assert!(is_written && text.contains("could not hold its writes"), "{text}")
            }
        }
    }
}

#[test]
fn a_lease_that_is_due_during_a_hold_expires_after_it() {
    // One of these holds includes the scan that finds the lease.
    for delay_us in (0..4).map(|step| 1_700_000 + step * 200_000) {
        let (mut group, leader, [coordinator, _]) = three();
        call(&mut group, leader, &Request::LeaseGrant { id: 7, ttl_s: 2 });
        call(&mut group, leader, &put(b"a", 7));
        group.advance(delay_us);
        let cutting = Cutting::until_hold(&mut group, coordinator);
        group.advance(HOLD_US - 10_000);
        group.hold(leader, coordinator, false);
        cutting.finish(&mut group).unwrap();
        group.advance(SECOND_US);
        assert_eq!(cut(&mut group, leader, 0, false), Ok(vec![3]));
    }
}

#[test]
fn a_leader_that_was_replaced_unnoticed_gives_no_cut() {
    // The two that remain take longer to notice than the others take to elect a leader.
    let mut group = Group::serving(5);
    let leader = group.leader().unwrap();
    let [coordinator, others @ ..] = [1, 2, 3, 4].map(|step| (leader + step) % 5);
    group.advance(SECOND_US / 4);
    group.hold(leader, coordinator, true);
    let cutting = Cutting::begin(&mut group, coordinator, CutRequest::default());
    group.pump();
    for other in others {
        for (from, to) in
            [(leader, other), (other, leader), (coordinator, other), (other, coordinator)]
        {
            group.hold(from, to, true);
        }
    }
    // The old leader and the coordinator are frozen meanwhile, with the read index on its way.
    while group.leader() == Some(leader) {
        group.now_us += 2_000;
        others.iter().for_each(|slot| group.member(*slot).advance(2_000));
        group.pump();
    }
    let (successor, mut client) = (group.leader().unwrap(), group.connect(others[0]));
    let id = group.send(others[0], &mut client, &put(b"a", 0));
    assert!(matches!(group.response(others[0], &mut client, id), Some(Ok(_))), "{successor}");
    group.hold(leader, coordinator, false);
    group.pump();
    assert!(cutting.finish(&mut group).unwrap_err().contains("shard 0 failed the cut"));
}

#[test]
fn a_kept_backup_has_the_keys_and_leases_of_its_cut_through_compactions() {
    let (mut group, leader, [follower, _]) = three();
    for (slot, id) in [(leader, 0x5eed_0001), (follower, 0x5eed_0002)] {
        call(&mut group, leader, &Request::LeaseGrant { id, ttl_s: 1_000 });
        call(&mut group, leader, &put(b"leased", id));
        let expected = Backup::read(&download(&mut group, slot, 0).unwrap()).unwrap();
        assert_eq!(cut(&mut group, slot, 9, false), Ok(vec![expected.revision]));
        call(&mut group, leader, &Request::LeaseRevoke { id });
        call(&mut group, leader, &put(b"later", 0));
        call(
            &mut group,
            leader,
            &Request::Compact { revision: expected.revision + 2, physical: true },
        );
        for _ in 0..2 {
            group.advance(40 * SECOND_US);
            cut(&mut group, slot, 9, true).unwrap();
        }
        let file = download(&mut group, slot, 9).unwrap();
        assert!(Backup::read(&file).unwrap() == expected);
        let (lease, pages) =
            (record::encode_lease(id, 1_000).1, &file[..file.len() - CHECKSUM_SIZE_BYTES]);
        assert!(
            pages.windows(lease.len()).any(|bytes| bytes == &lease[..]),
            "the lease is missing"
        );
        assert!(download(&mut group, slot, 9).unwrap_err().contains("keeps no backup"));
    }
}

#[test]
fn kept_backups_are_bounded_in_number_and_in_time() {
    let mut group = Group::serving(1);
    (1..=16).for_each(|id| _ = cut(&mut group, 0, id, false).unwrap());
    assert!(cut(&mut group, 0, 17, false).unwrap_err().contains("too many cuts"));
    assert!(cut(&mut group, 0, 17, true).unwrap_err().contains("keeps no backup"));
    group.advance(61 * SECOND_US);
    assert!(download(&mut group, 0, 1).unwrap_err().contains("keeps no backup"));
    cut(&mut group, 0, 17, false).unwrap();
}

/// A unary call to a shard of a [`HostingMember`].
struct ShardCall(ConnectionId, SlowCall);

impl ShardCall {
    fn send(
        member: &mut HostingMember,
        shard: &str,
        method: Method,
        request: &impl Message,
    ) -> ShardCall {
        let mut call = SlowCall::with_metadata(method, &[("corestone-keyspace", shard.to_owned())]);
        call.send(request);
        let connection = member.connect(1, &[]);
        member.deliver(connection, &[&call.read_on()]);
        ShardCall(connection, call)
    }

    fn result<R: Message + Default>(mut self, member: &mut HostingMember) -> Result<R, String> {
        let mut responses = self.1.feed(&member.exchange(self.0, &[]));
        self.1.end.expect("the call has ended").map(|()| responses.remove(0))
    }
}

/// Puts a key into a shard of the keyspace `wide`, without any time passing.
fn put_into(member: &mut HostingMember, shard: u16, shards: u16) {
    let mut keys = (0..).map(|number| format!("k{number}"));
    let key = keys.find(|key| api::keyspace::shard_of(key.as_bytes(), shards) == shard).unwrap();
    let request = pb::PutRequest { key: key.into(), ..Default::default() };
    let call = ShardCall::send(member, &format!("wide/{shard}"), Method::Put, &request);
    call.result::<pb::PutResponse>(member).unwrap();
}

#[test]
fn a_cut_has_the_revisions_of_256_shards_in_their_order() {
    let mut member =
        HostingMember::start_with(|config| config.storage.memory_budget_bytes = 8 << 30);
    member.create("wide", 256);
    member.publish(&[0, 1, 2]);
    let mut expected = vec![1; 256];
    for shard in [1, 128, 255, 255] {
        put_into(&mut member, shard, 256);
        expected[usize::from(shard)] += 1;
    }
    let calls = ["wide/0", "wide/200"]
        .map(|shard| ShardCall::send(&mut member, shard, Method::Cut, &CutRequest::default()));
    for call in calls {
        assert_eq!(call.result::<CutResponse>(&mut member).unwrap().revisions, expected);
    }
}

#[test]
fn a_shard_that_does_not_run_fails_the_cut_and_no_other_shard_is_held() {
    let mut member = HostingMember::start();
    member.create("wide", 2);
    member.publish(&[1]);
    let cutting = ShardCall::send(&mut member, "wide/0", Method::Cut, &CutRequest::default());
    for _ in 0..8 {
        put_into(&mut member, 0, 2);
        member.run_for(SECOND_US);
    }
    let text = cutting.result::<CutResponse>(&mut member).unwrap_err();
    assert!(text.contains("shard 1 failed the cut"), "{text}");
}

/// The links' delays vary by more than a write takes, so the shards' holds begin far apart.
#[test]
fn cuts_show_one_moment_of_shards_that_are_written_through_faults() {
    let mut coverage = Coverage::default();
    for seed in 0..8 {
        let mut plan = quiet_plan(seed);
        plan.keyspaces.as_mut().unwrap().groups_max = 5;
        plan.maintenance_us = Some(10 * SECOND_US);
        (plan.callers, plan.cores_max, plan.think_us) = (0, 3, (2_000, 10_000));
        (plan.conditions.spike_permille, plan.conditions.spike_us) = (50, 40_000);
        (plan.fault_us, plan.calm_us) = (4_000_000, 5_000_000);
        plan.faults = vec![(FaultKind::Pause, 1_500_000), (FaultKind::Isolate, 3_000_000)];
        let report = run(plan, Level::Silent, false);
        assert_eq!(report.violation, None, "seed {seed}");
        coverage.merge(&report.coverage);
        let wanted = [(Counter::CutTaken, 200), (Counter::CutSaved, 20), (Counter::CutFailed, 1)];
        if wanted.iter().all(|(counter, count)| *count <= coverage.count(*counter)) {
            return;
        }
    }
    panic!("too few cuts: {coverage}");
}
