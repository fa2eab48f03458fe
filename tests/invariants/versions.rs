//! Tests the cluster version, the replicated number that determines which data formats the members
//! may use in log entries and stored records. A new cluster starts at the newest version. A member that
//! finds one below 14 raises it, and serves no client before that.

use api::wire::{Answer, Request, VersionRequest};
use api::{AlarmAction, AlarmType, ClusterVersion, Command, ProposalId, PutRequest};
use net::peer::{Hello, PeerMessage, Refusal};
use raft::{Body, Entry, EntryKind, Index, Term};
use shard::bootstrap;
use shard::config::Config;
use shard::input::ListenerKind;
use shard::metrics::Scalar;
use sim::clients::binary::SimClient;
use sim::member::{SimMember, Storage};

use super::group::{Group, initial_config, initial_members};
use super::scripted::{MEMBER, Scripted, entry_id, hello_of, refuse_dials};

const START_US: u64 = 1_000_000;
const RAISE: Command<'static> = Command::ClusterUpgrade(ClusterVersion::OLDEST_SERVED);
const PUT: PutRequest<'static> = PutRequest {
    key: b"old",
    value: b"value",
    lease: 0,
    prev_kv: false,
    ignore_value: false,
    ignore_lease: false,
};

/// The member under test, as a follower of member 2, which runs the last release.
struct Follower {
    member: SimMember,
    leader: Scripted,
    last_index: u64,
}

impl Follower {
    /// One of `count` members, in a group at `version` that has a key and knows the member's URLs.
    fn at(version: ClusterVersion, count: usize) -> Follower {
        let config = initial_config(0, count);
        let mut member = start(config.clone(), Storage::default());
        let leader = Scripted::join(&mut member, 2);
        let mut follower = Follower { member, leader, last_index: 0 };
        follower.commit(&[
            bootstrap::genesis(&config),
            Command::ClusterUpgrade(version),
            bootstrap::members(&initial_members(count)),
            Command::MemberPublish {
                member_id: MEMBER,
                name: &config.name,
                client_urls: config.client_urls.iter().map(String::as_str).collect(),
                binary_urls: config.binary_urls.iter().map(String::as_str).collect(),
            },
            Command::Put(PUT),
        ]);
        follower
    }

    fn commit(&mut self, commands: &[Command<'_>]) {
        let encode = |(command, counter): (&Command<'_>, u64)| {
            let mut data = Vec::new();
            let proposal = ProposalId { member_id: 2, incarnation: 1, counter };
            engine::command::encode(command, proposal, &mut data);
            bytes::Bytes::from(data)
        };
        self.commit_encoded(commands.iter().zip(self.last_index + 1..).map(encode).collect());
    }

    fn commit_encoded(&mut self, commands: Vec<bytes::Bytes>) {
        let previous = entry_id(self.last_index, self.last_index.min(1));
        let entry = |data| {
            self.last_index += 1;
            Entry { term: Term(1), index: Index(self.last_index), kind: EntryKind::Command, data }
        };
        let entries = commands.into_iter().map(entry).collect();
        self.leader.queue(1, Body::Append { previous, entries, commit: Index(self.last_index) });
        self.leader.exchange(&mut self.member);
    }

    fn take_forwarded(&mut self) -> Vec<bytes::Bytes> {
        self.member.advance(10_000);
        let forwarded = |message| match message {
            PeerMessage::Propose { command, .. } => Some(command),
            _ => None,
        };
        self.leader.received_all(&mut self.member).into_iter().filter_map(forwarded).collect()
    }

    /// Commits what the member has forwarded, which must be raises, and returns their number.
    fn commit_raises(&mut self) -> usize {
        let commands = self.take_forwarded();
        for command in &commands {
            assert_eq!(engine::command::decode(command).unwrap().1, RAISE);
        }
        let count = commands.len();
        self.commit_encoded(commands);
        count
    }
}

fn start(config: Config, storage: Storage) -> SimMember {
    let mut member = SimMember::start(config, storage, START_US).unwrap();
    refuse_dials(&mut member);
    member
}

fn assert_serves_at_version_14(member: &SimMember) {
    assert!(member.is_serving, "{:?}", member.log);
    assert_eq!(member.metric(Scalar::ClusterVersion), 14);
}

#[test]
fn a_new_cluster_starts_at_the_newest_version() {
    let mut group = Group::serving(3);
    for slot in 0..3 {
        let body = group.http_get(slot, shard::input::ListenerKind::Client, "/version");
        assert!(body.ends_with(r#""clusterVersion":15,"clusterVersionMax":15}}"#), "{body}");
    }
}

#[test]
fn a_follower_raises_the_version_once_a_majority_supports_it() {
    let mut follower = Follower::at(ClusterVersion::V13, 5);
    let too_old = Hello { cluster_version_max: 13, ..hello_of(3) };
    assert!(Scripted::dial(&mut follower.member, &too_old).hello.is_some());
    assert_eq!(follower.commit_raises(), 0, "only two of five are known to support it");
    assert!(!follower.member.is_serving);
    Scripted::join(&mut follower.member, 4);
    assert!(!follower.member.is_serving, "the raise is not applied yet");
    assert_eq!(follower.commit_raises(), 1);
    assert_serves_at_version_14(&follower.member);
    assert_eq!(follower.commit_raises(), 0);
    let raised = |line: &&String| line.contains("the cluster version was raised");
    assert_eq!(follower.member.log.iter().filter(raised).count(), 1);

    let gone_back = Scripted::dial(&mut follower.member, &Hello { incarnation: 2, ..too_old });
    assert!(matches!(gone_back.refusal, Some(Refusal::Version { .. })), "{:?}", gone_back.refusal);
}

#[test]
fn a_store_from_before_the_history_ids_serves_only_with_an_identity() {
    let mut follower = Follower::at(ClusterVersion::V4, 3);
    assert_eq!(follower.commit_raises(), 1);
    assert!(!follower.member.is_serving, "its tokens would end with the next entry");
    assert_eq!(follower.commit_raises(), 1);
    assert_serves_at_version_14(&follower.member);
}

#[test]
fn a_leader_raises_the_version_with_a_dead_member_and_under_each_alarm() {
    for alarm in [AlarmType::NoSpace, AlarmType::Corrupt] {
        let mut follower = Follower::at(ClusterVersion::V1, 3);
        follower.commit(&[Command::Alarm { action: AlarmAction::Activate, member_id: 2, alarm }]);
        let mut member = start(initial_config(0, 3), follower.member.kill());
        let mut peer = Scripted::join(&mut member, 2);
        peer.elect(&mut member);
        assert_serves_at_version_14(&member);
    }
}

#[test]
fn at_version_14_a_member_raises_nospace_with_the_entry_that_the_last_release_knows() {
    let mut follower = Follower::at(ClusterVersion::V14, 3);
    follower.member.set_disk_full(true);
    follower.member.advance(10_000);
    let (action, alarm) = (AlarmAction::Activate, AlarmType::NoSpace);
    let is_raise = |message| {
        matches!(message, PeerMessage::Propose { command, .. }
            if engine::command::decode(&command).unwrap().1 == Command::Alarm { action, member_id: MEMBER, alarm })
    };
    assert!(follower.leader.received_all(&mut follower.member).into_iter().any(is_raise));
}

#[test]
fn a_forced_cluster_raises_the_version_alone() {
    let mut config = initial_config(0, 3);
    config.raft.is_force_new_cluster = true;
    let mut member = start(config, Follower::at(ClusterVersion::V1, 3).member.kill());
    member.advance(3_000_000);
    assert_eq!((member.is_serving, member.metric(Scalar::ClusterVersion)), (true, 15));
    let mut client = SimClient::connect(&mut member);
    let id = client.send(&Request::Put(PutRequest { prev_kv: true, ..PUT }));
    client.exchange(&mut member);
    let Some(Ok((_, Answer::Put(put)))) = client.outcome(id) else { panic!("the put failed") };
    assert_eq!(put.prev_kv.iter().map(|kv| kv.mod_revision).collect::<Vec<_>>(), [2]);
}

/// The cluster version in the response, or the text of the refusal.
fn upgrade(member: &mut SimMember, peer: &mut Scripted) -> Result<u16, String> {
    let mut client = SimClient::connect(member);
    let id = client.send(&VersionRequest::Upgrade);
    client.exchange(member);
    peer.follow(member);
    client.fetch(member);
    match client.outcome(id) {
        Some(refused) => Err(refused.unwrap_err().message),
        None => Ok(client.versions.pop().expect("a response came").cluster_version),
    }
}

#[test]
fn a_higher_version_needs_a_request_and_every_member() {
    let last_release = Hello { cluster_version_max: 14, ..hello_of(3) };
    let mut member = start(initial_config(0, 3), Storage::default());
    let (mut peer, old) =
        (Scripted::join(&mut member, 2), Scripted::dial(&mut member, &last_release));
    peer.elect(&mut member);
    let refusal = upgrade(&mut member, &mut peer).unwrap_err();
    assert!(refusal.contains("member 3 runs an older release"), "{refusal}");
    member.disconnect(old.connection);
    let refusal = upgrade(&mut member, &mut peer).unwrap_err();
    assert!(refusal.contains("member 3 is not connected"), "{refusal}");

    let upgraded = Scripted::dial(&mut member, &Hello { incarnation: 2, ..hello_of(3) });
    peer.follow(&mut member);
    assert_serves_at_version_14(&member);
    // The last release could not decode this entry.
    let connection = member.connect(ListenerKind::Client);
    member.receive(connection, b"POST /v3/insight/logout HTTP/1.1\r\nHost: sim\r\n\r\n".to_vec());
    member.settle();
    let refusal = String::from_utf8(member.take_sent(connection)).unwrap();
    assert!(refusal.contains("needs a newer cluster version"), "{refusal}");
    assert_eq!(upgrade(&mut member, &mut peer), Ok(15));
    member.disconnect(upgraded.connection);
    let gone_back = Scripted::dial(&mut member, &Hello { incarnation: 3, ..last_release });
    assert!(matches!(gone_back.refusal, Some(Refusal::Version { .. })), "{:?}", gone_back.refusal);
}

#[test]
fn every_renewal_is_logged_and_the_clock_ticks_each_second_until_version_15() {
    let mut member = start(initial_config(0, 3), Storage::default());
    let last_release = Hello { cluster_version_max: 14, ..hello_of(3) };
    let (mut peer, old) =
        (Scripted::join(&mut member, 2), Scripted::dial(&mut member, &last_release));
    peer.elect(&mut member);
    let mut client = SimClient::connect(&mut member);
    let mut entries_of = |member: &mut SimMember, peer: &mut Scripted, request: &Request<'_>| {
        let (before, id) = (member.raft_status().last.index.0, client.send(request));
        client.exchange(member);
        peer.follow(member);
        client.fetch(member);
        client.outcome(id).expect("a response came").unwrap();
        member.raft_status().last.index.0 - before
    };
    let renew = Request::LeaseKeepAlive { id: 7 };
    entries_of(&mut member, &mut peer, &Request::LeaseGrant { id: 7, ttl_s: 3_600 });
    assert_eq!([(); 3].map(|()| entries_of(&mut member, &mut peer, &renew)), [1, 1, 1]);
    let before = member.raft_status().last.index.0;
    for _ in 0..220 {
        member.advance(50_000);
        peer.follow(&mut member);
    }
    assert!(before + 10 <= member.raft_status().last.index.0);
    assert_serves_at_version_14(&member);

    member.disconnect(old.connection);
    Scripted::dial(&mut member, &Hello { incarnation: 2, ..hello_of(3) });
    assert_eq!(upgrade(&mut member, &mut peer), Ok(15));
    assert_eq!([(); 3].map(|()| entries_of(&mut member, &mut peer, &renew)), [1, 0, 0]);
}

#[test]
fn an_upgrade_is_one_entry_so_that_no_part_of_it_can_be_lost() {
    let mut follower = Follower::at(ClusterVersion::V14, 3);
    Scripted::join(&mut follower.member, 3);
    let mut client = SimClient::connect(&mut follower.member);
    client.send(&VersionRequest::Upgrade);
    client.exchange(&mut follower.member);
    let commands = follower.take_forwarded();
    assert_eq!(commands.len(), 1);
    follower.commit_encoded(commands);
    client.exchange(&mut follower.member);
    assert_eq!(client.versions.pop().map(|it| it.cluster_version), Some(15));
}
