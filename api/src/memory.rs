//! A budget that limits the memory held by responses and watch events. Each keyspace (one of a
//! cluster's independent key-value stores) has its own budget.
//!
//! A buffer that holds such data owns a [`Charge`], a guard that counts the buffer's bytes against
//! the budget. Dropping the guard, on any thread, returns the bytes.
//!
//! The budget also keeps the blocks of long lists that have been sent, for the next list to reuse.
//!
//! Invariants:
//! - Spare blocks are not charged, so they never keep a response from being served. They take at
//!   most a quarter of the limit.
//! - The budget decides only what a client receives and when. It never changes what a log entry
//!   writes, because members may have different budgets.

use std::ops::Add;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::blocks::SpareBlocks;
use super::{KvList, Response, ResponseOp, TxnResponse};

/// A response up to this size is neither charged nor refused while it is built.
pub const UNCHARGED_RESPONSE_BYTES_MAX: usize = 4 << 10;
/// A response below this size may use the reserve above the limit.
pub const LARGE_RESPONSE_BYTES_MIN: usize = 256 << 10;
/// The limit divided by this bounds the spare blocks.
const SPARE_SHARE: usize = 4;

/// A handle to one budget. The default has no limit and counts nothing.
#[derive(Clone, Debug, Default)]
pub struct MemoryBudget(Option<Arc<Pool>>);

#[derive(Debug)]
struct Pool {
    limit_bytes: usize,
    reserve_bytes: usize,
    used_bytes: AtomicUsize,
    spare: Arc<SpareBlocks>,
}

/// Why the budget refused a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OverBudget {
    /// The response is larger than the whole budget.
    TooLarge,
    /// Other responses hold the memory that this one needs.
    Busy,
}

/// The size of a response, as far as it depends on stored data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResponseSize {
    /// The size in memory.
    pub bytes: usize,
    /// The number of key-values, keys or lease IDs.
    pub items: usize,
}

/// Bytes that count against a budget until this value is dropped.
#[derive(Debug, Default)]
pub struct Charge {
    pool: Option<Arc<Pool>>,
    size_bytes: usize,
}

impl MemoryBudget {
    /// Creates a budget. Large responses may use up to `limit_bytes`; small ones may use another
    /// `reserve_bytes`.
    pub fn new(limit_bytes: usize, reserve_bytes: usize) -> MemoryBudget {
        let used_bytes = AtomicUsize::new(0);
        let spare = Arc::new(SpareBlocks::new(limit_bytes / SPARE_SHARE));
        MemoryBudget(Some(Arc::new(Pool { limit_bytes, reserve_bytes, used_bytes, spare })))
    }

    /// The limit, without the reserve.
    pub fn limit_bytes(&self) -> usize {
        self.0.as_ref().map_or(usize::MAX, |pool| pool.limit_bytes)
    }

    /// The limit and the reserve together.
    pub fn ceiling_bytes(&self) -> usize {
        self.limit_bytes().saturating_add(self.0.as_ref().map_or(0, |pool| pool.reserve_bytes))
    }

    /// The sum of all charges. It can exceed the limit.
    pub fn used_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |pool| pool.used_bytes.load(Relaxed))
    }

    /// The usage at which output that can wait, or can still be refused safely, stops getting
    /// memory.
    pub fn high_water_bytes(&self) -> usize {
        self.limit_bytes() / 4 * 3
    }

    /// Whether the usage has reached [`MemoryBudget::high_water_bytes`].
    pub fn is_low(&self) -> bool {
        self.high_water_bytes() <= self.used_bytes()
    }

    /// The memory that earlier lists have left for reuse.
    pub fn spare_bytes(&self) -> usize {
        self.spare_blocks().map_or(0, |spare| spare.size_bytes())
    }

    /// Frees one spare block. Call this regularly, so that memory which no list needs is returned.
    pub fn free_spare_block(&self) {
        drop(self.spare_blocks().and_then(|spare| spare.take()));
    }

    pub(crate) fn spare_blocks(&self) -> Option<&Arc<SpareBlocks>> {
        self.0.as_ref().map(|pool| &pool.spare)
    }

    /// Charges memory that is already allocated, even if that exceeds the limit.
    pub fn charge(&self, size_bytes: usize) -> Charge {
        let mut charge = Charge::default();
        self.resize(&mut charge, size_bytes);
        charge
    }

    /// Sets the size of a charge, even if that exceeds the limit.
    #[inline]
    pub fn resize(&self, charge: &mut Charge, size_bytes: usize) {
        if charge.size_bytes == size_bytes {
            return;
        }
        if charge.pool.is_none() {
            charge.pool.clone_from(&self.0);
        }
        let Some(pool) = &charge.pool else { return };
        // Adding the wrapped difference subtracts when the charge shrinks.
        pool.used_bytes.fetch_add(size_bytes.wrapping_sub(charge.size_bytes), Relaxed);
        charge.size_bytes = size_bytes;
    }

    /// Resizes the charge of a read's response to `size`, if the budget allows it.
    ///
    /// A list must fit below the limit. A response that a client cannot split, because it is small
    /// or holds one item, needs only some free memory, so a value of any size can be read.
    ///
    /// # Errors
    /// The response may not have that size. The charge is unchanged.
    #[inline]
    pub fn admit(&self, charge: &mut Charge, size: ResponseSize) -> Result<(), OverBudget> {
        self.admit_with(charge, size, self.limit_bytes())
    }

    /// Like [`MemoryBudget::admit`], but for the response to a write. A write cannot wait for
    /// memory, so a single large item may use the reserve too.
    ///
    /// # Errors
    /// As [`MemoryBudget::admit`].
    #[inline]
    pub fn admit_write(&self, charge: &mut Charge, size: ResponseSize) -> Result<(), OverBudget> {
        self.admit_with(charge, size, self.ceiling_bytes())
    }

    #[inline]
    fn admit_with(
        &self,
        charge: &mut Charge,
        size: ResponseSize,
        single_item_ceiling_bytes: usize,
    ) -> Result<(), OverBudget> {
        if size.bytes <= UNCHARGED_RESPONSE_BYTES_MAX {
            self.resize(charge, 0);
            return Ok(());
        }
        if size.is_large_list() && self.limit_bytes() < size.bytes {
            return Err(OverBudget::TooLarge);
        }
        let others_bytes = self.used_bytes().saturating_sub(charge.size_bytes);
        let fits = if size.is_large_list() {
            others_bytes + size.bytes <= self.limit_bytes()
        } else if size.bytes < LARGE_RESPONSE_BYTES_MIN {
            others_bytes < self.ceiling_bytes()
        } else {
            others_bytes < single_item_ceiling_bytes
        };
        if !fits && charge.size_bytes < size.bytes {
            return Err(OverBudget::Busy);
        }
        self.resize(charge, size.bytes);
        Ok(())
    }
}

impl Charge {
    /// The bytes that are charged.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }
}

impl Drop for Charge {
    #[inline]
    fn drop(&mut self) {
        if let Some(pool) = &self.pool {
            pool.used_bytes.fetch_sub(self.size_bytes, Relaxed);
        }
    }
}

/// Cloning a buffer doubles its memory, so the clone is charged too.
impl Clone for Charge {
    fn clone(&self) -> Charge {
        MemoryBudget(self.pool.clone()).charge(self.size_bytes)
    }
}

impl PartialEq for Charge {
    fn eq(&self, other: &Charge) -> bool {
        self.size_bytes == other.size_bytes
    }
}

impl Eq for Charge {}

impl ResponseSize {
    /// Whether the response is large and the client could request it in smaller pages.
    pub fn is_large_list(self) -> bool {
        1 < self.items && LARGE_RESPONSE_BYTES_MIN <= self.bytes
    }
}

impl Add for ResponseSize {
    type Output = ResponseSize;

    fn add(self, other: ResponseSize) -> ResponseSize {
        ResponseSize { bytes: self.bytes + other.bytes, items: self.items + other.items }
    }
}

impl KvList {
    /// The size that the list adds to a response.
    pub fn size(&self) -> ResponseSize {
        ResponseSize { bytes: self.size_bytes(), items: self.len() }
    }
}

impl ResponseOp {
    /// The size of the key-values in the operation's response.
    pub fn size(&self) -> ResponseSize {
        match self {
            ResponseOp::Range(range) => range.kvs.size(),
            ResponseOp::Put(put) => put.prev_kv.size(),
            ResponseOp::DeleteRange(delete) => delete.prev_kvs.size(),
            ResponseOp::Txn(txn) => txn.size(),
        }
    }
}

impl TxnResponse {
    /// The size of the key-values in all responses, including those of nested transactions.
    pub fn size(&self) -> ResponseSize {
        self.responses.iter().fold(ResponseSize::default(), |sum, op| sum + op.size())
    }
}

impl Response {
    /// The size of the key-values in the response.
    pub fn size(&self) -> ResponseSize {
        match self {
            Response::Put(put) => put.prev_kv.size(),
            Response::DeleteRange(delete) => delete.prev_kvs.size(),
            Response::Txn(txn) => txn.size(),
            Response::Compact { .. }
            | Response::LeaseGrant { .. }
            | Response::LeaseRevoke { .. }
            | Response::Alarm { .. }
            | Response::Done { .. }
            | Response::Authenticated { .. }
            | Response::Rejected { .. } => ResponseSize::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn admit(budget: &MemoryBudget, bytes: usize, items: usize) -> Result<Charge, OverBudget> {
        let mut charge = Charge::default();
        budget.admit(&mut charge, ResponseSize { bytes, items }).map(|()| charge)
    }

    #[test]
    fn charges_are_returned_when_they_shrink_or_drop() {
        let budget = MemoryBudget::new(MIB, 0);
        let mut charge = budget.charge(100);
        let copy = charge.clone();
        budget.resize(&mut charge, 30);
        assert_eq!(budget.used_bytes(), 130);
        drop((charge, copy));
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn lists_fit_below_the_limit_and_small_responses_use_the_reserve() {
        let budget = MemoryBudget::new(4 * MIB, MIB);
        assert_eq!(admit(&budget, 4 * MIB + 1, 2), Err(OverBudget::TooLarge));
        let _list = admit(&budget, 4 * MIB, 2).unwrap();
        assert_eq!(admit(&budget, MIB, 2), Err(OverBudget::Busy));
        let _small: Vec<_> = (0..8).map(|_| admit(&budget, MIB / 8, 9).unwrap()).collect();
        assert_eq!(admit(&budget, MIB / 8, 9), Err(OverBudget::Busy));
        assert_eq!(admit(&budget, UNCHARGED_RESPONSE_BYTES_MAX, 9), Ok(Charge::default()));
    }

    #[test]
    fn one_item_may_exceed_the_whole_budget_but_only_one_at_a_time() {
        let budget = MemoryBudget::new(MIB, 10 * MIB);
        let _value = admit(&budget, 10 * MIB, 1).unwrap();
        assert_eq!(admit(&budget, 10 * MIB, 1), Err(OverBudget::Busy));
        let size = ResponseSize { bytes: 10 * MIB, items: 1 };
        assert_eq!(budget.admit_write(&mut Charge::default(), size), Ok(()));
    }
}
