//! Tests *salvage*, which rebuilds a store from the readable pages of a corrupt checkpoint. Each
//! page of a checkpoint is corrupted in turn.

use std::collections::BTreeSet;

use api::policy::INHERITED_HASH;
use api::{
    Access, AuthChange, Caller, ClusterVersion, Command, Compare, CompareResult, CompareTarget,
    DeleteRangeRequest, KeyValue, Operand, ProposalId, PutRequest, RangeRequest, RequestOp,
    RevokeCause, TxnRequest,
};
use engine::command::import::Record;
use engine::command::standby::Step;
use engine::engine::Engine;
use engine::mvcc::version::Position;
use engine::page::heap::HeapPages;
use engine::page::map::{PAGE_SIZE_BYTES, PageNumber};
use engine::page::meta::{Meta, choose_meta};
use engine::salvage::{Gap, Losses, REGRANTED_TTL_S, Rebuild, RecordKind};

use crate::common::{PACK, Replica, buffer};

const LEASES: i64 = 200;
const HASH: &str = "$2a$04$0123456789012345678901234567890123456789012345678901234";

fn put<'a>(key: &'a [u8], value: &'a [u8], lease: i64) -> PutRequest<'a> {
    PutRequest { key, value, lease, ..PutRequest::default() }
}

/// Keys and values in and out of overflow runs, tombstones, leases, and users on several pages.
fn filled() -> Replica {
    let mut replica = Replica::new(1_000);
    replica.verifies = false;
    for id in 1..=LEASES {
        replica.apply(&Command::LeaseGrant { id, ttl_s: 60 });
    }
    for number in 0..400_i64 {
        if number == 200 {
            replica.apply(&PACK);
        }
        // Long keys with a long common prefix make separators that need runs too.
        let padding = if (300..330).contains(&number) { 600 } else { 0 };
        let key = format!("k{}{number:04}", "3".repeat(padding));
        let value = vec![number as u8; if number % 40 == 0 { 5_000 } else { 150 }];
        let lease = if number % 3 == 0 { 1 + number % LEASES } else { 0 };
        replica.apply(&Command::Put(put(key.as_bytes(), &value, lease)));
    }
    let delete = DeleteRangeRequest { key: b"k0100", range_end: b"k0200", prev_kv: false };
    replica.apply(&Command::DeleteRange(delete));
    for name in (0..80).map(|number| format!("user-{number:03}")).chain(["root".to_owned()]) {
        let (name, role, access) = (&name[..], &name[..], Access::Read);
        for change in [
            AuthChange::RoleAdd { role },
            AuthChange::RoleGrantPermission { role, access, key: HASH.as_bytes(), range_end: b"" },
            AuthChange::UserAdd { name, password_hash: HASH },
            AuthChange::UserGrantRole { name, role },
        ] {
            replica.apply(&Command::Auth(change));
        }
    }
    replica.apply(&Command::Auth(AuthChange::Enable));
    replica
}

/// The checkpoint of everything that `replica` applied.
fn checkpoint(replica: &mut Replica) -> (HeapPages, Meta) {
    let plan = replica.engine.end_interval();
    replica.engine.store_mut().heap_mut().write_plan(&plan);
    replica.engine.checkpoint_durable(plan.interval);
    let mut pages = HeapPages::new();
    let bytes = replica.engine.store().heap().bytes();
    pages.bytes_mut().clone_from(&bytes.to_vec());
    let [slot_0, slot_1] = pages.meta_slots();
    (pages, choose_meta(&slot_0, &slot_1).unwrap().unwrap())
}

fn rebuild(pages: &HeapPages, meta: &Meta) -> (Engine, Losses) {
    let mut engine = Engine::create(Box::new(HeapPages::new()), 1);
    let mut rebuild = Rebuild::new(pages, meta, &mut engine).unwrap();
    while rebuild.step(&mut engine).unwrap() {}
    let losses = rebuild.finish(&mut engine).unwrap();
    engine.verify().unwrap();
    (engine, losses)
}

/// Calls `check` with the store that is rebuilt while each page in turn is corrupt.
fn for_each_corrupt_page(replica: &mut Replica, mut check: impl FnMut(Engine, Losses)) {
    let (mut pages, meta) = checkpoint(replica);
    for page in (2..pages.bytes().len() / PAGE_SIZE_BYTES).map(|page| PageNumber(page as u64)) {
        pages.page_mut(page)[100] ^= 1;
        let (engine, losses) = rebuild(&pages, &meta);
        pages.page_mut(page)[100] ^= 1;
        check(engine, losses);
    }
}

fn contains(gap: &Gap, key: &[u8]) -> bool {
    &gap.start[..] <= key && gap.end.as_deref().is_none_or(|end| key < end)
}

#[test]
fn a_key_is_found_among_many_lost_ranges() {
    let mut replica = Replica { verifies: false, ..Replica::new(1_000) };
    replica.apply(&PACK);
    let keys: Vec<_> = (0..200_u32).map(|number| (number * 37 % 200).to_be_bytes()).collect();
    keys.iter().for_each(|key| drop(replica.apply(&Command::Put(put(key, &[7; 300], 0)))));
    let mut ranges_max = 0;
    for_each_corrupt_page(&mut replica, |_, losses| {
        ranges_max = ranges_max.max(losses.keys.len());
        for key in &keys {
            let delete = Command::DeleteRange(DeleteRangeRequest { key, ..Default::default() });
            let mut entry = Vec::new();
            engine::command::encode(&delete, ProposalId::default(), &mut entry);
            assert_eq!(losses.affect(&entry), losses.keys.iter().any(|gap| contains(gap, key)));
        }
    });
    assert_eq!(ranges_max, keys.len());
}

#[test]
fn everything_is_either_copied_unchanged_or_reported() {
    let mut replica = filled();
    let all = RangeRequest { key: b"\0", range_end: b"\0", ..RangeRequest::default() };
    let listed = replica.engine.range(&all).unwrap().unwrap();
    let (auth, leases) = (replica.engine.auth().clone(), replica.engine.leases().unwrap());
    let position = (replica.engine.revision(), replica.engine.applied_index());
    let mut seen = BTreeSet::new();
    for_each_corrupt_page(&mut replica, |engine, losses| {
        assert_eq!((engine.revision(), engine.applied_index()), position);
        let mut missing = 0;
        for kv in listed.kvs.iter() {
            let Some(found) = engine.get(kv.key, 0, buffer()).unwrap().unwrap() else {
                assert!(losses.keys.iter().any(|gap| contains(gap, kv.key)));
                missing += 1;
                continue;
            };
            assert_eq!(found, kv);
            assert!(kv.lease == 0 || engine.lease(kv.lease).unwrap().is_some());
        }
        assert_eq!(losses.keys.iter().map(|gap| gap.count).sum::<u64>(), missing);
        assert_eq!(engine.keys_count() + missing, listed.count as u64);

        let is_reported = |kind: RecordKind, key: &[u8]| {
            losses.records.iter().any(|lost| lost.kind == kind && contains(&lost.gap, key))
        };
        for lease in &leases {
            let found = engine.lease(lease.id).unwrap();
            assert!(
                found == Some(*lease) || is_reported(RecordKind::Leases, &lease.id.to_be_bytes())
            );
            let is_regranted = found.is_some_and(|found| found.ttl_s == REGRANTED_TTL_S);
            assert_eq!(is_regranted, losses.regranted_leases.contains(&lease.id));
        }
        let rebuilt = engine.auth();
        for (name, user) in auth.users() {
            match rebuilt.users().get(name) {
                Some(found) if name == "root" && found.password_hash == INHERITED_HASH => {
                    assert!(is_reported(RecordKind::Users, b"root"));
                }
                Some(found) => assert!(found == user || losses.has_lost(RecordKind::Grants)),
                None => assert!(is_reported(RecordKind::Users, name.as_bytes())),
            }
        }
        let has_root = rebuilt.users().get("root").is_some_and(|root| root.roles.contains("root"));
        assert!(rebuilt.is_enabled() && has_root);
        assert!(!losses.records.is_empty() || *rebuilt == auth);

        seen.extend(losses.records.iter().map(|lost| format!("{:?}", lost.kind)));
        let kind_of = |gap: &Gap| if gap.is_one_key() { "value" } else { "range" }.to_owned();
        seen.extend(losses.keys.iter().map(kind_of));
        seen.extend(losses.regranted_leases.first().map(|_| "regranted".to_owned()));
    });
    let expected = "Alarms AuthState Grants Leases Permissions Roles Users range regranted value";
    assert_eq!(Vec::from_iter(seen).join(" "), expected);
}

#[test]
fn only_entries_that_depend_on_lost_data_are_affected() {
    let mut replica = Replica::new(1_000);
    for id in [1, 2] {
        replica.apply(&Command::LeaseGrant { id, ttl_s: 60 });
    }
    replica.apply(&Command::Put(put(b"kept", b"", 1)));
    replica.apply(&Command::Put(put(b"lost", &[7; 3_000], 2)));
    let delete = |key, range_end| DeleteRangeRequest { key, range_end, prev_kv: false };
    let guarded = |key| TxnRequest {
        compare: vec![Compare {
            result: CompareResult::Equal,
            target: CompareTarget::Version,
            key,
            range_end: b"",
            operand: Operand::Version(0),
        }],
        ..TxnRequest::default()
    };
    let otherwise = |op| Command::Txn(TxnRequest { failure: vec![op], ..TxnRequest::default() });
    let revoke = |id| Command::LeaseRevoke { id, cause: RevokeCause::Client };
    let caller = Caller { name: "ann", revision: 1 };
    let by_user = |put| Command::AsUser { caller, command: Box::new(Command::Put(put)) };
    let cases = [
        (Command::Put(put(b"lost", b"", 2)), false),
        (Command::Put(PutRequest { ignore_value: true, ..put(b"lost", b"", 0) }), true),
        (Command::Put(PutRequest { ignore_value: true, ..put(b"kept", b"", 0) }), false),
        (by_user(put(b"new", b"", 1)), false),
        (by_user(put(b"new", b"", 2)), true),
        (Command::DeleteRange(delete(b"a", b"lost")), false),
        (Command::DeleteRange(delete(b"a", b"\0")), true),
        (Command::Txn(guarded(b"kept")), false),
        (Command::Txn(guarded(b"lost")), true),
        (otherwise(RequestOp::Txn(guarded(b"lost"))), true),
        (otherwise(RequestOp::DeleteRange(delete(b"lost", b""))), true),
        (revoke(1), false),
        (revoke(2), true),
    ];
    let (mut lost_values, mut lost_leases) = (0, 0);
    for_each_corrupt_page(&mut replica, |_, losses| {
        let is_value_lost = losses.keys.first().is_some_and(Gap::is_one_key);
        let are_leases_lost = losses.has_lost(RecordKind::Leases);
        for (command, depends_on_key) in &cases {
            let mut entry = Vec::new();
            engine::command::encode(command, ProposalId::default(), &mut entry);
            if losses.keys.is_empty() || is_value_lost {
                let expected = are_leases_lost || (is_value_lost && *depends_on_key);
                assert_eq!(losses.affect(&entry), expected, "{command:?} with {losses:?}");
            }
        }
        lost_values += u32::from(is_value_lost);
        lost_leases += u32::from(are_leases_lost);
    });
    assert_eq!((lost_values, lost_leases), (1, 1));
}

#[test]
fn a_standbys_part_of_a_revision_is_reported_and_stops_the_log() {
    let change = |key, main, complete| {
        let kv = KeyValue {
            key,
            create_revision: main,
            mod_revision: main,
            version: 1,
            ..Default::default()
        };
        Step::Changes { records: vec![Record::Put { at: Position { main, sub: 0 }, kv }], complete }
    };
    let mut replica = Replica::new(1_000);
    replica.apply(&Command::ClusterUpgrade(ClusterVersion::V4));
    let load = Step::Load { source_id: 7, compact_revision: 0 };
    let publish = Step::Changes { records: Vec::new(), complete: 3 };
    let steps = [Step::Begin, load, change(b"a", 2, 2), change(b"b", 3, 0), publish];
    for (sequence, step) in (0..).zip(steps) {
        replica.apply(&Command::Standby { step: &step.encode(sequence) });
        let (pages, meta) = checkpoint(&mut replica);
        let (_, losses) = rebuild(&pages, &meta);
        let is_partial = sequence == 3;
        assert_eq!(losses.partial_after, is_partial.then_some(2));
        assert_eq!(losses.affect(replica.log.last().unwrap()), is_partial);
    }
}

#[test]
fn a_copy_in_the_log_is_recognised_or_stops_the_log() {
    let mut replica = crate::repeats::with_stamps(Replica::new(1_000));
    let (write, stamp) = (Command::Put(put(b"key", b"", 0)), crate::repeats::stamp(&replica, 1, 0));
    // Enough writers for leaves of their own, whose loss affects no other entry.
    for writer in 1..300 {
        replica.apply_stamped(&write, &api::Stamp { writer, ..stamp });
    }
    let (copy, mut outcomes) = (crate::common::stamped(&write, &stamp), [0, 0]);
    for_each_corrupt_page(&mut replica, |engine, losses| {
        outcomes[usize::from(losses.affect(&copy))] += 1;
        if !losses.affect(&copy) {
            let outcome = Replica { engine, ..Replica::empty(100) }.apply_entry(&copy, |_| {});
            assert!(
                outcome.is_copy && matches!(outcome.response, api::Response::Put(_)),
                "{outcome:?}"
            );
        }
    });
    assert!(!outcomes.contains(&0), "{outcomes:?}");
}
