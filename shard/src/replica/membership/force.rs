//! Implements `--force-new-cluster`: a cluster that has lost its quorum for good continues with
//! this member alone. This member may have been a voter, a learner or a removed member.
//!
//! The old members cannot connect afterwards: connecting peers must have the same *epoch* number,
//! and the flag makes the server raise this member's epoch at startup.
//!
//! Invariants:
//! - The entire log is kept, including entries that were not known to be committed.
//! - Raft starts with this member as the only voter, whatever membership the log records.
//! - New log entries remove the other members. Their term is far above any that the old cluster can
//!   reach.
//! - The member takes the peer URLs that its operator names. The members that join a copy would
//!   otherwise connect to its original.
//! - Before the members change, the store is marked for a higher revision (`revision.rs`) and the fences are reset, since
//!   a lost entry may have used a revision or changed the holder of a lock.
//! - A keyspace whose data this member never received is not founded again.
//! - Clients are served only after a checkpoint has made the new member list durable.
//! - The default keyspace serves only after all hosted groups do. The next start is then an ordinary
//!   one, and a group that still had other members would never elect a leader.
//!
//! Source: docs/disaster-recovery.md.

use api::policy::Policy;
use api::{BootstrapMember, ClusterVersion, Command};
use engine::command;
use raft::{Configuration, Entry, EntryId, Index, ReplicaId, Restored, Term};

use super::cluster_version::Versions;
use super::{bootstrap, revision};
use crate::config::{Config, MemberOrigin};
use crate::effect::{Effect, Effects};
use crate::log_fields::hex_id;
use crate::replica::checkpoint::Checkpoints;
use crate::replica::disk::due::Wish;
use crate::replica::state::context::Context;
use crate::replica::state::members::Members;
use crate::replica::write::propose::Proposals;

/// Distance of the forced term from any that the old cluster may still reach.
const TERM_DISTANCE: u64 = 1 << 20;

/// Makes this member the only voter, with everything in its log committed.
/// Cutting the log at the old commit index would lose acknowledged writes.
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

/// Whether a forced start would serve a keyspace that this member never became a member of. It then has
/// nothing of it, or a snapshot of any age, which may be from before authentication was turned on.
/// `members` come from the checkpoint, and `log` follows that.
pub(crate) fn lacks_data(config: &Config, members: &Members, log: &[Entry]) -> bool {
    let own = config.member_id;
    let is_only_founder =
        matches!(&config.origin, MemberOrigin::Initial { members } if members.len() == 1);
    let lists_own = |entry: &Entry| match command::decode(&entry.data) {
        Ok((_, Command::MembersBootstrap { initial_members: members })) => {
            members.iter().any(|it| it.member_id == own)
        }
        Ok((_, Command::MemberAdd { member_id, .. })) => member_id == own,
        _ => false,
    };
    let was_member =
        || members.contains(own) || members.was_removed(own) || log.iter().any(lists_own);
    config.raft.is_force_new_cluster
        && config.follows_default()
        && !is_only_founder
        && !was_member()
}

/// Proposes the next entry of a forced start, or ends it.
///
/// The last entry is a checkpoint, so that a later start without the flag does not have to replay
/// the old cluster's membership changes.
#[cold]
#[inline(never)]
pub(crate) fn advance(
    cx: &mut Context,
    proposals: &mut Proposals,
    versions: &Versions,
    policy: Option<&Policy>,
    checkpoints: &Checkpoints,
    fx: &mut Effects,
) {
    if !cx.is_leader() || !cx.has_applied_own_term() || proposals.is_task_pending() {
        return;
    }
    if cx.members.list().is_empty() {
        if matches!(cx.config.origin, MemberOrigin::Joined { .. }) {
            // The data is on the other members. An empty cluster would look as if it had been lost.
            let reason = "--force-new-cluster: this member was added to a cluster but has received \
                          none of its data; force another member, or restore a backup";
            return fx.push(Effect::Fail { reason: reason.to_string() });
        }
        return bootstrap::propose_first_entry(cx, proposals, versions, policy);
    }
    let config = cx.config.clone();
    let member_id = config.member_id;
    let peer_urls = config.peer_urls.iter().map(String::as_str).collect();
    // The other keyspaces copy the URLs from the default one.
    let takes_urls = config.raft.forces_peer_urls && !config.follows_default();
    let command = if cx.engine.cluster_version() < ClusterVersion::OLDEST_SERVED {
        Command::ClusterUpgrade(ClusterVersion::OLDEST_SERVED)
    } else if let Some(command) = revision::next_of_force(cx) {
        command
    } else if !cx.engine.has_reset_fences(cx.term()) {
        Command::ResetFences
    } else if !cx.members.contains(member_id) {
        Command::MembersReset(BootstrapMember { member_id, name: &config.name, peer_urls })
    } else if cx.members.is_learner() {
        // This comes first, so that a replay never finds a group without voters.
        Command::MemberPromote { member_id }
    } else if let Some(other) = cx.members.list().iter().find(|member| member.id != member_id) {
        Command::MemberRemove { member_id: other.id }
    } else if takes_urls && cx.members.list()[0].peer_urls != config.peer_urls {
        Command::MemberUpdate { member_id, peer_urls }
    } else if checkpoints.is_under_way() {
        return;
    } else if cx.durable.last().index < cx.engine.applied_index() {
        return cx.wish_for_checkpoint(Wish::ForceCluster);
    } else if !config.follows_default() && !cx.members.are_hosted_groups_serving {
        return;
    } else {
        cx.members.is_forcing = false;
        cx.step.run_again();
        let message = "forced a new cluster with this member alone; add the other members with empty \
                       data directories";
        return fx.warn(message, vec![("member-id", hex_id(member_id))]);
    };
    proposals.propose_task(cx, &command);
}
