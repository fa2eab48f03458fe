//! Tests the cost of a listing. `model.rs` compares its results with the naive store's.

use api::*;
use engine::engine::Step;
use engine::mvcc::budget::WorkBudget;

use crate::common::{Replica, list_start};

const FOLDERS: usize = 100;

fn apply_all(replica: &mut Replica, success: Vec<RequestOp<'_>>) {
    replica.apply(&Command::Txn(TxnRequest { success, ..TxnRequest::default() }));
}

/// The work units of a listing of all folders.
fn units_of(replica: &Replica, revision: i64) -> u32 {
    let request = ListRequest { prefix: b"top/", revision, ..ListRequest::default() };
    let mut read = list_start(&replica.engine, &request).unwrap();
    let mut budget = WorkBudget::new(1_000_000);
    loop {
        assert!(!budget.is_spent());
        if let Step::Done(listed) =
            replica.engine.range_step(&mut read, &mut budget).unwrap().unwrap()
        {
            assert_eq!(listed.kvs.iter().filter(list::is_folder).count(), FOLDERS);
            return 1_000_000 - budget.units_left();
        }
    }
}

/// The units when the folders are full, when each has only its last key left, and then at the earlier revision.
fn costs(keys: usize) -> [u32; 3] {
    let mut replica = Replica { verifies: false, ..Replica::new(100_000) };
    let names = |folder| (0..keys / FOLDERS).map(move |it| format!("top/{folder:03}/{it:06}"));
    let folders: Vec<Vec<String>> = (0..FOLDERS).map(|folder| names(folder).collect()).collect();
    for keys in &folders {
        let puts = keys.iter().map(|key| PutRequest { key: key.as_bytes(), ..Default::default() });
        apply_all(&mut replica, puts.map(RequestOp::Put).collect());
    }
    let (full, revision) = (units_of(&replica, 0), replica.engine.revision());
    let deletions = folders.iter().map(|keys| {
        let [key, range_end] = [0, keys.len() - 1].map(|slot| keys[slot].as_bytes());
        RequestOp::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
    });
    apply_all(&mut replica, deletions.collect());
    [full, units_of(&replica, 0), units_of(&replica, revision)]
}

#[test]
fn a_listing_costs_about_the_same_over_few_keys_and_over_many() {
    let (few, many) = (costs(1_000), costs(100_000));
    println!("{few:?} units over few keys, {many:?} over many");
    assert!(FOLDERS as u32 <= few[0]);
    assert_eq!((few[0], few[2]), (many[0], many[2]));
    assert!(many[1] <= 3 * few[1]);
}
