//! Size and count limits of the binary protocol.
//!
//! Each side announces its own limits in the handshake. The constants here are the defaults and the
//! bounds on what a peer may announce.

/// The size of every frame header.
pub const FRAME_HEADER_SIZE_BYTES: usize = 32;

/// How far a frame may exceed the largest request, to allow for the header, fixed fields and a
/// transaction's lists.
pub const FRAME_SLACK_BYTES: usize = 512 * 1024;

/// The smallest frame limit that a peer may announce. An error with its message must always fit.
pub const FRAME_SIZE_BYTES_MIN: usize = 64 * 1024;

/// The largest frame limit that either side accepts.
pub const FRAME_SIZE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The largest frame before the handshake has completed.
pub const HELLO_SIZE_BYTES_MAX: usize = 1024;

/// Responses and events are split into frames of at most this size, so that a large one does not
/// delay small ones for long.
pub const CHUNK_SIZE_BYTES: usize = 256 * 1024;

/// The default limit on the size of a request. It equals etcd's.
pub const REQUEST_SIZE_BYTES_MAX: usize = 1_572_864;

/// A session stops processing requests while this much output is unsent.
pub const OUTPUT_PENDING_BYTES_MAX: usize = 8 * 1024 * 1024;

/// It also stops while several long responses take this much. A single one can always be cancelled.
pub const LONG_RESPONSES_BYTES_MAX: usize = 64 * 1024 * 1024;

/// How much unprocessed input a session buffers beyond one maximum frame. More closes the
/// connection.
pub const INPUT_PENDING_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The number of requests per connection that may be waiting for a response. Further requests stay
/// in the socket.
pub const REQUESTS_IN_FLIGHT_MAX: usize = 4096;

/// The number of streamed ranges per connection. They leave most requests in flight to others, so
/// that the session keeps reading their credit.
pub const RANGE_STREAMS_MAX: usize = REQUESTS_IN_FLIGHT_MAX / 4;

/// The number of watches per connection, for each shard of its keyspace. Further watches fail with RESOURCE_EXHAUSTED.
pub const WATCHES_MAX: usize = 65_536;

/// The most credit that one watch or streamed range can hold. Larger grants are clamped.
pub const WATCH_CREDIT_BYTES_MAX: i64 = 64 * 1024 * 1024;

/// The maximum nesting depth of transactions. etcd lowers the operation limit by at least one per
/// level, so its default limit allows no more.
pub const TXN_DEPTH_MAX: usize = 128;

/// The maximum size of a string such as an error message, an endpoint or a version. Longer strings
/// are truncated.
pub const TEXT_SIZE_BYTES_MAX: usize = 4096;

/// The maximum number of URLs in one of a member's lists. A request with more is refused, and a
/// response omits the excess.
pub const MEMBER_URLS_MAX: usize = 64;

/// The largest response that a client reassembles from frames.
pub const RESPONSE_SIZE_BYTES_MAX: usize = 1024 * 1024 * 1024;

const _: () = {
    assert!(FRAME_HEADER_SIZE_BYTES < HELLO_SIZE_BYTES_MAX);
    assert!(HELLO_SIZE_BYTES_MAX <= FRAME_SIZE_BYTES_MIN);
    assert!(TEXT_SIZE_BYTES_MAX + 2 * FRAME_HEADER_SIZE_BYTES <= FRAME_SIZE_BYTES_MIN);
    assert!(REQUEST_SIZE_BYTES_MAX + FRAME_SLACK_BYTES <= INPUT_PENDING_BYTES_MAX);
    assert!(CHUNK_SIZE_BYTES <= FRAME_SIZE_BYTES_MAX);
    assert!(CHUNK_SIZE_BYTES <= OUTPUT_PENDING_BYTES_MAX);
    assert!(FRAME_SIZE_BYTES_MAX <= u32::MAX as usize);
};
