//! Performs a core's jobs on spill files, on a thread that the first job starts.
//!
//! Invariants:
//! - No failure ends the process. Without a thread or a descriptor, a job fails as on a full disk.
//! - Each open file holds a descriptor slot, which clients then cannot take.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use api::keyspace::HostedId;
use engine::mvcc::read::spill::{SpillJob, SpillResult};
use shard::input::Input;

use super::thread::{Worker, WorkerThread};
use crate::base::error::Fault;
use crate::driver::net::slots::{ClientSlot, ClientSlots};
use crate::driver::of_group;
use crate::driver::pages::space_reserve::SpaceReserve;
use crate::driver::pages::spill_file::SpillFile;
use crate::driver::waker::Waker;

/// A file's hosted group, or `None` for the core's own keyspace, and its number there.
type FileId = (Option<HostedId>, u64);

/// What the core asks of the thread.
pub(crate) enum SpillRequest {
    Perform(FileId, SpillJob),
    Close(FileId),
    /// Close the files of a group that was dropped.
    CloseAll(HostedId),
}

/// The core's handle to the thread.
pub(crate) struct Spills {
    reserve: Option<Arc<SpaceReserve>>,
    slots: Arc<ClientSlots>,
    thread: Option<WorkerThread<SpillWorker>>,
    /// The completions of the jobs for which there was no thread.
    refused: Vec<Input>,
}

impl Spills {
    pub fn new(reserve: Option<Arc<SpaceReserve>>, slots: Arc<ClientSlots>) -> Spills {
        Spills { reserve, slots, thread: None, refused: Vec::new() }
    }

    pub fn submit(&mut self, request: SpillRequest, waker: &Waker) {
        if let (None, SpillRequest::Perform(id, _)) = (&self.thread, &request) {
            let reserve = self.reserve.clone().expect("a core with a store has the reserve");
            let worker = SpillWorker { reserve, slots: self.slots.clone(), files: BTreeMap::new() };
            self.thread = WorkerThread::start(worker, waker.clone()).ok();
            if self.thread.is_none() {
                let cause = "no thread can be started; raise the limit on tasks";
                self.refused.push(completion(*id, Err(cause.to_owned())));
                waker.wake();
            }
        }
        if let Some(thread) = &mut self.thread {
            thread.submit(request);
        }
    }

    /// Takes the next completion, if any.
    #[inline]
    pub fn report(&mut self) -> Result<Option<Input>, Fault> {
        match &mut self.thread {
            Some(thread) if self.refused.is_empty() => thread.report(),
            _ => Ok(self.refused.pop()),
        }
    }
}

struct SpillWorker {
    reserve: Arc<SpaceReserve>,
    slots: Arc<ClientSlots>,
    files: BTreeMap<FileId, (SpillFile, ClientSlot)>,
}

impl SpillWorker {
    fn perform(&mut self, id: FileId, job: SpillJob) -> SpillResult {
        let (file, _) = match self.files.entry(id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let cause = "no file descriptor is free; raise the limit on open files";
                let slot = self.slots.take().ok_or(cause)?;
                new.insert((SpillFile::new(self.reserve.spills().clone()), slot))
            }
        };
        file.perform(job, self.reserve.plenty_bytes())
    }
}

impl Worker for SpillWorker {
    type Job = SpillRequest;
    type Report = Input;
    const NAME: &'static str = "spill";

    fn work(&mut self, request: SpillRequest) -> Result<Option<Input>, Fault> {
        match request {
            SpillRequest::Perform(id, job) => {
                return Ok(Some(completion(id, self.perform(id, job))));
            }
            SpillRequest::Close(id) => drop(self.files.remove(&id)),
            SpillRequest::CloseAll(group) => self.files.retain(|(of, _), _| *of != Some(group)),
        }
        Ok(None)
    }
}

fn completion((group, number): FileId, result: SpillResult) -> Input {
    of_group(group, Input::SpillDone { number, result })
}
