//! The storage engine's limits on sizes and on the work done in one step.
//!
//! A limit marked "part of the log's meaning" affects the result of applying a Raft log entry. All
//! members must agree on it, so changing it needs a new cluster version.
//!
//! Some page-layout parameters, such as the size of the largest inline value, are set per store by
//! the first entry of its Raft log. The corresponding constants here only bound what that entry may
//! set.

use crate::page::limits::KEY_SIZE_BYTES_MAX;

/// Deepest nesting of transactions. A deeper one is rejected before it is proposed, because its
/// entry could not be decoded. Each level but the last uses at least one of the 128 operations that
/// etcd allows by default.
pub const TXN_DEPTH_MAX: usize = 128;

/// Largest value stored inline in the keys tree; a longer one goes to an overflow run. A history
/// cell with a long key could hold up to 1,352 bytes, but above about 1,100 copying costs more than
/// a page does.
pub const VALUE_INLINE_BYTES_MAX: usize = 1_024;

/// From cluster version 8 on, a value of this size is no longer inline. Part of the log's meaning.
pub const PACKED_BYTES_MIN: usize = 257;

/// A value gets an overflow run if the run's padding is at most this fraction of the value, and is
/// packed otherwise. Part of the log's meaning.
pub const RUN_PADDING_SHARE: usize = 6;

/// A sweep begins when the new garbage exceeds this fraction of the packed values. Without that
/// threshold, a client that compacts at every revision would cause a pass over all garbage each time.
/// This and the other limits of sweeps and of repacking are part of the log's meaning.
pub const SWEEP_UNSWEPT_SHARE: u64 = 128;

/// No sweep but a thorough one rewrites a window in which garbage weighs less than this fraction.
pub const SWEEP_GARBAGE_SHARE: usize = 7;

/// A lazy sweep also leaves a window that has less than this percentage of garbage. It thus writes at most
/// two bytes for each that it frees. At 10 percent, it would write nine.
pub const SWEEP_LAZY_PERCENT: u8 = 33;

/// What a span of garbage weighs besides its bytes. Short values lose more space to their keys, so they
/// can afford less garbage.
pub const SWEEP_SPAN_WEIGHT_BYTES: usize = 600;

/// A step of a sweep ends when it has examined this many windows.
pub const SWEEP_STEP_WINDOWS_MAX: usize = 16;

/// It also ends after the window in which it has examined this many spans of garbage.
pub const SWEEP_STEP_SPANS_MAX: usize = 1_024;

/// It also ends after the window in which it has rewritten or freed this many leaves.
pub const SWEEP_STEP_LEAVES_MAX: usize = 384;

/// The keys that a step of repacking examines.
pub const REPACK_STEP_KEYS_MAX: usize = 256;

/// A step of repacking ends when those keys and the values that it moves reach this size.
pub const REPACK_STEP_BYTES_MAX: usize = 128 << 10;

/// The inline limit in groups with full (not bare) events, where a history record holds two values.
pub const FULL_EVENT_VALUE_INLINE_BYTES_MAX: usize = 640;

/// Longest key that can be put. A lease attachment is a tree key of 9 bytes plus this key.
pub const PUT_KEY_SIZE_BYTES_MAX: usize = KEY_SIZE_BYTES_MAX - 9;

/// Largest total size of the names, keys and range ends in an auth change, which become tree keys.
pub const AUTH_CHANGE_SIZE_BYTES_MAX: usize = 1 << 20;

/// Most attachments of keys under range tombstones that a search for a lease's next key skips.
pub const STALE_ATTACHMENTS_SKIPPED_MAX: usize = 1_000;

/// Largest TTL of a lease, as in etcd.
pub const LEASE_TTL_S_MAX: i64 = 9_000_000_000;

/// The most that the lease clock counts of the time before a lease's record was written, and the most that one
/// `LeaseTick` advances it before cluster version 15. Part of the log's meaning.
pub const LEASE_TICK_MS_MAX: u32 = 1_500;

/// An unused lease that a put with a TTL has displaced ends once this many more were displaced. Part of the
/// log's meaning.
pub const DISPLACED_LEASES_MAX: u16 = 1_024;

/// Leases in one `LeaseRenew`, `LeaseAges` or `TrimLeases`. Part of the log's meaning: a longer entry is malformed.
pub const LEASE_RENEWALS_MAX: usize = 1_024;

/// Approximate number of history pages that one compaction step reads or frees. Part of the log's
/// meaning, because it decides which pages a step changes.
pub const COMPACT_STEP_PAGES_MAX: usize = 32;

/// Events at the compact revision whose replaced versions one compaction step removes. Part of the
/// log's meaning.
pub const REPLACED_PER_STEP_MAX: u32 = 512;

/// Largest packed size of one entry's events that is returned to the caller. Watchers read the
/// events of a larger entry from history.
pub const ENTRY_EVENTS_SIZE_BYTES_MAX: usize = 4 << 20;

/// HashKV's window is this fraction of the memory for responses. It scans the store once per window.
/// Two windows stay below the quarter at which the other long reads have to wait.
pub const HASH_WINDOW_SHARE: usize = 10;

/// Smallest window of HashKV.
pub const HASH_WINDOW_BYTES_MIN: usize = 16 << 20;

/// Largest window of HashKV.
pub const HASH_WINDOW_BYTES_MAX: usize = 1 << 30;

/// Changes of a key between two anchors of its version chain. A read steps back over fewer than
/// this one at a time. Part of the log's meaning.
pub const CHAIN_STRIDE: u32 = 8;

/// In groups without sparse jumps, the chain depth from which versions carry jumps. Below it,
/// stepping back one version at a time is as cheap.
pub const CHAIN_JUMP_DEPTH_MIN: u32 = 4;

/// Depth at which a key's version chain restarts. The depth has 32 bits, and it would grow without
/// bound for a key that always changes before compaction reaches its newest version.
pub const CHAIN_DEPTH_MAX: u32 = 1 << 31;

/// A long interval has at most this many times the usual pages. This and the next two limits are part of
/// the log's meaning.
pub const LONG_INTERVAL_PAGES_FACTOR: u64 = 8;

/// The same for its entries. They stay in memory until their checkpoint, also on the smallest member.
pub const LONG_INTERVAL_BYTES_FACTOR: u64 = 2;

/// What an entry counts for besides its bytes, in that limit.
pub const LONG_INTERVAL_ENTRY_BYTES: u64 = 64;

/// Bytes of a value that cost one extra work unit.
pub const WORK_UNIT_SIZE_BYTES: usize = 16 << 10;

/// The same for a backup or a hash, which verifies each byte and then copies or sums it.
pub const SCAN_UNIT_SIZE_BYTES: usize = 1 << 10;

/// The size of a group's table of writers, counted with the next three values. All five are part of the log's
/// meaning.
pub const WRITERS_SIZE_BYTES_MAX: usize = 4 << 20;

/// What a writer counts for.
pub const WRITER_BYTES: usize = 256;

/// What a receipt counts for.
pub const RECEIPT_BYTES: usize = 64;

/// A claim whose receipt would have more numbers gets one that says that its result is gone. Part of the log's
/// meaning.
pub const CLAIM_RECEIPT_NUMBERS_MAX: usize = 4_096;

/// What each number of a receipt counts for besides, if it has several.
pub const RECEIPT_NUMBER_BYTES: usize = 16;

/// The most users that have a horizon of their own.
pub const USER_HORIZONS_MAX: usize = 1_024;
