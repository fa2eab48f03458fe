//! Finds runs of pages in the local store by number and checksum, without blocking the event loop.
//! The sender of a snapshot serves requests with it, and the receiver looks for pages that it
//! already has.
//!
//! A run comes from memory if it is there. Otherwise the driver reads it past the cache, so it
//! displaces no other page. Runs are submitted in batches, and adjacent runs of a batch share a read.
//!
//! A read is repeated if a checkpoint may have overtaken it, and so is each run of a shared read that failed.
//! Reporting such a page as gone would make the receiver start its walk again.
//!
//! Invariants:
//! - Batches are returned in the order of their submission.
//! - A run is returned only if it matches its checksum.
//! - A run is not reported absent because a read overtook the checkpoint that wrote it, or because
//!   an adjacent page is unreadable.
//! - The reads in flight are bounded, and so are the pages of all batches.

use std::collections::{BTreeMap, VecDeque};

use engine::page::checkpoint::{PageBytes, PageWrite};
use engine::page::map::PAGE_SIZE_BYTES;
use engine::page::store::Store;
use engine::snapshot::RunRequest;
use engine::snapshot::source::{Location, locate};

use crate::effect::{Effect, Effects, PageReader, ReadId};

/// No further batch is accepted while the batches have this many pages: 1 MiB.
const PAGES_MAX: u64 = 256;
/// The most reads in flight.
const READS_MAX: usize = 64;

/// Runs, each with its content if the store has it.
pub(super) type Runs = Vec<(RunRequest, Option<PageBytes>)>;

/// `T` is what the caller needs to know about a batch.
#[derive(Debug)]
pub(super) struct RunReader<T> {
    batches: BTreeMap<u64, Batch<T>>,
    queued: VecDeque<Read>,
    in_flight: BTreeMap<u64, Read>,
    ended: Vec<(Read, Option<PageBytes>)>,
    /// The number of the last batch or read.
    last_number: u64,
}

#[derive(Debug)]
struct Batch<T> {
    purpose: T,
    runs: Runs,
    pages: u64,
    /// The runs that wait for a read.
    unread_count: usize,
    /// The newest durable checkpoint when the batch was submitted.
    interval: u64,
}

#[derive(Debug)]
struct Read {
    batch: u64,
    /// Adjacent runs in ascending order, each with its place in the batch.
    runs: Vec<(usize, RunRequest)>,
    is_repeated: bool,
}

impl<T> Default for RunReader<T> {
    fn default() -> Self {
        RunReader {
            batches: BTreeMap::new(),
            queued: VecDeque::new(),
            in_flight: BTreeMap::new(),
            ended: Vec::new(),
            last_number: 0,
        }
    }
}

impl<T> RunReader<T> {
    /// The number of batches.
    #[inline]
    pub fn len(&self) -> usize {
        self.batches.len()
    }

    fn pages(&self) -> u64 {
        self.batches.values().map(|batch| batch.pages).sum()
    }

    pub fn has_capacity(&self) -> bool {
        self.pages() < PAGES_MAX
    }

    pub fn size_bytes(&self) -> u64 {
        self.pages() * PAGE_SIZE_BYTES as u64
    }

    /// Adds a batch. `writes` are those of the checkpoint in progress.
    pub fn submit(
        &mut self,
        purpose: T,
        requests: impl Iterator<Item = RunRequest>,
        store: &Store,
        writes: &[PageWrite],
    ) {
        let (mut runs, mut unread) = (Runs::new(), Vec::new());
        for (slot, run) in requests.enumerate() {
            runs.push((run, None));
            match locate(store.pager(), &run, writes) {
                Location::Memory(bytes) => runs[slot].1 = Some(bytes),
                Location::Disk => unread.push((slot, run)),
                Location::Gone => {}
            }
        }
        self.last_number += 1;
        unread.sort_unstable_by_key(|(_, run)| run.first);
        for adjacent in unread.chunk_by(|(_, run), (_, next)| run.pages().end == next.first.0) {
            let (batch, runs) = (self.last_number, adjacent.to_vec());
            self.queued.push_back(Read { batch, runs, is_repeated: false });
        }
        let pages = runs.iter().map(|(run, _)| u64::from(run.count)).sum();
        let (unread_count, interval) = (unread.len(), store.durable_interval());
        self.batches
            .insert(self.last_number, Batch { purpose, runs, pages, unread_count, interval });
    }

    /// A read has ended.
    pub fn on_read(&mut self, number: u64, bytes: Option<PageBytes>) {
        let read = self.in_flight.remove(&number).expect("a read completes once");
        if self.batches.contains_key(&read.batch) {
            self.ended.push((read, bytes));
        }
    }

    /// Verifies the reads that have ended, and starts others.
    pub fn run(
        &mut self,
        reader: PageReader,
        store: &Store,
        writes: &[PageWrite],
        fx: &mut Effects,
    ) {
        for (read, bytes) in std::mem::take(&mut self.ended) {
            self.verify(&read, bytes, store, writes);
        }
        while self.in_flight.len() < READS_MAX
            && let Some(read) = self.queued.pop_front()
        {
            self.last_number += 1;
            let id = ReadId { reader, number: self.last_number };
            let count = read.runs.iter().map(|(_, run)| run.count).sum();
            fx.push(Effect::PageRead { id, first: read.runs[0].1.first.0, count });
            self.in_flight.insert(id.number, read);
        }
    }

    fn verify(
        &mut self,
        read: &Read,
        mut bytes: Option<PageBytes>,
        store: &Store,
        writes: &[PageWrite],
    ) {
        let batch = self.batches.get_mut(&read.batch).expect("a batch's reads are dropped with it");
        let is_error_shared = bytes.is_none() && 1 < read.runs.len();
        let may_be_stale = batch.interval != store.durable_interval();
        for &(slot, run) in &read.runs {
            let size_bytes = run.count as usize * PAGE_SIZE_BYTES;
            let found = bytes.as_mut().map(|bytes| bytes.split_to(size_bytes));
            let found = found.filter(|found| run.matches(found));
            // A checkpoint may have begun, or even ended, since the batch was submitted.
            match found.map_or_else(|| locate(store.pager(), &run, writes), Location::Memory) {
                Location::Memory(found) => batch.runs[slot].1 = Some(found),
                Location::Disk if is_error_shared || (may_be_stale && !read.is_repeated) => {
                    let runs = vec![(slot, run)];
                    self.queued.push_front(Read { runs, is_repeated: may_be_stale, ..*read });
                    continue;
                }
                Location::Disk | Location::Gone => {}
            }
            batch.unread_count -= 1;
        }
    }

    /// Takes the oldest batch, if it is complete.
    pub fn take_complete(&mut self) -> Option<(T, Runs)> {
        let oldest = self.batches.first_entry().filter(|batch| batch.get().unread_count == 0)?;
        let Batch { purpose, runs, .. } = oldest.remove();
        Some((purpose, runs))
    }

    /// Drops the batches for which `is_dropped` holds. Their reads in flight still count.
    pub fn drop_if(&mut self, is_dropped: impl Fn(&T) -> bool) {
        self.batches.retain(|_, batch| !is_dropped(&batch.purpose));
        self.queued.retain(|read| self.batches.contains_key(&read.batch));
        self.ended.retain(|(read, _)| self.batches.contains_key(&read.batch));
    }
}
