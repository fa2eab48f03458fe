//! Tests that a large deletion stops using a *range tombstone* once the B+tree of keys has the
//! height `CUT_HEIGHT_MAX`. A range tombstone cuts a whole range out of the tree at once. Joining
//! the two remaining halves can add a level, so the height needs a bound.

use api::DeleteRangeRequest;

use super::*;
use crate::page::heap::HeapPages;
use crate::page::limits::CUT_HEIGHT_MAX;

fn put(trees: &mut Trees, key: &[u8], main: i64) {
    let value = main.to_le_bytes();
    let change = Change::Put { value: Some(&value), lease: None };
    assert!(trees.change(Position::first_of(main), key, change, &mut NullSink).unwrap());
}

#[test]
fn no_range_tombstone_is_cut_from_a_tree_at_the_height_limit() {
    let store = Store::create(Box::new(HeapPages::new()), 1);
    let mut trees = Trees::new(store, [Tree::EMPTY; 5], 0);
    (1..=20).for_each(|main| put(&mut trees, &[main as u8], main));
    let delete = DeleteRangeRequest { key: &[1], range_end: &[9], prev_kv: false };
    assert!(trees.uses_range_tombstone(&delete, 8).unwrap());
    trees.keys.height = CUT_HEIGHT_MAX as u8;
    assert!(!trees.uses_range_tombstone(&delete, 8).unwrap());
}
