//! `--force-new-cluster`: a cluster that lost its quorum for good goes on with this member alone.
//!
//! Any intact data directory will do: a voter's, a learner's or a removed member's.
//!
//! Invariants:
//! - The whole log is kept, also entries that were not known to be committed. Cutting it at the commit
//!   index would lose acknowledged writes.
//! - The member list is changed by entries after it, in a term far above any that the others can reach.
//!   Meanwhile this member is the only voter, whatever the entries say.
//! - The member serves only after a checkpoint holds the new list, so a restart without the flag does
//!   not depend on replaying the old cluster's changes.
//!
//! The epoch in the handshake, which the server raised before, keeps the old members away.
//! Source: docs/disaster-recovery.md.

use api::{BootstrapMember, ClusterVersion, Command};
use engine::page::map::PageMap;
use raft::{Configuration, EntryId, Index, ReplicaId, Restored, Term};
use serde_json::json;

use crate::config::{Config, MemberOrigin};
use crate::effect::{Effect, Effects, LogLevel};
use crate::replica::Replica;
use crate::replica::write::pending::Waiter;

/// Distance of the forced term from any that the old cluster may still reach.
const TERM_DISTANCE: u64 = 1 << 20;

/// Makes this member the only voter, with everything in its log committed.
pub(crate) fn force(config: &Config, restored: &mut Restored) {
    assert!(config.raft.is_force_new_cluster);
    restored.configuration = Configuration::of_voters([ReplicaId(config.member_id)]);
    let last = restored
        .entries
        .last()
        .map_or(restored.applied, |entry| EntryId { index: entry.index, term: entry.term });
    let hard_state = &mut restored.hard_state;
    hard_state.commit = Index(hard_state.commit.0.max(last.index.0));
    hard_state.term = Term(hard_state.term.0 + TERM_DISTANCE);
    hard_state.vote = None;
}

impl<M: PageMap> Replica<M> {
    /// Takes a forced start one entry further.
    pub(crate) fn run_force(&mut self, fx: &mut Effects) {
        if self.is_forcing {
            self.force_on(fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn force_on(&mut self, fx: &mut Effects) {
        if !self.is_leader() || !self.has_applied_own_term() || self.background.is_own_pending() {
            return;
        }
        if self.members.is_empty() {
            if matches!(self.config.origin, MemberOrigin::Joined { .. })
                && !self.config.follows_default()
            {
                // The data is with the others. An empty cluster in its place would look like a loss.
                let reason = "--force-new-cluster: this member was added to a cluster but has received \
                              none of its data; force another member, or restore a backup";
                return fx.push(Effect::Fail { reason: reason.to_string() });
            }
            return self.begin_group();
        }
        let config = self.config.clone();
        let member_id = config.member_id;
        let command = if !self.has_member(member_id) {
            let peer_urls = config.peer_urls.iter().map(String::as_str).collect();
            match self.cluster_version() < ClusterVersion::V2 {
                true => Command::ClusterUpgrade(ClusterVersion::V2),
                false => Command::MembersReset(BootstrapMember {
                    member_id,
                    name: &config.name,
                    peer_urls,
                }),
            }
        } else if self.is_learner() {
            // First, so that a replay never meets a group without voters.
            Command::MemberPromote { member_id }
        } else if let Some(other) = self.members.iter().find(|member| member.id != member_id) {
            Command::MemberRemove { member_id: other.id }
        } else if self.checkpoint.is_under_way() {
            return;
        } else if self.checkpoint.durable().index < self.engine.applied_index() {
            Command::Checkpoint
        } else {
            self.is_forcing = false;
            self.needs_step = true;
            let message = "the cluster goes on with this member alone".to_string();
            return fx.log(
                LogLevel::Warn,
                message,
                vec![("member-id", json!(format!("{member_id:x}")))],
            );
        };
        let is_proposed = self.propose_own(&command, Waiter::Background);
        self.background.set_own_pending(is_proposed);
    }
}
