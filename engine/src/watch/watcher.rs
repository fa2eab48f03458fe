//! The types that describe a watcher: its ID, the client stream that owns it, its options, its
//! state, and a delivery of events to it.

use api::EventType;

/// Identifies a watcher in its registry. A slot is reused, but never with the same generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatcherId {
    pub(crate) slot: u32,
    pub(crate) generation: u32,
}

/// The caller's ID for the stream that owns a watcher, opaque here. Progress is reported per owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatchOwner(pub usize);

/// How the caller sends a watcher's events. Each delivery carries it, so that the caller need not
/// look the watcher up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Framing {
    /// A large response is split into fragments, so a revision may be delivered in parts.
    pub fragment: bool,
    /// The stream can send encoded events that it shares with other streams.
    pub shares_events: bool,
}

/// Kinds of events that a watcher does not want.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct WatchFilters {
    pub drops_puts: bool,
    pub drops_deletes: bool,
}

impl WatchFilters {
    /// Whether an event of this kind is wanted.
    pub fn passes(self, event_type: EventType) -> bool {
        match event_type {
            EventType::Put => !self.drops_puts,
            EventType::Delete => !self.drops_deletes,
        }
    }

    /// Whether every event is wanted.
    pub fn passes_all(self) -> bool {
        !self.drops_puts && !self.drops_deletes
    }
}

/// When a watcher receives progress notifications, which are responses without events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProgressNotify {
    /// Only on request.
    #[default]
    OnRequest,
    /// At every interval without events.
    Periodic,
}

/// Whether events include the previous key-value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PrevKv {
    /// They do not.
    #[default]
    Omit,
    /// They do, where it is still known.
    Include,
}

/// The parameters of a new watcher.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatcherSpec<'a> {
    /// First key of the range.
    pub key: &'a [u8],
    /// As in a range request: empty is the single key, one zero byte is open.
    pub range_end: &'a [u8],
    /// First revision wanted; 0 is the one after the current.
    pub start_revision: i64,
    /// The event types to leave out.
    pub filters: WatchFilters,
    /// Whether events include the previous key-value. It is copied into each delivery.
    pub prev_kv: PrevKv,
    /// Whether to send periodic progress notifications.
    pub progress_notify: ProgressNotify,
    /// The stream that owns the watcher.
    pub owner: WatchOwner,
    /// The caller's ID of the watcher within its owner. It is copied into each delivery.
    pub tag: i64,
    /// It is copied into each delivery.
    pub framing: Framing,
}

/// Whether a watcher is up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatcherState {
    /// Everything up to the registry's revision was delivered.
    Synced,
    /// The watcher needs history from revision `next` on.
    Unsynced { next: i64 },
}

/// A registered watcher.
#[derive(Clone, Debug)]
pub(crate) struct Watcher {
    pub generation: u32,
    pub owner: WatchOwner,
    pub tag: i64,
    pub framing: Framing,
    /// The watcher's target in the index.
    pub target: u32,
    pub target_position: u32,
    /// Nothing older is ever delivered.
    pub start_revision: i64,
    pub filters: WatchFilters,
    pub prev_kv: PrevKv,
    pub progress_notify: ProgressNotify,
    pub state: WatcherState,
    /// Events were delivered since the last periodic progress.
    pub had_events: bool,
}

/// Events for one watcher, in order. It has all of the watcher's events of each revision that it
/// covers, unless [`CatchUp`](super::catch_up::CatchUp) delivers a revision in parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivery<'a> {
    /// The receiving watcher.
    pub watcher: WatcherId,
    /// The stream that owns the watcher.
    pub owner: WatchOwner,
    /// The caller's ID of the watcher.
    pub tag: i64,
    /// How the caller sends the events.
    pub framing: Framing,
    /// Whether the watcher wants previous key-values.
    pub prev_kv: PrevKv,
    /// The revision for the response header. For live events it is their revision. During catch-up
    /// it is the store's, so a client must not resume from it.
    pub revision: i64,
    /// The indexes of the events in the event list.
    pub slots: &'a [u32],
}

/// Whether the caller accepted a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credit {
    /// The events are queued for the client.
    Taken,
    /// The stream has no capacity, so nothing was queued. The watcher reads history later.
    Refused,
}
