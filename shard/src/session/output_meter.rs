//! Measures a connection's output buffers, and detects a client that has stopped reading.

use api::{MemoryBudget, UNCHARGED_RESPONSE_BYTES_MAX};

use crate::limits::{STALLED_CLIENT_BYTES, STALLED_CLIENT_US_MAX};

/// The accounting for one connection's output.
#[derive(Default)]
pub(super) struct OutputMeter {
    /// The size of the last buffer handed to the driver, which frees it only when all of it is
    /// sent.
    last_buffer_bytes: usize,
    /// Since when output has been waiting.
    stalled_since_us: Option<u64>,
    /// Since when half of the response memory has been in use.
    short_since_us: Option<u64>,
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

    /// Whether the client must give up its output. Once others wait for the memory, it gets no further
    /// time. Called on every tick.
    pub fn must_close(&mut self, waiting_bytes: usize, memory: &MemoryBudget, now_us: u64) -> bool {
        let is_short = memory.limit_bytes() / 2 <= memory.used_bytes();
        self.short_since_us = is_short.then(|| self.short_since_us.unwrap_or(now_us));
        let is_due = |since_us| since_us + STALLED_CLIENT_US_MAX <= now_us || memory.is_low();
        self.is_stalled(waiting_bytes, now_us) && self.short_since_us.is_some_and(is_due)
    }

    /// Whether the client has read almost nothing of `waiting_bytes` for too long.
    fn is_stalled(&mut self, waiting_bytes: usize, now_us: u64) -> bool {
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
    fn only_a_client_that_reads_nothing_is_stalled() {
        let mut meter = OutputMeter::default();
        let mut ticks = (0..).map(|tick| tick * STALLED_CLIENT_US_MAX);
        let mut tick = |meter: &mut OutputMeter, waiting_bytes| {
            meter.is_stalled(waiting_bytes, ticks.next().unwrap())
        };
        assert!(!tick(&mut meter, 1 << 20));
        meter.on_transmitted(STALLED_CLIENT_BYTES);
        assert!(!tick(&mut meter, 1 << 20), "the client is reading");
        assert!(!tick(&mut meter, 0), "nothing waits");
        assert!(!tick(&mut meter, 1 << 20), "the clock starts again");
        meter.on_transmitted(17);
        assert!(tick(&mut meter, 1 << 20), "reading a ping is not progress");
    }

    #[test]
    fn a_stalled_client_is_closed_when_memory_has_been_short_or_others_wait() {
        let memory = MemoryBudget::new(100 << 20, 0);
        for (used_mib, expected) in [(49, [false, false]), (50, [false, true]), (75, [true, true])]
        {
            let mut meter = OutputMeter::default();
            assert!(!meter.must_close(1 << 20, &memory, 0));
            let _held = memory.charge(used_mib << 20);
            let closed =
                [1, 2].map(|it| meter.must_close(1 << 20, &memory, it * STALLED_CLIENT_US_MAX));
            assert_eq!(closed, expected, "{used_mib}");
        }
    }

    #[test]
    fn a_buffer_counts_until_its_last_byte_is_sent() {
        let mut meter = OutputMeter::default();
        meter.on_handed_over(500_000);
        assert_eq!(meter.size_bytes(1, 7), 500_007);
        assert_eq!(meter.size_bytes(0, 7), 0);
    }
}
