//! Stores the metric values of one event-loop thread in an array of atomics that any thread can
//! read.
//!
//! The alternative would be to publish a copy after every pass of the event loop. That would touch
//! more memory than most passes do.
//!
//! Invariants:
//! - Only the owning thread writes, so an increment needs no locked instruction.
//! - Each value is read atomically, but several values are not a consistent snapshot.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A fixed-size array of metric values. Clones share the same values.
#[derive(Clone, Debug)]
pub struct Counters {
    values: Arc<[AtomicU64]>,
}

impl Counters {
    /// Creates `count` counters, all zero.
    pub fn new(count: usize) -> Counters {
        Counters { values: (0..count).map(|_| AtomicU64::new(0)).collect() }
    }

    /// The number of counters.
    pub fn count(&self) -> usize {
        self.values.len()
    }

    /// The value at index `at`.
    pub fn get(&self, at: usize) -> u64 {
        self.values[at].load(Ordering::Relaxed)
    }

    /// Copies all values. The owning core may be writing at the same time.
    pub fn snapshot(&self) -> Vec<u64> {
        self.values.iter().map(|counter| counter.load(Ordering::Relaxed)).collect()
    }

    /// Sets a value. Only the owning core may call this.
    pub fn set(&self, at: usize, value: u64) {
        self.values[at].store(value, Ordering::Relaxed);
    }

    /// Adds to a value. Only the owning core may call this. An overflow looks like a restart to
    /// Prometheus.
    pub fn add(&self, at: usize, n: u64) {
        self.set(at, self.get(at).wrapping_add(n));
    }
}
