//! Counts and limits the memory that clients make a member hold.
//!
//! A *pool* limits one use of memory, such as responses or watches, and keyspaces share it. A
//! [`MemoryBudget`] is one keyspace's view of a pool. Whatever holds memory owns a [`Charge`], which
//! returns the bytes when it is dropped, on any thread.
//!
//! Invariants:
//! - A keyspace that has a pool to itself may use all of it.
//! - Whatever the others hold, a keyspace may use its *guaranteed part*.
//! - A budget decides only what a client may begin, and what it receives. It never changes what a log
//!   entry writes, because members may have different budgets.
//!
//! Source: `docs/design/memory.md`.

mod response;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicIsize, AtomicUsize};

pub use response::{
    LARGE_RESPONSE_BYTES_MIN, OverBudget, ResponseSize, UNCHARGED_RESPONSE_BYTES_MAX,
};

use crate::blocks::SpareBlocks;

/// An account reports to its pool in steps of this size, so most requests write to no memory that
/// other cores use.
const STEP_BYTES: usize = 8 << 10;
/// The guaranteed parts of all keyspaces add up to this fraction of a pool's limit.
const GUARANTEED: f64 = 0.25;
/// Each byte that the others hold lowers a keyspace's limit by this much. Less than 1 leaves memory for
/// a newcomer, and makes busy keyspaces converge on equal parts.
const YIELDED: f64 = 0.75;
/// The limit divided by this bounds the spare blocks.
const SPARE_SHARE: usize = 4;

/// The memory that a buffer of `capacity` bytes takes from the server's allocator, mimalloc.
///
/// The allocator adds no header, but rounds up to one of four sizes between two powers of two. For example,
/// 1,100 bytes take 1,280. Those sizes are at least 16 bytes apart. Of a large block, only the pages that the
/// buffer touches are in memory, so the rounding adds at most 4 KiB.
#[inline]
pub const fn allocated_bytes(capacity: usize) -> usize {
    let step = match capacity {
        0..=8 => 8,
        9..=128 => 16,
        129..=32_768 => 1 << ((capacity - 1).ilog2() - 2),
        _ => 4 << 10,
    };
    (capacity + step - 1) & !(step - 1)
}

/// The memory of one entry in a `BTreeMap` or `BTreeSet`, whose nodes are about half full.
pub const fn tree_entry_bytes<T>() -> usize {
    2 * size_of::<T>()
}

/// The memory of the first node of such a tree, which even one entry needs.
pub const fn tree_root_bytes<T>() -> usize {
    11 * size_of::<T>() + 32
}

/// The size of one pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PoolSize {
    /// What a keyspace may hold while no other holds anything.
    pub limit_bytes: usize,
    /// What it may hold besides, for uses that cannot be refused as easily.
    pub reserve_bytes: usize,
}

/// A set of pools with a common bound.
pub struct Pools {
    pools: Box<[Pool]>,
    /// While all pools together hold this much, each lends only half of its size.
    total_bytes_max: usize,
    /// What the other uses of memory leave to the pools. It replaces that bound if it is lower.
    left_bytes: AtomicUsize,
    keyspaces: AtomicUsize,
}

struct Pool {
    size: PoolSize,
    used: Sum,
    by_keyspace: Box<[Sum]>,
    spare: Arc<SpareBlocks>,
}

/// A number of bytes. It is negative for a moment if one thread's release overtakes another's charge.
#[derive(Default)]
struct Sum(AtomicIsize);

impl Sum {
    #[inline]
    fn bytes(&self) -> usize {
        self.0.load(Relaxed).max(0) as usize
    }
}

impl Pools {
    /// Creates pools for the keyspaces with numbers below `keyspaces_max`.
    pub fn new(sizes: &[PoolSize], total_bytes_max: usize, keyspaces_max: usize) -> Arc<Pools> {
        let pools = sizes.iter().map(|&size| Pool {
            size,
            used: Sum::default(),
            by_keyspace: (0..keyspaces_max).map(|_| Sum::default()).collect(),
            spare: Arc::new(SpareBlocks::new(size.limit_bytes / SPARE_SHARE)),
        });
        let [left_bytes, keyspaces] = [usize::MAX, 1].map(AtomicUsize::new);
        Arc::new(Pools { pools: pools.collect(), total_bytes_max, left_bytes, keyspaces })
    }

    /// Sets how much the other uses of memory leave to the pools.
    pub fn set_left_bytes(&self, left_bytes: usize) {
        self.left_bytes.store(left_bytes, Relaxed);
    }

    fn total_bytes(&self) -> usize {
        self.pools.iter().map(|pool| pool.used.bytes()).sum()
    }

    /// Sets the number of keyspaces that have a guaranteed part.
    pub fn set_keyspaces(&self, count: usize) {
        self.keyspaces.store(count, Relaxed);
    }

    /// Opens an account of a keyspace in a pool. Each core should have its own, and keep it.
    pub fn budget(self: &Arc<Pools>, pool: usize, keyspace: usize) -> MemoryBudget {
        let (pools, used_bytes) = (Arc::clone(self), AtomicUsize::new(0));
        MemoryBudget(Some(Arc::new(Account { pools, pool, keyspace, used_bytes })))
    }
}

impl fmt::Debug for Pools {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.pools.iter().map(|pool| pool.used.bytes())).finish()
    }
}

#[derive(Debug)]
struct Account {
    pools: Arc<Pools>,
    pool: usize,
    keyspace: usize,
    used_bytes: AtomicUsize,
}

impl Account {
    #[inline]
    fn pool(&self) -> &Pool {
        &self.pools.pools[self.pool]
    }

    #[inline]
    fn replace(&self, old_bytes: usize, new_bytes: usize) {
        // Adding the wrapped difference subtracts when a charge shrinks.
        let difference = new_bytes.wrapping_sub(old_bytes);
        let before = self.used_bytes.fetch_add(difference, Relaxed);
        let steps =
            (before.wrapping_add(difference) / STEP_BYTES).wrapping_sub(before / STEP_BYTES);
        if steps != 0 {
            self.report(steps.wrapping_mul(STEP_BYTES) as isize);
        }
    }

    #[inline(never)]
    fn report(&self, difference: isize) {
        self.pool().by_keyspace[self.keyspace].0.fetch_add(difference, Relaxed);
        self.pool().used.0.fetch_add(difference, Relaxed);
    }

    #[inline]
    fn reported_bytes(&self) -> usize {
        self.pool().by_keyspace[self.keyspace].bytes()
    }

    #[inline]
    fn unreported_bytes(&self) -> usize {
        self.used_bytes.load(Relaxed) % STEP_BYTES
    }

    fn guaranteed_fraction(&self) -> f64 {
        GUARANTEED / self.pools.keyspaces.load(Relaxed) as f64
    }

    /// The part of `full_bytes` that the other keyspaces leave to this one.
    #[inline]
    fn part_of(&self, full_bytes: usize) -> usize {
        let pool = self.pool();
        match pool.used.bytes().saturating_sub(self.reported_bytes()) {
            0 => full_bytes,
            others_bytes => {
                let left = 1.0 - YIELDED * others_bytes as f64 / pool.size.ceiling_bytes() as f64;
                (full_bytes as f64 * left.max(self.guaranteed_fraction())) as usize
            }
        }
    }
}

impl PoolSize {
    /// The limit and the reserve together.
    #[inline]
    pub fn ceiling_bytes(self) -> usize {
        self.limit_bytes.saturating_add(self.reserve_bytes)
    }
}

/// A keyspace's account in one pool. The default has no limit and counts nothing.
#[derive(Clone, Debug, Default)]
pub struct MemoryBudget(Option<Arc<Account>>);

impl MemoryBudget {
    /// Creates a pool for a single keyspace.
    pub fn new(limit_bytes: usize, reserve_bytes: usize) -> MemoryBudget {
        Pools::new(&[PoolSize { limit_bytes, reserve_bytes }], usize::MAX, 1).budget(0, 0)
    }

    /// The size of the whole pool.
    #[inline]
    pub fn pool_size(&self) -> PoolSize {
        let unlimited = PoolSize { limit_bytes: usize::MAX, reserve_bytes: 0 };
        self.0.as_ref().map_or(unlimited, |account| account.pool().size)
    }

    /// What all keyspaces hold in the pool.
    pub fn pool_used_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |it| it.pool().used.bytes() + it.unreported_bytes())
    }

    /// The keyspace's limit at this moment, without the reserve.
    #[inline]
    pub fn limit_bytes(&self) -> usize {
        self.0.as_ref().map_or(usize::MAX, |it| it.part_of(it.pool().size.limit_bytes))
    }

    /// The keyspace's limit and reserve together.
    #[inline]
    pub fn ceiling_bytes(&self) -> usize {
        self.0.as_ref().map_or(usize::MAX, |it| it.part_of(it.pool().size.ceiling_bytes()))
    }

    /// The sum of the keyspace's charges. It can exceed the limit.
    #[inline]
    pub fn used_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |it| it.reported_bytes() + it.unreported_bytes())
    }

    /// The usage at which output that can wait, or can still be refused safely, stops getting
    /// memory.
    pub fn high_water_bytes(&self) -> usize {
        self.limit_bytes() / 4 * 3
    }

    /// Whether the usage has reached [`MemoryBudget::high_water_bytes`].
    #[inline]
    pub fn is_low(&self) -> bool {
        self.0.as_ref().is_some_and(|account| 0 < account.reported_bytes())
            && self.high_water_bytes() <= self.used_bytes()
    }

    /// Whether all pools together hold more than the other uses of memory leave to them.
    pub fn is_over_budget(&self) -> bool {
        self.0.as_ref().is_some_and(|it| it.pools.left_bytes.load(Relaxed) < it.pools.total_bytes())
    }

    /// Whether the keyspace may take `more_bytes`. An account may always have its first few KiB.
    #[inline]
    pub fn fits(&self, more_bytes: usize) -> bool {
        self.0.as_ref().is_none_or(|account| {
            account.used_bytes.load(Relaxed) + more_bytes < STEP_BYTES
                || self.fits_pool(account, more_bytes)
        })
    }

    #[inline(never)]
    fn fits_pool(&self, account: &Account, more_bytes: usize) -> bool {
        let (wanted_bytes, pools) = (self.used_bytes() + more_bytes, &account.pools);
        let (full_bytes, limit_bytes) = (account.pool().size.limit_bytes, self.limit_bytes());
        let total_bytes_max = pools.total_bytes_max.min(pools.left_bytes.load(Relaxed));
        wanted_bytes + full_bytes / 2 <= limit_bytes
            || wanted_bytes as f64 <= full_bytes as f64 * account.guaranteed_fraction()
            || (wanted_bytes <= limit_bytes && pools.total_bytes() + more_bytes <= total_bytes_max)
    }

    /// Charges memory if it [fits](MemoryBudget::fits).
    #[inline]
    pub fn try_charge(&self, size_bytes: usize) -> Option<Charge> {
        self.fits(size_bytes).then(|| self.charge(size_bytes))
    }

    /// Charges memory that cannot be refused, even if that exceeds the limit.
    #[inline]
    pub fn charge(&self, size_bytes: usize) -> Charge {
        let mut charge = Charge { budget: self.clone(), size_bytes: 0 };
        charge.resize(size_bytes);
        charge
    }

    /// Like [`Charge::resize`], but a charge that has no budget yet gets this one.
    #[inline]
    pub fn resize(&self, charge: &mut Charge, size_bytes: usize) {
        if charge.size_bytes != size_bytes && charge.budget.0.is_none() {
            charge.budget = self.clone();
        }
        charge.resize(size_bytes);
    }
}

/// Bytes that count against a budget until this value is dropped.
#[derive(Debug, Default)]
pub struct Charge {
    budget: MemoryBudget,
    size_bytes: usize,
}

impl Charge {
    /// The bytes that are charged.
    #[inline]
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// The budget that they count against.
    #[inline]
    pub fn budget(&self) -> &MemoryBudget {
        &self.budget
    }

    /// Sets the size, even if that exceeds the limit.
    #[inline]
    pub fn resize(&mut self, size_bytes: usize) {
        if self.size_bytes != size_bytes
            && let Some(account) = &self.budget.0
        {
            account.replace(std::mem::replace(&mut self.size_bytes, size_bytes), size_bytes);
        }
    }

    /// Sets the size, unless it grows by more than [fits](MemoryBudget::fits). Returns whether it did.
    #[inline]
    pub fn try_resize(&mut self, size_bytes: usize) -> bool {
        let fits = size_bytes <= self.size_bytes || self.budget.fits(size_bytes - self.size_bytes);
        if fits {
            self.resize(size_bytes);
        }
        fits
    }

    /// Counts the bytes against another budget, even if that exceeds its limit.
    pub fn move_to(&mut self, budget: &MemoryBudget) {
        *self = budget.charge(self.size_bytes);
    }
}

impl Drop for Charge {
    #[inline]
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// Cloning a buffer doubles its memory, so the clone is charged too.
impl Clone for Charge {
    fn clone(&self) -> Charge {
        self.budget.charge(self.size_bytes)
    }
}

impl PartialEq for Charge {
    fn eq(&self, other: &Charge) -> bool {
        self.size_bytes == other.size_bytes
    }
}

impl Eq for Charge {}
