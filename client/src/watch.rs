//! The public types that describe a watch and the messages that it delivers.

use api::EventList;
use api::wire::WatchFilter;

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
    /// All events up to this revision have been delivered. It may be later than the last event's revision.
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
