//! Tests the memory budget for responses. A command whose response exceeds the budget gets an error
//! instead, but writes the same pages and events as with no limit.
//!
//! Also tests that long lists reuse their memory, and that a large sorted range read is split into
//! bounded steps.

use api::*;
use engine::engine::Step;
use engine::mvcc::budget::WorkBudget;

use crate::common::Replica;

static VALUE: [u8; 20_000] = [7; 20_000];

fn all() -> RangeRequest<'static> {
    RangeRequest { key: b"k", range_end: b"l", ..RangeRequest::default() }
}

fn put(key: &[u8]) -> PutRequest<'_> {
    PutRequest { key, value: &VALUE, prev_kv: true, ..PutRequest::default() }
}

fn txn(success: Vec<RequestOp<'_>>) -> Command<'_> {
    Command::Txn(TxnRequest { success, ..TxnRequest::default() })
}

#[test]
fn pages_and_events_are_the_same_with_any_budget() {
    let keys: Vec<_> = (0..90).map(|number| format!("k{number:02}").into_bytes()).collect();
    let puts: Vec<_> = keys.iter().map(|key| RequestOp::Put(put(key))).collect();
    let delete = |range_end| DeleteRangeRequest { key: b"k", range_end, prev_kv: true };
    let sorted = RangeRequest { sort_target: SortTarget::Mod, ..all() };
    let between = |op| txn(vec![RequestOp::Put(put(b"a")), op, RequestOp::Put(put(b"z"))]);
    let commands = [
        txn(puts.clone()),
        between(RequestOp::Range(all())),
        between(RequestOp::Range(sorted)),
        between(RequestOp::DeleteRange(delete(b"k40"))),
        Command::DeleteRange(delete(b"l")),
    ];
    // No limit, too little for any of the responses, and enough but in use.
    let budgets =
        [MemoryBudget::default(), MemoryBudget::new(300_000, 0), MemoryBudget::new(9 << 20, 0)];
    let _in_use = budgets[2].charge(9 << 20);
    let failures = [None, Some(OverBudget::TooLarge), Some(OverBudget::Busy)];
    for slice_units in [1, 50, 100_000] {
        let mut replicas = budgets.clone().map(|budget| {
            let mut replica = Replica { verifies: false, ..Replica::new(slice_units) };
            replica.apply(&txn(puts.clone()));
            replica.engine.limit_responses(budget);
            replica
        });
        for command in &commands {
            for (replica, failure) in replicas.iter_mut().zip(failures) {
                let outcome = replica.apply(command);
                assert_eq!(outcome.memory.err(), failure);
                assert_eq!(outcome.response.size().bytes == 0, failure.is_some());
            }
            assert!(replicas.iter().all(|replica| replica.events == replicas[0].events));
        }
        let pages = replicas.map(|mut replica| replica.pages());
        assert!(pages[0] == pages[1] && pages[0] == pages[2], "slices of {slice_units}");
        assert_eq!((budgets[1].used_bytes(), budgets[2].used_bytes()), (0, 9 << 20));
    }
}

#[test]
fn a_long_list_reuses_the_memory_of_the_one_before() {
    let mut replica = Replica { verifies: false, ..Replica::new(512) };
    for number in 0..100 {
        replica.apply(&Command::Put(put(format!("k{number}").as_bytes())));
    }
    let expected = replica.engine.range(&all()).unwrap().unwrap();
    let memory = MemoryBudget::new(64 << 20, 0);
    replica.engine.limit_responses(memory.clone());
    for _ in 0..2 {
        let list = replica.engine.range(&all()).unwrap().unwrap();
        assert!(list == expected);
        assert_eq!(memory.spare_bytes(), 128 << 10, "only the list's trimmed last block is spare");
        drop(list);
        assert!(expected.kvs.size_bytes() / 4 * 3 < memory.spare_bytes());
        assert_eq!(memory.used_bytes(), 0, "spare blocks keep no response from being served");
    }
    (0..20).for_each(|_| memory.free_spare_block());
    assert_eq!(memory.spare_bytes(), 0);
}

#[test]
fn no_slice_of_a_sorted_range_handles_all_rows() {
    const KEYS: u32 = 20_000;
    let mut replica = Replica { verifies: false, ..Replica::new(512) };
    for number in 0..KEYS {
        let (key, value) = (format!("k{number}"), number.wrapping_mul(0x9e37_79b1).to_be_bytes());
        replica.apply(&Command::Put(PutRequest { value: &value, ..put(key.as_bytes()) }));
    }
    let request = RangeRequest { sort_target: SortTarget::Value, ..all() };
    let mut read = replica.engine.range_start(&request).unwrap();
    let mut slices_after_gathering = 0;
    let response = loop {
        match replica.engine.range_step(&mut read, &mut WorkBudget::new(500)).unwrap().unwrap() {
            Step::Done(response) => break response,
            Step::More => {
                slices_after_gathering += u32::from(read.gathered_size().items == KEYS as usize);
            }
        }
    };
    assert_eq!(response.kvs.len(), KEYS as usize);
    assert!(response.kvs.iter().is_sorted_by_key(|kv| kv.value));
    assert!(KEYS / 500 - 1 <= slices_after_gathering, "{slices_after_gathering} slices");
}
