//! Tests the steps with which a standby copies its source. The simulator tests them under faults.

use api::{
    AlarmAction, AlarmType, AuthChange, ClusterVersion, Command, KeyValue, PutRequest,
    RangeRequest, Reject, Response,
};
use engine::command::import::{REVISION_MAX, Record};
use engine::command::standby::{AuthVersion, HistoryMark, Mismatch, Step};
use engine::lease::Lease;
use engine::mvcc::version::Position;

use crate::common::{Random, Replica};

const LOAD: Step<'static> = Step::Load { source_id: 7, compact_revision: 0 };
const PROMOTE: Step<'static> = Step::Promote { bump: 0 };
const INVALID: Result<(), Reject> = Err(Reject::StandbyStepInvalid);

fn run(replica: &mut Replica, command: &Command<'_>) -> Result<(), Reject> {
    match replica.apply(command).response {
        Response::Rejected { reject, .. } => Err(reject),
        _ => Ok(()),
    }
}

fn step(replica: &mut Replica, step: &Step<'_>) -> Result<(), Reject> {
    let sequence = replica.engine.standby().map_or(0, |standby| standby.sequence);
    run(replica, &Command::Standby { step: &step.encode(sequence) })
}

fn put(key: &[u8], (main, sub): (i64, u32), lease: i64) -> Record<'_> {
    let kv =
        KeyValue { key, value: b"v", create_revision: 2, mod_revision: main, version: 3, lease };
    Record::Put { at: Position { main, sub }, kv }
}

fn changes<'a>(records: &[Record<'a>], complete: i64) -> Step<'a> {
    Step::Changes { records: records.to_vec(), complete }
}

fn write(replica: &mut Replica) -> Result<(), Reject> {
    run(replica, &Command::Put(PutRequest { key: b"own", ..PutRequest::default() }))
}

fn upgraded() -> Replica {
    let mut replica = Replica::new(100);
    replica.apply(&Command::ClusterUpgrade(ClusterVersion::V4));
    replica
}

/// A standby at revision 2, with the key `a` under lease 9.
fn following() -> Replica {
    let mut replica = upgraded();
    for next in [Step::Begin, LOAD, changes(&[put(b"a", (2, 0), 9)], 2)] {
        step(&mut replica, &next).unwrap();
    }
    replica
}

fn keys(replica: &Replica) -> Vec<Vec<u8>> {
    let all = RangeRequest { key: &[0], range_end: &[0], ..RangeRequest::default() };
    let range = replica.engine.range(&all).unwrap().unwrap();
    assert_eq!(range.count as usize, range.kvs.iter().count());
    range.kvs.iter().map(|kv| kv.key.to_vec()).collect()
}

#[test]
fn only_an_unwritten_store_of_version_4_becomes_a_standby() {
    let mut older = Replica::new(100);
    step(&mut older, &Step::Begin).unwrap();
    assert!(!older.engine.is_standby());
    let mut written = upgraded();
    write(&mut written).unwrap();
    assert_eq!(step(&mut written, &Step::Begin), Err(Reject::NotStandby));
    assert_eq!(step(&mut upgraded(), &LOAD), Err(Reject::NotStandby));
    assert_eq!(step(&mut following(), &Step::Begin), INVALID);
}

#[test]
fn a_standby_takes_writes_only_after_its_promotion() {
    let mut replica = following();
    assert_eq!(write(&mut replica), Err(Reject::Standby));
    step(&mut replica, &Step::Promote { bump: 100 }).unwrap();
    assert_eq!((replica.engine.revision(), replica.engine.compact_revision()), (102, 102));
    write(&mut replica).unwrap();
    for late in [Step::Begin, PROMOTE, changes(&[put(b"b", (200, 0), 0)], 200)] {
        assert_eq!(step(&mut replica, &late), Err(Reject::NotStandby));
    }
}

#[test]
fn a_part_of_a_revision_is_neither_read_nor_promoted_even_after_a_restart() {
    let mut replica = following();
    let deletion = Record::Deletion { at: Position { main: 3, sub: 0 }, key: b"a" };
    step(&mut replica, &changes(&[deletion, put(b"b", (3, 1), 0), put(b"c", (3, 2), 0)], 0))
        .unwrap();
    replica.apply(&Command::Checkpoint);
    let mut replica = replica.restarted(100);
    assert_eq!(keys(&replica), [b"a"]);
    assert_eq!(step(&mut replica, &PROMOTE), INVALID);
    step(&mut replica, &changes(&[], 3)).unwrap();
    assert_eq!(keys(&replica), [b"b", b"c"]);
    step(&mut replica, &PROMOTE).unwrap();
}

#[test]
fn a_snapshot_is_compacted_as_it_is_published() {
    let mut replica = following();
    step(&mut replica, &Step::Load { source_id: 7, compact_revision: 10 }).unwrap();
    step(&mut replica, &changes(&[put(b"b", (5, 0), 0)], 0)).unwrap();
    assert_eq!((replica.engine.revision(), replica.engine.compact_revision()), (2, -1));
    for invalid in [LOAD, changes(&[], 9), PROMOTE] {
        assert_eq!(step(&mut replica, &invalid), INVALID, "{invalid:?}");
    }
    step(&mut replica, &changes(&[], 12)).unwrap();
    assert_eq!((replica.engine.revision(), replica.engine.compact_revision()), (12, 10));
}

#[test]
fn a_step_that_does_not_continue_the_store_is_refused() {
    let mut replica = following();
    let before = replica.engine.standby();
    for invalid in [
        Step::Load { source_id: 8, compact_revision: 0 },
        changes(&[put(b"b", (2, 1), 0)], 2),
        changes(&[put(b"b", (4, 0), 0), put(b"c", (3, 0), 0)], 4),
        changes(&[], 1),
        Step::Compact { revision: 3 },
        Step::Promote { bump: REVISION_MAX },
    ] {
        assert_eq!(step(&mut replica, &invalid), INVALID, "{invalid:?}");
    }
    let outdated = Command::Standby { step: &PROMOTE.encode(2) };
    assert_eq!(run(&mut replica, &outdated), Err(Reject::StandbyStepOutdated));
    assert_eq!(replica.engine.standby(), before);
}

#[test]
fn the_lease_of_a_live_key_exists() {
    let mut replica = following();
    assert!(replica.engine.lease(9).unwrap().is_some());
    let lease = Lease { id: 9, ttl_s: 5 };
    step(&mut replica, &Step::Grant { records: vec![Record::Lease(lease)] }).unwrap();
    step(&mut replica, &Step::End { ids: vec![0, 9, 10] }).unwrap();
    assert_eq!(replica.engine.leases().unwrap(), [lease]);
    step(&mut replica, &changes(&[put(b"a", (3, 0), 0)], 3)).unwrap();
    step(&mut replica, &Step::End { ids: vec![9, 9] }).unwrap();
    assert_eq!(replica.engine.leases().unwrap(), []);
}

#[test]
fn a_full_standby_still_compacts() {
    let mut replica = following();
    let (action, alarm) = (AlarmAction::Activate, AlarmType::NoSpace);
    replica.apply(&Command::Alarm { action, member_id: 1, alarm });
    assert_eq!(step(&mut replica, &changes(&[put(b"b", (3, 0), 0)], 3)), Err(Reject::NoSpace));
    step(&mut replica, &Step::Compact { revision: 2 }).unwrap();
    assert_eq!(replica.engine.compact_revision(), 2);
}

#[test]
fn users_are_replaced_at_once_and_the_auth_revision_never_goes_back() {
    let accounts = |names: &[&'static str], revision| {
        let of = |name| {
            [
                AuthChange::UserAdd { name, password_hash: "h" },
                AuthChange::UserGrantRole { name, role: "root" },
            ]
        };
        let records = names.iter().copied().flat_map(of).map(Record::Account).collect();
        Step::Accounts { records, version: AuthVersion { is_enabled: true, revision } }
    };
    let mut replica = following();
    step(&mut replica, &accounts(&["root", "ann"], 20)).unwrap();
    assert_eq!(step(&mut replica, &accounts(&["bob"], 21)), INVALID, "root is missing");
    step(&mut replica, &accounts(&["root", "bob"], 9)).unwrap();
    replica.apply(&Command::Checkpoint);
    let restarted = replica.restarted(100);
    let auth = restarted.engine.auth();
    assert_eq!(auth.users().keys().collect::<Vec<_>>(), ["bob", "root"]);
    assert_eq!((auth.is_enabled(), auth.revision()), (true, 21));
    assert_eq!(restarted.engine.standby(), replica.engine.standby());
}

#[test]
fn corrupt_steps_never_panic() {
    let mut random = Random::new(1);
    let lease = Record::Lease(Lease { id: 9, ttl_s: 5 });
    let steps = [
        LOAD,
        changes(&[put(b"b", (3, 0), 9), put(b"a", (3, 1), 0)], 3),
        Step::Grant { records: vec![lease] },
        Step::End { ids: vec![9] },
        Step::Compact { revision: 2 },
        Step::Promote { bump: 1 },
    ];
    for _ in 0..500 {
        let mut replica = following();
        let mut bytes = random.pick(&steps).encode(3);
        let at = random.below(bytes.len() as u64) as usize;
        match random.chance(20) {
            true => bytes.truncate(at),
            false => bytes[at] ^= 1 << random.below(8),
        }
        replica.apply(&Command::Standby { step: &bytes });
        replica.remove_compacted();
        replica.engine.verify().unwrap();
    }
}

#[test]
fn a_step_that_fails_on_a_corrupt_page_publishes_nothing() {
    for next in [changes(&[put(b"b", (3, 0), 0)], 3), Step::Promote { bump: 100 }] {
        following().assert_failures_publish_nothing(&Command::Standby { step: &next.encode(3) });
    }
}

#[test]
fn the_steps_of_version_5_are_invalid_before_it_and_a_stop_is_final() {
    let (mut replica, mark) = (following(), HistoryMark { id: Some(u64::MAX), revision: 2 });
    let steps = [Step::Mark(mark), Step::Barrier, Step::Stop(Mismatch::Keys)];
    steps.iter().for_each(|next| assert_eq!(step(&mut replica, next), INVALID));
    replica.apply(&Command::ClusterUpgrade(ClusterVersion::V5));
    // Only the first has the next number.
    for next in &steps {
        run(&mut replica, &Command::Standby { step: &next.encode(3) }).unwrap();
    }
    replica.apply(&Command::Checkpoint);
    let mut restarted = replica.restarted(100);
    assert_eq!(restarted.engine.history_ids(), replica.engine.history_ids());
    let state = restarted.engine.standby().unwrap();
    assert_eq!((state.sequence, state.mark, state.mismatch), (6, mark, Some(Mismatch::Keys)));
    for next in [LOAD, changes(&[put(b"b", (3, 0), 0)], 3), Step::Stop(Mismatch::Behind), PROMOTE] {
        assert_eq!(step(&mut restarted, &next), Err(Reject::StandbyStepOutdated));
    }
    step(&mut restarted, &Step::Promote { bump: 10 }).unwrap();
    assert_eq!(keys(&restarted), [b"a"]);
}
