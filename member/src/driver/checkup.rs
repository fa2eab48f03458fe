//! Connects core 0 with the thread that makes the checkups (`shard/src/checkup.rs`).
//!
//! Invariant: only the latest request and the latest report are kept, so neither side ever waits.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use crossbeam::sync::Unparker;
use shard::checkup::{Report, Request};

use super::waker::Waker;

/// What the two pass to each other. Clones share it.
#[derive(Clone, Debug)]
pub struct Mailbox {
    contents: Arc<Mutex<Contents>>,
    /// Spares the core the lock, whenever any other thread wakes it.
    has_report: Arc<AtomicBool>,
    thread: Unparker,
    core: Waker,
}

#[derive(Debug, Default)]
struct Contents {
    request: Option<Request>,
    report: Option<Report>,
    metrics: String,
}

impl Mailbox {
    pub(crate) fn new(thread: Unparker, core: Waker) -> Mailbox {
        Mailbox { contents: Arc::default(), has_report: Arc::default(), thread, core }
    }

    pub(super) fn request(&self, request: Request) {
        self.lock().request = Some(request);
        self.thread.unpark();
    }

    pub(crate) fn take_request(&self) -> Option<Request> {
        self.lock().request.take()
    }

    pub(crate) fn report(&self, report: Report, metrics: String) {
        let mut contents = self.lock();
        (contents.report, contents.metrics) = (Some(report), metrics);
        self.has_report.store(true, Ordering::Release);
        drop(contents);
        self.core.wake();
    }

    pub(super) fn take_report(&self) -> Option<Report> {
        let mut contents = self.has_report.load(Ordering::Acquire).then(|| self.lock())?;
        self.has_report.store(false, Ordering::Release);
        contents.report.take()
    }

    /// The text of the last checkup's metrics.
    pub(super) fn metrics(&self) -> String {
        self.lock().metrics.clone()
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().expect("a panic ends the process")
    }
}
