//! Lets the keyspaces of a member lend each other memory. Each keyspace that owns a core is entitled
//! to an equal share of the member's memory budget. What one does not need goes, in equal parts, to
//! those whose stores do not fit in their shares.
//!
//! The hosted groups, which own no core, divide the default keyspace's share with it (`groups.rs`).
//!
//! Invariant: a keyspace gets at least its own share, as soon as it asks. A borrower gives the
//! memory back when it next asks.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::groups::Sums;
use crate::ids::CoreId;

/// The shares of a member's budget, indexed by the core of their keyspace. Clones share the values.
#[derive(Clone, Debug)]
pub(crate) struct PageBudget(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    shares: Box<[Share]>,
    /// The measured heap beyond the base, or `u64::MAX` if it is unknown.
    heap_bytes: AtomicU64,
}

#[derive(Debug)]
struct Share {
    /// The memory that its groups could use.
    wanted_bytes: AtomicU64,
    sums: Sums,
}

impl PageBudget {
    /// Creates the budget of `keyspaces` keyspaces. None lends anything before it has asked once.
    pub fn new(keyspaces: usize) -> PageBudget {
        let share = |_| Share { wanted_bytes: AtomicU64::new(u64::MAX), sums: Sums::default() };
        PageBudget(Arc::new(Shared {
            shares: (0..keyspaces).map(share).collect(),
            heap_bytes: AtomicU64::new(u64::MAX),
        }))
    }

    pub fn set_heap_bytes(&self, bytes: u64) {
        self.0.heap_bytes.store(bytes, Relaxed);
    }

    /// The part of the heap that no use accounts for, if it is measured.
    pub fn uncounted_bytes(&self) -> Option<u64> {
        let measured_bytes = self.0.heap_bytes.load(Relaxed);
        let counted_bytes = || self.0.shares.iter().map(|share| share.sums.heap_bytes()).sum();
        (measured_bytes != u64::MAX).then(|| measured_bytes.saturating_sub(counted_bytes()))
    }

    pub(super) fn sums(&self, core: CoreId) -> &Sums {
        &self.0.shares[usize::from(core.0)].sums
    }

    /// Records that the keyspace of `core` could use `wanted_bytes`, and returns its budget.
    pub(super) fn claim(&self, core: CoreId, share_bytes: u64, wanted_bytes: u64) -> u64 {
        self.0.shares[usize::from(core.0)].wanted_bytes.store(wanted_bytes, Relaxed);
        if wanted_bytes <= share_bytes {
            return share_bytes;
        }
        let (mut unused_bytes, mut borrowers) = (0, 0);
        for wanted_bytes in self.0.shares.iter().map(|share| share.wanted_bytes.load(Relaxed)) {
            unused_bytes += share_bytes.saturating_sub(wanted_bytes);
            borrowers += u64::from(share_bytes < wanted_bytes);
        }
        // Another core may have stored a lower value for this share meanwhile.
        share_bytes + unused_bytes / borrowers.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unused_memory_is_lent_until_its_owner_needs_it() {
        let shared = PageBudget::new(3);
        let claim = |core, wanted_bytes| shared.claim(CoreId(core), 100, wanted_bytes);
        assert_eq!(claim(0, 900), 100, "the others have not started");
        assert_eq!([claim(1, 20), claim(2, 40), claim(0, 900)], [100, 100, 240]);
        assert_eq!([claim(2, 500), claim(0, 900)], [140, 140]);
        assert_eq!([claim(1, 100), claim(2, 500), claim(0, 900)], [100; 3]);
    }
}
