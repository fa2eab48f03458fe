//! The state of one watch, shared by the session that receives its events and the handle that its
//! creator holds.
//!
//! Invariants:
//! - A watch ends once, and keeps the first reason.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;

use net::grpc::status::CANCELLED;
use tokio::sync::Notify;

use super::error::CallError;
use super::model::Event;

/// The function that receives a watch's events.
pub(super) type OnEvent = Rc<RefCell<dyn FnMut(&Event<'_>)>>;

pub(super) struct Watcher {
    on_event: OnEvent,
    created_revision: Cell<Option<i64>>,
    failure: OnceCell<CallError>,
    changed: Notify,
}

impl Watcher {
    pub fn new(on_event: OnEvent) -> Watcher {
        let (created_revision, failure) = (Cell::new(None), OnceCell::new());
        Watcher { on_event, created_revision, failure, changed: Notify::new() }
    }

    pub fn on_created(&self, revision: i64) {
        self.created_revision.set(Some(revision));
        self.changed.notify_waiters();
    }

    pub fn on_event(&self, event: &Event<'_>) {
        (self.on_event.borrow_mut())(event);
    }

    /// The server has canceled the watch.
    pub fn on_canceled(&self, compact_revision: i64, reason: &str) {
        self.on_failure(match reason {
            _ if 0 < compact_revision => CallError::compacted(),
            "" => CallError::status(CANCELLED, "the server canceled the watch"),
            reason => CallError::status(CANCELLED, reason),
        });
    }

    pub fn on_failure(&self, error: CallError) {
        self.failure.get_or_init(|| error);
        self.changed.notify_waiters();
    }

    pub fn failure(&self) -> Option<CallError> {
        self.failure.get().cloned()
    }

    /// Waits until the server has created the watch, and returns the store's revision then.
    pub async fn created(&self) -> Result<i64, CallError> {
        loop {
            match (self.created_revision.get(), self.failure()) {
                (Some(revision), _) => return Ok(revision),
                (None, Some(error)) => return Err(error),
                (None, None) => self.changed.notified().await,
            }
        }
    }

    pub async fn ended(&self) -> CallError {
        loop {
            match self.failure() {
                Some(error) => return error,
                None => self.changed.notified().await,
            }
        }
    }
}
