//! Checks requests to add, remove, update or promote a member, and turns them into commands for the
//! Raft log.
//!
//! A request is checked in three places:
//! 1. The member that receives the request makes the same checks as etcd. `oversight/changes.rs`
//!    extends them to the other keyspaces.
//! 2. The leader checks what only it knows, such as whether a learner has caught up.
//! 3. Every replica makes the final checks when it applies the log entry.
//!
//! Source: etcd's server/etcdserver/server.go (`mayAddMember`, `mayRemoveMember`,
//! `mayPromoteMember`).

use api::{Command, Member};
use bytes::BytesMut;
use engine::command;
use raft::{
    ChangeError, ChangeStep, ConfigurationChange, MEMBERS_COUNT_MAX, RaftNode, ReplicaId,
    Transition,
};

use super::propose::encoded;
use crate::call::{MemberChange, MemberChangeKind, ProposalClass, Unavailable};
use crate::config::Config;
use crate::replica::state::context::Context;
use crate::replica::state::members::Members;
use crate::summary::verdict::can_elect;

/// A member that works counts as reachable once it has been connected for this long, as in etcd.
const CONNECTED_US_MIN: u64 = 5_000_000;
/// A peer has caught up when it has this percentage of the leader's log.
const CAUGHT_UP_PERCENT: u64 = 90;

/// Checks a client's request and encodes its command. An added member gets the ID `added_id`.
pub(crate) fn prepare(
    cx: &mut Context,
    change: &MemberChange,
    added_id: u64,
) -> Result<(BytesMut, ProposalClass), Unavailable> {
    if let Err(why) = check(cx, change) {
        if let MemberChange::Promote { .. } = change {
            cx.counters.on_promotion_refused(why);
        }
        return Err(why);
    }
    let (command, kind) = match *change {
        MemberChange::Add { ref peer_urls, is_learner } => {
            let peer_urls = peer_urls.iter().map(String::as_str).collect();
            let command = Command::MemberAdd { member_id: added_id, peer_urls, is_learner };
            (command, MemberChangeKind::Added { id: added_id })
        }
        MemberChange::Join { ref peer_urls } => {
            let peer_urls = peer_urls.iter().map(String::as_str).collect();
            let command = Command::MemberJoin { member_id: added_id, peer_urls };
            (command, MemberChangeKind::Added { id: added_id })
        }
        MemberChange::Update { id, ref peer_urls } => {
            let peer_urls = peer_urls.iter().map(String::as_str).collect();
            (Command::MemberUpdate { member_id: id, peer_urls }, MemberChangeKind::Updated)
        }
        MemberChange::Remove { id } => {
            (Command::MemberRemove { member_id: id }, MemberChangeKind::Removed)
        }
        MemberChange::Promote { id } => {
            (Command::MemberPromote { member_id: id }, MemberChangeKind::Promoted { id })
        }
    };
    if cx.engine.cluster_version() < command.first_version() {
        return Err(Unavailable::ClusterVersionTooOld);
    }
    Ok((encoded(&command), ProposalClass::Members(kind)))
}

/// The checks that etcd makes, which concern the default keyspace alone.
pub(crate) fn check(cx: &Context, change: &MemberChange) -> Result<(), Unavailable> {
    if let MemberChange::Remove { id: 0 } | MemberChange::Promote { id: 0 } = change {
        // No member has this ID, and Raft refuses a change that names it.
        return Err(Unavailable::MemberNotFound);
    }
    if let MemberChange::Promote { id } = change
        && cx.is_leader()
        && is_lagging_learner(&cx.raft, *id)
    {
        // etcd checks this first. A follower cannot know it, and gets the refusal from the leader.
        return Err(Unavailable::LearnerNotReady);
    }
    if cx.config.raft.is_strict_reconfig {
        check_quorum(&cx.config, &cx.members, cx.step.now_us(), change)?;
    }
    let (peer_urls, refusal) = match (change, cx.members.joining_ids()) {
        (MemberChange::Add { peer_urls, is_learner: true }, _)
            if cx.config.raft.learners_max <= cx.members.learners_count() =>
        {
            (peer_urls, Unavailable::TooManyLearners)
        }
        (MemberChange::Join { peer_urls }, &[member_id, ..]) => {
            (peer_urls, Unavailable::OtherMemberJoins { member_id })
        }
        _ => return Ok(()),
    };
    // A client that retries after a lost response recognises its first attempt by this error.
    let has_url = |member: &Member| member.peer_urls.iter().any(|url| peer_urls.contains(url));
    Err(if cx.members.list().iter().any(has_url) { Unavailable::PeerUrlExists } else { refusal })
}

/// The checks of `--strict-reconfig-check`: the group must keep a quorum after the change.
fn check_quorum(
    config: &Config,
    members: &Members,
    now_us: u64,
    change: &MemberChange,
) -> Result<(), Unavailable> {
    let voters_count = members.voters().count();
    let started_count = members.voters().filter(has_started).count();
    let reachable = members.voters().map(|member| member.id);
    let reachable: Vec<_> =
        reachable.filter(|id| is_reachable(config, members, now_us, *id)).collect();
    let reachable_count = reachable.len();
    match change {
        MemberChange::Add { .. } | MemberChange::Join { .. } => {
            let is_voter = matches!(change, MemberChange::Add { is_learner: false, .. });
            let grown = voters_count + 1;
            let is_first_growth = started_count == 1 && grown == 2;
            if is_voter && !is_first_growth && started_count < grown / 2 + 1 {
                return Err(Unavailable::NotEnoughStarted);
            }
            // There must be a quorum even if the new member, voter or not, never starts.
            if 1 < voters_count && reachable_count < grown / 2 + 1 {
                return Err(Unavailable::Unhealthy);
            }
        }
        MemberChange::Remove { id } if members.voters().any(|member| member.id == *id) => {
            if !is_quorum_started_without(members, *id) {
                return Err(Unavailable::NotEnoughStarted);
            }
            // A member that is down may always go. One that is up must not be needed for the quorum.
            let left: Vec<_> = reachable.iter().copied().filter(|other| other != id).collect();
            let keeps_quorum = (voters_count - 1) / 2 + 1 < reachable_count
                && can_elect(&left, voters_count - 1, |one, other| {
                    members.reach.are_linked(one, other)
                });
            if members.reach.works(*id) && !keeps_quorum {
                return Err(Unavailable::Unhealthy);
            }
        }
        MemberChange::Promote { id } => {
            let is_learner =
                members.list().iter().any(|member| member.id == *id && member.is_learner);
            // The learner counts as started, because it is promoted only if it has caught up.
            if is_learner && started_count + 1 < voters_count.div_ceil(2) + 1 {
                return Err(Unavailable::NotEnoughStarted);
            }
        }
        MemberChange::Remove { .. } | MemberChange::Update { .. } => {}
    }
    Ok(())
}

/// A member publishes its name at its first start.
fn has_started(member: &&Member) -> bool {
    !member.name.is_empty()
}

/// Whether a majority of the voters other than `id` has ever started.
fn is_quorum_started_without(members: &Members, id: u64) -> bool {
    let left = members.voters().filter(|member| member.id != id);
    let (count, started_count) = (left.clone().count(), left.filter(has_started).count());
    0 < count && count / 2 < started_count
}

fn is_reachable(config: &Config, members: &Members, now_us: u64, id: u64) -> bool {
    let is_stable = |since_us: u64| since_us + CONNECTED_US_MIN <= now_us;
    members.reach.works(id)
        && (id == config.member_id || members.reach.connected_since_us(id).is_some_and(is_stable))
}

/// Checks what only the leader knows: how far a learner is, what the other keyspaces need, and what
/// has changed since the proposing member checked.
pub(crate) fn check_as_leader(
    config: &Config,
    raft: &RaftNode,
    members: &Members,
    (change, entry): (&ConfigurationChange, &[u8]),
) -> Result<(), ChangeError> {
    let ConfigurationChange::Change { steps, .. } = change else { return Ok(()) };
    let is_needed = |id: ReplicaId| {
        let is_voter = raft.configuration().voters.contains(&id);
        members.is_needed_by_other_keyspace(config, id.0)
            || (config.raft.is_strict_reconfig
                && is_voter
                && !is_quorum_started_without(members, id.0))
    };
    match steps[..] {
        [ChangeStep::AddVoter(id)] if is_lagging_learner(raft, id.0) => {
            Err(ChangeError::Inconsistent)
        }
        [ChangeStep::Remove(id)] if is_needed(id) => Err(ChangeError::NoVoters),
        // A joining learner is meant to vote, so only another joining one keeps it out.
        _ if matches!(command::decode(entry), Ok((_, Command::MemberJoin { .. }))) => {
            members.joining_ids().is_empty().then_some(()).ok_or(ChangeError::TooManyMembers)
        }
        // In the other keyspaces every new member is a learner at first, so they have no such limit.
        [ChangeStep::AddLearner(_)]
            if !config.follows_default()
                && config.raft.learners_max <= members.learners_count() =>
        {
            Err(ChangeError::TooManyMembers)
        }
        _ => Ok(()),
    }
}

/// Whether `id` is a learner that has not caught up with this leader.
pub(crate) fn is_lagging_learner(raft: &RaftNode, id: u64) -> bool {
    raft.configuration().learners.contains(&ReplicaId(id)) && is_lagging(raft, id)
}

/// Whether the peer `id` has not caught up with this leader.
pub(crate) fn is_lagging(raft: &RaftNode, id: u64) -> bool {
    let status = raft.status();
    let peer = status.peers.iter().find(|peer| peer.id == ReplicaId(id));
    peer.is_none_or(|peer| 100 * peer.matched.0 < CAUGHT_UP_PERCENT * status.last.index.0)
}

/// The client's error for a change that this leader refused.
pub(crate) fn refusal_of_error(config: &Config, error: ChangeError, entry: &[u8]) -> Unavailable {
    match error {
        ChangeError::Inconsistent => Unavailable::LearnerNotReady,
        ChangeError::TooManyMembers => refusal_of_command(config, entry),
        ChangeError::InvalidReplica => Unavailable::MemberNotFound,
        ChangeError::NoVoters | ChangeError::AlreadyJoint | ChangeError::NotJoint => {
            Unavailable::NotEnoughStarted
        }
    }
}

/// The client's error for a change that a leader refused without giving the reason, inferred from the
/// kind of change.
pub(crate) fn refusal_of_command(config: &Config, entry: &[u8]) -> Unavailable {
    match command::decode(entry) {
        Ok((_, Command::MemberRemove { .. })) => Unavailable::NotEnoughStarted,
        Ok((_, Command::MemberAdd { is_learner: true, .. }))
            if config.raft.learners_max < MEMBERS_COUNT_MAX =>
        {
            Unavailable::TooManyLearners
        }
        // Another one has joined since the proposing member checked.
        Ok((_, Command::MemberJoin { .. })) => Unavailable::TooManyLearners,
        _ => Unavailable::TooManyMembers,
    }
}

/// Decodes an entry as a Raft configuration change, if it is one.
pub(crate) fn configuration_change(entry: &[u8]) -> Option<ConfigurationChange> {
    let (_, command) = command::decode(entry).ok()?;
    let step = match command {
        Command::MemberAdd { member_id, is_learner: true, .. }
        | Command::MemberJoin { member_id, .. } => ChangeStep::AddLearner(ReplicaId(member_id)),
        Command::MemberAdd { member_id, .. } | Command::MemberPromote { member_id } => {
            ChangeStep::AddVoter(ReplicaId(member_id))
        }
        Command::MemberRemove { member_id } => ChangeStep::Remove(ReplicaId(member_id)),
        _ => return None,
    };
    Some(ConfigurationChange::Change { steps: vec![step], transition: Transition::Auto })
}
