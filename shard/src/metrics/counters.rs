//! The figures of one core, in memory that everybody may read.
//!
//! A copy for readers after every step would touch more memory than most steps do otherwise.
//! Invariants: only the core that they are of writes them, so that adding needs no locked instruction;
//! each figure that is read is whole, several together need not be of one moment.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// See the file's head. Clones are the same figures.
#[derive(Clone, Debug)]
pub struct Counters {
    values: Arc<[AtomicU64]>,
}

impl Counters {
    /// All zero.
    pub fn new(count: usize) -> Counters {
        Counters { values: (0..count).map(|_| AtomicU64::new(0)).collect() }
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.values.len()
    }

    /// One of them.
    pub fn get(&self, at: usize) -> u64 {
        self.values[at].load(Ordering::Relaxed)
    }

    /// All of them.
    pub fn snapshot(&self) -> Vec<u64> {
        self.values.iter().map(|cell| cell.load(Ordering::Relaxed)).collect()
    }

    /// For the core that they are of.
    pub fn set(&self, at: usize, value: u64) {
        self.values[at].store(value, Ordering::Relaxed);
    }

    /// For the core that they are of.
    pub fn add(&self, at: usize, n: u64) {
        self.set(at, self.get(at) + n);
    }
}
