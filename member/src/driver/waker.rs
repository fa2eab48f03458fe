//! Lets other threads wake a sleeping event-loop thread (called a core). Waking writes to an
//! eventfd, and the write is skipped if the core is awake.
//!
//! A producer pushes an item to one of the core's queues and then calls `wake`, which sets a work
//! flag. The core clears the flag before it drains its queues. To go to sleep, the core calls
//! `prepare_sleep`, and then sleeps only if the flag is still clear.
//!
//! Invariants:
//! - No item stays in the queue of a sleeping core. Both sides use sequentially consistent
//!   accesses, so either the producer sees that the core is asleep or the core sees the work flag.
//! - The core need not check its queues while the work flag is clear.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::event::{EventfdFlags, eventfd};

/// Wakes one core. All clones wake the same core.
#[derive(Clone, Debug)]
pub struct Waker {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    event: OwnedFd,
    is_asleep: AtomicBool,
    /// An item was queued since the core last cleared this flag.
    has_work: AtomicBool,
}

impl Waker {
    /// Creates a waker for a core that is awake.
    pub fn new() -> io::Result<Waker> {
        let event = eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?;
        let shared =
            Shared { event, is_asleep: AtomicBool::new(false), has_work: AtomicBool::new(false) };
        Ok(Waker { shared: Arc::new(shared) })
    }

    /// Sets the work flag and wakes the core if it is asleep or about to sleep. Call this after
    /// queueing the item.
    pub fn wake(&self) {
        self.mark_work();
        if self.shared.is_asleep.swap(false, Ordering::SeqCst) {
            #[expect(clippy::host_endian_bytes, reason = "an eventfd counts in the host's order")]
            let one = 1_u64.to_ne_bytes();
            // The write fails only if the counter is full, and then the core wakes anyway.
            let _ = rustix::io::write(&self.shared.event, &one);
        }
    }

    /// Sets the work flag without waking the core. Use this when the core is known to be running.
    pub fn mark_work(&self) {
        self.shared.has_work.store(true, Ordering::SeqCst);
    }

    /// Clears the work flag and returns its previous value. Call this before draining the queues.
    pub fn take_work(&self) -> bool {
        self.has_work() && self.shared.has_work.swap(false, Ordering::SeqCst)
    }

    /// Whether the work flag is set.
    pub fn has_work(&self) -> bool {
        self.shared.has_work.load(Ordering::SeqCst)
    }

    /// Announces that the core is about to sleep. Check the work flag after this call.
    pub fn prepare_sleep(&self) {
        self.shared.is_asleep.store(true, Ordering::SeqCst);
    }

    /// Announces that the core is running. Relaxed ordering is enough: a producer that sees the old
    /// value only causes a spurious wake-up.
    pub fn mark_awake(&self) {
        self.shared.is_asleep.store(false, Ordering::Relaxed);
    }

    /// Resets the eventfd, so that it is no longer readable.
    pub fn drain(&self) {
        let mut count = [0; 8];
        // An error means that the counter was already zero.
        let _ = rustix::io::read(&self.shared.event, &mut count);
    }
}

impl AsFd for Waker {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.shared.event.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use crossbeam::queue::ArrayQueue;
    use rustix::event::{PollFd, PollFlags, poll};

    use super::*;

    /// Passes a million items, each of which may race with the receiver going to sleep. A lost
    /// wake-up would leave the receiver asleep with an item in its queue.
    #[test]
    fn no_wake_up_is_lost_in_a_million() {
        const COUNT: u64 = 1_000_000;
        let waker = Waker::new().unwrap();
        let queue = Arc::new(ArrayQueue::new(1));
        let (sender_waker, sender_queue) = (waker.clone(), Arc::clone(&queue));
        let sender = std::thread::spawn(move || {
            for n in 0..COUNT {
                let mut item = n;
                while let Err(back) = sender_queue.push(item) {
                    item = back;
                    std::thread::yield_now();
                }
                sender_waker.wake();
            }
        });
        let mut expected = 0;
        while expected < COUNT {
            while waker.take_work()
                && let Some(n) = queue.pop()
            {
                assert_eq!(n, expected);
                expected += 1;
            }
            waker.prepare_sleep();
            if expected < COUNT && !waker.has_work() {
                let mut ready = [PollFd::new(&waker, PollFlags::IN)];
                let limit = rustix::event::Timespec { tv_sec: 10, tv_nsec: 0 };
                assert_eq!(poll(&mut ready, Some(&limit)), Ok(1), "lost at {expected}");
                waker.drain();
            }
            waker.mark_awake();
        }
        sender.join().unwrap();
    }
}
