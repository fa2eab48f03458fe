//! Measures a connection's output buffers, and detects the clients that have stopped reading: the
//! connection's own, and those of single streams.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use api::{MemoryBudget, UNCHARGED_RESPONSE_BYTES_MAX};

use crate::limits::{STALLED_CLIENT_BYTES, STALLED_CLIENT_US_MAX};

/// The most output that is assumed to be on its way to the client, in this member's and the kernel's buffers.
const IN_TRANSIT_BYTES_MAX: usize = 8 << 20;

/// The accounting for one connection's output.
#[derive(Default)]
pub(super) struct OutputMeter {
    /// The capacity of the last buffer handed to the driver, which frees it only when all of it is
    /// sent.
    last_buffer_bytes: usize,
    /// All bytes that the client has read.
    read_bytes: i64,
    /// Set while output waits for the connection.
    stall: Option<Stall>,
    /// The streams that were unread at the last tick. Each has the value of `read_bytes` at which its
    /// last output reaches the client, who cannot be blamed before that.
    unread: BTreeMap<u64, (Stall, i64)>,
    /// Since when half of the response memory has been in use.
    short_since_us: Option<u64>,
}

/// A gRPC stream or a binary watch whose output waits for its own window or credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Unread {
    pub id: u64,
    pub held_bytes: usize,
    /// Grows by each byte that its client reads.
    pub read_bytes: i64,
    /// Its output is the response to a read.
    pub is_read: bool,
}

/// What a connection must give up.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Keep,
    EndStreams(Vec<Unread>),
    Close,
}

/// The time since which a client has read almost nothing, and what it had read by then.
#[derive(Clone, Copy)]
struct Stall {
    since_us: u64,
    read_bytes: i64,
}

impl Stall {
    /// Continues the `last` stall, or begins a new one if the client has read enough.
    fn after(last: Option<Stall>, read_bytes: i64, now_us: u64) -> Stall {
        last.filter(|last| read_bytes - last.read_bytes < STALLED_CLIENT_BYTES as i64)
            .unwrap_or(Stall { since_us: now_us, read_bytes })
    }

    fn is_too_long(self, now_us: u64) -> bool {
        self.since_us + STALLED_CLIENT_US_MAX <= now_us
    }
}

impl OutputMeter {
    pub fn on_handed_over(&mut self, size_bytes: usize) {
        self.last_buffer_bytes = size_bytes;
    }

    pub fn on_transmitted(&mut self, size_bytes: usize) {
        self.read_bytes += size_bytes as i64;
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

    /// Judges the `unread` streams each by itself, and the connection by the rest of its
    /// `waiting_bytes`. Once others wait for the memory, a client gets no further time. Called on every tick.
    pub fn judge(
        &mut self,
        waiting_bytes: usize,
        unread: Vec<Unread>,
        memory: &MemoryBudget,
        now_us: u64,
    ) -> Verdict {
        let is_short = memory.limit_bytes() / 2 <= memory.used_bytes();
        self.short_since_us = is_short.then(|| self.short_since_us.unwrap_or(now_us));
        let is_due = |since_us| since_us + STALLED_CLIENT_US_MAX <= now_us || memory.is_low();
        let waiting_bytes = waiting_bytes - held_bytes(&unread);
        self.stall = (STALLED_CLIENT_BYTES <= waiting_bytes)
            .then(|| Stall::after(self.stall, self.read_bytes, now_us));
        let mut stalled = self.stalled_among(unread, waiting_bytes, now_us);
        if !self.short_since_us.is_some_and(is_due) {
            return Verdict::Keep;
        } else if self.stall.is_some_and(|stall| stall.is_too_long(now_us)) {
            return Verdict::Close;
        }
        // The smallest are left alone, as far as they hold little together.
        stalled.sort_unstable_by_key(|stream| (Reverse(stream.held_bytes), stream.id));
        let mut spared_bytes = 0;
        while let Some(last) =
            stalled.pop_if(|it| spared_bytes + it.held_bytes < STALLED_CLIENT_BYTES)
        {
            spared_bytes += last.held_bytes;
        }
        if stalled.is_empty() { Verdict::Keep } else { Verdict::EndStreams(stalled) }
    }

    /// Since when the client of a stream has read almost nothing, if that was so at the last tick.
    pub fn unread_since_us(&self, id: u64) -> Option<u64> {
        self.unread.get(&id).map(|(stall, _)| stall.since_us)
    }

    /// Records the unread streams, and returns those that have been so for too long.
    fn stalled_among(
        &mut self,
        mut unread: Vec<Unread>,
        waiting_bytes: usize,
        now_us: u64,
    ) -> Vec<Unread> {
        let known = std::mem::take(&mut self.unread);
        unread.retain(|stream| {
            let last = known.get(&stream.id);
            let mut stall = Stall::after(last.map(|(stall, _)| *stall), stream.read_bytes, now_us);
            let arrival_bytes = match last {
                _ if self.stall.is_none() => 0,
                Some(&(last, arrival_bytes)) if last.read_bytes == stall.read_bytes => {
                    arrival_bytes
                }
                _ => self.read_bytes + waiting_bytes.min(IN_TRANSIT_BYTES_MAX) as i64,
            };
            if self.read_bytes < arrival_bytes {
                stall.since_us = now_us;
            }
            self.unread.insert(stream.id, (stall, arrival_bytes));
            stall.is_too_long(now_us)
        });
        unread
    }
}

fn held_bytes(streams: &[Unread]) -> usize {
    streams.iter().map(|stream| stream.held_bytes).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Ticks that are as far apart as a client may stall, while memory is used up.
    #[derive(Default)]
    struct Ticks {
        meter: OutputMeter,
        now_us: u64,
    }

    impl Ticks {
        /// `waiting_bytes` wait for the connection, besides what the `unread` streams hold.
        fn next(&mut self, waiting_bytes: usize, unread: &[Unread]) -> Verdict {
            let memory = MemoryBudget::new(MIB, 0);
            let _held = memory.charge(MIB);
            self.now_us += STALLED_CLIENT_US_MAX;
            self.meter.judge(
                waiting_bytes + held_bytes(unread),
                unread.to_vec(),
                &memory,
                self.now_us,
            )
        }
    }

    fn unread(id: u64, held_bytes: usize, read_bytes: usize) -> Unread {
        Unread { id, held_bytes, read_bytes: read_bytes as i64, is_read: false }
    }

    #[test]
    fn only_a_client_that_reads_nothing_is_stalled() {
        let mut ticks = Ticks::default();
        assert_eq!(ticks.next(MIB, &[]), Verdict::Keep);
        ticks.meter.on_transmitted(STALLED_CLIENT_BYTES);
        assert_eq!(ticks.next(MIB, &[]), Verdict::Keep, "the client is reading");
        assert_eq!(ticks.next(0, &[]), Verdict::Keep, "nothing waits");
        assert_eq!(ticks.next(MIB, &[]), Verdict::Keep, "the clock starts again");
        ticks.meter.on_transmitted(17);
        assert_eq!(ticks.next(MIB, &[]), Verdict::Close, "reading a ping is not progress");
    }

    #[test]
    fn a_stream_is_judged_by_what_its_own_client_reads() {
        for others_bytes in [0, MIB] {
            let (mut ticks, stalled) = (Ticks::default(), unread(1, MIB, 17));
            assert_eq!(ticks.next(0, &[unread(1, MIB, 0), unread(3, MIB, 0)]), Verdict::Keep);
            ticks.meter.on_transmitted(others_bytes);
            let streams = [stalled, unread(3, MIB, STALLED_CLIENT_BYTES), unread(5, MIB, 0)];
            assert_eq!(ticks.next(0, &streams), Verdict::EndStreams(vec![stalled]));
        }
    }

    #[test]
    fn small_streams_are_left_alone_while_they_hold_little_together() {
        let streams = [1, 3, 5].map(|id| unread(id, STALLED_CLIENT_BYTES / 2 - 1, 0));
        let mut ticks = Ticks::default();
        assert_eq!(ticks.next(0, &streams), Verdict::Keep);
        assert_eq!(ticks.next(0, &streams), Verdict::EndStreams(vec![streams[0]]));
        assert_eq!(ticks.next(0, &streams[1..]), Verdict::Keep);
    }

    #[test]
    fn a_stream_is_not_blamed_while_a_slow_link_carries_its_output() {
        let (mut ticks, stream) = (Ticks::default(), unread(1, MIB, 0));
        for _ in 0..4 {
            assert_eq!(ticks.next(MIB, &[stream]), Verdict::Keep);
            ticks.meter.on_transmitted(MIB / 4);
        }
        assert_eq!(ticks.next(MIB, &[stream]), Verdict::EndStreams(vec![stream]));
    }

    #[test]
    fn a_stalled_client_is_closed_when_memory_has_been_short_or_others_wait() {
        let memory = MemoryBudget::new(100 * MIB, 0);
        for (used_mib, expected) in [(49, [false, false]), (50, [false, true]), (75, [true, true])]
        {
            let mut meter = OutputMeter::default();
            let mut is_closed =
                |now_us| meter.judge(MIB, Vec::new(), &memory, now_us) == Verdict::Close;
            assert!(!is_closed(0));
            let _held = memory.charge(used_mib * MIB);
            assert_eq!(
                [1, 2].map(|it| is_closed(it * STALLED_CLIENT_US_MAX)),
                expected,
                "{used_mib}"
            );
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
