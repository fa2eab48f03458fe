//! The arguments and results of calls, which are the same for both protocols.
//!
//! Only [`Taken`] holds values. The other results hold sizes and revisions, so that a response can be
//! scanned and dropped.

use std::time::Instant;

/// Whether a read must reflect every write that was acknowledged before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// The member confirms with a quorum that its state is current.
    #[default]
    Linearizable,
    /// The member reads its local state.
    Serializable,
}

/// The result of reading one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Got {
    /// The store's revision.
    pub revision: i64,
    /// The revision of the key's last change, or 0 if the key does not exist.
    pub mod_revision: i64,
    /// The size of the value.
    pub value_bytes: u64,
}

/// A request for the keys in `[key, range_end)`.
#[derive(Clone, Copy, Debug, Default)]
pub struct List<'a> {
    /// The first key.
    pub key: &'a [u8],
    /// The end of the range; empty for `key` alone.
    pub range_end: &'a [u8],
    /// The most keys to return, or 0 for all.
    pub limit: i64,
    /// The revision to read, or 0 for the newest.
    pub revision: i64,
    /// How current the result must be.
    pub consistency: Consistency,
    /// Whether to leave out the values.
    pub keys_only: bool,
    /// Whether to return only the count.
    pub count_only: bool,
}

/// The result of a [`List`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The store's revision.
    pub revision: i64,
    /// The number of keys returned.
    pub keys: u64,
    /// The number of keys in the whole range.
    pub count: i64,
    /// The total size of the keys and values returned.
    pub bytes: u64,
    /// Whether the limit left keys out.
    pub more: bool,
    /// The last key returned.
    pub last_key: Vec<u8>,
}

impl Page {
    pub(super) fn add(&mut self, kv: KeyValue<'_>) {
        self.keys += 1;
        self.bytes += (kv.key.len() + kv.value.len()) as u64;
        self.last_key.clear();
        self.last_key.extend_from_slice(kv.key);
    }
}

/// The result of a transaction that is guarded by a key's mod revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Swapped {
    /// Whether the guard held.
    pub succeeded: bool,
    /// The store's revision.
    pub revision: i64,
    /// The key's mod revision after the transaction, or 0 if the key does not exist.
    pub mod_revision: i64,
}

/// The result of a deletion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Deleted {
    /// The store's revision.
    pub revision: i64,
    /// The number of keys deleted.
    pub deleted: i64,
}

/// The result of a deletion that returns what it has deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Taken {
    /// The store's revision.
    pub revision: i64,
    /// In the order of their keys.
    pub items: Vec<Item>,
}

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The key.
    pub key: Vec<u8>,
    /// The value.
    pub value: Vec<u8>,
    /// The revision that wrote it.
    pub mod_revision: i64,
}

impl Item {
    pub(crate) fn new(key: &[u8], value: &[u8], mod_revision: i64) -> Item {
        Item { key: key.to_vec(), value: value.to_vec(), mod_revision }
    }
}

/// A member's status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The ID of the cluster.
    pub cluster_id: u64,
    /// The ID of the member that responded.
    pub member_id: u64,
    /// The ID of the leader, or 0 if the member knows of none.
    pub leader: u64,
    /// The store's revision.
    pub revision: i64,
    /// The member's Raft term.
    pub raft_term: u64,
    /// The version that the member reports, with control characters escaped.
    pub version: String,
    /// The size of the member's database file.
    pub db_size_bytes: i64,
}

/// A member of a cluster. Its texts have their control characters escaped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The member's ID.
    pub id: u64,
    /// The member's name; empty if it has never started.
    pub name: String,
    /// The URLs that it advertises to clients.
    pub client_urls: Vec<String>,
    /// The URLs that it advertises to other members.
    pub peer_urls: Vec<String>,
    /// Whether it replicates without voting.
    pub is_learner: bool,
}

/// A request to watch the keys in `[key, range_end)`.
#[derive(Clone, Copy, Debug, Default)]
pub struct WatchOptions<'a> {
    /// The first key.
    pub key: &'a [u8],
    /// The end of the range; empty for `key` alone.
    pub range_end: &'a [u8],
    /// The first revision to report, or 0 for the next.
    pub start_revision: i64,
    /// Whether events include the previous value.
    pub prev_kv: bool,
    /// Whether the server reports its revision from time to time while the watch is idle.
    pub progress_notify: bool,
    /// Whether the watch gets a gRPC stream of its own instead of the connection's shared one.
    pub own_stream: bool,
}

/// A change that a watch reports.
#[derive(Clone, Copy, Debug)]
pub struct Event<'a> {
    /// Whether the key was deleted.
    pub is_delete: bool,
    /// The revision of the change.
    pub revision: i64,
    /// The key.
    pub key: &'a [u8],
    /// The new value.
    pub value: &'a [u8],
    /// The previous value, if there was one and the watch asked for it.
    pub prev_value: Option<&'a [u8]>,
    /// When the event's last byte was read from the socket.
    pub received: Instant,
}

/// The parts of a key-value that results are made from.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KeyValue<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    pub mod_revision: i64,
}

/// A call that has one result.
#[derive(Clone, Copy)]
pub(super) enum Request<'a> {
    Put { key: &'a [u8], value: &'a [u8], lease: i64 },
    Get { key: &'a [u8], consistency: Consistency },
    List(&'a List<'a>),
    ListStream(&'a List<'a>),
    Create { key: &'a [u8], value: &'a [u8], lease: i64 },
    Swap { key: &'a [u8], expected: i64, value: &'a [u8], lease: i64 },
    DeleteIf { key: &'a [u8], expected: i64 },
    Delete { key: &'a [u8], range_end: &'a [u8] },
    Take { key: &'a [u8], range_end: &'a [u8] },
    Add { key: &'a [u8], delta: i64 },
    Append { prefix: &'a [u8], value: &'a [u8] },
    LeaseGrant { id: i64, ttl_s: i64 },
    LeaseKeepAlive { id: i64 },
    LeaseRevoke { id: i64 },
    Lock { name: &'a [u8], lease: i64 },
    Unlock { key: &'a [u8] },
    Compact { revision: i64, physical: bool },
    Snapshot { is_verified: bool },
    Status,
    Members,
    Authenticate { name: &'a str, password: &'a str },
    Encoded { path: &'a str, message: &'a [u8] },
}

/// Which result to take from a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wanted {
    Revision,
    Got,
    Page,
    Swapped,
    DeletedIf,
    Deleted,
    Taken,
    LeaseId,
    LeaseTtl,
    /// A lock's key or a login's token.
    Name,
    SnapshotSize,
    Status,
    Members,
    Message,
}

impl Request<'_> {
    pub fn wanted(&self) -> Wanted {
        match self {
            Request::Put { .. }
            | Request::Add { .. }
            | Request::Append { .. }
            | Request::LeaseRevoke { .. }
            | Request::Unlock { .. }
            | Request::Compact { .. } => Wanted::Revision,
            Request::Get { .. } => Wanted::Got,
            Request::List(_) | Request::ListStream(_) => Wanted::Page,
            Request::Create { .. } | Request::Swap { .. } => Wanted::Swapped,
            Request::DeleteIf { .. } => Wanted::DeletedIf,
            Request::Delete { .. } => Wanted::Deleted,
            Request::Take { .. } => Wanted::Taken,
            Request::LeaseGrant { .. } => Wanted::LeaseId,
            Request::LeaseKeepAlive { .. } => Wanted::LeaseTtl,
            Request::Lock { .. } | Request::Authenticate { .. } => Wanted::Name,
            Request::Snapshot { .. } => Wanted::SnapshotSize,
            Request::Status => Wanted::Status,
            Request::Members => Wanted::Members,
            Request::Encoded { .. } => Wanted::Message,
        }
    }
}

/// The result of a [`Request`]. [`Wanted`] determines the variant.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Number(i64),
    Got(Got),
    Page(Box<Page>),
    Swapped(Swapped),
    Deleted(Deleted),
    Taken(Box<Taken>),
    Status(Box<Status>),
    Members(Vec<Member>),
    Bytes(Vec<u8>),
}

impl Reply {
    /// The result of a guarded transaction. `seen` is the mod revision that its else branch read.
    pub fn guarded(wanted: Wanted, succeeded: bool, revision: i64, seen: i64) -> Reply {
        let written = if wanted == Wanted::Swapped { revision } else { 0 };
        let mod_revision = if succeeded { written } else { seen };
        Reply::Swapped(Swapped { succeeded, revision, mod_revision })
    }
}
