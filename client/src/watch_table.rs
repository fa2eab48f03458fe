//! The client's table of watches. It routes events to each watch's stream, and remembers where each
//! watch must resume after a reconnect.
//!
//! Invariants:
//! - Each message on a watch's stream holds complete revisions, in order.
//! - A watch resumes after the last revision delivered, however often the connection fails.
//! - A watch's *credit* is the number of bytes that the server may still send for it. The credit
//!   equals the watch's flow-control window minus the bytes that the user has not read yet.
//!
//! Source: docs/format/wire.md.

use std::collections::BTreeMap;

use api::EventList;
use api::wire::{Malformed, Request, WatchCreateRequest, events_cost_bytes};
use tokio::sync::{mpsc, oneshot};

use crate::error::{Error, UNAVAILABLE, request_too_large};
use crate::response::ResponseHeader;
use crate::watch::{WatchMessage, WatchRequest};

/// The state of one watch. It outlives connections.
pub(crate) struct WatchEntry {
    request: WatchRequest,
    shard: Option<u16>,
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

/// The result of queueing the creation of a watch on a connection.
pub(crate) enum Opened {
    WithId(u64),
    /// The connection has not logged in to the watch's shard yet.
    NotYet,
    TooLarge,
}

impl WatchTable {
    pub(crate) fn open(&mut self, shard: Option<u16>, request: WatchRequest) -> OpenedWatch {
        // The channel needs no bound, because credit limits the events that the server sends.
        let (messages, messages_receiver) = mpsc::unbounded_channel();
        let (created, created_receiver) = oneshot::channel();
        self.key_last += 1;
        let entry = WatchEntry {
            next_revision: request.start_revision,
            request,
            shard,
            messages,
            created: Some(created),
            attachment: None,
            queued_bytes: 0,
        };
        self.entries.insert(self.key_last, entry);
        (self.key_last, messages_receiver, created_receiver)
    }

    /// Creates every detached watch on the connection with this generation. `open` gets a watch's
    /// shard, its request and its key.
    pub(crate) fn attach_all(
        &mut self,
        generation: u64,
        window_bytes: i64,
        mut open: impl FnMut(Option<u16>, &Request<'_>, u64) -> Opened,
    ) {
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
            match open(entry.shard, &request, *key) {
                Opened::WithId(id) => entry.attachment = Some((generation, id)),
                Opened::NotYet => {}
                Opened::TooLarge => too_large.push(*key),
            }
        }
        for key in too_large {
            self.end(key, request_too_large());
        }
    }

    /// Marks a watch as detached from the connection with this generation, where it had the ID
    /// `id`. The next `attach_all` creates it again.
    pub(crate) fn detach(&mut self, key: u64, generation: u64, id: u64) {
        if let Some(entry) = self.entries.get_mut(&key) {
            assert_eq!(entry.attachment, Some((generation, id)));
            entry.attachment = None;
        }
    }

    /// Ends every watch with `error`.
    pub(crate) fn end_all(&mut self, error: &Error) {
        for key in self.entries.keys().copied().collect::<Vec<_>>() {
            self.end(key, error.clone());
        }
    }

    /// Ends the watches of one shard that wait for a connection.
    pub(crate) fn end_detached(&mut self, shard: u16, error: &Error) {
        let is_affected = |it: &WatchEntry| it.shard == Some(shard) && it.attachment.is_none();
        let affected = self.entries.iter().filter(|(_, entry)| is_affected(entry));
        for key in affected.map(|(key, _)| *key).collect::<Vec<_>>() {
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
