//! Shared test support: an in-memory replica, a naive reference store, and a generator of random
//! commands.
#![allow(dead_code, clippy::unwrap_used)]

pub mod naive;
pub mod random;
pub mod watched;

use api::{Command, EventList, ListRequest, ProposalId, Reject, Stamp, VersionLayout};
use engine::command;
use engine::engine::{Applied, Engine, EventsState, Outcome, Step};
use engine::limits::VALUE_INLINE_BYTES_MAX;
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::read::range::RangeRead;
use engine::page::heap::HeapPages;
use engine::page::map::PageNumber;
use engine::page::meta::choose_meta;

/// An engine with its log. It writes checkpoints automatically, as a shard does.
pub struct Replica {
    pub engine: Engine,
    pub log: Vec<Vec<u8>>,
    /// Work units of a slice.
    pub slice_units: u32,
    /// Slices of the last entry.
    pub slices: u32,
    /// Events of the last entry.
    pub events: EventList,
    pub checkpoints: u32,
    /// The pages that checkpoints have written, and the runs of adjacent ones among them.
    pub written_pages: u64,
    pub write_requests: u64,
    /// Verify the whole store before and after each checkpoint.
    pub verifies: bool,
    /// Seal each interval between the slices of the following entries, and not at its end.
    pub seals_late: bool,
    pub is_sealing: bool,
    /// Write a few dirty pages early between all entries, each batch during the next entry.
    pub writes_early: bool,
    pub is_writing_early: bool,
}

pub const GENESIS: Command<'static> = Command::Genesis {
    page_size_bytes: 4096,
    value_inline_bytes_max: VALUE_INLINE_BYTES_MAX as u32,
    interval_pages_max: 64,
    interval_bytes_max: 1 << 20,
    range_tombstone_keys_min: 0,
    version_layout: VersionLayout::NEWEST,
};

/// Like [`GENESIS`], but deletions of at least `keys_min` keys use a range tombstone.
pub fn genesis_with_range_tombstones(keys_min: u32) -> Command<'static> {
    let mut genesis = GENESIS;
    if let Command::Genesis { range_tombstone_keys_min, .. } = &mut genesis {
        *range_tombstone_keys_min = keys_min;
    }
    genesis
}

/// Changes a genesis to an earlier version layout.
pub fn with_layout(mut genesis: Command<'static>, earlier: VersionLayout) -> Command<'static> {
    if let Command::Genesis { value_inline_bytes_max, version_layout, .. } = &mut genesis {
        *version_layout = earlier;
        if earlier == VersionLayout::FullEvents {
            *value_inline_bytes_max = 640;
        }
    }
    genesis
}

impl Replica {
    pub fn new(slice_units: u32) -> Replica {
        Replica::with_genesis(&GENESIS, slice_units)
    }

    pub fn with_genesis(genesis: &Command<'_>, slice_units: u32) -> Replica {
        let mut replica = Replica::empty(slice_units);
        replica.apply(genesis);
        replica
    }

    pub fn empty(slice_units: u32) -> Replica {
        Replica {
            engine: Engine::create(Box::new(HeapPages::new()), 7),
            log: Vec::new(),
            slice_units,
            slices: 0,
            events: EventList::default(),
            checkpoints: 0,
            written_pages: 0,
            write_requests: 0,
            verifies: true,
            seals_late: false,
            is_sealing: false,
            writes_early: false,
            is_writing_early: false,
        }
    }

    /// Applies a command to its end.
    pub fn apply(&mut self, command: &Command<'_>) -> Outcome {
        self.apply_with(command, |_| {})
    }

    /// Applies a command and calls `between` between its slices.
    pub fn apply_with(&mut self, command: &Command<'_>, between: impl FnMut(&Engine)) -> Outcome {
        let proposal =
            ProposalId { member_id: 1, incarnation: 1, counter: self.log.len() as u64 + 1 };
        let mut entry = Vec::new();
        command::encode(command, proposal, &mut entry);
        let outcome = self.apply_entry(&entry, between);
        assert_eq!(outcome.proposal, proposal);
        self.log.push(entry);
        outcome
    }

    /// Applies a copy of a stamped write.
    pub fn apply_stamped(&mut self, command: &Command<'_>, stamp: &Stamp) -> Outcome {
        let entry = stamped(command, stamp);
        let outcome = self.apply_entry(&entry, |_| {});
        self.log.push(entry);
        outcome
    }

    /// Compacts and removes all that lies before; returns the number of steps.
    pub fn compact(&mut self, revision: i64) -> u32 {
        self.apply(&Command::Compact { revision });
        self.remove_compacted()
    }

    /// Removes all that lies before the compact revision; returns the number of steps.
    pub fn remove_compacted(&mut self) -> u32 {
        let mut steps = 0;
        while let Some(mark) = self.engine.compact_pending() {
            self.apply(&Command::CompactStep { mark_main: mark.main, mark_sub: mark.sub });
            steps += 1;
        }
        steps
    }

    pub fn apply_entry(&mut self, entry: &[u8], mut between: impl FnMut(&Engine)) -> Outcome {
        let index = self.engine.applied_index() + 1;
        self.events.clear();
        self.slices = 1;
        self.engine.preflight(entry).unwrap();
        let mut budget = WorkBudget::new(self.slice_units);
        let mut applied =
            self.engine.apply(index, 1, entry, &mut budget, Some(&mut self.events)).unwrap();
        let mut outcome = loop {
            match applied {
                Applied::Done(outcome) => break outcome,
                Applied::More => {
                    assert!(self.engine.is_applying() && !self.engine.may_end_interval());
                    between(&self.engine);
                    self.slices += 1;
                    self.end_early_writes();
                    self.seal_some(self.seal_units());
                    let mut budget = WorkBudget::new(self.slice_units);
                    applied = self.engine.apply_more(&mut budget, Some(&mut self.events)).unwrap();
                }
            }
        };
        assert!(outcome.events == EventsState::Complete || self.events.is_empty());
        while let Some(open) = &mut outcome.open {
            self.slices += 1;
            let mut budget = WorkBudget::new(self.slice_units);
            let read = self.engine.open_txn_step(open, &mut budget).unwrap();
            if let Step::Done(response) = read.unwrap() {
                (outcome.response, outcome.open) = (response, None);
            }
        }
        self.end_early_writes();
        if self.engine.interval_is_full() {
            self.checkpoint();
        } else {
            self.seal_some(self.seal_units());
        }
        if self.writes_early && self.engine.may_end_interval() {
            for write in self.engine.write_early(1 + index % 5) {
                self.engine.store_mut().heap_mut().write(&write);
                self.is_writing_early = true;
            }
        }
        outcome
    }

    fn end_early_writes(&mut self) {
        if std::mem::take(&mut self.is_writing_early) {
            self.engine.store_mut().early_writes_durable();
        }
    }

    /// Replicas with different slice sizes seal at different times. Their pages must still be identical.
    fn seal_units(&self) -> u32 {
        1 + self.slice_units % 7
    }

    fn checkpoint(&mut self) {
        self.seal_some(u32::MAX);
        self.verify();
        self.engine.save_writers().unwrap();
        self.engine.freeze_interval();
        self.is_sealing = true;
        if !self.seals_late {
            self.seal_some(u32::MAX);
        }
        self.checkpoints += 1;
    }

    /// Continues to seal the last interval, and writes its checkpoint when that is done.
    pub fn seal_some(&mut self, units: u32) {
        if self.is_sealing
            && let Some(plan) = self.engine.seal_some(units)
        {
            self.is_sealing = false;
            let mut end = 0;
            for write in &plan.writes {
                self.written_pages += write.pages();
                self.write_requests += u64::from(write.first.0 != end);
                end = write.first.0 + write.pages();
            }
            self.engine.store_mut().heap_mut().write_plan(&plan);
            self.engine.checkpoint_durable(plan.interval);
            self.verify();
        }
    }

    fn verify(&self) {
        if self.verifies && !self.engine.is_applying() {
            self.engine.verify().unwrap();
        }
    }

    /// Opens the last checkpoint and replays the log after it.
    pub fn restarted(&self, slice_units: u32) -> Replica {
        let mut replica = Replica::empty(slice_units);
        let map = self.engine.store().heap().clone();
        let [slot_0, slot_1] = map.meta_slots();
        if let Some(meta) = choose_meta(&slot_0, &slot_1).unwrap() {
            replica.engine = Engine::open(Box::new(map), &meta).unwrap();
        }
        replica.engine.verify().unwrap();
        let from = replica.engine.applied_index() as usize;
        for entry in &self.log[from..] {
            replica.apply_entry(entry, |_| {});
        }
        replica.log = self.log.clone();
        replica
    }

    /// Applies `command` to copies of the store that each have one corrupt page, and asserts that a
    /// failure leaves the revisions as they were. The replay after a page repair relies on that.
    pub fn assert_failures_publish_nothing(&mut self, command: &Command<'_>) {
        self.apply(&Command::Checkpoint);
        let revisions = |engine: &Engine| (engine.revision(), engine.compact_revision());
        let (mut entry, mut failures) = (Vec::new(), 0);
        command::encode(command, ProposalId::default(), &mut entry);
        for page in 2..self.engine.store().heap().page_count() {
            let mut engine = self.restarted(self.slice_units).engine;
            engine.store_mut().heap_mut().page_mut(PageNumber(page))[100] ^= 1;
            let (index, mut budget) = (engine.applied_index() + 1, WorkBudget::unlimited());
            if engine.apply(index, 1, &entry, &mut budget, None).is_err() {
                assert_eq!(revisions(&engine), revisions(&self.engine), "page {page}");
                failures += 1;
            }
        }
        assert!(0 < failures);
    }

    /// Writes a checkpoint and returns the page file.
    pub fn pages(&mut self) -> Vec<u8> {
        self.apply(&Command::Checkpoint);
        self.seal_some(u32::MAX);
        self.engine.store().heap().bytes().to_vec()
    }
}

/// The switch to packed values.
pub const PACK: Command<'static> = Command::ClusterUpgrade(api::ClusterVersion::V8);

/// The switch to long keys in their leaves.
pub const WIDEN: Command<'static> = Command::ClusterUpgrade(api::ClusterVersion::V10);

/// The switch to stamped writes.
pub const STAMPS: Command<'static> = Command::ClusterUpgrade(api::ClusterVersion::V11);

/// The switch to extended transactions and fences.
pub const COORDINATION: Command<'static> = Command::ClusterUpgrade(api::ClusterVersion::V13);

/// The switch to pages in runs and lazy sweeps.
pub const RUNS: Command<'static> = Command::ClusterUpgrade(api::ClusterVersion::V14);

/// The switch to range tombstones in transactions and with `prev_kv`.
pub const CUTS: Command<'static> = Command::ClusterUpgrade(api::ClusterVersion::V15);

/// Begins a listing.
pub fn list_start(engine: &Engine, request: &ListRequest<'_>) -> Result<RangeRead, Reject> {
    let mut end = Vec::new();
    let (range, level) = request.as_range(&mut end).unwrap();
    let mut read = engine.range_start(&range)?;
    read.list(level);
    Ok(read)
}

/// The entry of a stamped write.
pub fn stamped(command: &Command<'_>, stamp: &Stamp) -> Vec<u8> {
    let mut entry = Vec::new();
    command::encode(command, ProposalId { member_id: 1, incarnation: 1, counter: 1 }, &mut entry);
    let mut entry = entry[..].into();
    command::add_stamp(&mut entry, stamp);
    entry.into()
}

/// The key of the repack step that a new leader would propose.
pub fn next_repack_step(engine: &Engine) -> Option<Vec<u8>> {
    let mut from = engine.needs_repack().then(Vec::new)?;
    while let Some(next) = engine.plan_repack(&from).unwrap().skip_to() {
        from = next.to_vec();
    }
    Some(from)
}

/// A buffer for `Engine::get` that outlives the result.
pub fn buffer() -> &'static mut Vec<u8> {
    Box::leak(Box::default())
}

/// The seeded generator, with helpers for choosing test inputs.
pub struct Random(api::random::Random);

impl Random {
    /// The seed is scrambled as it was when the golden logs were recorded.
    pub fn new(seed: u64) -> Random {
        Random(api::random::Random::new(
            seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x1234_5678_9abc_def0,
        ))
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.below(bound)
    }

    pub fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len() as u64) as usize]
    }
}
