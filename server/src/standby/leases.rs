//! Copies a source's leases. Grants and revocations have no revision and no event, so the two lists of
//! leases are compared.

use std::collections::BTreeMap;

use engine::command::import::{RECORDS_MAX, Record};
use engine::command::standby::Step;
use engine::lease::Lease;
use tonic::Status;

use super::local::Local;
use crate::source::Source;

#[derive(Default)]
pub(super) struct SourceLeases {
    /// The TTL of each of the source's leases, as last read.
    ttls: BTreeMap<i64, i64>,
    /// The leases that the last steps were to end, and the standby's revision before them.
    ended: (Vec<i64>, i64),
}

impl SourceLeases {
    pub fn of(leases: &[(i64, i64)]) -> SourceLeases {
        SourceLeases { ttls: leases.iter().copied().collect(), ..SourceLeases::default() }
    }

    /// Reads the list again, and the TTLs of the leases that are new. Returns whether it has changed.
    pub async fn refresh(&mut self, source: &Source) -> Result<bool, Status> {
        let (ids, known_count) = (source.lease_ids().await?, self.ttls.len());
        self.ttls.retain(|id, _| ids.binary_search(id).is_ok());
        let new: Vec<_> = ids.into_iter().filter(|id| !self.ttls.contains_key(id)).collect();
        let has_changed = !new.is_empty() || self.ttls.len() < known_count;
        self.ttls.extend(source.lease_ttls(&new).await?);
        Ok(has_changed)
    }

    /// The encoded steps that give the standby these leases. One that still has keys stays, until the
    /// revision that deletes them has arrived.
    pub async fn steps(&mut self, local: &Local) -> Result<Vec<Vec<u8>>, Status> {
        let revision = local.state().await?.revision;
        let steps = self.steps_from(local.leases().await?.into_iter().collect(), revision);
        Ok(steps.iter().map(|step| step.encode(0)).collect())
    }

    fn steps_from(&mut self, own: BTreeMap<i64, i64>, revision: i64) -> Vec<Step<'static>> {
        let differing = self.ttls.iter().filter(|(id, ttl_s)| own.get(id) != Some(ttl_s));
        let granted: Vec<_> =
            differing.map(|(id, ttl_s)| Record::Lease(Lease { id: *id, ttl_s: *ttl_s })).collect();
        let grants = granted.chunks(RECORDS_MAX).map(|it| Step::Grant { records: it.to_vec() });
        let mut steps: Vec<_> = grants.collect();
        let ended = (own.into_keys().filter(|id| !self.ttls.contains_key(id)).collect(), revision);
        // A source may keep keys of a lease that it lacks. Endless steps would prevent a promotion.
        if ended != self.ended {
            self.ended = ended;
            steps.extend(
                self.ended.0.chunks(RECORDS_MAX).map(|ids| Step::End { ids: ids.to_vec() }),
            );
        }
        steps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_that_keeps_its_keys_is_ended_again_only_after_a_new_revision() {
        let (mut source, own) = (SourceLeases::of(&[(1, 60)]), BTreeMap::from([(1, 60), (2, 60)]));
        assert_eq!(source.steps_from(own.clone(), 5), [Step::End { ids: vec![2] }]);
        assert_eq!(source.steps_from(own.clone(), 5), []);
        assert_eq!(source.steps_from(own, 6), [Step::End { ids: vec![2] }]);
    }
}
