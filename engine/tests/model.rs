//! Tests the engine against a naive reference store on random commands. The two must agree on
//! responses, events, hashes, reads at every revision, and watches from every start revision. The
//! tests also restart the engine and vary how much work it may do per call.

use std::collections::BTreeSet;

use api::*;
use engine::engine::{Engine, EventsState, Step};
use engine::lease::Lease;
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::read::history::{HistoryProgress, SinkState};
use engine::mvcc::read::range::RangeRead;
use engine::mvcc::version::Position;

use crate::common::naive::{Naive, NaiveEvent, as_kv};
use crate::common::random::Pool;
use crate::common::{
    COORDINATION, CUTS, PACK, RUNS, Random, Replica, WIDEN, buffer, genesis_with_range_tombstones,
    list_start, next_repack_step, with_layout,
};

type Store = Engine;

const EVERYTHING: RangeRequest<'static> = RangeRequest {
    key: b"\0",
    range_end: b"\0",
    limit: 0,
    revision: 0,
    sort_order: SortOrder::None,
    sort_target: SortTarget::Key,
    serializable: false,
    keys_only: false,
    count_only: false,
    min_mod_revision: 0,
    max_mod_revision: 0,
    min_create_revision: 0,
    max_create_revision: 0,
};

/// A range in slices of so many units.
fn range_in_slices(
    engine: &Store,
    request: &RangeRequest<'_>,
    units: u32,
) -> Result<RangeResponse, Reject> {
    read_in_slices(engine, engine.range_start(request)?, units)
}

fn read_in_slices(
    engine: &Store,
    mut read: RangeRead,
    units: u32,
) -> Result<RangeResponse, Reject> {
    loop {
        let mut budget = WorkBudget::new(units);
        match engine.range_step(&mut read, &mut budget).unwrap()? {
            Step::Done(response) => return Ok(response),
            Step::More => {}
        }
    }
}

fn hash_in_slices(engine: &Store, revision: i64, units: u32) -> u32 {
    let mut read = engine.hash_start(revision).unwrap();
    loop {
        let mut budget = WorkBudget::new(units);
        match engine.hash_step(&mut read, &mut budget).unwrap().unwrap() {
            Step::Done(hash) => return hash.hash,
            Step::More => {}
        }
    }
}

fn expected_events(naive: &Naive, events: &[NaiveEvent]) -> EventList {
    let mut list = EventList::default();
    for event in events {
        let gone = KeyValue { key: &event.key, mod_revision: event.main, ..KeyValue::default() };
        let (event_type, kv) = match &event.kv {
            Some(kv) => (EventType::Put, as_kv(&event.key, kv)),
            None => (EventType::Delete, gone),
        };
        // Events at the compact revision have no previous value.
        let before = naive.before(event).filter(|_| naive.compacted < event.main);
        let prev_kv = before.map(|kv| as_kv(&event.key, kv));
        list.push(Event { event_type, kv, prev_kv });
    }
    list
}

fn check_watches(engine: &Store, naive: &Naive, random: &mut Random) {
    let lowest = naive.compacted.max(0) + i64::from(naive.dropped == Some(naive.compacted));
    assert_eq!(engine.first_event_revision().max(0), lowest);
    for start in lowest..=naive.revision + 1 {
        let units = 1 + random.below(20) as u32;
        let mut list = EventList::default();
        let mut from = Position::first_of(start);
        loop {
            let full_at = 1 + random.below(9);
            let mut received = 0;
            let mut sink = |event: Event<'_>| {
                list.push(event);
                received += 1;
                if received < full_at { SinkState::Ready } else { SinkState::Full }
            };
            let mut budget = WorkBudget::new(units);
            let progress = engine.history(from, i64::MAX, &mut budget, &mut sink);
            match progress.unwrap().unwrap() {
                HistoryProgress::Done => break,
                HistoryProgress::More { next } => {
                    assert!(from < next);
                    from = next;
                }
            }
        }
        let live: Vec<_> = naive.events.iter().filter(|e| start <= e.main).cloned().collect();
        assert_eq!(list, expected_events(naive, &live), "watch from {start}");
    }
    if 0 < naive.compacted {
        let before = Position::first_of(lowest - 1);
        let mut sink = |_: Event<'_>| SinkState::Ready;
        let refused = engine.history(before, i64::MAX, &mut WorkBudget::new(9), &mut sink);
        assert_eq!(refused.unwrap(), Err(Reject::Compacted));
    }
}

fn check_reads(engine: &Store, naive: &Naive, pool: &Pool, random: &mut Random) {
    assert_eq!(engine.revision(), naive.revision);
    assert_eq!(engine.compact_revision(), naive.compacted);
    for revision in naive.compacted.max(1)..=naive.revision {
        let request = RangeRequest { revision, ..EVERYTHING };
        let units = 1 + random.below(30) as u32;
        assert_eq!(range_in_slices(engine, &request, units), naive.range(&request));
        for key in &pool.keys {
            let want = naive.states[revision as usize].get(key).map(|kv| as_kv(key, kv));
            assert_eq!(engine.get(key, revision, buffer()).unwrap(), Ok(want));
        }
        let counted = RangeRequest { count_only: true, ..request };
        assert_eq!(engine.range(&counted).unwrap(), naive.range(&counted));
    }
    for _ in 0..40 {
        let request = pool.range(random, naive);
        let units = 1 + random.below(12) as u32;
        assert_eq!(range_in_slices(engine, &request, units), naive.range(&request), "{request:?}");
    }
    for revision in [0, naive.revision, naive.compacted, naive.revision - 1] {
        if revision != 0 && (revision < naive.compacted || revision < 1) {
            continue;
        }
        let at = if revision == 0 { naive.revision } else { revision };
        let units = 1 + random.below(30) as u32;
        assert_eq!(hash_in_slices(engine, revision, units), naive.hash(at), "hash at {at}");
    }
}

/// Compares each page of random listings, and all their pages with a listing without a limit.
fn check_listings(engine: &Store, naive: &Naive, pool: &Pool, random: &mut Random) {
    for _ in 0..30 {
        let (first, units) = (pool.list(random, naive), 1 + random.below(12) as u32);
        let (mut start, mut pages) = (first.start.to_vec(), KvList::default());
        loop {
            let request = ListRequest { start: &start, ..first };
            let page =
                list_start(engine, &request).and_then(|it| read_in_slices(engine, it, units));
            assert_eq!(page, naive.list(&request), "{request:?}");
            let Ok(page) = page else { break };
            page.kvs.iter().for_each(|kv| pages.push(kv));
            if !page.more {
                assert_eq!(pages, naive.list(&ListRequest { limit: 0, ..first }).unwrap().kvs);
                break;
            }
            start = list::next_start(&page.kvs.iter().last().unwrap());
        }
    }
}

fn check_leases(engine: &Store, naive: &Naive) {
    let mut leases: Vec<Lease> =
        naive.leases.iter().map(|(id, ttl_s)| Lease { id: *id, ttl_s: *ttl_s }).collect();
    leases.sort_by_key(|lease| lease.id as u64);
    assert_eq!(engine.leases().unwrap(), leases);
    for Lease { id, .. } in leases {
        let mut keys = Vec::new();
        engine.lease_keys(id, &mut |key| keys.push(key.to_vec())).unwrap();
        let want = naive.state().iter().filter(|(_, kv)| kv.lease == id);
        assert_eq!(keys, want.map(|(key, _)| key.clone()).collect::<Vec<_>>());
    }
    let mut alarms = naive.alarms.clone();
    alarms.sort();
    assert_eq!(engine.alarms(), alarms);
}

fn compact_steps(replica: &mut Replica, steps: u64) {
    for _ in 0..steps {
        let Some(mark) = replica.engine.compact_pending() else { break };
        let command = Command::CompactStep { mark_main: mark.main, mark_sub: mark.sub };
        replica.apply(&command);
        let after = replica.engine.compact_pending();
        replica.apply(&command);
        assert_eq!(replica.engine.compact_pending(), after, "a repeated step changes nothing");
    }
}

/// After this seed, a run has more deletions, and reaches the version that gives more of them range tombstones.
const CUTTING: u64 = 200;

/// If it `coordinates`, it also has extended transactions, fences and listings.
fn run(seed: u64, commands: u64, coordinates: bool) -> (Replica, Naive) {
    let mut random = Random::new(seed);
    let mut pool = Pool::new();
    // Their separator needs a run, and the second has one at any cluster version.
    pool.keys.extend([vec![b'e'; 1_990], vec![b'e'; 2_001]]);
    let mut naive = Naive::new();
    let slices = [1, 3, 17, 1000];
    // Depending on the seed, range tombstones are used never, always, or from two or three keys on.
    let forms = [
        VersionLayout::FullEvents,
        VersionLayout::NEWEST,
        VersionLayout::CompactsReplaced,
        VersionLayout::NEWEST,
    ];
    let genesis = with_layout(
        genesis_with_range_tombstones((seed % 4) as u32),
        forms[(seed / 4 % 4) as usize],
    );
    let mut replica = Replica::with_genesis(&genesis, *random.pick(&slices));
    if coordinates {
        replica.apply(&COORDINATION);
        pool.add_folders();
    }
    for step in 0..commands {
        if CUTTING < seed && step == commands / 5 {
            replica.apply(&CUTS);
        }
        // A third of the stores pack their values from the start, and a third from the middle.
        if step == seed % 3 * commands / 2 {
            replica.apply(&PACK);
        }
        if step == seed % 5 * commands / 4 {
            replica.apply(&WIDEN);
        }
        if coordinates && step == seed % 7 * commands / 6 {
            replica.apply(&RUNS);
        }
        if let Some(command) = replica.engine.drop_events_command().filter(|_| random.chance(20)) {
            replica.apply(&command);
            naive.dropped = Some(naive.compacted);
        }
        if let Some(from) = next_repack_step(&replica.engine).filter(|_| random.chance(30)) {
            replica.apply(&Command::RepackStep { from: &from });
        }
        let command = match coordinates {
            _ if CUTTING < seed && random.chance(15) => pool.deletion(&mut random, &naive),
            true => pool.coordinated(&mut random, &naive),
            false => pool.command(&mut random, &naive),
        };
        let published = naive.revision;
        let events_before = naive.events.len();
        let want = naive.apply(&command);
        let mut outcome = replica.apply_with(&command, |engine| {
            // Between slices, every kind of read sees the last published revision.
            assert_eq!(engine.revision(), published);
            let state = &naive.states[published as usize];
            for key in &pool.keys {
                let want = state.get(key).map(|kv| as_kv(key, kv));
                assert_eq!(engine.get(key, 0, buffer()).unwrap(), Ok(want));
            }
            let all = range_in_slices(engine, &EVERYTHING, 5).unwrap();
            assert_eq!((all.count, all.kvs.len()), (state.len() as i64, state.len()));
            let counted = RangeRequest { count_only: true, ..EVERYTHING };
            assert_eq!(engine.range(&counted).unwrap().unwrap().count, state.len() as i64);
        });
        naive.fences.take_point(&command, &mut outcome.response);
        assert_eq!(outcome.response, want, "seed {seed}, step {step}: {command:?}");
        let fresh = naive.events[events_before..].to_vec();
        match outcome.events {
            EventsState::Complete => {
                assert_eq!(replica.events, expected_events(&naive, &fresh));
            }
            EventsState::TooMany => {
                assert!(replica.events.is_empty() && !fresh.is_empty());
                let ranges = outcome.changed_ranges.unwrap();
                let is_named = |event: &NaiveEvent| {
                    ranges.iter().any(|(key, end)| range_contains(key, end, &event.key))
                };
                assert!(fresh.iter().all(is_named));
                if !matches!(command, Command::DeleteRange(it) if !it.prev_kv) {
                    assert!(CUTTING < seed, "seed {seed}, step {step}: {command:?}");
                    naive.cases.insert("cut");
                }
            }
        }
        if random.chance(30) {
            let steps = random.below(4);
            compact_steps(&mut replica, steps);
        }
        if random.chance(4) {
            check_reads(&replica.engine, &naive, &pool, &mut random);
            check_watches(&replica.engine, &naive, &mut random);
            replica.engine.verify().unwrap();
        }
        if coordinates && random.chance(10) {
            check_listings(&replica.engine, &naive, &pool, &mut random);
        }
        check_leases(&replica.engine, &naive);
        if random.chance(2) {
            let log = replica.log.len();
            replica = replica.restarted(*random.pick(&slices));
            assert_eq!(replica.log.len(), log);
        }
    }
    check_reads(&replica.engine, &naive, &pool, &mut random);
    check_watches(&replica.engine, &naive, &mut random);
    (replica, naive)
}

#[test]
fn random_commands_match_the_naive_store() {
    for seed in 0..40 {
        run(seed, 200, false);
    }
}

#[test]
fn range_tombstones_in_transactions_and_with_prev_kv_match_the_naive_store() {
    let mut seeds_with_cuts = 0;
    for seed in (CUTTING + 1..).take(15) {
        let (mut replica, naive) = run(seed, 200, seed % 3 == 0);
        seeds_with_cuts += u32::from(naive.cases.contains("cut"));
        let mut follower = Replica { verifies: false, ..Replica::empty(1) };
        follower.engine.respond_only_to(2, 2);
        replica.log.iter().for_each(|entry| _ = follower.apply_entry(entry, |_| {}));
        follower.log.clone_from(&replica.log);
        assert!(follower.pages() == replica.pages(), "seed {seed}");
    }
    assert!(6 <= seeds_with_cuts, "{seeds_with_cuts}");
}

#[test]
fn computed_puts_fences_and_listings_match_the_naive_store() {
    let (mut cases, mut refusals) = (BTreeSet::new(), Vec::new());
    for seed in 0..24 {
        let (_, naive) = run(seed, 200, true);
        cases.extend(naive.cases);
        refusals.extend(naive.refusals);
    }
    let computed = ["sum", "kept lease", "append", "taken suffix", "grant", "taken lease"];
    let others = ["success", "failure", "fenced write", "verified", "late raise", "removal"];
    assert_eq!(cases, computed.into_iter().chain(others).chain(["claim", "empty claim"]).collect());
    for reject in [
        Reject::NotANumber,
        Reject::SumOverflows,
        Reject::OutOfBounds,
        Reject::SuffixesTaken,
        Reject::LeaseNotFound,
        Reject::LeaseTtlTooLarge,
        Reject::Fenced,
        Reject::NoSpace,
    ] {
        assert!(refusals.contains(&reject), "no {reject:?}");
    }
}

#[test]
fn slices_and_restarts_leave_the_same_pages() {
    for seed in 100..110 {
        let (mut original, _) =
            if seed < 108 { run(seed, 120, false) } else { run(seed, 240, true) };
        let log = original.log.clone();
        let mut sliced = Replica::empty(1);
        sliced.seals_late = true;
        for entry in &log {
            sliced.apply_entry(entry, |_| {});
        }
        sliced.log = log;
        let mut reopened = sliced.restarted(7);
        let pages = original.pages();
        assert!(2 < original.checkpoints + sliced.checkpoints);
        assert!(pages == sliced.pages(), "seed {seed}: slices changed pages");
        assert!(pages == reopened.pages(), "seed {seed}: a restart changed pages");
    }
}
