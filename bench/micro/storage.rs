//! Microbenchmarks of the storage engine on heap pages (put, get and history scan) and of WAL frame
//! encoding.

use std::hint::black_box;

use api::{Command, Event, ProposalId, PutRequest, VersionLayout};
use bench::load::{DataSet, Distribution};
use criterion::{Criterion, Throughput};
use engine::command;
use engine::engine::{Applied, Engine};
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::read::history::{HistoryProgress, SinkState};
use engine::mvcc::version::Position;
use engine::page::heap::HeapPages;
use engine::wal::position::{GroupId, LogId, RunNumber};
use engine::wal::record::EntryRecord;
use engine::wal::writer::{Start, Writer};

use crate::{KEY_SIZE_BYTES, VALUE_SIZE_BYTES};

/// An engine whose checkpoints become durable as soon as an interval is full.
struct Store {
    engine: Engine,
    data: DataSet,
    key: Vec<u8>,
    entry: Vec<u8>,
}

impl Store {
    /// Creates a store with `keys` keys, inserted in random order.
    fn filled(keys: u64) -> Store {
        let sizes = [KEY_SIZE_BYTES, VALUE_SIZE_BYTES];
        let data = DataSet::new("micro/", keys, sizes, Distribution::Shuffled);
        let engine = Engine::create(Box::new(HeapPages::new()), 1);
        let mut store = Store { engine, data, key: Vec::new(), entry: Vec::new() };
        let genesis = Command::Genesis {
            page_size_bytes: 4096,
            value_inline_bytes_max: 640,
            interval_pages_max: INTERVAL_PAGES_MAX,
            interval_bytes_max: 64 << 20,
            range_tombstone_keys_min: 0,
            version_layout: VersionLayout::NEWEST,
        };
        command::encode(&genesis, ProposalId::default(), &mut store.entry);
        store.apply();
        for _ in 0..keys {
            store.put();
        }
        store.data = store.data.ordered(Distribution::Uniform);
        store
    }

    fn put(&mut self) {
        let value = self.data.next_put(&mut self.key);
        let put = PutRequest { key: &self.key, value: &value, ..PutRequest::default() };
        self.entry.clear();
        command::encode_put(&put, ProposalId::default(), &mut self.entry);
        self.apply();
    }

    fn apply(&mut self) {
        let index = self.engine.applied_index() + 1;
        let mut budget = WorkBudget::new(SLICE_UNITS);
        let applied = self
            .engine
            .apply(index, 1, &self.entry, &mut budget, None)
            .expect("heap pages are never corrupt");
        assert!(matches!(applied, Applied::Done(_)), "a put is applied in one step");
        if self.engine.interval_is_full() {
            let plan = self.engine.end_interval();
            self.engine.store_mut().heap_mut().write_plan(&plan);
            self.engine.checkpoint_durable(plan.interval);
        }
    }

    /// Reads [`EVENTS_READ`] events, and returns the position to continue from.
    fn read_events(&self, from: Position) -> Position {
        let (mut budget, mut left) = (WorkBudget::unlimited(), EVENTS_READ);
        let mut sink = |event: Event<'_>| {
            black_box(event.kv.value);
            left -= 1;
            if left == 0 { SinkState::Full } else { SinkState::Ready }
        };
        let read = self.engine.history(from, i64::MAX, &mut budget, &mut sink);
        match read.expect("heap pages are never corrupt").expect("nothing was compacted") {
            HistoryProgress::More { next } => next,
            HistoryProgress::Done => Position::first_of(1),
        }
    }

    fn get(&mut self) -> i64 {
        self.data.next_key(&mut self.key);
        let mut buffer = Vec::new();
        let found =
            self.engine.get(&self.key, 0, &mut buffer).expect("heap pages are never corrupt");
        let kv = found.expect("the newest revision is never compacted");
        kv.expect("every key was put").mod_revision
    }
}

pub(crate) fn puts(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("engine");
    for keys in STORE_KEYS {
        let mut store = Store::filled(keys);
        group.throughput(Throughput::Elements(1));
        group.bench_function(format!("put/{keys} keys"), |bencher| bencher.iter(|| store.put()));
    }
}

pub(crate) fn gets(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("engine");
    for keys in STORE_KEYS {
        let mut store = Store::filled(keys);
        group.throughput(Throughput::Elements(1));
        group.bench_function(format!("get/{keys} keys"), |bencher| {
            bencher.iter(|| black_box(store.get()));
        });
    }
}

/// Scans events with their values, as a hash or a watch that is catching up does.
pub(crate) fn history(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("engine");
    for keys in STORE_KEYS {
        let mut store = Store::filled(keys);
        // Overwrite keys, so that about half of the events refer to superseded versions.
        (0..keys).for_each(|_| store.put());
        let mut next = Position::first_of(1);
        group.throughput(Throughput::Elements(EVENTS_READ));
        group.bench_function(format!("{EVENTS_READ} events/{keys} keys"), |bencher| {
            bencher.iter(|| next = store.read_events(next));
        });
    }
}

/// Encodes a batch of entries as one frame, marks it synced, and releases old segments.
pub(crate) fn seal(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("wal");
    for entries in [1, 64] {
        let mut writer = Writer::new(Start::fresh(LogId(7), RunNumber(1)));
        let data = [0xa5; KEY_SIZE_BYTES + VALUE_SIZE_BYTES + ENTRY_FIXED_SIZE_BYTES];
        let mut index = 0;
        group.throughput(Throughput::Elements(entries));
        group.bench_function(format!("seal/{entries} entries"), |bencher| {
            bencher.iter(|| {
                for _ in 0..entries {
                    index += 1;
                    let group = GroupId(1);
                    writer.append_entry(EntryRecord {
                        group,
                        index,
                        term: 1,
                        kind: 0,
                        data: &data,
                    });
                }
                drain(&mut writer, index);
            });
        });
    }
}

fn drain(writer: &mut Writer, index: u64) {
    loop {
        if let Some(file) = writer.wants_segment() {
            writer.segment_ready(file.id);
        }
        match writer.finish_frame() {
            Some(write) => {
                writer.synced(write.end);
                writer.recycle(write.buffer);
            }
            None if writer.is_empty() => break,
            None => {}
        }
    }
    if index.is_multiple_of(CHECKPOINT_ENTRIES) {
        let last = engine::wal::record::EntryId { index, term: 1 };
        writer.append_checkpoint(GroupId(1), last);
        while writer.release().is_some() {}
    }
}

const EVENTS_READ: u64 = 1_000;
const STORE_KEYS: [u64; 2] = [10_000, 100_000];
const INTERVAL_PAGES_MAX: u32 = 8192;
const SLICE_UNITS: u32 = 1_000_000;
const CHECKPOINT_ENTRIES: u64 = 64 * 1024;

/// The approximate size of a put entry, excluding the key and value.
const ENTRY_FIXED_SIZE_BYTES: usize = 48;
