//! The types that describe a watcher: its ID, the client stream that owns it, its options, its
//! state, and a delivery of events to it.

use std::sync::Arc;

use api::{EventList, EventType};

use super::effort::Effort;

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

/// Where a watcher gets its next events. In every state but the first it is *unsynced*.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatcherState {
    /// From the feed of published revisions.
    Synced,
    /// From the next pass over history that reaches it.
    Waiting,
    /// Its stream has refused events. The lowest `turn` of a stream tries again first.
    Blocked { turn: u64 },
    /// Its next revision is too large for a shared pass. It reads that with at most `members_max`
    /// watchers of the same `turn`.
    Apart { turn: u64, members_max: u32 },
    /// From this pass, in whose list it has the position `member`.
    InPass { pass: u64, member: u32 },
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
    pub start_revision: i64,
    /// It needs no event of an earlier revision. The feed or its pass may be further, because they
    /// visit only the watchers that have events.
    pub next: i64,
    /// The revision at which etcd's client would resume the watch: its start, or the revision after its
    /// last event. For a quiet key, that is far below `next`.
    pub resume_revision: i64,
    /// The published events up to this revision may lack the `prev_kv` that it wants.
    pub late_revision: i64,
    pub filters: WatchFilters,
    pub prev_kv: PrevKv,
    pub progress_notify: ProgressNotify,
    pub state: WatcherState,
    /// Events were delivered since the last periodic progress.
    pub had_events: bool,
}

/// Events for one watcher, in order. It has all of the watcher's events of each revision that it
/// covers, unless the revision is delivered in parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivery<'a> {
    /// The stream that owns the watcher.
    pub owner: WatchOwner,
    /// The caller's ID of the watcher.
    pub tag: i64,
    /// How the caller sends the events.
    pub framing: Framing,
    /// Whether the watcher wants previous key-values.
    pub prev_kv: PrevKv,
    /// The watcher's key and range end.
    pub range: (&'a [u8], &'a [u8]),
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

/// A part of a revision that is too large to deliver whole. It has at least one event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// The revision.
    pub revision: i64,
    /// Another part follows.
    pub has_more: bool,
}

/// A watcher that the registry removed because the history that it needs is unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct CompactedWatcher {
    pub owner: WatchOwner,
    pub tag: i64,
    /// The smallest revision that can still be watched.
    pub compact_revision: i64,
    /// The revision before that was not compacted, but is too large to hold.
    pub is_too_large: bool,
}

/// The streams that own the watchers.
pub trait Recipients {
    /// Whether the stream has credit for events of this watcher.
    fn takes_events(&self, owner: WatchOwner, tag: i64) -> bool;
    /// Offers some of `events` to a stream, and spends the effort of sending them.
    fn deliver(
        &mut self,
        delivery: &Delivery<'_>,
        events: &EventList,
        effort: &mut Effort,
    ) -> Credit;
    /// Ends a run of deliveries of `events`. Their watchers now have all their events up to revision
    /// `last`, unless another part of that revision follows. A part has only one delivery.
    fn flush(&mut self, events: &Arc<EventList>, last: i64, part: Option<Part>);
    /// Reports the end of a watcher.
    fn on_compacted(&mut self, watcher: CompactedWatcher);
}
