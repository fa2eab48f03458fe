//! Copies a source's leases. Grants and revocations have no revision and no event, so the two lists of
//! leases are compared.

use std::collections::BTreeMap;

use engine::command::import::{RECORDS_MAX, Record};
use engine::command::standby::Step;
use engine::lease::Lease;
use tonic::Status;

use super::local::Local;
use crate::source::Source;

/// The TTL of each of the source's leases, as last read.
#[derive(Default, PartialEq, Eq)]
pub(super) struct SourceLeases(BTreeMap<i64, i64>);

impl SourceLeases {
    pub fn of(leases: &[(i64, i64)]) -> SourceLeases {
        SourceLeases(leases.iter().copied().collect())
    }

    /// Reads the list again, and the TTLs of the leases that are new. Returns whether it has changed.
    pub async fn refresh(&mut self, source: &Source) -> Result<bool, Status> {
        let (ids, known_count) = (source.lease_ids().await?, self.0.len());
        self.0.retain(|id, _| ids.binary_search(id).is_ok());
        let new: Vec<_> = ids.into_iter().filter(|id| !self.0.contains_key(id)).collect();
        let has_changed = !new.is_empty() || self.0.len() < known_count;
        self.0.extend(source.lease_ttls(&new).await?);
        Ok(has_changed)
    }

    /// The encoded steps that give the standby these leases. One that still has keys stays, until the
    /// revision that deletes them has arrived.
    pub async fn steps(&self, local: &Local) -> Result<Vec<Vec<u8>>, Status> {
        let own: BTreeMap<_, _> = local.leases().await?.into_iter().collect();
        let differing = self.0.iter().filter(|(id, ttl_s)| own.get(id) != Some(ttl_s));
        let granted: Vec<_> =
            differing.map(|(id, ttl_s)| Record::Lease(Lease { id: *id, ttl_s: *ttl_s })).collect();
        let ended: Vec<_> = own.into_keys().filter(|id| !self.0.contains_key(id)).collect();
        let grants = granted.chunks(RECORDS_MAX).map(|it| Step::Grant { records: it.to_vec() });
        let ends = ended.chunks(RECORDS_MAX).map(|ids| Step::End { ids: ids.to_vec() });
        Ok(grants.chain(ends).map(|step| step.encode(0)).collect())
    }
}
