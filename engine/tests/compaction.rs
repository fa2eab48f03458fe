//! Tests the steps of a compaction, each of which is a log entry. A step is applied in slices, and changes
//! nothing the second time, because a new leader may propose it again.

use api::{Command, DeleteRangeRequest, PutRequest};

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

#[test]
fn a_step_that_drops_many_keys_is_applied_in_slices() {
    let pages = [100, 100_000].map(|slice_units| {
        let mut replica = Replica { verifies: false, ..Replica::new(slice_units) };
        for key in 0..3_000_u16 {
            replica
                .apply(&Command::Put(PutRequest { key: &key.to_be_bytes(), ..Default::default() }));
        }
        let all = DeleteRangeRequest { key: b"\0", range_end: b"\0", prev_kv: false };
        replica.apply(&Command::DeleteRange(all));
        replica.apply(&Command::Put(PutRequest { key: b"last", ..PutRequest::default() }));
        replica.apply(&Command::Compact { revision: replica.engine.revision() });
        while let Some(mark) = replica.engine.compact_pending() {
            let entries = replica.engine.history_count();
            replica.apply_with(&mark.step(), |engine| assert_eq!(engine.keys_count(), 1));
            let deletions = entries.min(3_001) - replica.engine.history_count().min(3_001);
            assert!(deletions <= u64::from(replica.slices * slice_units), "{deletions} keys");
        }
        replica.engine.verify().unwrap();
        replica.pages()
    });
    assert!(pages[0] == pages[1]);
}
