//! Upgrades the cluster version, the replicated number that determines which kinds of log entries
//! and records may be used.
//!
//! A cluster can hold several independent stores, called keyspaces, each with its own Raft group
//! and its own cluster version. An operator requests the upgrade of the default keyspace. The other
//! keyspaces then follow automatically.
//!
//! Invariants:
//! - A requested upgrade is proposed only while every member is connected and supports the new
//!   version.
//! - This module upgrades another keyspace only to a version that the default keyspace has
//!   committed. (`--force-new-cluster` may raise a keyspace's version separately, in `force.rs`.)
//!
//! Source: docs/format/cluster-version.md.

use std::collections::BTreeMap;

use api::{ClusterVersion, Command, Feature};
use serde_json::json;

use crate::call::{Origin, Outcome, ProposalClass, Unavailable};
use crate::effect::Effects;
use crate::replica::state::context::{Context, Stage};
use crate::replica::state::identity::Identity;
use crate::replica::write::Writes;
use crate::replica::write::propose::{Proposals, encoded};

/// What a replica knows of versions, besides the one that its store has applied.
#[derive(Debug, Default)]
pub(crate) struct Versions {
    /// The highest cluster version of each connected peer.
    supported: BTreeMap<u64, u16>,
    /// The default keyspace's version, where this is another keyspace.
    of_default: ClusterVersion,
    /// The store's version when it was last looked at.
    seen: ClusterVersion,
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
        if follows_default {
            return self.of_default;
        }
        let older = self.supported.values().filter_map(|max| ClusterVersion::from_number(*max));
        older.min().unwrap_or(ClusterVersion::NEWEST)
    }

    /// Proposes the switch to the newest version, on an operator's request.
    pub fn upgrade(&self, cx: &mut Context, writes: &mut Writes, origin: Origin) {
        if cx.engine.cluster_version() == ClusterVersion::NEWEST {
            return cx.respond(origin, Outcome::Upgraded(ClusterVersion::NEWEST));
        }
        let ids = cx.members.list().iter().map(|member| member.id);
        if let Err(why) = self.check_upgrade(ids.filter(|id| *id != cx.config.member_id)) {
            return cx.fail(origin, why);
        }
        let command = encoded(&Command::ClusterUpgrade(ClusterVersion::NEWEST));
        writes.submit(cx, origin, command, ProposalClass::ClusterUpgrade, &Identity::Member);
    }

    /// Announces a switch that was applied or came with a snapshot, and follows the default keyspace's.
    #[inline]
    pub fn run(&mut self, cx: &mut Context, proposals: &mut Proposals, fx: &mut Effects) {
        let version = cx.engine.cluster_version();
        if self.seen < version {
            self.seen = version;
            cx.members.are_keyspaces_behind = true;
            if !cx.config.follows_default() {
                cx.memory.shared.member.set_cluster_version(version);
            }
            if cx.stage() != Stage::Starting {
                let message =
                    "the cluster version was raised; older releases can no longer be members";
                fx.info(message, vec![("version", json!(version.number()))]);
            }
        }
        // Tokens name the identity, which a store gets from its first entry after version 5.
        let lacks_identity =
            self.of_default.has(Feature::KeyspaceIdentity) && cx.engine.history_ids().identity == 0;
        if (version < self.of_default || lacks_identity)
            && cx.is_settled_leader()
            && !proposals.is_task_pending()
        {
            proposals.propose_task(cx, &Command::ClusterUpgrade(self.of_default));
        }
    }
}
