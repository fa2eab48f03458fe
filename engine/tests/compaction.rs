//! Tests that applying a compaction step a second time changes nothing. Compaction proceeds in
//! bounded steps, each a log entry, and a new leader may propose a step again.

use api::{Command, PutRequest};

use crate::common::Replica;

/// A replica with a compaction that takes several steps.
fn compacting() -> Replica {
    let mut replica = Replica { verifies: false, ..Replica::new(512) };
    for round in 0..3 {
        for key in 0..1_500 {
            let key = format!("key/{key:08}");
            let value = [round; 100];
            let put = PutRequest { key: key.as_bytes(), value: &value, ..PutRequest::default() };
            replica.apply(&Command::Put(put));
        }
    }
    let revision = replica.engine.revision();
    replica.apply(&Command::Compact { revision });
    replica
}

#[test]
fn a_step_with_a_stale_mark_changes_nothing() {
    let mut replica = compacting();
    let first = replica.engine.compact_pending().unwrap();
    let step = Command::CompactStep { mark_main: first.main, mark_sub: first.sub };
    replica.apply(&step);
    let second = replica.engine.compact_pending().expect("it takes more than one step");
    assert_ne!(first, second);
    let in_use = replica.engine.in_use_size_bytes();
    // The same step again, as a second leader may propose it.
    replica.apply(&step);
    assert_eq!(replica.engine.compact_pending(), Some(second));
    assert_eq!(replica.engine.in_use_size_bytes(), in_use);
    replica.engine.verify().unwrap();
}
