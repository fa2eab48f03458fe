//! Bounds of the store, with their units. What shapes pages is replicated in the group's first
//! entry and only checked against these.
//!
//! Invariant: the relations at the end hold at compile time.

use crate::page::limits::KEY_SIZE_BYTES_MAX;

/// Transactions nested deeper are refused, before they are proposed: an entry that holds one cannot be
/// read. Each level but the last takes at least one of the 128 operations that etcd allows by default.
pub const TXN_DEPTH_MAX: usize = 128;

/// Largest value that stands inline in a keys entry; a longer one has pages of its own. Up to 1,352
/// bytes would fit into a leaf's cell behind an event with a long key, but from some 1,100 on
/// copying costs more than a page.
pub const VALUE_INLINE_BYTES_MAX: usize = 1_024;

/// The same where events are not bare: there a record holds two values.
pub const FULL_EVENT_VALUE_INLINE_BYTES_MAX: usize = 640;

/// Largest key that stands inline in a history record; of a longer one the record borrows the run
/// that the keys tree owns.
pub const KEY_INLINE_BYTES_MAX: usize = 512;

/// Longest key that may be put: behind the nine bytes that name its lease it is a key once more.
pub const PUT_KEY_SIZE_BYTES_MAX: usize = KEY_SIZE_BYTES_MAX - 9;

/// Names, keys and range ends of a change of users and roles, all together: they become keys of a tree.
pub const AUTH_CHANGE_SIZE_BYTES_MAX: usize = 1 << 20;

/// Keys of a lease that a search for one that is not buried passes over.
pub const STALE_ATTACHMENTS_SKIPPED_MAX: usize = 1_000;

/// Largest TTL of a lease, etcd's.
pub const LEASE_TTL_S_MAX: i64 = 9_000_000_000;

/// The most that one `LeaseTick` advances the lease clock. Part of the log's meaning.
pub const LEASE_TICK_MS_MAX: u32 = 1_500;

/// Leases in one `LeaseRenew`. Part of the log's meaning: a longer entry is malformed.
pub const LEASE_RENEWALS_MAX: usize = 1_024;

/// Pages of history that one compaction step reads or frees, about: part of the log's meaning,
/// since it decides which pages a step changes.
pub const COMPACT_STEP_PAGES_MAX: usize = 32;

/// Events at the compact revision that one compaction step relieves of what they replaced: part of the log's
/// meaning too.
pub const REPLACED_PER_STEP_MAX: u32 = 512;

/// Work units of one slice of a long entry's apply; a unit is about one descent of a tree.
pub const APPLY_WORK_UNITS_MAX: u32 = 512;

/// Work units of one slice of a long read.
pub const READ_WORK_UNITS_MAX: u32 = 2048;

/// Packed events of one entry that are handed out; a larger entry's watchers read history.
pub const ENTRY_EVENTS_SIZE_BYTES_MAX: usize = 4 << 20;

/// Ranges that such an entry names for the watchers: each is looked up. Of an entry that changes more,
/// all watchers read history.
pub const CHANGED_RANGES_MAX: usize = 16;

/// Keys, with their overhead, that a pass of HashKV holds at once.
pub const HASH_WINDOW_KEYS_SIZE_BYTES_MAX: usize = 16 << 20;

/// Changes of a key from one anchor of its chain to the next: a read goes back over fewer one by one. Part
/// of the log's meaning.
pub const CHAIN_STRIDE: u32 = 8;

/// In groups without anchors, changes of a key since the last compaction from which on its versions carry
/// jumps: below, going back one by one is as cheap.
pub const CHAIN_JUMP_DEPTH_MIN: u32 = 4;

/// Changes of a key after which its chain begins anew: their number has 32 bits, and a key that always
/// changes before compaction reaches its newest version has no end of them.
pub const CHAIN_DEPTH_MAX: u32 = 1 << 31;

/// Bytes of a value that count as one work unit more.
pub const WORK_UNIT_SIZE_BYTES: usize = 16 << 10;
