//! Tests applying log entries to a store whose pages are not in memory. An entry must wait for its
//! pages without blocking, read few of them, and give the same results as with all pages in memory.

use api::*;
use engine::command;
use engine::command::import::{Record, begin_batch};
use engine::engine::{Applied, ApplyError, Engine, Outcome, Step};
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::version::Position;
use engine::page::heap::HeapPages;
use engine::page::map::PageNumber;
use engine::page::meta::choose_meta;
use engine::page::pager::OnMiss;

use crate::common::naive::Naive;
use crate::common::random::Pool;
use crate::common::{
    COORDINATION, CUTS, GENESIS, PACK, RUNS, Random, Replica, WIDEN, genesis_with_range_tombstones,
    next_repack_step, with_layout,
};

/// An engine that applies without blocking, and whose fetches complete whenever it waits.
struct Cold {
    engine: Engine,
    events: Option<EventList>,
    slice_units: u32,
    waits: u32,
    fetched_pages: u32,
    resident_bytes_max: u64,
}

impl Cold {
    fn new(mut engine: Engine, capacity: u64) -> Cold {
        engine.store_mut().pager_mut().set_capacity(capacity);
        let (events, slice_units) = (Some(EventList::default()), 512);
        let mut cold =
            Cold { engine, events, slice_units, waits: 0, fetched_pages: 0, resident_bytes_max: 0 };
        cold.drop_cache();
        cold
    }

    /// Opens a checkpoint of everything that `replica` has applied.
    fn copy_of(replica: &mut Replica, capacity: u64) -> Cold {
        replica.apply(&Command::Checkpoint);
        let pages = replica.engine.store().heap().clone();
        let [first, second] = pages.meta_slots();
        let meta = choose_meta(&first, &second).unwrap().unwrap();
        Cold::new(Engine::open(Box::new(pages), &meta).unwrap(), capacity)
    }

    /// The kernel drops every page, and the store finds out.
    fn drop_cache(&mut self) {
        let store = self.engine.store_mut();
        (0..store.pages()).for_each(|page| store.heap_mut().evict(PageNumber(page)));
        store.pager_mut().distrust();
    }

    /// Ends a step as a shard does, and completes the fetches.
    fn end_step(&mut self) {
        let store = self.engine.store_mut();
        assert_eq!(store.heap().take_faults(), [], "a read blocked");
        // This drops the verified copies, which would hide a page that is not resident.
        store.heap_mut();
        while 0 < store.pager_mut().evict(u32::MAX) {}
        self.resident_bytes_max = self.resident_bytes_max.max(store.pager().resident_bytes());
        while let Some((fetch, _)) = store.pager_mut().start_fetch(0) {
            let is_read = store.heap().fetch(fetch.first, fetch.count);
            store.pager_mut().on_fetched(fetch, is_read);
            self.fetched_pages += fetch.count;
        }
    }

    fn apply_entry(&mut self, entry: &[u8]) -> Outcome {
        let index = self.engine.applied_index() + 1;
        self.events.iter_mut().for_each(EventList::clear);
        let mut outcome = None;
        for _ in 0..20_000 {
            let (budget, events) = (&mut WorkBudget::new(self.slice_units), self.events.as_mut());
            let applied = match self.engine.is_applying() {
                true => self.engine.try_apply_more(budget, events),
                false => self.engine.try_apply(index, 1, entry, budget, events),
            };
            match applied {
                Ok(Applied::Done(done)) => {
                    outcome = Some(done);
                    break;
                }
                Ok(Applied::More) => {}
                Err(ApplyError::Waiting(error)) if !error.is_corruption() => self.waits += 1,
                Err(error) => panic!("entry {index}: {error}"),
            }
            self.end_step();
        }
        let mut outcome = outcome.expect("the entry makes progress");
        if outcome.members_changed {
            self.engine.members().unwrap();
            self.engine.removed_ids().unwrap();
        }
        assert_eq!(self.engine.store().heap().take_faults(), [], "entry {index} blocked");
        if let Some(mut open) = outcome.open.take() {
            let read = self.engine.open_txn_step(&mut open, &mut WorkBudget::unlimited());
            let Step::Done(response) = read.unwrap().unwrap() else { panic!("no budget is spent") };
            outcome.response = response;
            self.engine.store().heap().take_faults();
        }
        if self.engine.interval_is_full() {
            let plan = self.engine.end_interval();
            self.engine.store_mut().heap_mut().write_plan(&plan);
            self.engine.checkpoint_durable(plan.interval);
        }
        self.end_step();
        while 0 < self.engine.store_mut().pager_mut().evict(u32::MAX) {}
        outcome
    }

    /// Applies a command, and returns how often it waited and how many pages it fetched.
    fn cost_of(&mut self, command: &Command<'_>) -> (u32, u32) {
        (self.waits, self.fetched_pages) = (0, 0);
        self.apply_entry(&encoded(command));
        (self.waits, self.fetched_pages)
    }
}

fn encoded(command: &Command<'_>) -> Vec<u8> {
    let mut entry = Vec::new();
    command::encode(command, ProposalId::default(), &mut entry);
    entry
}

/// Two stores that apply the same log, one of them with all pages in memory.
struct Pair {
    warm: Replica,
    cold: Cold,
}

impl Pair {
    fn apply(&mut self, command: &Command<'_>) {
        self.response_to(command);
    }

    fn response_to(&mut self, command: &Command<'_>) -> Response {
        let expected = self.warm.apply(command);
        let outcome = self.cold.apply_entry(self.warm.log.last().unwrap());
        assert_eq!((&outcome.response, outcome.events), (&expected.response, expected.events));
        assert_eq!(outcome.lease_change, expected.lease_change);
        assert_eq!(self.cold.events.as_ref(), Some(&self.warm.events));
        assert_eq!(self.cold.engine.compact_pending(), self.warm.engine.compact_pending());
        outcome.response
    }

    /// Puts a run of keys in a few transactions, many of them with leases.
    fn fill(&mut self, pool: &Pool, random: &mut Random) {
        let lease = *random.pick(&[0, 1, 2, 3]);
        self.apply(&Command::LeaseGrant { id: lease, ttl_s: 60 });
        let first = random.below(pool.keys.len() as u64) as usize;
        for keys in pool.keys[first..].chunks(50).take(5) {
            let puts = keys.iter().map(|key| {
                let value = random.pick(&pool.values);
                RequestOp::Put(PutRequest { key, value, lease, ..Default::default() })
            });
            self.apply(&Command::Txn(TxnRequest { success: puts.collect(), ..Default::default() }));
        }
    }

    fn change_metadata(&mut self, random: &mut Random) {
        let member_id = 1 + random.below(30);
        let name = format!("{member_id}{}", "n".repeat(*random.pick(&[3, 300, 700, 2_500])));
        let (role, peer_urls) = (*random.pick(&["root", "a", "b"]), vec![name.as_str()]);
        let (name, key) = (name.as_str(), name.as_bytes());
        self.apply(&match random.below(16) {
            0..3 => Command::MemberAdd { member_id, peer_urls, is_learner: true },
            3 => Command::MemberRemove { member_id },
            4 => Command::MemberPromote { member_id },
            5 => Command::MemberUpdate { member_id, peer_urls },
            6 => Command::MemberPublish {
                member_id,
                name,
                client_urls: peer_urls,
                binary_urls: vec![],
            },
            7 if random.chance(20) => {
                Command::MembersReset(BootstrapMember { member_id, name, peer_urls })
            }
            7 => Command::ClusterUpgrade(ClusterVersion::V2),
            8 => Command::LeaseTick { elapsed_ms: 500 },
            9 => Command::LeaseRenew { ids: vec![1, 2, 3, 4] },
            10 => Command::Auth(AuthChange::RoleAdd { role }),
            11 if random.chance(30) => Command::Auth(AuthChange::RoleDelete { role }),
            11 | 12 => Command::Auth(AuthChange::UserAdd { name, password_hash: "hash" }),
            _ => {
                let (access, range_end) = (Access::Read, &[][..]);
                Command::Auth(AuthChange::RoleGrantPermission { role, access, key, range_end })
            }
        });
    }

    /// Revokes a lease as a user whose permission for each of its keys has to be looked up.
    fn revoke_as_user(&mut self, id: i64) {
        let (name, role, access) = ("ann", "ann", Access::Write);
        let changes = [
            AuthChange::UserAdd { name: "root", password_hash: "hash" },
            AuthChange::RoleAdd { role: "root" },
            AuthChange::UserGrantRole { name: "root", role: "root" },
            AuthChange::UserAdd { name, password_hash: "hash" },
            AuthChange::RoleAdd { role },
            AuthChange::UserGrantRole { name, role },
            AuthChange::RoleGrantPermission { role, access, key: b"a", range_end: b"e" },
            AuthChange::RoleGrantPermission { role, access, key: b"e0", range_end: b"z" },
            AuthChange::Enable,
        ];
        changes.into_iter().for_each(|change| self.apply(&Command::Auth(change)));
        self.apply(&Command::Checkpoint);
        let revoke = Command::LeaseRevoke { id, cause: RevokeCause::Client };
        for (name, command) in [(name, revoke), ("root", Command::Auth(AuthChange::Disable))] {
            let caller = Caller { name, revision: self.warm.engine.auth().revision() };
            self.apply(&Command::AsUser { caller, command: Box::new(command) });
        }
        assert!(!self.cold.engine.auth().is_enabled());
    }
}

/// Sorted keys of several lengths, so that trees are high and some keys are long.
fn pool(padding: usize) -> Pool {
    let keys = (0..630_usize).map(|number| {
        let mut key = vec![b'a' + (number / 70) as u8];
        key.resize(if number % 70 < 62 { padding } else { 600 }, b'0');
        [key, format!("{number:03}").into_bytes()].concat()
    });
    let sizes = [0, 5, 30, 30, 30, 200, 200, 641, 1_024, 5_000];
    let values = sizes.iter().map(|size| vec![*size as u8; *size]).collect();
    let mut keys: Vec<_> = keys.collect();
    keys.sort();
    Pool { keys, values, ..Pool::new() }
}

/// From this seed on, deletions in transactions and with `prev_kv` get range tombstones.
const CUTTING: u64 = 100;

/// If it `coordinates`, it also has extended transactions and fences.
fn run_random_log(seed: u64, coordinates: bool) {
    let (mut random, mut naive, cuts) = (Random::new(seed), Naive::new(), CUTTING <= seed);
    let pool = pool([1, 100, 400][seed as usize % 3]);
    let layout = [VersionLayout::NEWEST, VersionLayout::FullEvents][usize::from(seed % 4 == 3)];
    let genesis = with_layout(genesis_with_range_tombstones([0, 40][seed as usize % 2]), layout);
    let cold = Cold::new(Engine::create(Box::new(HeapPages::new()), 7), *random.pick(&[0, 0, 12]));
    let mut pair = Pair { warm: Replica { verifies: false, ..Replica::empty(512) }, cold };
    pair.apply(&genesis);
    if coordinates {
        pair.apply([&COORDINATION, &RUNS][seed as usize / 2 % 2]);
    }
    for step in 0..200 {
        if step == 80 {
            pair.apply(&PACK);
        }
        if step == 130 {
            pair.apply(&WIDEN);
        }
        if cuts && step == 40 {
            pair.apply(&CUTS);
        }
        if let Some(command) = pair.warm.engine.drop_events_command() {
            pair.apply(&command);
        }
        if let Some(from) = next_repack_step(&pair.warm.engine) {
            pair.apply(&Command::RepackStep { from: &from });
        }
        pair.cold.slice_units = *random.pick(&[1, 20, 1_000]);
        let engine = &pair.warm.engine;
        (naive.revision, naive.compacted) = (engine.revision(), engine.compact_revision());
        let first = random.below(pool.keys.len() as u64 - 60) as usize;
        let (key, range_end) = (&pool.keys[first], &pool.keys[first + random.below(60) as usize]);
        match (random.below(100), engine.compact_pending()) {
            (0..30, Some(mark)) => {
                pair.apply(&Command::CompactStep { mark_main: mark.main, mark_sub: mark.sub });
            }
            (30..36, _) => pair.fill(&pool, &mut random),
            (36..50, _) => pair.change_metadata(&mut random),
            (50..56, _) => {
                let prev_kv = random.chance(50);
                pair.apply(&Command::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv }));
                if random.chance(30) {
                    pair.apply(&Command::Compact { revision: pair.warm.engine.revision() });
                }
            }
            // A key that changes often reads history for its jumps.
            (56..66, _) => pair.apply(&Command::Put(put(&pool.keys[0], b"often"))),
            (67..77, _) if cuts => {
                pair.fill(&pool, &mut random);
                pair.apply(&Command::Checkpoint);
                pair.apply(&pool.deletion(&mut random, &naive));
            }
            (66, _) => pair.revoke_as_user(1 + random.below(3) as i64),
            _ if coordinates => {
                naive.leases =
                    engine.leases().unwrap().iter().map(|it| (it.id, it.ttl_s)).collect();
                for _ in 0..2 {
                    let command = pool.coordinated(&mut random, &naive);
                    naive.fences.take_point(&command, &mut pair.response_to(&command));
                    naive.revision = pair.warm.engine.revision();
                }
            }
            _ => pair.apply(&pool.command(&mut random, &naive)),
        }
        if random.chance(40) {
            pair.apply(&Command::Checkpoint);
        }
        if random.chance(5) {
            pair.cold.drop_cache();
        }
    }
    pair.apply(&Command::Checkpoint);
    assert!(200 < pair.cold.waits, "seed {seed} waited {} times", pair.cold.waits);
    let [warm, cold] = [&pair.warm.engine, &pair.cold.engine].map(|it| it.store().heap().bytes());
    assert!(warm == cold, "seed {seed} gives other pages");
}

#[test]
fn a_random_log_gives_the_same_results_whichever_pages_are_in_memory() {
    (0..4).chain([CUTTING + 1, CUTTING + 5]).for_each(|seed| run_random_log(seed, false));
}

#[test]
fn computed_puts_and_fences_give_the_same_results_whichever_pages_are_in_memory() {
    (0..2).for_each(|seed| run_random_log(seed, true));
}

#[test]
fn a_sweep_over_many_branches_waits_rarely_and_never_blocks() {
    let mut random = Random::new(1);
    let mut warm = Replica { verifies: false, ..Replica::new(512) };
    warm.apply(&PACK);
    // The older a value, the likelier it is garbage.
    for _ in 0..8_000 {
        let value = vec![7; 512 + random.below(2_500) as usize];
        warm.apply(&Command::Put(put(&random.below(2_000).to_be_bytes(), &value)));
    }
    let mut pair = Pair { cold: Cold::copy_of(&mut warm, 2_000), warm };
    pair.apply(&Command::Compact { revision: pair.warm.engine.revision() });
    let mut sweep_steps = 0;
    while let Some(mark) = pair.warm.engine.compact_pending() {
        pair.apply(&Command::Checkpoint);
        pair.cold.drop_cache();
        pair.cold.waits = 0;
        pair.apply(&Command::CompactStep { mark_main: mark.main, mark_sub: mark.sub });
        assert!(!mark.is_sweep() || pair.cold.waits < 25, "{} waits", pair.cold.waits);
        sweep_steps += u32::from(mark.is_sweep());
    }
    assert!(5 < sweep_steps);
    assert_eq!(pair.warm.engine.end_interval().meta, pair.cold.engine.end_interval().meta);
    pair.warm.engine.verify().unwrap();
}

#[test]
fn keyspaces_are_created_and_dropped_without_blocking_on_a_page() {
    let mut random = Random::new(1);
    let cold = Cold::new(Engine::create(Box::new(HeapPages::new()), 7), 0);
    let mut pair = Pair { warm: Replica { verifies: false, ..Replica::empty(512) }, cold };
    pair.apply(&GENESIS);
    pair.apply(&Command::ClusterUpgrade(ClusterVersion::V3));
    let member = |member_id| BootstrapMember { member_id, ..Default::default() };
    pair.apply(&Command::MembersBootstrap { initial_members: (1..30).map(member).collect() });
    for step in 0..600 {
        let name = &format!("keyspace-{}", random.below(150));
        // The records first fill several leaves, which then merge again.
        pair.apply(&match random.chance(if step < 250 { 90 } else { 10 }) {
            true => Command::KeyspaceCreate { name, options: Default::default() },
            false => Command::KeyspaceDrop { name },
        });
        pair.apply(&Command::Checkpoint);
    }
    assert!(600 < pair.cold.waits, "it waited {} times", pair.cold.waits);
    let [warm, cold] = [&pair.warm.engine, &pair.cold.engine].map(|it| it.store().heap().bytes());
    assert!(warm == cold);
}

#[test]
fn an_import_batch_that_changes_a_key_many_times_never_blocks() {
    let cold = Cold::new(Engine::create(Box::new(HeapPages::new()), 7), 0);
    let mut pair = Pair { warm: Replica { verifies: false, ..Replica::empty(512) }, cold };
    pair.apply(&GENESIS);
    pair.apply(&Command::ClusterUpgrade(ClusterVersion::V3));
    pair.apply(&Command::ImportBegin);
    let first =
        KeyValue { key: b"often", value: &[1; 300], create_revision: 2, ..Default::default() };
    let mut revisions = 2..;
    for sequence in 0..10 {
        let mut batch = begin_batch(1, sequence);
        for main in revisions.by_ref().take(50) {
            let kv = KeyValue { mod_revision: main, version: main - 1, ..first };
            Record::Put { at: Position { main, sub: 0 }, kv }.encode(&mut batch);
        }
        pair.apply(&Command::Import { batch: &batch });
        pair.apply(&Command::Checkpoint);
        pair.cold.drop_cache();
    }
    assert_eq!(pair.cold.engine.revision(), 501);
}

const KEYS: u32 = 3_000;
const LEASE: i64 = 9;

fn put<'a>(key: &'a [u8], value: &'a [u8]) -> PutRequest<'a> {
    PutRequest { key, value, ..Default::default() }
}

fn key(number: u32) -> Vec<u8> {
    format!("key-{number:05}").into_bytes()
}

/// A store of a thousand full leaves under two levels of branches.
fn loaded(lease: i64) -> Replica {
    let mut genesis = GENESIS;
    if let Command::Genesis { interval_pages_max, interval_bytes_max, .. } = &mut genesis {
        (*interval_pages_max, *interval_bytes_max) = (10_000, 64 << 20);
    }
    let mut replica = Replica { verifies: false, ..Replica::with_genesis(&genesis, 512) };
    replica.apply(&Command::LeaseGrant { id: LEASE, ttl_s: 60 });
    for number in 0..KEYS {
        replica.apply(&Command::Put(PutRequest { lease, ..put(&key(number), &[1; 1_024]) }));
    }
    replica
}

#[test]
fn a_cold_put_reads_neighbours_only_if_its_leaf_is_too_full_or_too_empty() {
    let mut cold = Cold::copy_of(&mut loaded(0), u64::MAX);
    // The paths in the keys tree and in history are fetched side by side.
    assert_eq!(cold.cost_of(&Command::Put(put(&key(1_500), &[2; 1_024]))), (3, 5));
    assert_eq!(cold.cost_of(&Command::Put(put(&key(1_512), &[2; 1_024]))), (1, 1));
    assert_eq!(cold.cost_of(&Command::Put(put(&key(1_524), &[2; 700]))), (1, 1));
    assert_eq!(cold.cost_of(&Command::Put(put(b"key-01536+", b"fits"))), (1, 1));
    let (waits, pages) = cold.cost_of(&Command::Put(put(b"key-01548+", &[2; 1_024])));
    assert!(waits == 2 && (3..=5).contains(&pages), "{waits} waits for {pages} pages");
}

#[test]
fn looking_ahead_fetches_all_that_a_put_needs() {
    let mut cold = Cold::copy_of(&mut loaded(0), u64::MAX);
    let keys: Vec<_> = (0..100).map(|number| key(number * 29)).collect();
    let puts: Vec<_> = keys.iter().map(|key| Command::Put(put(key, &[2; 1_024]))).collect();
    for round in 0..4 {
        let engine = &cold.engine;
        let look = |put| engine.look_ahead(&encoded(put), &mut WorkBudget::unlimited());
        let misses = || puts.iter().filter(|put| look(put).is_err()).count();
        let missed = engine.store().pager().with(OnMiss::FetchAndPin, misses);
        assert_eq!(missed, if round < 3 { puts.len() } else { 0 });
        cold.end_step();
    }
    puts.iter().for_each(|put| assert_eq!(cold.cost_of(put), (0, 0)));
}

#[test]
fn long_entries_fetch_many_pages_at_once_in_bounded_memory() {
    const CAPACITY: u64 = 512;
    let everything = DeleteRangeRequest { key: b"\0", range_end: b"\0", prev_kv: false };
    let revoke = Command::LeaseRevoke { id: LEASE, cause: RevokeCause::Expired };
    let mut replica = loaded(LEASE);
    for command in [Command::DeleteRange(everything), revoke] {
        let mut cold = Cold { events: None, ..Cold::copy_of(&mut replica, CAPACITY) };
        let (waits, pages) = cold.cost_of(&command);
        assert_eq!(cold.engine.keys_count(), 0);
        assert!(1_000 < pages && 8 * waits < pages, "{waits} waits for {pages} pages");
        assert!(cold.resident_bytes_max <= CAPACITY * 4_096);
    }
}

#[test]
fn a_compaction_step_fetches_the_leaves_of_many_deleted_keys_at_once() {
    let mut replica = loaded(0);
    replica.compact(replica.engine.revision());
    for number in 0..300 {
        let delete = DeleteRangeRequest { key: &key(number * 9), range_end: b"", prev_kv: false };
        replica.apply(&Command::DeleteRange(delete));
    }
    replica.apply(&Command::Compact { revision: replica.engine.revision() });
    let mut cold = Cold::copy_of(&mut replica, u64::MAX);
    let mark = cold.engine.compact_pending().unwrap();
    let (waits, pages) =
        cold.cost_of(&Command::CompactStep { mark_main: mark.main, mark_sub: mark.sub });
    assert!(100 < pages && 5 * waits < pages, "{waits} waits for {pages} pages");
}

#[test]
fn an_entry_whose_check_finds_a_corrupt_page_continues_after_the_repair() {
    let mut replica = loaded(0);
    let mut cold = Cold::copy_of(&mut replica, u64::MAX);
    let everything = DeleteRangeRequest { key: b"\0", range_end: b"\0", prev_kv: false };
    let expected = replica.apply(&Command::DeleteRange(everything));
    let (entry, index) = (replica.log.last().unwrap(), cold.engine.applied_index() + 1);
    let pages = cold.engine.store().pages();
    let flip = |cold: &mut Cold, page| cold.engine.store_mut().heap_mut().page_mut(page)[900] ^= 1;
    (2..pages).step_by(40).for_each(|page| flip(&mut cold, PageNumber(page)));
    let (mut repairs, budget) = (0, &mut WorkBudget::unlimited());
    let outcome = loop {
        let applied = match cold.engine.is_applying() {
            true => cold.engine.try_apply_more(budget, None),
            false => cold.engine.try_apply(index, 1, entry, budget, None),
        };
        match applied {
            Ok(Applied::Done(outcome)) => break outcome,
            Err(ApplyError::Waiting(error)) if error.is_corruption() => {
                flip(&mut cold, error.page);
                repairs += 1;
            }
            Err(ApplyError::Waiting(_)) => cold.end_step(),
            other => panic!("{other:?}"),
        }
    };
    assert!(5 < repairs && outcome.response == expected.response);
    assert_eq!(cold.engine.end_interval().meta, replica.engine.end_interval().meta);
}
