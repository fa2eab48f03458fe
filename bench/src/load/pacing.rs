//! Decides when calls are due, and sleeps until then with microsecond resolution.
//!
//! Invariant: a due time is computed from the start of the schedule, so neither rounding nor a late
//! wake-up shifts later calls.

use std::io;
use std::time::{Duration, Instant};

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::net::unix::pipe;

/// When calls are made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pacing {
    /// Closed loop: each response triggers the next call.
    Closed {
        /// The number of calls in flight, over all connections.
        outstanding: usize,
    },
    /// Open loop: calls are due at a fixed rate, regardless of responses.
    Open {
        /// Calls per second.
        per_s: u32,
    },
}

/// One thread's share of a sequence: the items `first`, `first + step`, and so on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stripe {
    pub first: u64,
    pub step: u64,
}

impl Stripe {
    pub const WHOLE: Stripe = Stripe { first: 0, step: 1 };

    /// The index, in the whole sequence, of this stripe's item `number`.
    pub fn index(self, number: u64) -> u64 {
        self.first + number * self.step
    }

    /// How many of the first `total` items belong to this stripe.
    pub fn count(self, total: u64) -> u64 {
        total.saturating_sub(self.first).div_ceil(self.step)
    }

    /// The stripe's items among the first `total`.
    pub fn of(self, total: usize) -> impl Iterator<Item = usize> {
        (self.first as usize..total).step_by(self.step as usize)
    }
}

/// The due times of one thread's calls. The threads take turns, so the plan's calls are evenly
/// spaced.
#[derive(Clone, Copy, Debug)]
pub(super) struct Schedule {
    pub start: Instant,
    /// The number of the thread's first call after `start`.
    pub first: u64,
    /// The rate of all threads together.
    pub per_s: u32,
    pub stripe: Stripe,
    /// Each call becomes due at the next multiple of this time.
    pub tick: Duration,
}

/// The tick that leaves each call its own time.
pub(super) const NO_TICK: Duration = Duration::from_nanos(1);

impl Schedule {
    /// When the thread's call `number` is due. Calls before `first` count as due at the start.
    pub fn due(&self, number: u64) -> Instant {
        let index = self.stripe.index(number.saturating_sub(self.first));
        let per_s = u64::from(self.per_s);
        let nanoseconds = (index % per_s * 1_000_000_000).div_ceil(per_s);
        let exact = Duration::new(index / per_s, nanoseconds as u32).as_nanos();
        self.start + Duration::from_nanos(exact.next_multiple_of(self.tick.as_nanos()) as u64)
    }

    /// The number of the thread's first call that is not due at `now`.
    pub fn due_count(&self, now: Instant) -> u64 {
        let Some(elapsed) = now.checked_duration_since(self.start) else { return self.first };
        let last_tick = elapsed.as_nanos() - elapsed.as_nanos() % self.tick.as_nanos();
        let total = last_tick * u128::from(self.per_s) / 1_000_000_000 + 1;
        self.first + self.stripe.count(total as u64)
    }
}

/// A timerfd, because tokio's timer has millisecond resolution.
pub(super) struct Timer {
    /// Tokio's pipe type registers any readable descriptor, and unlike `AsyncFd` it owns it safely.
    descriptor: pipe::Receiver,
}

impl Timer {
    pub fn new() -> io::Result<Timer> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        Ok(Timer { descriptor: pipe::Receiver::from_owned_fd_unchecked(timer)? })
    }

    /// Sleeps for `time`, but at least `SLEEP_MIN`. Cancel-safe.
    pub async fn sleep(&self, time: Duration) -> io::Result<()> {
        // Setting the timer resets it, so only tokio's record of its readiness needs clearing.
        drop(self.descriptor.try_io(|| Err::<(), _>(io::ErrorKind::WouldBlock.into())));
        let it_value = Timespec::try_from(time.max(SLEEP_MIN)).map_err(io::Error::other)?;
        let setting = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(&self.descriptor, TimerfdTimerFlags::empty(), &setting)?;
        self.descriptor.readable().await
    }
}

/// Shorter sleeps cost more than they take. Calls that are closer together leave in small batches.
const SLEEP_MIN: Duration = Duration::from_micros(20);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_that_does_not_divide_a_second_does_not_drift() {
        let start = Instant::now();
        let schedule =
            Schedule { start, first: 0, per_s: 300_007, stripe: Stripe::WHOLE, tick: NO_TICK };
        assert_eq!(schedule.due(300_007 * 3600), start + Duration::from_secs(3600));
    }

    #[test]
    fn a_call_is_counted_from_exactly_its_due_time() {
        let stripe = Stripe { first: 2, step: 3 };
        let schedule =
            Schedule { start: Instant::now(), first: 40, per_s: 7, stripe, tick: NO_TICK };
        for number in 40..100 {
            let due = schedule.due(number);
            assert_eq!(schedule.due_count(due - Duration::from_nanos(1)), number);
            assert_eq!(schedule.due_count(due), number + 1);
        }
    }

    #[test]
    fn threads_take_turns_at_even_intervals() {
        let start = Instant::now();
        let of = |first| Schedule {
            start,
            first: 0,
            per_s: 1000,
            stripe: Stripe { first, step: 3 },
            tick: NO_TICK,
        };
        for index in 0..30 {
            assert_eq!(of(index % 3).due(index / 3), start + Duration::from_millis(index));
        }
        let counts = [0, 1, 2].map(|first| Stripe { first, step: 3 }.count(10));
        assert_eq!(counts, [4, 3, 3]);
    }

    #[test]
    fn the_calls_of_a_tick_are_due_together_at_its_end() {
        let (start, tick) = (Instant::now(), Duration::from_millis(1));
        let schedule = Schedule { start, first: 0, per_s: 2500, stripe: Stripe::WHOLE, tick };
        let due = (0..7).map(|number| (schedule.due(number) - start).as_micros());
        assert!(due.eq([0, 1000, 1000, 2000, 2000, 2000, 3000]));
        let counts = [999, 1000, 1999, 2000].map(|us| start + Duration::from_micros(us));
        assert_eq!(counts.map(|now| schedule.due_count(now)), [1, 3, 3, 6]);
    }

    #[test]
    fn the_timer_never_wakes_early() {
        let sleeps = async {
            let timer = Timer::new().unwrap();
            for time in [0, 300, 2000, 300].map(Duration::from_micros) {
                let begin = Instant::now();
                timer.sleep(time).await.unwrap();
                assert!(time <= begin.elapsed());
            }
        };
        crate::client::block_on(sleeps).unwrap();
    }
}
