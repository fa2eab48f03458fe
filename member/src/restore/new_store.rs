//! Builds a key-value store in a new page file (the file that holds its B+trees). `snapshot
//! restore` and `snapshot salvage` apply commands to this store directly, without Raft or a WAL.

use std::path::Path;

use api::{ClusterVersion, Command, ProposalId, Response};
use engine::command;
use engine::engine::{Applied, Engine};
use engine::mvcc::budget::WorkBudget;
use engine::page::checkpoint::PageWrite;
use shard::DEFAULT_GROUP;
use shard::config::InitialMember;

use super::SnapshotError;
use super::destination::system;
use crate::base::checksum::Checksum;
use crate::driver::pages::page_file;
use crate::driver::pages::page_worker::{PageJob, PageWorker};
use crate::driver::workers::thread::Worker;

/// The Raft term of the entries that fill a store. The member's own term is only in its WAL, so that
/// members with different terms still have identical pages.
pub(crate) const TERM: u64 = 1;

/// New pages are written early in batches of this size, 4 MiB, so that their memory is used again.
const EARLY_PAGES: u64 = 1_024;
/// The newest pages are left out, because they are still being filled.
const YOUNG_PAGES: u64 = 256;

/// A store that is being filled, and the worker that writes its pages synchronously.
pub struct NewStore {
    /// The store, as far as it is built.
    pub engine: Engine,
    worker: PageWorker,
    /// The pages that were written early in this interval, even if they have changed since.
    early_pages: u64,
}

impl NewStore {
    /// Creates an empty store with its page file at `path`.
    pub fn create(path: &Path) -> Result<NewStore, SnapshotError> {
        let (map, worker, _) =
            page_file::open(path, 0, None).map_err(system("create the page file"))?;
        map.allow_read_ahead();
        Ok(NewStore {
            engine: Engine::create(Box::new(map), DEFAULT_GROUP),
            worker,
            early_pages: 0,
        })
    }

    /// Applies the first entries of a cluster that has these voters.
    pub(crate) fn bootstrap(
        &mut self,
        genesis: &Command<'_>,
        members: &[InitialMember],
    ) -> Result<(), SnapshotError> {
        self.apply(genesis)?;
        self.apply(&Command::ClusterUpgrade(ClusterVersion::NEWEST))?;
        self.apply(&shard::bootstrap::members(members)).map(drop)
    }

    /// Applies a command as the next log entry.
    pub fn apply(&mut self, command: &Command<'_>) -> Result<Response, SnapshotError> {
        let mut entry = Vec::new();
        command::encode(command, ProposalId::default(), &mut entry);
        let index = self.engine.applied_index() + 1;
        match self.engine.apply(index, TERM, &entry, &mut WorkBudget::unlimited(), None)? {
            Applied::Done(outcome) => self.checkpoint_if_full().map(|()| outcome.response),
            Applied::More => unreachable!("an unlimited budget is never spent"),
        }
    }

    /// Compacts at `revision` and runs the compaction to completion.
    pub fn compact(&mut self, revision: i64) -> Result<(), SnapshotError> {
        if revision <= 0 {
            return Ok(());
        }
        self.apply(&Command::Compact { revision })?;
        self.finish_compaction()
    }

    /// Removes the history below the compact revision.
    pub(crate) fn finish_compaction(&mut self) -> Result<(), SnapshotError> {
        while let Some(mark) = self.engine.compact_pending() {
            self.apply(&mark.step())?;
        }
        Ok(())
    }

    /// Writes a checkpoint if the modified pages have reached their limit, or else some of them early.
    pub fn checkpoint_if_full(&mut self) -> Result<(), SnapshotError> {
        let is_due = self.engine.interval_is_full() || self.engine.interval_is_long();
        if is_due { self.checkpoint() } else { self.write_early() }
    }

    /// Writes each new page once. This stops if most of them change again, as with keys in random order.
    fn write_early(&mut self) -> Result<(), SnapshotError> {
        let store = self.engine.store();
        let changed_pages = self.early_pages.saturating_sub(store.written_pages());
        if store.unwritten_pages() < changed_pages + EARLY_PAGES + YOUNG_PAGES
            || store.written_pages() < changed_pages
        {
            return Ok(());
        }
        let writes = self.engine.write_early(EARLY_PAGES);
        self.early_pages += writes.iter().map(PageWrite::pages).sum::<u64>();
        self.write(writes, 0)?;
        self.engine.store_mut().early_writes_durable();
        Ok(())
    }

    /// Writes and syncs pages, and lets the store read them from the file.
    fn write(&mut self, writes: Vec<PageWrite>, interval: u64) -> Result<(), SnapshotError> {
        let pages = writes.into_iter().map(|write| (write.first.0, write.bytes)).collect();
        self.worker.work(PageJob::Write { pages })?;
        self.worker.work(PageJob::Sync { interval })?;
        self.engine.store_mut().map_mut().switch_to_larger();
        Ok(())
    }

    pub(crate) fn checkpoint(&mut self) -> Result<(), SnapshotError> {
        self.fingerprint().map(drop)
    }

    /// Writes a checkpoint, and returns a hash of its meta page, whose checksums cover all pages. It
    /// has 52 bits, which programs that read JSON numbers as floats keep exact.
    pub(crate) fn fingerprint(&mut self) -> Result<u64, SnapshotError> {
        let plan = self.engine.end_interval();
        let mut checksum = Checksum::default();
        checksum.update(&plan.meta);
        let hash = *checksum.finish().first_chunk().expect("a checksum has 32 bytes");
        let (interval, slot, bytes) = (plan.interval, plan.meta_slot.0, plan.meta);
        self.write(plan.writes, interval)?;
        self.early_pages = 0;
        self.worker.work(PageJob::Meta { interval, slot, bytes })?;
        self.engine.checkpoint_durable(interval);
        Ok(u64::from_be_bytes(hash) >> 12)
    }
}
