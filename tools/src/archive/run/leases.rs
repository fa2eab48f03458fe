//! Keeps track of which leases a series has recorded. A lease can begin and end between two
//! observations, so the TTL of a key's lease is requested as soon as the key arrives.
//!
//! Invariant: a slow or failed request delays a segment by at most [`SETTLE_TIMEOUT`].

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use member::remote::source::Source;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::observer::LeaseTable;
use crate::archive::segment::{Lease, Mark, Revision};

const SETTLE_TIMEOUT: Duration = Duration::from_millis(500);
/// The batches of requests that are in flight while revisions arrive.
const LOOKUPS_MAX: usize = 4;
/// The leases in a batch, if each needs a call.
const LOOKUP_SIZE_MAX: usize = 64;
/// Beyond these, a restore learns of a lease's end from any later mark that names a lease.
const MISSING_MAX: usize = 65_536;

#[derive(Debug)]
pub(super) struct Leases {
    source: Source,
    /// What the marks so far add up to. `None` if the next must list all leases.
    recorded: Option<LeaseTable>,
    /// The other leases that the open segment's keys have.
    seen: HashSet<i64>,
    /// Those of them that have not been requested.
    wanted: Vec<i64>,
    lookups: JoinSet<Vec<(i64, i64)>>,
    found: Vec<(i64, i64)>,
    /// The leases of keys whose TTLs the series lacks, each with the uptime at which its key arrived.
    missing: HashMap<i64, i64>,
}

impl Leases {
    pub(super) fn new(source: Source) -> Leases {
        let (seen, wanted, lookups, found, missing) = Default::default();
        Leases { source, recorded: None, seen, wanted, lookups, found, missing }
    }

    /// Makes the next mark list all leases. A new base may have some that no observation saw.
    pub(super) fn forget(&mut self) {
        self.recorded = None;
    }

    /// Adds the difference between the recorded leases and `table` to `mark`. A lease that began and
    /// ended between two polls is named too, because a mark without changes looks like a failed poll.
    pub(super) fn record(&mut self, table: LeaseTable, asked_at_us: i64, mark: &mut Mark) {
        let old = self.recorded.replace(Arc::clone(&table));
        mark.has_all_leases = old.is_none();
        let old = old.unwrap_or_default();
        if !Arc::ptr_eq(&old, &table) {
            let granted = table.iter().filter(|(id, ttl_s)| old.get(id) != Some(ttl_s));
            mark.granted = granted.map(|(id, ttl_s)| Lease { id: *id, ttl_s: *ttl_s }).collect();
            mark.ended = old.keys().filter(|id| !table.contains_key(id)).copied().collect();
        }
        self.missing.retain(|id, _| !table.contains_key(id));
        let ended = self.missing.extract_if(|_, arrived_at_us| *arrived_at_us < asked_at_us);
        mark.ended.extend(ended.map(|(id, _)| id));
    }

    /// Notes the leases of a revision's keys that are not recorded.
    pub(super) fn note(&mut self, revision: &Revision, arrived_at_us: i64) {
        for id in revision.changes.iter().map(|change| change.kv.lease).filter(|id| *id != 0) {
            let is_recorded = self.recorded.as_ref().is_some_and(|table| table.contains_key(&id));
            if !is_recorded && self.seen.insert(id) {
                self.wanted.push(id);
                if self.missing.len() < MISSING_MAX {
                    self.missing.insert(id, arrived_at_us);
                }
            }
        }
    }

    /// Starts as many requests for the noted leases as the limit allows.
    pub(super) fn request(&mut self) {
        while let Some(found) = self.lookups.try_join_next() {
            self.found.extend(found.unwrap_or_default());
        }
        while !self.wanted.is_empty() && self.lookups.len() < LOOKUPS_MAX {
            let count = LOOKUP_SIZE_MAX.max(self.source.ttls_per_call());
            let ids = self.wanted.split_off(self.wanted.len().saturating_sub(count));
            let source = self.source.clone();
            self.lookups.spawn(async move { source.lease_ttls(&ids).await.unwrap_or_default() });
        }
    }

    /// Returns the TTLs for the open segment, which is about to be written.
    pub(super) async fn settle(&mut self) -> Vec<Lease> {
        let finish = async {
            self.request();
            while let Some(found) = self.lookups.join_next().await {
                self.found.extend(found.unwrap_or_default());
                self.request();
            }
        };
        // A lease that is still alive is in a later mark, where a restore finds it.
        let _ = timeout(SETTLE_TIMEOUT, finish).await;
        self.seen.clear();
        self.wanted.clear();
        for (id, _) in &self.found {
            self.missing.remove(id);
        }
        let found = self.found.drain(..).filter(|(id, _)| *id != 0);
        found.map(|(id, ttl_s)| Lease { id, ttl_s }).collect()
    }
}
