//! The size limits of the peer protocol, with compile-time checks that they are consistent.

use engine::page::map::PAGE_SIZE_BYTES;
use engine::wal::limits::ENTRY_DATA_BYTES_MAX;

/// Size of the header of every frame.
pub const FRAME_HEADER_SIZE_BYTES: usize = 32;

/// Messages are added to a frame until its body reaches this size. It is small enough that a
/// heartbeat does not wait long behind a frame that is being sent.
pub const FRAME_BODY_BYTES_TARGET: usize = 256 * 1024;

/// Most messages in one frame.
pub const FRAME_MESSAGES_MAX: usize = 4096;

/// Largest message: the largest entry or a full append, plus overhead.
pub const MESSAGE_SIZE_BYTES_MAX: usize = ENTRY_DATA_BYTES_MAX + (4 << 20);

/// Largest frame. Its last message may exceed the target size.
pub const FRAME_SIZE_BYTES_MAX: usize =
    FRAME_HEADER_SIZE_BYTES + FRAME_BODY_BYTES_TARGET + MESSAGE_SIZE_BYTES_MAX;

/// Largest frame during the handshake.
pub const HELLO_SIZE_BYTES_MAX: usize = 64 * 1024;

/// Longest name or URL in a hello. A longer name is truncated, and a longer URL is omitted.
pub const TEXT_SIZE_BYTES_MAX: usize = 2048;

/// Most peer URLs in a hello; more are left out.
pub const PEER_URLS_MAX: usize = 16;

/// The most members that a `Reach` message lists.
pub const REACH_MEMBERS_MAX: usize = 128;

/// Messages share the buffer of a reassembled frame of at least this size. A smaller frame is
/// copied, so that its buffer can be reused.
pub const SHARED_SIZE_BYTES_MIN: usize = 16 * 1024;

/// Largest summary of a member's groups. That is about 1 KiB for each of the most groups.
pub const SUMMARY_SIZE_BYTES_MAX: usize = 2 << 20;

/// Most runs in a page request or its response.
pub const PAGE_RUNS_MAX: usize = 4096;

/// Most pages in one run: the largest value has a run of its own.
pub const PAGE_RUN_PAGES_MAX: u32 = (ENTRY_DATA_BYTES_MAX / PAGE_SIZE_BYTES) as u32 + 1;

/// The control lane is full at this many unsent bytes. Raft resends the messages that are dropped
/// then, and other requests time out.
pub const CONTROL_UNSENT_BYTES_MAX: usize = 1 << 20;

/// The bulk lane is full at this many unsent bytes; one message may exceed the limit. It is above
/// Raft's default of 16 MiB in flight per follower, so replication alone does not reach it.
pub const BULK_UNSENT_BYTES_MAX: usize = 24 << 20;

/// Number of empty frame buffers that a connection keeps for reuse.
pub const SPARE_FRAMES_MAX: usize = 4;
/// Largest frame buffer that is kept for reuse.
pub const SPARE_FRAME_SIZE_BYTES_MAX: usize = 2 * FRAME_BODY_BYTES_TARGET;

const _: () = {
    assert!(FRAME_SIZE_BYTES_MAX <= u32::MAX as usize);
    assert!(FRAME_MESSAGES_MAX <= u16::MAX as usize);
    assert!((PEER_URLS_MAX + 1) * (TEXT_SIZE_BYTES_MAX + 4) + 256 <= HELLO_SIZE_BYTES_MAX);
    assert!(PAGE_RUN_PAGES_MAX as usize * PAGE_SIZE_BYTES <= MESSAGE_SIZE_BYTES_MAX - (1 << 20));
    assert!(FRAME_BODY_BYTES_TARGET <= CONTROL_UNSENT_BYTES_MAX);
    assert!(CONTROL_UNSENT_BYTES_MAX <= BULK_UNSENT_BYTES_MAX);
};
