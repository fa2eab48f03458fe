//! When a core may leave its clients unheard for a moment, to hear more of them at once.
//!
//! A client with hundreds of writes outstanding has most of them in queues of its own, and they trickle
//! in: a wake-up, a write of the log and an answer for each few of them cost both ends more than the writes.
//! A core sees how many each connection sends at a time and how many come in a second, so it knows how
//! long a write takes its caller, and how little of that it spends here. A share of the rest it may wait.
//! Invariants: connections that send few writes at a time never cause a wait, however many they are; nor
//! does a single burst, nor a slow disk or quorum; nobody waits where anything but writes is asked; nobody waits
//! longer than [`PERIOD_US_MAX`].
//! Source: Little's law; docs/decisions/2026-12-25-bulk-writes-are-coalesced.md.

use crate::call::{Call, Need, Origin};
use crate::input::ConnectionId;

/// What the calls of a core's own connections say of their callers.
#[derive(Debug, Default)]
pub(crate) struct Coalescing {
    now_us: u64,
    /// Who wrote last in this step, and how often in a row.
    burst: Option<(ConnectionId, u64)>,
    /// The write whose time to its answer is being taken, and when it came.
    timed: Option<(Origin, u64)>,
    window: Window,
    /// What the last window allows, and the one before it.
    periods_us: [u64; 2],
    /// When a write came last.
    heard_us: u64,
    /// Until then somebody who does not write may ask again.
    asked_until_us: u64,
}

/// What is counted for [`WINDOW_US`].
#[derive(Debug, Default)]
struct Window {
    began_us: u64,
    writes: u64,
    /// The largest burst of each connection; those beyond [`CONNECTIONS_MAX`] do not count.
    bursts: Vec<(ConnectionId, u64)>,
    /// Writes that were timed, and their times together.
    timed: u64,
    timed_us: u64,
}

impl Coalescing {
    /// A step begins.
    #[inline]
    pub fn begin_step(&mut self, now_us: u64) {
        assert!(self.now_us <= now_us);
        self.now_us = now_us;
        self.end_burst();
        if self.window.began_us + WINDOW_US <= now_us {
            self.end_window();
        }
    }

    /// A connection of this core made a call.
    #[inline]
    pub fn on_call(&mut self, origin: Origin, call: &Call) {
        match call.need() {
            Need::Write => self.on_write(origin),
            Need::Answer => self.asked_until_us = self.now_us + ASKED_US,
            Need::Nothing => {}
        }
    }

    /// A call of this core was answered.
    #[inline]
    pub fn on_answer(&mut self, origin: Origin) {
        if let Some((_, since_us)) = self.timed.take_if(|(timed, _)| *timed == origin) {
            self.window.timed += 1;
            self.window.timed_us += self.now_us - since_us;
        }
    }

    /// Until when clients need not be heard.
    #[inline]
    pub fn until_us(&self) -> Option<u64> {
        let until_us = self.heard_us + self.periods_us[0].min(self.periods_us[1]);
        assert!(until_us <= self.now_us + PERIOD_US_MAX);
        (self.asked_until_us <= self.now_us && self.now_us < until_us).then_some(until_us)
    }

    #[inline]
    fn on_write(&mut self, origin: Origin) {
        self.window.writes += 1;
        match &mut self.burst {
            Some((connection, count)) if *connection == origin.connection => *count += 1,
            _ => {
                self.end_burst();
                self.burst = Some((origin.connection, 1));
                self.heard_us = self.now_us;
                self.timed.get_or_insert((origin, self.now_us));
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
        // Its answer may never come.
        self.timed = None;
    }
}

impl Window {
    /// How long to leave between two looks at such clients; 0 where that would be felt, or gain little.
    fn period_us(&self, now_us: u64) -> u64 {
        let lasted_us = now_us - self.began_us;
        let outstanding: u64 = self.bursts.iter().map(|(_, count)| count).sum();
        assert!(outstanding <= self.writes && 0 < lasted_us);
        if outstanding < OUTSTANDING_MIN || self.timed == 0 {
            return 0;
        }
        let cycle_us = lasted_us.saturating_mul(outstanding) / self.writes;
        let away_us = cycle_us.saturating_sub(self.timed_us / self.timed);
        let period_us = (away_us / AWAY_SHARE).min(PERIOD_US_MAX);
        let writes = self.writes * period_us / lasted_us;
        if PERIOD_US_MIN <= period_us && PERIOD_WRITES_MIN <= writes { period_us } else { 0 }
    }
}

/// Long enough for each connection that writes in bulk to be seen.
const WINDOW_US: u64 = 20_000;
/// Fewer writes in a row come together by chance.
const BURST_MIN: u64 = 8;
/// With fewer writes outstanding, callers run out of work while they are not heard.
const OUTSTANDING_MIN: u64 = 96;
/// Connections that are told apart. Leaving some out makes the wait shorter.
const CONNECTIONS_MAX: usize = 64;
/// A period is this part of the time that a write is away: a write waits half a period on average, and its
/// caller has others to work on meanwhile.
const AWAY_SHARE: u64 = 3;
/// A shorter period is what a write of the log makes by itself.
const PERIOD_US_MIN: u64 = 500;
/// What the first read beside bulk writes may lose, and a lone writer.
const PERIOD_US_MAX: u64 = 2_000;
/// Writes that make a period worth waiting for.
const PERIOD_WRITES_MIN: u64 = 16;
/// A read, a watch or a keep-alive as recent as this may be followed by another.
const ASKED_US: u64 = 100_000;

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use crate::input::CoreId;

    /// Connections send `burst` writes in turn, one each `distance_us`, which are answered after `here_us`.
    #[derive(Clone, Copy)]
    struct Load {
        connections: u64,
        burst: u64,
        distance_us: u64,
        here_us: u64,
        lasts_us: u64,
    }

    /// 256 outstanding, each of which takes 4.8 ms.
    const BULK: Load =
        Load { connections: 16, burst: 16, distance_us: 300, here_us: 300, lasts_us: 200_000 };

    /// The longest wait that is offered.
    fn wait_us(load: Load) -> Option<u64> {
        let mut coalescing = Coalescing::default();
        let (mut waiting, mut longest) = (VecDeque::new(), None);
        for turn in 0..load.lasts_us / load.distance_us {
            let now_us = turn * load.distance_us;
            coalescing.begin_step(now_us);
            let due = waiting.partition_point(|(_, due_us)| *due_us <= now_us);
            waiting.drain(..due).for_each(|(origin, _)| coalescing.on_answer(origin));
            for stream in turn * load.burst..(turn + 1) * load.burst {
                let connection = ConnectionId(turn % load.connections);
                let origin = Origin { core: CoreId(0), connection, stream };
                coalescing.on_write(origin);
                waiting.push_back((origin, now_us + load.here_us));
            }
            assert!(coalescing.window.bursts.len() <= CONNECTIONS_MAX);
            longest = longest.max(coalescing.until_us().map(|until_us| until_us - now_us));
        }
        longest
    }

    #[test]
    fn the_wait_is_a_share_of_the_time_away_and_bounded() {
        assert_eq!(wait_us(BULK), Some((4_800 - 300) / 3));
        let many = Load { connections: 1_000, distance_us: 200, ..BULK };
        assert_eq!(wait_us(many), Some(PERIOD_US_MAX));
    }

    #[test]
    fn nobody_waits_who_would_feel_it() {
        for (why, load) in [
            ("one write each", Load { connections: 1_000, burst: 1, distance_us: 20, ..BULK }),
            ("a quick caller", Load { connections: 2, burst: 64, ..BULK }),
            ("few outstanding", Load { connections: 4, distance_us: 1_000, here_us: 0, ..BULK }),
            ("few writes a second", Load { distance_us: 4_000, ..BULK }),
            ("the disk is what they wait for", Load { here_us: 4_200, ..BULK }),
            ("nothing is answered", Load { here_us: 1_000_000, ..BULK }),
            ("a single burst", Load { lasts_us: 30_000, ..BULK }),
        ] {
            assert_eq!(wait_us(load), None, "{why}");
        }
    }
}
