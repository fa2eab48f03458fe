//! Size and count limits of the write-ahead log. Compile-time assertions check the relations
//! between them.

/// Unit of writing: every frame starts at a multiple of it and is padded to one, so that no block
/// that was synced is ever written again.
pub const BLOCK_SIZE_BYTES: usize = 4096;

/// The size of the first segment after a start. It is small so that preallocating it does not delay
/// the start. Later segments have this size too if they must save disk space.
pub const SEGMENT_FIRST_SIZE_BYTES: u64 = 4 << 20;

/// Size of every other segment.
pub const SEGMENT_SIZE_BYTES: u64 = 64 << 20;

/// Largest segment file that recovery accepts.
pub const SEGMENT_SIZE_BYTES_MAX: u64 = 1 << 30;

/// The most segments kept at a time. At this limit no new segment is requested, frames wait, and
/// `is_full` stops proposals until a segment is released.
pub const SEGMENTS_MAX: usize = 256;

/// If a start finds more segments than this, it rewrites the entries of the oldest ones so that
/// they can be released.
pub const SEGMENTS_IDLE_MAX: usize = SEGMENTS_MAX / 8;

/// The most entry bytes that one start rewrites, plus one entry. That is enough to rewrite the log
/// that two checkpoint intervals retain before repeated starts have used [`SEGMENTS_MAX`] segments.
pub const REWRITTEN_BYTES_MAX: usize = 2 << 20;

/// Records are added to a frame until it holds this much; the next one opens a new frame.
pub const FRAME_PAYLOAD_BYTES_TARGET: usize = 1 << 20;

/// The largest entry. An entry this large gets a frame to itself.
pub const ENTRY_DATA_BYTES_MAX: usize = 32 << 20;

/// Pending bytes from which `is_full` is true.
pub const PENDING_BYTES_MAX: usize = 64 << 20;

/// The hard limit on pending bytes. A caller that checks `is_full` before each step never reaches
/// it.
pub const PENDING_BYTES_CEILING: usize = 4 * PENDING_BYTES_MAX;

/// The most groups that the format allows in one WAL.
pub const GROUPS_MAX: usize = 4096;

/// The most metadata records kept.
pub const METADATA_RECORDS_MAX: usize = 13 * 1024;
/// The largest value of a metadata record.
pub const METADATA_VALUE_BYTES_MAX: usize = 72;

/// Buffers kept for reuse.
pub const SPARE_BUFFERS_MAX: usize = 4;

/// A spare buffer larger than this is given back to the allocator.
pub const SPARE_BUFFER_BYTES_MAX: usize = 4 << 20;

/// The largest accepted log index, far beyond any real log.
pub const INDEX_MAX: u64 = 1 << 62;

/// An upper bound on a segment's first frame, which holds every group's line at both ends and every
/// metadata record.
pub const HEAD_SIZE_BYTES_MAX: u64 = 2 << 20;

/// The most files that recovery accepts: the kept segments, and some prepared or left over.
pub const SEGMENT_FILES_MAX: usize = 2 * SEGMENTS_MAX;

/// Recovery reads ahead by this much.
pub const WINDOW_SIZE_BYTES: usize = 1 << 20;

const _: () = assert!(HEAD_SIZE_BYTES_MAX < SEGMENT_FIRST_SIZE_BYTES);
const _: () = assert!(ENTRY_DATA_BYTES_MAX as u64 + 2 * HEAD_SIZE_BYTES_MAX < SEGMENT_SIZE_BYTES);
const _: () = assert!(
    (2 * GROUPS_MAX * super::frame::LINE_SIZE_BYTES
        + METADATA_RECORDS_MAX * (METADATA_VALUE_BYTES_MAX + 16)) as u64
        + 2 * BLOCK_SIZE_BYTES as u64
        <= HEAD_SIZE_BYTES_MAX
);
const _: () = assert!(FRAME_PAYLOAD_BYTES_TARGET < ENTRY_DATA_BYTES_MAX);
const _: () = assert!((ENTRY_DATA_BYTES_MAX as u64) <= SEGMENT_SIZE_BYTES / 2);
const _: () = assert!(SEGMENT_SIZE_BYTES <= SEGMENT_SIZE_BYTES_MAX);
const _: () = assert!(SEGMENT_FIRST_SIZE_BYTES.is_multiple_of(BLOCK_SIZE_BYTES as u64));
const _: () = assert!(SEGMENT_SIZE_BYTES.is_multiple_of(BLOCK_SIZE_BYTES as u64));
