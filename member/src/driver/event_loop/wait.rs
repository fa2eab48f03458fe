//! Puts an event-loop thread to sleep until there is new input or a timer is due.
//!
//! Invariants:
//! - The thread announces that it will sleep and then checks once more for work from other threads,
//!   so no wake-up is lost.
//! - The thread never sleeps past the wake-up time that its state machine requested, except that epoll
//!   rounds a timeout up to whole milliseconds.

use std::os::fd::AsFd;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, epoll, poll};
use shard::input::ConnectionId;
use shard::io_policy::IoHint;

use super::{Core, KEY_WAL, Next};
use crate::base::error::Fault;
use crate::driver::Program;

/// During a WAL write, long work pauses after this many steps without an event. The kernel threads that
/// carry out the write would otherwise wait for a whole time slice. The core sleeps instead of yielding,
/// because yielding would cost it its share of a busy CPU.
const EMPTY_POLLS_MAX: u32 = 8;
/// The shortest timeout that epoll has. Any event ends the pause sooner.
const PAUSE: Duration = Duration::from_millis(1);

impl<P: Program> Core<P> {
    /// Waits until there is input for the program, and returns whether any file is ready. A WAL
    /// write that has completed while its sync has not is no reason for a step.
    pub(super) fn wait(&mut self, next: Next) -> Result<bool, Fault> {
        assert!(self.inputs.is_empty());
        loop {
            let is_interrupted = self.wait_once(next)?;
            let is_wal_alone = self.events.len() == 1 && self.events[0].data.u64() == KEY_WAL;
            if !is_wal_alone && !is_interrupted {
                return Ok(!self.events.is_empty());
            }
            self.wal.on_event();
            self.wal.completed(&mut self.inputs)?;
            if !self.inputs.is_empty() {
                return Ok(false);
            }
        }
    }

    /// Returns whether the wait was interrupted, which is how io_uring posts a completion of the WAL.
    fn wait_once(&mut self, next: Next) -> Result<bool, Fault> {
        let timeout = match next {
            Next::Wait(at_us) => {
                // The WAL writer may have set a deadline since the last turn.
                let at_us = [at_us, self.wal.deadline_us()].into_iter().flatten().min();
                at_us.map(|at_us| self.context.clock.until(at_us))
            }
            Next::Again if self.is_pause_due() => Some(PAUSE),
            Next::Again | Next::Stopped => Some(Duration::ZERO),
        };
        let may_sleep = timeout != Some(Duration::ZERO) && self.prepare_sleep();
        // A pause with work left is no idle time.
        let is_idle = may_sleep && next != Next::Again;
        if is_idle {
            self.count_awake(self.context.clock.now_us());
        }
        let timeout = match self.coalescing_left() {
            _ if !may_sleep => Some(Duration::ZERO),
            Some(left) => {
                self.sleep_without_clients(timeout.map_or(left, |timeout| timeout.min(left)))?;
                Some(Duration::ZERO)
            }
            None => timeout,
        };
        let timespec = timeout.map(timespec_of);
        self.events.clear();
        let capacity = rustix::buffer::spare_capacity(&mut self.events);
        let waited = epoll::wait(&self.epoll, capacity, timespec.as_ref());
        self.waker.mark_awake();
        if is_idle {
            self.awake_since_us = self.context.clock.now_us();
        }
        let is_spinning = timeout == Some(Duration::ZERO) && self.events.is_empty();
        self.empty_polls = if is_spinning { self.empty_polls.saturating_add(1) } else { 0 };
        if self.coalescing_left().is_some() {
            // epoll is level-triggered, so it reports these sockets again.
            let connections = &mut self.connections;
            self.events.retain(|event| !connections.is_client(ConnectionId(event.data.u64())));
        }
        match waited {
            Ok(_) => Ok(false),
            Err(rustix::io::Errno::INTR) => Ok(true),
            Err(error) => Err(Fault::EventLoop(error.into())),
        }
    }

    pub(super) fn count_awake(&mut self, now_us: u64) {
        let since_us = std::mem::replace(&mut self.awake_since_us, now_us);
        self.program.observe_awake_us(since_us, now_us - since_us);
    }

    /// Whether long work must pause for a WAL write. The kernel threads that carry out the write may be
    /// queued on this CPU, and would otherwise wait for the end of this thread's time slice.
    fn is_pause_due(&self) -> bool {
        EMPTY_POLLS_MAX <= self.empty_polls
            && self.effects.hint == IoHint::Continue
            && !self.wal.is_idle()
    }

    /// How much longer the program wants client sockets to be ignored.
    fn coalescing_left(&self) -> Option<Duration> {
        let IoHint::Coalesce { until_us } = self.effects.hint else { return None };
        Some(self.context.clock.until(until_us)).filter(|left| !left.is_zero())
    }

    /// Sleeps until a peer, the WAL writer or another thread has an event, or for `timeout`.
    #[inline(never)]
    fn sleep_without_clients(&self, timeout: Duration) -> Result<(), Fault> {
        let own = [self.waker.as_fd()].into_iter().chain(self.wal.wake_file());
        let own = own.map(|file| PollFd::from_borrowed_fd(file, PollFlags::IN));
        let mut files: Vec<_> = own.chain(self.connections.peer_sockets()).collect();
        match poll(&mut files, Some(&timespec_of(timeout))) {
            Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
            Err(error) => Err(Fault::EventLoop(error.into())),
        }
    }

    /// Announces that the core is about to sleep. Returns false if there is work instead.
    fn prepare_sleep(&mut self) -> bool {
        self.waker.prepare_sleep();
        let is_quiet = !self.waker.has_work() && self.wal.is_quiet() && self.reads.is_quiet();
        if !is_quiet {
            self.waker.mark_awake();
        }
        is_quiet
    }
}

fn timespec_of(wait: Duration) -> Timespec {
    Timespec {
        tv_sec: i64::try_from(wait.as_secs()).unwrap_or(i64::MAX),
        tv_nsec: i64::from(wait.subsec_nanos()),
    }
}
