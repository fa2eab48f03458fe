//! Limits the memory that a client's open HTTP/2 streams use, and the work that the client can
//! cause by resetting streams.
//!
//! Like etcd, the server sets no limit on concurrent streams by default, so only memory limits
//! their number. Resets are charged to a per-connection token bucket (`FrameBudget`), which defends
//! against the rapid-reset attack (CVE-2023-44487).
//!
//! Invariants:
//! - A connection's streams may use [`STREAMS_SIZE_BYTES_FREE`] bytes without a reservation. Any
//!   more must be reserved from `InputBudget`, which all connections of a thread share.

use super::application::Application;
use super::flow_control::InputPurpose;
use super::limits::{
    COST_CHEAP, COST_RESET, STREAM_YOUNG_MS_MAX, STREAMS_SIZE_BYTES_FREE, TIMEOUT_MS_MIN,
};
use super::stream::{Stream, Streams};

/// The part of the core's input budget that a connection has reserved for its streams.
#[derive(Debug, Default)]
pub(super) struct StreamReservation {
    size_bytes: usize,
}

impl StreamReservation {
    #[inline]
    pub(super) fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Reserves the memory for one more stream. Returns false if the input budget is exhausted.
    pub(super) fn grow(
        &mut self,
        streams: &Streams,
        token_size_bytes: usize,
        app: &mut impl Application,
    ) -> bool {
        let size_bytes = streams.size_bytes() + streams.next_size_bytes() + token_size_bytes;
        let due_bytes = size_bytes.saturating_sub(STREAMS_SIZE_BYTES_FREE);
        let more_bytes = due_bytes.saturating_sub(self.size_bytes);
        if more_bytes == 0 {
            return true;
        }
        let is_granted = app.reserve_input(more_bytes, InputPurpose::Stream);
        if is_granted {
            self.size_bytes += more_bytes;
        }
        is_granted
    }

    /// Releases the memory that `streams` no longer uses.
    pub(super) fn shrink(&mut self, streams: &Streams, app: &mut impl Application) {
        if self.size_bytes == 0 {
            return;
        }
        let due_bytes = streams.size_bytes().saturating_sub(STREAMS_SIZE_BYTES_FREE);
        assert!(due_bytes <= self.size_bytes);
        if due_bytes < self.size_bytes {
            app.release_input(self.size_bytes - due_bytes);
            self.size_bytes = due_bytes;
        }
    }
}

/// The charge to the frame budget when the client resets a stream that has been open for `age_ms`.
///
/// Resetting a new stream before any response is expensive, because a client could repeat that to
/// create unbounded work. Resetting an older stream that has had a response is free. So is a reset at the
/// call's deadline, which the client counts from before the request was sent.
pub(super) fn reset_cost(stream: &Stream, age_ms: u64) -> i32 {
    if stream.timeout_ms.is_some_and(|timeout_ms| timeout_ms.max(TIMEOUT_MS_MIN) / 2 <= age_ms) {
        return 0;
    }
    let is_young = age_ms < STREAM_YOUNG_MS_MAX;
    let has_response = stream.headers_sent || stream.local_closed;
    match (is_young, has_response) {
        (true, false) => COST_RESET,
        (false, true) => 0,
        (true, true) | (false, false) => COST_CHEAP,
    }
}
