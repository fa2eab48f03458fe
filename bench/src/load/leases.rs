//! The leases that one generator thread holds. Revoking them also releases its locks.
//!
//! Invariant: a lease's ID is chosen and noted before it is requested, so the lease can be revoked
//! even if the response is lost.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use crate::client::{CallError, Connection};

pub(super) struct Leases {
    ids: Range<i64>,
    held: RefCell<BTreeSet<i64>>,
}

impl Leases {
    pub fn new(ids: Range<i64>) -> Leases {
        Leases { ids, held: RefCell::default() }
    }

    /// Returns an ID that no other plan of this process uses, even one with the same range.
    pub fn new_id(&self) -> i64 {
        static TAKEN: AtomicI64 = AtomicI64::new(0);
        self.ids.start + TAKEN.fetch_add(1, Ordering::Relaxed) % (self.ids.end - self.ids.start)
    }

    /// Grants the lease `id`, which comes from `new_id`.
    pub async fn grant(
        &self,
        connection: &Connection,
        id: i64,
        ttl_s: i64,
    ) -> Result<(), CallError> {
        self.held.borrow_mut().insert(id);
        connection.lease_grant(id, ttl_s).await.map(drop)
    }

    /// Revokes the lease `id`, if it exists.
    pub async fn revoke(&self, connection: &Connection, id: i64) -> Result<(), CallError> {
        match connection.lease_revoke(id).await {
            Err(error) if !error.is_lease_not_found() => return Err(error),
            _ => self.held.borrow_mut().remove(&id),
        };
        Ok(())
    }

    /// Returns the number of leases once a whole `period` has passed in which it did not fall.
    pub async fn stalled(&self, period: Duration) -> usize {
        loop {
            let before = self.held.borrow().len();
            tokio::time::sleep(period).await;
            if before <= self.held.borrow().len() {
                return before;
            }
        }
    }

    /// The leases that may exist.
    pub fn held(&self) -> Vec<i64> {
        self.held.borrow().iter().copied().collect()
    }
}
