//! Upgrades the cluster version, the replicated number that determines which kinds of log entries
//! and records may be used.
//!
//! Each keyspace has its own Raft group and its own cluster version. A member raises a version below
//! [`ClusterVersion::OLDEST_SERVED`] by itself, as a part of each group's start. Until then its replica votes,
//! replicates and repairs, and its clients wait.
//!
//! An operator requests any higher version for the default keyspace (`oversight/protection.rs`). The other
//! keyspaces then follow.
//!
//! Invariants:
//! - A replica serves only at `OLDEST_SERVED` or above, and only once its store has an identity.
//! - The raise to that version needs a majority of the voters to support it, and not all of them. A cluster
//!   with a dead member would otherwise never serve again.
//! - A requested upgrade is proposed only while every member is connected and supports the new
//!   version.
//! - Another keyspace goes above `OLDEST_SERVED` only to a version that the default keyspace has committed, or
//!   in a forced start.
//!
//! Source: docs/format/cluster-version.md.

use std::collections::BTreeMap;

use api::{ClusterVersion, Command};
use serde_json::json;

use crate::call::Unavailable;
use crate::effect::Effects;
use crate::replica::state::context::{Context, Stage};
use crate::replica::write::propose::Proposals;

/// What a replica knows of versions, besides the one that its store has applied.
#[derive(Debug, Default)]
pub(crate) struct Versions {
    /// The highest cluster version of each connected peer.
    supported: BTreeMap<u64, u16>,
    /// The default keyspace's version, where this is another keyspace.
    of_default: ClusterVersion,
    /// The store's version when it was last looked at.
    seen: ClusterVersion,
    /// The group had members at a version that is not served, and its raise is not logged yet.
    is_raise_awaited: bool,
}

impl Versions {
    /// A connection with a peer is open.
    pub fn on_opened(&mut self, member: u64, cluster_version_max: u16) {
        self.supported.insert(member, cluster_version_max);
    }

    /// The connection has ended; the peer may come back with another release.
    pub fn on_closed(&mut self, member: u64) {
        self.supported.remove(&member);
    }

    /// Whether a connected peer's release supports this cluster version.
    pub fn supports(&self, member: u64, version: u16) -> bool {
        self.supported.get(&member).is_some_and(|max| version <= *max)
    }

    /// The default keyspace has applied this version.
    pub fn on_default_version(&mut self, version: ClusterVersion) {
        self.of_default = self.of_default.max(version);
    }

    /// Why `peers` cannot switch to the newest version now.
    fn check_upgrade(&self, mut peers: impl Iterator<Item = u64>) -> Result<(), Unavailable> {
        peers.try_for_each(|member_id| match self.supported.get(&member_id) {
            None => Err(Unavailable::UpgradeMemberUnreachable { member_id }),
            Some(max) if *max < ClusterVersion::NEWEST.number() => {
                Err(Unavailable::UpgradeMemberTooOld { member_id })
            }
            Some(_) => Ok(()),
        })
    }

    /// The version that a new group starts at: the newest one, unless a peer runs an older release.
    pub fn for_new_group(&self, follows_default: bool) -> ClusterVersion {
        let older = self.supported.values().filter_map(|max| ClusterVersion::from_number(*max));
        let version = match follows_default {
            true => self.of_default,
            false => older.min().unwrap_or(ClusterVersion::NEWEST),
        };
        version.max(ClusterVersion::OLDEST_SERVED)
    }

    /// Whether the group's version is too low to serve, and too few voters are known to support a raise. A
    /// leader of release 0.2.4 may have followers that this member refuses, and that the entry would stop.
    pub fn lacks_majority(&self, cx: &Context) -> bool {
        let supports = |id: u64| {
            let max = self.supported.get(&id).copied().unwrap_or(0);
            id == cx.config.member_id || ClusterVersion::OLDEST_SERVED.number() <= max
        };
        let voters = &cx.raft.configuration().voters;
        cx.engine.cluster_version() < ClusterVersion::OLDEST_SERVED
            && cx.members.contains(cx.config.member_id)
            && voters.iter().filter(|voter| supports(voter.0)).count() <= voters.len() / 2
    }

    /// Returns whether the start may go on. If not, proposes the raise as soon as a majority supports it.
    ///
    /// Tokens and stamps name the store's identity, which a store from before version 5 gets from its first
    /// entry after the raise. If this member `is_published` and so proposes no other, it repeats the raise.
    pub fn prepare_to_serve(
        &self,
        cx: &mut Context,
        proposals: &mut Proposals,
        is_published: bool,
    ) -> bool {
        let is_due = cx.engine.cluster_version() < ClusterVersion::OLDEST_SERVED
            || (is_published && cx.engine.history_ids().identity == 0);
        if is_due && !self.lacks_majority(cx) {
            proposals.propose_task(cx, &Command::ClusterUpgrade(ClusterVersion::OLDEST_SERVED));
        }
        !is_due
    }

    /// Why the operator cannot switch to the newest version now.
    pub fn check_members(&self, cx: &Context) -> Result<(), Unavailable> {
        let ids = cx.members.list().iter().map(|member| member.id);
        self.check_upgrade(ids.filter(|id| *id != cx.config.member_id))
    }

    /// Announces a switch that was applied or came with a snapshot, and follows the default keyspace's.
    #[inline]
    pub fn run(&mut self, cx: &mut Context, proposals: &mut Proposals, fx: &mut Effects) {
        let version = cx.engine.cluster_version();
        let is_served = ClusterVersion::OLDEST_SERVED <= version;
        self.is_raise_awaited |= !is_served && !cx.members.list().is_empty();
        if self.seen < version {
            self.seen = version;
            cx.members.are_keyspaces_behind = true;
            if !cx.config.follows_default() {
                cx.memory.shared.member.set_cluster_version(version);
            }
            if is_served
                && (std::mem::take(&mut self.is_raise_awaited) || cx.stage() != Stage::Starting)
            {
                let message = "the cluster version was raised; releases that lack it can no longer be members";
                fx.info(message, vec![("version", json!(version.number()))]);
            }
        }
        if version < self.of_default && cx.is_settled_leader() && !proposals.is_task_pending() {
            proposals.propose_task(cx, &Command::ClusterUpgrade(self.of_default));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_requested_upgrade_needs_every_member_to_be_connected_and_to_support_it() {
        let (mut versions, newest) = (Versions::default(), ClusterVersion::NEWEST.number());
        let check = |versions: &Versions| versions.check_upgrade([2, 3].into_iter());
        versions.on_opened(2, newest);
        versions.on_opened(3, newest - 1);
        assert_eq!(check(&versions), Err(Unavailable::UpgradeMemberTooOld { member_id: 3 }));
        versions.on_closed(3);
        assert_eq!(check(&versions), Err(Unavailable::UpgradeMemberUnreachable { member_id: 3 }));
        versions.on_opened(3, newest + 1);
        assert_eq!(check(&versions), Ok(()));
    }
}
