//! The list of cluster members as of this replica's last applied entry, and which of them are
//! connected.
//!
//! Invariant: the list is an in-memory copy of the store's member records, so reading it cannot hit
//! a corrupt page.

use std::collections::BTreeMap;

use api::Member;
use engine::engine::Engine;
use engine::page::map::PageError;
use raft::{Configuration, ReplicaId};

use super::reach::Reach;
use crate::config::{Config, MemberOrigin};
use crate::ids::CoreId;

/// Whether the client ports stay closed, and their URLs unpublished, because this process may be a copy of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum CopyDoubt {
    #[default]
    None,
    New,
    Logged,
}

#[derive(Debug, Default)]
pub(crate) struct Members {
    /// Empty until the initial members are applied.
    list: Vec<Member>,
    is_learner: bool,
    /// The learners that the leader is to promote.
    joining_ids: Vec<u64>,
    removed_ids: Vec<u64>,
    pub reach: Reach,
    /// The leader priority that each peer last stated, unless it is 0.
    priorities: BTreeMap<u64, u16>,
    /// In the default keyspace: the members that hold each other keyspace's data, by its core.
    keyspace_holders: BTreeMap<CoreId, Vec<u64>>,
    /// In the default keyspace: the distinct lists of members that hold a hosted group's data, or
    /// `None` while a core has not reported them for the newest catalog.
    pub hosted_holders: Option<Vec<Vec<u64>>>,
    /// In the default keyspace: every hosted group of the current catalog serves, or has failed.
    pub are_hosted_groups_serving: bool,
    /// `--force-new-cluster` is removing the other members. Until it is done, only this one votes.
    pub is_forcing: bool,
    pub copy_doubt: CopyDoubt,
    /// The peer connections have not been given the current list.
    pub are_peers_behind: bool,
    /// The other keyspaces have not been sent the current list.
    pub are_keyspaces_behind: bool,
    /// A configuration change took effect, so the commit index must be written to the WAL.
    pub is_configuration_new: bool,
}

impl Members {
    pub fn new(config: &Config) -> Members {
        Members {
            reach: Reach::new(config.member_id),
            is_forcing: config.raft.is_force_new_cluster,
            hosted_holders: Some(Vec::new()),
            are_peers_behind: true,
            are_keyspaces_behind: true,
            ..Members::default()
        }
    }

    /// Copies the member records from the store.
    pub fn load(&mut self, engine: &Engine, own: u64) -> Result<(), PageError> {
        self.list = engine.members()?;
        self.is_learner = self.list.iter().any(|member| member.id == own && member.is_learner);
        self.joining_ids.clear();
        for member in &self.list {
            self.joining_ids.extend(engine.is_joining(member.id)?.then_some(member.id));
        }
        self.removed_ids = engine.removed_ids()?;
        (self.are_peers_behind, self.are_keyspaces_behind) = (true, true);
        Ok(())
    }

    pub fn list(&self) -> &[Member] {
        &self.list
    }

    pub fn voters(&self) -> impl Iterator<Item = &Member> + Clone {
        self.list.iter().filter(|member| !member.is_learner)
    }

    pub fn learners_count(&self) -> usize {
        self.list.iter().filter(|member| member.is_learner).count()
    }

    pub fn contains(&self, id: u64) -> bool {
        self.list.iter().any(|member| member.id == id)
    }

    /// Whether this member is a learner.
    pub fn is_learner(&self) -> bool {
        self.is_learner
    }

    pub fn joining_ids(&self) -> &[u64] {
        &self.joining_ids
    }

    pub fn removed_ids(&self) -> &[u64] {
        &self.removed_ids
    }

    pub fn was_removed(&self, id: u64) -> bool {
        self.removed_ids.contains(&id)
    }

    pub fn set_priority(&mut self, id: u64, priority: u16) {
        let is_listed = |id: &u64| self.list.iter().any(|member| member.id == *id);
        self.priorities.retain(|it, _| {
            *it != id && (is_listed(it) || self.reach.connected_since_us(*it).is_some())
        });
        self.priorities.extend((0 < priority).then_some((id, priority)));
    }

    pub fn priority_of_peer(&self, id: u64) -> u16 {
        self.priorities.get(&id).copied().unwrap_or(0)
    }

    /// The IDs of the connected peers, in ascending order.
    pub fn connected(&self) -> impl Iterator<Item = u64> {
        self.reach.connected()
    }

    pub fn is_connected(&self, id: u64) -> bool {
        self.reach.connected_since_us(id).is_some()
    }

    pub fn set_keyspace_holders(&mut self, core: CoreId, ids: Vec<u64>) {
        self.keyspace_holders.insert(core, ids);
    }

    /// Whether removing `id` from the default keyspace could strand another keyspace. That is assumed
    /// until every keyspace has reported its holders since the start.
    pub fn is_needed_by_other_keyspace(&self, config: &Config, id: u64) -> bool {
        if self.is_forcing || config.follows_default() {
            return false;
        }
        let mut others = (0..).map(CoreId).zip(&config.keyspaces).skip(1);
        others.any(|(core, _)| !self.keyspace_holders.contains_key(&core))
            || self.could_strand(config.member_id, id)
    }

    /// Whether `id` is a keyspace's only holder, or a keyspace still relies on a member that was
    /// removed before. If a keyspace reports no holder, member `own` has not joined it or cannot open
    /// it, so any other member may be the only one.
    fn could_strand(&self, own: u64, id: u64) -> bool {
        let Some(hosted_holders) = &self.hosted_holders else { return true };
        let needs = |holders: &[u64], may_hold: bool| match holders {
            [] => may_hold && id != own,
            _ => holders == [id] || !holders.iter().all(|holder| self.contains(*holder)),
        };
        // A member that joins can name a fixed keyspace that no other member has. That must not
        // prevent the removal of a member that is down.
        self.keyspace_holders.values().any(|holders| needs(holders, self.reach.works(id)))
            || hosted_holders.iter().any(|holders| needs(holders, true))
    }
}

/// Reads all member records, including those on pages that the last entry did not need.
pub(crate) fn verify_records(engine: &Engine) -> Result<(), PageError> {
    engine.members()?;
    engine.removed_ids().map(drop)
}

/// The configuration at an applied index with these member records.
pub(crate) fn configuration_of(config: &Config, members: &[Member]) -> Configuration {
    let mut configuration = Configuration::default();
    if members.is_empty()
        && let MemberOrigin::Initial { members } = &config.origin
    {
        configuration.voters = members.iter().map(|member| ReplicaId(member.id)).collect();
    }
    for member in members {
        let list = match member.is_learner {
            true => &mut configuration.learners,
            false => &mut configuration.voters,
        };
        list.push(ReplicaId(member.id));
    }
    configuration.voters.sort_unstable();
    assert!(configuration.learners.is_sorted(), "member records are read in order");
    configuration
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns which of the members 1 to 3 member 1 must keep. It is connected only to member 2.
    fn needed(fixed: &[&[u64]], hosted: &[&[u64]]) -> Vec<u64> {
        let mut reach = Reach::new(1);
        reach.on_connected(2, 0);
        let members = Members {
            list: (1..=3).map(|id| Member { id, ..Member::default() }).collect(),
            reach,
            keyspace_holders: (1..).map(CoreId).zip(fixed.iter().map(|it| it.to_vec())).collect(),
            hosted_holders: Some(hosted.iter().map(|it| it.to_vec()).collect()),
            ..Members::default()
        };
        (1..=3).filter(|id| members.could_strand(1, *id)).collect()
    }

    #[test]
    fn known_holders_need_their_only_member_and_the_end_of_the_previous_removal() {
        assert_eq!(needed(&[&[1, 2]], &[&[2, 3]]), [0; 0]);
        assert_eq!(needed(&[&[1]], &[&[3], &[1, 2, 3]]), [1, 3]);
        assert_eq!(needed(&[], &[&[1, 2, 4]]), [1, 2, 3]);
    }

    #[test]
    fn unknown_holders_may_be_any_other_member() {
        assert_eq!(needed(&[], &[&[]]), [2, 3]);
        assert_eq!(needed(&[&[]], &[]), [2], "a fixed keyspace may not exist at all");
    }
}
