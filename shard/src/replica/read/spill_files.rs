//! Passes the jobs of reads on their spill files to the driver, and the results back.
//!
//! Invariants:
//! - A file has at most one job in progress.
//! - A file is closed in the step in which its read ends or gives it up, for whatever reason.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use engine::mvcc::read::spill::{SpillJob, SpillPort, SpillResult};
use serde_json::json;

use crate::effect::{Effect, Effects};

/// A read's hold on its file, by number. It has none before its first job.
#[derive(Debug, Default)]
pub(super) struct SpillHandle(Option<Arc<u64>>);

/// The spill files of one replica.
#[derive(Debug, Default)]
pub(crate) struct SpillFiles {
    /// At most one per backup in progress.
    open: BTreeMap<u64, OpenFile>,
    last_number: u64,
}

#[derive(Debug, Default)]
struct OpenFile {
    holder: Weak<u64>,
    job: Option<SpillJob>,
    result: Option<SpillResult>,
    failure: Option<String>,
}

impl SpillFiles {
    /// Gives a read the result of its job, if that has arrived.
    pub(super) fn before_slice(&mut self, handle: &SpillHandle, port: &mut SpillPort) {
        if let Some(result) = handle.0.as_ref().and_then(|number| self.file(number).result.take()) {
            port.on_done(result);
        }
    }

    /// Takes a read's next job, or the file that it has given up.
    pub(super) fn after_slice(&mut self, handle: &mut SpillHandle, port: &mut SpillPort) {
        if let Some(job) = port.take_job() {
            let number = handle.0.get_or_insert_with(|| {
                self.last_number += 1;
                Arc::new(self.last_number)
            });
            let file = self.open.entry(**number).or_default();
            (file.holder, file.job) = (Arc::downgrade(number), Some(job));
        } else if let Some(failure) = port.take_failure() {
            let number = handle.0.take().expect("only a file that was used can fail");
            self.file(&number).failure = Some(failure);
        }
    }

    /// A job has ended. Its read may be gone.
    pub(super) fn on_done(&mut self, number: u64, result: SpillResult) {
        if let Some(file) = self.open.get_mut(&number) {
            file.result = Some(result);
        }
    }

    /// Starts the step's jobs, and closes the files that no read holds.
    #[inline]
    pub fn run(&mut self, fx: &mut Effects) {
        if !self.open.is_empty() {
            self.review(fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn review(&mut self, fx: &mut Effects) {
        self.open.retain(|&number, file| {
            if let Some(failure) = file.failure.take() {
                let message = "a backup cannot use a temporary file in the data directory; it \
                               continues more slowly without one";
                fx.warn(message, vec![("error", json!(failure))]);
            }
            let is_held = 0 < file.holder.strong_count();
            if !is_held {
                fx.push(Effect::SpillClose { number });
            } else if let Some(job) = file.job.take() {
                fx.push(Effect::Spill { number, job });
            }
            is_held
        });
    }

    fn file(&mut self, number: &u64) -> &mut OpenFile {
        self.open.get_mut(number).expect("a file is listed until it is dropped")
    }
}
