//! Watches on the client side: the stream that a user reads, and the table that recreates each
//! watch after a reconnect.
//!
//! Invariants:
//! - A message holds complete revisions, in order.
//! - A watch resumes after the last revision delivered (`next_revision`), however often the
//!   connection fails.
//! - The credit granted to the server plus the bytes queued for the user equals the watch's window.
//!
//! Source: docs/format/wire.md.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::EventList;
use api::wire::{Malformed, Request, WatchCreateRequest, WatchFilter, events_cost_bytes};
use tokio::sync::{mpsc, oneshot};

use crate::client::ResponseHeader;
use crate::connection::Connection;
use crate::error::{Error, UNAVAILABLE};
use crate::shared::Shared;
use crate::txn::prefix_end;

/// Describes a watch for [`Client::watch`](crate::Client::watch).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchRequest {
    /// The key to watch, or the first key of the range.
    pub key: Vec<u8>,
    /// The exclusive end of the range. Empty selects only `key`; a single zero byte selects every
    /// key from `key` on.
    pub range_end: Vec<u8>,
    /// The first revision to report. 0 means the next revision.
    pub start_revision: i64,
    /// Whether the server sends periodic progress notifications while there are no events.
    pub progress_notify: bool,
    /// Whether each event includes the previous key-value.
    pub prev_kv: bool,
    /// Which kinds of event to report.
    pub filter: WatchFilter,
}

impl WatchRequest {
    /// Watches future changes to one key.
    pub fn key(key: impl Into<Vec<u8>>) -> WatchRequest {
        WatchRequest { key: key.into(), ..WatchRequest::default() }
    }

    /// Watches future changes to all keys that start with `prefix`. An empty prefix selects every
    /// key.
    pub fn prefix(prefix: impl Into<Vec<u8>>) -> WatchRequest {
        let mut key = prefix.into();
        let range_end = prefix_end(&key);
        if key.is_empty() {
            key.push(0);
        }
        WatchRequest { key, range_end, ..WatchRequest::default() }
    }

    /// Starts the watch at `revision`, inclusive. Past events are replayed unless they have been
    /// compacted.
    #[must_use]
    pub fn from_revision(mut self, revision: i64) -> WatchRequest {
        self.start_revision = revision;
        self
    }
}

/// One message of a watch: the events of one or more complete revisions, or a progress
/// notification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchMessage {
    /// The store's revision when the message was sent. It may be later than the last event's
    /// revision. In a progress notification, all events up to this revision have been delivered.
    pub revision: i64,
    /// The events in revision order. Empty in a progress notification.
    pub events: EventList,
}

impl WatchMessage {
    /// Whether this is a progress notification, which has no events.
    pub fn is_progress(&self) -> bool {
        self.events.is_empty()
    }
}

/// The messages of one watch. Created by [`Client::watch`](crate::Client::watch). Dropping the
/// stream cancels the watch.
pub struct WatchStream {
    shared: Arc<Shared>,
    key: u64,
    header: ResponseHeader,
    messages: mpsc::UnboundedReceiver<Result<WatchMessage, Error>>,
    /// Keeps the client's connection open while the stream exists.
    _client: crate::client::Client,
}

impl WatchStream {
    pub(crate) fn new(
        client: crate::client::Client,
        shared: Arc<Shared>,
        key: u64,
        messages: mpsc::UnboundedReceiver<Result<WatchMessage, Error>>,
    ) -> WatchStream {
        let header = ResponseHeader::default();
        WatchStream { shared, key, header, messages, _client: client }
    }

    pub(crate) fn on_created(&mut self, header: ResponseHeader) {
        self.header = header;
    }

    /// The header of the response that created the watch. A watch without a start revision reports
    /// the events after this header's revision.
    pub fn header(&self) -> ResponseHeader {
        self.header
    }

    /// Waits for the next message. This method is cancel safe.
    ///
    /// An error, such as [`Error::Compacted`], ends the watch. Later calls return `None`.
    pub async fn next(&mut self) -> Option<Result<WatchMessage, Error>> {
        let message = self.messages.recv().await;
        if let Some(Ok(message)) = &message
            && !message.is_progress()
        {
            self.shared.on_watch_read(self.key, events_cost_bytes(&message.events));
        }
        message
    }

    /// Requests a progress notification, which arrives through [`WatchStream::next`] once the watch
    /// has caught up. The request is lost if the client is disconnected.
    pub fn request_progress(&self) {
        self.shared.request_watch_progress(self.key);
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.shared.close_watch(self.key);
    }
}

/// The state of one watch. It outlives connections.
pub(crate) struct WatchEntry {
    request: WatchRequest,
    /// The first revision that has not been delivered. For a watch without a start revision it is 0
    /// until the server has created the watch.
    next_revision: i64,
    messages: mpsc::UnboundedSender<Result<WatchMessage, Error>>,
    created: Option<oneshot::Sender<Result<ResponseHeader, Error>>>,
    /// The generation of the connection that carries the watch, and the watch's ID on it.
    attachment: Option<(u64, u64)>,
    queued_bytes: i64,
}

/// All watches of a client.
#[derive(Default)]
pub(crate) struct WatchTable {
    entries: BTreeMap<u64, WatchEntry>,
    key_last: u64,
}

/// A new watch's key in the table, its message channel, and a channel for the result of its
/// creation.
pub(crate) type OpenedWatch = (
    u64,
    mpsc::UnboundedReceiver<Result<WatchMessage, Error>>,
    oneshot::Receiver<Result<ResponseHeader, Error>>,
);

impl WatchTable {
    pub(crate) fn open(&mut self, request: WatchRequest) -> OpenedWatch {
        // The channel needs no bound, because credit limits the events that the server sends.
        let (messages, messages_receiver) = mpsc::unbounded_channel();
        let (created, created_receiver) = oneshot::channel();
        self.key_last += 1;
        let entry = WatchEntry {
            next_revision: request.start_revision,
            request,
            messages,
            created: Some(created),
            attachment: None,
            queued_bytes: 0,
        };
        self.entries.insert(self.key_last, entry);
        (self.key_last, messages_receiver, created_receiver)
    }

    /// Creates every detached watch on `connection`.
    pub(crate) fn attach_all(&mut self, connection: &mut Connection, window_bytes: i64) {
        let mut too_large = Vec::new();
        for (key, entry) in &mut self.entries {
            if entry.attachment.is_some() {
                continue;
            }
            let request = Request::WatchCreate(WatchCreateRequest {
                key: &entry.request.key,
                range_end: &entry.request.range_end,
                start_revision: entry.next_revision,
                credit_bytes: (window_bytes - entry.queued_bytes).max(0),
                progress_notify: entry.request.progress_notify,
                prev_kv: entry.request.prev_kv,
                filter: entry.request.filter,
            });
            match connection.open_watch(&request, *key) {
                Some(id) => entry.attachment = Some((connection.generation, id)),
                None => too_large.push(*key),
            }
        }
        for key in too_large {
            self.end(key, crate::shared::request_too_large());
        }
    }

    /// Cancels every watch on `connection` and marks it as detached, so that it is created again on
    /// another connection.
    pub(crate) fn detach_all(&mut self, connection: &mut Connection) {
        for (id, key) in std::mem::take(&mut connection.watch_keys) {
            connection.session.watch_cancel(id);
            if let Some(entry) = self.entries.get_mut(&key) {
                assert_eq!(entry.attachment, Some((connection.generation, id)));
                entry.attachment = None;
            }
        }
        connection.outgoing.notify_one();
    }

    /// Marks a watch that the server has dropped as detached, so that it is created again.
    pub(crate) fn detach(&mut self, key: u64) {
        if let Some(entry) = self.entries.get_mut(&key) {
            entry.attachment = None;
        }
    }

    /// Ends every watch with `error`.
    pub(crate) fn end_all(&mut self, error: &Error) {
        for key in self.entries.keys().copied().collect::<Vec<_>>() {
            self.end(key, error.clone());
        }
    }

    /// The generation of the connection that carries a watch, and the watch's ID on it.
    pub(crate) fn attachment(&self, key: u64) -> Option<(u64, u64)> {
        self.entries.get(&key)?.attachment
    }

    pub(crate) fn remove(&mut self, key: u64) -> Option<(u64, u64)> {
        self.entries.remove(&key)?.attachment
    }

    pub(crate) fn on_created(&mut self, key: u64, header: ResponseHeader) {
        let Some(entry) = self.entries.get_mut(&key) else {
            return;
        };
        if entry.next_revision == 0 {
            entry.next_revision = header.revision + 1;
        }
        if let Some(created) = entry.created.take() {
            // The caller may have stopped waiting. Dropping its stream then removes the watch.
            let _ = created.send(Ok(header));
        }
    }

    pub(crate) fn on_events(&mut self, key: u64, revision: i64, events: EventList) {
        let Some(entry) = self.entries.get_mut(&key) else {
            return;
        };
        let Some(last) = events.iter().last().map(|event| event.kv.mod_revision) else {
            return;
        };
        entry.queued_bytes += events_cost_bytes(&events);
        let first = events.iter().next().map_or(last, |event| event.kv.mod_revision);
        if first < entry.next_revision || last < first {
            self.end(key, Error::Protocol(Malformed::Field("event revision")));
            return;
        }
        entry.next_revision = last + 1;
        // The stream may already have been dropped.
        let _ = entry.messages.send(Ok(WatchMessage { revision, events }));
    }

    pub(crate) fn on_progress(&mut self, key: u64, revision: i64) {
        let Some(entry) = self.entries.get_mut(&key) else {
            return;
        };
        entry.next_revision = entry.next_revision.max(revision + 1);
        let events = EventList::default();
        let _ = entry.messages.send(Ok(WatchMessage { revision, events }));
    }

    pub(crate) fn on_canceled(&mut self, key: u64, compact_revision: i64, reason: &str) {
        let error = if 0 < compact_revision {
            Error::Compacted { compact_revision }
        } else {
            Error::WatchCanceled { reason: reason.to_owned() }
        };
        self.end(key, error);
    }

    /// Handles an error for a watch. An established watch is retried later if the server is only
    /// unavailable; any other error ends the watch.
    pub(crate) fn on_error(&mut self, key: u64, code: u32, message: String) {
        match self.entries.get_mut(&key) {
            Some(entry) if entry.created.is_none() && code == UNAVAILABLE => {
                entry.attachment = None
            }
            _ => self.end(key, Error::Status { code, message }),
        }
    }

    /// Records that the user has read a message. Returns the connection generation and watch ID
    /// that get the credit back.
    pub(crate) fn on_read(&mut self, key: u64, cost_bytes: i64) -> Option<(u64, u64)> {
        let entry = self.entries.get_mut(&key)?;
        entry.queued_bytes -= cost_bytes;
        assert!(0 <= entry.queued_bytes);
        entry.attachment
    }

    fn end(&mut self, key: u64, error: Error) {
        let Some(entry) = self.entries.remove(&key) else {
            return;
        };
        match entry.created {
            Some(created) => drop(created.send(Err(error))),
            None => drop(entry.messages.send(Err(error))),
        }
    }
}
