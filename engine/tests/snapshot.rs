//! Tests sending a snapshot between two stores while the sender keeps applying entries. It covers
//! random logs, restarted transfers, and reused or corrupt pages. In the end both stores must have
//! identical pages.
#![allow(clippy::unwrap_used)]

mod common;

use api::Command;
use common::naive::Naive;
use common::random::Pool;
use common::{Random, Replica};
use engine::engine::Engine;
use engine::page::checkpoint::{PageBytes, PageWrite};
use engine::page::heap::HeapPages;
use engine::page::map::{PAGE_SIZE_BYTES, PageNumber, checksum};
use engine::page::meta::{Meta, choose_meta};
use engine::snapshot::manifest::Manifest;
use engine::snapshot::sink::{Sink, SinkError};
use engine::snapshot::{RunRequest, source};
use engine::wal::record::EntryId;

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
    let local_map = receiver.engine.store().map();
    let retarget = |sink: &mut Sink, sender: &Replica| {
        sink.set_target(&meta_page(sender.engine.store().map()), GROUP, local_interval).unwrap();
    };
    retarget(sink, sender);
    let mut sent = 0;
    while !sink.is_complete() {
        while sink.walk(local_map, 1 + random.below(40) as usize).unwrap() {}
        let mut wanted = Vec::new();
        sink.take_requests(1 + random.below(30) as u32, 8, &mut wanted);
        between(sender, random);
        let mut is_gone = false;
        for run in &wanted {
            match source::read(sender.engine.store().map(), run, &[]) {
                Some(bytes) => {
                    assert!(sink.is_requested(run.first));
                    try_corrupt(sink, run, &bytes, random);
                    sink.receive(run.first, &bytes).unwrap();
                    staging.write(run.first.0, &bytes);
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

fn manifest_of(sink: &mut Sink) -> Manifest {
    let meta_page = sink.meta_page().unwrap().to_vec();
    let last = EntryId { index: sink.meta().unwrap().applied_index, term: 1 };
    Manifest { last, meta_page, runs: sink.runs().unwrap() }
}

/// Installs the received pages in a replica and replays the rest of the sender's log.
fn take_over(receiver: &mut Replica, manifest: &Manifest, staging: &StagingFile, log: &[Vec<u8>]) {
    install(manifest, staging, receiver.engine.store_mut().map_mut());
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
        let manifest = manifest_of(&mut sink);
        let log = sender.log.clone();
        take_over(&mut receiver, &manifest, &staging, &log);
        assert_eq!(receiver.engine.applied_index(), sender.engine.applied_index(), "seed {seed}");
        sender.apply(&Command::Checkpoint);
        receiver.apply(&Command::Checkpoint);
        receiver.engine.verify().unwrap();
        // The meta page's checksums cover every page in use.
        let pages = [&sender, &receiver].map(|replica| meta_page(replica.engine.store().map()));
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
    let manifest = manifest_of(&mut sink);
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
    let manifest = manifest_of(&mut sink);
    let named = manifest.install();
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
    let engine = Engine::open(map, &meta).unwrap();
    engine.verify().unwrap();
    assert_eq!(engine.hash_kv(0).unwrap(), sender.engine.hash_kv(0).unwrap());
    // Every page was received, so the staging file is already a valid page file.
    let meta = newest_meta(&staging.0).unwrap();
    let engine = Engine::open(staging.0, &meta).unwrap();
    engine.verify().unwrap();
    assert_eq!(engine.hash_kv(0).unwrap(), sender.engine.hash_kv(0).unwrap());
}

#[test]
fn an_invalid_checkpoint_is_refused() {
    let mut sender = Replica::new(10_000);
    put(&mut sender, b"a", b"b");
    sender.apply(&Command::Checkpoint);
    let map = sender.engine.store().map();
    let mut sink = Sink::default();
    let page = meta_page(map);
    assert_eq!(sink.set_target(&page, GROUP + 1, 0), Err(SinkError::Meta));
    assert_eq!(sink.set_target(&page[1..], GROUP, 0), Err(SinkError::Meta));
    let mut torn = page.clone();
    torn[2000] ^= 1;
    assert_eq!(sink.set_target(&torn, GROUP, 0), Err(SinkError::Meta));
    // A valid meta page with the wrong page as a root.
    let mut meta = newest_meta(map).unwrap();
    let [keys, history, _] = meta.trees;
    meta.trees[0].root = history.root;
    meta.trees[0].checksum = history.checksum;
    meta.trees[0].height = keys.height + 1;
    sink.set_target(&meta.encode(), GROUP, 0).unwrap();
    while sink.walk(map, 1).unwrap() {}
    let mut wanted = Vec::new();
    sink.take_requests(1000, 1000, &mut wanted);
    let root = wanted.iter().find(|run| run.first == history.root).unwrap();
    let bytes = source::read(map, root, &[]).unwrap();
    assert_eq!(sink.receive(root.first, &bytes), Err(SinkError::InvalidPage(root.first)));
    // Beyond the file.
    meta.trees[0].root = PageNumber(meta.page_count);
    assert_eq!(sink.set_target(&meta.encode(), GROUP, 0), Err(SinkError::Meta));
}

#[test]
fn pages_that_are_being_written_are_not_read() {
    let mut sender = Replica::new(10_000);
    put(&mut sender, b"a", b"b");
    sender.apply(&Command::Checkpoint);
    let map = sender.engine.store().map();
    let root = newest_meta(map).unwrap().trees[0];
    let wanted = RunRequest { first: root.root, count: 1, checksum: root.checksum };
    let flight = |first: u64, pages: usize| {
        let bytes = vec![0; pages * PAGE_SIZE_BYTES].into();
        PageWrite { first: PageNumber(first), bytes }
    };
    let page = root.root.0;
    assert!(source::read(map, &wanted, &[]).is_some());
    assert!(source::read(map, &wanted, &[flight(page + 1, 3)]).is_some());
    assert!(source::read(map, &wanted, &[flight(page - 1, 1), flight(page + 1, 1)]).is_some());
    assert!(source::read(map, &wanted, &[flight(page, 1)]).is_none());
    assert!(source::read(map, &wanted, &[flight(page - 1, 2), flight(page + 1, 1)]).is_none());
    // The requested run may itself be in flight.
    let held = source::read(map, &wanted, &[]).unwrap();
    let in_flight = PageWrite { first: root.root, bytes: held.clone().into() };
    assert_eq!(source::read(map, &wanted, std::slice::from_ref(&in_flight)), Some(held));
    let elsewhere = RunRequest { first: PageNumber(page + 1), ..wanted };
    assert!(source::read(map, &elsewhere, &[in_flight]).is_none());
    // Invalid requests return nothing.
    let page_count = map.bytes().len() / PAGE_SIZE_BYTES;
    for (first, count) in
        [(0, 1), (1, 1), (2, 0), (page_count as u64, 1), (2, u32::MAX), (u64::MAX, 2)]
    {
        let checksum = checksum(&[]);
        let wanted = RunRequest { first: PageNumber(first), count, checksum };
        assert!(source::read(map, &wanted, &[]).is_none());
    }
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
