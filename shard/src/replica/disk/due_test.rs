//! Tests the decision on a checkpoint, with a row for each of its causes.

use Reason::{DiskSpace, FreedSpace, Idle, LightLoad, Member, Memory, Wal};

use super::*;

/// A busy leader, whose interval is just below each limit.
fn facts() -> Facts {
    Facts {
        wish: None,
        role: Role::Leader,
        is_task_pending: false,
        is_under_way: false,
        is_full: false,
        is_applying: false,
        is_long: false,
        usage: Usage {
            dirty_bytes: 99,
            dirty_bytes_max: 100,
            entry_bytes: 99,
            entry_bytes_max: 100,
            wal_bytes: 99,
            wal_bytes_max: 100,
            holds_wal: true,
            segment_bytes: 100,
            ..Usage::default()
        },
        load: Load { dirty_pages: 10, usual_pages: 10, ..Load::default() },
        rest: Rest { since_checkpoint_us: IDLE_US - 1, has_changed_much: true, ..Rest::default() },
    }
}

fn light(facts: &mut Facts) {
    (facts.is_long, facts.load.age_us) = (true, 5_000_000);
}

fn idle(facts: &mut Facts, idle_us: u64, checkpoints: u32) -> &mut Facts {
    facts.rest = Rest { idle_us, checkpoints, ..facts.rest };
    facts
}

fn little(facts: &mut Facts) -> &mut Facts {
    facts.rest.has_changed_much = false;
    facts
}

fn shrunk(facts: &mut Facts) -> &mut Facts {
    (facts.rest.has_shrunk, facts.rest.since_checkpoint_us) = (true, IDLE_US);
    facts
}

/// A change of the facts, and what is due then: on a leader, on one with a checkpoint under way, and on a
/// follower.
type Row = (fn(&mut Facts), [Option<Reason>; 3]);

#[rustfmt::skip]
const ROWS: &[Row] = &[
    (|_| {}, [None; 3]),
    (|it| it.usage.dirty_bytes = 100, [Some(Memory), Some(Memory), None]),
    (|it| (it.usage.dirty_bytes, it.is_applying) = (100, true), [None; 3]),
    (|it| (it.usage.dirty_bytes, it.is_task_pending) = (100, true), [None; 3]),
    (|it| it.usage.covered_bytes = Some(99), [Some(DiskSpace), Some(DiskSpace), None]),
    (|it| it.usage.small_cover_bytes = Some(99), [Some(DiskSpace), Some(DiskSpace), None]),
    (|it| (it.usage.is_space_short, it.usage.segment_bytes) = (true, 99), [Some(DiskSpace), Some(DiskSpace), None]),
    (|it| (it.usage.is_alarmed, it.usage.wal_bytes) = (true, 200), [Some(DiskSpace), None, None]),
    (|it| it.usage.wal_bytes = 124, [Some(Wal), Some(Wal), None]),
    (|it| it.usage.wal_bytes = 125, [Some(Wal); 3]),
    (|it| (it.usage.wal_bytes, it.usage.holds_wal) = (125, false), [None; 3]),
    (|it| (it.usage.wal_bytes, it.usage.holds_wal) = (1_600, false), [Some(Wal), None, None]),
    (|it| (it.is_long, it.usage.is_space_short) = (true, true), [None, None, Some(DiskSpace)]),
    (light, [Some(LightLoad), None, None]),
    (|it| { light(it); it.usage.covered_bytes = Some(99) }, [Some(LightLoad), Some(LightLoad), None]),
    (|it| { light(it); it.load.request_us = 60_000 }, [None; 3]),
    (|it| { light(it); it.load.has_slow_follower = true }, [None; 3]),
    (|it| { idle(it, IDLE_US, 0); }, [Some(Idle), None, None]),
    (|it| idle(it, IDLE_US, 0).load.request_us = 2_000, [None; 3]),
    (|it| { idle(it, LONG_IDLE_US - 1, 1); }, [None; 3]),
    (|it| { idle(it, LONG_IDLE_US, 2); }, [Some(FreedSpace), None, None]),
    (|it| { idle(it, LONG_IDLE_US, 3); }, [None; 3]),
    (|it| idle(it, IDLE_US, 1).rest.has_freed_much = true, [Some(FreedSpace), None, None]),
    (|it| idle(it, IDLE_US, 1).usage.is_alarmed = true, [Some(FreedSpace), None, None]),
    (|it| { idle(little(it), LONG_IDLE_US - 1, 0); }, [None; 3]),
    (|it| { idle(little(it), LONG_IDLE_US, 0); }, [Some(Idle), None, None]),
    (|it| { idle(little(it), LONG_IDLE_US, 1); }, [None; 3]),
    (|it| idle(little(it), IDLE_US, 0).usage.is_alarmed = true, [Some(Idle), None, None]),
    (|it| idle(little(it), IDLE_US, 0).usage.is_space_short = true, [Some(Idle), None, None]),
    (|it| { shrunk(it); }, [Some(FreedSpace), None, None]),
    (|it| shrunk(it).load.request_us = 2_000, [None; 3]),
    (|it| it.wish = Some(Wish::ReleaseWal), [Some(Wal), None, Some(Wal)]),
    (|it| (it.wish, it.usage.is_alarmed) = (Some(Wish::SeedNewMember), true), [Some(Member), None, Some(Member)]),
    (|it| (it.wish, it.is_task_pending) = (Some(Wish::SeedNewMember), true), [None; 3]),
    (|it| (it.wish, it.is_task_pending) = (Some(Wish::Reseed), true), [Some(Member); 3]),
];

#[test]
fn each_fact_gives_its_reason() {
    for (row, (change, expected)) in ROWS.iter().enumerate() {
        let mut facts = facts();
        change(&mut facts);
        let busy = Facts { is_under_way: true, ..facts };
        let follower = Facts { role: Role::Follower, ..facts };
        assert_eq!(&[facts, busy, follower].map(|it| due(&it)), expected, "row {row}");
    }
}

#[test]
fn a_member_in_any_other_role_proposes_only_what_is_wished() {
    let mut facts = Facts { role: Role::Other, ..facts() };
    facts.usage.wal_bytes = 1_000;
    assert_eq!(due(&facts), None);
    assert_eq!(due(&Facts { wish: Some(Wish::ForceCluster), ..facts }), Some(Member));
}
