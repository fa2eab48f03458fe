//! The fixed limits and timeouts of a shard (the state machine of one event-loop thread), with
//! compile-time checks of the relations between them.

/// The storage quota when the flag is 0, as in etcd.
pub const QUOTA_DEFAULT_BYTES: u64 = 2 << 30;
/// While a store is full, each member still accepts this much of root's additions to the users and roles.
pub const FULL_STORE_ACCOUNTS_BYTES: usize = 64 << 10;
/// A request times out after this plus two election timeouts, as in etcd.
pub const REQUEST_TIMEOUT_BASE_US: u64 = 5_000_000;
/// A connection with this many unsent bytes in the driver is given no more output.
pub const UNSENT_BYTES_MAX: usize = 1 << 20;
/// Replaces `UNSENT_BYTES_MAX` while response memory is low. It must exceed the amount that the
/// driver may send without reporting it in a step.
pub const UNSENT_BYTES_MAX_LOW_MEMORY: usize = 64 << 10;
/// A connection that has been given this many bytes in a step gets no more until the next, so that
/// large responses keep steps short. The driver reports a send of this size without waiting.
pub const STEP_OUTPUT_BYTES_MAX: usize = 256 << 10;
/// The driver completes every dial within this time.
pub const DIAL_TIMEOUT_US: u64 = 1_000_000;
/// The default number of applied entries kept in memory (`--snapshot-catchup-entries`).
pub const LOG_TAIL_ENTRIES: u64 = 5_000;
/// The maximum number of calls that a core accepts per step, however they arise. Sessions stop decoding
/// new input much earlier.
pub const STEP_CALLS_MAX: usize = 4096;
/// While several keyspaces are active on a core, the work that each gets in one stage of a step. A
/// unit takes about a microsecond.
pub const TURN_WORK_UNITS: u32 = 128;
/// How long a keyspace counts as active after its last work.
pub const CONTENTION_US: u64 = 250_000;
/// The part of a WAL's unsynced bytes that each keyspace may have while others are active.
pub const WAL_SHARE_BYTES: usize = 256 << 10;
/// The maximum number of bytes decompressed per step. Further input is deferred.
pub const STEP_INFLATED_BYTES_MAX: usize = 1 << 20;
/// The maximum number of client connections per core. Further ones are closed at once.
pub const SESSIONS_MAX: usize = 100_000;
/// The maximum number of waiting or running reads per replica. Further ones are refused.
pub const READS_MAX: usize = 64 * 1024;
/// The part of `READS_MAX` reserved for reads that need no quorum.
pub const READS_LOCAL_RESERVED: usize = 4 * 1024;
/// The maximum number of response bytes that new reads may collect per step. The remaining reads
/// start in the next step.
pub const STEP_GATHERED_BYTES_MAX: u32 = 4 << 20;
/// How often reads and watches that wait for memory check the budget.
pub const MEMORY_POLL_US: u64 = 2_000;
/// While half of the response memory is in use, a stream or a connection is ended if at least this much
/// output is waiting and the client reads less than this within `STALLED_CLIENT_US_MAX`.
pub const STALLED_CLIENT_BYTES: usize = 16 << 10;
/// How long a client may stall. It is short enough that a read which waits for the stalled client's
/// memory is served before it times out.
pub const STALLED_CLIENT_US_MAX: u64 = 4_000_000;
/// Events of at least this size are encoded once for all gRPC streams that receive them.
pub const SHARED_EVENTS_BYTES_MIN: usize = 16 << 10;
/// The bytes of events that may be outstanding on a watch stream. Beyond this its watches become
/// unsynced and catch up from history.
pub const WATCH_CREDIT_BYTES: usize = 1 << 20;
/// Watch credit is returned in portions of at least this many bytes.
pub const CREDIT_PORTION_BYTES: usize = 32 << 10;
/// The maximum number of lease expiries proposed but not yet applied. They share WAL writes and
/// round trips.
pub const EXPIRIES_IN_FLIGHT_MAX: usize = 2_048;
/// How often the leader looks for expired leases. It does not wait while expired leases remain.
pub const EXPIRY_SCAN_US: u64 = 100_000;
/// Election timeouts that clients get to reconnect before a new leader expires their leases.
pub const LEASE_GRACE_TIMEOUTS: u64 = 3;

/// The most peers of a keyspace with a core to itself that the WAL keeps a record of.
pub const PEER_RECORDS_MAX: usize = 1_016;

const _: () = {
    assert!(READS_LOCAL_RESERVED < READS_MAX);
    assert!(STALLED_CLIENT_US_MAX < REQUEST_TIMEOUT_BASE_US);
    assert!(UNSENT_BYTES_MAX <= 8 << 20);
    assert!(WATCH_CREDIT_BYTES <= 8 << 20);
};
