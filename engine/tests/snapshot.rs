//! Tests sending a snapshot between two stores while the sender keeps applying entries. It covers
//! random logs, restarted transfers, and reused or corrupt pages. In the end both stores must have
//! identical pages.

use api::Command;
use engine::engine::{Engine, OpenError};
use engine::page::checkpoint::{PageBytes, PageWrite};
use engine::page::heap::HeapPages;
use engine::page::map::{PAGE_SIZE_BYTES, PageMap, PageNumber, checksum};
use engine::page::meta::{Meta, choose_meta};
use engine::snapshot::RunRequest;
use engine::snapshot::manifest::Manifest;
use engine::snapshot::sink::{Sink, SinkError};
use engine::snapshot::source::{Location, locate};
use engine::wal::record::EntryId;

use crate::common::naive::Naive;
use crate::common::random::Pool;
use crate::common::{Random, Replica};

const GROUP: u64 = 7;

/// An in-memory staging file.
#[derive(Clone, Default)]
struct StagingFile(HeapPages);

impl StagingFile {
    fn write(&mut self, first: u64, bytes: &[u8]) {
        self.0.write(&PageWrite {
            first: PageNumber(first),
            bytes: PageBytes::copy_from_slice(bytes),
        });
    }

    fn read(&self, first: u64, bytes: &mut [u8]) -> bool {
        let start = first as usize * PAGE_SIZE_BYTES;
        let found = self.0.bytes().get(start..start + bytes.len());
        found.map(|found| bytes.copy_from_slice(found)).is_some()
    }
}

fn newest_meta(map: &HeapPages) -> Option<Meta> {
    let [slot_0, slot_1] = map.meta_slots();
    choose_meta(&slot_0, &slot_1).unwrap()
}

fn meta_page(map: &HeapPages) -> Vec<u8> {
    let meta = newest_meta(map).unwrap();
    map.meta_slots()[meta.slot() as usize].clone()
}

/// Copies the pages that a manifest lists, as the driver does.
fn install(manifest: &Manifest, staging: &StagingFile, map: &mut HeapPages) {
    for (first, count) in &manifest.runs {
        let mut bytes = vec![0; *count as usize * PAGE_SIZE_BYTES];
        assert!(staging.read(*first, &mut bytes));
        map.write(&PageWrite { first: PageNumber(*first), bytes: bytes.into() });
    }
    let slot = PageNumber(manifest.meta().slot());
    map.write(&PageWrite { first: slot, bytes: manifest.meta_page.clone().into() });
}

fn read<'m>(map: &'m HeapPages, run: &RunRequest) -> Option<&'m [u8]> {
    map.pages(run.first, run.count, run.checksum).ok()
}

/// Walks and performs the lookups until only requests are left. Returns the number of lookups.
fn walk(sink: &mut Sink, local: &HeapPages, random: &mut Random) -> usize {
    let mut count = 0;
    loop {
        sink.walk(1 + random.below(40) as usize).unwrap();
        let lookups = sink.take_lookups(1 + random.below(30) as u32);
        if lookups.is_empty() && !sink.can_walk() {
            return count;
        }
        count += lookups.len();
        for run in lookups.iter().rev() {
            assert!(!sink.is_complete());
            sink.on_lookup(*run, read(local, run)).unwrap();
        }
    }
}

/// Requests everything that the sink lacks, and switches to the newest checkpoint if a page is
/// gone. Returns the number of pages sent.
fn send_snapshot(
    sink: &mut Sink,
    staging: &mut StagingFile,
    sender: &mut Replica,
    receiver: &Replica,
    random: &mut Random,
    between: &mut dyn FnMut(&mut Replica, &mut Random),
) -> usize {
    let local_interval = receiver.engine.store().durable_interval();
    let local_map = receiver.engine.store().heap();
    let retarget = |sink: &mut Sink, sender: &Replica| {
        sink.set_target(&meta_page(sender.engine.store().heap()), GROUP, local_interval).unwrap();
    };
    retarget(sink, sender);
    let mut sent = 0;
    while !sink.is_complete() {
        walk(sink, local_map, random);
        let wanted = sink.take_requests(1 + random.below(30) as u32);
        between(sender, random);
        let mut is_gone = false;
        for run in &wanted {
            match read(sender.engine.store().heap(), run) {
                Some(bytes) => {
                    assert!(sink.is_requested(run.first));
                    try_corrupt(sink, run, bytes, random);
                    sink.receive(run.first, bytes).unwrap();
                    staging.write(run.first.0, bytes);
                    sent += bytes.len() / PAGE_SIZE_BYTES;
                }
                None => is_gone = true,
            }
        }
        if is_gone {
            retarget(sink, sender);
        }
    }
    sent
}

/// Checks that a run corrupted in transit is rejected and changes nothing.
fn try_corrupt(sink: &mut Sink, run: &RunRequest, bytes: &[u8], random: &mut Random) {
    if random.chance(10) {
        let mut corrupt = bytes.to_vec();
        let at = random.below(corrupt.len() as u64) as usize;
        corrupt[at] ^= 1 << random.below(8);
        assert_eq!(sink.receive(run.first, &corrupt), Err(SinkError::ChecksumMismatch(run.first)));
        assert_eq!(
            sink.receive(run.first, &bytes[PAGE_SIZE_BYTES..]),
            Err(SinkError::ChecksumMismatch(run.first))
        );
        assert!(sink.is_requested(run.first));
    }
}

fn manifest_of(sink: &Sink) -> Manifest {
    let meta_page = sink.meta_page().unwrap().to_vec();
    let last = EntryId { index: sink.meta().unwrap().applied_index, term: 1 };
    Manifest { last, meta_page, runs: sink.runs() }
}

/// Installs the received pages in a replica and replays the rest of the sender's log.
fn take_over(receiver: &mut Replica, manifest: &Manifest, staging: &StagingFile, log: &[Vec<u8>]) {
    install(manifest, staging, receiver.engine.store_mut().heap_mut());
    receiver.engine.reopen(&manifest.meta()).unwrap();
    receiver.engine.verify().unwrap();
    for entry in &log[receiver.engine.applied_index() as usize..] {
        receiver.apply_entry(entry, |_| {});
    }
    receiver.log = log.to_vec();
}

fn run_some(replica: &mut Replica, naive: &mut Naive, pool: &Pool, random: &mut Random, n: u64) {
    for _ in 0..n {
        let command = pool.command(random, naive);
        replica.apply(&command);
        naive.apply(&command);
    }
}

#[test]
fn a_snapshot_is_sent_while_the_store_changes() {
    let pool = Pool::new();
    for seed in 0..40 {
        let random = &mut Random::new(seed);
        let (mut sender, mut naive) = (Replica::new(200), Naive::new());
        sender.verifies = false;
        let before = random.below(300);
        run_some(&mut sender, &mut naive, &pool, random, before);
        // Some receivers are empty, and others lag behind.
        let mut receiver = match random.chance(70) {
            true => sender.restarted(200),
            false => Replica::empty(200),
        };
        receiver.verifies = false;
        let missed = 50 + random.below(300);
        run_some(&mut sender, &mut naive, &pool, random, missed);
        sender.apply(&Command::Checkpoint);
        let (mut sink, mut staging) = (Sink::default(), StagingFile::default());
        let mut steps_left = random.below(60);
        let mut between = |sender: &mut Replica, random: &mut Random| {
            if 0 < steps_left {
                steps_left -= 1;
                let count = random.below(12);
                run_some(sender, &mut naive, &pool, random, count);
            }
        };
        send_snapshot(&mut sink, &mut staging, &mut sender, &receiver, random, &mut between);
        let manifest = manifest_of(&sink);
        let log = sender.log.clone();
        take_over(&mut receiver, &manifest, &staging, &log);
        assert_eq!(receiver.engine.applied_index(), sender.engine.applied_index(), "seed {seed}");
        sender.apply(&Command::Checkpoint);
        receiver.apply(&Command::Checkpoint);
        receiver.engine.verify().unwrap();
        // The meta page's checksums cover every page in use.
        let pages = [&sender, &receiver].map(|replica| meta_page(replica.engine.store().heap()));
        assert_eq!(pages[0], pages[1], "seed {seed}");
        assert_eq!(receiver.engine.hash_kv(0).unwrap(), sender.engine.hash_kv(0).unwrap());
    }
}

#[test]
fn a_member_that_lags_is_sent_what_differs() {
    let random = &mut Random::new(7);
    let mut sender = Replica::new(10_000);
    sender.verifies = false;
    let key = |n: u64| format!("key-{n:06}").into_bytes();
    for n in 0..8000 {
        put(&mut sender, &key(n), &[1; 100]);
    }
    sender.apply(&Command::Checkpoint);
    let receiver = sender.restarted(10_000);
    for n in 0..20 {
        put(&mut sender, &key(n), &[2; 100]);
    }
    sender.apply(&Command::Checkpoint);
    let lag = |receiver: &Replica, sender: &mut Replica, random: &mut Random| {
        let (mut sink, mut staging) = (Sink::default(), StagingFile::default());
        send_snapshot(&mut sink, &mut staging, sender, receiver, random, &mut |_, _| {})
    };
    let differ = lag(&receiver, &mut sender, random);
    let all = lag(&Replica::empty(10_000), &mut sender, random);
    assert!(300 < all, "{all} pages");
    assert!(differ < 30, "{differ} pages");
}

#[test]
fn received_pages_are_not_requested_again_by_the_next_attempt() {
    let random = &mut Random::new(9);
    let mut sender = Replica::new(10_000);
    sender.verifies = false;
    for n in 0..4000u64 {
        put(&mut sender, &n.to_be_bytes(), &[3; 100]);
    }
    sender.apply(&Command::Checkpoint);
    let receiver = Replica::empty(10_000);
    let (mut sink, mut staging) = (Sink::default(), StagingFile::default());
    let all =
        send_snapshot(&mut sink, &mut staging, &mut sender, &receiver, random, &mut |_, _| {});
    // Another attempt in the same process, for the same checkpoint and for a newer one.
    assert_eq!(
        send_snapshot(&mut sink, &mut staging, &mut sender, &receiver, random, &mut |_, _| {}),
        0
    );
    for n in 0..20u64 {
        put(&mut sender, &n.to_be_bytes(), &[4; 100]);
    }
    sender.apply(&Command::Checkpoint);
    let more =
        send_snapshot(&mut sink, &mut staging, &mut sender, &receiver, random, &mut |_, _| {});
    assert!(0 < more && more < all / 5, "{more} of {all} pages");
    // What is installed is the newer one, and nothing that only the older one reached.
    let manifest = manifest_of(&sink);
    let mut receiver = receiver;
    let log = sender.log.clone();
    take_over(&mut receiver, &manifest, &staging, &log);
    assert_eq!(receiver.engine.hash_kv(0).unwrap(), sender.engine.hash_kv(0).unwrap());
}

#[test]
fn only_an_intact_manifest_is_decoded() {
    let random = &mut Random::new(3);
    let mut sender = Replica::new(10_000);
    for n in 0..600u64 {
        put(&mut sender, &n.to_be_bytes(), &[5; 300]);
    }
    sender.apply(&Command::Checkpoint);
    let (mut sink, mut staging) = (Sink::default(), StagingFile::default());
    let receiver = Replica::empty(10_000);
    send_snapshot(&mut sink, &mut staging, &mut sender, &receiver, random, &mut |_, _| {});
    let manifest = manifest_of(&sink);
    let named = manifest.install();
    let list = manifest.runs.iter().flat_map(|(first, count)| [*first, *count]);
    let words = [manifest.last.index, manifest.last.term].into_iter().chain(list);
    let content = [manifest.meta_page.clone(), words.flat_map(u64::to_le_bytes).collect()].concat();
    assert_eq!(named.checksum, checksum(&content).0, "as the format specifies");
    assert_eq!(Manifest::decode(named, &mut |first, bytes| staging.read(first, bytes)), None);
    for (first, bytes) in manifest.encode() {
        staging.write(first, &bytes);
    }
    let decode = |staging: &StagingFile, named| {
        Manifest::decode(named, &mut |first, bytes: &mut [u8]| staging.read(first, bytes))
    };
    assert_eq!(decode(&staging, named), Some(manifest.clone()));
    let mut other = named;
    other.last.index += 1;
    assert_eq!(decode(&staging, other), None, "another checkpoint");
    let page = PAGE_SIZE_BYTES as u64;
    let slot = manifest.meta().slot() * page;
    let tail = manifest.meta().page_count * page;
    for at in [slot, slot + 200, tail, tail + 9, tail + 40, tail + page + 3] {
        let mut corrupt = staging.clone();
        corrupt.0.bytes_mut()[at as usize] ^= 4;
        assert_eq!(decode(&corrupt, named), None, "byte {at} was changed");
    }
    // After a restart, the install needs only the staging file.
    let mut map = HeapPages::new();
    install(&manifest, &staging, &mut map);
    let meta = newest_meta(&map).unwrap();
    let engine = Engine::open(Box::new(map), &meta).unwrap();
    engine.verify().unwrap();
    assert_eq!(engine.hash_kv(0).unwrap(), sender.engine.hash_kv(0).unwrap());
    // Every page was received, so the staging file is already a valid page file.
    let meta = newest_meta(&staging.0).unwrap();
    let engine = Engine::open(Box::new(staging.0), &meta).unwrap();
    engine.verify().unwrap();
    assert_eq!(engine.hash_kv(0).unwrap(), sender.engine.hash_kv(0).unwrap());
}

#[test]
fn an_invalid_checkpoint_is_refused() {
    let mut sender = Replica::new(10_000);
    put(&mut sender, b"a", b"b");
    sender.apply(&Command::Checkpoint);
    let map = sender.engine.store().heap();
    let mut sink = Sink::default();
    let page = meta_page(map);
    assert_eq!(sink.set_target(&page, GROUP + 1, 0), Err(SinkError::Meta));
    assert_eq!(sink.set_target(&page[1..], GROUP, 0), Err(SinkError::Meta));
    let mut torn = page.clone();
    torn[2000] ^= 1;
    assert_eq!(sink.set_target(&torn, GROUP, 0), Err(SinkError::Meta));
    // A valid meta page with the wrong page as a root.
    let mut meta = newest_meta(map).unwrap();
    let [keys, history, ..] = meta.trees;
    meta.trees[0].root = history.root;
    meta.trees[0].checksum = history.checksum;
    meta.trees[0].height = keys.height + 1;
    sink.set_target(&meta.encode(), GROUP, 0).unwrap();
    sink.walk(1000).unwrap();
    let wanted = sink.take_requests(1000);
    let root = wanted.iter().find(|run| run.first == history.root).unwrap();
    let bytes = read(map, root).unwrap();
    assert_eq!(sink.receive(root.first, bytes), Err(SinkError::InvalidPage(root.first)));
    // One page with two parents.
    meta.trees[0] = keys;
    meta.range_tombstones.push(keys);
    sink.set_target(&meta.encode(), GROUP, 0).unwrap();
    sink.walk(1000).unwrap();
    let root = sink.take_requests(1000).into_iter().find(|run| run.first == keys.root).unwrap();
    sink.receive(root.first, read(map, &root).unwrap()).unwrap();
    sink.set_target(&meta.encode(), GROUP, 0).unwrap();
    assert_eq!(sink.walk(1000), Err(SinkError::InvalidPage(root.first)));
    // Beyond the file.
    meta.trees[0].root = PageNumber(meta.page_count);
    assert_eq!(sink.set_target(&meta.encode(), GROUP, 0), Err(SinkError::Meta));
}

#[test]
fn pages_that_are_being_written_are_not_read() {
    let mut sender = Replica::new(10_000);
    // Verifying would leave copies of the pages in memory.
    sender.verifies = false;
    put(&mut sender, b"a", b"b");
    sender.apply(&Command::Checkpoint);
    let map = sender.engine.store().heap();
    let root = newest_meta(map).unwrap().trees[0];
    let wanted = RunRequest { first: root.root, count: 1, checksum: root.checksum };
    let flight = |first: u64, pages: usize| {
        let bytes = vec![0; pages * PAGE_SIZE_BYTES].into();
        PageWrite { first: PageNumber(first), bytes }
    };
    let (page, pager) = (root.root.0, sender.engine.store().pager());
    let held = PageBytes::copy_from_slice(read(map, &wanted).unwrap());
    let found = Location::Memory(held.clone());
    assert_eq!(locate(pager, &wanted, &[]), found);
    assert_eq!(locate(pager, &wanted, &[flight(page + 1, 3)]), found);
    assert_eq!(locate(pager, &wanted, &[flight(page - 1, 1), flight(page + 1, 1)]), found);
    assert_eq!(locate(pager, &wanted, &[flight(page, 1)]), Location::Gone);
    assert_eq!(locate(pager, &wanted, &[flight(page - 1, 2), flight(page + 1, 1)]), Location::Gone);
    map.evict(root.root);
    assert_eq!(locate(pager, &wanted, &[]), Location::Disk);
    // The requested run may itself be in flight.
    let in_flight = [PageWrite { first: root.root, bytes: held }];
    assert_eq!(locate(pager, &wanted, &in_flight), found);
    let elsewhere = RunRequest { first: PageNumber(page + 1), ..wanted };
    assert_eq!(locate(pager, &elsewhere, &in_flight), Location::Disk);
    for (first, count) in [(0, 1), (1, 1), (2, 0), (2, u32::MAX), (u64::MAX, 2)] {
        let invalid = RunRequest { first: PageNumber(first), count, checksum: checksum(&[]) };
        assert_eq!(locate(pager, &invalid, &[]), Location::Gone);
    }
    assert_eq!(map.take_faults(), []);
}

/// A store with `keys` values of 1 KiB.
fn filled(keys: u64) -> Replica {
    let mut replica = Replica::new(10_000);
    replica.verifies = false;
    (0..keys).for_each(|n| put(&mut replica, &n.to_be_bytes(), &[6; 1024]));
    replica.apply(&Command::Checkpoint);
    replica
}

#[test]
fn the_sink_takes_under_25_bytes_for_each_page_of_the_file() {
    let mut sender = filled(21_000);
    let (mut sink, mut staging) = (Sink::default(), StagingFile::default());
    let (receiver, random) = (Replica::empty(10_000), &mut Random::new(1));
    send_snapshot(&mut sink, &mut staging, &mut sender, &receiver, random, &mut |_, _| {});
    // The table grows by 4,096 pages at a time.
    let (size_bytes, pages) = (sink.size_bytes(), sender.engine.store().pages());
    assert!(20 * pages < size_bytes, "{size_bytes} bytes for {pages} pages");
    assert!(
        size_bytes < 25 * pages.next_multiple_of(4_096),
        "{size_bytes} bytes for {pages} pages"
    );
    sink.clear();
    while sink.free_some() {}
    assert_eq!(sink.size_bytes(), 0);
}

#[test]
fn a_new_target_repeats_no_lookup_that_found_its_page() {
    let (mut sender, random) = (filled(1_500), &mut Random::new(2));
    let receiver = sender.restarted(10_000);
    (0..10_u64).for_each(|n| put(&mut sender, &(150 * n).to_be_bytes(), b"changed"));
    sender.apply(&Command::Checkpoint);
    let (mut sink, mut staging) = (Sink::default(), StagingFile::default());
    send_snapshot(&mut sink, &mut staging, &mut sender, &receiver, random, &mut |_, _| {});
    let (runs, local) = (sink.runs(), receiver.engine.store());
    let mut count_lookups = |sink: &mut Sink| {
        let page = meta_page(sender.engine.store().heap());
        sink.set_target(&page, GROUP, local.durable_interval()).unwrap();
        let count = walk(sink, local.heap(), random);
        assert_eq!(sink.runs(), runs);
        count
    };
    assert_eq!(count_lookups(&mut sink), 0);
    sink.forget_local();
    assert!(300 < count_lookups(&mut sink));
}

#[test]
fn a_preloaded_checkpoint_opens_without_waiting_for_the_disk() {
    let mut replica = Replica::new(10_000);
    replica.verifies = false;
    for id in 1..=3_000 {
        replica.apply(&Command::LeaseGrant { id, ttl_s: 60 });
    }
    for n in 0..3_000 {
        let key = format!("{n:0100}");
        let request = api::PutRequest { key: key.as_bytes(), lease: 1, ..Default::default() };
        replica.apply(&Command::Put(request));
    }
    replica.apply(&Command::Checkpoint);
    let engine = &mut replica.engine;
    let meta = newest_meta(engine.store().heap()).unwrap();
    engine.store().heap().release(PageNumber(0), meta.page_count);
    engine.store().heap().take_faults();
    engine.store_mut().pager_mut().refresh();
    engine.store_mut().pager_mut().set_capacity(1);
    let (mut rounds, mut fetched) = (0, 0);
    while let Err(error) = engine.preload(&meta) {
        assert!(matches!(error, OpenError::Corruption(error) if !error.is_corruption()));
        rounds += 1;
        assert!(rounds <= 6, "pages are fetched together, and stay");
        while let Some((fetch, _)) = engine.store_mut().pager_mut().start_fetch(0) {
            let is_read = engine.store().heap().fetch(fetch.first, fetch.count);
            engine.store_mut().pager_mut().on_fetched(fetch, is_read);
            fetched += 1;
        }
        while 0 < engine.store_mut().pager_mut().evict(u32::MAX) {}
    }
    assert!((20..70).contains(&fetched), "{fetched} pages: the leases, without their attachments");
    engine.rewind(&meta).unwrap();
    assert_eq!(engine.leases().unwrap().len(), 3_000);
    assert_eq!(engine.store().heap().take_faults(), []);
}

fn put(replica: &mut Replica, key: &[u8], value: &[u8]) {
    let request = api::PutRequest {
        key,
        value,
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    };
    replica.apply(&Command::Put(request));
}
