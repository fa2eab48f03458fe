//! The size, rate and time limits of the HTTP/2 server, and what happens when a client exceeds each
//! one.
//!
//! The `COST_*` constants are charged to a per-connection budget that refills over time. A
//! connection that overdraws it is closed with ENHANCE_YOUR_CALM.
//!
//! Invariants:
//! - The relations between limits are asserted at compile time, or when a connection is created
//!   from a [`Limits`].

use crate::grpc::status::STATUS_MESSAGE_SIZE_BYTES_MAX;

/// The configurable limits of one connection. [`Limits::default`] matches etcd's defaults.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Maximum number of concurrent streams, including those whose work lingers after a reset.
    /// Further streams get REFUSED_STREAM. Memory limits the number too: see
    /// [`STREAMS_SIZE_BYTES_FREE`].
    pub streams_max: u32,
    /// Largest request message. A larger one gets RESOURCE_EXHAUSTED.
    pub message_size_bytes_max: usize,
    /// Largest response message; the default is grpc-go's. A larger one is replaced by
    /// RESOURCE_EXHAUSTED.
    pub response_size_bytes_max: usize,
    /// Receive window of a stream until the core's input budget grants it a large message.
    pub stream_window_bytes: u32,
    /// Receive window of the connection before the core's input budget grants it more.
    pub connection_window_bytes_min: u32,
    /// Largest receive window of a connection, however much budget there is.
    pub connection_window_bytes_max: u32,
    /// Limit on the unsent response bytes of all streams whose own windows are open. At the limit,
    /// requests are still read, but are neither delivered nor credited to the receive window. A stream
    /// that has this much waiting for its own window gets no more receive window.
    pub pending_bytes_max: usize,
    /// Pending bytes of one stream at which [`super::Transmit::congested`] returns true.
    pub stream_pending_bytes_max: usize,
    /// Size of the output buffer at which no more response data is framed. Reading stops at twice
    /// this size.
    pub output_bytes_max: usize,
    /// Minimum interval between client pings. The third violation gets GOAWAY "too_many_pings".
    /// With 0, only the frame budget limits pings, even while no stream is open.
    pub client_ping_interval_ms_min: u64,
    /// Idle time after which the server sends a ping; 0 disables pings.
    pub keep_alive_interval_ms: u64,
    /// Time to wait for input after a keep-alive ping before aborting the connection.
    pub keep_alive_timeout_ms: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            streams_max: u32::MAX,
            message_size_bytes_max: 1_572_864 + 524_288,
            response_size_bytes_max: 0x7fff_ffff,
            stream_window_bytes: 65_535,
            connection_window_bytes_min: 65_535,
            connection_window_bytes_max: 4 << 20,
            pending_bytes_max: 8 << 20,
            stream_pending_bytes_max: 1 << 20,
            output_bytes_max: 1 << 20,
            client_ping_interval_ms_min: 5_000,
            keep_alive_interval_ms: 2 * 60 * 60 * 1000,
            keep_alive_timeout_ms: 20_000,
        }
    }
}

impl Limits {
    /// Panics if the limits are inconsistent. They come from command-line flags that have already
    /// been validated.
    pub(super) fn verify(&self) {
        assert!(0 < self.streams_max);
        assert!(self.stream_window_bytes <= WINDOW_BYTES_MAX as u32);
        assert!(DEFAULT_WINDOW_BYTES <= i64::from(self.connection_window_bytes_min));
        assert!(self.connection_window_bytes_min <= self.connection_window_bytes_max);
        assert!(self.connection_window_bytes_max <= WINDOW_BYTES_MAX as u32);
        assert!(self.stream_pending_bytes_max <= self.pending_bytes_max);
        assert!(FRAME_SIZE_BYTES_MAX <= self.output_bytes_max);
        assert!(self.response_size_bytes_max <= 0xffff_ffff);
    }
}

/// Windows never exceed this; more is FLOW_CONTROL_ERROR (RFC 9113 section 6.9.1).
pub const WINDOW_BYTES_MAX: i64 = 0x7fff_ffff;
/// Windows before any SETTINGS (RFC 9113 section 6.9.2).
pub const DEFAULT_WINDOW_BYTES: i64 = 65_535;
/// Largest frame payload accepted. This is the protocol's default, so it is not announced.
pub const FRAME_SIZE_BYTES_MAX: usize = 16_384;
/// Largest DATA payload written, whatever the peer allows.
pub const DATA_SIZE_BYTES_MAX: usize = 32 << 10;
/// Size of the output buffer at which a message that is sent in pieces pauses. A buffer of this size
/// is still in the CPU's cache when it is encrypted or sent.
pub const PIECES_OUTPUT_BYTES_MAX: usize = 256 << 10;
/// Limit on the HEADERS and CONTINUATION frames of one block together. Exceeding it gets
/// ENHANCE_YOUR_CALM.
pub const HEADER_BLOCK_SIZE_BYTES_MAX: usize = 64 << 10;
/// Limit on a decoded header list, counting 32 extra bytes per field (RFC 7541, section 4.1).
/// Exceeding it fails the call.
pub const HEADER_LIST_SIZE_BYTES_MAX: usize = 64 << 10;
/// Decoded header list at which the connection ends with ENHANCE_YOUR_CALM.
pub const HEADER_LIST_SIZE_BYTES_STOP: usize = 4 * HEADER_LIST_SIZE_BYTES_MAX;
/// HPACK dynamic table of the decoder.
pub const HEADER_TABLE_SIZE_BYTES_MAX: usize = 4096;
/// Number of encoded `:path` values of known methods that a connection caches.
pub const PATH_MEMOS_MAX: usize = 64;
/// Limit on the entries of one SETTINGS frame. Exceeding it gets ENHANCE_YOUR_CALM.
pub const SETTINGS_ENTRIES_MAX: usize = 32;
/// Largest buffer that is kept for reuse. Larger ones are freed.
pub const RECYCLED_BUFFER_BYTES_MAX: usize = 64 << 10;
/// Only the streams in this many slots keep their buffers while they are idle.
pub const BUFFERED_STREAMS_MAX: usize = 4;
/// Stream slots kept for reuse.
pub const RECYCLED_STREAMS_MAX: usize = 256;
/// Estimated memory of an idle stream, here and in the application, excluding its auth token.
pub const STREAM_SIZE_BYTES: usize = 1 << 10;
/// Memory that the streams of a connection may use without a reservation. More comes from the
/// core's input budget; if that is exhausted, new streams get REFUSED_STREAM.
pub const STREAMS_SIZE_BYTES_FREE: usize = 1 << 20;

/// Refusing a request costs the client 1 per this many bytes of error text, rounded down.
pub const REFUSAL_SIZE_BYTES_FREE: usize = 32;
/// The capacity of the frame budget.
pub const BUDGET_MAX: i32 = 20_000;
/// A connection that has spent this much beyond its budget is ended. It is the refill of 30 s.
pub const BUDGET_OVERDRAWN_MAX: i32 = 60_000;
/// The amount added to the frame budget per second.
pub const BUDGET_PER_SECOND: u64 = 2_000;
/// The amount added to the frame budget per message or status sent. gRPC's C core sends two window
/// updates, and sometimes a ping, for each small message that it reads.
pub const BUDGET_PER_MESSAGE: u64 = 4;
/// Cost of resetting a new stream that has had no response, and of a reset that the client
/// provokes.
pub const COST_RESET: i32 = 10;
/// A stream counts as new for this long. Later resets are cheap: many calls that time out together
/// are not an attack, and a rapid-reset attacker would have to keep its streams open meanwhile.
pub const STREAM_YOUNG_MS_MAX: u64 = 100;
/// A shorter `grpc-timeout` counts as this long, so that it cannot excuse a rapid reset.
pub const TIMEOUT_MS_MIN: u64 = 10;
/// Cost of opening a stream beyond the announced limit. A stream refused for lack of input budget
/// is cheap, because the client could not have known.
pub const COST_REFUSED: i32 = 10;
/// Cost of a header block fragment smaller than [`HEADER_PIECE_SIZE_BYTES_SMALL`].
pub const COST_HEADER_PIECE_SMALL: i32 = 200;
/// Fragments of a header block below this size suggest a CONTINUATION flood.
pub const HEADER_PIECE_SIZE_BYTES_SMALL: usize = 1024;
/// Cost of an oversized header list.
pub const COST_HEADER_LIST: i32 = 1_000;
/// Cost of a SETTINGS frame. Every eight open streams add 10.
pub const COST_SETTINGS: i32 = 200;
/// Streams beyond this number add only an eighth as much, so that a client with very many streams
/// can still change its windows a few times.
pub const COST_SETTINGS_STREAMS_FULL_RATE: usize = 1024;
/// Cost of an empty DATA frame without END_STREAM. Small frames are free: some clients divide a 64
/// KiB window evenly among thousands of calls, and flow control already counts their bytes.
pub const COST_DATA_EMPTY: i32 = 10;
/// Decompression is free up to this ratio, which ordinary text and numbers do not exceed.
pub const INFLATED_RATIO_FREE: usize = 64;
/// Beyond the free ratio, decompression costs 1 per this many bytes.
pub const INFLATED_SIZE_BYTES_FREE: usize = 3 << 10;
/// Cost of any other frame that does no useful work.
pub const COST_CHEAP: i32 = 1;
/// A WINDOW_UPDATE with a smaller increment costs [`COST_CHEAP`].
pub const WINDOW_INCREMENT_BYTES_SMALL: i64 = 1024;

/// Time limit for the preface and the first SETTINGS frame. A client that opens a thousand TLS
/// connections at once can be busy with handshakes for ten seconds.
pub const PREFACE_MS_MAX: u64 = 20_000;
/// Time limit for completing a header block.
pub const HEADER_BLOCK_MS_MAX: u64 = 5_000;
/// The connection is closed if the client reads no output for this long. etcd waits forever; the
/// limit is generous because a client may be suspended in the middle of a backup.
pub const STALLED_WRITE_MS_MAX: u64 = 120_000;
/// Time limit for buffered input that makes no progress. An incomplete message ends only its stream.
pub const STALLED_PROGRESS_MS_MAX: u64 = 30_000;
/// Partial messages must grow by this much to count as progress.
pub const MESSAGE_PROGRESS_BYTES_MIN: usize = 4096;
/// A connection that is idle for this long releases its enlarged window.
pub const WINDOW_IDLE_MS_MAX: u64 = 10_000;
/// The second GOAWAY of a drain is sent after this time even if the client has not acknowledged the
/// ping.
pub const DRAIN_MS_MAX: u64 = 1_000;
/// Minimum interval between client pings while no stream is open, as in grpc-go.
pub const CLIENT_PING_IDLE_INTERVAL_MS_MIN: u64 = 2 * 60 * 60 * 1000;
/// Number of too frequent pings that are tolerated.
pub const CLIENT_PING_STRIKES_MAX: u32 = 2;

const _: () = assert!(HEADER_LIST_SIZE_BYTES_MAX < HEADER_LIST_SIZE_BYTES_STOP);
const _: () = assert!(FRAME_SIZE_BYTES_MAX <= DATA_SIZE_BYTES_MAX);
const _: () = assert!(STATUS_MESSAGE_SIZE_BYTES_MAX + 512 < HEADER_LIST_SIZE_BYTES_MAX);
