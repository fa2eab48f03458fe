//! Drives a registry with random watchers, writes, credit, compactions and missing pages.

use api::random::Random;
use api::{EventList, EventType, KeyRange};
use engine::watch::registry::{Load, Registry};
use engine::watch::watcher::*;

use super::world::World;

const OWNERS: u64 = 6;

fn random_key(random: &mut Random) -> Vec<u8> {
    let size = 1 + random.below(3);
    (0..size).map(|_| b'a' + random.below(3) as u8).collect()
}

fn random_owner(random: &mut Random) -> WatchOwner {
    WatchOwner(random.below(OWNERS) as usize)
}

fn random_revision(world: &World, random: &mut Random) -> i64 {
    1 + random.below(world.registry.revision() as u64) as i64
}

fn add(world: &mut World, random: &mut Random) {
    let key = random_key(random);
    let range_end = match random.below(4) {
        0 | 1 => Vec::new(),
        2 => vec![0],
        _ => vec![key[0] + 1 + random.below(2) as u8],
    };
    let start_revision = match random.below(4) {
        0 | 1 => 0,
        2 => random_revision(world, random),
        _ => world.registry.revision() + random.below(20) as i64,
    };
    let kinds = random.below(12);
    world.add(WatcherSpec {
        key: &key,
        range_end: &range_end,
        start_revision,
        filters: WatchFilters { drops_puts: kinds == 0, drops_deletes: kinds < 3 },
        progress_notify: ProgressNotify::Periodic,
        owner: random_owner(random),
        framing: Framing { fragment: random.below(2) == 0, shares_events: false },
        ..WatcherSpec::default()
    });
}

fn commit(world: &mut World, random: &mut Random, is_large: bool) -> (i64, EventList) {
    let (count, value_bytes) = if is_large { (8, 150 << 10) } else { (1 + random.below(4), 0) };
    world.commit((0..count).map(|_| {
        let event_type = if random.below(3) == 0 { EventType::Delete } else { EventType::Put };
        (random_key(random), event_type, value_bytes)
    }))
}

/// Ranges that contain the events. Every second range is wider than its key.
fn ranges_of(events: &EventList) -> Vec<KeyRange> {
    let keys = events.iter().map(|event| event.kv.key).enumerate();
    let end = |slot: usize, key: &[u8]| {
        if slot.is_multiple_of(2) { Vec::new() } else { [key, b"b"].concat() }
    };
    keys.map(|(slot, key)| (key.to_vec(), end(slot, key))).collect()
}

fn write(world: &mut World, random: &mut Random) {
    let kind = random.below(60);
    let (revision, events) = commit(world, random, kind == 0);
    match kind {
        0..=2 => world.registry.publish_unlisted(revision, Some(&ranges_of(&events))),
        3 => world.registry.publish_unlisted(revision, None),
        4 => {
            let (revision, _) = commit(world, random, false);
            world.registry.reset(revision, world.store.compact_revision);
        }
        _ => world.publish((revision, events), kind < 25),
    }
}

fn disturb(world: &mut World, random: &mut Random) {
    let revision = random_revision(world, random);
    match random.below(8) {
        0 => world.compact(revision.max(world.store.compact_revision)),
        1 => _ = world.store.missing_keys.insert(revision),
        2 | 3 => world.store.missing_values.extend(revision..revision + 5),
        4 => world.load_pages(),
        5 => world.registry.begin_periodic(),
        _ => world.check_positions(),
    }
}

#[test]
fn every_watcher_receives_every_event_once_and_in_order() {
    let mut seen = [0; 7];
    for seed in 0..600 {
        let random = &mut Random::new(seed);
        let world = &mut World::new([1, 15, 150, 5_000][seed as usize % 4]);
        world.revision_bytes_max = 400 << 10;
        if seed % 3 == 0 {
            world.registry = Registry::with_backlog_max(Load { size_bytes: 4 << 10, points: 20 });
            world.registry.reset(1, 0);
        }
        let owners = || (0..OWNERS as usize).map(WatchOwner);
        owners().for_each(|owner| world.give_credit(owner, 1));
        for _ in 0..300 {
            match random.below(24) {
                0..=2 => add(world, random),
                3 => {
                    let tag = world.clients.by_tag.keys().nth(random.below(20) as usize).copied();
                    tag.into_iter().for_each(|tag| world.remove(tag));
                }
                4..=9 => write(world, random),
                10..=13 => world.give_credit(random_owner(random), random.below(16)),
                14..=20 => (0..1 + random.below(8)).for_each(|_| _ = world.step()),
                21 => world.registry.request_progress(random_owner(random)),
                _ => disturb(world, random),
            }
        }
        world.load_pages();
        owners().for_each(|owner| world.give_credit(owner, 1 << 40));
        world.settle();
        world.assert_all_synced();
        let clients = &world.clients;
        let too_large = clients.compacted.iter().filter(|it| it.is_too_large).count();
        let counts = [
            clients.by_tag.len(),
            clients.refused,
            clients.compacted.len() - too_large,
            too_large,
            clients.parts,
            clients.progress.len(),
            clients.periodic.len(),
        ];
        seen.iter_mut().zip(counts).for_each(|(seen, count)| *seen += count);
    }
    assert!(seen.iter().all(|count| 100 < *count), "{seen:?}");
}
