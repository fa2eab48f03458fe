//! Copies a source's leases. Grants and revocations have no revision and no event, so the two lists of
//! leases are compared.
//!
//! Invariants:
//! - A key is published only after the source was asked for the TTL of its lease.
//! - An ID can be granted again with another TTL, so no TTL is taken as known for good.

use std::collections::{BTreeMap, BTreeSet};

use engine::command::import::{RECORDS_MAX, Record};
use engine::command::standby::Step;
use engine::lease::Lease;
use tonic::Status;

use super::local::Local;
use super::writer::Writer;
use crate::remote::source::{Revision, Source};

/// The TTL of a lease that a key has, and that the source has already ended. It is an unusual one,
/// because each poll checks the leases that have it: etcd's leader may not have applied a grant yet.
const ENDED_TTL_S: i64 = 7;
/// The other leases whose TTLs one poll reads again, if each needs a call.
const RECHECKED_PER_POLL: usize = 64;

/// The TTLs in seconds, by lease ID.
pub(super) type Ttls = BTreeMap<i64, i64>;

/// Polls the source's leases.
#[derive(Default)]
pub(super) struct LeasePoll {
    /// Their IDs at the last poll, in ascending order.
    ids: Vec<i64>,
    /// Where in that list the next poll reads TTLs again.
    turn: usize,
    /// The leases that the last steps were to end, and the standby's revision before them.
    ended: (Vec<i64>, i64),
}

impl LeasePoll {
    /// The steps that give the standby the source's leases. One that still has keys stays, until the
    /// revision that deletes them has arrived.
    pub async fn steps(
        &mut self,
        local: &Local,
        source: &Source,
    ) -> Result<Vec<Step<'static>>, Status> {
        let (revision, own) = (local.state().await?.revision, local.leases().await?);
        let ttls = match source.all_lease_ttls().await? {
            Some(all) => {
                self.ids = all.iter().map(|(id, _)| *id).collect();
                all
            }
            None => source.lease_ttls(&self.update(source.lease_ids().await?, &own)).await?,
        };
        let mut steps = grants(ttls, &own);
        steps.extend(self.ends(&own, revision));
        Ok(steps)
    }

    /// Whether the source has granted a lease since the last poll.
    pub async fn has_new(&self, source: &Source) -> Result<bool, Status> {
        Ok(source.lease_ids().await?.iter().any(|id| self.ids.binary_search(id).is_err()))
    }

    /// Takes a new list, and returns the leases whose TTLs are to be read.
    fn update(&mut self, ids: Vec<i64>, own: &Ttls) -> Vec<i64> {
        let turn = self.turn..self.turn + RECHECKED_PER_POLL;
        let is_unsure = |(at, id): &(usize, &i64)| {
            turn.contains(at)
                || self.ids.binary_search(id).is_err()
                || own.get(id).is_none_or(|ttl_s| *ttl_s == ENDED_TTL_S)
        };
        let unsure = ids.iter().enumerate().filter(is_unsure).map(|(_, id)| *id).collect();
        (self.turn, self.ids) = (if turn.end < ids.len() { turn.end } else { 0 }, ids);
        unsure
    }

    fn ends(&mut self, own: &Ttls, revision: i64) -> Vec<Step<'static>> {
        let ids = own.keys().copied().filter(|id| self.ids.binary_search(id).is_err());
        let ended = (ids.collect(), revision);
        // A source may keep keys of a lease that it lacks. Endless steps would prevent a promotion.
        if ended == self.ended {
            return Vec::new();
        }
        self.ended = ended;
        self.ended.0.chunks(RECORDS_MAX).map(|ids| Step::End { ids: ids.to_vec() }).collect()
    }
}

fn grants(ttls: impl IntoIterator<Item = (i64, i64)>, own: &Ttls) -> Vec<Step<'static>> {
    let differing = ttls.into_iter().filter(|(id, ttl_s)| own.get(id) != Some(ttl_s));
    let records: Vec<_> = differing.map(|(id, ttl_s)| Record::Lease(Lease { id, ttl_s })).collect();
    records.chunks(RECORDS_MAX).map(|it| Step::Grant { records: it.to_vec() }).collect()
}

/// Gives the standby the leases of a snapshot whose keys it has written.
pub(super) async fn load(
    local: &Local,
    writer: &mut Writer<'_>,
    mut ttls: Ttls,
) -> Result<(), Status> {
    let mut poll = LeasePoll { ids: ttls.keys().copied().collect(), ..LeasePoll::default() };
    writer.write_all(&poll.ends(&local.leases().await?, writer.state.revision)).await?;
    let own = local.leases().await?;
    for id in own.keys() {
        ttls.entry(*id).or_insert(ENDED_TTL_S);
    }
    writer.write_all(&grants(ttls, &own)).await
}

/// Writes revisions after the leases of their keys. If the source cannot be asked for those, it may be
/// gone for good, so the revisions before the first unknown lease are still written.
pub(super) async fn write_with_leases(
    local: &Local,
    writer: &mut Writer<'_>,
    source: &Source,
    revisions: &[Revision],
) -> Result<(), Status> {
    let ids = Vec::from_iter(revisions.iter().flat_map(leases_of).collect::<BTreeSet<_>>());
    if !ids.is_empty() {
        let own = local.leases_among(&ids).await?;
        let unknown = ids.iter().filter(|id| !own.contains_key(id));
        let mut ttls: Ttls = unknown.map(|id| (*id, ENDED_TTL_S)).collect();
        match source.lease_ttls(&ids).await {
            Ok(found) => ttls.extend(found),
            Err(error) => {
                let is_known = |it: &&Revision| leases_of(it).all(|id| own.contains_key(&id));
                let count = revisions.iter().take_while(is_known).count();
                return writer.write_revisions(&revisions[..count]).await.and(Err(error));
            }
        }
        writer.write_all(&grants(ttls, &own)).await?;
    }
    writer.write_revisions(revisions).await
}

fn leases_of(revision: &Revision) -> impl Iterator<Item = i64> {
    revision.changes.iter().map(|change| change.kv.lease).filter(|id| *id != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_that_keeps_its_keys_is_ended_again_only_after_a_new_revision() {
        let (mut poll, own) = (LeasePoll::default(), Ttls::from([(1, 60), (2, 60)]));
        poll.update(vec![1], &own);
        assert_eq!(poll.ends(&own, 5), [Step::End { ids: vec![2] }]);
        assert_eq!(poll.ends(&own, 5), []);
        assert_eq!(poll.ends(&own, 6), [Step::End { ids: vec![2] }]);
    }

    #[test]
    fn all_ttls_are_read_at_first_and_then_in_turn() {
        let (mut poll, ids) = (LeasePoll::default(), Vec::from_iter(1..=150));
        let own = ids.iter().map(|id| (*id, 60)).collect();
        assert_eq!(poll.update(ids.clone(), &own), ids);
        let mut again: Vec<_> = (0..3).flat_map(|_| poll.update(ids.clone(), &own)).collect();
        again.sort_unstable();
        assert_eq!(again, ids);
    }
}
