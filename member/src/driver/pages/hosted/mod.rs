//! The page files of the *hosted* groups of one event loop: those of the keyspaces that were created
//! at run time. A loop may have thousands. `files` says where they lie, and `pool` does their I/O.
//!
//! Invariants:
//! - The loop's thread never holds the last reference to a file, so it never closes or unmaps one.
//! - Each open file holds descriptor slots, which clients then cannot take.
//! - A file that cannot be opened for lack of a resource waits, and is tried again every second. The
//!   other groups keep running, and its keyspace can still be dropped.
//!
//! Source: docs/design/keyspaces.md.

pub mod files;
mod pool;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use api::keyspace::HostedId;
use engine::page::checkpoint::PageBytes;
use engine::wal::record::Install;
use files::Directory;
use pool::{Job, Report, StorePool};
use serde_json::json;
use shard::effect::LogLevel;

use super::page_file::PageFileMap;
use super::page_worker::{PageJob, PageReport};
use super::space_reserve::SpaceReserve;
use crate::base::error::Fault;
use crate::base::log::Logger;
use crate::driver::net::slots::{ClientSlots, StoreSlots};
use crate::driver::waker::Waker;

const RETRY_US: u64 = 1_000_000;
/// The shortest time between two log lines about files that wait to be opened.
const LOG_INTERVAL_US: u64 = 60_000_000;

/// What has happened to the files of a group.
#[derive(Debug)]
pub enum StoreEvent {
    /// The page file is open, with these meta pages.
    Opened(PageFileMap, [Option<Vec<u8>>; 2]),
    /// The page file cannot be opened now, and is tried again later.
    Refused,
    /// A job on the page file has finished.
    Pages(PageReport),
    /// The files are gone.
    Removed,
}

/// The page files of one core's hosted groups.
pub struct HostedStores {
    pool: StorePool,
    stores: BTreeMap<HostedId, Store>,
    /// The groups whose files wait to be opened, each with its unfinished install.
    waiting: BTreeMap<HostedId, Option<Install>>,
    /// The groups that were just refused a descriptor, until that is reported.
    refused: Vec<HostedId>,
    /// The jobs of this step.
    jobs: Vec<(HostedId, Job)>,
    slots: Arc<ClientSlots>,
    retry_at_us: Option<u64>,
    next_log_us: u64,
    logger: Logger,
}

#[derive(Debug)]
struct Store {
    stage: Stage,
    _slots: StoreSlots,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Opening(Option<Install>),
    /// The group was dropped while its file was being opened.
    Abandoned,
    Open,
    Removing,
}

impl HostedStores {
    /// Prepares to keep page files in `directory`. This touches no file and starts no thread.
    pub fn new(
        directory: PathBuf,
        reserve: Option<Arc<SpaceReserve>>,
        slots: Arc<ClientSlots>,
        waker: Waker,
        logger: Logger,
    ) -> HostedStores {
        HostedStores {
            pool: StorePool::new(Directory { path: directory, reserve }, waker),
            stores: BTreeMap::new(),
            waiting: BTreeMap::new(),
            refused: Vec::new(),
            jobs: Vec::new(),
            slots,
            retry_at_us: None,
            next_log_us: 0,
            logger,
        }
    }

    /// Opens or creates a group's page file, after completing `install`.
    pub fn open(&mut self, group: HostedId, install: Option<Install>) {
        self.waiting.insert(group, install);
        self.retry_at_us = Some(0);
    }

    /// Deletes a group's files. The caller must have dropped its references to them.
    pub fn remove(&mut self, group: HostedId) {
        self.waiting.remove(&group);
        match self.stores.get_mut(&group).map(|store| &mut store.stage) {
            Some(stage @ Stage::Opening(_)) => return *stage = Stage::Abandoned,
            Some(stage) => *stage = Stage::Removing,
            None => {}
        }
        self.jobs.push((group, Job::Remove));
    }

    /// Writes pages. Consecutive writes of one step become one job.
    pub fn write_pages(&mut self, group: HostedId, first: u64, bytes: PageBytes) {
        match self.jobs.last_mut() {
            Some((last, Job::Pages(PageJob::Write { pages }))) if *last == group => {
                pages.push((first, bytes));
            }
            _ => self.submit(group, PageJob::Write { pages: vec![(first, bytes)] }),
        }
    }

    /// Runs `job` after the group's earlier jobs.
    pub fn submit(&mut self, group: HostedId, job: PageJob) {
        self.jobs.push((group, Job::Pages(job)));
    }

    /// Hands the step's jobs to the threads.
    ///
    /// # Errors
    /// No thread can be started.
    #[inline]
    pub fn end_step(&mut self, now_us: u64) -> Result<(), Fault> {
        if self.retry_at_us.is_some_and(|at_us| at_us <= now_us) {
            self.open_waiting(now_us);
        }
        if self.jobs.is_empty() {
            return Ok(());
        }
        self.pool.submit(self.jobs.drain(..)).map_err(Fault::EventLoop)
    }

    #[cold]
    fn open_waiting(&mut self, now_us: u64) {
        self.retry_at_us = None;
        while let Some(first) = self.waiting.first_entry() {
            let Some(slots) = self.slots.take_for_store() else {
                self.refused = self.waiting.keys().copied().collect();
                return self.wait("the limit on open files is reached", now_us);
            };
            let (group, install) = first.remove_entry();
            self.stores.insert(group, Store { stage: Stage::Opening(install), _slots: slots });
            self.jobs.push((group, Job::Open(install)));
        }
    }

    fn wait(&mut self, error: &str, now_us: u64) {
        self.retry_at_us.get_or_insert(now_us + RETRY_US);
        if self.next_log_us <= now_us {
            self.next_log_us = now_us + LOG_INTERVAL_US;
            let fields = [
                ("error", json!(error)),
                ("open-groups", json!(self.stores.len())),
                ("files-max", json!(crate::base::machine::file_limit())),
            ];
            let message = "cannot open the page file of a keyspace, so this member does not serve \
                           it yet; raise the limit on open files (ulimit -n) or address space \
                           (ulimit -v), free disk space, or drop keyspaces";
            self.logger.log(LogLevel::Error, message, &fields);
        }
    }

    /// When [`HostedStores::end_step`] must be called again.
    #[inline]
    pub fn deadline_us(&self) -> Option<u64> {
        self.retry_at_us
    }

    /// Takes the next event, if any.
    ///
    /// # Errors
    /// An operation on a file has failed.
    pub fn next_event(&mut self, now_us: u64) -> Result<Option<(HostedId, StoreEvent)>, Fault> {
        while let Some((group, report)) = self.pool.pop() {
            let stage = self.stores.get_mut(&group).map(|store| &mut store.stage);
            let event = match (report, stage) {
                (Report::Failed(fault), _) => return Err(fault),
                (Report::Removed, _) => {
                    self.stores.remove(&group);
                    StoreEvent::Removed
                }
                (_, Some(Stage::Abandoned)) => {
                    // The report's map is dropped here, before the job reaches a thread.
                    self.remove(group);
                    continue;
                }
                (Report::Opened(map, meta_pages), Some(stage)) => {
                    *stage = Stage::Open;
                    StoreEvent::Opened(map, meta_pages)
                }
                (Report::NotOpened(fault), Some(&mut Stage::Opening(install))) => {
                    self.stores.remove(&group);
                    self.waiting.insert(group, install);
                    let Fault::Pages { error, .. } = fault else { return Err(fault) };
                    self.wait(&error.to_string(), now_us);
                    StoreEvent::Refused
                }
                (Report::Pages(report), _) => StoreEvent::Pages(report),
                (report, stage) => unreachable!("{report:?} for a store in stage {stage:?}"),
            };
            return Ok(Some((group, event)));
        }
        Ok(self.refused.pop().map(|group| (group, StoreEvent::Refused)))
    }

    /// Whether all jobs have finished and been reported. Files that wait to be opened do not count.
    pub fn is_idle(&self) -> bool {
        self.jobs.is_empty() && self.pool.is_idle()
    }
}
