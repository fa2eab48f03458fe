//! Measures a connection's output buffers, and detects a client that has stopped reading.

use api::UNCHARGED_RESPONSE_BYTES_MAX;

use crate::limits::{STALLED_CLIENT_BYTES, STALLED_CLIENT_US_MAX};

/// The accounting for one connection's output.
#[derive(Default)]
pub(super) struct OutputMeter {
    /// The size of the last buffer handed to the driver, which frees it only when all of it is
    /// sent.
    last_buffer_bytes: usize,
    /// Since when output has been waiting while memory is short.
    stalled_since_us: Option<u64>,
    /// The bytes that the client has read since `stalled_since_us`.
    read_bytes: usize,
}

impl OutputMeter {
    pub fn on_handed_over(&mut self, size_bytes: usize) {
        self.last_buffer_bytes = size_bytes;
    }

    pub fn on_transmitted(&mut self, size_bytes: usize) {
        self.read_bytes = self.read_bytes.saturating_add(size_bytes);
    }

    /// The bytes to charge for what waits in the driver and in the protocol's own buffers.
    #[inline]
    pub fn size_bytes(&mut self, unsent_bytes: usize, buffered_bytes: usize) -> usize {
        if unsent_bytes == 0 {
            self.last_buffer_bytes = 0;
        }
        let size_bytes = unsent_bytes.max(self.last_buffer_bytes) + buffered_bytes;
        let is_charged = UNCHARGED_RESPONSE_BYTES_MAX < size_bytes;
        if is_charged { size_bytes } else { 0 }
    }

    /// Whether the client has read almost nothing of `waiting_bytes` for too long. Called on every
    /// tick, with 0 while memory is plentiful.
    pub fn is_stalled(&mut self, waiting_bytes: usize, now_us: u64) -> bool {
        if waiting_bytes < STALLED_CLIENT_BYTES {
            self.stalled_since_us = None;
            return false;
        }
        match self.stalled_since_us {
            Some(since_us) if self.read_bytes < STALLED_CLIENT_BYTES => {
                since_us + STALLED_CLIENT_US_MAX <= now_us
            }
            _ => {
                (self.stalled_since_us, self.read_bytes) = (Some(now_us), 0);
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_that_reads_nothing_while_memory_is_short_is_stalled() {
        let mut meter = OutputMeter::default();
        let mut ticks = (0..).map(|tick| tick * STALLED_CLIENT_US_MAX);
        let mut tick = |meter: &mut OutputMeter, waiting_bytes| {
            meter.is_stalled(waiting_bytes, ticks.next().unwrap())
        };
        assert!(!tick(&mut meter, 1 << 20));
        meter.on_transmitted(STALLED_CLIENT_BYTES);
        assert!(!tick(&mut meter, 1 << 20), "the client is reading");
        assert!(!tick(&mut meter, 0), "memory is plentiful");
        assert!(!tick(&mut meter, 1 << 20), "the clock starts again");
        meter.on_transmitted(17);
        assert!(tick(&mut meter, 1 << 20), "reading a ping is not progress");
    }

    #[test]
    fn a_buffer_counts_until_its_last_byte_is_sent() {
        let mut meter = OutputMeter::default();
        meter.on_handed_over(500_000);
        assert_eq!(meter.size_bytes(1, 7), 500_007);
        assert_eq!(meter.size_bytes(0, 7), 0);
    }
}
