//! Bounds of a shard, with their relations.

/// Quota when the flag is 0: etcd's 2 GiB.
pub const QUOTA_DEFAULT_BYTES: u64 = 2 << 30;
/// What a request may take besides two election timeouts: etcd's 5 s.
pub const REQUEST_TIMEOUT_BASE_US: u64 = 5_000_000;
/// Unsent bytes of a connection above which nothing more is handed to the driver.
pub const UNSENT_BYTES_MAX: usize = 1 << 20;
/// The same while memory for responses is low. It must exceed what the driver may send without a step
/// that reports it.
pub const UNSENT_BYTES_MAX_LOW_MEMORY: usize = 64 << 10;
/// A dial is answered within this.
pub const DIAL_TIMEOUT_US: u64 = 1_000_000;
/// Applied entries that a server keeps in memory: etcd's --snapshot-catchup-entries.
pub const LOG_TAIL_ENTRIES: u64 = 5_000;
/// Calls that a core takes in one step; input beyond waits for the next.
pub const STEP_CALLS_MAX: usize = 4096;
/// Bytes that compressed messages become in one step; input beyond waits for the next.
pub const STEP_INFLATED_BYTES_MAX: usize = 1 << 20;
/// Sessions of a core; more connections are closed at once.
pub const SESSIONS_MAX: usize = 100_000;
/// Reads that wait or run at a replica; more are refused.
pub const READS_MAX: usize = 64 * 1024;
/// Of them only for reads that need no quorum: those that wait for one leave so many places.
pub const READS_LOCAL_RESERVED: usize = 4 * 1024;
/// Bytes of responses that new reads may gather in one step; the others begin in the next.
pub const STEP_GATHERED_BYTES_MAX: usize = 4 << 20;
/// How often reads and watches that wait for memory look at the budget.
pub const MEMORY_POLL_US: u64 = 2_000;
/// While half of the response memory is in use, a connection is closed when at least this much waits for
/// its client and the client reads less than this in `STALLED_CLIENT_US_MAX`.
pub const STALLED_CLIENT_BYTES: usize = 16 << 10;
/// Short enough that a read which waits for that memory is served before its timeout.
pub const STALLED_CLIENT_US_MAX: u64 = 4_000_000;
/// Keys and values that the JSON gateway returns for a list: they become JSON in one step.
pub const GATEWAY_LIST_BYTES_MAX: usize = 8 << 20;
/// Events of this size and more are encoded once for all gRPC streams that receive them.
pub const SHARED_EVENTS_BYTES_MIN: usize = 16 << 10;
/// Bytes of events that a watch stream may be owed before its watches fall back to history.
pub const WATCH_CREDIT_BYTES: usize = 1 << 20;
/// Expiries of leases that are in the log and not yet applied. They share WAL writes and round trips.
pub const EXPIRIES_IN_FLIGHT_MAX: usize = 2_048;
/// The leader looks for expired leases this often, and at once while more are waiting.
pub const EXPIRY_SCAN_US: u64 = 100_000;
/// Election timeouts that clients get to reconnect before a new leader expires their leases.
pub const LEASE_GRACE_TIMEOUTS: u64 = 3;
/// Pages of an interval that are sealed in one call at its end: about 0.4 ms, twice a step at most.
pub const SEAL_PAGES_PER_STEP_MAX: u64 = 512;
/// Pages of a checkpoint handed to the driver in one step.
pub const CHECKPOINT_PAGES_PER_STEP_MAX: u64 = 512;

const _: () = {
    assert!(READS_LOCAL_RESERVED < READS_MAX);
    assert!(STALLED_CLIENT_US_MAX < REQUEST_TIMEOUT_BASE_US);
    assert!(UNSENT_BYTES_MAX <= 8 << 20);
    assert!(WATCH_CREDIT_BYTES <= 8 << 20);
};
