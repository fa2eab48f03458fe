//! Tests what members do with stamped writes besides applying them: under a quota, before the version
//! switch, and when writers are idle.

use api::status::WRITE_FORGOTTEN;
use api::wire::{
    ClientHello, ClientSession, Condition, FEATURE_FAILOVER, FEATURE_REPEATS, FEATURES,
    FailoverRequest, Message, Opcode, Request, ShardReport, Trailer, check_frame,
};
use api::{PutRequest, Stamp};
use shard::config::WriterRetention;
use shard::input::{ConnectionName, ListenerKind};
use shard::metrics::Scalar;
use sim::clients::binary::SimClient;

use super::group::Group;
use super::hosting_member::HostingMember;

/// A client with the feature for repeats, which knows the epoch.
pub fn connect(group: &mut Group, slot: usize) -> SimClient {
    let mut client =
        SimClient::connect_with(group.member(slot), FEATURES | FEATURE_FAILOVER | FEATURE_REPEATS);
    client.send(&FailoverRequest::Conditions);
    client.exchange(group.member(slot));
    client
}

/// Returns the revision, or the text of the refusal.
pub fn call(
    group: &mut Group,
    (slot, client): (usize, &mut SimClient),
    request: &Request<'_>,
    trailer: Trailer,
) -> Result<i64, String> {
    let id = client.session.request_with(None, request, Some(trailer)).unwrap();
    client.flush(group.member(slot));
    group.pump();
    group
        .wait(slot, client, id)
        .map(|(header, _)| header.revision)
        .map_err(|failure| failure.message)
}

fn put(value: &[u8]) -> Request<'_> {
    Request::Put(PutRequest { key: b"a", value, ..PutRequest::default() })
}

fn write(group: &mut Group, slot: usize, value: &[u8], stamp: Stamp) -> Result<i64, String> {
    let client = &mut connect(group, slot);
    call(group, (slot, client), &put(value), stamp.encode())
}

fn first_of(group: &mut Group, writer: u64) -> Stamp {
    Stamp { writer, epoch: connect(group, 0).epoch, sequence: 0, floor: 0, is_repeat: false }
}

#[test]
fn a_repeat_gets_its_result_from_a_full_store_and_adds_nothing() {
    let mut group = Group::serving_with(3, |config| config.storage.quota_backend_bytes = 1 << 20);
    let (value, stamp) = (&[7; 50_000], first_of(&mut group, 1));
    let no_space = Err("etcdserver: mvcc: database space exceeded".to_owned());
    assert!(
        (0..30)
            .any(|sequence| write(&mut group, 0, value, Stamp { sequence, ..stamp }) == no_space)
    );
    group.advance(200_000);
    let repeat = Stamp { is_repeat: true, ..stamp };
    assert_eq!(write(&mut group, 1, value, repeat), Ok(2));
    assert_eq!(write(&mut group, 1, value, Stamp { sequence: 99, ..repeat }), no_space);
    assert_eq!(group.member(1).metric(Scalar::WritesRepeated), 1);
}

/// What a session of core 0 reports about a keyspace of one shard.
fn report_of(member: &mut HostingMember, keyspace: &str) -> ShardReport {
    let features = FEATURES | FEATURE_FAILOVER | FEATURE_REPEATS;
    let mut client = ClientSession::new(&ClientHello { features, ..ClientHello::default() });
    let port = [ConnectionName::Port(keyspace.into())];
    let connection = member.connect_to(ListenerKind::Binary, 0, &port);
    client.request(&FailoverRequest::Conditions).unwrap();
    let received = member.exchange(connection, &[&client.take_output(Vec::new())]);
    let mut reports = Vec::new();
    let mut on_message = |message: Message<'_>| {
        if let Message::Response { opcode: Opcode::ConditionsReply, body, .. } = message {
            reports = ShardReport::decode_all(body, true);
        }
    };
    client.feed(&received, &mut on_message).unwrap();
    reports[0]
}

#[test]
fn a_new_keyspace_never_reports_the_epoch_of_a_dropped_one_that_had_its_slot() {
    let mut member = HostingMember::start();
    member.refuses_moves = true;
    member.create("old", 1);
    member.publish(&[0, 1, 2]);
    let old = report_of(&mut member, "old");
    assert!(old.condition == Condition::Serving && old.epoch != 0, "{old:?}");

    // Core 1, which runs the slot's group, has not received the change.
    member.replace_last("old", "new");
    member.publish(&[0]);
    let not_running = ShardReport { condition: Condition::Impaired, epoch: 0 };
    assert_eq!(report_of(&mut member, "new"), not_running);
    member.publish(&[1, 2]);
    let new = report_of(&mut member, "new");
    assert!(new.condition == Condition::Serving && ![0, old.epoch].contains(&new.epoch), "{new:?}");
}

#[test]
fn idle_writers_are_forgotten_only_while_others_write() {
    const IDLE_US: u64 = 2_000_000;
    let retention = WriterRetention { idle_us: IDLE_US, size_bytes_min: 0 };
    let mut group = Group::serving_with(3, |config| config.storage.writer_retention = retention);
    let [idle, busy] = [1, 2].map(|writer| first_of(&mut group, writer));
    assert_eq!(write(&mut group, 0, b"", idle), Ok(2));
    group.advance(IDLE_US);
    let last = group.member(0).raft_status().last;
    group.advance(3 * IDLE_US);
    assert_eq!(group.member(0).raft_status().last, last);
    for sequence in 0..6 {
        write(&mut group, 1, b"", Stamp { sequence, ..busy }).unwrap();
        group.advance(IDLE_US / 2);
    }
    assert_eq!(write(&mut group, 2, b"", busy), Ok(3));
    assert_eq!(write(&mut group, 2, b"", idle), Err(WRITE_FORGOTTEN.message.into_owned()));
    assert_eq!(group.member(2).metric(Scalar::WritesForgotten), 1);
}

#[test]
fn a_member_shows_that_a_slow_request_is_arriving() {
    let mut group = Group::serving(1);
    for (mut client, expected) in [(connect(&mut group, 0), 3), (group.connect(0), 0)] {
        client.send(&put(&[7; 10_000]));
        let (request, mut signs) = (client.session.take_output(Vec::new()), 0);
        for piece in request.chunks(100).take(10) {
            group.member(0).receive(client.connection, piece.to_vec());
            group.advance(100_000);
            let sent = group.member(0).take_sent(client.connection);
            if let Some((frame, _)) = check_frame(&sent, 1 << 20).unwrap() {
                assert_eq!(frame.opcode, Opcode::Receiving);
                signs += 1;
            }
        }
        assert_eq!(signs, expected);
    }
}
