//! Tests the delivery of events to watchers against a naive model. Each watcher must receive every
//! event that it wants exactly once, in order and in whole revisions, and progress notifications
//! must never run ahead of the events.

mod random;
mod sharing;
mod world;

use api::EventType;
use engine::watch::registry::{Load, Registry, WatchReject};
use engine::watch::slice::REVISIONS_MAX;
use engine::watch::watcher::*;
use world::World;

const OWNER: WatchOwner = WatchOwner(1);

fn prefix_spec() -> WatcherSpec<'static> {
    WatcherSpec { key: b"a", range_end: b"b", owner: OWNER, ..WatcherSpec::default() }
}

/// A world at this revision, whose steps never pause.
fn at_revision(revision: i64) -> World {
    let mut world = World::new(u32::MAX);
    (1..revision).for_each(|_| world.put("ab"));
    world
}

#[test]
fn only_watchers_of_what_was_deleted_fall_behind() {
    let mut world = at_revision(10);
    let watched: [(&[u8], &[u8], bool); 12] = [
        (b"b", b"", false),
        (b"c", b"", true),
        (b"e~", b"", true),
        (b"f", b"", false),
        (b"a", b"c", false),
        (b"a", b"c\0", true),
        (b"d", b"e", true),
        (b"a", b"z", true),
        (b"f", b"g", false),
        (b"e", b"\0", true),
        (b"f", b"\0", false),
        // This key is in the second range.
        (b"0", b"", true),
    ];
    for (number, (key, range_end, _)) in watched.into_iter().enumerate() {
        world.add(WatcherSpec { key, range_end, owner: WatchOwner(number), ..Default::default() });
    }
    world.commit([(b"d".to_vec(), EventType::Delete, 0)]);
    world.store.missing_keys.insert(11);
    let ranges = [(b"c".to_vec(), b"f".to_vec()), (b"0".to_vec(), Vec::new())];
    world.registry.publish_unlisted(11, Some(&ranges));
    // The other watchers receive the next revision at once.
    let next = world.commit(["b", "d", "f"].map(|key| (key.into(), EventType::Put, 0)));
    world.publish(next, false);
    world.step();
    for (number, (key, range_end, is_behind)) in watched.into_iter().enumerate() {
        assert_eq!(
            world.registry.is_current(WatchOwner(number)),
            !is_behind,
            "{key:?} {range_end:?}"
        );
        assert!(is_behind || world.is_complete(number as i64 + 1));
    }
    assert_eq!(world.clients.deliveries, [1; 5]);
}

#[test]
fn a_future_start_is_silent_until_reached() {
    let mut world = at_revision(10);
    world.add(WatcherSpec { start_revision: 12, ..prefix_spec() });
    world.registry.request_progress(OWNER);
    for revision in 11..=13 {
        world.put("a");
        world.settle();
        assert_eq!(world.registry.is_current(OWNER), 12 <= revision);
    }
    assert_eq!((world.clients.deliveries, world.clients.progress), (vec![1, 1], vec![(OWNER, 12)]));
}

#[test]
fn a_future_start_stays_silent_over_a_snapshot() {
    let mut world = at_revision(10);
    world.add(WatcherSpec { start_revision: 15, ..prefix_spec() });
    for (revision, deliveries) in [(12, vec![]), (17, vec![3])] {
        while world.commit([(b"a".to_vec(), EventType::Put, 0)]).0 < revision {}
        world.compact(11);
        world.registry.reset(revision, 11);
        world.settle();
        assert_eq!(world.clients.deliveries, deliveries);
    }
}

#[test]
fn the_compact_revision_itself_can_be_watched() {
    let mut world = at_revision(10);
    world.compact(6);
    let [_, below] =
        [6, 5].map(|start_revision| world.add(WatcherSpec { start_revision, ..prefix_spec() }));
    world.settle();
    world.assert_all_synced();
    let gone =
        CompactedWatcher { owner: OWNER, tag: below, compact_revision: 6, is_too_large: false };
    assert_eq!((world.clients.compacted, world.clients.deliveries), (vec![gone], vec![5]));
}

#[test]
fn bad_watchers_are_refused() {
    let mut registry = Registry::new(1, 0);
    let negative = WatcherSpec { start_revision: -1, ..prefix_spec() };
    assert_eq!(registry.add(&negative), Err(WatchReject::NegativeStart));
    let empty = WatcherSpec { range_end: b"a", ..prefix_spec() };
    assert_eq!(registry.add(&empty), Err(WatchReject::EmptyRange));
    let open = WatcherSpec { range_end: b"\0", ..prefix_spec() };
    assert!(registry.add(&open).is_ok());
}

#[test]
fn one_response_holds_a_thousand_revisions() {
    let mut world = at_revision(3_001);
    world.add(WatcherSpec { start_revision: 2, ..prefix_spec() });
    world.settle();
    // The same holds for the revisions that have waited for the core.
    for _ in 0..2_000 {
        let next = world.commit([(b"a".to_vec(), EventType::Put, 0)]);
        world.publish(next, true);
    }
    world.settle();
    assert_eq!(world.clients.deliveries, [REVISIONS_MAX; 5]);
}

#[test]
fn a_compaction_does_not_end_a_watcher_that_only_waits_for_the_core() {
    let mut world = World::new(1);
    world.add(prefix_spec());
    (0..100).for_each(|_| world.put("a"));
    world.compact(world.registry.revision());
    world.settle();
    world.assert_all_synced();
    assert_eq!((world.registry.len(), world.store.scanned.get()), (1, 0));
}

#[test]
fn the_backlog_stays_bounded_while_the_feed_gets_no_turn() {
    const BYTES_MAX: usize = 16 << 10;
    let mut world = World::new(u32::MAX);
    world.registry = Registry::with_backlog_max(Load { size_bytes: BYTES_MAX, ..Load::MAX });
    world.registry.reset(1, 0);
    world.add(prefix_spec());
    for number in 0..5_000 {
        let (revision, events) = world.commit([(b"a".to_vec(), EventType::Put, 100)]);
        match number % 2 {
            0 => world.publish((revision, events), true),
            _ => world.registry.publish_unlisted(revision, Some(&[(b"a".to_vec(), Vec::new())])),
        }
        assert!(world.registry.backlog().size_bytes < 2 * BYTES_MAX + 1_000);
    }
    world.settle();
    world.assert_all_synced();
}

#[test]
fn more_matches_than_are_recorded_are_all_delivered() {
    let mut world = World::new(20_000);
    let key_of = |number: usize| format!("{number:04}").into_bytes();
    for number in 0..1_100 {
        let (key, range_end) = (&key_of(number), &key_of(number + 1_000));
        world.add(WatcherSpec { key, range_end, ..prefix_spec() });
    }
    let next = world.commit((0..1_500).map(|it| (key_of(it * 7 % 1_500), EventType::Put, 0)));
    world.publish(next, false);
    while world.step() {
        assert!(world.registry.events_size_bytes() < 5 << 20);
    }
    world.assert_all_synced();
    assert!(900_000 < world.clients.deliveries.iter().sum::<usize>());
}

#[test]
fn periodic_progress_skips_busy_and_unsynced_watchers() {
    let mut world = at_revision(10);
    let spec = WatcherSpec { progress_notify: ProgressNotify::Periodic, ..prefix_spec() };
    let busy = world.add(spec);
    let idle = world.add(WatcherSpec { key: b"c", range_end: b"", ..spec });
    world.store.missing_keys.insert(3);
    world.add(WatcherSpec { start_revision: 3, ..spec });
    world.add(WatcherSpec { start_revision: 30, ..spec });
    world.add(prefix_spec());
    world.put("a");
    for expected in [vec![idle], vec![busy, idle]] {
        world.registry.begin_periodic();
        world.step();
        assert_eq!(std::mem::take(&mut world.clients.periodic), expected);
    }
}

#[test]
fn a_watched_key_counts_until_its_last_watcher_is_removed() {
    let mut registry = Registry::new(1, 0);
    let spec = WatcherSpec { key: &vec![7; 1 << 20], ..WatcherSpec::default() };
    for id in [(); 3].map(|()| registry.add(&spec).unwrap()) {
        assert_eq!(registry.size_bytes() >> 20, 1);
        assert!(registry.remove(id));
    }
    assert_eq!(registry.size_bytes(), 0);
}
