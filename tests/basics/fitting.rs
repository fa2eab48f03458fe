//! Draws workloads that fit their capacity: imports, updates, deletions and compactions by several writers. The
//! simulator and real members run the same ones.
//!
//! Invariant: what must be kept never takes more than four fifths of the capacity. That is the live keys and, without
//! automatic compaction, the history since the last compaction.

use api::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

use crate::choices::Random;

const MIB: u64 = 1 << 20;
/// What a WAL needs on a nearly full disk. It is no part of the capacity, and neither is the reserve.
pub const WAL_BYTES: u64 = 24 * MIB;
pub const RESERVE_BYTES: u64 = 32 * MIB;
const VALUE_SIZES: [usize; 7] = [100, 300, 1_000, 3_000, 9_000, 100_000, 1_000_000];
static VALUE: [u8; 1_000_000] = [7; 1_000_000];
/// A key's record and its event, or those of its deletion.
const KEY_BYTES: u64 = 100;
/// A longer value is stored apart from its key, which refers to it.
const REFERENCE_BYTES: u64 = 20;
/// This bounds the time that small values take.
const KEYS_PER_STEP_MAX: u64 = 100_000;
const BATCH_BYTES: u64 = 100_000;
const BATCH_KEYS_MAX: u64 = 128;
/// The steps end when they have written this many times the capacity.
const TURNOVER: u64 = 2;

#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Only the member `small` has little space.
    pub members: usize,
    pub small: usize,
    /// Its disk limits it, and not its quota.
    pub is_disk: bool,
    pub capacity_bytes: u64,
    pub compacts_automatically: bool,
    pub writers: usize,
}

/// What the writers do together, before the next step begins.
#[derive(Debug)]
pub enum Step {
    /// Each writer takes the next batch when its last one is done.
    Write(Vec<Batch>),
    /// A compaction at the current revision. No writer waits for it to free anything.
    Compact,
}

/// One transaction.
#[derive(Debug)]
pub struct Batch {
    keys: Vec<Key>,
    /// `None` deletes the keys.
    value_bytes: Option<usize>,
}

type Key = [u8; 8];

impl Batch {
    pub fn txn(&self) -> TxnRequest<'_> {
        let op = |key| match self.value_bytes {
            Some(size) => {
                RequestOp::Put(PutRequest { key, value: &VALUE[..size], ..Default::default() })
            }
            None => RequestOp::DeleteRange(DeleteRangeRequest { key, ..Default::default() }),
        };
        TxnRequest { success: self.keys.iter().map(|it| op(it)).collect(), ..Default::default() }
    }
}

/// The live keys of one import.
#[derive(Debug)]
struct Table {
    keys: Vec<Key>,
    value_bytes: usize,
}

impl Table {
    /// What a version takes without garbage (docs/reference/sizing.md). Leaves with small values may be half empty.
    fn cost_bytes(&self) -> u64 {
        let size = self.value_bytes as u64;
        KEY_BYTES + if size <= 256 { 2 * size } else { REFERENCE_BYTES + size + size / 25 }
    }
}

#[derive(Debug)]
pub struct Workload {
    pub plan: Plan,
    random: Random,
    tables: Vec<Table>,
    imports: u32,
    /// What must be kept besides the live keys.
    history_bytes: u64,
    written_bytes: u64,
}

impl Workload {
    /// Four consecutive seeds have a quota and a disk, each with and without automatic compaction.
    pub fn draw(seed: u64) -> Workload {
        let mut random = Random::new(seed);
        let (is_disk, members) = (seed % 2 == 1, *random.pick(&[1, 1, 1, 3]));
        let least_mib = if is_disk { 100 } else { 32 };
        // The first seeds run by default, and must be quick.
        let is_small = seed < 4 || 1 < members;
        let plan = Plan {
            members,
            small: random.slot(members),
            is_disk,
            capacity_bytes: MIB
                * random.between(least_mib, if is_small { least_mib + 16 } else { 250 }),
            compacts_automatically: seed % 4 < 2,
            writers: *random.pick(&[1, 4, 8, 16, 32]),
        };
        Workload {
            plan,
            random,
            tables: Vec::new(),
            imports: 0,
            history_bytes: 0,
            written_bytes: 0,
        }
    }

    pub fn kept_bytes(&self) -> u64 {
        self.live_bytes() + self.history_bytes
    }

    pub fn live_keys(&self) -> usize {
        self.tables.iter().map(|table| table.keys.len()).sum()
    }

    fn live_bytes(&self) -> u64 {
        self.tables.iter().map(|table| table.keys.len() as u64 * table.cost_bytes()).sum()
    }

    fn left_bytes(&self) -> u64 {
        (self.plan.capacity_bytes / 5 * 4)
            .checked_sub(self.kept_bytes())
            .expect("the workload fits")
    }

    /// It leaves a fiftieth of the capacity for updates and deletions.
    fn import(&mut self) -> Step {
        let mut table = Table { keys: Vec::new(), value_bytes: *self.random.pick(&VALUE_SIZES) };
        let left_bytes = self.left_bytes().saturating_sub(self.plan.capacity_bytes / 50);
        let count = left_bytes * self.random.between(5, 11) / 10 / table.cost_bytes();
        self.imports += 1;
        let key = |number: u64| (u64::from(self.imports) << 32 | number).to_be_bytes();
        table.keys = (0..count.min(KEYS_PER_STEP_MAX)).map(key).collect();
        let step = self.write(&table.keys, Some(table.value_bytes));
        self.tables.extend((!table.keys.is_empty()).then_some(table));
        step
    }

    fn update(&mut self, slot: usize) -> Step {
        let (cost_bytes, value_bytes) =
            (self.tables[slot].cost_bytes(), self.tables[slot].value_bytes);
        let size_bytes = match self.plan.compacts_automatically {
            true => self.plan.capacity_bytes * self.random.between(1, 7) / 10,
            false => self.left_bytes(),
        };
        let (all, random) = (&self.tables[slot].keys, &mut self.random);
        let count = (size_bytes / cost_bytes).min(KEYS_PER_STEP_MAX);
        let keys = Vec::from_iter((0..count).map(|_| *random.pick(all)));
        self.add_history(count * cost_bytes);
        self.write(&keys, Some(value_bytes))
    }

    /// Deletes adjacent keys of a table, or scattered ones.
    fn delete(&mut self, slot: usize) -> Step {
        let (count_max, is_scattered) = (self.left_bytes() / KEY_BYTES, self.random.chance(500));
        let (table, random) = (&mut self.tables[slot], &mut self.random);
        let count = (table.keys.len() as u64 * random.between(2, 11)).div_ceil(10).min(count_max);
        let take = |_| match is_scattered {
            true => table.keys.swap_remove(random.slot(table.keys.len())),
            false => table.keys.pop().unwrap(),
        };
        let keys = Vec::from_iter((0..count).map(take));
        let history_bytes = count * (table.cost_bytes() + KEY_BYTES);
        self.add_history(history_bytes);
        self.tables.retain(|table| !table.keys.is_empty());
        self.write(&keys, None)
    }

    fn add_history(&mut self, size_bytes: u64) {
        self.history_bytes += if self.plan.compacts_automatically { 0 } else { size_bytes };
    }

    fn write(&mut self, keys: &[Key], value_bytes: Option<usize>) -> Step {
        let size_bytes = KEY_BYTES + value_bytes.unwrap_or(0) as u64;
        self.written_bytes += keys.len() as u64 * size_bytes;
        let batch = |keys: &[Key]| {
            let mut keys = keys.to_vec();
            keys.sort_unstable();
            keys.dedup();
            Batch { keys, value_bytes }
        };
        let count = (BATCH_BYTES / size_bytes).clamp(1, BATCH_KEYS_MAX);
        Step::Write(keys.chunks(count as usize).map(batch).collect())
    }
}

impl Iterator for Workload {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        let capacity_bytes = self.plan.capacity_bytes;
        if TURNOVER * capacity_bytes <= self.written_bytes {
            return None;
        }
        if 0 < self.history_bytes
            && (self.left_bytes() < capacity_bytes / 50 || self.random.chance(500))
        {
            self.history_bytes = 0;
            return Some(Step::Compact);
        }
        if self.live_bytes() < capacity_bytes / 2 {
            return Some(self.import());
        }
        let slot = self.random.slot(self.tables.len());
        Some(match self.random.slot(10) {
            0..2 => self.import(),
            2..4 => self.delete(slot),
            _ => self.update(slot),
        })
    }
}
