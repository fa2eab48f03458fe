//! Builds a key-value store in a new page file (the file that holds its B+trees). `snapshot
//! restore` and `snapshot salvage` apply commands to this store directly, without Raft or a WAL.

use std::path::Path;

use api::{ClusterVersion, Command, ProposalId, Response};
use engine::command;
use engine::engine::{Applied, Engine};
use engine::mvcc::budget::WorkBudget;
use net::etcd::backup::Checksum;
use shard::DEFAULT_GROUP;
use shard::config::InitialMember;

use super::SnapshotError;
use super::destination::system;
use crate::driver::pages::page_file;
use crate::driver::pages::page_worker::{PageJob, PageWorker};
use crate::driver::workers::thread::Worker;

/// The Raft term of the entries that fill a store. The member's own term is only in its WAL, so that
/// members with different terms still have identical pages.
pub(crate) const TERM: u64 = 1;

/// A store that is being filled, and the worker that writes its pages synchronously.
pub struct NewStore {
    /// The store, as far as it is built.
    pub engine: Engine,
    worker: PageWorker,
}

impl NewStore {
    /// Creates an empty store with its page file at `path`.
    pub fn create(path: &Path) -> Result<NewStore, SnapshotError> {
        let (map, worker, _) =
            page_file::open(path, 0, None).map_err(system("create the page file"))?;
        map.allow_read_ahead();
        Ok(NewStore { engine: Engine::create(Box::new(map), DEFAULT_GROUP), worker })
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

    /// Writes a checkpoint if the modified pages in memory have reached their limit.
    pub fn checkpoint_if_full(&mut self) -> Result<(), SnapshotError> {
        let is_due = self.engine.interval_is_full() || self.engine.interval_is_long();
        if is_due { self.checkpoint() } else { Ok(()) }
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
        let pages = plan.writes.into_iter().map(|write| (write.first.0, write.bytes)).collect();
        let (interval, slot, bytes) = (plan.interval, plan.meta_slot.0, plan.meta);
        self.worker.work(PageJob::Write { pages })?;
        self.worker.work(PageJob::Sync { interval })?;
        self.engine.store_mut().map_mut().switch_to_larger();
        self.worker.work(PageJob::Meta { interval, slot, bytes })?;
        self.engine.checkpoint_durable(interval);
        Ok(u64::from_be_bytes(hash) >> 12)
    }
}
