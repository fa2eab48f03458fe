//! Tests the engine on large stores: log entries that take many calls to apply, reads of
//! often-changed keys at old revisions, and the cost of compaction. Also compares HashKV with
//! hashes recorded from etcd.

use std::cell::Cell;

use api::*;
use engine::command;
use engine::engine::{Applied, Engine, EventsState, Outcome, Step};
use engine::mvcc::budget::WorkBudget;
use engine::page::heap::HeapPages;
use engine::page::map::{Checksum, PageError, PageMap, PageNumber};
use engine::page::meta::choose_meta;

use crate::common::{GENESIS, Replica, buffer};

/// A replica for many entries: checked by its test, not at each checkpoint.
fn large() -> Replica {
    Replica { verifies: false, ..Replica::new(512) }
}

fn put<'a>(key: &'a [u8], value: &'a [u8]) -> Command<'a> {
    Command::Put(PutRequest { key, value, ..PutRequest::default() })
}

fn delete<'a>(key: &'a [u8], range_end: &'a [u8]) -> DeleteRangeRequest<'a> {
    DeleteRangeRequest { key, range_end, prev_kv: false }
}

fn all() -> RangeRequest<'static> {
    RangeRequest { key: b"\0", range_end: b"\0", ..RangeRequest::default() }
}

#[test]
fn fifty_thousand_keys_are_deleted_in_slices_while_others_read() {
    const KEYS: u32 = 50_000;
    let mut replica = large();
    let value = [9; 60];
    for key in 0..KEYS {
        replica.apply(&put(format!("key/{key:08}").as_bytes(), &value));
    }
    let published = replica.engine.revision();
    let mut reads = 0;
    let range_end = b"key0";
    let outcome = replica.apply_with(&Command::DeleteRange(delete(b"key/", range_end)), |engine| {
        reads += 1;
        assert_eq!(engine.revision(), published);
        let counted = RangeRequest { count_only: true, ..all() };
        if reads % 16 == 0 {
            assert_eq!(engine.range(&counted).unwrap().unwrap().count, i64::from(KEYS));
        }
        for key in [b"key/00000000".as_slice(), b"key/00020000", b"key/00049999"] {
            let kv = engine.get(key, 0, buffer()).unwrap().unwrap().unwrap();
            assert_eq!((kv.value, kv.version), (&value[..], 1));
        }
        let page = RangeRequest { limit: 3, ..all() };
        let mut read = engine.range_start(&page).unwrap();
        let first = loop {
            let mut budget = WorkBudget::new(2048);
            if let Ok(Step::Done(first)) = engine.range_step(&mut read, &mut budget).unwrap() {
                break first;
            }
        };
        assert_eq!((first.kvs.len(), first.count, first.more), (3, i64::from(KEYS), true));
    });
    let want = DeleteRangeResponse {
        revision: published + 1,
        deleted: i64::from(KEYS),
        prev_kvs: KvList::default(),
    };
    assert_eq!(outcome.response, Response::DeleteRange(want));
    // There are too many events to return, so watchers read them from history.
    assert_eq!((outcome.events, replica.events.len()), (EventsState::TooMany, 0));
    assert!(KEYS / 512 <= replica.slices && reads + 1 == replica.slices);
    assert_eq!((replica.engine.revision(), replica.engine.keys_count()), (published + 1, 0));
    replica.engine.verify().unwrap();

    // Compaction removes everything in steps and frees the space.
    let steps = replica.compact(published + 1);
    assert!(10 < steps);
    replica.apply(&put(b"z", b""));
    replica.compact(published + 2);
    replica.engine.verify().unwrap();
    for _ in 0..3 {
        replica.apply(&Command::Checkpoint);
    }
    assert!(replica.engine.in_use_size_bytes() < replica.engine.db_size_bytes() / 20);
}

/// Applies a command in slices; how many it took, and its outcome.
fn apply(engine: &mut Engine, command: &Command<'_>) -> (u32, Outcome) {
    let mut entry = Vec::new();
    command::encode(command, ProposalId::default(), &mut entry);
    let (index, mut slices) = (engine.applied_index() + 1, 1);
    let mut applied = engine.apply(index, 1, &entry, &mut WorkBudget::new(512), None).unwrap();
    loop {
        match applied {
            Applied::Done(outcome) => return (slices, outcome),
            Applied::More => applied = engine.apply_more(&mut WorkBudget::new(512), None).unwrap(),
        }
        slices += 1;
    }
}

#[test]
fn long_ranges_of_a_transaction_are_read_while_others_write() {
    const KEYS: usize = 20_000;
    let mut replica = large();
    for key in 0..KEYS {
        replica.apply(&put(format!("{key:06}").as_bytes(), b"old"));
    }
    let engine = &mut replica.engine;
    let revision = engine.revision();
    let mark = RequestOp::Put(PutRequest { key: b"000000", value: b"new", ..Default::default() });
    let range = || RequestOp::Range(all());
    let txn = |success| Command::Txn(TxnRequest { success, ..TxnRequest::default() });
    let nested = RequestOp::Txn(TxnRequest { success: vec![range()], ..TxnRequest::default() });
    let (slices, outcome) =
        apply(engine, &txn(vec![range(), range(), mark.clone(), nested, range()]));
    assert!(slices <= 3, "others waited for {slices} slices");
    assert_eq!(engine.revision(), revision + 1);
    for key in [b"000000", b"000001"] {
        apply(engine, &put(key, b"newer"));
    }
    let mut open = outcome.open.expect("its ranges are long");
    let response = loop {
        let step = engine.open_txn_step(&mut open, &mut WorkBudget::new(512)).unwrap();
        if let Step::Done(api::Response::Txn(response)) = step.unwrap() {
            break response;
        }
    };
    assert_eq!(response.revision, revision + 1);
    let [first, second, ResponseOp::Put(_), ResponseOp::Txn(nested), last] =
        &response.responses[..]
    else {
        panic!("not in their order");
    };
    for (op, revision, value) in [
        (first, revision, b"old"),
        (second, revision, b"old"),
        (&nested.responses[0], revision + 1, b"new"),
        (last, revision + 1, b"new"),
    ] {
        let ResponseOp::Range(result) = op else { panic!("no range") };
        assert_eq!(
            (result.revision, result.count, result.kvs.len()),
            (revision, KEYS as i64, KEYS)
        );
        let values: Vec<_> = result.kvs.iter().take(2).map(|kv| kv.value).collect();
        assert_eq!(values, [&value[..], b"old"]);
    }
    // A range between two changes cannot be deferred, because that state is never published.
    let (slices, outcome) = apply(engine, &txn(vec![mark.clone(), range(), mark]));
    assert!(4 < slices && outcome.open.is_none(), "{slices}");
}

#[test]
fn a_compaction_may_end_with_the_last_page_of_a_step() {
    // For some of these revisions, the leaves below them exactly fill one step's page budget.
    let value = [7; 600];
    for revision in 60..300 {
        let mut replica = Replica { verifies: false, ..Replica::new(4_096) };
        for key in 0..320_u32 {
            replica.apply(&put(format!("{key:06}").as_bytes(), &value));
        }
        assert!(0 < replica.compact(revision));
        assert_eq!(replica.engine.compact_pending(), None);
        let at = RangeRequest { revision, count_only: true, ..all() };
        assert_eq!(replica.engine.range(&at).unwrap().unwrap().count, revision - 1);
    }
}

#[test]
fn events_handed_out_before_a_large_entry_stay() {
    let mut replica = large();
    let value = vec![1; 600];
    for key in 0..8000_u32 {
        replica.apply(&put(format!("{key:06}").as_bytes(), &value));
    }
    let mut events = EventList::default();
    let mut entry = Vec::new();
    command::encode(&put(b"x", b""), ProposalId::default(), &mut entry);
    let index = replica.engine.applied_index();
    let mut budget = WorkBudget::unlimited();
    replica.engine.apply(index + 1, 1, &entry, &mut budget, Some(&mut events)).unwrap();
    let before = events.clone();
    entry.clear();
    let command = Command::DeleteRange(delete(b"0", b"x"));
    command::encode(&command, ProposalId::default(), &mut entry);
    let applied =
        replica.engine.apply(index + 2, 1, &entry, &mut budget, Some(&mut events)).unwrap();
    let Applied::Done(outcome) = applied else { panic!("an unlimited budget is never spent") };
    assert_eq!(outcome.events, EventsState::TooMany);
    assert_eq!(events, before);
}

#[test]
fn a_lease_with_many_keys_ends_in_slices() {
    const KEYS: u32 = 20_000;
    let mut replica = large();
    replica.apply(&Command::LeaseGrant { id: 5, ttl_s: 10 });
    for key in 0..KEYS {
        let key = format!("k{key:06}");
        let put = PutRequest { key: key.as_bytes(), lease: 5, ..PutRequest::default() };
        replica.apply(&Command::Put(put));
    }
    let revision = replica.engine.revision();
    let revoke = Command::LeaseRevoke { id: 5, cause: RevokeCause::Expired };
    let outcome = replica.apply_with(&revoke, |engine| {
        assert_eq!(engine.revision(), revision);
        assert!(engine.get(b"k000000", 0, buffer()).unwrap().unwrap().is_some());
        assert!(engine.lease(5).unwrap().is_some());
    });
    assert!(KEYS * 3 / 512 <= replica.slices);
    assert_eq!(outcome.response, Response::LeaseRevoke { revision: revision + 1 });
    assert_eq!(outcome.events, EventsState::Complete);
    assert_eq!(replica.events.len(), KEYS as usize);
    let mut last = Vec::new();
    for event in replica.events.iter() {
        assert!(last.as_slice() < event.kv.key && event.kv.mod_revision == revision + 1);
        last = event.kv.key.to_vec();
    }
    assert!(replica.engine.lease(5).unwrap().is_none());
    replica.engine.verify().unwrap();
}

#[test]
fn a_transaction_of_many_large_deletions_is_one_revision() {
    let mut replica = large();
    for key in 0..2000_u32 {
        replica.apply(&put(format!("{key:05}").as_bytes(), b"v"));
    }
    let bounds: Vec<String> = (0..=100_u32).map(|slot| format!("{:05}", slot * 20)).collect();
    let ops = bounds
        .windows(2)
        .map(|pair| RequestOp::DeleteRange(delete(pair[0].as_bytes(), pair[1].as_bytes())));
    let held = Compare {
        result: CompareResult::Equal,
        target: CompareTarget::Version,
        key: b"0",
        range_end: b"\0",
        operand: Operand::Version(1),
    };
    let txn = TxnRequest { compare: vec![held; 20], success: ops.collect(), failure: vec![] };
    let outcome = replica.apply(&Command::Txn(txn));
    let Response::Txn(response) = outcome.response else {
        panic!("expected a transaction response")
    };
    assert!(response.succeeded && response.revision == 2002 && 10 < replica.slices);
    for result in &response.responses {
        let ResponseOp::DeleteRange(result) = result else { panic!("expected a delete response") };
        assert_eq!((result.deleted, result.revision), (20, 2002));
    }
    assert_eq!((replica.engine.revision(), replica.engine.keys_count()), (2002, 0));
}

/// An in-memory page map that counts reads.
struct CountedPages {
    pages: HeapPages,
    reads: Cell<u64>,
}

impl PageMap for CountedPages {
    fn pages(&self, first: PageNumber, count: u32, sum: Checksum) -> Result<&[u8], PageError> {
        self.reads.set(self.reads.get() + 1);
        self.pages.pages(first, count, sum)
    }
}

fn reopened(replica: &mut Replica) -> Engine {
    replica.apply(&Command::Checkpoint);
    let pages = replica.engine.store().heap().clone();
    let [slot_0, slot_1] = pages.meta_slots();
    let meta = choose_meta(&slot_0, &slot_1).unwrap().unwrap();
    Engine::open(Box::new(CountedPages { pages, reads: Cell::new(0) }), &meta).unwrap()
}

#[test]
fn an_old_read_of_a_hot_key_is_cheap() {
    const CHANGES: i64 = 20_000;
    let mut replica = large();
    for change in 0..CHANGES {
        replica.apply(&put(b"hot", &change.to_le_bytes()));
    }
    let engine = reopened(&mut replica);
    let reads = |work: &mut dyn FnMut()| {
        let before = engine.store().map().downcast::<CountedPages>().reads.get();
        work();
        engine.store().map().downcast::<CountedPages>().reads.get() - before
    };
    let mut most = 0;
    for revision in (2..CHANGES).step_by(37) {
        let pages = reads(&mut || {
            let kv = engine.get(b"hot", revision, buffer()).unwrap().unwrap().unwrap();
            assert_eq!((kv.value, kv.version), (&(revision - 2).to_le_bytes()[..], revision - 1));
        });
        most = most.max(pages);
    }
    // At most two steps for each bit of the number of changes, each a descent of four pages.
    assert!(most <= 2 * 15 * 4, "{most} pages for one old read");
}

#[test]
fn compaction_costs_what_was_written_not_what_is_stored() {
    let pages_of_compaction = |keys: u32| {
        let mut replica = large();
        for key in 0..keys {
            replica.apply(&put(format!("{key:06}").as_bytes(), &[1; 100]));
        }
        replica.compact(i64::from(keys));
        for key in 0..500_u32 {
            replica.apply(&put(format!("{key:06}").as_bytes(), &[2; 100]));
        }
        let mut engine = reopened(&mut replica);
        engine.store().map().downcast::<CountedPages>().reads.set(0);
        let index = engine.applied_index();
        let mut apply = |index, command: &Command<'_>| {
            let mut entry = Vec::new();
            command::encode(command, ProposalId::default(), &mut entry);
            engine.apply(index, 1, &entry, &mut WorkBudget::unlimited(), None).unwrap();
            engine.compact_pending()
        };
        let revision = i64::from(keys) + 501;
        let mut pending = apply(index + 1, &Command::Compact { revision });
        let mut next = index + 2;
        while let Some(mark) = pending {
            let step = Command::CompactStep { mark_main: mark.main, mark_sub: mark.sub };
            pending = apply(next, &step);
            next += 1;
        }
        engine.store().map().downcast::<CountedPages>().reads.get()
    };
    let (small, large) = (pages_of_compaction(2000), pages_of_compaction(40_000));
    assert!(large <= small * 2, "{small} pages for 2,000 keys, {large} for 40,000");
}

#[test]
fn a_sorted_response_holds_little_more_than_its_limit() {
    let mut replica = large();
    for key in 0..6000_u32 {
        let key = key.wrapping_mul(0x9e37_79b1).to_be_bytes();
        replica.apply(&put(&key, &[4; 200]));
    }
    let request = RangeRequest {
        limit: 5,
        sort_order: SortOrder::Descend,
        sort_target: SortTarget::Create,
        ..all()
    };
    let mut read = replica.engine.range_start(&request).unwrap();
    let mut most = 0;
    let response = loop {
        let step = replica.engine.range_step(&mut read, &mut WorkBudget::new(10)).unwrap();
        most = most.max(read.gathered_size_bytes());
        if let Step::Done(response) = step.unwrap() {
            break response;
        }
        assert!(read.take_chunk().is_none());
    };
    let created: Vec<_> = response.kvs.iter().map(|kv| kv.create_revision).collect();
    assert_eq!(created, [6001, 6000, 5999, 5998, 5997]);
    assert_eq!((response.count, response.more, read.gathered_size_bytes()), (6000, true, 0));
    assert!(most < 1100 * 400, "{most} bytes gathered");
}

#[test]
fn a_corrupt_page_is_an_error_and_never_a_wrong_response() {
    let mut replica = large();
    for key in 0..3000_u32 {
        replica.apply(&put(format!("{key:05}").as_bytes(), &[6; 300]));
    }
    replica.apply(&put(b"big", &[7; 9000]));
    replica.apply(&Command::Checkpoint);
    let pages = replica.engine.store().heap().clone();
    let [slot_0, slot_1] = pages.meta_slots();
    let meta = choose_meta(&slot_0, &slot_1).unwrap().unwrap();
    let mut detected = 0;
    for page in (2..pages.bytes().len() / 4096).step_by(5) {
        let mut altered = pages.clone();
        altered.bytes_mut()[page * 4096 + 2000] ^= 1;
        let Ok(engine) = Engine::open(Box::new(altered), &meta) else {
            detected += 1;
            continue;
        };
        let listed = engine.range(&all());
        let read = listed.as_ref().map(|result| result.as_ref().unwrap().kvs.len());
        assert!(read == Ok(3001) || read.is_err());
        let hashed = engine.hash_kv(0);
        let Command::Put(change) = put(b"01500", b"") else { panic!("a put") };
        let mut entry = Vec::new();
        command::encode_put(&change, ProposalId::default(), &mut entry);
        let preflighted = engine.preflight(&entry);
        detected += u32::from(listed.is_err() || hashed.is_err() || preflighted.is_err());
    }
    assert!(20 < detected);
}

fn etcd_store() -> Replica {
    let mut replica = Replica::new(100);
    replica.apply(&Command::LeaseGrant { id: 77, ttl_s: 100 });
    for slot in 0..6 {
        let (key, value) = (format!("k{slot}"), format!("value-{slot}"));
        replica.apply(&put(key.as_bytes(), value.as_bytes()));
    }
    let leased = PutRequest { key: b"k0", value: b"again", lease: 77, ..Default::default() };
    replica.apply(&Command::Put(leased));
    replica.apply(&put(b"k1", &[b'x'; 700]));
    replica.apply(&put(b"big", &[b'y'; 5000]));
    replica.apply(&Command::DeleteRange(delete(b"k2", b"k4")));
    replica.apply(&put(b"k2", b"back"));
    let txn_put = |key: &'static [u8], value: &'static [u8]| {
        RequestOp::Put(PutRequest { key, value, ..Default::default() })
    };
    replica.apply(&Command::Txn(TxnRequest {
        success: vec![
            txn_put(b"t1", b"a"),
            RequestOp::DeleteRange(delete(b"k4", b"")),
            txn_put(b"k1", b"short"),
        ],
        ..Default::default()
    }));
    replica.apply(&put(b"empty", b""));
    replica.apply(&Command::DeleteRange(delete(b"big", b"")));
    replica.apply(&put(b"k0", b"detached"));
    replica
}

/// The pairs of requested revision and hash are what etcd 3.7.1 returned after the same requests.
/// Hashes at the compact revision itself are omitted, because etcd returns the value from before
/// the compaction.
#[test]
fn hashes_equal_etcds() {
    let check = |replica: &Replica, hashes: &[(i64, u32)]| {
        for (revision, hash) in hashes {
            let got = replica.engine.hash_kv(*revision).unwrap().unwrap();
            let compacted = replica.engine.compact_revision();
            let at = if *revision == 0 { replica.engine.revision() } else { *revision };
            assert_eq!((got.hash, got.compact_revision), (*hash, compacted), "revision {revision}");
            assert_eq!((got.hash_revision, got.revision), (at, replica.engine.revision()));
        }
    };
    check(&Replica::new(1), &[(0, 1_084_519_789)]);
    let mut replica = etcd_store();
    let fresh = [
        (0, 1_010_444_032),
        (2, 2_591_234_521),
        (8, 1_491_425_801),
        (11, 161_427_252),
        (13, 1_804_627_980),
        (15, 1_190_640_200),
    ];
    check(&replica, &fresh);
    replica.compact(8);
    let at_8 = [(0, 1_230_710_626), (9, 1_055_548_950), (11, 2_684_947_465), (15, 2_503_212_099)];
    check(&replica, &at_8);
    replica.compact(11);
    let at_11 = [(0, 227_724_257), (12, 1_274_710_899), (13, 1_823_537_025), (16, 227_724_257)];
    check(&replica, &at_11);
    replica.compact(15);
    check(&replica, &[(0, 3_941_457_168), (16, 3_941_457_168)]);
    replica.apply(&Command::DeleteRange(delete(b"a", b"z")));
    check(&replica, &[(0, 3_554_881_673), (16, 3_941_457_168), (17, 3_554_881_673)]);
    replica.compact(17);
    check(&replica, &[(0, 1_084_519_789)]);
    replica.apply(&put(b"n", b"1"));
    check(&replica, &[(0, 820_082_367), (18, 820_082_367)]);
    let nested = |op| RequestOp::Txn(TxnRequest { success: vec![op], ..Default::default() });
    let put_q = RequestOp::Put(PutRequest { key: b"q", value: b"1", ..Default::default() });
    replica.apply(&Command::Txn(TxnRequest {
        success: vec![nested(put_q), nested(RequestOp::DeleteRange(delete(b"q", b"")))],
        ..Default::default()
    }));
    check(&replica, &[(0, 4_929_136), (18, 820_082_367), (19, 4_929_136)]);
    replica.compact(19);
    check(&replica, &[(0, 820_082_367)]);
}

#[test]
fn genesis_bounds_the_interval() {
    let Command::Genesis { interval_pages_max, .. } = GENESIS else { panic!("the genesis") };
    let mut replica = Replica::new(100);
    for key in 0..5000_u32 {
        replica.apply(&put(&key.to_be_bytes(), &[3; 500]));
        assert!(replica.engine.store().dirty_pages() <= u64::from(interval_pages_max) + 16);
    }
    assert!(10 < replica.checkpoints);
}
