//! Tests that scattered writes lengthen the checkpoint intervals, and that every member can take those.

use api::wire::Request;
use api::{PutRequest, RequestOp, TxnRequest};
use engine::engine::Engine;
use engine::page::map::{PAGE_SIZE_BYTES, PageNumber};
use engine::page::meta::check_meta;
use shard::metrics::Scalar;

use super::group::Group;

/// About 6,000 leaves, or 24 MiB.
pub const KEYS: u64 = 24_000;
const KEY_BYTES: usize = 500;
pub const USUAL_PAGES: u64 = 1_024;
const PUTS_PER_TXN: u64 = 100;

pub struct Store {
    pub group: Group,
    pub leader: usize,
    pub puts: u64,
}

impl Store {
    /// The keys on all members, and no dirty page.
    pub fn new(members: usize) -> Store {
        let mut group = Group::serving_with(members, |config| {
            config.storage.interval_pages_max = USUAL_PAGES as u32;
            config.storage.interval_bytes_max = 8 << 20;
        });
        let mut store = Store { leader: group.leader().unwrap(), group, puts: 0 };
        for first in (0..KEYS).step_by(PUTS_PER_TXN as usize) {
            store.put(first..first + PUTS_PER_TXN);
        }
        store.rest();
        store
    }

    pub fn rest(&mut self) {
        self.group.advance(4_000_000);
    }

    fn put(&mut self, numbers: impl Iterator<Item = u64>) {
        let keys: Vec<_> = numbers.map(|number| format!("{number:08}{:KEY_BYTES$}", "")).collect();
        let puts = keys.iter().map(String::as_bytes).map(|key| PutRequest {
            key,
            value: &[7; 250],
            ..Default::default()
        });
        let txn = TxnRequest { success: puts.map(RequestOp::Put).collect(), ..Default::default() };
        let mut client = self.group.connect(self.leader);
        self.group.call(self.leader, &mut client, &Request::Txn(txn)).unwrap();
    }

    /// Overwrites keys all over the first `keys`, and lets `pause_us` pass.
    pub fn scatter(&mut self, keys: u64, pause_us: u64) {
        self.puts += PUTS_PER_TXN;
        self.put((self.puts - PUTS_PER_TXN..self.puts).map(|put| put * 7_919 % keys));
        self.group.advance(pause_us);
    }

    /// The most dirty pages on the leader during `txns` scattered transactions.
    pub fn most_dirty_pages(&mut self, keys: u64, txns: u64, pause_us: u64) -> u64 {
        let dirty = |_| {
            self.scatter(keys, pause_us);
            self.group.member(self.leader).store().dirty_pages()
        };
        (0..txns).map(dirty).max().unwrap()
    }

    /// Starts a follower with a budget that leaves 16 MiB for dirty pages.
    fn shrink(&mut self, slot: usize) {
        self.group.kill(slot);
        self.group.configs[slot].storage.memory_budget_bytes = 64 << 20;
        self.group.start(slot);
    }

    pub fn assert_identical(&mut self) {
        self.rest();
        let metas = |slot| self.group.member(slot).storage().pages.meta_slots();
        let metas: Vec<_> = (0..3).map(metas).collect();
        assert!(metas.iter().all(|it| *it == metas[0]), "the checkpoints differ");
        (0..3).for_each(|slot| self.verify_both_checkpoints(slot));
    }

    fn verify_both_checkpoints(&mut self, slot: usize) {
        let pages = &self.group.member(slot).storage().pages;
        for (page, place) in pages.meta_slots().iter().zip(0..) {
            Engine::open(Box::new(pages.clone()), &check_meta(page, place).unwrap())
                .unwrap()
                .verify()
                .unwrap();
        }
    }
}

#[test]
fn an_interval_is_long_only_under_a_heavy_load_on_many_leaves() {
    let store = &mut Store::new(1);
    let extension = |store: &mut Store| store.group.member(0).extension_bytes;
    assert!(store.most_dirty_pages(1_000, 60, 1_000) <= USUAL_PAGES, "few leaves");
    assert!(store.most_dirty_pages(KEYS, 25, 600_000) <= USUAL_PAGES + 200, "a light load");
    assert_eq!(extension(store), 0);

    store.rest();
    let most = store.most_dirty_pages(KEYS, 80, 1_000);
    assert!(4 * USUAL_PAGES < most, "{most} pages");
    assert!(2 * (most - USUAL_PAGES) * PAGE_SIZE_BYTES as u64 <= extension(store));
    assert_eq!(store.group.member(0).metric(Scalar::PagesWrittenEarly), 0);
    store.rest();
    assert_eq!(extension(store), 0);

    store.group.member(0).extension_bytes_max = 0;
    assert!(store.most_dirty_pages(KEYS, 40, 1_000) <= USUAL_PAGES + 200, "a nearly full disk");
}

#[test]
fn members_with_less_memory_or_disk_space_write_early_and_stay_identical() {
    let store = &mut Store::new(3);
    let [small, full] = [1, 2].map(|it| (store.leader + it) % 3);
    store.shrink(small);
    store.group.member(full).extension_bytes_max = 0;
    for txn in 1..=130 {
        store.scatter(KEYS, 1_000);
        for (slot, pages_max) in [(small, 4_096), (full, USUAL_PAGES)] {
            let pages = store.group.member(slot).store().unwritten_pages();
            assert!(pages <= pages_max * 5 / 4 + 200, "{pages} pages after {txn} transactions");
        }
        if txn == 60 {
            store.verify_both_checkpoints(full);
            // The replay of the long interval is bounded too.
            store.group.lose_power(small);
            store.group.start(small);
            store.group.run_until("it serves", |group| group.member(small).is_serving);
        }
    }
    for slot in 0..3 {
        let pages = store.group.member(slot).metric(Scalar::PagesWrittenEarly);
        assert_eq!(0 < pages, slot != store.leader, "member {slot}");
    }
    store.assert_identical();
}

#[test]
fn a_follower_with_a_full_disk_stops_the_writes_of_a_long_interval() {
    let store = &mut Store::new(3);
    let full = (store.leader + 1) % 3;
    assert!(2 * USUAL_PAGES < store.most_dirty_pages(KEYS, 30, 1_000));
    store.group.member(full).set_disk_full(true);
    store.group.advance(100_000);
    let put = Request::Put(PutRequest { key: b"k", ..PutRequest::default() });
    let mut client = store.group.connect(store.leader);
    let refusal = store.group.call(store.leader, &mut client, &put).unwrap_err();
    assert_eq!(refusal.message, "etcdserver: mvcc: database space exceeded");
    store.assert_identical();
    assert!((0..3).all(|slot| store.group.member(slot).extension_bytes == 0));
}

#[test]
fn no_page_is_written_early_before_the_last_checkpoint_is_durable() {
    let store = &mut Store::new(3);
    let full = (store.leader + 1) % 3;
    store.group.member(full).extension_bytes_max = 0;
    let interval = store.group.member(full).store().interval();
    while store.group.member(full).store().interval() < interval + 2 {
        store.scatter(KEYS, 1_000);
    }
    store.group.member(full).hold_page_syncs(true);
    let before = store.group.member(full).metric(Scalar::PagesWrittenEarly);
    store.most_dirty_pages(KEYS, 20, 1_000);
    let member = store.group.member(full);
    assert!(!member.store().may_end_interval() && member.store().dirty_pages() < 2 * USUAL_PAGES);
    assert_eq!(member.metric(Scalar::PagesWrittenEarly), before);
    member.hold_page_syncs(false);
    store.assert_identical();
}

#[test]
fn a_corrupt_page_that_was_written_early_is_rebuilt_from_the_log() {
    let store = &mut Store::new(3);
    let full = (store.leader + 1) % 3;
    store.group.member(full).extension_bytes_max = 0;
    store.most_dirty_pages(KEYS, 30, 1_000);
    let member = store.group.member(full);
    let is_written = |page: &u64| {
        member.store().is_dirty(PageNumber(*page)) && !member.store().is_writable(PageNumber(*page))
    };
    let written: Vec<u64> = (2..member.store().pages()).filter(is_written).take(50).collect();
    written.into_iter().for_each(|page| member.alter_page(page));
    store.most_dirty_pages(KEYS, 30, 1_000);
    let warnings = std::mem::take(&mut store.group.member(full).warnings);
    assert!(warnings.iter().any(|it| it.contains("rebuilding it from the log")), "{warnings:?}");
    assert_eq!(store.group.member(full).metric(Scalar::PagesRepaired), 0);
    store.assert_identical();
}

#[test]
fn a_slow_disk_holds_the_next_interval_back_part_by_part() {
    let store = &mut Store::new(3);
    let slow = (store.leader + 1) % 3;
    let interval = store.group.member(slow).store().interval();
    while store.group.member(slow).store().interval() == interval {
        store.scatter(KEYS, 1_000);
    }
    store.group.member(slow).hold_page_syncs(true);
    store.group.advance(100_000);
    store.most_dirty_pages(KEYS, 40, 1_000);
    let mut applied = store.group.member(slow).metric(Scalar::Txns);
    assert!(store.group.member(slow).store().dirty_pages() < 2 * USUAL_PAGES, "it waits early");
    let mut resumed = 0;
    for _ in 0..8 {
        store.group.member(slow).hold_page_syncs(false);
        store.group.member(slow).hold_page_syncs(true);
        store.scatter(KEYS, 400_000);
        let now = store.group.member(slow).metric(Scalar::Txns);
        resumed += u32::from(std::mem::replace(&mut applied, now) < now);
        assert_eq!(store.group.member(slow).metric(Scalar::DiskStalled), 0);
    }
    assert!(4 <= resumed, "applying resumed {resumed} times");
    store.group.member(slow).hold_page_syncs(false);
    store.assert_identical();
}
