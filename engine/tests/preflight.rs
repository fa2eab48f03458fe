//! Tests the *preflight*, which reads the pages that a command will need before it is proposed. A
//! command that passed its preflight must hit no corrupt page when it is applied.

use api::*;
use engine::command;
use engine::engine::{Applied, ApplyError, CompactMark, Engine};
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::write::preflight::Preflight;
use engine::page::heap::HeapPages;
use engine::page::map::PAGE_SIZE_BYTES;
use engine::page::meta::{Meta, choose_meta};

use crate::common::naive::Naive;
use crate::common::random::Pool;
use crate::common::watched::WatchedPages;
use crate::common::{
    COORDINATION, CUTS, GENESIS, PACK, Random, Replica, genesis_with_range_tombstones,
};

const LEASE: i64 = 77;

/// A checkpoint with small and large values, a long version chain, and leased keys.
fn store() -> (HeapPages, Meta) {
    let mut replica = Replica { verifies: false, ..Replica::new(512) };
    replica.apply(&Command::LeaseGrant { id: LEASE, ttl_s: 100 });
    for key in 0..900_u32 {
        if key == 300 {
            replica.apply(&PACK);
        }
        let (name, lease) = (format!("{key:05}"), if key % 9 == 0 { LEASE } else { 0 });
        let value = vec![6; if key % 50 == 0 { 9_000 } else { 200 }];
        let put = PutRequest { key: name.as_bytes(), value: &value, lease, ..Default::default() };
        replica.apply(&Command::Put(put));
    }
    for _ in 0..300 {
        let put = PutRequest { key: b"00400", value: b"hot", ..Default::default() };
        replica.apply(&Command::Put(put));
    }
    for key in (5..850_u32).step_by(3) {
        replica.apply(&Command::DeleteRange(delete(format!("{key:05}").as_bytes(), b"")));
    }
    let revision = replica.engine.revision();
    replica.apply(&Command::Compact { revision: revision - 30 });
    replica.apply(&Command::Checkpoint);
    let pages = replica.engine.store().heap().clone();
    let [slot_0, slot_1] = pages.meta_slots();
    let meta = choose_meta(&slot_0, &slot_1).unwrap().unwrap();
    (pages, meta)
}

fn delete<'a>(key: &'a [u8], range_end: &'a [u8]) -> DeleteRangeRequest<'a> {
    DeleteRangeRequest { key, range_end, prev_kv: true }
}

fn commands(mark: CompactMark) -> Vec<Vec<u8>> {
    let txn = TxnRequest {
        compare: vec![Compare {
            result: CompareResult::Greater,
            target: CompareTarget::Version,
            key: b"00100",
            range_end: b"00120",
            operand: Operand::Version(0),
        }],
        success: vec![
            RequestOp::Range(RangeRequest { key: b"00700", range_end: b"00760", ..all() }),
            RequestOp::DeleteRange(delete(b"00200", b"00260")),
        ],
        failure: vec![RequestOp::DeleteRange(delete(b"00500", b""))],
    };
    let commands = [
        Command::DeleteRange(delete(b"\0", b"\0")),
        Command::DeleteRange(delete(b"00300", b"00410")),
        Command::DeleteRange(delete(b"00020", b"")),
        Command::LeaseRevoke { id: LEASE, cause: RevokeCause::Client },
        Command::Txn(txn),
        Command::RepackStep { from: b"" },
        Command::Put(PutRequest { key: b"00450", value: &[1; 5_000], ..Default::default() }),
        Command::CompactStep { mark_main: mark.main, mark_sub: mark.sub },
    ];
    let encoded = commands.iter().map(|command| {
        let mut entry = Vec::new();
        command::encode(command, ProposalId::default(), &mut entry);
        entry
    });
    encoded.collect()
}

fn all() -> RangeRequest<'static> {
    RangeRequest { key: b"\0", range_end: b"\0", ..RangeRequest::default() }
}

/// Whether a preflight in small slices finds no corruption.
fn passes_preflight(engine: &Engine, entry: &[u8]) -> bool {
    let mut run = Preflight::default();
    let mut slices = 0;
    loop {
        slices += 1;
        assert!(slices < 10_000, "a preflight terminates");
        let mut budget = WorkBudget::new(7);
        match engine.preflight_step(entry, &mut run, &mut budget) {
            Ok(true) => return true,
            Ok(false) => assert!(budget.is_spent()),
            Err(_) => return false,
        }
    }
}

fn apply(engine: &mut Engine, entry: &[u8]) -> Result<Response, ApplyError> {
    let index = engine.applied_index() + 1;
    let mut events = EventList::default();
    let mut budget = WorkBudget::new(100);
    let mut applied = engine.apply(index, 1, entry, &mut budget, Some(&mut events))?;
    loop {
        match applied {
            Applied::Done(outcome) => return Ok(outcome.response),
            Applied::More => {
                applied = engine.apply_more(&mut WorkBudget::new(100), Some(&mut events))?
            }
        }
    }
}

#[test]
fn a_command_that_passed_preflight_can_be_applied() {
    let (pages, meta) = store();
    let mark = Engine::open(Box::new(pages.clone()), &meta).unwrap().compact_pending();
    let commands = commands(mark.expect("something is to be removed"));
    let mut refused = vec![0; commands.len()];
    let mut passed = vec![0; commands.len()];
    for page in 2..pages.bytes().len() / PAGE_SIZE_BYTES {
        let mut altered = pages.clone();
        altered.bytes_mut()[page * PAGE_SIZE_BYTES + 2_000] ^= 1;
        for (slot, entry) in commands.iter().enumerate() {
            let Ok(mut engine) = Engine::open(Box::new(altered.clone()), &meta) else { continue };
            let is_intact = passes_preflight(&engine, entry);
            assert_eq!(is_intact, engine.preflight(entry).is_ok());
            if is_intact {
                passed[slot] += 1;
                apply(&mut engine, entry).unwrap_or_else(|error| {
                    panic!("command {slot} passed, page {page}: {error}");
                });
            } else {
                refused[slot] += 1;
            }
        }
    }
    assert!(refused.iter().all(|count| 0 < *count), "{refused:?}");
    assert!(passed.iter().all(|count| 0 < *count), "{passed:?}");
    // The first command covers all keys, and the third touches only a few pages.
    assert!(10 * refused[2] < refused[0], "{refused:?}");
}

/// A store with these keys, on a page map that records reads.
fn watched_store(keys: impl Iterator<Item = Vec<u8>>) -> Engine {
    let mut engine = Engine::create(Box::new(WatchedPages::default()), 7);
    apply_after_preflight(&mut engine, &GENESIS);
    apply_after_preflight(&mut engine, &Command::LeaseGrant { id: LEASE, ttl_s: 100 });
    for (number, key) in keys.enumerate() {
        let lease = if number % 20 == 0 { LEASE } else { 0 };
        let put = PutRequest { key: &key, value: &[7; 300], lease, ..Default::default() };
        apply_after_preflight(&mut engine, &Command::Put(put));
    }
    end_interval(&mut engine);
    engine
}

fn end_interval(engine: &mut Engine) {
    let plan = engine.end_interval();
    engine.store_mut().map_mut().downcast_mut::<WatchedPages>().write_plan(&plan);
    engine.checkpoint_durable(plan.interval);
}

/// Applies a command while only the pages that its preflight read are readable.
fn apply_after_preflight(engine: &mut Engine, command: &Command<'_>) -> Response {
    let mut entry = Vec::new();
    command::encode(command, ProposalId::default(), &mut entry);
    engine.store().map().downcast::<WatchedPages>().forget_reads();
    engine.preflight(&entry).unwrap();
    engine.store().map().downcast::<WatchedPages>().refuses.set(true);
    let response = apply(engine, &entry).unwrap_or_else(|error| panic!("{error}: {command:?}"));
    engine.store().map().downcast::<WatchedPages>().refuses.set(false);
    if engine.interval_is_full() {
        end_interval(engine);
    }
    response
}

/// A key with a common prefix of `shared` bytes.
fn name(shared: usize, number: u64) -> Vec<u8> {
    [vec![b'k'; shared], format!("{number:05}").into_bytes()].concat()
}

#[test]
fn preflight_reads_what_a_range_tombstone_in_a_transaction_needs() {
    let mut engine = Engine::create(Box::new(WatchedPages::default()), 7);
    apply_after_preflight(&mut engine, &genesis_with_range_tombstones(50));
    apply_after_preflight(&mut engine, &CUTS);
    for number in 0..2_000 {
        let put = PutRequest { key: &name(300, number), value: &[7; 300], ..Default::default() };
        apply_after_preflight(&mut engine, &Command::Put(put));
    }
    for round in 0..9 {
        end_interval(&mut engine);
        let (key, range_end) = (name(300, 220 * round + 1), name(300, 220 * round + 200));
        let deletion = DeleteRangeRequest { prev_kv: round % 3 == 1, ..delete(&key, &range_end) };
        let absent = (round % 3 == 2).then_some(delete(b"absent", b""));
        let success = absent.into_iter().chain([deletion]).map(RequestOp::DeleteRange).collect();
        apply_after_preflight(
            &mut engine,
            &Command::Txn(TxnRequest { success, ..Default::default() }),
        );
        assert_eq!(engine.keys_count(), 2_000 - 199 * (round + 1));
        let leaves = engine.store().map().downcast::<WatchedPages>().leaves_read();
        assert!(round % 3 != 0 || leaves < 12, "{leaves} leaves");
    }
}

#[test]
fn a_deletion_of_one_key_looks_for_no_other() {
    // Branches of few children: many leaves have the next one under another branch.
    let mut engine = watched_store((0..800).map(|number| name(400, number)));
    for number in 0..800 {
        let absent = [name(400, number), vec![b'a']].concat();
        apply_after_preflight(&mut engine, &Command::DeleteRange(delete(&absent, b"")));
        assert_eq!(engine.keys_count(), 800 - number);
        apply_after_preflight(&mut engine, &Command::DeleteRange(delete(&name(400, number), b"")));
        assert_eq!(engine.keys_count(), 799 - number);
    }
}

#[test]
fn preflight_reads_every_long_separator_that_a_search_may_need() {
    const KEYS: u64 = 1_500;
    let mut engine = watched_store((0..KEYS).map(|number| name(600, number * 7_919 % KEYS)));
    let mut random = Random::new(5);
    for _ in 0..12 {
        let some: Vec<_> = (0..20).map(|_| name(600, random.below(KEYS))).collect();
        let deletions = some.iter().map(|key| RequestOp::DeleteRange(delete(key, b"")));
        let start = random.below(KEYS);
        let (key, range_end) = (name(600, start), name(600, start + 70));
        let range = RangeRequest { key: &key, range_end: &range_end, ..all() };
        let success = deletions.chain([RequestOp::Range(range)]).collect();
        apply_after_preflight(
            &mut engine,
            &Command::Txn(TxnRequest { success, ..Default::default() }),
        );
        end_interval(&mut engine);
        apply_after_preflight(&mut engine, &Command::DeleteRange(delete(&key, &range_end)));
        end_interval(&mut engine);
    }
    let revoke = Command::LeaseRevoke { id: LEASE, cause: RevokeCause::Client };
    apply_after_preflight(&mut engine, &revoke);
    end_interval(&mut engine);
    // This range spans branches that are on the path to neither of its ends.
    let (key, range_end) = (name(600, 20), name(600, KEYS - 20));
    apply_after_preflight(&mut engine, &Command::DeleteRange(delete(&key, &range_end)));
}

#[test]
fn preflight_reads_what_computed_puts_and_fences_need() {
    let keys: Vec<_> = (0..300).map(|number| name(100, number)).collect();
    let mut engine = watched_store(keys.iter().cloned());
    apply_after_preflight(&mut engine, &COORDINATION);
    // The leases fill several leaves.
    for id in (1..600).map(|number| number << 30) {
        let mut entry = Vec::new();
        command::encode(&Command::LeaseGrant { id, ttl_s: 100 }, ProposalId::default(), &mut entry);
        apply(&mut engine, &entry).unwrap();
    }
    let (pool, mut random, mut known) =
        (Pool { keys, ..Pool::new() }, Random::new(0), Naive::new());
    known.leases.insert(LEASE, 100);
    let mut computed = 0;
    for _ in 0..1_000 {
        end_interval(&mut engine);
        known.revision = engine.revision();
        let mut command = pool.coordinated(&mut random, &known);
        if let Command::Extended(extended) = &mut command
            && extended.first_lease != 0
        {
            // A preflight reads only around the first ID, which a member draws at random.
            extended.first_lease = 1 + random.below(600 << 30) as i64;
        }
        if let Command::Extended(_) | Command::Fence(_) | Command::Put(_) = command {
            let mut response = apply_after_preflight(&mut engine, &command);
            known.fences.take_point(&command, &mut response);
            computed += if let Response::Extended(it) = response { it.computed.len() } else { 0 };
        }
    }
    assert!(50 < computed, "{computed}");
}

#[test]
fn preflight_reads_long_keys_in_a_store_of_one_leaf() {
    let mut engine = watched_store(std::iter::empty());
    for number in 0..60 {
        let key = name(600, number * 37 % 60);
        let put = PutRequest { key: &key, value: b"v", ..Default::default() };
        apply_after_preflight(&mut engine, &Command::Put(put));
        end_interval(&mut engine);
    }
}

#[test]
fn only_a_put_that_packs_its_value_needs_the_last_leaf_of_the_values() {
    let mut replica = Replica::new(512);
    replica.apply(&PACK);
    let put = |key, value| PutRequest { key, value, ..Default::default() };
    replica.apply(&Command::Put(put(b"first", &[1; 1_000])));
    replica.apply(&Command::Put(put(b"last", &[2; 6_000])));
    replica.apply(&Command::Checkpoint);
    let mut pages = replica.engine.store().heap().clone();
    let [slot_0, slot_1] = pages.meta_slots();
    let meta = choose_meta(&slot_0, &slot_1).unwrap().unwrap();
    let has = |page: &[u8], byte| page.windows(500).any(|part| part == [byte; 500]);
    let mut all = pages.bytes_mut().chunks_mut(PAGE_SIZE_BYTES);
    all.find(|page| has(page, 2) && !has(page, 1)).unwrap()[2_000] ^= 1;
    for (command, passes) in [
        (Command::Put(put(b"first", &[3; 256])), true),
        (Command::Put(put(b"first", &[3; 4_096])), true),
        (Command::DeleteRange(delete(b"first", b"")), true),
        (Command::Put(put(b"first", &[3; 257])), false),
        (Command::Put(PutRequest { ignore_value: true, ..put(b"first", b"") }), false),
    ] {
        let (mut engine, mut entry) =
            (Engine::open(Box::new(pages.clone()), &meta).unwrap(), Vec::new());
        command::encode(&command, ProposalId::default(), &mut entry);
        assert_eq!(passes_preflight(&engine, &entry), passes);
        assert_eq!(apply(&mut engine, &entry).is_ok(), passes);
    }
}
