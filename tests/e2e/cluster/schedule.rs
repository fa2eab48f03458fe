//! Limits how many tests run at a time, so that one test's processes do not distort another's timing.

use std::sync::{Condvar, Mutex};

const SLOTS: usize = 2;
static FREE_SLOTS: Mutex<usize> = Mutex::new(SLOTS);
static RELEASED: Condvar = Condvar::new();

/// The slots of a running test.
pub struct Slots(usize);

/// For a test that measures time, needs a stable leader, or keeps the disk or the CPUs busy.
pub fn run_exclusively() -> Slots {
    acquire(SLOTS)
}

/// For a test that can run beside one other of its kind.
pub fn run_in_pairs() -> Slots {
    acquire(1)
}

fn acquire(count: usize) -> Slots {
    // Later tests wait here, so that they do not overtake one that needs all slots.
    static QUEUE: Mutex<()> = Mutex::new(());
    let _first = QUEUE.lock().unwrap();
    *RELEASED.wait_while(FREE_SLOTS.lock().unwrap(), |free| *free < count).unwrap() -= count;
    Slots(count)
}

impl Drop for Slots {
    fn drop(&mut self) {
        *FREE_SLOTS.lock().unwrap() += self.0;
        RELEASED.notify_one();
    }
}
