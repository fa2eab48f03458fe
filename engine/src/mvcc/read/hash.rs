//! Computes the result of a HashKV request: the same CRC-32C of the stored key versions that etcd
//! computes. The work is spread over several calls and uses bounded memory.
//!
//! For a request at revision R, the hash covers these versions, in revision order:
//! - The *old* ones, which were written at or before the compact revision and are still live at R. If
//!   no key is live at R, they are those that were live at the compact revision.
//! - The *recent* ones: every version written after the compact revision, up to R.
//!
//! The store keeps them in another order, so each is reduced to a *digest* of eight bytes where it is
//! stored, and only the digests are put in order. Their memory is the hash's *window*.
//!
//! Recent versions take up to 32 bytes of the window per key, and half a byte per put. Old versions take up
//! to 28 bytes per key. If they do not fit, the store is read in several passes: at most 33 bytes times the
//! hashed versions, divided by the window, plus about 2. For example, 2 million versions and a window of
//! 16 MiB take about 6 passes. A fixed number of passes would need a temporary file, because compacted
//! history keeps no record of the order.
//!
//! Invariant: after a page could not be read, the hash resumes where it stopped.
//!
//! Source: etcd's `server/storage/mvcc/hash.go`; `docs/design/storage.md`.

mod digest;
mod encoder;
mod old;
mod pass;
mod recent;

use api::{MemoryBudget, Reject};
use digest::Digest;
use pass::Pass;

use crate::limits::{HASH_WINDOW_BYTES_MAX, HASH_WINDOW_BYTES_MIN, HASH_WINDOW_SHARE};
use crate::mvcc::budget::{Step, WorkBudget};
use crate::mvcc::trees::Trees;
use crate::page::map::PageError;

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
    window_bytes: usize,
    pass: Pass,
}

impl HashRead {
    pub(crate) fn new(
        requested: i64,
        revision: i64,
        compact_revision: i64,
        memory: &MemoryBudget,
    ) -> HashRead {
        let share_bytes = memory.limit_bytes() / HASH_WINDOW_SHARE;
        let window_bytes = share_bytes.clamp(HASH_WINDOW_BYTES_MIN, HASH_WINDOW_BYTES_MAX);
        let pass = Pass::new(revision, compact_revision, window_bytes);
        HashRead { requested, revision, compact_revision, window_bytes, pass }
    }

    /// Starts over with a window of this size, instead of a share of the memory for responses.
    pub fn restart_with_window(&mut self, window_bytes: usize) {
        self.window_bytes = window_bytes;
        self.restart();
    }

    /// Starts over, which frees the digests.
    pub fn restart(&mut self) {
        self.pass = Pass::new(self.revision, self.compact_revision, self.window_bytes);
    }

    /// Bytes of the digests that are held between slices.
    pub fn scratch_size_bytes(&self) -> usize {
        self.pass.size_bytes()
    }

    /// A number that changes when the read advances.
    pub fn place(&self) -> u64 {
        self.pass.place()
    }

    /// One slice; `current` is the newest revision.
    pub(crate) fn step(
        &mut self,
        trees: &Trees,
        current: i64,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<KvHash>, Reject>, PageError> {
        if self.compact_revision < trees.compact_revision {
            let compacted = trees.compact_revision;
            match super::range::resolve_revision(self.requested, current, compacted) {
                Ok(revision) => (self.revision, self.compact_revision) = (revision, compacted),
                Err(reject) => return Ok(Err(reject)),
            }
            self.restart();
        }
        loop {
            if let Some(versions) = self.pass.advance(trees, current, budget)? {
                return Ok(Ok(Step::Done(KvHash {
                    hash: Digest::of(BUCKET_NAME).then(versions).crc(),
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

    fn apply(engine: &mut Engine, command: &Command<'_>) {
        let mut entry = Vec::new();
        command::encode(command, ProposalId::default(), &mut entry);
        let index = engine.applied_index() + 1;
        let applied = engine.apply(index, 1, &entry, &mut WorkBudget::unlimited(), None).unwrap();
        assert!(matches!(applied, Applied::Done(_)));
    }

    /// The hash, and how many slices it took.
    fn hash(engine: &Engine, window_size_bytes_max: usize, units: u32) -> (u32, u32) {
        let mut read = engine.hash_start(0).unwrap();
        read.restart_with_window(window_size_bytes_max);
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
        let mut engine = Engine::create(Box::new(HeapPages::new()), 1);
        let genesis = Command::Genesis {
            page_size_bytes: 4096,
            value_inline_bytes_max: 640,
            interval_pages_max: 1 << 20,
            interval_bytes_max: 1 << 40,
            range_tombstone_keys_min: 0,
            version_layout: VersionLayout::NEWEST,
        };
        apply(&mut engine, &genesis);
        let put = |engine: &mut Engine, slot: u32| {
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
        let mut engine = Engine::create(Box::new(HeapPages::new()), 1);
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
