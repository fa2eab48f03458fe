//! Hands out the calls of one generator thread and records how they end. It reads no clock: the
//! caller passes the time in.
//!
//! Invariants:
//! - The backlog of an open loop is the range from the next call to the last due one. It takes no
//!   memory, and it is known even while the generator thread does not run.
//! - Every due call of an open loop reaches the latencies, unless the server refuses it: when it
//!   completes, when it is given up, or with its age when the measurement ends.

use std::time::{Duration, Instant};

use super::pacing::{NO_TICK, Pacing, Schedule, Stripe};
use super::tally::Tally;

/// One call of a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Call {
    /// The position among all of the plan's calls, which determines the key and the value.
    pub index: u64,
    /// The time from which its latency counts.
    pub due: Instant,
}

/// The result of a successful call.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Done {
    pub received_bytes: u64,
    pub guard_failed: bool,
    /// The call's watch events are timed instead of the call.
    pub is_untimed: bool,
    /// A pause has ended the call's retries, so it counts neither as a success nor as a failure.
    pub is_abandoned: bool,
}

/// What a worker does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    Call(Call),
    Wait,
    End,
}

#[derive(Debug)]
pub(super) struct Recorder {
    pub tally: Tally,
    pacing: Pacing,
    tick: Duration,
    stripe: Stripe,
    /// Whether calls may begin.
    is_running: bool,
    /// The due times of an open loop, since it last resumed.
    schedule: Option<Schedule>,
    /// The number of the next call, and of the first call that is not made.
    next: u64,
    end: u64,
    /// The due time of each worker's call in flight.
    in_flight: Vec<Option<Instant>>,
    in_flight_count: usize,
    /// Grows with every response, to detect a server that hangs.
    progress: u64,
}

impl Recorder {
    /// A paused recorder for `workers` workers, which make a stripe of the plan's `calls`.
    pub fn new(pacing: Pacing, stripe: Stripe, workers: usize, calls: Option<u64>) -> Recorder {
        Recorder {
            tally: Tally::default(),
            pacing,
            tick: NO_TICK,
            stripe,
            is_running: false,
            schedule: None,
            next: 0,
            end: calls.map_or(u64::MAX, |calls| stripe.count(calls)),
            in_flight: vec![None; workers],
            in_flight_count: 0,
            progress: 0,
        }
    }

    /// Lets the calls of an open loop become due together, once in each `tick`.
    pub fn in_ticks(self, tick: Option<Duration>) -> Recorder {
        Recorder { tick: tick.unwrap_or_default().max(NO_TICK), ..self }
    }

    /// Lets calls begin. The next call of an open loop is due now.
    pub fn resume(&mut self, now: Instant) {
        self.is_running = true;
        if let Pacing::Open { per_s } = self.pacing {
            let (first, stripe, tick) = (self.next, self.stripe, self.tick);
            self.schedule = Some(Schedule { start: now, first, per_s, stripe, tick });
        }
    }

    /// Lets no more calls begin. The backlog is recorded as pending, with `weight` samples a call.
    pub fn pause(&mut self, now: Instant, weight: u64) {
        if let Some(schedule) = self.schedule {
            for number in self.next..self.due_end(now) {
                self.tally.record_pending(now - schedule.due(number), weight);
            }
        }
        self.is_running = false;
    }

    /// Like `pause`, for good.
    pub fn stop(&mut self, now: Instant, weight: u64) {
        self.pause(now, weight);
        self.end = self.next;
    }

    /// Gives the idle `worker` its next call. `has_waited` says that the worker was idle before
    /// `now`, and has not just completed a call.
    pub fn begin(&mut self, worker: usize, now: Instant, has_waited: bool) -> Next {
        let due = loop {
            if self.end <= self.next {
                return Next::End;
            }
            let due = self.schedule.map_or(now, |schedule| schedule.due(self.next));
            if !self.is_running || now < due {
                return Next::Wait;
            }
            if now - due <= BACKLOG_AGE_MAX {
                break due;
            }
            self.tally.record_failure(&"a call could not be sent within 30 s; lower the rate");
            self.tally.record_latency(now - due, 1);
            self.next += 1;
        };
        if self.schedule.is_some() {
            // If every other worker is busy too, the call has waited for the server.
            let was_free = has_waited || self.in_flight_count + 1 < self.in_flight.len();
            self.tally.record_send_delay(if was_free { now - due } else { Duration::ZERO });
        }
        self.in_flight[worker] = Some(due);
        self.in_flight_count += 1;
        self.next += 1;
        Next::Call(Call { index: self.stripe.index(self.next - 1), due })
    }

    /// Ends the call of `worker`. `done` is `None` if it failed.
    pub fn finish(&mut self, worker: usize, now: Instant, done: Option<Done>) {
        let due = self.in_flight[worker].take().expect("the worker has begun a call");
        self.in_flight_count -= 1;
        self.progress += 1;
        let Some(done) = done.filter(|done| !done.is_abandoned) else { return };
        self.tally.calls += 1;
        self.tally.last_call = Some(now);
        self.tally.received_bytes += done.received_bytes;
        self.tally.guards_failed += u64::from(done.guard_failed);
        if !done.is_untimed {
            self.tally.record_latency(now - due, 1);
        }
    }

    /// Records a watch event of this size.
    pub fn record_event(&mut self, size_bytes: usize) {
        self.progress += 1;
        self.tally.events += 1;
        self.tally.received_bytes += size_bytes as u64;
    }

    /// Notes a response to a request that is not one of the plan's calls.
    pub fn note_progress(&mut self) {
        self.progress += 1;
    }

    pub fn progress(&self) -> u64 {
        self.progress
    }

    pub fn is_running(&self) -> bool {
        self.is_running
    }

    pub fn is_idle(&self) -> bool {
        self.in_flight_count == 0
    }

    /// The number of idle workers that have something to do, and when an open loop's next call
    /// becomes due.
    pub fn wakeups(&self, now: Instant) -> (usize, Option<Instant>) {
        let idle = self.in_flight.len() - self.in_flight_count;
        match self.schedule {
            _ if self.end <= self.next => (idle, None),
            _ if !self.is_running => (0, None),
            None => (idle, None),
            Some(schedule) => {
                let backlog = self.due_end(now) - self.next;
                let due = schedule.due(schedule.due_count(now));
                (backlog.min(idle as u64) as usize, Some(due))
            }
        }
    }

    /// Records the age of an open loop's calls that are in flight or in the backlog.
    pub fn record_pending_calls(&mut self, now: Instant) {
        let Some(schedule) = self.schedule else { return };
        let backlog = (self.next..self.due_end(now)).map(|number| schedule.due(number));
        for due in self.in_flight.iter().flatten().copied().chain(backlog) {
            self.tally.record_pending(now - due, 1);
        }
    }

    /// Records the age of the events that an open loop's watchers lack. `received` holds, for each
    /// watcher, the number of the first call whose event it has not received.
    pub fn record_pending_events(&mut self, now: Instant, mut received: Vec<u64>) {
        let Some(schedule) = self.schedule else { return };
        received.sort_unstable();
        for number in received.first().copied().unwrap_or(u64::MAX)..self.due_end(now) {
            let lacking = received.partition_point(|received| *received <= number);
            self.tally.record_pending(now - schedule.due(number), lacking as u64);
        }
    }

    /// The end of the backlog.
    fn due_end(&self, now: Instant) -> u64 {
        let schedule = self.schedule.filter(|_| self.is_running);
        schedule.map_or(0, |schedule| schedule.due_count(now)).min(self.end).max(self.next)
    }
}

/// An open loop gives up a call that it could not send for this long.
const BACKLOG_AGE_MAX: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;

    /// A running open loop of 1,000 calls a second, and a clock in milliseconds since its start.
    fn open_loop(workers: usize) -> (Recorder, impl Fn(u64) -> Instant) {
        let start = Instant::now();
        let mut recorder =
            Recorder::new(Pacing::Open { per_s: 1000 }, Stripe::WHOLE, workers, None);
        recorder.resume(start);
        (recorder, move |ms| start + Duration::from_millis(ms))
    }

    fn ms(duration: Duration) -> u64 {
        (duration.as_secs_f64() * 1e3).round() as u64
    }

    #[test]
    fn a_stall_counts_against_every_call_that_it_delays() {
        let (mut recorder, at) = open_loop(1);
        assert_eq!(recorder.begin(0, at(0), true), Next::Call(Call { index: 0, due: at(0) }));
        // The server stalls for 100 ms, and then completes calls in no time.
        loop {
            recorder.finish(0, at(100), Some(Done::default()));
            if recorder.begin(0, at(100), false) == Next::Wait {
                break;
            }
        }
        let tally = &recorder.tally;
        assert_eq!(
            (tally.calls(), ms(tally.latency(0.5)), ms(tally.latency_max())),
            (101, 50, 100)
        );
        assert_eq!(tally.send_delay(1.0), Duration::ZERO, "the generator was not late");
    }

    #[test]
    fn a_stall_that_outlasts_the_window_still_shows() {
        let (mut recorder, at) = open_loop(2);
        recorder.begin(0, at(0), true);
        recorder.begin(1, at(1), true);
        recorder.record_pending_calls(at(200));
        let tally = &recorder.tally;
        assert_eq!((tally.calls(), tally.pending), (0, 201));
        assert_eq!((ms(tally.latency(0.5)), ms(tally.latency_max())), (100, 200));
    }

    #[test]
    fn events_that_have_not_arrived_show_for_each_watcher() {
        let (mut recorder, at) = open_loop(1);
        recorder.record_pending_events(at(99), vec![100, 0, 90]);
        assert_eq!((recorder.tally.pending, ms(recorder.tally.latency_max())), (110, 99));
    }

    #[test]
    fn a_late_generator_is_recorded_as_late() {
        let (mut recorder, at) = open_loop(8);
        assert_eq!(recorder.wakeups(at(5)), (6, Some(at(6))));
        recorder.begin(0, at(5), true);
        assert_eq!(ms(recorder.tally.send_delay(1.0)), 5);
    }

    #[test]
    fn the_backlog_is_bounded_by_age() {
        let (mut recorder, at) = open_loop(1);
        let next = recorder.begin(0, at(30_010), true);
        assert_eq!(next, Next::Call(Call { index: 10, due: at(10) }));
        assert_eq!((recorder.tally.failures, recorder.tally.latencies_ns().len()), (10, 10));
    }

    #[test]
    fn a_pause_records_the_backlog_and_ends_without_a_burst() {
        let (mut recorder, at) = open_loop(4);
        recorder.pause(at(9), 1);
        assert_eq!((recorder.tally.pending, recorder.begin(0, at(50), true)), (10, Next::Wait));
        recorder.resume(at(500));
        assert_eq!(recorder.begin(0, at(500), true), Next::Call(Call { index: 0, due: at(500) }));
        assert_eq!(recorder.begin(1, at(500), true), Next::Wait);
    }

    #[test]
    fn a_closed_loop_makes_its_stripe_of_the_calls_and_ends() {
        let (pacing, now) = (Pacing::Closed { outstanding: 2 }, Instant::now());
        let mut recorder = Recorder::new(pacing, Stripe { first: 1, step: 2 }, 1, Some(5));
        recorder.resume(now);
        for index in [1, 3] {
            assert_eq!(recorder.begin(0, now, false), Next::Call(Call { index, due: now }));
            recorder.finish(0, now, None);
        }
        assert_eq!(recorder.begin(0, now, false), Next::End);
    }
}
