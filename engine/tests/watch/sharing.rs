//! Tests that watchers which are behind share their passes over history, and do not hold each other up.

use api::EventType;
use engine::watch::effort::Effort;
use engine::watch::watcher::*;

use super::world::{RETRY_STEPS, World};

const REVISIONS: i64 = 100_000;
/// About a thousand events of history in a step.
const POINTS: u32 = 12_000;

fn with_history() -> World {
    let mut world = World::new(POINTS);
    (0..REVISIONS).for_each(|_| world.put("busy"));
    world
}

fn watch(world: &mut World, key: &str, start_revision: i64) -> i64 {
    let owner = WatchOwner(world.clients.by_tag.len());
    world.add(WatcherSpec { key: key.as_bytes(), start_revision, owner, ..WatcherSpec::default() })
}

fn is_synced(world: &World, tag: i64) -> bool {
    world.registry.is_current(world.clients.by_tag[&tag].owner)
}

/// The steps until a watcher is synced, each after `before_step`.
fn steps_until_synced(
    world: &mut World,
    tag: i64,
    mut before_step: impl FnMut(&mut World),
) -> usize {
    let is_done = |_: &usize| {
        before_step(world);
        world.step();
        is_synced(world, tag)
    };
    (1..5_000).find(is_done).expect("the watcher catches up")
}

#[test]
fn history_is_read_about_once_in_whichever_order_watchers_arrive() {
    let orders: [fn(i64) -> i64; 3] = [|it| it, |it| 999 - it, |it| it * 7_919 % 1_000];
    for (order, each_step) in orders.into_iter().flat_map(|order| [(order, 1_000), (order, 50)]) {
        let mut world = with_history();
        for number in 0..1_000 {
            watch(&mut world, &format!("quiet/{number}"), 2 + order(number) * REVISIONS / 1_000);
            if (number + 1) % each_step == 0 {
                world.step();
            }
        }
        world.settle();
        world.assert_all_synced();
        let scanned = world.store.scanned.get();
        assert!(scanned < REVISIONS as usize * 3 / 2, "{scanned} with {each_step} in each step");
    }
}

#[test]
fn a_watcher_waits_in_proportion_to_its_own_distance() {
    for distance in [1, 1_000, 10_000] {
        let mut world = with_history();
        (0..20).for_each(|number| _ = watch(&mut world, "quiet", 2 + number * 1_000));
        world.step();
        let near = watch(&mut world, "near", REVISIONS + 2 - distance);
        let steps = steps_until_synced(&mut world, near, |_| {});
        assert!(steps as i64 <= 3 + distance / 400, "{steps} steps for {distance} revisions");
    }
}

#[test]
fn older_watchers_that_come_and_go_starve_no_others() {
    for is_removed in [false, true] {
        let mut world = with_history();
        let mut older = watch(&mut world, "older", 2);
        let middle = watch(&mut world, "middle", REVISIONS / 2);
        let steps = steps_until_synced(&mut world, middle, |world| {
            let owner = WatchOwner(usize::MAX);
            let next = world.add(WatcherSpec {
                key: b"older",
                start_revision: 2,
                owner,
                ..Default::default()
            });
            if is_removed {
                world.remove(std::mem::replace(&mut older, next));
            }
        });
        assert!(steps < 1_500, "{steps}");
    }
}

#[test]
fn many_watchers_of_a_busy_key_become_synced_while_it_is_written() {
    let mut world = World::new(POINTS);
    world.put("busy");
    // Their deliveries take several steps, each of which has a write.
    let last = (0..3_000).map(|_| watch(&mut world, "busy", 2)).last().unwrap();
    steps_until_synced(&mut world, last, |world| world.put("busy"));
    assert!((0..1_000).any(|_| {
        world.put("busy");
        world.step();
        world.registry.unsynced_count() == 0
    }));
    world.settle();
    world.assert_all_synced();
}

#[test]
fn watchers_that_the_feed_has_passed_miss_no_event() {
    let mut world = World::new(POINTS);
    world.put("busy");
    (0..3_000).for_each(|_| _ = watch(&mut world, "busy", 2));
    // No pass can hold a feed that is about to begin a round.
    let committed = world.commit([("busy".into(), EventType::Put, 0)]);
    world.publish(committed, true);
    assert!((0..1_000).any(|_| {
        world.step_with(Effort::default());
        !world.clients.deliveries.is_empty()
    }));
    assert!(world.clients.deliveries.len() < 3_000, "the pass has not delivered its last slice");
    world.put("busy");
    world.settle();
    world.assert_all_synced();
}

#[test]
fn a_stream_without_credit_delays_no_other_and_costs_no_turn() {
    let mut world = with_history();
    let (stalled, quiet) = (watch(&mut world, "busy", 2), watch(&mut world, "quiet", 2));
    world.give_credit(WatchOwner(0), 1);
    assert!(steps_until_synced(&mut world, quiet, |_| {}) < 110);
    world.settle();
    let scanned = world.store.scanned.get();
    for _ in 0..100 {
        world.put("busy");
        assert!(!world.step());
    }
    assert_eq!((world.store.scanned.get(), world.registry.events_size_bytes()), (scanned, 0));
    assert!(!world.is_complete(stalled));
    world.give_credit(WatchOwner(0), 1 << 40);
    world.settle();
    world.assert_all_synced();
}

#[test]
fn a_missing_page_delays_only_the_watchers_that_need_it() {
    // The page of revision 70 counts as lost.
    for revision in [69, 70] {
        let mut world = with_history();
        world.store.missing_values.insert(revision);
        world.store.missing_keys.insert(10);
        let [old, busy, quiet] = [("old", 2), ("busy", 20), ("quiet", 20)]
            .map(|(key, start)| watch(&mut world, key, start));
        let steps = steps_until_synced(&mut world, quiet, |_| {});
        assert!(steps as u64 <= 120 + 2 * RETRY_STEPS, "{steps}");
        assert!(!is_synced(&world, old) && !is_synced(&world, busy));
        world.load_pages();
        world.settle();
        world.assert_all_synced();
    }
}

#[test]
fn a_revision_that_is_too_large_ends_only_the_watchers_whose_own_events_are() {
    let mut world = World::new(POINTS);
    world.revision_bytes_max = 100_000;
    let keys: Vec<_> = (0..200).map(|number| format!("{number:03}")).collect();
    keys.iter().for_each(|key| _ = watch(&mut world, key, 0));
    let all =
        WatcherSpec { key: b"0", range_end: b"\0", owner: WatchOwner(200), ..Default::default() };
    let whole = world.add(all);
    world.add(WatcherSpec { framing: Framing { fragment: true, ..all.framing }, ..all });
    let (revision, _) =
        world.commit(keys.into_iter().map(|key| (key.into(), EventType::Put, 10_000)));
    world.registry.publish_unlisted(revision, None);
    world.settle();
    world.assert_all_synced();
    assert_eq!(Vec::from_iter(world.clients.compacted.iter().map(|it| it.tag)), [whole]);
    assert_eq!(world.clients.parts, 4);
}
