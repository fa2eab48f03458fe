//! The messages of a watch: the parameters that create it, and the events and notices that a replica
//! sends to it.

use std::sync::Arc;

use api::{Charge, Event, EventList};

use super::Origin;

/// The parameters of a new watch.
#[derive(Clone, Debug, Default)]
pub struct WatchCreate {
    /// The first key, never empty.
    pub key: Vec<u8>,
    /// The end of the range, with etcd's conventions.
    pub range_end: Vec<u8>,
    /// The first revision to report, or 0 to start at the next one.
    pub start_revision: i64,
    /// The watch's ID within its stream, or 0 to let the replica choose.
    pub watch_id: i64,
    /// Whether to send periodic progress notices while the watch is idle.
    pub progress_notify: bool,
    /// Whether to filter out put events.
    pub no_put: bool,
    /// Whether to filter out delete events.
    pub no_delete: bool,
    /// Whether events include the previous key-value.
    pub prev_kv: bool,
    /// Whether large responses are split into fragments.
    pub fragment: bool,
    /// Whether the stream can send events that were encoded once for many watches.
    pub shares_events: bool,
    /// Whether the watch begins a stream that has no credit, because its client cannot take events yet.
    pub lacks_credit: bool,
    /// The client's address.
    pub client: Option<Arc<str>>,
    /// Set if a lock, an election or an observer waits on this watch: the key that its caller must be allowed
    /// to write, which is empty for an observer.
    pub recipe_key: Option<Box<[u8]>>,
}

/// Events for the watches on one core. Each event is sent once, with a list of the watches that
/// receive it.
#[derive(Debug, Default)]
pub struct WatchBatch {
    /// The Raft term for response headers.
    pub raft_term: u64,
    /// The revision for response headers. With this batch, its watches have all their events up to that
    /// revision, so their clients may resume after it. The store itself may be further.
    pub header_revision: i64,
    /// The events, shared with the batches of other cores.
    pub events: Arc<EventList>,
    /// The memory budget held for the events and for the copies that the deliveries will make.
    pub charge: Charge,
    /// Indexes into `events`. Adjacent deliveries with the same events share one run of indexes.
    pub slots: Vec<u32>,
    /// The events that each watch receives.
    pub deliveries: Vec<WatchDelivery>,
    /// The batch is for one watch, and a later batch continues its revision.
    pub has_more: bool,
}

/// One watch's share of a batch.
#[derive(Clone, Copy, Debug)]
pub struct WatchDelivery {
    /// The watch's stream.
    pub origin: Origin,
    /// The watch's ID within its stream.
    pub watch_id: i64,
    /// The start of this delivery's run in [`WatchBatch::slots`].
    pub slots_start: u32,
    /// The length of the run.
    pub slots_count: u32,
    /// The stream credit that this delivery uses. `WatchCredit` returns it.
    pub size_bytes: usize,
    /// Whether events include the previous key-value.
    pub prev_kv: bool,
    /// Whether a large response is split into fragments.
    pub fragment: bool,
    /// The stream must send the shared encoding of the events, because no private copy is charged.
    pub is_shared: bool,
}

impl WatchDelivery {
    /// This watch's events of the batch, in order.
    pub fn events<'a>(&self, batch: &'a WatchBatch) -> impl Iterator<Item = Event<'a>> + use<'a> {
        let start = self.slots_start as usize;
        let slots = &batch.slots[start..start + self.slots_count as usize];
        slots.iter().map(|slot| batch.events.event(*slot as usize))
    }
}

/// A notification on a watch stream, other than events.
#[derive(Debug)]
pub struct WatchNotice {
    /// The stream.
    pub origin: Origin,
    /// The watch's ID within its stream, or -1 for the entire stream or a refused watch.
    pub watch_id: i64,
    /// The Raft term for the response header.
    pub raft_term: u64,
    /// The revision for the response header.
    pub revision: i64,
    /// What happened.
    pub kind: WatchNoticeKind,
}

/// The kinds of notices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchNoticeKind {
    /// The watch was created. This precedes all its events.
    Created,
    /// Not created: the id is taken.
    RefusedDuplicateId,
    /// Not created: the start revision is negative.
    RefusedNegativeStart,
    /// Not created: the range holds no key.
    RefusedEmptyRange,
    /// The client canceled the watch.
    Canceled,
    /// The client canceled a watch that a compaction had already ended.
    CanceledCompacted,
    /// The watch ended because its next revision was compacted.
    Compacted {
        /// The oldest revision that can still be watched.
        compact_revision: i64,
        /// Set if the revision was not compacted, but its events exceed the memory budget.
        is_too_large: bool,
    },
    /// Everything up to the header's revision was delivered.
    Progress,
    /// Not created: the member or the stream has too many watches.
    RefusedTooMany,
    /// Not created: this member was removed and receives no more changes.
    RefusedStopped,
    /// Not created: the caller may not read the range.
    RefusedAuth(api::Reject),
    /// The watch ended because its caller has lost the access, or must log in.
    Revoked(api::Reject),
    /// All watches of the stream are about to be revoked. Only gRPC acts on this.
    AllRevoked(api::Reject),
    /// Like `Progress`, for a stream that the member is about to end. Only gRPC sends it.
    Position,
}

/// Which notices of progress a stream gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgressRequest {
    /// One, if all its watches are synced. Otherwise the client must ask again.
    IfSynced,
    /// One, as soon as they are.
    OnceSynced,
    /// The positions from which a client can resume its watches, because the member is about to end the stream.
    Positions(Positions),
}

/// Which watches of a stream get their positions. A position is a response without events, and some
/// programs fail on one that they have not asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Positions {
    /// The watches whose client has asked for progress, or would otherwise resume at a compacted revision.
    Needed,
    /// All watches. A member that is behind cannot know which revisions the others have compacted.
    All,
}

impl WatchNoticeKind {
    /// Whether it prepares the end of a stream that etcd's clients then resume.
    pub(crate) fn is_only_for_grpc(self) -> bool {
        matches!(self, WatchNoticeKind::AllRevoked(_) | WatchNoticeKind::Position)
    }
}
