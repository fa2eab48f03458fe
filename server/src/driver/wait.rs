//! How a core waits between two steps, and what the offers of its program let it sleep through.
//!
//! Invariants: a core sleeps only after it has said so and found no word of another thread; it never sleeps
//! beyond the time that the program asked for; what is slept through is reported again, since readiness is
//! level-triggered.
//! Source: runtime.md; docs/decisions/2026-12-21-fewer-wake-ups.md.

use std::os::fd::AsFd;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, epoll, poll};
use shard::input::ConnectionId;

use super::wal::writer::WalWriter;
use super::{Core, KEY_WAL, Next, Program};
use crate::error::Fault;

impl<P: Program, W: WalWriter> Core<P, W> {
    /// Says that the core is about to wait; false when there is something to do instead.
    fn prepare_sleep(&mut self) -> bool {
        self.waker.prepare_sleep();
        let is_quiet = self.is_quiet();
        if !is_quiet {
            self.waker.awake();
        }
        is_quiet
    }

    fn is_quiet(&mut self) -> bool {
        !self.waker.has_word() && self.wal.is_quiet()
    }

    /// Waits until there is something to do for the program. What the WAL writer does for itself is
    /// no reason to step: a write that has ended, but not its sync.
    pub(super) fn wait(&mut self, next: Next) -> Result<bool, Fault> {
        assert!(self.inputs.is_empty());
        // Who waits for that write is answered before anybody else is heard.
        if std::mem::take(&mut self.is_written_in_place) {
            self.events.clear();
            return Ok(false);
        }
        let may_block = self.coalescing_left().is_some() || !self.gather_calls(next)?;
        let mut next = next;
        loop {
            let is_ready = self.wait_once(next, may_block)?;
            let is_wal_alone = self.events.len() == 1 && self.events[0].data.u64() == KEY_WAL;
            if !may_block || !is_wal_alone {
                return Ok(is_ready);
            }
            self.wal.on_event();
            self.wal.completed(&mut self.inputs)?;
            if !self.inputs.is_empty() {
                let Some(later) = self.wait_after_sync(next) else { return Ok(false) };
                next = later;
            }
        }
    }

    /// For how long to go on waiting though a write of the WAL has ended, if its end can wait.
    fn wait_after_sync(&mut self, next: Next) -> Option<Next> {
        let now_us = self.parts.clock.now_us();
        let until_us = self.effects.sync_may_wait_until_us.filter(|until_us| now_us < *until_us)?;
        self.sync_seen_us.get_or_insert(now_us);
        match next {
            Next::Wait(at_us) => {
                Some(Next::Wait(Some(at_us.map_or(until_us, |at_us| at_us.min(until_us)))))
            }
            Next::Again | Next::Stopped => None,
        }
    }

    /// While the program has no use for what clients send, they may go on sending: a turn for each
    /// of them costs more than one for many. A write of the WAL that has ended, another thread and
    /// the time end this at once. Returns whether it waited.
    fn gather_calls(&mut self, next: Next) -> Result<bool, Fault> {
        let (Next::Wait(at_us), Some(until_us)) = (next, self.effects.gather_until_us) else {
            return Ok(false);
        };
        let until_us = at_us.map_or(until_us, |at_us| until_us.min(at_us));
        loop {
            let left = self.parts.clock.until(until_us);
            if left.is_zero() || !self.prepare_sleep() {
                return Ok(true);
            }
            let waker = &self.waker;
            let file = self.wal.wake_file().unwrap_or(waker.as_fd());
            let mut files =
                [waker.as_fd(), file].map(|file| PollFd::from_borrowed_fd(file, PollFlags::IN));
            let polled = poll(&mut files, Some(&timespec_of(left)));
            let is_ready = files.map(|file| !file.revents().is_empty());
            waker.awake();
            match polled {
                Ok(_) | Err(rustix::io::Errno::INTR) if is_ready == [false, true] => {
                    self.wal.on_event();
                    self.wal.completed(&mut self.inputs)?;
                    if !self.inputs.is_empty() {
                        return Ok(true);
                    }
                }
                Ok(_) | Err(rustix::io::Errno::INTR) => return Ok(true),
                Err(error) => return Err(Fault::Wait(error.into())),
            }
        }
    }

    fn wait_once(&mut self, next: Next, may_block: bool) -> Result<bool, Fault> {
        let timeout = match next {
            Next::Wait(at_us) if may_block => {
                // The writer may have found its own since the last turn.
                let at_us = [at_us, self.wal.deadline_us()].into_iter().flatten().min();
                at_us.map(|at_us| self.parts.clock.until(at_us))
            }
            _ => Some(Duration::ZERO),
        };
        let timeout = match timeout {
            Some(Duration::ZERO) => Some(Duration::ZERO),
            _ if !self.prepare_sleep() => Some(Duration::ZERO),
            timeout => timeout,
        };
        let timeout = match self.coalescing_left() {
            Some(left) if timeout != Some(Duration::ZERO) => {
                self.wait_without_clients(timeout.map_or(left, |timeout| timeout.min(left)))?;
                Some(Duration::ZERO)
            }
            _ => timeout,
        };
        let timespec = timeout.map(timespec_of);
        self.events.clear();
        let room = rustix::buffer::spare_capacity(&mut self.events);
        let waited = epoll::wait(&self.epoll, room, timespec.as_ref());
        self.waker.awake();
        if self.coalescing_left().is_some() {
            let connections = &mut self.connections;
            self.events.retain(|event| !connections.is_of_client(ConnectionId(event.data.u64())));
        }
        match waited {
            Ok(_) | Err(rustix::io::Errno::INTR) => Ok(!self.events.is_empty()),
            Err(error) => Err(Fault::Wait(error.into())),
        }
    }

    /// For how much longer clients are not heard.
    fn coalescing_left(&self) -> Option<Duration> {
        let left = self.parts.clock.until(self.effects.coalesce_until_us?);
        (!left.is_zero()).then_some(left)
    }

    /// Sleeps until a member, the disk or another thread has something, or for `timeout`.
    #[inline(never)]
    fn wait_without_clients(&self, timeout: Duration) -> Result<(), Fault> {
        let own = [self.waker.as_fd()].into_iter().chain(self.wal.wake_file());
        let own = own.map(|file| PollFd::from_borrowed_fd(file, PollFlags::IN));
        let mut files: Vec<_> = own.chain(self.connections.of_members()).collect();
        match poll(&mut files, Some(&timespec_of(timeout))) {
            Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
            Err(error) => Err(Fault::Wait(error.into())),
        }
    }
}

fn timespec_of(wait: Duration) -> Timespec {
    Timespec {
        tv_sec: i64::try_from(wait.as_secs()).unwrap_or(i64::MAX),
        tv_nsec: i64::from(wait.subsec_nanos()),
    }
}
