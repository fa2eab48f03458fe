//! Decides how long an event-loop thread may leave its client sockets unread, so that it reads bulk
//! writes in larger batches.
//!
//! A client with hundreds of writes outstanding keeps most of them in its own queues and sends a
//! few at a time. Each small batch costs the server a wake-up, a WAL write and a send. From the
//! number of outstanding writes and their rate, the rule derives the time that one write takes
//! for its caller. The server knows its own part of that time, and waits for a third of the rest.
//!
//! Invariants:
//! - No wait is longer than [`PERIOD_US_MAX`].
//! - There is no wait within [`RECENT_READ_US`] of a call that is not a write.
//! - Connections that send few writes at a time never cause a wait, however many there are. Neither
//!   does a single burst, a slow disk or a slow quorum.
//!
//! Source: docs/design/write-path.md.

use crate::call::{Call, Need, Origin};
use crate::ids::ConnectionId;

/// The length of one measurement, enough for every bulk writer to send.
const WINDOW_US: u64 = 20_000;
/// Fewer consecutive writes from one connection may arrive together by chance.
const BURST_MIN: u64 = 8;
/// With fewer writes outstanding, the callers would run out of work during a wait.
const OUTSTANDING_MIN: u64 = 96;
/// The most connections that one window tracks. Leaving some out only shortens the wait.
const CONNECTIONS_MAX: usize = 64;
/// The period between reads is a write's time outside the server, divided by this.
const OUTSIDE_SHARE: u64 = 3;
/// Group commit already batches the writes of a shorter period.
const PERIOD_US_MIN: u64 = 500;
/// The longest delay that coalescing adds to any request.
const PERIOD_US_MAX: u64 = 2_000;
/// A period with fewer writes is not worth a wait.
const PERIOD_WRITES_MIN: u64 = 16;
/// A read, watch or keep-alive this recent is likely to be followed by another.
const RECENT_READ_US: u64 = 100_000;

/// Measures the writes of one core's connections.
#[derive(Debug, Default)]
pub(crate) struct Coalescing {
    now_us: u64,
    /// The connection that wrote last in this step, and its number of consecutive writes.
    burst: Option<(ConnectionId, u64)>,
    /// The one write whose latency is being sampled, and when it arrived.
    sample: Option<(Origin, u64)>,
    window: Window,
    /// The periods that the last two windows allow. The shorter one applies.
    periods_us: [u64; 2],
    last_write_us: u64,
    /// Until this time there is no wait, because a call that is not a write arrived.
    suspended_until_us: u64,
}

/// The measurements of one [`WINDOW_US`].
#[derive(Debug, Default)]
struct Window {
    began_us: u64,
    writes: u64,
    /// Each connection's largest burst, which estimates its outstanding writes.
    bursts: Vec<(ConnectionId, u64)>,
    samples: u64,
    /// The sum of the sampled latencies.
    sampled_us: u64,
}

impl Coalescing {
    #[inline]
    pub fn begin_step(&mut self, now_us: u64) {
        assert!(self.now_us <= now_us);
        self.now_us = now_us;
        self.end_burst();
        if self.window.began_us + WINDOW_US <= now_us {
            self.end_window();
        }
    }

    /// Records a call from one of this core's connections.
    #[inline]
    pub fn on_call(&mut self, origin: Origin, call: &Call) {
        match call.properties().need {
            Need::Write => self.on_write(origin),
            Need::Response => self.suspended_until_us = self.now_us + RECENT_READ_US,
            Need::Nothing => {}
        }
    }

    /// Records the response to a call from one of this core's connections.
    #[inline]
    pub fn on_response(&mut self, origin: Origin) {
        if let Some((_, since_us)) = self.sample.take_if(|(sampled, _)| *sampled == origin) {
            self.window.samples += 1;
            self.window.sampled_us += self.now_us - since_us;
        }
    }

    /// The time until which client sockets may stay unread.
    #[inline]
    pub fn until_us(&self) -> Option<u64> {
        let until_us = self.last_write_us + self.periods_us[0].min(self.periods_us[1]);
        assert!(until_us <= self.now_us + PERIOD_US_MAX);
        (self.suspended_until_us <= self.now_us && self.now_us < until_us).then_some(until_us)
    }

    #[inline]
    fn on_write(&mut self, origin: Origin) {
        self.window.writes += 1;
        match &mut self.burst {
            Some((connection, count)) if *connection == origin.connection => *count += 1,
            _ => {
                self.end_burst();
                self.burst = Some((origin.connection, 1));
                self.last_write_us = self.now_us;
                self.sample.get_or_insert((origin, self.now_us));
            }
        }
    }

    fn end_burst(&mut self) {
        let Some((connection, count @ BURST_MIN..)) = self.burst.take() else { return };
        assert!(count <= self.window.writes);
        let bursts = &mut self.window.bursts;
        if let Some((_, largest)) = bursts.iter_mut().find(|(known, _)| *known == connection) {
            *largest = count.max(*largest);
        } else if bursts.len() < CONNECTIONS_MAX {
            bursts.push((connection, count));
        }
    }

    #[inline(never)]
    fn end_window(&mut self) {
        self.periods_us = [self.window.period_us(self.now_us), self.periods_us[0]];
        let mut bursts = std::mem::take(&mut self.window.bursts);
        bursts.clear();
        self.window = Window { began_us: self.now_us, bursts, ..Window::default() };
        // The sampled write may never get a response.
        self.sample = None;
    }
}

impl Window {
    /// The period between two reads of the client sockets, or 0 if waiting would slow the clients
    /// down or gain little.
    fn period_us(&self, now_us: u64) -> u64 {
        let lasted_us = now_us - self.began_us;
        let outstanding: u64 = self.bursts.iter().map(|(_, count)| count).sum();
        assert!(outstanding <= self.writes && 0 < lasted_us);
        if outstanding < OUTSTANDING_MIN || self.samples == 0 {
            return 0;
        }
        let cycle_us = lasted_us.saturating_mul(outstanding) / self.writes;
        let outside_us = cycle_us.saturating_sub(self.sampled_us / self.samples);
        let period_us = (outside_us / OUTSIDE_SHARE).min(PERIOD_US_MAX);
        let writes = self.writes * period_us / lasted_us;
        if PERIOD_US_MIN <= period_us && PERIOD_WRITES_MIN <= writes { period_us } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use crate::ids::CoreId;

    /// The connections take turns, one every `interval_us`, to send `burst` writes. Each write gets
    /// its response after `latency_us`.
    #[derive(Clone, Copy)]
    struct Load {
        connections: u64,
        burst: u64,
        interval_us: u64,
        latency_us: u64,
        lasts_us: u64,
    }

    /// 256 outstanding writes, each of which takes its caller 4.8 ms.
    const BULK: Load =
        Load { connections: 16, burst: 16, interval_us: 300, latency_us: 300, lasts_us: 200_000 };

    fn longest_wait_us(load: Load) -> Option<u64> {
        let mut coalescing = Coalescing::default();
        let (mut waiting, mut longest) = (VecDeque::new(), None);
        for turn in 0..load.lasts_us / load.interval_us {
            let now_us = turn * load.interval_us;
            coalescing.begin_step(now_us);
            let due = waiting.partition_point(|(_, due_us)| *due_us <= now_us);
            waiting.drain(..due).for_each(|(origin, _)| coalescing.on_response(origin));
            for stream in turn * load.burst..(turn + 1) * load.burst {
                let connection = ConnectionId(turn % load.connections);
                let origin =
                    Origin { core: CoreId(0), group: Default::default(), connection, stream };
                coalescing.on_write(origin);
                waiting.push_back((origin, now_us + load.latency_us));
            }
            assert!(coalescing.window.bursts.len() <= CONNECTIONS_MAX);
            longest = longest.max(coalescing.until_us().map(|until_us| until_us - now_us));
        }
        longest
    }

    #[test]
    fn the_wait_is_a_bounded_share_of_the_time_outside_the_server() {
        assert_eq!(longest_wait_us(BULK), Some((4_800 - 300) / 3));
        let many = Load { connections: 1_000, interval_us: 200, ..BULK };
        assert_eq!(longest_wait_us(many), Some(PERIOD_US_MAX));
    }

    #[test]
    fn clients_that_a_wait_would_slow_down_do_not_wait() {
        for (why, load) in [
            ("one write each", Load { connections: 1_000, burst: 1, interval_us: 20, ..BULK }),
            ("a fast client", Load { connections: 2, burst: 64, ..BULK }),
            ("few outstanding", Load { connections: 4, interval_us: 1_000, latency_us: 0, ..BULK }),
            ("few writes per second", Load { interval_us: 4_000, ..BULK }),
            ("a slow disk", Load { latency_us: 4_200, ..BULK }),
            ("no responses", Load { latency_us: 1_000_000, ..BULK }),
            ("a single burst", Load { lasts_us: 30_000, ..BULK }),
        ] {
            assert_eq!(longest_wait_us(load), None, "{why}");
        }
    }
}
