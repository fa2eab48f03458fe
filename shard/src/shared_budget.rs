//! Lets the keyspaces of a member lend each other memory. Each keyspace that owns a core is entitled
//! to an equal share of the member's memory budget. What one does not need goes, in equal parts, to
//! those whose stores do not fit in their shares.
//!
//! The hosted groups, which own no core, divide the default keyspace's share with it (`pool.rs`).
//!
//! The budget also carries the member's resource plan (`plan.rs`) and the server's measurements to the
//! cores.
//!
//! Invariant: a keyspace gets at least its own share, as soon as it asks. A borrower gives the
//! memory back when it next asks.

pub mod plan;
mod pool;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use plan::{IDLE_CORE_BYTES, ResourcePlan};
use pool::Pool;
pub(crate) use pool::{Load, Tenant};

use crate::ids::CoreId;

/// The shares of a member's budget, indexed by the core of their keyspace. Clones share the values.
#[derive(Clone, Debug)]
pub struct SharedBudget(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    shares: Box<[Share]>,
    plan: ResourcePlan,
    wals: AtomicU64,
    free_bytes: AtomicU64,
    /// The measured heap beyond the base, or `u64::MAX` if it is unknown.
    heap_bytes: AtomicU64,
}

#[derive(Debug)]
struct Share {
    /// The memory that its tenants could use.
    wanted_bytes: AtomicU64,
    pool: Pool,
}

impl SharedBudget {
    /// Creates the budget of `keyspaces` keyspaces, on a machine without limits.
    pub fn new(keyspaces: usize) -> SharedBudget {
        let cores = keyspaces as u64;
        SharedBudget::of(ResourcePlan { fixed: cores - 1, ..ResourcePlan::of_cores(cores) })
    }

    /// Creates the budget of a member. No keyspace lends anything before it has asked once.
    pub fn of(plan: ResourcePlan) -> SharedBudget {
        let share = |_| Share { wanted_bytes: AtomicU64::new(u64::MAX), pool: Pool::default() };
        SharedBudget(Arc::new(Shared {
            shares: (0..=plan.fixed).map(share).collect(),
            plan,
            wals: AtomicU64::new(0),
            free_bytes: AtomicU64::new(plan.free_bytes),
            heap_bytes: AtomicU64::new(u64::MAX),
        }))
    }

    /// Records the free space on the volume of the WALs.
    pub fn set_free_bytes(&self, bytes: u64) {
        self.0.free_bytes.store(bytes, Relaxed);
    }

    /// Records how much the process's heap has grown since before the cores started. Their own part of
    /// that is counted already.
    pub fn set_heap_bytes(&self, bytes: u64) {
        self.0.heap_bytes.store(bytes.saturating_sub(self.0.plan.cores * IDLE_CORE_BYTES), Relaxed);
    }

    /// The part of that growth that no use accounts for, if it is measured.
    pub fn uncounted_bytes(&self) -> Option<u64> {
        let measured_bytes = self.0.heap_bytes.load(Relaxed);
        let counted_bytes = || self.0.shares.iter().map(|share| share.pool.heap_bytes()).sum();
        (measured_bytes != u64::MAX).then(|| measured_bytes.saturating_sub(counted_bytes()))
    }

    /// The plan of the start, with the present free space.
    pub(crate) fn plan(&self) -> ResourcePlan {
        ResourcePlan { free_bytes: self.0.free_bytes.load(Relaxed), ..self.0.plan }
    }

    /// The number of WALs in use.
    #[inline]
    pub(crate) fn wals(&self) -> u64 {
        self.0.wals.load(Relaxed)
    }

    /// Counts one more WAL as being in use, and returns their number.
    pub(crate) fn add_wal(&self) -> u64 {
        self.0.wals.fetch_add(1, Relaxed) + 1
    }

    fn pool(&self, core: CoreId) -> &Pool {
        &self.0.shares[usize::from(core.0)].pool
    }

    /// Records that the keyspace of `core` could use `wanted_bytes`, and returns its budget.
    fn claim(&self, core: CoreId, share_bytes: u64, wanted_bytes: u64) -> u64 {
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
        let shared = SharedBudget::new(3);
        let claim = |core, wanted_bytes| shared.claim(CoreId(core), 100, wanted_bytes);
        assert_eq!(claim(0, 900), 100, "the others have not started");
        assert_eq!([claim(1, 20), claim(2, 40), claim(0, 900)], [100, 100, 240]);
        assert_eq!([claim(2, 500), claim(0, 900)], [140, 140]);
        assert_eq!([claim(1, 100), claim(2, 500), claim(0, 900)], [100; 3]);
    }
}
