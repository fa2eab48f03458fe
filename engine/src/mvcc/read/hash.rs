//! Computes the result of a HashKV request: the same CRC-32C of the stored key versions that etcd
//! computes. The work is spread over several calls and uses bounded memory.
//!
//! For a request at revision R, versions are hashed in revision order, in two phases:
//! - Phase 1 hashes the versions that were written at or before the compact revision and are still
//!   live at R.
//! - Phase 2 hashes every version written after the compact revision, up to R.
//!
//! Invariant: after a page could not be read, the hash resumes where it stopped.
//!
//! Source: etcd's `server/storage/mvcc/hash.go`.

use api::{KeyValue, Reject};

use super::ahead::EventsAhead;
use super::event_cursor::EventCursor;
use super::history::{EVENT_UNITS, SinkState};
use super::versions_read::VersionsRead;
use crate::limits::{HASH_WINDOW_KEYS_SIZE_BYTES_MAX, WORK_UNIT_SIZE_BYTES};
use crate::mvcc::budget::{Step, WorkBudget};
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Position, Version};
use crate::page::map::{PageError, PageMap};

/// The result of HashKV.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KvHash {
    /// CRC-32C as etcd computes it.
    pub hash: u32,
    /// Only hashes with equal compact revisions can be compared.
    pub compact_revision: i64,
    /// The revision hashed up to.
    pub hash_revision: i64,
    /// The store's revision.
    pub revision: i64,
}

/// A HashKV computation in progress.
#[derive(Clone, Debug)]
pub struct HashRead {
    requested: i64,
    revision: i64,
    compact_revision: i64,
    /// The window size for reading the versions up to the compact revision.
    window_size_bytes_max: usize,
    crc: Crc,
    phase: Phase,
}

/// The checksum of the versions so far.
#[derive(Clone, Copy, Debug)]
struct Crc(u32);

#[derive(Clone, Debug)]
enum Phase {
    /// Feeds the versions up to the compact revision.
    ///
    /// If the store has no live key at the requested revision, this phase feeds the versions that
    /// were live at the compact revision.
    Old(Box<VersionsRead>),
    /// Feeds history from here.
    Events(Position, EventsAhead),
}

impl HashRead {
    pub(crate) fn new(requested: i64, revision: i64, compact_revision: i64) -> HashRead {
        let window_size_bytes_max = HASH_WINDOW_KEYS_SIZE_BYTES_MAX;
        HashRead::with_window(requested, revision, compact_revision, window_size_bytes_max)
    }

    fn with_window(
        requested: i64,
        revision: i64,
        compact_revision: i64,
        window_size_bytes_max: usize,
    ) -> HashRead {
        let phase = if compact_revision <= 0 {
            Phase::Events(Position::default(), EventsAhead::default())
        } else {
            let read = VersionsRead::new(revision, compact_revision, window_size_bytes_max);
            Phase::Old(Box::new(read))
        };
        let crc = Crc(crc32c::crc32c(BUCKET_NAME));
        HashRead { requested, revision, compact_revision, window_size_bytes_max, crc, phase }
    }

    /// Bytes of the keys that are held between slices.
    pub fn scratch_size_bytes(&self) -> usize {
        match &self.phase {
            Phase::Old(read) => read.window_size_bytes(),
            Phase::Events(..) => 0,
        }
    }

    /// A number that changes when the read advances.
    pub fn place(&self) -> u64 {
        match &self.phase {
            Phase::Old(read) => read.place(),
            Phase::Events(..) => self.crc.0.into(),
        }
    }

    /// One slice; `current` is the newest revision.
    pub(crate) fn step<M: PageMap>(
        &mut self,
        trees: &Trees<M>,
        current: i64,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<KvHash>, Reject>, PageError> {
        if self.compact_revision < trees.compact_revision {
            let compacted = trees.compact_revision;
            match super::range::resolve_revision(self.requested, current, compacted) {
                Ok(revision) => *self = HashRead::new(self.requested, revision, compacted),
                Err(reject) => return Ok(Err(reject)),
            }
        }
        loop {
            if self.advance(trees, budget)? {
                return Ok(Ok(Step::Done(KvHash {
                    hash: self.crc.0,
                    compact_revision: self.compact_revision,
                    hash_revision: self.revision,
                    revision: current,
                })));
            }
            if budget.is_spent() {
                return Ok(Ok(Step::More));
            }
        }
    }

    /// Advances the current phase. Returns whether the hash is complete.
    fn advance<M: PageMap>(
        &mut self,
        trees: &Trees<M>,
        budget: &mut WorkBudget,
    ) -> Result<bool, PageError> {
        let (compacted, crc) = (self.compact_revision, &mut self.crc);
        match &mut self.phase {
            Phase::Old(read) => {
                let is_done = read.step(trees, budget, &mut |at, kv| {
                    crc.feed(at, Some(kv), kv.key);
                    SinkState::Ready
                })?;
                if is_done && !read.has_live_key() && compacted < read.revision() {
                    **read = VersionsRead::new(compacted, compacted, self.window_size_bytes_max);
                } else if is_done {
                    let first = Position::first_of(compacted + 1);
                    self.phase = Phase::Events(first, EventsAhead::default());
                }
                Ok(false)
            }
            Phase::Events(next, ahead) => {
                let pager = trees.store.pager();
                let is_done =
                    pager.scanning(|| crc.feed_events(trees, next, self.revision, budget));
                if is_done != Ok(true) && pager.may_miss() {
                    ahead.run(trees, *next, self.revision, &|_| true);
                }
                is_done
            }
        }
    }
}

impl Crc {
    /// Feeds the events from `next` through main revision `last`. Returns true after the last.
    fn feed_events<M: PageMap>(
        &mut self,
        trees: &Trees<M>,
        next: &mut Position,
        last: i64,
        budget: &mut WorkBudget,
    ) -> Result<bool, PageError> {
        let mut cursor = EventCursor::new(trees);
        let mut on_event = cursor.seek(*next)?;
        let mut is_first = true;
        while on_event {
            let at = cursor.position()?;
            if last < at.main {
                break;
            }
            *next = at;
            if budget.is_spent() && !is_first {
                return Ok(false);
            }
            let event = cursor.event()?;
            let kv = match event.content {
                None => None,
                content => {
                    let version = Version { at, chain: Default::default(), content };
                    Some(trees.key_value(event.key, &version)?)
                }
            };
            let value_size_bytes = kv.map_or(0, |kv| kv.value.len());
            budget.spend(EVENT_UNITS + (value_size_bytes / WORK_UNIT_SIZE_BYTES) as u32);
            self.feed(at, kv, event.key);
            (*next, is_first) = (at.successor(), false);
            on_event = cursor.next()?;
        }
        Ok(true)
    }

    /// Feeds one stored version as etcd keeps it: its revision, then the marshalled key-value.
    fn feed(&mut self, at: Position, kv: Option<KeyValue<'_>>, key: &[u8]) {
        let mut head = [0; 18];
        head[..8].copy_from_slice(&at.main.to_be_bytes());
        head[8] = b'_';
        head[9..17].copy_from_slice(&i64::from(at.sub).to_be_bytes());
        head[17] = b't';
        self.append(if kv.is_some() { &head[..17] } else { &head });
        let kv = kv.unwrap_or(KeyValue { key, ..KeyValue::default() });
        self.append_bytes_field(1, kv.key);
        self.append_number_field(2, kv.create_revision);
        self.append_number_field(3, kv.mod_revision);
        self.append_number_field(4, kv.version);
        self.append_bytes_field(5, kv.value);
        self.append_number_field(6, kv.lease);
    }

    fn append(&mut self, bytes: &[u8]) {
        self.0 = crc32c::crc32c_append(self.0, bytes);
    }

    /// A length-delimited field of protobuf, left out when empty.
    fn append_bytes_field(&mut self, number: u8, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.append(&[number << 3 | 2]);
            self.append_varint(bytes.len() as u64);
            self.append(bytes);
        }
    }

    /// A varint field of protobuf, left out when zero.
    fn append_number_field(&mut self, number: u8, value: i64) {
        if value != 0 {
            self.append(&[number << 3]);
            self.append_varint(value as u64);
        }
    }

    fn append_varint(&mut self, mut value: u64) {
        while 0x80 <= value {
            self.append(&[(value as u8) | 0x80]);
            value >>= 7;
        }
        self.append(&[value as u8]);
    }
}

/// The bucket's name, which etcd feeds first.
const BUCKET_NAME: &[u8] = b"key";

#[cfg(test)]
mod tests {
    use api::{Command, ProposalId, PutRequest, VersionLayout};

    use super::*;
    use crate::command;
    use crate::engine::{Applied, Engine};
    use crate::page::heap::HeapPages;

    fn apply(engine: &mut Engine<HeapPages>, command: &Command<'_>) {
        let mut entry = Vec::new();
        command::encode(command, ProposalId::default(), &mut entry);
        let index = engine.applied_index() + 1;
        let applied = engine.apply(index, 1, &entry, &mut WorkBudget::unlimited(), None).unwrap();
        assert!(matches!(applied, Applied::Done(_)));
    }

    /// The hash, and how many slices it took.
    fn hash(engine: &Engine<HeapPages>, window_size_bytes_max: usize, units: u32) -> (u32, u32) {
        let (revision, compacted) = (engine.revision(), engine.compact_revision());
        let mut read = HashRead::with_window(0, revision, compacted, window_size_bytes_max);
        let mut slices = 1;
        loop {
            let (mut budget, current) = (WorkBudget::new(units), engine.revision());
            match read.step(engine.trees(), current, &mut budget).unwrap().unwrap() {
                Step::Done(hash) => return (hash.hash, slices),
                Step::More => slices += 1,
            }
        }
    }

    #[test]
    fn passes_over_small_windows_give_the_same_hash() {
        let mut engine = Engine::create(HeapPages::new(), 1);
        let genesis = Command::Genesis {
            page_size_bytes: 4096,
            value_inline_bytes_max: 640,
            interval_pages_max: 1 << 20,
            interval_bytes_max: 1 << 40,
            range_tombstone_keys_min: 0,
            version_layout: VersionLayout::NEWEST,
        };
        apply(&mut engine, &genesis);
        let put = |engine: &mut Engine<HeapPages>, slot: u32| {
            // The write order differs from the key order.
            let key = slot.wrapping_mul(0x9e37_79b1).to_be_bytes();
            apply(
                engine,
                &Command::Put(PutRequest { key: &key, value: &key, ..Default::default() }),
            );
        };
        (0..300).for_each(|slot| put(&mut engine, slot));
        apply(&mut engine, &Command::Compact { revision: 280 });
        (200..250).for_each(|slot| put(&mut engine, slot));
        let unsliced = hash(&engine, usize::MAX, u32::MAX);
        assert_eq!(unsliced.1, 1);
        // One version per pass, then a few; each in one slice and in many.
        for window_size_bytes_max in [1, 1000] {
            assert_eq!(hash(&engine, window_size_bytes_max, u32::MAX), unsliced);
            let (sliced, slices) = hash(&engine, window_size_bytes_max, 20);
            assert!(sliced == unsliced.0 && 10 < slices);
        }
    }

    #[test]
    fn a_compaction_restarts_the_hash() {
        let mut engine = Engine::create(HeapPages::new(), 1);
        let genesis = Command::Genesis {
            page_size_bytes: 4096,
            value_inline_bytes_max: 640,
            interval_pages_max: 1 << 20,
            interval_bytes_max: 1 << 40,
            range_tombstone_keys_min: 0,
            version_layout: VersionLayout::NEWEST,
        };
        apply(&mut engine, &genesis);
        for slot in 0..100_u8 {
            let key = [slot % 10 + 1];
            apply(&mut engine, &Command::Put(PutRequest { key: &key, ..Default::default() }));
        }
        let (mut newest, mut named) =
            (engine.hash_start(0).unwrap(), engine.hash_start(40).unwrap());
        for read in [&mut newest, &mut named] {
            let step = engine.hash_step(read, &mut WorkBudget::new(5)).unwrap();
            assert_eq!(step, Ok(Step::More));
        }
        apply(&mut engine, &Command::Compact { revision: 50 });
        let mut budget = WorkBudget::unlimited();
        let refused = engine.hash_step(&mut named, &mut budget).unwrap();
        assert_eq!(refused, Err(Reject::Compacted));
        let Ok(Step::Done(again)) = engine.hash_step(&mut newest, &mut budget).unwrap() else {
            panic!("the hash starts again")
        };
        assert_eq!(again, engine.hash_kv(0).unwrap().unwrap());
        assert_eq!(again.compact_revision, 50);
    }
}
