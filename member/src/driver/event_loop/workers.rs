//! Owns the worker threads of one event loop, passes blocking jobs to them, and turns their results
//! into inputs for the loop's state machine.
//!
//! Invariants:
//! - Jobs on the page file reach their thread in the order in which the state machine requested
//!   them. Consecutive page writes from one call of the state machine are sent as one job.

use std::io;

use api::keyspace::HostedId;
use engine::page::checkpoint::PageBytes;
use serde_json::json;
use shard::effect::{DigestJob, PasswordJob, TokenJob};
use shard::input::Input;
use shard::metrics::Histogram;

use crate::base::error::Fault;
use crate::base::log::Logger;
use crate::base::syncs;
use crate::driver::pages::page_worker::{PageJob, PageReport, PageWorker};
use crate::driver::pages::space_reserve::ReserveMonitor;
use crate::driver::waker::Waker;
use crate::driver::wal::files::{SegmentJob, SegmentReport, SegmentWorker};
use crate::driver::wal::writer::WalWriter;
use crate::driver::workers::digest::DigestWorker;
use crate::driver::workers::optional::OptionalWorker;
use crate::driver::workers::password::PasswordWorker;
use crate::driver::workers::scrape::Scrapes;
use crate::driver::workers::shared::SharedWorker;
use crate::driver::workers::spill::{SpillRequest, Spills};
use crate::driver::workers::thread::WorkerThread;
use crate::driver::workers::token::TokenWorker;
use crate::driver::{CoreParts, Program, of_group};

/// The worker threads of one core. Dropping this waits for their remaining jobs.
pub(super) struct Workers {
    /// Present if the core has a WAL.
    segments: Option<WorkerThread<SegmentWorker>>,
    /// Present if the core has a page file.
    pages: Option<WorkerThread<PageWorker>>,
    passwords: SharedWorker<PasswordWorker>,
    tokens: SharedWorker<TokenWorker>,
    spills: Spills,
    digests: OptionalWorker<DigestWorker>,
    scrapes: Scrapes,
    /// The page writes of this step that have not been submitted yet.
    page_batch: Vec<(u64, PageBytes)>,
    reserve: ReserveMonitor,
    waker: Waker,
}

impl Workers {
    /// Takes the workers out of `parts` and starts the threads for files.
    pub fn start(parts: &mut CoreParts, waker: &Waker) -> io::Result<Workers> {
        let start = |worker| WorkerThread::start(worker, waker.clone());
        let segments = parts.segments.take().map(start).transpose()?;
        let start = |worker| WorkerThread::start(worker, waker.clone());
        let pages = parts.pages.take().map(start).transpose()?;
        Ok(Workers {
            segments,
            pages,
            passwords: SharedWorker::new(Some(PasswordWorker::new(parts.password_cost))),
            tokens: SharedWorker::new(parts.token_keys.take().map(TokenWorker)),
            spills: Spills::new(parts.space_reserve.clone(), parts.mesh.client_slots().clone()),
            digests: OptionalWorker::new(DigestWorker),
            scrapes: Scrapes::new(parts),
            page_batch: Vec::new(),
            reserve: ReserveMonitor::new(parts.space_reserve.clone()),
            waker: waker.clone(),
        })
    }

    /// Whether file jobs are waiting for queue capacity. Taking reports moves them along.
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

    /// Takes the next report about the core's own page file, if any.
    pub fn next_page_report(&mut self) -> Result<Option<PageReport>, Fault> {
        self.pages.as_mut().map_or(Ok(None), WorkerThread::report)
    }

    /// Appends an input for each other finished job, and attaches prepared segments to `wal`.
    pub fn collect_reports(
        &mut self,
        wal: &mut dyn WalWriter,
        inputs: &mut Vec<Input>,
    ) -> Result<(), Fault> {
        if let Some(segments) = &mut self.segments {
            while let Some(report) = segments.report()? {
                inputs.push(match report {
                    SegmentReport::Ready(ready) => {
                        wal.attach(ready.segment, ready.open);
                        Input::WalSegmentReady { segment: ready.segment }
                    }
                    SegmentReport::Refused => Input::WalSegmentRefused,
                    SegmentReport::DeletionsSynced => Input::WalDeletionsSynced,
                });
            }
        }
        while let Some((group, (number, outcome))) = self.passwords.report()? {
            inputs.push(of_group(group, Input::PasswordDone { number, outcome }));
        }
        while let Some((group, (number, outcome))) = self.tokens.report()? {
            inputs.push(of_group(group, Input::TokenDone { number, outcome }));
        }
        while let Some(input) = self.spills.report()? {
            inputs.push(input);
        }
        while let Some(input) = self.digests.report()? {
            inputs.push(input);
        }
        self.scrapes.collect(inputs, &self.waker)
    }

    pub fn submit_scrape(&mut self, token: u64) -> Result<(), Fault> {
        self.scrapes.submit(token, &self.waker)
    }

    pub fn submit_digest_job(
        &mut self,
        group: Option<HostedId>,
        number: u64,
        job: DigestJob,
    ) -> Result<(), Fault> {
        self.digests.submit((group, number, job), &self.waker)
    }

    pub fn submit_spill_request(&mut self, request: SpillRequest) {
        self.spills.submit(request, &self.waker);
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

    pub fn submit_password_job(
        &mut self,
        group: Option<HostedId>,
        number: u64,
        job: PasswordJob,
    ) -> Result<(), Fault> {
        self.passwords.submit(group, (number, job), &self.waker)
    }

    pub fn submit_token_job(
        &mut self,
        group: Option<HostedId>,
        number: u64,
        job: TokenJob,
    ) -> Result<(), Fault> {
        self.tokens.submit(group, (number, job), &self.waker)
    }

    /// Submits the step's remaining page writes, and a restore of the space reserve if one is due.
    /// A core without a page file of its own leaves that to the others.
    #[inline]
    pub fn end_step(&mut self, now_us: u64) {
        self.submit_page_batch();
        if self.reserve.wants_restore(now_us) && self.pages.is_some() {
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

/// The input that reports a finished job on a page file, if the program needs one.
pub(super) fn completion_of(
    report: PageReport,
    program: &impl Program,
    logger: &Logger,
) -> Option<Input> {
    Some(match report {
        PageReport::PieceWritten => Input::PieceWritten,
        PageReport::Synced { interval } => Input::PagesSynced { interval },
        PageReport::MetaSynced { interval, commit_took } => {
            if !syncs::are_skipped() {
                program.observe(Histogram::BackendCommit, commit_took);
            }
            Input::MetaSynced { interval }
        }
        PageReport::StagingSynced { number, took } => {
            program.observe(Histogram::SnapshotSync, took);
            Input::StagingSynced { number }
        }
        PageReport::StagingOutOfSpace { number } => Input::StagingOutOfSpace { number },
        PageReport::ReserveExtended { size_bytes } => Input::ReserveExtended { size_bytes },
        PageReport::Installed => Input::PagesInstalled,
        PageReport::Erased { error } => {
            if let Some(error) = &error {
                let message = "cannot erase free pages, so they may keep deleted values; free some \
                               disk space, or check this disk, and run `corestone ctl defrag` again";
                logger.warn(message, &[("error", json!(error))]);
            }
            Input::PagesErased { is_erased: error.is_none() }
        }
        PageReport::PunchFailed { error } => {
            let message = "cannot return the disk space of free pages to the file system; no data \
                           is affected, and the pages will be reused";
            logger.warn(message, &[("error", json!(error))]);
            return None;
        }
    })
}
