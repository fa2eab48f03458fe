//! The client's table of watches. It routes events to each watch's stream, and remembers where each
//! watch must resume after a reconnect.
//!
//! Invariants:
//! - Each message on a watch's stream holds complete revisions, in order.
//! - A watch resumes after the last revision delivered, however often the connection fails.
//! - A quiet watch is *refreshed*: the client asks for its progress, so that it can resume after a
//!   compaction. The user does not get those notices.
//! - A watch's *credit* is the number of bytes that the server may still send for it. The credit
//!   equals the watch's flow-control window minus the bytes that the user has not read yet.
//!
//! Source: docs/format/wire.md.

use std::collections::{BTreeMap, BTreeSet};

use api::EventList;
use api::status::{NO_LEADER, STOPPED};
use api::wire::{Malformed, Request, WatchCreateRequest, WireResponseHeader, events_cost_bytes};
use tokio::sync::{mpsc, oneshot};

use crate::error::{Error, UNAVAILABLE, request_too_large};
use crate::history::{Evidence, History};
use crate::refresh::Idleness;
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
    requires_leader: bool,
    /// The requester of the next progress notification.
    requester: Option<Requester>,
    idleness: Idleness,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Requester {
    User,
    Client,
}

/// All watches of a client.
#[derive(Default)]
pub(crate) struct WatchTable {
    entries: BTreeMap<u64, WatchEntry>,
    key_last: u64,
    histories: BTreeMap<Option<u16>, History>,
    /// A message has had a revision whose history ID is unknown.
    pub(crate) lacks_history_id: bool,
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
            requester: None,
            idleness: Idleness::default(),
            request,
            shard,
            messages,
            created: Some(created),
            attachment: None,
            queued_bytes: 0,
            requires_leader: false,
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
        may_resume: bool,
        mut open: impl FnMut(Option<u16>, &Request<'_>, u64) -> Opened,
    ) {
        let mut too_large = Vec::new();
        for (key, entry) in &mut self.entries {
            if entry.attachment.is_some()
                || (entry.created.is_none() && !may_resume)
                || self.histories.entry(entry.shard).or_default().needs_proof()
            {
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
                Opened::WithId(id) => {
                    (entry.attachment, entry.requester) = (Some((generation, id)), None);
                    entry.idleness = Idleness::default();
                }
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
        self.end_where(error, |_| true);
    }

    /// Ends the watches of one shard that wait for a connection. Established ones outlast a transient error.
    pub(crate) fn end_detached(&mut self, shard: u16, error: &Error) {
        self.end_where(error, |it| {
            it.shard == Some(shard)
                && it.attachment.is_none()
                && (it.created.is_some() || !error.is_transient())
        });
    }

    pub(crate) fn require_leader(&mut self, key: u64) {
        self.entries.entry(key).and_modify(|entry| entry.requires_leader = true);
    }

    /// Ends the watches that require a leader in the shards that no member serves. Returns their attachments.
    pub(crate) fn end_leaderless(
        &mut self,
        is_unserved: impl Fn(Option<u16>) -> bool,
    ) -> Vec<(u64, u64)> {
        self.end_where(&Error::from_status(&NO_LEADER), |it| {
            it.requires_leader && is_unserved(it.shard)
        })
    }

    fn end_where(
        &mut self,
        error: &Error,
        is_affected: impl Fn(&WatchEntry) -> bool,
    ) -> Vec<(u64, u64)> {
        let affected = self.entries.iter().filter(|(_, entry)| is_affected(entry));
        let (keys, attachments): (Vec<u64>, Vec<_>) =
            affected.map(|(key, entry)| (*key, entry.attachment)).unzip();
        keys.into_iter().for_each(|key| self.end(key, error.clone()));
        attachments.into_iter().flatten().collect()
    }

    /// The client has a new connection, on which the shards with watches need a proof.
    pub(crate) fn on_connected(&mut self, is_other_cluster: bool) {
        let watched: BTreeSet<_> = self.entries.values().map(|entry| entry.shard).collect();
        self.histories.retain(|shard, _| watched.contains(shard));
        for shard in watched {
            self.histories.entry(shard).or_default().on_connected(is_other_cluster);
        }
    }

    /// The shards whose history the member must be asked about now.
    pub(crate) fn begin_inquiries(&mut self) -> impl Iterator<Item = (Option<u16>, History)> {
        self.lacks_history_id = false;
        self.histories
            .iter_mut()
            .filter_map(|(shard, history)| history.begin_inquiry().then_some((*shard, *history)))
    }

    pub(crate) fn on_evidence(&mut self, shard: Option<u16>, outcome: Result<Evidence, Error>) {
        let Some(error) = self.histories.entry(shard).or_default().conclude(outcome) else {
            return;
        };
        let is_affected = |it: &WatchEntry| it.shard == shard && it.next_revision != 0;
        if let Error::Compacted { .. } = error {
            // Programs expect this error from the stream, and not from the creation of a watch.
            let affected = self.entries.values_mut().filter(|entry| is_affected(entry));
            affected
                .filter_map(|entry| entry.created.take())
                .for_each(|created| drop(created.send(Ok(ResponseHeader::default()))));
        }
        self.end_where(&error, is_affected);
    }

    /// The user asks for a watch's progress. Returns the watch's attachment.
    pub(crate) fn on_progress_requested(&mut self, key: u64) -> Option<(u64, u64)> {
        let entry = self.entries.get_mut(&key)?;
        entry.requester = Some(Requester::User);
        entry.attachment
    }

    /// Returns whether to ask for a watch's progress. A member may merge two notices, so a request of
    /// the user stands for both.
    pub(crate) fn begin_refresh(&mut self, key: u64) -> bool {
        let entry = self.entries.get_mut(&key);
        entry.is_some_and(|it| *it.requester.get_or_insert(Requester::Client) == Requester::Client)
    }

    pub(crate) fn is_idle(&self, key: u64) -> bool {
        self.entries.get(&key).is_some_and(|it| it.idleness.is_idle())
    }

    pub(crate) fn remove(&mut self, key: u64) -> Option<(u64, u64)> {
        self.entries.remove(&key)?.attachment
    }

    /// Records the header of a watch's message, and returns the watch.
    fn on_message(&mut self, key: u64, header: WireResponseHeader) -> Option<&mut WatchEntry> {
        let entry = self.entries.get_mut(&key)?;
        self.lacks_history_id |= self.histories.entry(entry.shard).or_default().on_seen(header);
        Some(entry)
    }

    pub(crate) fn on_created(&mut self, key: u64, header: ResponseHeader) {
        let ResponseHeader { revision, raft_term, .. } = header;
        let Some(entry) = self.on_message(key, WireResponseHeader { revision, raft_term }) else {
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

    pub(crate) fn on_events(&mut self, key: u64, header: WireResponseHeader, events: EventList) {
        let revision = header.revision;
        let Some(entry) = self.on_message(key, header) else {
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

    pub(crate) fn on_progress(&mut self, key: u64, header: WireResponseHeader) {
        let revision = header.revision;
        let Some(entry) = self.on_message(key, header) else {
            return;
        };
        let is_shown = entry.requester != Some(Requester::Client);
        // A refresh stops one short, because a watch that starts in the future gets no notices.
        entry.next_revision = entry.next_revision.max(revision + i64::from(is_shown));
        // A slow member may owe several notices. Only a periodic one can come without a request.
        entry.requester.take_if(|_| is_shown || entry.request.progress_notify);
        if is_shown {
            let events = EventList::default();
            let _ = entry.messages.send(Ok(WatchMessage { revision, events }));
        } else {
            entry.idleness.on_refreshed(revision);
        }
    }

    pub(crate) fn on_canceled(&mut self, key: u64, compact_revision: i64, reason: &str) {
        // This member's store is out of service, but another's may not be.
        if let Some(entry) = self.entries.get_mut(&key)
            && entry.created.is_none()
            && reason == STOPPED.message
        {
            entry.attachment = None;
            return;
        }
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
