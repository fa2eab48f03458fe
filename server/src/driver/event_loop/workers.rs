//! Owns the worker threads of one event loop, passes blocking jobs to them, and turns their results
//! into inputs for the loop's state machine.
//!
//! Invariants:
//! - Jobs on the page file reach their thread in the order in which the state machine requested
//!   them. Consecutive page writes from one call of the state machine are sent as one job.

use std::io;

use engine::page::checkpoint::PageBytes;
use serde_json::json;
use shard::effect::{PasswordJob, TokenJob};
use shard::input::Input;
use shard::metrics::Histogram;

use crate::driver::pages::page_worker::{PageJob, PageReport, PageWorker};
use crate::driver::pages::space_reserve::ReserveMonitor;
use crate::driver::waker::Waker;
use crate::driver::wal::files::{SegmentJob, SegmentWorker};
use crate::driver::wal::writer::WalWriter;
use crate::driver::workers::password::PasswordWorker;
use crate::driver::workers::thread::WorkerThread;
use crate::driver::workers::token::TokenWorker;
use crate::driver::{CoreParts, Program};
use crate::error::Fault;
use crate::log::Logger;

/// The worker threads of one core. Dropping this waits for their remaining jobs.
pub(super) struct Workers {
    /// Present if the core has a WAL.
    segments: Option<WorkerThread<SegmentWorker>>,
    /// Present if the core has a page file.
    pages: Option<WorkerThread<PageWorker>>,
    /// Started by the first password job.
    passwords: Option<WorkerThread<PasswordWorker>>,
    /// Present if auth tokens are signed.
    tokens: Option<WorkerThread<TokenWorker>>,
    /// The page writes of this step that have not been submitted yet.
    page_batch: Vec<(u64, PageBytes)>,
    reserve: ReserveMonitor,
    password_cost: u32,
    waker: Waker,
}

impl Workers {
    /// Takes the workers out of `parts` and starts a thread for each.
    pub fn start(parts: &mut CoreParts, waker: &Waker) -> io::Result<Workers> {
        let start = |worker| WorkerThread::start(worker, waker.clone());
        let segments = parts.segments.take().map(start).transpose()?;
        let start = |worker| WorkerThread::start(worker, waker.clone());
        let pages = parts.pages.take().map(start).transpose()?;
        let start = |keys| WorkerThread::start(TokenWorker(keys), waker.clone());
        let tokens = parts.token_keys.take().map(start).transpose()?;
        Ok(Workers {
            segments,
            pages,
            passwords: None,
            tokens,
            page_batch: Vec::new(),
            reserve: ReserveMonitor::new(parts.space_reserve.take()),
            password_cost: parts.password_cost,
            waker: waker.clone(),
        })
    }

    /// Whether file jobs are waiting for queue capacity. `collect_reports` moves them along.
    #[inline]
    pub fn has_backlog(&self) -> bool {
        self.segments.as_ref().is_some_and(WorkerThread::has_backlog)
            || self.pages.as_ref().is_some_and(WorkerThread::has_backlog)
    }

    /// Whether all file jobs have finished and been reported.
    pub fn is_file_io_idle(&self) -> bool {
        self.segments.as_ref().is_none_or(WorkerThread::is_idle)
            && self.pages.as_ref().is_none_or(WorkerThread::is_idle)
    }

    /// Returns an input if the space reserve was depleted or restored since the last call.
    #[inline]
    pub fn take_reserve_change(&mut self) -> Option<Input> {
        self.reserve.take_change()
    }

    /// Appends an input for each finished job, and attaches prepared segments to `wal`.
    pub fn collect_reports(
        &mut self,
        wal: &mut impl WalWriter,
        program: &impl Program,
        logger: &Logger,
        inputs: &mut Vec<Input>,
    ) -> Result<(), Fault> {
        if let Some(segments) = &mut self.segments {
            while let Some(ready) = segments.report()? {
                wal.attach(ready.segment, ready.open);
                inputs.push(Input::WalSegmentReady { segment: ready.segment });
            }
        }
        if let Some(pages) = &mut self.pages {
            while let Some(report) = pages.report()? {
                inputs.push(match report {
                    PageReport::Synced { interval } => Input::PagesSynced { interval },
                    PageReport::MetaSynced { interval, commit_took } => {
                        program.observe(Histogram::BackendCommit, commit_took);
                        Input::MetaSynced { interval }
                    }
                    PageReport::StagingSynced { number, took } => {
                        program.observe(Histogram::SnapshotSync, took);
                        Input::StagingSynced { number }
                    }
                    PageReport::StagingOutOfSpace { number } => Input::StagingOutOfSpace { number },
                    PageReport::Installed => Input::PagesInstalled,
                    PageReport::PunchFailed { error } => {
                        let fields = [("error", json!(error))];
                        let message = "cannot return the disk space of free pages to the file \
                                       system; no data is affected, and the pages will be reused";
                        logger.warn(message, &fields);
                        continue;
                    }
                });
            }
        }
        if let Some(passwords) = &mut self.passwords {
            while let Some((number, outcome)) = passwords.report()? {
                inputs.push(Input::PasswordDone { number, outcome });
            }
        }
        if let Some(tokens) = &mut self.tokens {
            while let Some((number, outcome)) = tokens.report()? {
                inputs.push(Input::TokenDone { number, outcome });
            }
        }
        Ok(())
    }

    pub fn submit_segment_job(&mut self, job: SegmentJob) {
        self.segments.as_mut().expect("only a program with a WAL has segments").submit(job);
    }

    /// Adds a write to this step's batch.
    pub fn write_pages(&mut self, first: u64, bytes: PageBytes) {
        self.page_batch.push((first, bytes));
    }

    /// Submits `job` after the page writes batched so far.
    pub fn submit_page_job(&mut self, job: PageJob) {
        self.submit_page_batch();
        self.page_thread().submit(job);
    }

    pub fn submit_password_job(&mut self, number: u64, job: PasswordJob) -> Result<(), Fault> {
        let passwords = match &mut self.passwords {
            Some(passwords) => passwords,
            None => {
                let worker = PasswordWorker::new(self.password_cost);
                let thread = WorkerThread::start(worker, self.waker.clone());
                self.passwords.insert(thread.map_err(Fault::EventLoop)?)
            }
        };
        passwords.submit((number, job));
        Ok(())
    }

    pub fn submit_token_job(&mut self, number: u64, job: TokenJob) {
        self.tokens.as_mut().expect("token jobs require signing keys").submit((number, job));
    }

    /// Submits the step's remaining page writes, and a restore of the space reserve if one is due.
    #[inline]
    pub fn end_step(&mut self, now_us: u64) {
        self.submit_page_batch();
        if self.reserve.wants_restore(now_us) {
            self.submit_page_job(PageJob::RestoreReserve);
        }
    }

    #[inline]
    fn submit_page_batch(&mut self) {
        if !self.page_batch.is_empty() {
            let pages = std::mem::take(&mut self.page_batch);
            self.page_thread().submit(PageJob::Write { pages });
        }
    }

    fn page_thread(&mut self) -> &mut WorkerThread<PageWorker> {
        self.pages.as_mut().expect("only a program with a page file writes pages")
    }
}
