//! Decides which responses get memory from their budget, and keeps the blocks of long lists that have
//! been sent, for the next list to reuse.
//!
//! Invariant: spare blocks are not charged, so they never keep a response from being served. They take
//! at most a quarter of the limit.

use std::ops::Add;
use std::sync::Arc;

use super::{Charge, MemoryBudget};
use crate::blocks::SpareBlocks;
use crate::{KvList, Response, ResponseOp, TxnResponse};

/// A response up to this size is neither charged nor refused while it is built.
pub const UNCHARGED_RESPONSE_BYTES_MAX: usize = 4 << 10;
/// A response below this size may use the reserve above the limit.
pub const LARGE_RESPONSE_BYTES_MIN: usize = 256 << 10;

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

impl MemoryBudget {
    /// The memory that earlier lists have left for reuse.
    pub fn spare_bytes(&self) -> usize {
        self.spare_blocks().map_or(0, |spare| spare.size_bytes())
    }

    /// Frees one spare block. Call this regularly, so that memory which no list needs is returned.
    pub fn free_spare_block(&self) {
        drop(self.spare_blocks().and_then(|spare| spare.take()));
    }

    pub(crate) fn spare_blocks(&self) -> Option<&Arc<SpareBlocks>> {
        self.0.as_ref().map(|account| &account.pool().spare)
    }

    /// Whether the pool holds twice its size. Each keyspace may exceed its limit by one item, but not
    /// then.
    pub fn is_overdrawn(&self) -> bool {
        self.pool_size().ceiling_bytes().saturating_mul(2) <= self.pool_used_bytes()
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
        self.admit_with(charge, size, MemoryBudget::limit_bytes)
    }

    /// Like [`MemoryBudget::admit`], but for the response to a write. A write cannot wait for
    /// memory, so a single large item may use the reserve too.
    ///
    /// # Errors
    /// As [`MemoryBudget::admit`].
    #[inline]
    pub fn admit_write(&self, charge: &mut Charge, size: ResponseSize) -> Result<(), OverBudget> {
        self.admit_with(charge, size, MemoryBudget::ceiling_bytes)
    }

    #[inline]
    fn admit_with(
        &self,
        charge: &mut Charge,
        size: ResponseSize,
        single_item_ceiling_bytes: fn(&MemoryBudget) -> usize,
    ) -> Result<(), OverBudget> {
        if size.bytes <= UNCHARGED_RESPONSE_BYTES_MAX {
            self.resize(charge, 0);
            return Ok(());
        }
        if size.is_large_list() && self.pool_size().limit_bytes < size.bytes {
            return Err(OverBudget::TooLarge);
        }
        let others_bytes = self.used_bytes().saturating_sub(charge.size_bytes);
        let ceiling_bytes = match size.bytes < LARGE_RESPONSE_BYTES_MIN {
            true => self.ceiling_bytes(),
            false => single_item_ceiling_bytes(self),
        };
        let fits = self.fits(size.bytes.saturating_sub(charge.size_bytes))
            || (!size.is_large_list() && others_bytes < ceiling_bytes && !self.is_overdrawn());
        if !fits && charge.size_bytes < size.bytes {
            return Err(OverBudget::Busy);
        }
        self.resize(charge, size.bytes);
        Ok(())
    }
}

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
            Response::Extended(extended) => extended.txn.size(),
            Response::Compact { .. }
            | Response::Fence { .. }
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
