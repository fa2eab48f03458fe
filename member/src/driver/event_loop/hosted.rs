//! Carries out an event loop's I/O requests for its *hosted* groups, the Raft groups of keyspaces that
//! were created at run time, and passes the results to the loop's state machine.
//!
//! Invariant: a group's map is large enough for the pages that a completion makes readable before the
//! state machine sees that completion.

use api::keyspace::HostedId;
use shard::effect::Effect;
use shard::input::Input;

use super::Core;
use super::workers::completion_of;
use crate::base::error::Fault;
use crate::driver::pages::hosted::{HostedStores, StoreEvent};
use crate::driver::pages::page_worker::{PageJob, PageReport};
use crate::driver::pages::reads::read::Purpose;
use crate::driver::workers::spill::SpillRequest;
use crate::driver::{Program, of_group};

impl<P: Program> Core<P> {
    pub(super) fn stores(&mut self) -> &mut HostedStores {
        self.stores.as_mut().expect("only a core with a directory for groups hosts them")
    }

    /// Starts an effect on the files of a replica, or a job for it. `None` is the core's own replica.
    pub(super) fn submit_for_replica(
        &mut self,
        group: Option<HostedId>,
        effect: Effect,
    ) -> Result<(), Fault> {
        match (effect, group) {
            (Effect::PageFetch { first, count, is_background }, _) => {
                self.reads.queue(group, Purpose::Fetch { is_background }, first, count);
            }
            (Effect::PageRead { id, first, count }, _) => {
                self.reads.queue(group, Purpose::Copy(id), first, count);
            }
            (Effect::Spill { number, job }, _) => {
                self.workers.submit_spill_request(SpillRequest::Perform((group, number), job));
            }
            (Effect::SpillClose { number }, _) => {
                self.workers.submit_spill_request(SpillRequest::Close((group, number)));
            }
            (Effect::Digest { number, job }, _) => {
                self.workers.submit_digest_job(group, number, job)?;
            }
            (Effect::Password { number, job }, _) => {
                self.workers.submit_password_job(group, number, job)?;
            }
            (Effect::Token { number, job }, _) => {
                self.workers.submit_token_job(group, number, job)?;
            }
            (Effect::PageWrite { first, bytes }, None) => self.workers.write_pages(first, bytes),
            (Effect::PageWrite { first, bytes }, Some(group)) => {
                self.stores().write_pages(group, first, bytes);
            }
            (effect, None) => self.workers.submit_page_job(page_job_of(effect)),
            (effect, Some(group)) => self.stores().submit(group, page_job_of(effect)),
        }
        Ok(())
    }

    /// Appends an input for each finished job on a page file, and hands the program the files that were opened.
    pub(super) fn collect_store_events(&mut self, now_us: u64) -> Result<(), Fault> {
        while let Some(report) = self.workers.next_page_report()? {
            self.on_page_report(None, report);
        }
        while let Some(stores) = &mut self.stores
            && let Some((group, event)) = stores.next_event(now_us)?
        {
            match event {
                StoreEvent::Opened(map, meta_pages) => {
                    self.reads.add_group(group, map.shared());
                    self.major_faults.begin_for_hosted(now_us);
                    self.program.on_store_opened(group, map, meta_pages);
                }
                StoreEvent::Pages(report) => self.on_page_report(Some(group), report),
                StoreEvent::Refused => self.program.on_store_refused(group),
                StoreEvent::Removed => self.inputs.push(Input::StoreRemoved { group }),
            }
        }
        Ok(())
    }

    fn on_page_report(&mut self, group: Option<HostedId>, report: PageReport) {
        if self.reads.file_of(group).is_some_and(|file| file.has_larger_map())
            && let Some(map) = self.program.page_map(group)
        {
            map.switch_to_larger();
        }
        let input = completion_of(report, &self.program, &self.context.logger);
        self.inputs.extend(input.map(|input| of_group(group, input)));
    }
}

fn page_job_of(effect: Effect) -> PageJob {
    match effect {
        Effect::EndPiece => PageJob::EndPiece,
        Effect::PageSync { interval } => PageJob::Sync { interval },
        Effect::ExtendReserve { size_bytes } => PageJob::ExtendReserve { size_bytes },
        Effect::MetaWrite { interval, slot, bytes } => PageJob::Meta { interval, slot, bytes },
        Effect::PunchHole { first, pages } => PageJob::Punch { runs: vec![(first, pages)] },
        Effect::PagesErase { runs, is_last } => PageJob::Erase { runs, is_last },
        Effect::MapCached { pages } => PageJob::MapCached { pages },
        Effect::StagingWrite { first, bytes, is_urgent } => {
            PageJob::StagingWrite { first, bytes, is_urgent }
        }
        Effect::StagingSync { number } => PageJob::StagingSync { number },
        Effect::CheckInstallSpace { runs, checkpoint_pages } => {
            PageJob::CheckSpace { runs, snapshot_pages: checkpoint_pages }
        }
        Effect::PagesInstall { runs, checkpoint_pages } => {
            PageJob::Install { runs, snapshot_pages: checkpoint_pages }
        }
        Effect::StagingDiscard => PageJob::StagingDiscard,
        other => unreachable!("{other:?} is not an effect of a replica"),
    }
}
