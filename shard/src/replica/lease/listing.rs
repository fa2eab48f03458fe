//! Lists all leases, or the keys of one, in slices.
//!
//! Invariants:
//! - A lease that exists throughout a listing is in it once, however often it is renewed meanwhile.
//! - A caller who is not root gets a list only if it may read the keys of every lease that the scan has met.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use api::{LeaseIds, LeaseKeys, Reject, ResponseSize};
use engine::mvcc::budget::{Step, WorkBudget};
use engine::mvcc::read::lease_keys::{self, LeaseKeysRead};
use engine::page::map::PageError;
use net::etcd::proto::corestonepb::{GrantedLease, LeasesResponse};

use super::Leases;
use crate::call::{AdminRead, AdminResponse, Call, LeaseQuery, LeaseTimeToLive, Outcome};
use crate::replica::access::{authorize, authorize_leases, authorize_range, is_root};
use crate::replica::state::context::Context;
use crate::replica::state::identity::Identity;

/// Collecting, ordering or copying this many items counts as one unit of work.
const LISTED_PER_UNIT: usize = 2;
/// The work of checking that the caller may read a lease's keys.
const CHECK_UNITS: usize = 2;

/// A list of leases in progress. It scans them by ID, because a renewal changes their order by deadline.
#[derive(Debug)]
pub(crate) struct Listing {
    query: LeaseQuery,
    /// The last lease that the scan has met.
    after: Option<i64>,
    is_scanned: bool,
    /// The deadlines and IDs that the scan has found, until they move to `ids`.
    unordered: BinaryHeap<Reverse<(u64, i64)>>,
    ids: LeaseIds,
    page: LeasesResponse,
}

impl Listing {
    pub fn new(query: LeaseQuery) -> Listing {
        let (unordered, ids, page) = Default::default();
        Listing { query, after: None, is_scanned: false, unordered, ids, page }
    }

    /// Frees what was gathered. The next slice starts over.
    pub fn restart(&mut self) {
        *self = Listing::new(self.query.clone());
    }

    /// The size of the response so far.
    pub fn gathered_size(&self) -> ResponseSize {
        let unordered = self.unordered.len();
        let bytes = unordered * LeaseIds::ITEM_BYTES + size_of_val(&self.page.leases[..]);
        self.ids.size() + ResponseSize { bytes, items: unordered + self.page.leases.len() }
    }

    /// A number that changes when the listing reads further pages.
    pub fn place(&self) -> u64 {
        self.after.unwrap_or(0).cast_unsigned()
    }

    /// Runs one slice, and returns the outcome after the last. While the leases are being loaded, it does
    /// nothing, or fails with the page that the load waits for.
    pub fn step(
        &mut self,
        cx: &Context,
        (leases, identity): (&Leases, &Identity),
        budget: &mut WorkBudget,
    ) -> Result<Option<Outcome>, PageError> {
        let call = Call::Admin(AdminRead::Leases(self.query.clone()));
        if let Err(reject) = authorize(cx, identity, &call)? {
            return Ok(Some(Outcome::Refused(reject)));
        }
        if let Some(load) = &leases.load {
            return load.waiting.map_or(Ok(None), Err);
        }
        if let LeaseQuery::Among(ids) = &self.query {
            budget.spend(ids.len() as u32);
            let granted = |(id, ttl_s)| GrantedLease { id, ttl_s };
            self.page.leases = leases.clock.ttls_among(ids).map(granted).collect();
        } else if !self.is_scanned {
            if let Err(reject) = self.scan(cx, (leases, identity), budget)? {
                return Ok(Some(Outcome::Refused(reject)));
            } else if !self.is_scanned {
                return Ok(None);
            }
        }
        let count = self.unordered.len().min(slice_size(budget));
        let earliest = std::iter::from_fn(|| self.unordered.pop()).take(count);
        earliest.for_each(|Reverse((_, id))| self.ids.push(id));
        budget.spend((count / LISTED_PER_UNIT) as u32);
        Ok(self.unordered.is_empty().then(|| self.finish(cx.engine.revision())))
    }

    fn scan(
        &mut self,
        cx: &Context,
        (leases, identity): (&Leases, &Identity),
        budget: &mut WorkBudget,
    ) -> Result<Result<(), Reject>, PageError> {
        let is_checked = !is_root(cx, identity);
        let weight = if is_checked { CHECK_UNITS * LISTED_PER_UNIT } else { 1 };
        if let LeaseQuery::Page(after) = self.query
            && !is_checked
        {
            self.after = self.after.max(after);
        }
        let count_max = slice_size(budget).div_ceil(weight);
        let slice: Vec<_> = leases.clock.after(self.after).take(count_max).collect();
        budget.spend((slice.len() * weight / LISTED_PER_UNIT) as u32);
        if is_checked
            && let Err(reject) = authorize_leases(cx, identity, slice.iter().map(|it| it.id))?
        {
            return Ok(Err(reject));
        }
        for lease in &slice {
            match self.query {
                LeaseQuery::Page(after) if Some(lease.id) <= after => {}
                LeaseQuery::Page(_) if self.page.leases.len() == LeaseQuery::PAGE_SIZE => {
                    self.page.more = true;
                }
                LeaseQuery::Page(_) => {
                    self.page.leases.push(GrantedLease { id: lease.id, ttl_s: lease.ttl_s });
                }
                _ => self.unordered.push(Reverse((lease.deadline_us, lease.id))),
            }
            self.after = Some(lease.id);
        }
        self.is_scanned = slice.len() < count_max || (self.page.more && !is_checked);
        Ok(Ok(()))
    }

    /// Takes the response and resets the listing, which can thus start over if the response gets no memory.
    fn finish(&mut self, revision: i64) -> Outcome {
        let Listing { query, ids, page, .. } =
            std::mem::replace(self, Listing::new(self.query.clone()));
        Outcome::Admin(match query {
            LeaseQuery::Ids => AdminResponse::LeaseIds { revision, ids },
            LeaseQuery::Page(_) | LeaseQuery::Among(_) => AdminResponse::LeaseTtls(page),
        })
    }
}

/// A list of a lease's keys in progress.
#[derive(Debug)]
pub(crate) struct KeyListing {
    /// The response, which gets the keys as they are authorized.
    lease: LeaseTimeToLive,
    read: LeaseKeysRead,
    /// Once the read is complete, the keys that the response still lacks, and the size of all.
    found: Option<(lease_keys::LeaseKeys, ResponseSize)>,
}

impl KeyListing {
    pub fn new(lease: LeaseTimeToLive, read: LeaseKeysRead) -> KeyListing {
        KeyListing { lease, read, found: None }
    }

    pub fn lease_id(&self) -> i64 {
        self.lease.id
    }

    /// Frees what was gathered. The next slice starts over at the same revision.
    pub fn restart(&mut self) {
        (self.lease.keys, self.found) = (LeaseKeys::default(), None);
        self.read.restart();
    }

    /// The size of the response so far.
    pub fn gathered_size(&self) -> ResponseSize {
        let (count, keys_bytes) = self.read.gathered();
        self.found.as_ref().map_or(LeaseKeys::size_of(count, keys_bytes), |(_, size)| *size)
    }

    /// A number that changes when the listing reads further pages.
    pub fn place(&self) -> u64 {
        self.read.place()
    }

    /// Runs one slice. It is refused if the revision can no longer be read.
    pub fn step(
        &mut self,
        cx: &Context,
        identity: &Identity,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<Outcome>, Reject>, PageError> {
        let (keys, _) = match &mut self.found {
            Some(found) => found,
            None => match cx.engine.lease_keys_step(&mut self.read, budget)? {
                Ok(Step::Done(keys)) => {
                    let size = LeaseKeys::size_of(keys.len(), keys.size_bytes());
                    self.found.insert((keys, size))
                }
                Ok(Step::More) => return Ok(Ok(Step::More)),
                Err(reject) => return Ok(Err(reject)),
            },
        };
        // Check each key again. The call's first check, in `authorize`, did not see the keys that a
        // half-applied entry had detached from the lease, but this read lists them.
        let is_checked = !is_root(cx, identity);
        let weight = if is_checked { LISTED_PER_UNIT } else { 1 };
        let count = keys.len().min(slice_size(budget).div_ceil(weight));
        budget.spend((count * weight / LISTED_PER_UNIT) as u32);
        for _ in 0..count {
            let key = keys.pop_first().expect("that many are left");
            if is_checked && let Err(reject) = authorize_range(cx, identity, (&key, &[])) {
                return Ok(Ok(Step::Done(Outcome::Refused(reject))));
            }
            self.lease.keys.push(&key);
        }
        if !keys.is_empty() {
            return Ok(Ok(Step::More));
        }
        let keys = std::mem::take(&mut self.lease.keys);
        let lease = Box::new(LeaseTimeToLive { keys, ..self.lease });
        Ok(Ok(Step::Done(Outcome::LeaseTimeToLive(lease))))
    }
}

/// The number of items that one slice handles. It is never 0, so a listing advances even if the budget is
/// spent.
fn slice_size(budget: &WorkBudget) -> usize {
    budget.units_left().max(1) as usize * LISTED_PER_UNIT
}
