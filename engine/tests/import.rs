//! Tests filling the store of a running group from import batches, as a restore into a running
//! cluster does.

use api::{
    Access, AlarmAction, AlarmType, AuthChange, Caller, ClusterVersion, Command, KeyValue,
    PutRequest, Reject, Response,
};
use engine::command::import::{Finish, RECORDS_MAX, REVISION_MAX, Record, begin_batch};
use engine::engine::Imported;
use engine::lease::Lease;
use engine::mvcc::version::Position;

use crate::common::{Random, Replica, buffer};

const ID: u64 = 0x1d;
const PUT: Command<'static> = Command::Put(PutRequest {
    key: b"new",
    value: b"",
    lease: 0,
    prev_kv: false,
    ignore_value: false,
    ignore_lease: false,
});

fn upgraded() -> Replica {
    let mut replica = Replica::new(100);
    replica.apply(&Command::ClusterUpgrade(ClusterVersion::V3));
    replica
}

/// A group that waits for a backup. With a hash, it has authentication on.
fn waiting(root_password_hash: Option<&str>) -> Replica {
    let mut replica = upgraded();
    if let Some(password_hash) = root_password_hash {
        replica.apply(&Command::Auth(AuthChange::UserAdd { name: "root", password_hash }));
        replica.apply(&Command::Auth(AuthChange::RoleAdd { role: "root" }));
        replica.apply(&Command::Auth(AuthChange::UserGrantRole { name: "root", role: "root" }));
        replica.apply(&Command::Auth(AuthChange::Enable));
    }
    replica.apply(&Command::ImportBegin);
    assert!(replica.engine.is_importing());
    replica
}

fn batch(import_id: u64, sequence: u64, records: &[Record<'_>]) -> Vec<u8> {
    let mut bytes = begin_batch(import_id, sequence);
    records.iter().for_each(|record| record.encode(&mut bytes));
    bytes
}

fn run(replica: &mut Replica, command: &Command<'_>) -> Result<Option<Imported>, Reject> {
    let outcome = replica.apply(command);
    match outcome.response {
        Response::Rejected { reject, .. } => Err(reject),
        _ => Ok(outcome.imported),
    }
}

fn send_as(replica: &mut Replica, name: &str, batch: &[u8]) -> Result<Option<Imported>, Reject> {
    let caller = Caller { name, revision: replica.engine.auth().revision() };
    run(replica, &Command::AsUser { caller, command: Box::new(Command::Import { batch }) })
}

fn send(
    replica: &mut Replica,
    sequence: u64,
    records: &[Record<'_>],
) -> Result<Option<Imported>, Reject> {
    send_as(replica, "root", &batch(ID, sequence, records))
}

fn put(key: &[u8], (main, sub): (i64, u32), lease: i64) -> Record<'_> {
    let kv =
        KeyValue { key, value: key, create_revision: 2, mod_revision: main, version: 3, lease };
    Record::Put { at: Position { main, sub }, kv }
}

fn finish(revision: i64, compact_revision: i64, root_password_hash: Option<&str>) -> Record<'_> {
    Record::Finish(Finish { revision, compact_revision, auth_revision: 40, root_password_hash })
}

fn accounts() -> [Record<'static>; 7] {
    let (access, key, range_end) = (Access::Read, &b"a"[..], &b"b"[..]);
    [
        AuthChange::RoleAdd { role: "reader" },
        AuthChange::RoleGrantPermission { role: "reader", access, key, range_end },
        AuthChange::RoleAdd { role: "root" },
        AuthChange::UserAdd { name: "ann", password_hash: "ann's" },
        AuthChange::UserGrantRole { name: "ann", role: "reader" },
        AuthChange::UserAdd { name: "root", password_hash: "backup's" },
        AuthChange::UserGrantRole { name: "root", role: "root" },
    ]
    .map(Record::Account)
}

#[test]
fn keys_keep_their_revisions_versions_and_leases() {
    let mut replica = waiting(None);
    let lease = Lease { id: 7, ttl_s: 60 };
    let first = [Record::Lease(lease), put(b"a", (5, 0), 7), put(b"b", (9, 0), 0)];
    assert_eq!(send(&mut replica, 0, &first), Ok(Some(Imported::Part)));
    // One revision may span several batches.
    let deletion = Record::Deletion { at: Position { main: 11, sub: 0 }, key: b"b" };
    send(&mut replica, 1, &[put(b"c", (9, 1), 0), deletion]).unwrap();
    assert_eq!(send(&mut replica, 2, &[finish(20, 9, None)]), Ok(Some(Imported::All)));
    assert!(0 < replica.remove_compacted());

    let engine = &replica.engine;
    engine.verify().unwrap();
    assert_eq!((engine.revision(), engine.compact_revision(), engine.keys_count()), (20, 9, 2));
    let Record::Put { kv, .. } = first[1] else { unreachable!() };
    assert_eq!(engine.get(b"a", 0, buffer()).unwrap(), Ok(Some(kv)));
    assert!(engine.get(b"b", 10, buffer()).unwrap().unwrap().is_some());
    assert_eq!(engine.get(b"b", 11, buffer()).unwrap(), Ok(None));
    assert_eq!(engine.lease(7).unwrap(), Some(lease));
    replica.apply(&Command::LeaseRevoke { id: 7, cause: api::RevokeCause::Client });
    assert_eq!((replica.engine.revision(), replica.engine.keys_count()), (21, 1));
}

#[test]
fn writes_are_refused_until_the_finish_also_after_a_restart() {
    let mut replica = waiting(None);
    send(&mut replica, 0, &[Record::Lease(Lease { id: 7, ttl_s: 1 }), put(b"a", (5, 0), 7)])
        .unwrap();
    replica.apply(&Command::Checkpoint);
    send(&mut replica, 1, &[put(b"b", (6, 0), 0)]).unwrap();
    let mut restarted = replica.restarted(3);
    for replica in [&mut replica, &mut restarted] {
        for command in [
            PUT,
            Command::Compact { revision: 2 },
            Command::LeaseRevoke { id: 7, cause: api::RevokeCause::Expired },
            Command::LeaseTick { elapsed_ms: 1_000 },
            Command::Auth(AuthChange::RoleAdd { role: "early" }),
        ] {
            assert_eq!(run(replica, &command), Err(Reject::Restoring), "{command:?}");
        }
        assert_eq!(send(replica, 2, &[put(b"c", (6, 0), 0)]), Err(Reject::ImportInvalid));
        send(replica, 2, &[finish(6, 0, None)]).unwrap();
        // A deposed leader's proposal may arrive late.
        replica.apply(&Command::ImportBegin);
        assert_eq!(run(replica, &PUT), Ok(None));
    }
    assert!(replica.pages() == restarted.pages());
    assert!(!replica.restarted(100).engine.is_importing());
}

#[test]
fn a_repeated_batch_has_no_effect_and_one_out_of_turn_is_refused() {
    let mut replica = waiting(None);
    let first = [put(b"a", (5, 0), 0)];
    assert_eq!(send(&mut replica, 1, &first), Err(Reject::ImportInvalid));
    send(&mut replica, 0, &first).unwrap();
    assert_eq!(send(&mut replica, 0, &first), Ok(None));
    for sequence in [0, 1] {
        let other = batch(ID + 1, sequence, &[]);
        assert_eq!(send_as(&mut replica, "root", &other), Err(Reject::NotRestoring));
    }
    send(&mut replica, 1, &[finish(5, 0, None)]).unwrap();
    run(&mut replica, &PUT).unwrap();
    assert_eq!(send(&mut replica, 1, &[finish(5, 0, None)]), Ok(None));
    assert_eq!(send(&mut replica, 2, &[put(b"b", (9, 0), 0)]), Err(Reject::NotRestoring));
    assert_eq!((replica.engine.revision(), replica.engine.keys_count()), (6, 2));
}

#[test]
fn a_group_that_is_not_being_restored_takes_no_batch() {
    let mut replica = upgraded();
    assert_eq!(send(&mut replica, 0, &[put(b"a", (5, 0), 0)]), Err(Reject::NotRestoring));
    run(&mut replica, &PUT).unwrap();
    replica.apply(&Command::ImportBegin);
    assert_eq!(send(&mut replica, 0, &[]), Err(Reject::NotRestoring));
}

#[test]
fn an_invalid_batch_changes_nothing() {
    let mut replica = waiting(None);
    send(&mut replica, 0, &[put(b"a", (5, 0), 0)]).unwrap();
    let role = Record::Account(AuthChange::RoleAdd { role: "r" });
    let too_many: Vec<_> = (0..=RECORDS_MAX as u32).map(|sub| put(b"b", (6, sub), 0)).collect();
    for records in [
        &[put(b"b", (7, 0), 0), put(b"c", (7, 0), 0)][..],
        &[put(b"b", (6, 0), 0), put(b"", (7, 0), 0)],
        &[put(b"b", (REVISION_MAX + 1, 0), 0)],
        &[put(b"b", (6, u32::MAX), 0)],
        &[put(b"b", (6, 0), 0), Record::Lease(Lease { id: 0, ttl_s: 5 })],
        &[put(b"b", (6, 0), 0), role, role],
        &[Record::Account(AuthChange::Disable)],
        &[put(b"b", (6, 0), 0), finish(6, 0, None)],
        &[finish(4, 0, None)],
        &[finish(5, 6, None)],
        &[finish(5, 0, Some("there is no root"))],
        &too_many,
    ] {
        assert_eq!(send(&mut replica, 1, records), Err(Reject::ImportInvalid), "{records:?}");
        let engine = &replica.engine;
        assert_eq!((engine.revision(), engine.keys_count(), engine.auth().revision()), (5, 1, 1));
    }
}

#[test]
fn a_batch_with_a_changed_byte_is_refused_or_leaves_a_valid_store() {
    let mut records = accounts().to_vec();
    records.push(Record::Lease(Lease { id: 7, ttl_s: 60 }));
    records.extend([put(b"a", (5, 0), 7), put(b"a", (6, 0), 8), put(b"b", (6, 1), 0)]);
    records.push(Record::Deletion { at: Position { main: 7, sub: 0 }, key: b"a" });
    let intact = [batch(ID, 0, &records), batch(ID, 1, &[finish(9, 6, Some("other"))])];
    let (mut random, mut finished) = (Random::new(1), 0);
    for _ in 0..400 {
        let (mut replica, mut batches) = (waiting(None), intact.clone());
        let bytes = &mut batches[random.below(2) as usize];
        let at = random.below(bytes.len() as u64) as usize;
        bytes[at] = *random.pick(&[0, 1, 2, 0x7f, 0x80, 0xff]);
        let is_finished = batches.iter().all(|it| send_as(&mut replica, "root", it).is_ok());
        assert_eq!(is_finished, !replica.engine.is_importing());
        finished += u32::from(is_finished);
        replica.remove_compacted();
        replica.engine.verify().unwrap();
    }
    assert!((1..400).contains(&finished));
}

#[test]
fn the_nospace_alarm_stops_an_import() {
    let mut replica = waiting(None);
    let (action, alarm) = (AlarmAction::Activate, AlarmType::NoSpace);
    replica.apply(&Command::Alarm { action, member_id: 1, alarm });
    assert_eq!(send(&mut replica, 0, &[put(b"a", (5, 0), 0)]), Err(Reject::NoSpace));
}

#[test]
fn authentication_stays_on_and_root_changes_only_with_the_finish() {
    for (initial, restored, expected) in [
        (None, None, (false, "backup's")),
        (None, Some("backup's"), (true, "backup's")),
        (Some("cluster's"), None, (true, "cluster's")),
        (Some("cluster's"), Some("backup's"), (true, "backup's")),
        (Some(""), Some("backup's"), (true, "backup's")),
    ] {
        let mut replica = waiting(initial);
        send(&mut replica, 0, &accounts()).unwrap();
        let last = batch(ID, 1, &[finish(1, 0, restored)]);
        if let Some(initial) = initial {
            assert_eq!(replica.engine.auth().users()["root"].password_hash, initial);
            assert_eq!(
                run(&mut replica, &Command::Import { batch: &last }),
                Err(Reject::UserEmpty)
            );
            assert_eq!(send_as(&mut replica, "ann", &last), Err(Reject::PermissionDenied));
        }
        send_as(&mut replica, "root", &last).unwrap();
        replica.apply(&Command::Checkpoint);
        let auth = replica.engine.auth();
        assert_eq!((auth.is_enabled(), &*auth.users()["root"].password_hash), expected);
        assert!(auth.users()["root"].roles.contains("root"));
        assert!(auth.users()["ann"].roles.contains("reader"));
        assert_eq!((auth.roles()["reader"].len(), auth.revision()), (1, 40));
        assert_eq!(replica.restarted(100).engine.auth(), auth);
    }
}

#[test]
fn a_batch_that_fails_on_a_corrupt_page_publishes_nothing() {
    let finish =
        Finish { revision: 9, compact_revision: 9, auth_revision: 0, root_password_hash: None };
    for record in [put(b"a", (5, 0), 0), Record::Finish(finish)] {
        let batch = &batch(ID, 0, &[record]);
        waiting(None).assert_failures_publish_nothing(&Command::Import { batch });
    }
}
